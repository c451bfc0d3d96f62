"""Checks what a hospital signs about guardians, delegates, claims and lost keys against the patient's age and death.

The ledger knows neither, so only the hospital's own node can.

``POST /v1/sponsor`` asks here before it adds the member's signature. The hospital refuses:

* to be the only signer of a guardianship beyond the patient's 18th birthday, unless the desk has seen a legal ground;
* to recover the key, or hand over the chart, of a patient who has died;
* to end a delegation that a living patient has made herself, or to revoke the consents that this delegate has signed.
"""

from caretrace.protocol.consent import Revoke
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.people import AppointGuardian, ConfirmRecovery, EndGuardianship, FinishRecovery, StartRecovery
from caretrace.protocol.transaction import Transaction
from node.hospital.ehr.identity.guardian_grounds import Guardianship, lacks_ground
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.ledger.contracts.entries import CONSENTS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import (
    ACTIVATION_END_S,
    DELEGATIONS,
    FORMER_GUARDIANS,
    GUARDIANS,
    is_unclaimed_patient,
)


def life_event_refusal_code(transaction: Transaction, state: StateReader, index: MasterPatientIndex, now_s: int) -> str:
    """Return the code of the reason why the member must not sign a transaction; empty if it may. This blocks."""
    payload = transaction.arguments
    if isinstance(payload, AppointGuardian) and len(transaction.body.signers) == 1:
        # This end marks a chart that its own patient has activated by letter, so no real guardian may have it.
        if payload.until_s == ACTIVATION_END_S:
            return "guardian.reserved_end"
        guardianship = Guardianship(payload.patient, payload.delegate)
        if lacks_ground(index.store, guardianship, signed_s=now_s, until_s=payload.until_s):
            return "guardian.of_age"
    elif isinstance(payload, StartRecovery | ConfirmRecovery):
        # The waiting period protects only a patient who can object.
        return "" if index.store.deaths.death_of(payload.patient) is None else "recovery.patient_died"
    elif isinstance(payload, FinishRecovery) and is_unclaimed_patient(state, payload.patient):
        return "claim.patient_died" if index.store.deaths.stops_hand_over(payload.patient) else ""
    elif patient := _find_overruled_patient(transaction, state):
        return "delegation.patient_alive" if index.store.deaths.death_of(patient) is None else ""
    return ""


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
