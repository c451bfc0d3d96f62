"""From protocol version 2 on one call may ask to read several records of a patient."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from caretrace.protocol.access import (
    READS_MAX,
    ReadsDecided,
    ReadsServed,
    ReceiveReads,
    RequestAccess,
    RequestReads,
    ServeAccess,
    ServeReads,
)
from caretrace.protocol.block import OUTCOME_BYTES_MAX, Outcome, single_outcomes
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.consent import PROVISIONS_MAX, Exclude, Grant, Revoke
from caretrace.protocol.record import RegisterRecord, RequestErasure
from caretrace.protocol.transaction import Transaction, derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.access import max_permits_per_transaction
from node.ledger.contracts.access_decisions import PROVISIONS_PER_MEMBER_MAX
from node.ledger.contracts.entries import ACCESSES, USES
from node.ledger.execution.includable import select_transactions
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

CATEGORIES = ("laboratory", "imaging", "medication")


class Ward(Story):
    """A story in which north has a record of pia in each category."""

    def __init__(self, version: int = RELEASED) -> None:
        super().__init__(version=version)
        self.records = [self.add_record(category) for category in CATEGORIES]

    def let(self, *categories: str, uses: int | None = None) -> bytes:
        """Let ben read some categories for treatment."""
        root = provision(practitioners=(self.ben.key,), purposes=("TREAT",), categories=categories)
        return self.grant(root, uses=uses)

    def ask(self, *records: bytes, who: Actor | None = None, purpose: str = "TREAT") -> Outcome:
        return self.do("access.request/2", RequestReads(records, purpose), [who or self.ben], "south")

    def serve_all(self, *accesses: bytes, member: str = "north") -> Outcome:
        return self.do("access.served/2", ServeReads(accesses), [service(member)], member)

    def receive_all(self, *accesses: bytes) -> Outcome:
        return self.do("access.received/2", ReceiveReads(accesses), [self.ben], "south")


def codes_of(outcome: Outcome) -> dict[bytes, str]:
    """What came of each record that a call was about."""
    return {single.events[0].record: single.code for single in single_outcomes(outcome)}


def test_one_call_permits_what_consents_cover_and_names_what_they_do_not() -> None:
    ward = Ward()
    consent = ward.let("laboratory", "imaging")

    outcome = ward.ask(*ward.records)

    assert outcome.code == "ok"
    (event,) = outcome.events
    assert isinstance(event, ReadsDecided)
    assert [(each.record, each.consent) for each in event.permitted] == [(each, consent) for each in ward.records[:2]]
    assert [(each.record, each.code) for each in event.refused] == [(ward.records[2], "consent.denied")]
    assert event.accesses == (derived_id(outcome.id, 0), derived_id(outcome.id, 1))


def test_a_call_that_permits_nothing_is_refused_as_a_single_one_is() -> None:
    ward = Ward()

    outcome = ward.ask(*ward.records)

    assert (outcome.code, outcome.events[1].field) == ("consent.denied", "")
    assert codes_of(outcome) == dict.fromkeys(ward.records, "consent.denied")


def test_a_refusal_names_the_record_at_fault_by_its_place() -> None:
    ward = Ward()
    ward.let(*CATEGORIES)
    ward.do("record.request_erasure", RequestErasure(ward.records[0]), [ward.pia])

    outcome = ward.ask(ward.records[0])

    assert (outcome.code, outcome.events[1].field) == ("record.erased", "records[0]")
    assert single_outcomes(outcome)[0].events[1].field == "record"


def test_a_permit_for_several_records_is_served_and_received_once() -> None:
    ward = Ward()
    ward.let(*CATEGORIES)
    accesses = ward.ask(*ward.records).events[0].accesses

    early = ward.receive_all(*accesses)
    served = ward.serve_all(*accesses)
    received = ward.receive_all(*accesses)

    assert (early.code, served.code, received.code) == ("access.unserved", "ok", "ok")
    assert codes_of(served) == codes_of(received) == dict.fromkeys(ward.records, "ok")
    entries = [ACCESSES.get(ward.ledger.state, access) for access in accesses]
    assert all(entry and entry.served_height and entry.received_height for entry in entries)
    assert ward.serve_all(*accesses).code == "access.already_served"


def test_what_is_no_longer_permitted_is_not_served_and_the_rest_is() -> None:
    ward = Ward()
    ward.let("laboratory")
    imaging = ward.let("imaging")
    accesses = ward.ask(*ward.records[:2]).events[0].accesses
    ward.do("consent.revoke", Revoke(imaging), [ward.pia])

    outcome = ward.serve_all(*accesses)

    (event,) = outcome.events
    assert isinstance(event, ReadsServed)
    assert [read.access for read in event.reads] == [accesses[0]]
    assert codes_of(outcome) == {ward.records[0]: "ok", ward.records[1]: "consent.denied"}


def test_each_permit_spends_a_use() -> None:
    ward = Ward()
    consent = ward.let(*CATEGORIES, uses=2)

    outcome = ward.ask(*ward.records)

    assert list(codes_of(outcome).values()) == ["ok", "ok", "consent.denied"]
    assert USES.get(ward.ledger.state, consent, ward.ben.key) == 2


def test_a_call_is_about_one_patient_and_one_custodian() -> None:
    ward = Ward()
    ward.let(*CATEGORIES)
    paul = Actor("paul")
    ward.register(paul)
    registration = RegisterRecord(paul.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    other = derived_id(ward.do("record.register", registration, [service("north")]).id)

    strange = ward.ask(ward.record, other)
    unknown = ward.ask(ward.record, b"?" * 32)

    assert (strange.code, strange.events[0].field) == ("access.not_alike", "records[1]")
    assert (unknown.code, unknown.events[0].field) == ("record.not_found", "records[1]")


def test_a_record_cannot_be_named_twice() -> None:
    with pytest.raises(ValueError, match="twice"):
        RequestReads((b"r" * 32, b"r" * 32), "TREAT")

    ward = Ward()
    written = encode((((b"r" * 32, b"r" * 32)), "TREAT", None, None))
    with pytest.raises(DecodeError):
        ward.sign("access.request/2", RequestReads((b"r" * 32,), "TREAT"), [ward.ben]).method.form.decode(written)


def test_the_largest_outcome_is_one_that_a_block_may_hold() -> None:
    ward = Ward()
    records = [ward.add_record("laboratory") for _ in range(READS_MAX)]
    for record in records:
        ward.grant(provision(practitioners=(ward.ben.key,), purposes=("TREAT",), records=(record,)))

    outcome = ward.ask(*records)

    assert len({each.consent for each in outcome.events[0].permitted}) == READS_MAX
    assert len(encode(outcome)) <= OUTCOME_BYTES_MAX
    assert len(encode(ward.serve_all(*outcome.events[0].accesses))) <= OUTCOME_BYTES_MAX


acts = st.one_of(
    st.tuples(st.just("grant"), st.sets(st.sampled_from(CATEGORIES), min_size=1), st.none() | st.integers(1, 3)),
    st.tuples(st.just("exclude"), st.sets(st.sampled_from(CATEGORIES), min_size=1), st.none()),
)


def acted(before: list[tuple[str, set[str], int | None]]) -> Ward:
    ward = Ward()
    for kind, categories, uses in before:
        if kind == "grant":
            ward.let(*sorted(categories), uses=uses)
        else:
            call = Exclude(provision("deny", categories=tuple(sorted(categories))), emergency=False)
            ward.do("consent.exclude", call, [ward.pia])
    return ward


@settings(max_examples=25, deadline=None)
@given(st.lists(acts, max_size=4), st.lists(acts, max_size=2), st.permutations(range(3)), st.booleans())
def test_one_call_for_many_decides_what_single_calls_decide(
    before: list[tuple[str, set[str], int | None]],
    between: list[tuple[str, set[str], int | None]],
    order: list[int],
    is_revoked: bool,
) -> None:
    joint = acted(before)
    single = acted(before)
    records = [joint.records[number] for number in order]

    together = joint.ask(*records)
    alone = single.order(
        *(single.sign("access.request", RequestAccess(record, "TREAT"), [single.ben], "south") for record in records)
    )

    assert codes_of(together) == dict(zip(records, (outcome.code for outcome in alone), strict=True))
    permits = {event.record: event for event in (each.events[0] for each in alone if each.code == "ok")}
    shown = {each.events[0].record: each.events[0] for each in single_outcomes(together) if each.code == "ok"}
    assert {record: (each.consent, each.until_ms) for record, each in shown.items()} == {
        record: (each.consent, each.until_ms) for record, each in permits.items()
    }
    if not shown:
        return
    for ward in (joint, single):
        for kind, categories, _ in between:
            if kind == "exclude":
                call = Exclude(provision("deny", categories=tuple(sorted(categories))), emergency=False)
                ward.do("consent.exclude", call, [ward.pia])
        if is_revoked:
            ward.do("consent.revoke", Revoke(next(iter(permits.values())).consent), [ward.pia])
    served = joint.serve_all(*(event.access for event in shown.values()))
    each = single.order(
        *(single.sign("access.served", ServeAccess(permits[record].access), [service("north")]) for record in shown)
    )
    assert codes_of(served) == dict(zip(shown, (outcome.code for outcome in each), strict=True))


def test_refused_records_count_one_by_one_against_the_hours_limit() -> None:
    ward = Ward(version=2)
    records = [ward.add_record("laboratory") for _ in range(20)]

    codes = []
    for _ in range(3):
        transaction = ward.sign("access.request/2", RequestReads(tuple(records), "TREAT"), [ward.ben], "south")
        selection = select_transactions([transaction], ward.ledger, ward.genesis, ward.time_ms + 1000)
        codes += [code for _, code in selection.dropped]
        codes += [outcome.code for outcome in ward.order(*selection.included)] if selection.included else []

    # 32 an hour: the second call begins below the limit, and the third is not let in.
    assert codes == ["consent.denied", "consent.denied", "access.denied_too_often"]


def test_an_unknown_purpose_is_at_fault_and_no_record() -> None:
    ward = Ward()

    outcome = ward.ask(*ward.records, purpose="GOSSIP")

    assert (outcome.code, outcome.events[0].field) == ("purpose.unknown", "purpose")


class Burdened(Ward):
    """A ward with many records, where so many provisions stand for ben that they cannot all be decided at once."""

    def __init__(self) -> None:
        super().__init__()
        self.many = [self.add_record("laboratory") for _ in range(READS_MAX)]
        self.below = (provision("deny", purposes=("HRESCH",)),) * (PROVISIONS_MAX - 1)
        self.consents = [self.let_at_length() for _ in range(PROVISIONS_PER_MEMBER_MAX // PROVISIONS_MAX // READS_MAX)]

    def long(self) -> Grant:
        root = provision(practitioners=(self.ben.key,), purposes=("TREAT",), provisions=self.below)
        return Grant(root, None)

    def let_at_length(self) -> bytes:
        return derived_id(self.do("consent.grant", self.long(), [self.pia]).id)

    def asking(self) -> Transaction:
        return self.sign("access.request/2", RequestReads(tuple(self.many), "TREAT"), [self.ben], "south")


def test_a_revocation_in_the_same_block_frees_no_share_of_its_decisions() -> None:
    ward = Burdened()
    one_more = ward.let_at_length()
    asks = [ward.asking(), ward.sign("access.request", RequestAccess(ward.record, "TREAT"), [ward.ben], "south")]
    revocation = ward.sign("consent.revoke", Revoke(one_more), [ward.pia])

    chosen = select_transactions([revocation, *asks], ward.ledger, ward.genesis, ward.time_ms + 1000)

    assert (chosen.included, chosen.left) == ((revocation, asks[0]), (asks[1],))
    assert [outcome.code for outcome in ward.order(*chosen.included)] == ["ok", "ok"]


def test_what_the_same_block_has_made_is_read_by_a_later_one() -> None:
    ward = Ward()
    ward.let(*CATEGORIES)
    registration = ward.sign(
        "record.register", RegisterRecord(ward.pia.key, "laboratory", (), 2020, b"c" * 32, b"p"), [service("north")]
    )
    record = derived_id(registration.id)
    asked = ward.sign("access.request/2", RequestReads((record, *ward.records), "TREAT"), [ward.ben], "south")

    early = ward.order(registration, asked)[1]
    later = ward.ask(record)

    assert (early.code, early.events[0].field) == ("record.not_found", "records[0]")
    assert later.code == "ok"
    again = ward.sign("access.request/2", RequestReads((record,), "TREAT"), [ward.ben], "south")
    served = ward.sign("access.served/2", ServeReads((derived_id(again.id),)), [service("north")])
    assert [outcome.code for outcome in ward.order(again, served)] == ["ok", "access.not_found"]


def test_what_is_granted_in_the_same_block_decides_about_one_record() -> None:
    ward = Burdened()
    ward.do("consent.revoke", Revoke(ward.consents[0]), [ward.pia])

    _, together = ward.order(ward.sign("consent.grant", ward.long(), [ward.pia]), ward.asking())

    assert (together.code, together.events[0].data) == ("access.too_many", (("most", 1),))
    assert ward.order(ward.asking())[0].code == "ok"


def test_no_more_is_served_at_once_than_can_be_decided() -> None:
    ward = Burdened()
    accesses = ward.ask(*ward.many).events[0].accesses
    ward.let_at_length()
    permit = ACCESSES.get(ward.ledger.state, accesses[0])
    assert permit is not None
    most = max_permits_per_transaction(ward.ledger.state, permit)

    refused = ward.serve_all(*accesses)

    assert (refused.code, refused.events[0].data) == ("access.too_many", (("most", most),))
    assert [ward.serve_all(*part).code for part in (accesses[:most], accesses[most:])] == ["ok", "ok"]
