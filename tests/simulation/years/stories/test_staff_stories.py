"""A patient's block outlasts a lost key, a new account, and the correction of a wrong link."""

import pytest

from tests.simulation.years.stories.planted import planted
from tests.simulation.years.stories.telling import Report, Step, live

pytestmark = pytest.mark.simulation

ALWAYS_ASKING = 15
STORIES = {
    "a lost key": "get_key admit block_physician replace_lost_key replace_lost_key",
    "a new account": "get_key grant block_physician replace_account link_colleagues_by_mistake replace_account",
}


def story(name: str, *bugs: str) -> Report:
    with planted(bugs):
        return live(ALWAYS_ASKING, [Step(event, "annie", "north", 1) for event in STORIES[name].split()])


@pytest.mark.slow
@pytest.mark.parametrize("name", STORIES)
def test_a_block_follows_the_physician_and_other_patients_are_read_as_before(name: str) -> None:
    report = story(name)

    assert (len(report.steps), report.refusals, report.breaches) == (len(STORIES[name].split()), {}, {}), str(report)


@pytest.mark.long
@pytest.mark.parametrize("name", STORIES)
def test_the_stories_notice_a_block_that_does_not_follow(name: str) -> None:
    assert 2 in {each.law for each in story(name, "unlinked").breaches}
