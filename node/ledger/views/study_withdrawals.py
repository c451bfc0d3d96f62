"""Custodians release no single record by a delegate's consent to a study that the patient has left.

This is not a ledger rule: the ledger still issues the permit.
"""

from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import CONSENTS, StudyEntry
from node.ledger.contracts.export_list import EXPORTS
from node.ledger.contracts.study import (
    SEALED_RULES,
    encrypted_rule_and_withdrawals,
    grants_since_withdrawal,
    withdrawn_ms,
)
from node.ledger.contracts.study_versions import last_registration


def may_override_withdrawal(state: StateReader, study_id: bytes, study: StudyEntry, consent: bytes | None) -> bool:
    """Tell whether a consent is a delegate's, and follows a withdrawal that the patient has not undone.

    An encrypted withdrawal does not show its study. It counts for all that existed then, until the patient's hospital,
    which decrypts it, has exported the patient.
    """
    entry = CONSENTS.get(state, consent) if consent else None
    if entry is None or not entry.delegate:
        return False
    patient = entry.patient
    if any(not each.delegate for _, each in grants_since_withdrawal(state, study_id, patient)):
        return False
    if withdrawn_ms(state, study_id, patient) >= 0:
        return True
    rule = SEALED_RULES.get(state, patient)
    exported = EXPORTS.get(state, study_id, patient)
    if rule is None or (exported and exported.version and exported.time_ms > entry.time_ms):
        return False
    registration = last_registration(state, study_id, study)
    since_ms = registration.time_ms if registration.version == 1 else 0
    _, *withdrawals = encrypted_rule_and_withdrawals(state, patient, rule)
    return any(since_ms <= each.time_ms <= entry.time_ms for each in withdrawals)
