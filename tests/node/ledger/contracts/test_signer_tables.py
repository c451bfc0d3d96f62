"""Until when somebody may sign, and for whom (docs/spec/contracts.md, Signers, and contracts/people.md)."""

import pytest

from caretrace.protocol.members import ReplaceKeys
from caretrace.protocol.treatment import EndTreatment
from node.ledger.contracts.entries import PEOPLE, load_member
from node.ledger.contracts.signers import (
    ACTIVATION_END_S,
    AWAITED_KEYS,
    FORMER_GUARDIANS,
    enrolment_refusal_code,
    is_key_in_recovery,
    is_recovery_confirmed,
    may_act_for_patient,
    member_of_key_recovery_desk,
    was_activated_by,
)
from tests.support.given_state import (
    ACTIVATED_BY_SAM,
    BEN,
    NOW_S,
    OTHER,
    PIA,
    SAM,
    THEN_MS,
    code_of,
    delegate,
    given,
    moved,
    patient,
    practitioner,
    recovery,
    removed,
)
from tests.support.tables import table

THIRTY_DAYS_MS = 30 * 24 * 3600 * 1000
COURT = ("east", "west")


@table(
    "transaction, code",
    {
        "its service key": (EndTreatment(PIA), "signers.not_service_key"),
        "its officers": (ReplaceKeys(OTHER, None, None), "signers.not_organisation_key"),
    },
)
def test_nobody_signs_for_an_unknown_member(transaction, code):
    assert code_of(given(), transaction, payer="nowhere") == code


@pytest.mark.parametrize(
    ("time_s", "code"), [(9, "identity.not_yet_valid"), (10, ""), (20, ""), (21, "identity.expired")]
)
def test_an_enrolment_includes_its_first_and_its_last_second(time_s, code):
    state = given(practitioner(BEN, valid_from_s=10, valid_until_s=20))

    assert enrolment_refusal_code(PEOPLE.get(state, BEN), time_s, state) == code


@table(
    "facts, may",
    {
        "in the delegation's last second": ([delegate(BEN, until_s=NOW_S)], True),
        "after that": ([delegate(BEN, until_s=NOW_S - 1)], False),
        "his hospital was removed": ([delegate(BEN), removed("south")], False),
        "he moved in the delegation's block": ([delegate(BEN), moved(BEN, time_ms=THEN_MS)], False),
        "he had moved before": ([delegate(BEN), moved(BEN, time_ms=THEN_MS - 1)], True),
        "a guardian who has moved": ([delegate(BEN, attested_by=COURT), moved(BEN)], True),
    },
)
def test_when_the_physician_ben_acts_for_pia(facts, may):
    assert may_act_for_patient(given(*facts), PIA, BEN, "read", NOW_S) is may


@table(
    "facts, is_activation",
    {
        "one hospital, and the reserved end": ([ACTIVATED_BY_SAM], True),
        "the same after it has ended": (
            [delegate(SAM, until_s=ACTIVATION_END_S, ended_ms=THEN_MS), FORMER_GUARDIANS.put(("north",) * 2, PIA, SAM)],
            True,
        ),
        "another end": ([delegate(SAM, attested_by=("north", "north"))], False),
        "two hospitals": ([delegate(SAM, attested_by=COURT, until_s=ACTIVATION_END_S)], False),
        "no delegation": ([], False),
    },
)
def test_which_guardianship_is_an_activation(facts, is_activation):
    assert was_activated_by(given(*facts), PIA, SAM) is is_activation


@pytest.mark.parametrize(("age_ms", "is_pending"), [(THIRTY_DAYS_MS - 1, True), (THIRTY_DAYS_MS, False)])
def test_a_recovery_is_pending_for_30_days(age_ms, is_pending):
    state = given(recovery(started_ms=0), AWAITED_KEYS.put(THIRTY_DAYS_MS, OTHER))

    assert is_recovery_confirmed(state, PIA, age_ms) is is_pending
    assert is_key_in_recovery(state, OTHER, age_ms) is is_pending


def test_an_organisation_key_stands_for_a_desk_unless_a_person_has_it():
    key = load_member(given(), "east").organisation_key

    assert member_of_key_recovery_desk(given(), key) == "east"
    assert member_of_key_recovery_desk(given(patient(key)), key) is None
