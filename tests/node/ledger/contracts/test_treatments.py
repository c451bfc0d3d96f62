"""From protocol version 3 on: a declared treatment and a legal claim as grounds for a read."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import Exclude, Period, Provision
from caretrace.protocol.members import SetTreating, SetTreatmentGround
from caretrace.protocol.record import RegisterRecord, RequestErasure, RetainRecord
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT, DeclareTreatment, EndTreatment
from node.ledger.contracts.access_decisions import is_denied_by_holder
from node.ledger.contracts.entries import ACCESSES, RECORDS
from node.ledger.contracts.record_state import load_record_facts
from tests.support.governance_ledger import Council
from tests.support.json_views import list_treatments
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

LABEL = b"l" * 16
SOUTH = ("south",)


class Ward(Council):
    def switch(self, *, on: bool) -> None:
        self.decide(SetTreatmentGround(on), "north", "south", "east")

    def declare(self, days: int = 5, start_days: int = 0, member: str = "south") -> str:
        period = (self.time_s + start_days * DAY_S, self.time_s + days * DAY_S)
        call = DeclareTreatment(self.pia.key, *period, "inpatient")
        return self.do("treatment.declare", call, [service(member)], member).code

    def end(self, member: str = "south") -> str:
        return self.do("treatment.end", EndTreatment(self.pia.key), [service(member)], member).code

    def exclude(self, **named) -> None:
        assert self.do("consent.exclude", Exclude(Provision(effect="deny", **named), False), [self.pia]).code == "ok"

    def request_by(self, name: str, member: str, role: str, purpose: str = "TREAT") -> Outcome:
        self.enrol(Actor(name), member, role=role)
        return self.do("access.request", RequestAccess(self.record, purpose), [Actor(name)], member)

    def statuses(self, only_for: str | None = None) -> list[str]:
        return [each["status"] for each in list_treatments(self.ledger.state, self.pia.key, self.time_s, only_for)]


@pytest.fixture
def ward() -> Ward:
    made = Ward(version=3)
    made.switch(on=True)
    assert made.declare() == "ok"
    return made


def test_the_rule_is_off_until_the_members_vote_for_it() -> None:
    ward = Ward(version=3)

    assert ward.declare() == "treatment.no_ground"
    assert ward.propose(SetTreatmentGround(False)).code == "right.same"


def test_clinicians_of_the_treating_hospital_read_for_treatment_and_the_permit_names_the_ground(ward: Ward) -> None:
    permitted = ward.request()

    assert permitted.events[0].consent == BY_TREATMENT
    assert ward.serve(derived_id(permitted.id)).code == "ok"
    assert ward.request(purpose="HRESCH").code == "consent.denied"
    assert ward.request_by("clerk", "south", "clerk").code == "consent.denied"
    assert ward.request_by("dora", "east", "physician").code == "consent.denied"


@pytest.mark.parametrize(
    "stop",
    [
        Ward.end,
        lambda ward: ward.switch(on=False),
        lambda ward: (ward.switch(on=False), ward.switch(on=True)),
        lambda ward: ward.decide_by_quorum(SetTreating("south", False)),
        lambda ward: ward.exclude(members=SOUTH),
        lambda ward: ward.exclude(practitioners=(ward.ben.key,)),
        lambda ward: ward.exclude(categories=("laboratory",)),
    ],
    ids=["ended", "voted off", "voted off and on", "not treating", "hospital", "person", "category"],
)
def test_what_stops_a_treatment_also_ends_its_open_permits(ward: Ward, stop) -> None:
    access = derived_id(ward.request().id)

    stop(ward)

    assert ward.serve(access).code == ward.request().code == "consent.denied"


def test_an_exclusion_by_label_wins_at_the_ledger_and_at_the_holder(ward: Ward) -> None:
    call = RegisterRecord(ward.pia.key, "laboratory", (LABEL,), 2020, b"c" * 32, b"pointer")
    labelled = derived_id(ward.do("record.register", call, [service("north")]).id)
    ward.exclude(tags=(LABEL,))

    assert ward.request(labelled).code == "consent.denied"
    permitted = ward.request()
    state = ward.ledger.state
    permit = ACCESSES.get(state, derived_id(permitted.id))
    record = RECORDS.get(state, ward.record)
    known = load_record_facts(state, ward.record, record)
    assert not is_denied_by_holder(state, permit, record, ward.time_ms, known)
    assert is_denied_by_holder(state, permit, record, ward.time_ms, replace(known, suspected=(LABEL,)))


def test_a_treatment_does_not_open_what_the_patient_left_out_of_a_consent(ward: Ward) -> None:
    note = ward.add_record("note")
    inner = (Provision(effect="deny", categories=("note",)), Provision(effect="deny", tags=(LABEL,)))
    consent = ward.grant(Provision(effect="permit", members=SOUTH, purposes=("TREAT",), provisions=inner))

    assert ward.request(note).code == "consent.denied"
    permitted = ward.request()
    state = ward.ledger.state
    assert permitted.events[0].consent == consent
    permit = ACCESSES.get(state, derived_id(permitted.id))
    record = RECORDS.get(state, ward.record)
    suspected = replace(load_record_facts(state, ward.record, record), suspected=(LABEL,))
    assert is_denied_by_holder(state, permit, record, ward.time_ms, suspected)


def test_a_treatment_is_bounded_and_can_be_prolonged(ward: Ward) -> None:
    assert [ward.declare(91), ward.declare(-1, -2), ward.declare(9, 7)] == [
        "treatment.too_long",
        "treatment.period",
        "treatment.under_way",
    ]
    assert ward.declare(8) == "ok"
    ward.wait(7 * DAY_S)
    assert ward.request().code == "ok"
    ward.wait(DAY_S)
    assert (ward.request().code, ward.end(), ward.statuses()) == ("consent.denied", "treatment.not_found", [])

    assert ward.declare(3, 1) == "ok"
    assert (ward.request().code, ward.statuses()) == ("consent.denied", ["pending"])


def test_only_a_member_that_treats_declares_and_it_ends_only_its_own(ward: Ward) -> None:
    ward.admit("lake")

    assert ward.declare(member="lake") == "treatment.member_not_treating"
    assert ward.end("east") == "treatment.not_found"


def test_the_list_says_excluded_only_if_nothing_can_be_read_and_never_to_the_hospital(ward: Ward) -> None:
    ward.exclude(members=SOUTH, categories=("note",))
    ward.exclude(members=SOUTH, period=Period(None, ward.time_s + DAY_S))
    assert ward.statuses() == ["active"]

    ward.exclude(members=SOUTH)
    assert (ward.statuses(), ward.statuses("south"), ward.statuses("east")) == (["excluded"], ["active"], [])


@pytest.mark.parametrize(
    ("version", "basis", "code"),
    [(3, "legal-claims", "ok"), (3, "legal-obligation", "record.erased"), (2, "legal-claims", "record.erased")],
)
def test_only_the_hospital_that_holds_a_record_for_a_claim_reads_it(version: int, basis: str, code: str) -> None:
    ward = Ward(version=version)
    ward.do("record.retained", RetainRecord(ward.record, basis, ward.time_s + DAY_S), [service("north")])
    ward.do("record.request_erasure", RequestErasure(ward.record), [ward.pia])
    ward.exclude(members=("north",))

    asked = ward.request_by("counsel", "north", "clerk", "HLEGAL")

    assert asked.code == code
    assert ward.request(purpose="HLEGAL").code == "record.erased"
    assert ward.request_by("nan", "north", "nurse", "HLEGAL").code == "record.erased"
    assert ward.request_by("ana", "north", "physician").code == "record.erased"
    if code == "ok":
        assert asked.events[0].consent == BY_CLAIM
        assert [ward.serve(derived_id(asked.id), each).code for each in ("south", "north")] == [
            "access.not_custodian",
            "ok",
        ]
        ward.wait(DAY_S)
        assert ward.request_by("late", "north", "clerk", "HLEGAL").code == "record.erased"
