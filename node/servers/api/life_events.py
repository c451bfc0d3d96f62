"""Checks what a hospital signs about guardians, delegates, claims and lost keys against the patient's age and death.

The ledger knows neither, so only the hospital's own node can.

``POST /v1/sponsor`` asks here before it adds the member's signature. The hospital refuses:

* to be the only signer of a guardianship beyond a child's 18th birthday, unless the desk has seen a legal ground;
* to recover the key, or hand over the chart, of a patient who has died;
* to end a delegation that a living patient has made herself, or to revoke the consents that this delegate has signed.
"""

from datetime import UTC, datetime

from caretrace.protocol.consent import Revoke
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.people import AppointGuardian, ConfirmRecovery, EndGuardianship, FinishRecovery, StartRecovery
from caretrace.protocol.transaction import Transaction
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.people.unclaimed import IdentityCheckStore
from node.hospital.records.release.guardian_limits import ADULT_AGE, age_on
from node.ledger.contracts.entries import CONSENTS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import (
    ACTIVATION_END_S,
    DELEGATIONS,
    FORMER_GUARDIANS,
    GUARDIANS,
    is_unclaimed_patient,
)

_DAY_S = 86_400
_CENTURY_S = 36_525 * _DAY_S
_LEGAL_GROUNDS = ("court-order", "other")
"""``other`` is for countries in which people come of age later."""


def life_event_refusal_code(
    transaction: Transaction,
    state: StateReader,
    index: MasterPatientIndex,
    checks: IdentityCheckStore,
    now_s: int,
) -> str:
    """Return the code of the reason why the member must not sign a transaction; empty if it may. This blocks."""
    payload = transaction.arguments
    if isinstance(payload, AppointGuardian) and len(transaction.body.signers) == 1:
        # This end marks a chart that its own patient has activated by letter, so no real guardian may have it.
        if payload.until_s == ACTIVATION_END_S:
            return "guardian.reserved_end"
        known = index.store.names.by_did(payload.patient)
        if known and _outlasts_childhood(known.person.birth_date, now_s, payload.until_s):
            seen = [each.evidence for each in checks.of(payload.patient) if each.key == payload.delegate]
            return "" if any(each in _LEGAL_GROUNDS for each in seen) else "guardian.of_age"
    elif isinstance(payload, StartRecovery | ConfirmRecovery):
        # The waiting period protects only a patient who can object.
        return "" if index.store.deaths.death_of(payload.patient) is None else "recovery.patient_died"
    elif isinstance(payload, FinishRecovery) and is_unclaimed_patient(state, payload.patient):
        return "claim.patient_died" if index.store.deaths.stops_hand_over(payload.patient) else ""
    elif patient := _find_overruled_patient(transaction, state):
        return "delegation.patient_alive" if index.store.deaths.death_of(patient) is None else ""
    return ""


def _outlasts_childhood(birth_date: str, now_s: int, until_s: int) -> bool:
    """Tell whether a child's guardianship would go on after the 18th birthday, in every time zone."""

    def is_adult(time_s: int) -> bool:
        return age_on(datetime.fromtimestamp(time_s, UTC).date(), birth_date, at_most=False) >= ADULT_AGE

    # Two days allow for any time zone. The century keeps a distant end within the range of dates.
    return bool(birth_date) and not is_adult(now_s) and is_adult(min(until_s - 2 * _DAY_S, now_s + _CENTURY_S))


def _find_overruled_patient(transaction: Transaction, state: StateReader) -> bytes | None:
    """Return the patient whose own delegate, or that delegate's consent, the hospital is about to end."""
    payload = transaction.arguments
    if isinstance(payload, EndGuardianship):
        pair = payload.patient, payload.delegate
    elif isinstance(payload, Revoke) and (consent := CONSENTS.get(state, payload.consent)) and consent.delegate:
        pair = consent.patient, consent.delegate
    else:
        return None
    is_appointed = (
        GUARDIANS.get(state, *pair) or FORMER_GUARDIANS.get(state, *pair) or is_unclaimed_patient(state, pair[0])
    )
    return pair[0] if version_in_force(state) >= 6 and DELEGATIONS.get(state, *pair) and not is_appointed else None
