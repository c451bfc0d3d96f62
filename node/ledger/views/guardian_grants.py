"""Finds the patients whose former guardian's grants are in their last 90 days, so that the desk can tell them."""

from collections.abc import Iterator

from node.ledger.contracts.entries import GRANT_TERMS, TERM_ENDS, is_member_or_successor
from node.ledger.contracts.grant_terms import find_running_term
from node.ledger.contracts.people import is_delegate
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import require_patient
from node.ledger.views.activations import unexpired_grants
from node.ledger.views.index import LedgerIndex
from storage.ledger import Ledger


def find_ending_guardian_grants(ledger: Ledger, member: str, time_s: int) -> Iterator[tuple[bytes, int]]:
    """Yield such patients of a member, each with the last second of the grants. This blocks on the disk."""
    state = ledger.state
    if version_in_force(state) < 9:
        return
    for patient, delegate in LedgerIndex(ledger).list_granting_delegates():
        # Only a guardian's term outlasts the delegation.
        term = (
            None
            if is_delegate(state, patient, delegate, time_s)
            else find_running_term(state, patient, delegate, time_s)
        )
        if term is None or not is_member_or_successor(member, require_patient(state, patient).member, state):
            continue
        grants = unexpired_grants(state, patient, time_s)
        if any(entry.ended_ms is None and GRANT_TERMS.get(state, each) == term for each, entry in grants.items()):
            yield patient, TERM_ENDS.get(state, term)
