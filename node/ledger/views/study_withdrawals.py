"""What the ledger shows of a patient's withdrawal from a study. None of this is a ledger rule."""

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.study import agreed_version
from node.ledger.contracts.entries import CONSENTS, StudyEntry
from node.ledger.contracts.export_list import EXPORTS
from node.ledger.contracts.study import (
    CHOICES,
    RESEARCH_RULES,
    SEALED_RULES,
    encrypted_rule_and_withdrawals,
    grants_since_withdrawal,
    withdrawn_ms,
)
from node.ledger.contracts.study_versions import last_registration
from node.ledger.views.activations import unexpired_grants


def choices_changed_ms(state: StateReader, study_id: bytes, patient: bytes) -> int:
    """Return when a patient last set or ended a rule, revoked their participation, or withdrew."""
    public = RESEARCH_RULES.get(state, patient)
    sealed = SEALED_RULES.get(state, patient)
    times = [each.ended_ms or each.time_ms for each in (public, sealed) if each]
    grants = unexpired_grants(state, patient, 0).values()
    times += [each.ended_ms for each in grants if each.ended_ms and agreed_version(each.provision, study_id)]
    newest = CHOICES.get(state, patient, sealed.withdrawals) if sealed else None
    return max([withdrawn_ms(state, study_id, patient), *times, newest.time_ms if newest else 0])


def may_override_withdrawal(state: StateReader, study_id: bytes, study: StudyEntry, consent: bytes | None) -> bool:
    """Tell whether a consent is a delegate's, and follows a withdrawal that the patient has not undone.

    The ledger issues a permit by such a consent, but custodians release no record.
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
    # ``exported.version`` is 0 until the patient's first export.
    if rule is None or (exported and exported.version and exported.time_ms > entry.time_ms):
        return False
    registration = last_registration(state, study_id, study)
    # A withdrawal from before the study existed cannot mean it. That time is known only while the first registration is
    # the last one. Otherwise every withdrawal counts.
    since_ms = registration.time_ms if registration.version == 1 else 0
    _, *withdrawals = encrypted_rule_and_withdrawals(state, patient, rule)
    return any(since_ms <= each.time_ms <= entry.time_ms for each in withdrawals)
