"""Decides whether this node may do without old blocks (docs/spec/snapshot.md, Retention).

Pruning, the backfill after a snapshot or a repair, and the advice about the quarantine all ask ``BlockRetention``.
A ledger has no holes, so a node with block 1 has a whole copy.
"""

import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from caretrace.protocol.block import faults_tolerated
from caretrace.protocol.codec import DecodeError, encode
from node.ledger.network.peers import (
    BUSY_REFUSALS,
    PeerMessaging,
    PeerRequestError,
    PeerRequestRefusedError,
)
from node.ledger.replication.past_blocks import request_block
from node.ledger.replication.wire import HISTORY_DAYS, RETENTION_SERVICE
from storage.ledger import Ledger
from storage.snapshot import HistoryMismatchError

DAY_MS = 24 * 3600 * 1000
COPIES_MIN = 2
REQUEST_TIMEOUT_S = 10.0
COUNT_EVERY_S = 60.0
COUNT_AGAIN_S = 10.0
# A node that repairs its ledger lacks block 1 for a while. That alone should neither alarm nor fill small disks.
WARN_AFTER_S = 30.0
REFILL_AFTER_S = 600.0
FREE_BYTES_MIN = 1 << 30
FREE_SHARE_MIN = 0.1


class PruningRefusedError(Exception):
    """No block may be removed. ``code`` is the stable reason, and ``hint`` says what to do."""

    def __init__(self, code: str, detail: str, hint: str, *, field: str = "") -> None:
        super().__init__(detail)
        self.code = code
        self.hint = hint
        self.field = field


@dataclass(frozen=True, slots=True)
class WholeCopies:
    """Which members have block 1, which lack it, and which have not answered. The count stops at enough holders."""

    holders: tuple[str, ...] = ()
    lacking: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()

    @property
    def is_lost(self) -> bool:
        """Whether all members have answered, and none has block 1."""
        return bool(self.lacking) and not self.holders and not self.unknown

    def describe(self) -> str:
        """Tell a reader who has the blocks that this node lacks."""
        if self.holders:
            return f"the older blocks are at {', '.join(self.holders)}"
        if self.unknown:
            return f"no connected member has all older blocks; not reached: {', '.join(self.unknown)}"
        if self.is_lost:
            return "no member's node has all older blocks; a backup may have them"
        return "other members may have the older blocks"


class BlockRetention:
    """Counts the network's whole copies of the ledger, and decides which old blocks this node keeps.

    Attributes:
        copies: the result of the last count.
        short_s: for how long the network has had too few whole copies.
        has_room: whether the disk has room for blocks that ``history_days`` does not ask for.
        archived_height: how far this member's backups have the blocks from a height on; None if they should have none.
    """

    def __init__(self, name: str, ledger: Ledger, network: PeerMessaging, history_days: int) -> None:
        """Member ``name`` wants to keep blocks for ``history_days`` days. 0 keeps all."""
        self._name = name
        self._ledger = ledger
        self._network = network
        self.history_days = history_days
        self.copies = WholeCopies()
        self.short_s = 0.0
        self.has_room = True
        self.archived_height: Callable[[int], int | None] = lambda _lowest: None

    def serve(self) -> None:
        """Tell other members for how long this node keeps blocks."""
        self._network.on_request(RETENTION_SERVICE, self._answer)

    async def _answer(self, _peer: str, _payload: bytes) -> bytes:
        return encode(self.history_days)

    @property
    def copies_needed(self) -> int:
        """One more than may be dishonest, and enough to survive the loss of a disk."""
        return max(COPIES_MIN, faults_tolerated(len(self._ledger.validators.validators)) + 1)

    @property
    def is_short(self) -> bool:
        """Whether too few nodes have a whole copy, even if all that have not answered have one."""
        copies = self.copies
        return bool(copies.lacking) and len(copies.holders) + len(copies.unknown) < self.copies_needed

    def is_expired(self, height: int) -> bool:
        """Tell whether a stored block is older than ``history_days``."""
        oldest_ms = self._ledger.head.header.time_ms - self.history_days * DAY_MS
        return self.history_days > 0 and self._ledger.header(height).time_ms < oldest_ms

    def wants_older_blocks(self) -> bool:
        """Tell whether this node should fetch the block below its lowest one."""
        lowest = self._ledger.history_from
        if lowest == 1:
            return False
        if lowest > self._ledger.head.height or not self.is_expired(lowest):
            return True
        # The block is older than this node wants to keep. Fetch it only to give the network another whole copy.
        return self.short_s >= REFILL_AFTER_S and self.has_room

    def may_remove_quarantine(self) -> bool:
        """Tell whether the damaged ledgers are no longer needed. Ask only once this node has caught up."""
        return self._name in self.copies.holders or len(self.copies.holders) >= self.copies_needed

    # --- Counting whole copies ----------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Count the whole copies until cancelled, and more often while too few are confirmed."""
        while True:
            is_safe = len(self.copies.holders) >= self.copies_needed
            await trio.sleep(COUNT_EVERY_S if is_safe else COUNT_AGAIN_S)
            await self.count_copies()
            if self.is_short:
                self.has_room = await trio.to_thread.run_sync(disk_has_room, self._ledger.database.path)
                self.short_s += COUNT_AGAIN_S

    async def count_copies(self) -> None:
        """Ask members for block 1, validators first, until enough have sent it. Every release answers that."""
        if self._ledger.head.height == 0:
            return
        has_copy: dict[str, bool | None] = {self._name: self._ledger.history_from == 1}
        validators = self._ledger.validators.names
        for peer in sorted(self._network.statuses(), key=lambda peer: peer.name not in validators):
            if list(has_copy.values()).count(True) >= self.copies_needed:
                break
            has_copy[peer.name] = await self._has_block(peer.name, 1) if peer.connected else None
        names = sorted(has_copy)
        self.copies = WholeCopies(
            holders=tuple(name for name in names if has_copy[name]),
            lacking=tuple(name for name in names if has_copy[name] is False),
            unknown=tuple(name for name in names if has_copy[name] is None),
        )
        if not self.is_short:
            self.short_s = 0.0

    async def _has_block(self, peer: str, height: int) -> bool | None:
        """Tell whether a member sends a certified block; None if it is busy, or does not answer."""
        try:
            await request_block(self._network, peer, height, self._ledger.epochs, REQUEST_TIMEOUT_S)
        except PeerRequestRefusedError as refusal:
            return None if str(refusal) in BUSY_REFUSALS else False
        except DecodeError, HistoryMismatchError:
            return False
        except PeerRequestError:
            return None
        return True

    # --- Before blocks are removed ------------------------------------------------------------------------------------

    def require_archive(self, height: int) -> None:
        """Check that this member's backups have the stored blocks below a height, if they should.

        Raises:
            PruningRefusedError: the archive would get a gap.
        """
        lowest = self._ledger.history_from
        archived = self.archived_height(lowest)
        if archived is not None and lowest < height and archived < height - 1:
            detail = f"the backups do not have the blocks {max(lowest, archived + 1)} to {height - 1} yet"
            hint = "prune after the next backup; caretrace status shows if backups fail"
            raise PruningRefusedError("history.not_archived", detail, hint)

    async def require_keepers(self, height: int) -> list[str]:
        """Return the other validators that never prune, and have shown that they have all blocks up to a height.

        A member that may prune does not count. Otherwise two could prune at once, each relying on the other.

        Raises:
            PruningRefusedError: they are too few.
        """
        keepers = []
        reasons = []
        for peer in sorted(self._ledger.validators.names - {self._name}):
            reason = await self._why_no_keeper(peer, height)
            if reason:
                reasons.append(f"{peer} {reason}")
            else:
                keepers.append(peer)
        if len(keepers) < self.copies_needed:
            detail = f"{self.copies_needed} other validators must keep all blocks (found: {len(keepers)})"
            hint = "agree with the other members who keeps history_days = 0, and prune when their nodes have all blocks"
            raise PruningRefusedError("history.too_few_copies", "; ".join([detail, *reasons]), hint)
        self.copies = WholeCopies(holders=tuple(keepers))
        self.short_s = 0.0
        return keepers

    async def _why_no_keeper(self, peer: str, height: int) -> str:
        try:
            days = HISTORY_DAYS.decode(await self._network.request(peer, RETENTION_SERVICE, b"", REQUEST_TIMEOUT_S))
        except PeerRequestError, DecodeError:
            return "does not answer"
        if days:
            return f"has history_days = {days}"
        # A node that executes the chain again has block 1 long before it has the others.
        for needed in (1, height):
            if not await self._has_block(peer, needed):
                return f"has not sent block {needed}"
        return ""


def disk_has_room(folder: Path) -> bool:
    """Tell whether a disk can take more old blocks. A full disk would stop the node."""
    usage = shutil.disk_usage(folder)
    return usage.free > max(FREE_BYTES_MIN, FREE_SHARE_MIN * usage.total)
