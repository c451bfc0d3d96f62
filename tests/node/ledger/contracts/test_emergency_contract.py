from typing import Any

import pytest

from caretrace.protocol.access import AccessPermitted
from caretrace.protocol.codec import encode
from caretrace.protocol.codes import EMERGENCY_CATEGORIES
from caretrace.protocol.consent import Exclude
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, EmergencyDenied, EmergencyOpened, NoticeGiven, SealedWords
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.people import RevokePractitioner
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.emergency import (
    CASE_COUNTS,
    NOTICES_MAX,
    OPEN_CASE_COUNTS,
    OPEN_CASES_MAX,
    load_nth_emergency_id,
)
from node.ledger.contracts.entries import CUSTODIANS, MemberEntry
from node.ledger.contracts.members import new_member_writes
from tests.support.break_glass_ledger import Glass
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service

HOUR_S = 3600


def told(story: Glass, outcome: Any) -> list[str]:
    """The members that an outcome gives notice to."""
    return [event.member for event in outcome.events if isinstance(event, NoticeGiven)]


def test_an_emergency_opens_at_once_for_four_hours_and_is_to_be_reviewed_within_three_days() -> None:
    story = Glass()

    outcome = story.emergency()

    case = derived_id(outcome.id)
    until_ms = story.time_ms + 4 * HOUR_S * 1000
    review_by_ms = story.time_ms + 72 * HOUR_S * 1000
    assert outcome.events[0] == EmergencyOpened(
        case=case,
        patient=story.pia.key,
        practitioner=story.ben.key,
        member="south",
        reason="OVRER",
        categories=(*EMERGENCY_CATEGORIES, "genetics"),
        second=None,
        until_ms=until_ms,
        review_by_ms=review_by_ms,
    )


def test_from_version_1_on_an_emergency_needs_a_reason_in_words() -> None:
    words = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)

    codes = [(Glass(version=0).emergency(words=()).code, Glass(version=0).emergency(words=words).code)]
    codes += [(Glass(version=1).emergency(words=()).code, Glass(version=1).emergency(words=words).code)]

    assert codes == [("ok", "ok"), ("emergency.words_missing", "ok")]


def test_the_same_outcome_tells_the_requesters_member_the_sponsor_and_every_custodian() -> None:
    story = Glass()
    story.grant(provision(members=("west",), actions=("correct",), purposes=("TREAT",)))
    story.add_record("note", "west")

    outcome = story.emergency()

    assert told(story, outcome) == ["south", "north", "west"]
    assert outcome.events[1] == NoticeGiven(derived_id(outcome.id), "south", of_member("south", "organisation").key)


def test_an_outcome_has_room_for_the_notices_to_a_patients_custodians_however_many_they_are() -> None:
    story = Glass()
    names = tuple(f"{'h' * 29}{number}" for number in range(100, 226))
    for name in names:
        keys = {f"{kind}_key": of_member(name, kind).key for kind in ("organisation", "node", "service", "encryption")}
        story.ledger.state.values |= new_member_writes(
            MemberEntry(name=name, **keys, addresses=(), roles=("observer",), rekeyed_ms=None)
        )
    story.ledger.state.values[CUSTODIANS.key(story.pia.key)] = encode(names)

    outcome = story.emergency(categories=EMERGENCY_CATEGORIES * 5)

    assert told(story, outcome) == ["south", "north", *names[: NOTICES_MAX - 2]]


def test_an_emergency_is_listed_with_all_whom_it_concerns() -> None:
    story = Glass()
    first = story.open_case()
    second = story.open_case()

    state = story.ledger.state
    for subject in (story.pia.key, story.ben.key, *(of_member(m, "organisation").key for m in ("south", "north"))):
        assert CASE_COUNTS.get(state, subject) == 2
        assert [load_nth_emergency_id(state, subject, number) for number in (0, 1)] == [first, second]


def test_what_cites_an_emergency_is_permitted_without_any_consent_and_served() -> None:
    story = Glass()
    case = story.open_case()

    outcome = story.cite(case)

    (permitted,) = outcome.events
    assert isinstance(permitted, AccessPermitted)
    assert (permitted.case, permitted.consent) == (case, None)
    assert story.serve(permitted.access).code == "ok"


def test_without_citing_it_an_emergency_permits_nothing() -> None:
    story = Glass()
    story.open_case()

    assert story.request(purpose="ETREAT").code == "consent.denied"


def test_an_emergency_and_the_permits_in_it_end_after_four_hours_by_block_time() -> None:
    story = Glass()
    case = story.open_case()
    story.wait(4 * HOUR_S - 10)
    late = derived_id(story.cite(case).id)

    story.wait(9)

    assert story.serve(late).code == "access.permit_ended"
    assert story.cite(case).code == "case.over"


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"purpose": "TREAT"}, "case.purpose_other"),
        ({"who": Actor("eve")}, "case.not_yours"),
        ({"case": b"?" * 32}, "case.not_found"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_who_cites_an_emergency_wrongly_is_refused_and_the_patient_sees_it(change: dict[str, Any], code: str) -> None:
    story = Glass()
    story.enrol(Actor("eve"))
    case = story.open_case()

    outcome = story.cite(**({"case": case} | change))

    assert outcome.code == code
    assert (outcome.events[0].patient, outcome.events[0].case) == (story.pia.key, change.get("case", case))


def test_an_emergency_about_one_patient_opens_no_other_patients_file() -> None:
    story = Glass()
    story.register(Actor("paul"))
    arguments = RegisterRecord(Actor("paul").key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    record = derived_id(story.do("record.register", arguments, [service("north")]).id)

    assert story.cite(story.open_case(), record).code == "case.other_patient"


def test_an_emergency_is_about_its_categories_only_and_before_version_9_never_about_genetics() -> None:
    story = Glass(version=8)
    note = story.add_record("note")
    genetics = story.add_record("genetics")
    narrow = story.open_case(categories=("laboratory",))
    wide = story.open_case()

    codes = [story.cite(case, record).code for case in (narrow, wide) for record in (story.record, note, genetics)]

    other = "case.category_other"
    assert codes == ["ok", other, other, "ok", "ok", other]
    assert story.emergency(categories=("genetics",)).code == "emergency.category"


@pytest.mark.parametrize("is_against_emergencies", [False, True])
def test_patients_may_shut_something_out_even_of_emergencies(is_against_emergencies: bool) -> None:
    story = Glass()
    exclusion = Exclude(provision("deny", categories=("laboratory",)), is_against_emergencies)
    story.do("consent.exclude", exclusion, [story.pia])

    outcome = story.cite(story.open_case())

    assert outcome.code == ("consent.denied" if is_against_emergencies else "ok")


def test_an_exclusion_set_in_the_midst_of_an_emergency_ends_its_open_permits() -> None:
    story = Glass()
    access = derived_id(story.cite(story.open_case()).id)

    story.do("consent.exclude", Exclude(provision("deny"), True), [story.pia])

    assert story.serve(access).code == "consent.denied"


@pytest.mark.parametrize("role", ["clerk", "researcher", "pharmacist", "dietitian"])
def test_roles_that_treat_nobody_in_emergencies_open_none_and_the_patient_sees_the_attempt(role: str) -> None:
    story = Glass()
    story.enrol(Actor("eve"), role=role)

    outcome = story.emergency(Actor("eve"))

    assert outcome.code == "emergency.role"
    assert outcome.events[0] == EmergencyDenied(story.pia.key, Actor("eve").key, "south", "OVRER")


def test_patients_and_revoked_practitioners_open_no_emergencies() -> None:
    story = Glass()
    story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south")

    assert story.emergency().code == "identity.revoked"
    assert story.emergency(story.pia, member="north").code == "identity.not_practitioner"
    assert story.emergency(Actor("nobody"), service("south")).code == "identity.unknown"


def test_a_revoked_practitioners_open_emergency_permits_nothing_any_more() -> None:
    story = Glass()
    case = story.open_case()
    access = derived_id(story.cite(case).id)

    story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south")

    assert story.serve(access).code == "identity.revoked"
    assert story.cite(case).code == "identity.revoked"


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"reason": "FUN"}, "reason.unknown"),
        ({"patient": b"?" * 32}, "identity.not_patient"),
        ({"categories": ("gossip",)}, "emergency.category"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_emergency_that_names_what_is_not_there_is_refused(change: dict[str, Any], code: str) -> None:
    outcome = Glass().emergency(**change)

    assert outcome.code == code
    assert not any(isinstance(event, EmergencyDenied) for event in outcome.events)


def test_a_third_signer_is_one_too_many() -> None:
    story = Glass()

    assert story.emergency(story.ben, Actor("fay"), Actor("gil")).code == "signers.count"


def test_who_was_not_reviewed_in_time_takes_a_second_signer_of_another_member_until_they_are() -> None:
    story = Glass()
    fay = Actor("fay")
    story.enrol(fay, "east")
    case = story.open_case()
    story.wait(72 * HOUR_S)

    assert story.emergency().code == "emergency.second_needed"
    assert story.emergency(story.ben, fay).code == "ok"
    story.review(case)
    assert story.emergency().code == "ok"


def test_in_time_no_second_signer_is_needed() -> None:
    story = Glass()
    story.open_case()
    story.wait(72 * HOUR_S - 1)

    assert story.emergency().code == "ok"


@pytest.mark.parametrize("second", ["a nurse of the same member", "a clerk of another", "nobody known", "a patient"])
def test_a_second_signer_is_somebody_who_could_open_it_at_another_member(second: str) -> None:
    story = Glass()
    story.enrol(Actor("a nurse of the same member"), role="nurse")
    story.enrol(Actor("a clerk of another"), "east", role="clerk")
    story.register(Actor("a patient"))

    assert story.emergency(story.ben, Actor(second)).code == "emergency.second_not_independent"


def test_ten_new_physicians_for_ten_emergencies_gain_a_member_nothing() -> None:
    # Attack: a member enrols somebody new for each, so that nobody ever has an emergency that waits too long.
    story = Glass()
    most = Parameters().open_cases_per_member_max
    physicians = [Actor(f"new physician {number}") for number in range(10)]
    for physician in physicians:
        story.enrol(physician)

    # All in one block: what the others of it opened counts.
    outcomes = story.order(*(story.emergency_call(physician) for physician in physicians))

    assert [outcome.code for outcome in outcomes] == ["ok"] * most + ["emergency.second_needed"] * (10 - most)
    assert OPEN_CASE_COUNTS.get(story.ledger.state, "south") == most
    story.enrol(Actor("fay"), "east")
    assert story.emergency(Actor("fay"), member="east").code == "ok"


def test_one_practitioner_has_a_bounded_number_of_emergencies_that_wait() -> None:
    story = Glass(Parameters(open_cases_per_member_max=1000), version=0)
    for _ in range(OPEN_CASES_MAX):
        story.open_case()

    assert story.emergency().code == "emergency.too_many"
