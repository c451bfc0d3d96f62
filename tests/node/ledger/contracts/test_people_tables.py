"""Who may act for a patient, and who gets their key (docs/spec/contracts/people.md)."""

from caretrace.protocol.people import (
    AppointGuardian,
    ChooseMember,
    ConfirmRecovery,
    Delegate,
    EndDelegation,
    EndGuardianship,
    EnrolPractitioner,
    FinishRecovery,
    Follow,
    ObjectToRecovery,
    RegisterPatient,
    SetFormerDids,
    SetRecovery,
    StartRecovery,
    UnlinkIdentity,
)
from node.ledger.contracts.entries import (
    ARRIVAL_COUNTS,
    NEWEST_PRACTITIONERS,
    PATIENT_MOVES,
    PatientFormerHospitals,
    load_member,
)
from node.ledger.contracts.former_dids import FORMER_DIDS
from node.ledger.contracts.people import (
    CLAIMS,
    LINKS,
    IdentityLinkEntry,
    has_enrolled_practitioners,
    is_delegate,
    list_recovery_keys_to_confirm,
    was_registered_without_key,
)
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.signers import (
    DELEGATES,
    FORMER_GUARDIANS,
    GUARDIANS,
    RECOVERIES,
    KeyRecoveryEntry,
    PendingKeyRecovery,
    is_unclaimed_patient,
)
from node.ledger.contracts.study import ETHICS_BOARDS
from tests.support.given_state import (
    BEN,
    EVA,
    LATER_S,
    NOBODY,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    SAM,
    THEN_MS,
    UNCLAIMED,
    code_of,
    delegate,
    execute,
    former_dids,
    given,
    moved,
    patient,
    practitioner,
    recovery,
    service_key,
    version,
)
from tests.support.governance_ledger import organisation
from tests.support.small_ledger import Actor
from tests.support.tables import table

NEW = Actor("new")
KEY = NEW.key
SEALING_KEY = NEW.sealing_key
UNSOUND = bytes(32)
NORTH, SOUTH, EAST = map(service_key, ("north", "south", "east"))
NORTHS_DESK, SOUTHS_DESK = (organisation(name).key for name in ("north", "south"))
WEEK_MS = 7 * 24 * 3600 * 1000

# --- Registration -----------------------------------------------------------------------------------------------------


@table("protocol, is_unclaimed", {"version 3": (3, False), "version 4": (4, True)})
def test_a_members_sealing_key_makes_a_patient_unclaimed_from_version_4_on(protocol, is_unclaimed):
    state = given(version(protocol))

    execute(state, RegisterPatient(load_member(state, "north").encryption_key), KEY, NORTH)

    assert is_unclaimed_patient(state, KEY) == is_unclaimed


@table(
    "facts, was_keyless",
    {"unclaimed": ([UNCLAIMED], True), "claimed": ([CLAIMS.put(5, PIA)], True), "neither": ([], False)},
)
def test_whether_a_patient_was_registered_without_a_key(facts, was_keyless):
    assert was_registered_without_key(given(*facts), PIA) == was_keyless


def enrolment(start_s=0, end_s=LATER_S):
    return EnrolPractitioner(SEALING_KEY, "physician", start_s, end_s)


def test_an_enrolment_may_last_only_the_present_second():
    assert code_of(given(), enrolment(NOW_S, NOW_S), KEY, NORTH) == "ok"


@table("protocol, code", {"version 2": (2, "identity.already_registered"), "version 3": (3, "ok")})
def test_another_member_may_enrol_a_practitioner_from_version_3_on(protocol, code):
    assert code_of(given(version(protocol), practitioner(KEY)), enrolment(), KEY, NORTH) == code


def test_a_move_ends_only_the_practitioners_own_seat_on_an_ethics_board():
    state = given(practitioner(KEY), ETHICS_BOARDS.put((KEY, EVA)))

    execute(state, enrolment(), KEY, NORTH)

    assert ETHICS_BOARDS.get(state) == (EVA,)


@table(
    "facts, has_any",
    {
        "nobody": ([], False),
        "a new practitioner": ([NEWEST_PRACTITIONERS.put(BEN, "west")], True),
        "one who has moved there": ([ARRIVAL_COUNTS.put(1, "west")], True),
    },
)
def test_whether_a_member_has_ever_enrolled_somebody(facts, has_any):
    assert has_enrolled_practitioners("west", given(*facts)) == has_any


def test_an_empty_list_of_former_dids_removes_the_entry():
    state = given(version(8), former_dids(BEN, EVA))

    execute(state, SetFormerDids(BEN, ()), payer="south")

    assert FORMER_DIDS.get(state, BEN) is None


def test_the_end_of_one_link_keeps_the_others():
    ended, kept = (IdentityLinkEntry(link, (), THEN_MS) for link in (OTHER, NOBODY))
    state = given(LINKS.put((ended, kept), PIA))

    execute(state, UnlinkIdentity(OTHER), PIA)

    assert LINKS.get(state, PIA) == (kept,)


# --- Changing hospital ------------------------------------------------------------------------------------------------


@table(
    "arguments, keys",
    {
        "choose a hospital": (ChooseMember(None), (PIA, SOUTH)),
        "follow a practitioner": (Follow(BEN, "south", None), (PIA,)),
    },
)
def test_what_a_patients_key_cannot_do_during_a_confirmed_recovery(arguments, keys):
    codes = [code_of(given(moved(BEN), *facts), arguments, *keys, payer="south") for facts in ([], [recovery()])]

    assert codes == ["ok", "recovery.under_way"]


def test_the_present_hospital_is_no_former_one():
    state = given(PATIENT_MOVES.put(PatientFormerHospitals(("south", "east"), ()), PIA))

    execute(state, ChooseMember(None), PIA, SOUTH, payer="south")

    assert PATIENT_MOVES.get(state, PIA).before == ("north", "east")


# --- Delegates and guardians ------------------------------------------------------------------------------------------


def test_a_delegation_may_end_in_the_present_second():
    assert code_of(given(), Delegate(SAM, ("read",), NOW_S), PIA) == "ok"


@table(
    "facts, is_valid",
    {
        "in its last second": ([delegate(SAM, until_s=NOW_S)], True),
        "expired": ([delegate(SAM, until_s=NOW_S - 1)], False),
        "ended": ([delegate(SAM, ended_ms=THEN_MS)], False),
        "never made": ([], False),
    },
)
def test_only_a_valid_delegation_can_be_ended(facts, is_valid):
    state = given(*facts)

    assert is_delegate(state, PIA, SAM, NOW_S) == is_valid
    assert code_of(state, EndDelegation(PIA, SAM), PIA) == ("ok" if is_valid else "delegation.not_found")


@table("facts, missing", {"made": ([delegate(SAM)], None), "not made yet": ([], SAM)})
def test_the_end_of_a_delegation_waits_for_the_delegation(facts, missing):
    assert RULES["identity.end_delegation"].lacks(EndDelegation(PIA, SAM), given(*facts)) == missing


def test_the_end_of_one_delegation_keeps_the_others():
    state = given(delegate(SAM), delegate(BEN))

    execute(state, EndDelegation(PIA, SAM), PIA)

    assert DELEGATES.get(state, PIA) == (BEN,)


ATTESTING = ("east", "north")
GUARDIAN = delegate(SAM, attested_by=ATTESTING)


@table(
    "facts, arguments, former",
    {
        "a guardianship ends under version 4": ([version(4), GUARDIAN], EndDelegation(PIA, SAM), ()),
        "under version 5": ([version(5), GUARDIAN], EndDelegation(PIA, SAM), ATTESTING),
        "the patient makes him her own delegate": ([GUARDIAN], Delegate(SAM, ("read",), LATER_S), ()),
    },
)
def test_who_counts_as_a_former_guardian(facts, arguments, former):
    state = given(*facts)

    execute(state, arguments, PIA)

    assert (GUARDIANS.get(state, PIA, SAM), FORMER_GUARDIANS.get(state, PIA, SAM)) == ((), former)


def test_the_end_of_a_delegation_writes_nothing_about_guardians():
    writes = execute(given(delegate(SAM)), EndDelegation(PIA, SAM), PIA).writes

    assert writes.keys().isdisjoint({GUARDIANS.key(PIA, SAM), FORMER_GUARDIANS.key(PIA, SAM)})


@table(
    "first, code",
    {
        "another member's service key": (EAST, "ok"),
        "another of its keys": (organisation("east").key, "guardian.members"),
        "the payer's": (NORTH, "guardian.members"),
    },
)
def test_who_attests_a_guardian_beside_the_payer(first, code):
    assert code_of(given(), AppointGuardian(PIA, SAM, ("read",), LATER_S), first, NORTH) == code


def test_two_members_may_attest_a_guardian_although_a_third_is_concerned():
    state = given(patient(PIA, "west"))

    assert code_of(state, AppointGuardian(PIA, SAM, ("read",), LATER_S), EAST, NORTH) == "ok"


def test_a_hospital_cannot_end_the_guardianship_of_somebody_who_never_acted_for_the_patient():
    assert code_of(given(), EndGuardianship(PIA, SAM)) == "guardian.not_found"


# --- Recovery of a lost key -------------------------------------------------------------------------------------------


def chosen(*parties, first=None, confirmed_ms=None):
    """Pia has chosen these parties. ``first`` has started a recovery with the new key."""
    second = None if confirmed_ms is None else EVA
    case = first and PendingKeyRecovery(
        signing_key=KEY, first=first, started_ms=1, second=second, confirmed_ms=confirmed_ms
    )
    return RECOVERIES.put(KeyRecoveryEntry(parties, (case,) if case else ()), PIA)


@table("protocol, codes", {"version 5": (5, ("recovery.parties", "identity.unknown")), "version 6": (6, ("ok", "ok"))})
def test_a_desk_can_be_chosen_and_start_a_recovery_from_version_6_on(protocol, codes):
    state = given(version(protocol))

    assert (code_of(state, SetRecovery((NORTHS_DESK,)), PIA), code_of(state, StartRecovery(PIA, KEY))) == codes


def test_a_members_key_cannot_become_a_patients():
    assert code_of(given(chosen(SAM, EVA)), StartRecovery(PIA, EAST), SAM) == "identity.key_in_use"


@table(
    "facts, code",
    {
        "the only party is another desk": ([chosen(NORTHS_DESK, first=NORTHS_DESK)], "ok"),
        "two other desks are named": (
            [chosen(NORTHS_DESK, organisation("east").key, first=NORTHS_DESK)],
            "recovery.desk_not_chosen",
        ),
        "another desk and a person are": ([chosen(NORTHS_DESK, EVA, first=NORTHS_DESK)], "recovery.desk_not_chosen"),
        "nobody is chosen": ([], "recovery.desk_not_chosen"),
        "it has started the recovery itself": ([chosen(SOUTHS_DESK, first=SOUTHS_DESK)], "recovery.one_member"),
        "it is confirmed already": (
            [chosen(NORTHS_DESK, first=NORTHS_DESK, confirmed_ms=THEN_MS)],
            "recovery.not_found",
        ),
    },
)
def test_souths_desk_is_offered_exactly_the_keys_that_it_may_confirm(facts, code):
    state = given(*facts)

    assert list_recovery_keys_to_confirm(state, PIA, "south", NOW_MS) == [KEY] * (code == "ok")
    assert code_of(state, ConfirmRecovery(PIA, KEY), payer="south") == code


@table("facts", {"nobody is chosen": ([],), "nobody has started one": ([chosen(SAM, EVA)],)})
def test_a_patient_cannot_object_without_a_recovery(facts):
    assert code_of(given(*facts), ObjectToRecovery(), PIA) == "recovery.not_found"


@table("first, left", {"the desk": (NORTHS_DESK, (EVA,)), "a person": (EVA, (NORTHS_DESK, EVA))})
def test_an_objection_removes_only_a_desk_that_has_started_the_recovery(first, left):
    state = given(chosen(NORTHS_DESK, EVA, first=first))

    execute(state, ObjectToRecovery(), PIA)

    assert RECOVERIES.get(state, PIA) == KeyRecoveryEntry(left, ())


def confirmed(ago_ms=WEEK_MS):
    return chosen(SAM, EVA, first=SAM, confirmed_ms=NOW_MS - ago_ms)


@table(
    "facts, signer, sealing_key, code",
    {
        "seven days after the confirmation": ([confirmed()], KEY, SEALING_KEY, "ok"),
        "before that": ([confirmed(WEEK_MS - 1)], KEY, SEALING_KEY, "recovery.too_soon"),
        "another key signs": ([confirmed()], Actor("thief").key, SEALING_KEY, "recovery.not_found"),
        "nobody is chosen": ([], KEY, SEALING_KEY, "recovery.not_found"),
        "an unsound sealing key": ([confirmed()], KEY, UNSOUND, "identity.sealing_key_unsound"),
        "that in a claim": ([UNCLAIMED], KEY, UNSOUND, "identity.sealing_key_unsound"),
    },
)
def test_when_a_new_key_becomes_the_patients(facts, signer, sealing_key, code):
    assert code_of(given(*facts), FinishRecovery(PIA, sealing_key), signer, NORTH) == code
