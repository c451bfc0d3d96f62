"""Counts the records that the network would lose with a member."""

import sys
from collections.abc import Iterator
from functools import partial
from itertools import islice

from caretrace.answers.members import RemovalEffect
from node.ledger.contracts.entries import CUSTODIANS, RECORDS
from node.ledger.contracts.record_state import load_holders, members_with_valid_copy
from node.ledger.contracts.signers import active_member_or_successor
from node.ledger.views.people import all_patients
from node.ledger.views.rendering import walk_linked_list
from storage.ledger import Ledger

COUNTED_MAX = 10_000
"""No voter needs a more exact figure, and a large hospital has millions of records."""


def show_removal_effect(ledger: Ledger, member: str) -> RemovalEffect:
    """Count the records that only this member serves. It may read every patient's entry: call it in a thread."""
    count = sum(1 for _ in islice(_records_held_only_by(ledger, member), COUNTED_MAX))
    return RemovalEffect(member=member, unreadable_records=count, counted_all=count < COUNTED_MAX)


def _records_held_only_by(ledger: Ledger, member: str) -> Iterator[bytes]:
    state = ledger.state
    for did, patient in all_patients(ledger):
        # Of a custodian that has left, this member may have the last copy.
        if not any(active_member_or_successor(each, state) in (member, None) for each in CUSTODIANS.get(state, did)):
            continue
        for record, entry in walk_linked_list(patient.newest_record, partial(RECORDS.get, state), sys.maxsize):
            holders = load_holders(state, record, entry)
            if holders.requested_ms is None and members_with_valid_copy(state, record, holders) == (member,):
                yield record
