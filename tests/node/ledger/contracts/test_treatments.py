"""From protocol version 3 on: a declared treatment and a legal claim as grounds for a read."""

from random import Random

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import EndExclusion, Exclude, Grant, Period, Provision, Revoke
from caretrace.protocol.members import SetTreating, SetTreatmentGround
from caretrace.protocol.record import RegisterRecord, RequestErasure, RetainRecord
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT, DeclareTreatment, EndTreatment
from node.ledger.contracts.access_decisions import is_denied_by_holder
from node.ledger.contracts.entries import ACCESSES, RECORDS
from node.ledger.contracts.record_state import load_record_facts
from node.ledger.contracts.standing_denials import find_standing_denials
from node.ledger.views.access import predict_access_decision, predict_refused_reads
from node.ledger.views.consent import replay_reads_under_draft, simulate_draft_consent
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

    def add_labelled(self, category: str) -> bytes:
        call = RegisterRecord(self.pia.key, category, (LABEL,), 2020, category.encode().ljust(32), b"pointer")
        return derived_id(self.do("record.register", call, [service("north")]).id)

    def hire(self, role: str, member: str = "south") -> Actor:
        self.enrol(who := Actor(f"{role} of {member}"), member, role=role)
        return who

    def gets(self, who: Actor, records: list[bytes], member: str = "south") -> set[bytes]:
        """The records that the ledger permits and their holder releases. Both kinds of check must predict that."""
        state = self.ledger.state
        facts = {each: load_record_facts(state, each, RECORDS.get(state, each)) for each in records}
        refused = predict_refused_reads(state, who.key, records, "TREAT", self.time_ms, facts.get)
        for each in records:
            checked = predict_access_decision(state, who.key, each, "TREAT", self.time_s, is_for_patient=True)
            asked = self.do("access.request", RequestAccess(each, "TREAT"), [who], member)
            permit = ACCESSES.get(self.ledger.state, derived_id(asked.id))
            about = (RECORDS.get(state, each), self.time_ms, facts[each])
            is_refused = not permit or is_denied_by_holder(self.ledger.state, permit, *about)
            assert is_refused == (each in refused) == (checked.decision == "deny")
        return {*records} - {*refused}

    def lift(self) -> None:
        for denial in find_standing_denials(self.ledger.state, self.pia.key):
            made = self.do("consent.exclude", Exclude(denial.provision, False), [self.pia])
            assert self.do("consent.end_exclusion", EndExclusion(derived_id(made.id)), [self.pia]).code == "ok"

    def statuses(self, only_for: str | None = None) -> list[str]:
        return [each["status"] for each in list_treatments(self.ledger.state, self.pia.key, self.time_s, only_for)]


@pytest.fixture
def ward() -> Ward:
    made = Ward()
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


def test_an_excepted_topic_binds_all_staff_of_that_hospital_until_the_patient_lifts_it(ward: Ward) -> None:
    ordinary = {ward.record, ward.add_record("imaging")}
    records = [*ordinary, ward.add_labelled("laboratory"), ward.add_labelled("imaging")]
    usual = Provision(effect="permit", roles=("south/physician",), purposes=("TREAT",), categories=("laboratory",))
    consent = ward.grant(replace(usual, provisions=(Provision(effect="deny", tags=(LABEL,)),)))
    dietitian = ward.hire("dietitian")
    ward.declare(member="east")
    assert ward.gets(ward.ben, records) == ward.gets(dietitian, records) == ordinary
    assert ward.gets(ward.hire("nurse", "east"), records, "east") == {*records}

    ward.lift()  # Too early: the grant is in force.
    ward.do("consent.revoke", Revoke(consent), [ward.pia])
    assert ward.gets(ward.ben, records) == ordinary
    ward.grant(usual)
    assert ward.gets(dietitian, records) == ordinary

    ward.lift()
    assert ward.gets(dietitian, records) == {*records}


def test_a_root_that_only_groups_permits_locks_nobody_out_after_its_grant(ward: Ward) -> None:
    records = [ward.record, ward.add_labelled("laboratory")]
    notes = Provision(effect="permit", members=SOUTH, categories=("note",))
    results = replace(notes, categories=("laboratory",), provisions=(Provision(effect="deny", tags=(LABEL,)),))
    consent = ward.grant(Provision(effect="deny", purposes=("TREAT",), provisions=(notes, results)))
    ward.declare(member="east")

    ward.do("consent.revoke", Revoke(consent), [ward.pia])

    assert ward.gets(ward.ben, records) == {ward.record}
    assert ward.gets(ward.hire("physician", "east"), records, "east") == {*records}


def test_the_preview_of_a_draft_shows_which_reads_of_colleagues_its_exception_stops(ward: Ward) -> None:
    records = [ward.record, ward.add_labelled("laboratory")]
    dietitian = ward.hire("dietitian")
    assert ward.gets(dietitian, records) == {*records}
    topic = Provision(effect="deny", tags=(LABEL,))
    draft = Provision(effect="permit", roles=("south/physician",), purposes=("TREAT",), provisions=(topic,))
    ledger = ward.ledger

    state = simulate_draft_consent(
        ledger.state, ledger.head.header, ward.genesis, ward.pia.key, Grant(draft, None, None)
    )
    tried = [*replay_reads_under_draft(ledger, state, ward.pia.key, lambda _: None)]

    assert [each.decision for each in tried] == ["none", "deny"]
    assert tried[1].because.startswith("the draft")
    ward.grant(draft)
    assert ward.gets(dietitian, records) == {ward.record}


@pytest.mark.seeds(25)
def test_ending_a_grant_never_permits_more(ward: Ward, seed: int) -> None:
    random = Random(seed)
    staff = [ward.ben, ward.hire("dietitian")]
    records = [ward.record, ward.add_record("note"), ward.add_labelled("laboratory"), ward.add_labelled("note")]
    actors = [{}, {"members": SOUTH}, {"roles": ("south/physician",)}, {"practitioners": (staff[1].key,)}]
    subjects = [{}, {"tags": (LABEL,)}, {"categories": ("note",)}, {"records": (ward.record,)}]

    def draw(effect: str, depth: int) -> Provision:
        opposite = "deny" if effect == "permit" else "permit"
        inner = tuple(draw(opposite, depth - 1) for _ in range(random.randint(depth // 2, depth)))
        return Provision(effect=effect, provisions=inner, **random.choice(actors), **random.choice(subjects))

    def readable() -> set[tuple[bytes, bytes]]:
        return {(who.key, record) for who in staff for record in ward.gets(who, records)}

    grants = []
    for days in (1, 2, 3):
        root = draw(random.choice(("permit", "permit", "deny")), 2)
        if root.effect == "deny":
            root = replace(root, **random.choice(subjects[1:]))  # Otherwise it only groups permits.
        grants.append(ward.grant(replace(root, purposes=("TREAT",), period=Period(None, ward.time_s + days * DAY_S))))
    before = readable()
    for grant in grants:
        if random.random() < 0.5:
            assert ward.do("consent.revoke", Revoke(grant), [ward.pia]).code == "ok"
        else:
            ward.wait(DAY_S)
        after = readable()
        assert after <= before
        before = after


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
