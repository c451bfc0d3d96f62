"""From protocol version 9 on: emergencies and reads that happened without a quorum are reported afterwards."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import DiscloseRecords, RecordsDisclosed, disclosed_access_id
from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.emergency import EmergencyOpened, NoticeGiven, OpenEmergencyByLogin, OutageNoted, SealedWords
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.outage import encode_request, statement_of
from caretrace.protocol.people import RevokePractitioner
from caretrace.protocol.trail import TRAIL_HEADS
from caretrace.protocol.transaction import Transaction, decode_transaction, derived_id, encode_envelope, sign_body
from node.ledger.contracts.emergency import CASES, OPEN_CASE_COUNTS, OPEN_CASES, emergency_permits_reads
from node.ledger.contracts.entries import ACCESSES
from node.ledger.contracts.outage import OUTAGES, OutageEntry, require_cited_emergency
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.signers import KEPT_KEYS
from node.ledger.execution.includable import InclusionChecker
from node.ledger.views.emergency import show_emergency
from tests.support.break_glass_ledger import Glass
from tests.support.governance_ledger import organisation
from tests.support.small_ledger import Actor, service

DORA = Actor("dora")
KIM = Actor("kim")
WORDS = (SealedWords(bytes(32), bytes(560)),)


class Outage(Glass):
    """Ben and kim work at south, dora at east. North holds pia's record."""

    def __init__(self, parameters: Parameters | None = None) -> None:
        super().__init__(parameters, version=9)
        self.enrol(KIM)
        self.enrol(DORA, member="east")

    def emergency(self, *signers: Actor, **other) -> Outcome:
        return super().emergency(*signers, words=WORDS, **other)

    def signed(self, payload, *signers: Actor) -> Transaction:
        self._nonce += 1
        keys = [each.key for each in signers]
        body = encode_request(self.genesis.chain_id, self._nonce.to_bytes(16), self.time_s, "south", keys, payload)
        return decode_transaction(encode_envelope(body, [sign_body(body, each.seed) for each in signers]))

    def opening(self, *signers: Actor, reason: str = "OVRER", patient: bytes = b"") -> Transaction:
        payload = OpenEmergencyByLogin(patient or self.pia.key, reason, (), WORDS, None)
        return self.signed(payload, *(signers or [self.ben]))

    def reading(self, case: bytes | None, who: Actor | None = None, holder: Actor | None = None) -> Transaction:
        payload = DiscloseRecords((self.record,), "north", "ETREAT", case)
        return self.signed(payload, who or self.ben, holder or service("north"))

    def report(self, request, member: str = "north") -> Outcome:
        statement = statement_of(request) if isinstance(request, Transaction) else request
        return self.do(DECLARED[type(statement)].name, statement, [service(member)], member)

    def past_case(self, *signers: Actor) -> bytes:
        request = self.opening(*signers)
        assert self.report(request).code == "ok"
        return derived_id(request.id)

    def entries(self) -> int:
        return TRAIL_HEADS.get(self.ledger.state, self.pia.key).count

    def shown(self, case: bytes):
        return show_emergency(self.ledger.state, case, self.time_ms)


@pytest.fixture
def world() -> Outage:
    return Outage()


def test_a_request_is_no_transaction_of_the_network(world: Outage) -> None:
    checker = InclusionChecker(world.ledger, world.genesis, world.time_ms)

    assert checker.refusal(world.opening()) == "tx.other_network"


def test_a_reported_emergency_and_its_read_look_like_ordinary_ones_with_the_claimed_time(world: Outage) -> None:
    claimed_ms = world.time_s * 1000
    opening = world.opening()
    case = derived_id(opening.id)
    reading = world.reading(case)
    world.wait(3 * 86_400)

    opened, *notices, note = world.report(opening, "east").events
    read, read_note = world.report(reading, "west").events

    assert (type(opened), opened.case, opened.practitioner) == (EmergencyOpened, case, world.ben.key)
    assert {(type(each), each.member) for each in notices} == {(NoticeGiven, "south"), (NoticeGiven, "north")}
    assert (type(read), read.records, read.case, read.custodian) == (RecordsDisclosed, (world.record,), case, "north")
    assert note == read_note == OutageNoted(case, claimed_ms, None)
    entry = CASES.get(world.ledger.state, case)
    assert entry.review_by_ms == entry.time_ms + world.genesis.parameters.case_review_s * 1000
    assert world.review(case).code == "ok"


def test_a_statement_permits_nothing(world: Outage) -> None:
    case = world.past_case()
    read = world.report(world.reading(case))

    assert world.cite(case).code == "case.over"
    assert not emergency_permits_reads(CASES.get(world.ledger.state, case), 0)
    assert read.events[0].grounds[0].until_ms < world.time_ms
    assert ACCESSES.get(world.ledger.state, disclosed_access_id(read.id, 0)) is None


def test_a_repeated_statement_is_refused_and_is_not_in_the_patients_trail(world: Outage) -> None:
    opening = world.opening()
    requests = [opening, world.reading(derived_id(opening.id))]
    before = world.entries()

    codes = [world.report(each, member).code for member in ("north", "south") for each in requests]

    assert codes == ["ok", "ok", "outage.already_reported", "outage.already_reported"]
    assert world.entries() == before + 2


def exclude_ben(world: Outage) -> None:
    rule = Provision(effect="deny", practitioners=(world.ben.key,))
    assert world.do("consent.exclude", Exclude(rule, True), [world.pia]).code == "ok"


def revoke_ben(world: Outage) -> None:
    revoked = world.do("identity.revoke_practitioner", RevokePractitioner(world.ben.key), [service("south")], "south")
    assert revoked.code == "ok"


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (exclude_ben, "consent.denied"),
        (revoke_ben, "identity.revoked"),
        (lambda world: world.replace_key(world.ben), "identity.key_replaced"),
    ],
)
def test_no_permission_refuses_a_statement_and_the_review_says_what_would(world: Outage, change, code: str) -> None:
    opening = world.opening()
    case = derived_id(opening.id)
    reading = world.reading(case)
    change(world)

    outcomes = [world.report(opening), world.report(reading)]

    assert [each.code for each in outcomes] == ["ok", "ok"]
    assert outcomes[1].events[-1].would_refuse == world.shown(case).would_refuse == code


def test_a_read_may_cite_an_emergency_from_before_the_outage_while_that_lasts(world: Outage) -> None:
    case = world.open_case()
    in_time = world.reading(case)
    world.wait(world.genesis.parameters.case_s + 2)

    notes = [world.report(each).events[-1].would_refuse for each in (in_time, world.reading(case))]

    assert notes == [None, "case.over"]


def test_a_read_may_be_claimed_for_the_last_second_of_its_emergency(world: Outage) -> None:
    world.time_ms = (world.time_s + 1) * 1000
    case = world.open_case()
    opened_ms = CASES.get(world.ledger.state, case).time_ms
    world.time_ms = opened_ms + world.genesis.parameters.case_s * 1000
    reading = world.reading(case)
    world.wait(60)

    assert opened_ms % 1000 == 0
    assert world.report(reading).events[-1].would_refuse is None


def test_a_past_emergency_has_the_categories_that_were_asked_for(world: Outage) -> None:
    request = world.signed(OpenEmergencyByLogin(world.pia.key, "OVRER", ("allergy",), WORDS, None), world.ben)

    assert world.report(request).events[0].categories == ("allergy",)


def test_the_review_keeps_the_first_claimed_time_and_the_first_refusal(world: Outage) -> None:
    claimed_ms = world.time_s * 1000
    case = world.past_case()
    world.wait(60)
    exclude_ben(world)
    world.report(world.reading(case))
    revoke_ben(world)

    assert world.report(world.reading(case)).events[-1].would_refuse == "identity.revoked"
    assert OUTAGES.get(world.ledger.state, case) == OutageEntry(claimed_ms, "consent.denied")


def test_a_holder_finds_no_emergency_for_an_unknown_signer(world: Outage) -> None:
    request = world.reading(world.past_case(), Actor("nobody"))

    with pytest.raises(ContractError, match=r"case\.not_found"):
        require_cited_emergency(world.ledger.state, request, world.ledger.head.height + 1)


def test_past_emergencies_count_towards_no_limit_of_reviews() -> None:
    world = Outage(Parameters(open_cases_per_member_max=1))
    past = world.past_case()
    world.wait(world.genesis.parameters.case_review_s + 60)

    assert world.shown(past).overdue
    assert OPEN_CASES.get(world.ledger.state, world.ben.key) == ()
    world.open_case()
    assert world.review(past).code == "ok"
    assert OPEN_CASE_COUNTS.get(world.ledger.state, "south") == 1


def test_a_member_that_invents_outages_floods_no_trail_and_delays_no_other_member() -> None:
    world = Outage(Parameters(denials_per_member_max=2, denials_per_pair_max=2))
    case = world.past_case()
    permitted = [world.report(world.reading(case)).code for _ in range(3)]
    revoke_ben(world)
    requests = [world.reading(case), world.reading(case), world.opening(), world.opening()]
    before = world.entries()

    assert permitted == ["ok"] * 3
    assert [world.report(each).code for each in requests] == ["ok", *["outage.too_many"] * 3]
    assert world.entries() == before + 1
    assert world.report(requests[3], "east").code == "ok"
    world.wait(world.genesis.parameters.denials_window_s)
    assert [world.report(each).code for each in requests[1:3]] == ["ok", "ok"]


def test_without_a_quorum_only_a_verdict_against_the_clinician_requires_a_second_signer() -> None:
    world = Outage(Parameters(open_cases_per_member_max=1))
    world.review(world.open_case(), "unjustified")

    cases = [world.past_case(*signers) for signers in ([KIM], [world.ben], [world.ben, DORA])]

    assert [world.shown(each).would_refuse or None for each in cases] == [None, "emergency.second_needed", None]
    assert [CASES.get(world.ledger.state, each).second for each in cases] == [None, None, DORA.key]
    assert world.emergency(KIM).code == "emergency.second_needed"


def test_only_without_a_quorum_may_a_hospital_keep_the_second_signers_key(world: Outage) -> None:
    world.ledger.state.values[KEPT_KEYS.key(DORA.key)] = encode(True)

    case = world.past_case(world.ben, DORA)

    assert CASES.get(world.ledger.state, case).second == DORA.key
    assert world.emergency(world.ben, DORA).code == "emergency.second_not_independent"


def changed(request: Transaction, **fields):
    statement = statement_of(request)
    return replace(statement, signing=replace(statement.signing, **fields))


MALFORMED = {
    "another time": (lambda w: changed(w.opening(), time_s=1), "outage.not_signed"),
    "a missing signature": (lambda w: changed(w.opening(w.ben, DORA), signatures=(bytes(64),)), "outage.not_signed"),
    "a patient signs": (lambda w: w.opening(w.pia), "identity.not_practitioner"),
    "an unknown reason": (lambda w: w.opening(reason="WHIM"), "reason.unknown"),
    "no patient": (lambda w: w.opening(patient=KIM.key), "identity.not_patient"),
    "another holder signs": (lambda w: w.reading(w.past_case(), holder=service("east")), "access.not_custodian"),
    "a person signs as the holder": (lambda w: w.reading(w.past_case(), holder=KIM), "access.not_custodian"),
    "the organisation signs as the holder": (
        lambda w: w.reading(w.past_case(), holder=organisation("north")),
        "access.not_custodian",
    ),
    "an unknown key signs": (lambda w: w.opening(Actor("nobody")), "identity.not_practitioner"),
    "no emergency": (lambda w: w.reading(None), "case.not_found"),
    "a colleague's emergency": (lambda w: w.reading(w.past_case(KIM)), "case.not_found"),
}


@pytest.mark.parametrize(("make", "code"), MALFORMED.values(), ids=MALFORMED)
def test_what_its_signers_have_not_said_or_is_no_emergency_is_refused(world: Outage, make, code: str) -> None:
    statement = make(world)
    before = world.entries()

    assert world.report(statement).code == code
    assert world.entries() == before


def test_only_a_member_reports(world: Outage) -> None:
    outcome = world.do("access.past_emergency", statement_of(world.opening()), [world.ben], "south")

    assert outcome.code == "signers.not_service_key"
