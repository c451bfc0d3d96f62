"""Decides who may learn the file name, date and withdrawal of a record that was served."""

from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import AccessEntry, is_member_or_successor


def may_learn_details(member: str, permit: AccessEntry, state: StateReader, now_ms: int) -> bool:
    """Tell whether a member may: only the reader's, after the read was served, and while its permit lasts."""
    # A study that may have identified records has their data keys, and could decrypt the name.
    if permit.study is not None:
        return False
    is_served = permit.served_height is not None
    return is_served and now_ms <= permit.until_ms and is_member_or_successor(member, permit.member, state)
