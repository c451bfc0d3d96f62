"""Finds who has really decided, where a trail entry names a chart's account or its hospital instead.

A patient who has activated a chart at another hospital acts on it as its guardian, and her consents have copies there.
When a consent is revoked, her own program or that hospital revokes the copy. That entry is no decision of its signer.
"""

from caretrace.answers.access_log import CopiedDecision
from caretrace.protocol.consent import ConsentRevoked, SharingStopped
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import ConsentEntry
from node.ledger.contracts.signers import was_activated_by
from node.ledger.contracts.study import hospital_of
from node.ledger.views.activations import unexpired_grants
from node.ledger.views.rendering import format_id
from node.ledger.views.trail import LedgerReader, trail_entries_of_outcome, trail_outcomes


def account_of_consent(state: StateReader, consent: ConsentEntry) -> bytes | None:
    """Return the account that has granted a consent on a chart that it had activated; None for any other consent."""
    account = consent.delegate
    return account if account and was_activated_by(state, consent.patient, account) else None


def find_copied_revocation(ledger: LedgerReader, copy: ConsentEntry, head_height: int) -> CopiedDecision | None:
    """Return the revocation that the end of a copy has followed; None if the consent was revoked for another reason."""
    account = account_of_consent(ledger.state, copy)
    if account is None or copy.dated is None or copy.ended_ms is None:
        return None
    # The account's consents with the same provision that were revoked while the copy was in force. The time 0 includes
    # expired ones.
    ended = [
        (each.ended_ms, consent)
        for consent, each in unexpired_grants(ledger.state, account, 0).items()
        if each.provision == copy.provision and each.ended_ms and copy.time_ms <= each.ended_ms <= copy.ended_ms
    ]
    if not ended:
        return None
    _, original = max(ended)
    found = CopiedDecision(
        consent=format_id("consent", original), actor=None, member=hospital_of(ledger.state, account)
    )
    # Search only the stored blocks. If the revocation is older, the result has no actor.
    after = ledger.history_from + 1 if ledger.history_from > 1 else 0
    for height, index, time_ms, outcome in trail_outcomes(
        ledger, original, head_height, after=after, is_newest_first=True
    ):
        event = outcome.events[0]
        if outcome.code == "ok" and isinstance(event, ConsentRevoked | SharingStopped):
            entry = next(trail_entries_of_outcome(ledger, height, index, time_ms, outcome))
            found.actor = entry.actor
            found.is_patient = event.delegate is None
            break
    return found
