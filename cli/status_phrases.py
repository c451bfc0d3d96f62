"""The phrases by which commands recognise a node's status messages.

Nodes and commands of different releases work together, so a node's messages must keep these phrases.
"""

from collections.abc import Iterable
from enum import StrEnum

from caretrace.answers.status import Status


class StatusPhrase(StrEnum):
    """A part of one message in a status's ``why_not`` or ``warnings``."""

    ADOPTED_BACKUP = "backup of"
    DISK_MISSING = "is not mounted"
    DISK_READ_ONLY = "takes no writes"
    DUPLICATE_NODE = "another machine uses this node's key"
    DUPLICATE_PEER = "two machines use the node key of"
    DUPLICATE_REPORTED = "reports another machine with this node's key"
    KEY_REFUSED = "refuse its key"
    KEYS_REPLACED = "still uses the old ones"
    PORT_UNAVAILABLE = "is not served, and the node keeps trying"
    NO_SPARE_VALIDATOR = "if one more validator fails"
    NODE_KEY_REPLACED = "not the one that the ledger states"
    NON_VOTING = "only follows"
    NOT_ADMITTED = "not admitted"
    REMOVED = "removed from the network"
    REOPENING = "a recovery that ends it lies in its home"
    VOTE_LOG_LOST = "needs a new node key"


def find_status_message(status: Status, phrases: Iterable[str]) -> str | None:
    """Return a reason or a warning that contains one of these phrases."""
    messages = (*(status.why_not or ()), *(status.warnings or ()))
    return next((each for phrase in phrases for each in messages if phrase in each), None)


def is_refused_by_members(status: Status) -> bool:
    """Tell whether the members refuse a node. That explains all of its missing connections."""
    return find_status_message(status, (StatusPhrase.REMOVED, StatusPhrase.KEY_REFUSED)) is not None
