"""A hospital leaves, and another one takes over its work. Nobody new may read because of that."""

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import Exclude, Provision, Revoke
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, SealedWords
from caretrace.protocol.members import (
    AssignPrefix,
    MemberSucceeded,
    Remove,
    SetRegulator,
    SetRole,
    SetTreating,
    SetTreatmentGround,
    Succeed,
)
from caretrace.protocol.people import RevokePractitioner, SetRecovery
from caretrace.protocol.product_state import COMPANY_PREFIXES, REGULATORS
from caretrace.protocol.record import (
    DestroyedRecord,
    HoldRecord,
    RegisterRecord,
    RequestErasure,
    RetainRecord,
    TakeBackCopy,
)
from caretrace.protocol.treatment import DeclareTreatment, EndTreatment
from node.hospital.records.labels.rules import member_label_key_indexes
from node.ledger.contracts.emergency import CASES, reviewers_of
from node.ledger.contracts.entries import PEOPLE, PREDECESSORS, RECORDS, latest_successor_or_self
from node.ledger.contracts.record_state import ERASURE_COUNTS
from node.ledger.views.trail import LedgerViewer
from tests.support.break_glass_ledger import Glass
from tests.support.governance_ledger import Council, organisation
from tests.support.json_views import (
    list_cases,
    list_outstanding_erasures,
    list_practitioners,
    show_erasure,
    show_person,
    show_record,
)
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

WORDS = (SealedWords(b"r" * 32, b"w" * WORDS_SEALED_BYTES),)
BEN = Actor("ben")
EVE = Actor("eve")
WIM = Actor("wim")


class Merging(Council, Glass):
    """Pia and her record are at north. Ben is a physician at south, eve at east, and wim at west."""

    def __init__(self) -> None:
        super().__init__()
        self.enrol(EVE, "east")
        self.enrol(WIM, "west")

    @property
    def state(self):
        return self.ledger.state

    def by(self, proposer: str, change) -> bytes:
        others = [name for name in self.names() if name != proposer]
        return self.decide(change, proposer, *others[: self.validators.quorum - 1])

    def succeed(self, name: str, successor: str) -> bytes:
        return self.by(successor, Succeed(name, successor, True))

    def asks(self, who: Actor, purpose: str = "TREAT") -> Outcome:
        payer = PEOPLE.get(self.state, who.key).member
        return self.do("access.request", RequestAccess(self.record, purpose), [who], payer)

    def readers(self, purpose: str = "TREAT") -> set[str]:
        return {who.name for who in (BEN, EVE, WIM) if self.asks(who, purpose).code == "ok"}

    def member_does(self, member: str, method: str, arguments) -> str:
        return self.do(method, arguments, [service(member)], member).code

    def pia_does(self, method: str, arguments) -> str:
        return self.do(method, arguments, [self.pia]).code

    def exclude(self, **named) -> None:
        assert self.pia_does("consent.exclude", Exclude(provision("deny", **named), False)) == "ok"

    def copy_to(self, *members: str) -> None:
        self.grant(provision(members=members, actions=("share",), purposes=("TREAT",)))
        for member in members:
            assert self.member_does(member, "record.hold", HoldRecord(self.record)) == "ok"

    def opens(self, *who: Actor) -> str:
        return self.emergency(*who, member=PEOPLE.get(self.state, who[0].key).member, words=WORDS).code


@pytest.fixture
def world() -> Merging:
    return Merging()


def reading(**named) -> Provision:
    return provision(purposes=("TREAT",), **named)


def test_one_vote_hands_over_and_rewrites_no_entry_of_a_person_or_a_record(world: Merging) -> None:
    world.by("east", AssignPrefix("north", "0614141", True))
    world.by("east", SetRegulator("north", True))
    before = (
        PEOPLE.get(world.state, world.pia.key),
        RECORDS.get(world.state, world.record),
        member_label_key_indexes(world.state),
    )
    proposal = world.proposed(Succeed("north", "east", True), "east")
    world.vote(proposal, "south")

    outcome = world.vote(proposal, "west")

    assert outcome.events[-1] == MemberSucceeded("north", organisation("north").key, "east", organisation("east").key)
    state = world.state
    assert (
        PEOPLE.get(state, world.pia.key),
        RECORDS.get(state, world.record),
        member_label_key_indexes(state),
    ) == before
    assert [each.member for each in COMPANY_PREFIXES.get(state)] == ["east"]
    assert "east" not in REGULATORS.get(state)
    assert "north" not in world.names()


def test_only_the_successor_serves_and_adds_and_the_old_keys_sign_nothing(world: Merging) -> None:
    world.succeed("north", "east")
    access = world.asks(world.pia).events[0].access
    new = RegisterRecord(world.pia.key, "laboratory", (), 2020, b"d" * 32, b"pointer")

    assert world.serve(access, "west").code == "access.not_custodian"
    assert world.apply_code("record.register", new, [service("north")], "north") == "member.removed"
    assert world.serve(access, "east").code == "ok"
    assert world.member_does("east", "record.register", new) == "ok"
    assert world.member_does("west", "record.register", new) == "record.not_permitted"


@pytest.mark.parametrize(
    ("change", "proposer", "code"),
    [
        (Succeed("north", "east", True), "west", "succession.by_successor"),
        (Succeed("east", "east", True), "east", "succession.no_successor"),
        (Succeed("nowhere", "east", True), "east", "member.unknown"),
        (Succeed("north", "east"), "east", "network.too_few_validators"),
    ],
)
def test_an_impossible_succession_is_refused(world: Merging, change: Succeed, proposer: str, code: str) -> None:
    assert world.propose(change, proposer).code == code


def test_an_observer_must_validate_before_it_can_be_a_successor(world: Merging) -> None:
    world.admit("harbour")
    assert world.propose(Succeed("north", "harbour"), "harbour").code == "network.not_validator"

    world.by("east", SetRole("harbour", "validator"))
    world.take_seat("harbour")

    assert world.entry(world.succeed("north", "harbour")).ending == "accepted"


def test_of_two_proposed_successors_the_first_wins(world: Merging) -> None:
    other = world.proposed(Succeed("north", "west", True), "west")

    world.succeed("north", "east")

    assert world.entry(other).ending == "overtaken"
    assert world.propose(Succeed("north", "west", True), "west").code == "succession.done"


@pytest.mark.parametrize("leaves_first", [True, False])
def test_a_successor_that_leaves_in_the_same_block_can_be_followed(world: Merging, leaves_first: bool) -> None:
    proposals = [world.proposed(change, "east") for change in (Succeed("north", "east", True), Remove("east", True))]
    for proposal in proposals:
        world.vote(proposal, "south")

    world.order(*(world.voting(each, "west") for each in (proposals[::-1] if leaves_first else proposals)))

    assert [world.entry(each).ending for each in proposals] == ["overtaken" if leaves_first else "accepted", "accepted"]
    world.succeed("north" if leaves_first else "east", "west")
    assert world.serve(world.asks(world.pia).events[0].access, "west").code == "ok"


def test_a_member_that_was_removed_long_ago_can_get_a_successor(world: Merging) -> None:
    world.by("east", Remove("north", True))
    assert world.asks(world.pia).code == "record.unservable"

    world.succeed("north", "east")

    assert world.serve(world.asks(world.pia).events[0].access, "east").code == "ok"


def test_consents_for_either_name_let_in_nobody_new_also_after_a_renewal(world: Merging) -> None:
    consent = world.grant(reading(members=("south",)))

    world.succeed("south", "east")

    assert world.enrol(BEN, "east").code == "ok"
    assert world.readers() == {"ben"}
    assert world.pia_does("consent.revoke", Revoke(consent)) == "ok"
    world.grant(reading(members=("east",)))
    assert world.readers() == {"eve"}
    assert world.member_does("west", "identity.revoke_practitioner", RevokePractitioner(BEN.key)) != "ok"
    assert world.member_does("east", "identity.revoke_practitioner", RevokePractitioner(BEN.key)) == "ok"


@pytest.mark.parametrize("named", [{"members": ("east",)}, {"roles": ("east/physician",)}])
def test_an_exclusion_of_the_successor_binds_the_old_staff_through_later_mergers(world: Merging, named: dict) -> None:
    world.grant(reading())
    world.exclude(**named)
    permit = world.asks(BEN).events[0].access

    world.succeed("south", "east")

    assert world.serve(permit).code == "consent.denied"
    assert world.readers() == {"wim"}
    world.succeed("east", "west")
    assert (latest_successor_or_self("south", world.state), PREDECESSORS.get(world.state, "west")) == (
        "west",
        ("east", "south"),
    )
    assert world.readers() == {"wim"}


def test_everybody_but_the_successor_means_its_new_staff_too(world: Merging) -> None:
    world.grant(reading(provisions=(provision("deny", members=("east",)),)))

    world.succeed("south", "east")

    assert world.readers() == {"wim"}


def test_only_a_treatment_that_was_declared_since_covers_the_staff_of_both(world: Merging) -> None:
    def declare(member: str, days: int) -> None:
        call = DeclareTreatment(world.pia.key, world.time_s, world.time_s + days * DAY_S, "inpatient")
        assert world.member_does(member, "treatment.declare", call) == "ok"

    world.by("east", SetTreatmentGround(True))
    declare("south", 1)
    declare("east", 5)
    world.succeed("south", "east")
    assert world.readers() == {"ben", "eve"}

    world.wait(2 * DAY_S)
    assert world.readers() == {"eve"}
    declare("east", 5)
    assert world.readers() == {"ben", "eve"}
    assert world.member_does("east", "treatment.end", EndTreatment(world.pia.key)) == "ok"
    assert world.readers() == set()


def test_a_successor_reads_for_a_legal_claim_only_after_its_own_call(world: Merging) -> None:
    claim = RetainRecord(world.record, "legal-claims", world.time_s + DAY_S)
    assert world.member_does("north", "record.retained", claim) == "ok"
    world.succeed("north", "east")
    assert world.readers("HLEGAL") == set()

    assert world.member_does("east", "record.retained", claim) == "ok"

    assert world.readers("HLEGAL") == {"eve"}


def test_two_people_of_merged_hospitals_are_not_independent(world: Merging) -> None:
    both = SetRecovery((BEN.key, EVE.key))
    assert (world.pia_does("identity.set_recovery", both), world.opens(BEN, EVE)) == ("ok", "ok")

    world.succeed("south", "east")

    assert world.pia_does("identity.set_recovery", both) == "recovery.one_member"
    assert world.opens(BEN, EVE) == "emergency.second_not_independent"
    assert (world.opens(BEN), world.opens(WIM, BEN)) == ("ok", "ok")
    world.by("east", SetTreating("east", False))
    assert world.opens(BEN) == "emergency.member_not_treating"


def test_a_merged_hospital_never_judges_its_own_emergency_and_inherits_the_duty_for_others(world: Merging) -> None:
    own = world.open_case(EVE, member="east", words=WORDS)
    foreign = world.open_case(words=WORDS)

    world.succeed("north", "east")

    assert reviewers_of(CASES.get(world.state, own), world.state) == ("south", "west")
    assert world.review(own, member="east").code == "case.own_member"
    listed = list_cases(world.state, organisation("east").key, world.time_ms, is_open=True)["cases"]
    assert sorted(each["member"] for each in listed) == ["east", "south"]
    assert world.review(foreign, member="east").code == "ok"


def test_a_merger_does_not_wipe_out_a_verdict(world: Merging) -> None:
    assert world.review(world.open_case(words=WORDS), "unjustified").code == "ok"

    world.succeed("south", "east")

    assert world.opens(EVE) == "emergency.second_needed"


def test_one_answer_settles_the_erasure_under_both_names(world: Merging) -> None:
    world.copy_to("east")
    world.pia_does("record.request_erasure", RequestErasure(world.record))
    world.succeed("north", "east")
    assert len(list_outstanding_erasures(world.state, "east", 0, 10)) == 2

    assert world.member_does("west", "record.destroyed", DestroyedRecord(world.record)) == "record.not_holder"
    assert world.member_does("east", "record.destroyed", DestroyedRecord(world.record)) == "ok"

    assert show_erasure(world.state, world.record)["status"] == "complete"
    assert [ERASURE_COUNTS.get(world.state, name) for name in ("north", "east")] == [0, 0]


def test_a_copy_that_has_become_the_original_is_never_given_back(world: Merging) -> None:
    world.copy_to("east", "west")
    assert world.pia_does("record.take_back", TakeBackCopy(world.record, "east")) == "ok"

    world.succeed("north", "east")

    assert world.member_does("east", "record.destroyed", DestroyedRecord(world.record)) == "ok"
    assert world.member_does("east", "record.destroyed", DestroyedRecord(world.record)) == "record.not_to_erase"
    for name in ("north", "east"):
        assert world.pia_does("record.take_back", TakeBackCopy(world.record, name)) == "record.original"
    shown = show_record(world.state, world.record)
    assert (shown["present_custodian"], shown["holders"], shown["taken_back"]) == ("east", ["east", "west"], [])


def test_a_patient_takes_an_inherited_copy_back_from_the_successor(world: Merging) -> None:
    world.copy_to("south")
    world.succeed("south", "east")

    assert world.pia_does("record.take_back", TakeBackCopy(world.record, "east")) == "ok"

    assert world.serve(world.asks(world.pia).events[0].access, "east").code == "access.not_custodian"
    assert world.member_does("east", "record.destroyed", DestroyedRecord(world.record)) == "ok"
    assert show_record(world.state, world.record)["holders"] == ["north"]


def test_a_patient_who_excluded_the_successor_is_told_while_the_vote_is_open(world: Merging) -> None:
    def told() -> list[tuple]:
        found = show_person(world.state, world.pia.key, world.time_s)["successions"]
        return [(each["member"], each["successor"], each["status"], each["excluded"]) for each in found]

    world.exclude(members=("east",))
    world.proposed(Succeed("south", "west", True), "west")
    proposal = world.proposed(Succeed("north", "east", True), "east")
    assert told() == [("north", "east", "proposed", True)]

    world.vote(proposal, "south")
    world.vote(proposal, "west")

    assert told() == [("north", "east", "done", True)]


def test_the_successor_sees_and_lists_the_people_of_both(world: Merging) -> None:
    assert not LedgerViewer("east").sees(world.state, "person", BEN.key)

    world.succeed("south", "east")

    assert LedgerViewer("east").sees(world.state, "person", BEN.key)
    assert not LedgerViewer("west").sees(world.state, "person", BEN.key)
    assert [each["member"] for each in list_practitioners(world.state, "east", world.time_s)] == ["east", "south"]
    assert [each["member"] for each in list_practitioners(world.state, "east", world.time_s, 1, EVE.key)] == ["south"]
    assert list_practitioners(world.state, "east", world.time_s, 1, BEN.key) == []
