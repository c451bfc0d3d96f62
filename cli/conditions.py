"""Gives commands a node's conditions.

A *condition* is something that is wrong with a node now, with a stable code. A *fault* stops this hospital's work, and
a *warning* does not. Only the operator gets the list. For other callers, it is rebuilt from the rest of the status.
"""

from collections.abc import Iterator

from msgspec import UNSET

from caretrace.answers.status import NodeCondition, Status
from caretrace.protocol.versions import how_to_support

# The conditions with which the other members do not accept this node.
_SHUT_OUT = ("removed", "key_refused", "not_admitted", "keys_replaced")
_REMEDY = "see docs/operating/repair.md"
_CODES_OF_PHRASES = {
    "another machine uses this node's key": "key_used_elsewhere",
    "only follows": "not_voting",
    "refuse its key": "key_refused",
    "removed from the network": "removed",
}
"""``why_not`` has only texts. These are the ones on which a command's safety check or exit code depends."""


def conditions_of(status: Status) -> list[NodeCondition]:
    """Return a node's conditions."""
    return list(_from_public_fields(status)) if status.conditions is UNSET else status.conditions


def is_refused_by_members(status: Status) -> bool:
    """Tell whether the members refuse a node. That explains all of its missing connections."""
    is_alone = not any(peer.connected for peer in status.peers)
    return is_alone and any(each.code in _SHUT_OUT for each in conditions_of(status))


def _from_public_fields(status: Status) -> Iterator[NodeCondition]:
    faults = [NodeCondition.fault(_code_of(text), "node", text, _REMEDY) for text in status.why_not or ()]
    yield from faults
    is_shut_out = any(each.code in _SHUT_OUT for each in faults)
    for peer in status.peers:
        if not peer.connected and not is_shut_out:
            text = f"{peer.name} is not connected" + (f": {peer.why}" if peer.why else "")
            yield NodeCondition.warning("link_down", peer.name, text, _REMEDY)
    protocol = status.protocol
    if protocol and (upgrade := protocol.upgrade) and upgrade.version > protocol.newest:
        yield NodeCondition.of_unsupported_upgrade(upgrade.version, upgrade.at, how_to_support(upgrade.version))


def _code_of(text: str) -> str:
    return next((code for phrase, code in _CODES_OF_PHRASES.items() if phrase in text), "other")
