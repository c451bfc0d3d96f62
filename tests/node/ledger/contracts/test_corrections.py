import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Value
from caretrace.protocol.emergency import SealedWords
from caretrace.protocol.people import Delegate
from caretrace.protocol.record import (
    AmendRecord,
    CorrectionRefused,
    CorrectionRequested,
    RefuseCorrection,
    RequestCorrection,
    RequestErasure,
)
from tests.support.governance_ledger import organisation, vote_out
from tests.support.json_views import list_requested_corrections, show_newest_correction_request
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

WORDS = (SealedWords(bytes(32), bytes(560)),)
DORA = Actor("dora")


@pytest.fixture
def story() -> Story:
    """Pia of north and her record there, ben of south, and dora of south, who may do nothing for pia."""
    story = Story()
    story.register(DORA, "south")
    return story


def ask(story: Story, signer: Actor | None = None, member: str = "north") -> Outcome:
    return story.do("record.request_correction", RequestCorrection(story.record, WORDS), [signer or story.pia], member)


def refuse(story: Story, member: str = "north") -> Outcome:
    return story.do("record.refuse_correction", RefuseCorrection(story.record, WORDS), [service(member)], member)


def amend(story: Story) -> Outcome:
    correction = AmendRecord(story.record, "laboratory", (), 2020, b"d" * 32, b"pointer")
    return story.do("record.amend", correction, [service("north")])


def waiting(story: Story, subject: bytes) -> list[str]:
    listed, following = list_requested_corrections(story.ledger.state, subject, before=None, limit=10, is_open=True)
    assert following is None
    return [each["record"] for each in listed]


def test_a_request_waits_at_the_hospital_that_keeps_the_record_until_it_refuses(story: Story) -> None:
    asked = ask(story)
    at_north = waiting(story, organisation("north").key)
    again = ask(story)
    refused = refuse(story)

    assert asked.events == (CorrectionRequested(story.record, story.pia.key, None, "north"),)
    assert len(at_north) == 1
    assert again.code == "correction.pending"
    assert refused.events == (CorrectionRefused(story.record, story.pia.key, "north"),)
    assert waiting(story, organisation("north").key) == waiting(story, story.pia.key) == []
    assert refuse(story).code == "correction.not_found"
    # She may have found further reasons.
    assert ask(story).code == "ok"
    assert waiting(story, organisation("north").key) == waiting(story, story.pia.key) == at_north


def test_a_corrected_record_answers_the_request(story: Story) -> None:
    ask(story)

    amended = amend(story)

    shown = show_newest_correction_request(story.ledger.state, story.record)
    assert amended.code == "ok"
    assert shown is not None
    assert (shown["status"], shown["correction"] is not None) == ("corrected", True)
    assert waiting(story, organisation("north").key) == []
    assert refuse(story).code == "correction.not_found"
    assert ask(story).code == "record.amended_before"


def test_a_delegate_who_may_read_asks_for_the_patient(story: Story) -> None:
    before = ask(story, DORA, "south")
    story.do("identity.delegate", Delegate(DORA.key, ("read",), story.time_s + DAY_S), [story.pia])

    asked = ask(story, DORA, "south")

    assert before.code == "record.not_yours"
    assert asked.events == (CorrectionRequested(story.record, story.pia.key, DORA.key, "north"),)


def test_only_the_custodian_refuses(story: Story) -> None:
    ask(story)

    assert refuse(story, "south").code == "access.not_custodian"


@pytest.mark.parametrize(
    ("method", "arguments", "signer"),
    [
        ("record.request_correction", RequestCorrection(bytes(32), WORDS), Actor("pia")),
        ("record.refuse_correction", RefuseCorrection(bytes(32), WORDS), service("north")),
    ],
    ids=["request", "refusal"],
)
def test_there_must_be_such_a_record(story: Story, method: str, arguments: Value, signer: Actor) -> None:
    assert story.do(method, arguments, [signer]).code == "record.not_found"


def test_what_is_to_be_erased_is_not_corrected(story: Story) -> None:
    story.do("record.request_erasure", RequestErasure(story.record), [story.pia])

    assert ask(story).code == "record.erased"


def test_a_removed_hospital_corrects_nothing(story: Story) -> None:
    vote_out(story, "north")

    assert ask(story).code == "record.unservable"
