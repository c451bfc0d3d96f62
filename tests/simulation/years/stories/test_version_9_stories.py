"""Emergencies cover genetics unless an older exclusion hides it, and a guardian's grant outlasts him by 90 days."""

import pytest

from tests.simulation.years.stories.telling import Step, live

pytestmark = [pytest.mark.simulation, pytest.mark.long]

NEWEST_VERSION = 15
UPGRADING = 36
WITH_A_CHILD = 10
"""In the stories of these three seeds, everybody asks after each event."""
STORIES = {
    "genetics": (NEWEST_VERSION, "annie", "get_key keep_private import_genetic_result"),
    "genetics before and after the upgrade": (
        UPGRADING,
        "annie",
        "get_key import_genetic_result keep_private upgrade bring_to_emergency_ward end_exclusion",
    ),
    "a guardian": (
        WITH_A_CHILD,
        "tina",
        "appoint_guardian appoint_second_guardian grant_by_guardian end_guardianship outlast_guardianship",
    ),
}


@pytest.mark.parametrize(("story", "person", "events"), STORIES.values(), ids=STORIES)
def test_the_laws_hold(story: int, person: str, events: str) -> None:
    steps = [Step(event, person, "north", 1) for event in events.split()]

    report = live(story, steps)

    assert (len(report.steps), report.refusals, report.breaches) == (len(steps), {}, {}), str(report)
