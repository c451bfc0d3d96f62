"""What is in doubt, or hidden from everybody, reaches only those who may read it, and all of those."""

import pytest

from tests.simulation.years.stories.telling import Step, live

pytestmark = [pytest.mark.simulation, pytest.mark.long]

ALWAYS_ASKING = 15
STORIES = {
    "in doubt": "admit add_restricted_entry add_restricted_entry@south admit@south sign_unknown_form restore",
    "a relative": "get_key label_entry keep_private delegate end_exclusion exclude_record",
}


@pytest.mark.parametrize("name", STORIES)
def test_the_laws_hold(name: str) -> None:
    events = (each.partition("@") for each in STORIES[name].split())
    steps = [Step(event, "annie", hospital or "north", 1) for event, _, hospital in events]

    report = live(ALWAYS_ASKING, steps)

    assert (len(report.steps), report.refusals, report.breaches) == (len(steps), {}, {}), str(report)
