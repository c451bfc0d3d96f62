"""Counts the records that the network would lose with a member."""

from collections.abc import Iterator
from itertools import islice

from caretrace.answers.members import RemovalEffect
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_holders, members_with_valid_copy
from node.ledger.views.index import LedgerIndex
from storage.ledger import Ledger

COUNTED_MAX = 10_000
"""No voter needs a more exact figure, and a large hospital has millions of records."""


def show_removal_effect(ledger: Ledger, member: str) -> RemovalEffect:
    """Count the records that only this member serves. Call it in a thread."""
    count = sum(1 for _ in islice(_records_held_only_by(ledger, member), COUNTED_MAX))
    return RemovalEffect(member=member, unreadable_records=count, counted_all=count < COUNTED_MAX)


def _records_held_only_by(ledger: Ledger, member: str) -> Iterator[bytes]:
    state = ledger.state
    for record in LedgerIndex(ledger).list_records(member):
        if entry := RECORDS.get(state, record):
            holders = load_holders(state, record, entry)
            if holders.requested_ms is None and members_with_valid_copy(state, record, holders) == (member,):
                yield record
