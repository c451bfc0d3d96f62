"""A per-patient worker that follows the store's rows of one kind, so that neither a start nor a day reads them all."""

import math
from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import ClassVar

import trio
from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.threads import in_thread
from node.hospital.vault.change_feed import ChangeFeed
from node.hospital.vault.data_keys import DataKeyStore
from node.ledger.contracts.entries import MEMBER_NAMES, PREDECESSORS
from node.ledger.contracts.protocol import version_in_force

ROWS_PER_MINUTE = 100


class RowFollowingWorker(PersistentPatientWorker):
    """Takes its jobs from blocks, and from a change feed.

    It reads all rows once after a merger, a new protocol version, or blocks that it cannot read: each may concern any
    patient. A sweep at a fixed pace finds what neither a block nor a row tells.

    Attributes:
        sweep_every_s: the shortest time between the beginnings of two sweeps.
    """

    sweep_every_s: ClassVar[float]
    needs_current_ledger = True

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, feed: ChangeFeed) -> None:
        """Be the only reader that advances ``feed``."""
        super().__init__(context, data_keys)
        self._feed = feed
        self._next_turn_at = -math.inf
        self._sweep_began_at = math.inf

    @abstractmethod
    async def index_rows(self, names: Sequence[bytes]) -> Iterable[bytes]:
        """Index new and changed rows, and return their patients."""

    @abstractmethod
    async def sweep(self, limit: int) -> bool:
        """Check the next rows of the sweep. Return whether it has more."""

    @override
    async def pending_jobs(self) -> set[bytes]:
        """Return the unfinished patients, and those of missed blocks and unread rows. Continue the sweep."""
        await super().pending_jobs()
        await in_thread(self._rewind_if_outdated)
        batches = self._feed.batches()
        while batch := await in_thread(lambda: next(batches, None)):
            await self._store_jobs(await self.index_rows([name for name, _ in batch]))
        if (now := trio.current_time()) >= self._next_turn_at:
            self._sweep_began_at = min(self._sweep_began_at, now)
            self._next_turn_at = now + 60
            if not await self.sweep(ROWS_PER_MINUTE):
                self._next_turn_at = max(self._next_turn_at, self._sweep_began_at + self.sweep_every_s)
                self._sweep_began_at = math.inf
        self._rescan_within(self._next_turn_at - trio.current_time())
        return self._stored

    async def _store_jobs(self, patients: Iterable[bytes]) -> None:
        await self._store({*patients}, finished=set())

    def _rewind_if_outdated(self) -> None:
        assert self._position is not None, "the missed blocks were read"
        state = self._context.state
        store = self._data_keys.store
        counters = {
            "protocol version": version_in_force(state),
            "mergers": sum(len(PREDECESSORS.get(state, name)) for name in MEMBER_NAMES.get(state)),
            "unread height": max((last for _, last in self._position.unread), default=0),
        }
        for name, value in counters.items():
            before = store.get_metadata(f"{name} of {self.name}") or 0
            if value > before:
                self._feed.rewind()
            if value != before:
                store.set_metadata(f"{name} of {self.name}", value)
