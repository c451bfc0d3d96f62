"""Patients and physicians change hospital. They keep their keys, and nobody reads more without a patient's yes."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.codes import EMERGENCY_PURPOSE
from caretrace.protocol.consent import AnswerRequest, AskForConsent, ChangeCareTeam, Exclude, Grant, Provision, Revoke
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergency, ReviewCase, SealedWords
from caretrace.protocol.people import ChooseMember, Delegate, EnrolWithKeeper, Follow, RevokePractitioner, SetRecovery
from caretrace.protocol.study import SetSealedRule
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.elements import LedgerNameMapper
from node.hospital.research.encrypted_rules import encrypt_research_choice
from node.ledger.contracts.emergency import CASES, reviewers_of
from node.ledger.contracts.entries import MEMBERS, PEOPLE
from node.ledger.contracts.people import has_enrolled_practitioners
from node.ledger.contracts.signers import may_act_for_patient
from node.ledger.contracts.study import SEALED_RULE_PAGES
from node.ledger.execution.includable import payer_refusal_code
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.consent import show_as_fhir
from tests.support.json_views import list_practitioners, show_consent, show_moved, show_person
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

READING = {"actions": ("read",), "purposes": ("TREAT",)}


class Moving(Story):
    def choose(self, member: str, by: Actor | None = None) -> str:
        call = ChooseMember(by and self.pia.key)
        return self.do("identity.choose_member", call, [by or self.pia, service(member)], member).code

    def ben_at(self) -> str:
        return PEOPLE.get(self.ledger.state, self.ben.key).member

    def ask(self, case: bytes | None = None) -> Outcome:
        call = RequestAccess(self.record, EMERGENCY_PURPOSE if case else "TREAT", case)
        return self.do("access.request", call, [self.ben], self.ben_at())

    def follow(self, member: str | None = None) -> str:
        return self.do("consent.follow", Follow(self.ben.key, member or self.ben_at(), None), [self.pia]).code

    def for_ben(self, effect: str = "permit", **more: object) -> Provision:
        return provision(effect, practitioners=(self.ben.key,), **more)

    def exclude(self, root: Provision) -> None:
        assert self.do("consent.exclude", Exclude(root, False), [self.pia]).code == "ok"

    def waiting(self) -> list[tuple[str, str]]:
        shown = show_moved(self.ledger.state, self.pia.key, self.time_s)
        return [(each["before"], each["member"]) for each in shown]

    def emergency(self) -> Outcome:
        call = OpenEmergency(self.pia.key, "OVRER", (), (SealedWords(self.pia.sealing_key, bytes(WORDS_SEALED_BYTES)),))
        return self.do("access.emergency", call, [self.ben], self.ben_at())

    def delegate(self, who: Actor, *scopes: str) -> None:
        assert self.do("identity.delegate", Delegate(who.key, scopes, self.time_s + DAY_S), [self.pia]).code == "ok"


@pytest.fixture
def story() -> Moving:
    return Moving()


def test_a_patient_chooses_a_hospital_alone_or_through_a_delegate_for_consents(story: Moving) -> None:
    son = Actor("son")
    friend = Actor("friend")
    for who, scope in ((son, "consent"), (friend, "read")):
        story.register(who)
        story.delegate(who, scope)

    codes = [story.choose("north"), story.choose("east"), story.choose("west", friend), story.choose("west", son)]

    assert codes == ["identity.same_member", "ok", "delegation.not_given", "ok"]
    assert PEOPLE.get(story.ledger.state, story.pia.key).member == "west"


def test_the_hospital_before_pays_only_for_urgent_calls_that_may_have_been_signed_before(story: Moving) -> None:
    consent = story.grant(story.for_ben(**READING))
    revoking = story.sign("consent.revoke", Revoke(consent), [story.pia])
    granting = story.sign("consent.grant", Grant(story.for_ben(**READING), None), [story.pia])
    story.choose("east")
    state = story.ledger.state

    refusals = [payer_refusal_code(each.body, MEMBERS.get(state, "north"), state) for each in (revoking, granting)]

    assert refusals == ["", "tx.payer_unbound"]
    assert story.order(revoking)[0].code == "ok"


def test_each_hospital_lists_a_sealed_rule_once(story: Moving) -> None:
    choice = encrypt_research_choice(b"rule", story.genesis.chain_id, story.pia.key, [story.pia.sealing_key] * 2, {})
    assert story.do("consent.set_research_rule/2", SetSealedRule(choice), [story.pia]).code == "ok"

    assert [story.choose(member) for member in ("east", "north", "east")] == ["ok"] * 3

    assert {SEALED_RULE_PAGES.get(story.ledger.state, 0, member) for member in ("north", "east")} == {(story.pia.key,)}


def test_a_grant_by_name_sleeps_after_each_move_until_the_patient_agrees(story: Moving) -> None:
    story.grant(story.for_ben(**READING))
    assert story.follow() == "identity.not_moved"

    for before, member in (("south", "west"), ("west", "south")):
        assert story.enrol(story.ben, member).code == "ok"
        state = story.ledger.state
        seen = PractitionerChartRights(
            state, story.ben.key, PEOPLE.get(state, story.ben.key), story.pia.key, story.time_ms
        )
        assert (story.ask().code, seen.is_under_way, story.waiting()) == ("consent.denied", False, [(before, member)])
        assert (story.follow(before), story.follow()) == ("identity.moved", "ok")
        assert (story.ask().code, story.waiting()) == ("ok", [])


@pytest.mark.parametrize(
    ("more", "status"),
    [
        ({}, "inactive"),
        ({"members": ("east",)}, "active"),
        ({"provisions": (provision("deny", categories=("imaging",)),)}, "active"),
    ],
)
def test_lists_and_fhir_say_for_whom_a_consent_is_paused(story: Moving, more: dict, status: str) -> None:
    consent = story.grant(story.for_ben(**READING, **more))
    names = LedgerNameMapper("urn:caretrace:test")
    before = show_as_fhir(story.ledger.state, consent, names, story.time_s)
    story.enrol(story.ben, "west")

    shown = show_consent(story.ledger.state, consent, story.time_s)
    resource = show_as_fhir(story.ledger.state, consent, names, story.time_s)

    ben = encode_did(story.ben.key)
    assert (shown["status"], shown["paused"], shown["paused_for"]) == ("active", status == "inactive", [ben])
    assert resource["status"] == status
    assert [each["valueReference"]["identifier"]["value"] for each in resource["modifierExtension"]] == [ben]
    assert resource["meta"]["versionId"] != before["meta"]["versionId"]
    story.follow()
    assert show_as_fhir(story.ledger.state, consent, names, story.time_s) == before


def test_a_patient_is_asked_about_a_physician_whom_only_a_denial_with_exceptions_names(story: Moving) -> None:
    story.grant(story.for_ben("deny", provisions=(provision(**READING),), purposes=("TREAT",)))
    assert story.ask().code == "ok"

    story.enrol(story.ben, "west")

    assert (story.ask().code, story.waiting()) == ("consent.denied", [("south", "west")])


def test_a_patient_learns_that_a_move_has_brought_her_helpers_to_one_hospital(story: Moving) -> None:
    son = Actor("son")
    story.register(son)
    assert story.do("identity.set_recovery", SetRecovery((son.key, story.ben.key)), [story.pia]).code == "ok"

    def shared() -> str | None:
        return show_person(story.ledger.state, story.pia.key, story.time_s)["recovery"]["shared_hospital"]

    assert shared() is None
    story.enrol(story.ben, "north")
    assert shared() == "north"


def test_a_grant_after_the_move_and_one_for_the_new_hospital_need_no_yes(story: Moving) -> None:
    for_west = story.grant(provision(members=("west",), **READING))
    story.enrol(story.ben, "west")
    assert story.ask().code == "ok"
    story.do("consent.revoke", Revoke(for_west), [story.pia])
    story.grant(story.for_ben(**READING))

    assert (story.ask().code, story.waiting()) == ("ok", [])


@pytest.mark.parametrize("way", ["team", "with a role at west", "exception of an exclusion", "exception of a denial"])
def test_no_way_of_naming_a_physician_stays_awake(story: Moving, way: str) -> None:
    everybody = {"members": ("south", "west"), **READING}
    but_ben = (story.for_ben(),)
    if way == "team":
        team = story.do("consent.change_care_team", ChangeCareTeam(None, (story.ben.key,), ()), [story.pia])
        story.grant(provision(care_teams=(derived_id(team.id),), **READING))
    elif way == "with a role at west":
        story.grant(story.for_ben(roles=("west/nurse",), **READING))
    elif way == "exception of an exclusion":
        story.grant(provision(**everybody))
        story.exclude(provision("deny", categories=("laboratory",), provisions=but_ben))
    else:
        denial = provision("deny", categories=("laboratory",), provisions=but_ben)
        story.grant(provision(provisions=(denial,), **everybody))
    assert story.ask().code == "ok"

    story.enrol(story.ben, "west")

    assert (story.ask().code, story.waiting()) == ("consent.denied", [("south", "west")])
    assert (story.follow(), story.ask().code) == ("ok", "ok")


@pytest.mark.parametrize("is_exclusion", [True, False])
def test_a_denial_by_name_never_sleeps(story: Moving, is_exclusion: bool) -> None:
    story.grant(provision(members=("west",), provisions=() if is_exclusion else (story.for_ben("deny"),), **READING))
    if is_exclusion:
        story.exclude(story.for_ben("deny"))

    story.enrol(story.ben, "west")

    assert story.ask().code == "consent.denied"


def test_an_open_permit_ends_with_the_move_even_if_the_patient_agrees(story: Moving) -> None:
    story.grant(story.for_ben(**READING))
    permit = derived_id(story.ask().id)

    story.enrol(story.ben, "west")
    story.follow()

    assert story.serve(permit).code == "identity.moved"


def test_a_physician_who_is_a_delegate_cannot_say_yes_to_themselves(story: Moving) -> None:
    story.delegate(story.ben, "consent", "read")
    story.enrol(story.ben, "west")

    own_yes = story.do("consent.follow", Follow(story.ben.key, "west", story.pia.key), [story.ben], "west")

    assert (own_yes.code, story.waiting()) == ("delegation.not_given", [("south", "west")])
    assert story.follow() == "ok"
    assert may_act_for_patient(story.ledger.state, story.pia.key, story.ben.key, "read", story.time_s)


def test_an_emergency_ends_with_the_move_is_judged_elsewhere_and_its_verdict_follows(
    story: Moving,
) -> None:
    case = derived_id(story.emergency().id)
    assert story.ask(case).code == "ok"

    story.enrol(story.ben, "north")

    assert story.ask(case).code == "identity.moved"
    assert reviewers_of(CASES.get(story.ledger.state, case), story.ledger.state) == ("east", "west")
    assert story.do("access.review", ReviewCase(case, "unjustified"), [service("east")], "east").code == "ok"
    assert story.emergency().code == "emergency.second_needed"


def test_only_the_new_hospital_lists_and_revokes_a_physician_who_has_moved(story: Moving) -> None:
    story.enrol(Actor("bob"))
    for member in ("west", "east", "west"):
        story.enrol(story.ben, member)
    story.enrol(will := Actor("will"), "west")
    state = story.ledger.state

    counts = [len(list_practitioners(state, member, story.time_s)) for member in ("south", "east", "west")]
    (second,) = list_practitioners(state, "west", story.time_s, before=story.ben.key)
    revoking = ("identity.revoke_practitioner", RevokePractitioner(story.ben.key))

    assert (counts, second["signing_key"], has_enrolled_practitioners("east", state)) == (
        [1, 0, 2],
        will.key.hex(),
        True,
    )
    assert [story.do(*revoking, [service(at)], at).code for at in ("south", "west")] == ["identity.other_member", "ok"]
    assert story.enrol(story.ben, "east").code == "identity.revoked"


def test_a_key_that_a_hospital_keeps_cannot_move_and_no_key_moves_before_version_3(story: Moving) -> None:
    kim = Actor("kim")
    earlier = Moving(version=2)
    kept = EnrolWithKeeper(kim.sealing_key, "physician", story.time_s, story.time_s + DAY_S, True)
    assert story.do("identity.enrol_practitioner/2", kept, [kim, service("south")], "south").code == "ok"

    assert story.enrol(kim, "west").code == "identity.kept_key"
    assert earlier.enrol(earlier.ben, "west").code == "identity.already_registered"


def test_a_physician_with_a_new_did_has_nothing_until_the_patient_answers_a_request(story: Moving) -> None:
    story.grant(story.for_ben(**READING))
    story.ben = Actor("ben, with the key that west keeps")
    story.enrol(story.ben, "west")
    assert (story.ask().code, story.follow()) == ("consent.denied", "identity.not_moved")

    words = (SealedWords(story.pia.sealing_key, bytes(WORDS_SEALED_BYTES)),)
    asked = story.do(
        "access.ask", AskForConsent(story.pia.key, "TREAT", (), story.time_s + DAY_S, words), [story.ben], "west"
    )
    answer = AnswerRequest(derived_id(asked.id), Grant(story.for_ben(**READING), None))

    assert (story.do("consent.answer", answer, [story.pia]).code, story.ask().code) == ("ok", "ok")
