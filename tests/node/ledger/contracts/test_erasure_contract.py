import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Exclude
from caretrace.protocol.record import ErasureRequested, RecordDestroyed, RecordHeld, RecordRetained
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts import record as rules
from node.ledger.contracts.record_state import ERASURE_COUNTS, load_pending_erasure_at
from tests.support.json_views import show_erasure
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S


def read(story: RecordStory, who: Actor, member: str) -> str:
    return story.do("access.request", RequestAccess(story.record, "TREAT"), [who], member).code


def to_erase(story: RecordStory, member: str) -> list[bytes]:
    state = story.ledger.state
    return [load_pending_erasure_at(state, number, member) for number in range(ERASURE_COUNTS.get(state, member))]


def test_a_member_gets_a_copy_only_where_the_patient_lets_it_have_one_and_then_serves_it() -> None:
    story = RecordStory()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    story.let("west", "read")

    refused = story.hold("west")
    story.let("west", "share")
    held = story.hold("west")
    again = story.hold("west")
    access = derived_id(story.request().id)

    assert refused.code == "record.not_permitted"
    assert held.events == (RecordHeld(story.record, story.pia.key, "west"),)
    assert again.code == "record.held_before"
    assert story.serve(access, "east").code == "access.not_custodian"
    (served,) = story.serve(access, "west").events
    assert served.custodian == "west"


@pytest.mark.parametrize(("version", "code"), [(0, "ok"), (1, "record.not_permitted")])
def test_from_version_1_on_nobody_may_have_a_copy_who_is_excluded_from_reading(version: int, code: str) -> None:
    story = RecordStory(version=version)
    story.let("west", "share")
    shut_out = provision("deny", categories=("laboratory",), actions=("read",))
    story.do("consent.exclude", Exclude(shut_out, emergency=False), [story.pia])

    assert story.hold("west").code == code


def test_only_so_many_hold_a_record(monkeypatch: pytest.MonkeyPatch) -> None:
    story = RecordStory()
    monkeypatch.setattr(rules, "HOLDERS_MAX", 1)
    story.let("west", "share")

    assert story.hold("west").code == "record.too_many_holders"


def test_erasure_is_the_patients_wish_and_reaches_every_holder() -> None:
    story = RecordStory()
    story.let("west", "share")
    story.hold("west")
    story.register(Actor("paul"))

    assert story.erase(who=Actor("paul")).code == "record.not_yours"
    assert story.destroy().code == "record.not_to_erase"
    asked = story.erase()

    assert asked.events == (ErasureRequested(story.record, story.pia.key, ("north", "west")),)
    assert to_erase(story, "north") == to_erase(story, "west") == [story.record]
    assert story.erase().code == "record.erased"


def test_nobody_is_served_or_given_what_is_to_be_erased_nor_by_a_permit_from_before() -> None:
    story = RecordStory()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    story.let("west", "share")
    access = derived_id(story.request().id)
    story.erase()

    assert story.serve(access).code == "record.erased"
    assert story.request().code == "record.erased"
    assert read(story, story.pia, "north") == "record.erased"
    assert story.hold("west").code == "record.erased"
    assert story.amend(story.record).code == "record.erased"


def test_it_is_complete_once_every_holder_has_answered() -> None:
    story = RecordStory()
    story.let("west", "share")
    story.hold("west")
    story.erase()

    destroyed = story.destroy("north")
    half = show_erasure(story.ledger.state, story.record)
    story.destroy("west")
    whole = show_erasure(story.ledger.state, story.record)

    assert destroyed.events == (RecordDestroyed(story.record, story.pia.key, "north"),)
    assert half is not None
    assert whole is not None
    assert (half["status"], half["missing"]) == ("requested", ["west"])
    assert (whole["status"], whole["missing"]) == ("complete", [])
    assert story.destroy("west").code == "record.destroyed_before"
    assert story.destroy("east").code == "record.not_holder"


def test_what_a_law_keeps_is_read_by_the_patient_alone_until_it_is_destroyed() -> None:
    story = RecordStory()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    kept = story.retain(days=10)
    until_s = story.time_s + 10 * DAY_S - 1
    served_before = story.request().code
    story.erase()

    assert kept.events == (RecordRetained(story.record, story.pia.key, "north", "legal-obligation", until_s),)
    assert served_before == "ok"
    assert show_erasure(story.ledger.state, story.record)["status"] == "complete"  # type: ignore[index]
    assert (read(story, story.pia, "north"), story.request().code) == ("ok", "record.erased")
    assert to_erase(story, "north") == [story.record]
    story.destroy()
    assert (read(story, story.pia, "north"), to_erase(story, "north")) == ("record.erased", [])


def test_a_law_that_nobody_knows_and_a_time_that_is_over_keep_nothing() -> None:
    story = RecordStory()

    assert story.retain(basis="habit").code == "retention.basis_unknown"
    assert story.retain(days=-1).code == "retention.period_over"
    assert story.retain("west").code == "record.not_holder"


def test_what_a_member_still_has_to_erase_stays_listed_without_gaps_in_whatever_order_it_is_done() -> None:
    story = RecordStory()
    records = [story.record, *(story.add_record("note") for _ in range(3))]
    for record in records:
        story.erase(record)

    left = set(records)
    for record in (records[1], records[3], records[0], records[2]):
        story.destroy(record=record)
        left.remove(record)
        assert set(to_erase(story, "north")) == left
        assert ERASURE_COUNTS.get(story.ledger.state, "north") == len(left)
