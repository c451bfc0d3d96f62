import pytest

from caretrace.protocol.access import NoteListing, RecordsListed
from caretrace.protocol.block import Outcome
from tests.support.small_ledger import service
from tests.support.story import DAY_S, Story


@pytest.fixture
def story() -> Story:
    return Story()


def note(story: Story, practitioner: bytes | None = None, member: str = "south") -> Outcome:
    return story.do("access.listed", NoteListing(story.pia.key, practitioner), [service(member)], member)


def test_there_is_one_note_a_day_for_each_practitioner_and_each_members_operator(story: Story) -> None:
    readers = ((story.ben.key, "south"), (None, "south"), (None, "north"))
    first = [note(story, *reader).code for reader in readers]
    again = [note(story, *reader).code for reader in readers]
    story.time_ms += DAY_S * 1000
    next_day = [note(story, *reader).code for reader in readers]

    assert (first, again, next_day) == (["ok"] * 3, ["access.listed_before"] * 3, ["ok"] * 3)


def test_a_note_says_who_looked_and_who_says_so(story: Story) -> None:
    outcome = note(story, story.ben.key, "north")

    assert outcome.events == (RecordsListed(story.pia.key, story.ben.key, "north"),)


def test_only_a_member_notes_and_only_of_practitioners_about_patients(story: Story) -> None:
    by_ben = story.do("access.listed", NoteListing(story.pia.key, None), [story.ben], "south")
    of_patient = note(story, story.pia.key)
    about_ben = story.do("access.listed", NoteListing(story.ben.key, None), [service("south")], "south")

    assert [outcome.code for outcome in (by_ben, of_patient, about_ben)] == [
        "signers.not_service_key",
        "identity.not_practitioner",
        "identity.not_patient",
    ]
