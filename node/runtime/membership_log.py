"""Logs changes of the network's members, and why this node refuses a connection."""

import logging
from collections.abc import Callable, Iterator

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import Admit
from node.ledger.contracts.entries import (
    MEMBER_KEYS,
    MEMBER_NAMES,
    PROPOSAL_LIST,
    PROPOSALS,
    MemberEntry,
    load_member,
)
from node.ledger.replication.chain import NewlyCommittedBlock

log = logging.getLogger("caretrace.runtime")

REPEAT_MS = 600_000
"""A refused node dials every few seconds. Its refusal is logged again after this time."""


class MembershipChangeLogger:
    """Writes one log entry for each admission, removal, new role, key rotation and refused node."""

    def __init__(self, state: StateReader, wall_ms: Callable[[], int]) -> None:
        """Follow the members in the ledger's current state."""
        self._state = state
        self._wall_ms = wall_ms
        self._members = self._load_members()
        self._logged_ms: dict[str, int] = {}

    def on_block(self, block: NewlyCommittedBlock) -> None:
        """Log what a committed block has changed about the members."""
        if block.members_changed:
            before = self._members
            self._members = self._load_members()
            for change in _describe_changes(before, self._members):
                log.info("%s with block %d", change, block.header.height)

    def on_refused(self, node_key: bytes) -> None:
        """Log whose connection was refused. All unknown keys share one entry, so that nobody can fill the log."""
        who = self._describe_key(node_key)
        now_ms = self._wall_ms()
        if who not in self._logged_ms or abs(now_ms - self._logged_ms[who]) >= REPEAT_MS:
            self._logged_ms[who] = now_ms
            log.info("refused a connection of %s", who)

    def _load_members(self) -> dict[str, MemberEntry]:
        return {name: load_member(self._state, name) for name in MEMBER_NAMES.get(self._state)}

    def _describe_key(self, node_key: bytes) -> str:
        if owner := MEMBER_KEYS.get(self._state, node_key):
            member = load_member(self._state, owner.member)
            if not member.roles:
                return f"{member.name}: it was removed from the network"
            if member.node_key != node_key:
                return f"{member.name}: it uses a node key that was replaced"
            return f"{member.name}: its node key is just being changed"
        for proposal in PROPOSAL_LIST.get(self._state).open:
            entry = PROPOSALS.get(self._state, proposal)
            if entry and isinstance(entry.change, Admit) and entry.change.node_key == node_key:
                return f"{entry.change.name}: the members have not admitted it yet"
        return "an unknown node: no member has its key, and no proposal names it"


def _describe_changes(before: dict[str, MemberEntry], after: dict[str, MemberEntry]) -> Iterator[str]:
    yield from (f"{name} was removed from the network" for name in before if name not in after)
    for name, new in after.items():
        role = "validator" if "validator" in new.roles else "observer"
        if (old := before.get(name)) is None:
            yield f"{name} was admitted as {role}"
            continue
        if old.roles != new.roles:
            yield f"{name} got the {role} role"
        if old.rekeyed_ms != new.rekeyed_ms:
            yield f"{name} got new keys"
