"""From protocol version 3 on: who treats, what an unjustified verdict causes, and how a second hospital agrees."""

import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.consent import Provision
from caretrace.protocol.emergency import VOUCH_S, EmergencyDenied, EmergencyVouched, SealedWords, Vouch
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.members import Propose, ProposeAnyChange, SetRole, SetTreating, Upgrade
from caretrace.protocol.people import EnrolWithKeeper, RevokePractitioner, RotateKey
from caretrace.protocol.refusals import explain
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.emergency import CASES, OPEN_CASE_COUNTS, OPEN_CASES, OPEN_CASES_MAX, reviewers_of
from node.ledger.contracts.treatment import TREATING
from tests.support.break_glass_ledger import Glass
from tests.support.chain import NAMES
from tests.support.governance_ledger import Council, organisation, vote_out
from tests.support.json_views import show_member
from tests.support.small_ledger import Actor, of_member, service

DORA = Actor("dora")
KIM = Actor("kim")
LEA = Actor("lea")


class Ward(Glass, Council):
    """Ben and kim work at south, dora at east."""

    def __init__(self, version: int = RELEASED, parameters: Parameters | None = None) -> None:
        super().__init__(parameters, version=version)
        self.enrol(KIM)
        self.enrol(DORA, member="east")

    def emergency(self, *signers: Actor, **other) -> Outcome:
        return super().emergency(*signers, words=(SealedWords(bytes(32), bytes(560)),), **other)

    def vouch(self, who: Actor = DORA, member: str = "east", opener: Actor | None = None, login=None) -> Outcome:
        return self.do("access.vouch", Vouch(self.pia.key, (opener or self.ben).key, login), [who], member)

    def misuse(self) -> None:
        assert self.review(self.open_case(), "unjustified").code == "ok"

    def upgrade(self) -> None:
        self.decide(Upgrade(3, (self.time_ms // 60_000 + 2) * 60_000).proposed_by("north"), "north", "south", "east")
        self.wait(180)
        self.register(Actor("first patient of version 3"))
        assert self.ledger.head.header.version == 3

    def treats(self, name: str) -> bool | None:
        return TREATING.get(self.ledger.state, name)


def why(outcome: Outcome) -> dict[str, object]:
    assert outcome.code == "emergency.second_needed", outcome
    return dict(outcome.events[-1].data)


@pytest.fixture
def ward() -> Ward:
    return Ward()


def test_founders_treat_and_a_later_observer_needs_a_second_hospital_until_the_vote(ward: Ward) -> None:
    assert all(map(ward.treats, NAMES))
    ward.admit("lake")
    ward.enrol(LEA, member="lake")

    assert why(ward.emergency(LEA, member="lake")) == {"undecided": "lake"}
    assert ward.emergency(ward.ben, LEA).code == "emergency.second_not_independent"
    assert ward.vouch(opener=LEA).code == "ok"
    assert ward.emergency(LEA, member="lake").code == "ok"

    ward.decide_by_quorum(SetTreating("lake", True))
    assert ward.emergency(LEA, member="lake").code == "ok"
    assert ward.propose(SetTreating("lake", True)).code == "right.same"


@pytest.mark.parametrize(("vote", "code"), [(None, "ok"), (False, "emergency.member_not_treating")])
def test_a_later_validator_treats_unless_a_vote_has_said_no(ward: Ward, vote: bool | None, code: str) -> None:
    ward.admit("lake")
    ward.enrol(LEA, member="lake")
    if vote is not None:
        ward.decide_by_quorum(SetTreating("lake", vote))

    ward.decide_by_quorum(SetRole("lake", "validator"))
    ward.take_seat("lake")

    assert ward.emergency(LEA, member="lake").code == code


def test_a_second_hospital_is_enough_however_many_emergencies_wait_for_their_review(ward: Ward) -> None:
    for _ in range(OPEN_CASES_MAX):
        ward.open_case(ward.ben, DORA)
    assert why(ward.emergency()) == {"waiting": OPEN_CASES_MAX}

    ward.vouch()
    case = ward.open_case()

    assert [ward.cite(case).code, ward.review(case).code] == ["ok"] * 2
    assert len(OPEN_CASES.get(ward.ledger.state, ward.ben.key)) == OPEN_CASES_MAX
    assert OPEN_CASE_COUNTS.get(ward.ledger.state, "south") == OPEN_CASES_MAX


def test_a_member_that_treats_nobody_opens_no_emergency_and_agrees_to_none(ward: Ward) -> None:
    case = ward.open_case()
    ward.review(ward.open_case(DORA, member="east"), "unjustified")
    ward.decide_by_quorum(SetTreating("south", False))

    refused = ward.emergency(ward.ben, DORA)
    assert (refused.code, type(refused.events[0])) == ("emergency.member_not_treating", EmergencyDenied)
    assert ward.vouch().code == "emergency.member_not_treating"
    assert ward.vouch(ward.ben, "south", DORA).code == "emergency.second_not_independent"
    assert ward.cite(case).code == "ok"


def test_only_the_new_call_can_propose_who_treats_and_both_propose_the_rest(ward: Ward) -> None:
    north = [organisation("north")]
    with pytest.raises(DecodeError):
        ward.sign("network.propose", Propose(SetTreating("west", False), None), north)

    assert ward.propose(SetRole("west", "observer", True)).code == "ok"
    again = ProposeAnyChange(SetRole("west", "observer", True), None)
    assert ward.do("network.propose/2", again, north).code == "proposal.already_open"
    assert ward.propose(SetTreating("nobody", True)).code == "member.unknown"


def test_at_the_upgrade_every_member_treats_and_only_later_verdicts_count() -> None:
    ward = Ward(version=2)
    ward.admit("lake")
    ward.review(ward.open_case(), "unjustified")
    earlier = ward.open_case()
    assert ward.treats("south") is None

    ward.upgrade()

    assert all(map(ward.treats, (*NAMES, "lake")))
    assert ward.emergency().code == "ok"
    ward.review(earlier, "unjustified")
    assert why(ward.emergency()) == {"judged_by": "north"}


def test_the_person_needs_a_second_hospital_until_such_an_emergency_was_justified(ward: Ward) -> None:
    ward.misuse()
    assert why(ward.emergency()) == {"judged_by": "north"}

    case = ward.open_case(ward.ben, DORA)
    assert why(ward.emergency()) == {"judged_by": "north"}

    ward.review(case)
    assert ward.emergency().code == "ok"


def test_the_hospital_needs_a_second_one_for_its_next_emergency_only(ward: Ward) -> None:
    ward.misuse()
    assert why(ward.emergency(KIM)) == {"member_judged_by": "north"}
    assert show_member(ward.ledger.state, "south")["second_needed_after"]

    ward.open_case(KIM, DORA)

    assert ward.emergency(KIM).code == "ok"
    assert show_member(ward.ledger.state, "south")["second_needed_after"] is None
    assert why(ward.emergency()) == {"judged_by": "north"}


def test_new_keys_of_the_person_or_the_hospital_change_nothing(ward: Ward) -> None:
    ward.misuse()
    new = ward.replace_key(ward.ben)
    ward.enrol(LEA)
    assert ward.replace_keys("south", service_key=of_member("south", "new service").key).code == "ok"

    assert why(ward.emergency(new)) == {"judged_by": "north"}
    assert why(ward.emergency(LEA)) == {"member_judged_by": "north"}


def test_emergencies_that_are_open_at_the_verdict_go_on_and_do_not_restore_trust(ward: Ward) -> None:
    alone = ward.open_case()
    with_second = ward.open_case(ward.ben, DORA)
    of_kim = ward.open_case(KIM)

    ward.misuse()

    assert [ward.cite(alone).code, ward.cite(with_second).code, ward.cite(of_kim, who=KIM).code] == ["ok"] * 3
    assert [ward.review(alone).code, ward.review(with_second).code] == ["ok"] * 2
    assert why(ward.emergency()) == {"judged_by": "north"}


def test_a_reviewer_who_judges_everything_unjustified_shuts_nobody_out(ward: Ward) -> None:
    ward.misuse()
    for _ in range(3):
        assert ward.vouch().code == "ok"
        case = ward.open_case()
        assert ward.cite(case).code == "ok"
        ward.review(case, "unjustified")
        assert why(ward.emergency()) == {"judged_by": "north"}, "the agreement is used up"

    ward.register(wim := Actor("wim"), "west")
    ward.review(ward.open_case(ward.ben, DORA, patient=wim.key), member="west")
    assert ward.emergency().code == "ok"


def test_if_nobody_answers_at_night_waiting_opens_nothing_but_a_consent_still_works(ward: Ward) -> None:
    ward.misuse()
    for _ in range(40):
        assert ward.emergency().code == "emergency.second_needed"
    ward.wait(12 * 3600)
    refused = ward.emergency()
    assert (why(refused), type(refused.events[0])) == ({"judged_by": "north"}, EmergencyDenied)

    assert ward.emergency(DORA, member="east").code == "ok"
    ward.grant(Provision(effect="permit", practitioners=(ward.ben.key,), purposes=("TREAT",), actions=("read",)))
    assert ward.request().code == "ok"


def test_the_only_hospital_that_treats_is_never_asked_for_a_second_one(ward: Ward) -> None:
    ward.misuse()
    for name in ("north", "east", "west"):
        assert ward.emergency().code == "emergency.second_needed"
        ward.decide_by_quorum(SetTreating(name, False))

    assert ward.emergency().code == "ok"


def test_a_member_that_treats_nobody_does_not_stand_in_as_reviewer(ward: Ward) -> None:
    ward.register(sam := Actor("sam"), "south")
    ward.decide_by_quorum(SetTreating("west", False))
    case = ward.open_case(patient=sam.key)

    assert reviewers_of(CASES.get(ward.ledger.state, case), ward.ledger.state) == ("east", "north")
    assert ward.review(case, "unjustified", "west").code == "case.not_reviewer"


def test_an_agreement_is_in_the_trail_and_holds_for_one_person_one_patient_and_15_minutes(ward: Ward) -> None:
    ward.misuse()
    ward.register(paul := Actor("paul"))
    agreed = ward.vouch()
    assert agreed.events == (EmergencyVouched(ward.pia.key, ward.ben.key, DORA.key, "east", ward.time_ms + 900_000),)
    assert list(ward.ledger.trail(ward.pia.key))[-1] == (ward.ledger.head.height, 0)
    assert [ward.emergency(KIM).code, ward.emergency(patient=paul.key).code] == ["emergency.second_needed"] * 2
    ward.wait(VOUCH_S - 2)
    assert ward.emergency().code == "emergency.second_needed"

    ward.vouch()
    ward.wait(VOUCH_S - 1)
    assert ward.emergency().events[0].second == DORA.key


@pytest.mark.parametrize("change", ["revoked", "new key", "treats nobody", "removed"])
def test_an_agreement_ends_with_the_right_to_give_it(ward: Ward, change: str) -> None:
    ward.misuse()
    ward.vouch()
    match change:
        case "revoked":
            ward.do("identity.revoke_practitioner", RevokePractitioner(DORA.key), [service("east")], "east")
        case "new key":
            assert ward.do("identity.rotate_key", RotateKey(LEA.sealing_key), [DORA, LEA], "east").code == "ok"
        case "treats nobody":
            ward.decide_by_quorum(SetTreating("east", False))
        case "removed":
            vote_out(ward, "east")

    assert ward.emergency().code == "emergency.second_needed"


def test_only_a_clinician_elsewhere_agrees_and_only_where_it_is_needed(ward: Ward) -> None:
    assert ward.vouch().code == "emergency.second_not_needed"
    ward.misuse()
    ward.enrol(LEA, member="east", role="pharmacist")

    for who, member in ((ward.ben, "south"), (KIM, "south"), (LEA, "east"), (ward.pia, "north")):
        assert ward.vouch(who, member).code == "emergency.second_not_independent"
    assert ward.vouch(opener=ward.pia).code == "identity.not_practitioner"
    assert ward.vouch(login=b"l" * 32).code == "login.not_kept"


def test_a_clinician_whose_hospital_keeps_the_key_agrees_with_a_login(ward: Ward) -> None:
    ward.misuse()
    kept = EnrolWithKeeper(LEA.sealing_key, "nurse", 0, ward.time_s + 3600, True)
    ward.do("identity.enrol_practitioner/2", kept, [LEA, service("east")], "east")

    assert ward.vouch(LEA).code == "login.missing"
    assert ward.vouch(LEA, login=b"l" * 32).code == "ok"
    assert ward.emergency().events[0].second == LEA.key


@pytest.mark.parametrize("version", [0, 2, 3])
def test_the_refusal_says_that_reviews_are_missing(version: int) -> None:
    ward = Ward(version, Parameters(open_cases_per_member_max=1))
    ward.open_case()
    crowded = ward.emergency(KIM)
    ward.wait(ward.genesis.parameters.case_review_s)
    overdue = ward.emergency()

    assert all("review" in explain(each)[1] for each in (crowded, overdue))
    if version:
        assert [why(crowded), why(overdue)] == ([{"waiting": 1}, {"overdue": 1}] if version == 3 else [{}, {}])


def test_no_number_of_refusals_shuts_an_open_emergency_or_an_agreement(ward: Ward) -> None:
    case = ward.open_case()
    ward.misuse()
    for _ in range(ward.genesis.parameters.denials_per_pair_max + 1):
        assert ward.cite(case, purpose="TREAT").code == "case.purpose_other"

    assert [ward.cite(case).code, ward.vouch().code, ward.emergency().code] == ["ok"] * 3
