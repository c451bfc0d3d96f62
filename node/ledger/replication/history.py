"""The blocks below a node's lowest one: fetches them after a snapshot, and prunes them (docs/spec/snapshot.md).

``retention`` decides for both which blocks the node keeps.

A *replaced* ledger is this node's earlier database, set aside when a snapshot took its place. A ledger in *quarantine*
was set aside because it is damaged (``storage.replaced_ledgers``). A *whole copy* has all blocks from block 1 on, and
``is_short`` says that the network has too few of them.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import trio

from caretrace.protocol.block import OUTCOME
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.transaction import decode_transaction
from node.ledger.execution.transition import trail_index_entries
from node.ledger.network.peers import PeerMessaging, PeerRequestError
from node.ledger.replication.chain import Blockchain
from node.ledger.replication.retention import COUNT_AGAIN_S, BlockRetention, PruningRefusedError
from node.ledger.replication.snapshot import REQUEST_TIMEOUT_S
from node.ledger.replication.wire import HISTORY, HISTORY_SERVICE, BackfillRequest
from storage.blocks import height_key
from storage.database import BODY, CERTIFICATE, HEADER, OUTCOMES, RESULT
from storage.replaced_ledgers import ReplacedLedger, find_quarantined_ledgers, find_replaced_ledgers
from storage.snapshot import (
    HistoryMismatchError,
    backfill_block,
    prune_lowest_block,
    verify_backfill_block,
)

log = logging.getLogger("caretrace.history")


# --- Fetching the blocks below a snapshot -----------------------------------------------------------------------------


# Spend at most a quarter of the time on history that nobody has requested.
REST_PER_WORK = 3.0
REST_S_MIN = 0.02
# The pause after a round in which no source had the next block.
NOBODY_HAS_IT_S = 5.0
# After a reader has missed a block, the backfill does not rest for this long.
HASTE_S = 10.0
# Damaged ledgers are tried only after no other source has had the next block for this long.
QUARANTINE_AFTER_S = 15.0
LOG_EVERY_BLOCKS = 1000


class HistoryBackfill:
    """Fetches the blocks below this node's lowest one, from the newest downwards. Each is proven by the one above it.

    They come from the node's replaced ledgers, from other members, or as a last resort from its quarantine. It works
    slowly, so that consensus never waits for it. It hurries for a while after somebody requests a missing block.

    Attributes:
        is_running: whether it may still add blocks.
        stalled_s: for how long nobody has supplied the next block.
    """

    def __init__(self, chain: Blockchain, network: PeerMessaging, retention: BlockRetention) -> None:
        """Fetch the blocks that ``retention`` wants, and all that a replaced ledger has."""
        self._chain = chain
        self._network = network
        self._retention = retention
        self._replaced: list[ReplacedLedger] = []
        self._quarantined: list[ReplacedLedger] | None = None
        self._hasty_until = 0.0
        self.is_running = True
        self.stalled_s = 0.0

    async def run(self) -> None:
        """Fetch the history, and again whenever the network needs another whole copy."""
        await self.fetch()
        while self._retention.history_days:
            await trio.sleep(COUNT_AGAIN_S)
            if self._retention.is_short and self._retention.wants_older_blocks():
                await self.fetch()

    async def fetch(self) -> None:
        """Fetch until the history is complete."""
        self.is_running = True
        ledger = self._chain.ledger
        self._replaced = await trio.to_thread.run_sync(find_replaced_ledgers, ledger.database.path)
        if not self._is_whole():
            log.info("history is stored from block %d on; fetching the older blocks", ledger.history_from)
        await self._use_replaced_ledgers()
        while not self._is_whole():
            before = ledger.history_from
            for peer in self._network.statuses():
                if peer.connected and not self._is_whole():
                    await self._fetch_from(peer.name)
            await self._use_replaced_ledgers()
            if self.stalled_s >= QUARANTINE_AFTER_S:
                await self._use_quarantine()
            if ledger.history_from == before:
                await trio.sleep(NOBODY_HAS_IT_S)
                self.stalled_s += NOBODY_HAS_IT_S
        self.is_running = False
        self.stalled_s = 0.0

    def _is_whole(self) -> bool:
        # Only ``HistoryPruner`` gives up a block, because it checks that other members keep it.
        if any(replaced.heights.start < self._chain.ledger.history_from for replaced in self._replaced):
            return False
        return not self._retention.wants_older_blocks()

    async def _use_quarantine(self) -> None:
        """Copy the blocks that are still intact in damaged ledgers."""
        ledger = self._chain.ledger
        if self._quarantined is None:
            self._quarantined = await trio.to_thread.run_sync(find_quarantined_ledgers, ledger.database.path)
        for damaged in self._quarantined:
            while damaged.has(ledger.history_from - 1) and not self._is_whole():
                await self._copy_from(damaged)

    async def _use_replaced_ledgers(self) -> None:
        """Copy blocks while one of them has the next. Then remove those that are no longer needed."""
        ledger = self._chain.ledger
        while sources := [each for each in self._replaced if each.has(ledger.history_from - 1)]:
            await self._copy_from(sources[0])
        for replaced in list(self._replaced):
            if replaced.is_covered_by(ledger):
                await trio.to_thread.run_sync(replaced.remove, ledger)
                self._replaced.remove(replaced)

    async def _copy_from(self, replaced: ReplacedLedger) -> None:
        ledger = self._chain.ledger
        height = ledger.history_from - 1
        began = trio.current_time()
        try:
            await self._store(await trio.to_thread.run_sync(replaced.read, height), began)
        except HistoryMismatchError as error:
            log.warning("%s has an invalid block %d: %s", replaced.folder, ledger.history_from - 1, error)
        # If the block was not stored, this source cannot supply it. Without the mark, the callers would loop for ever.
        if ledger.history_from > height:
            replaced.damaged.add(height)

    async def _fetch_from(self, peer: str) -> None:
        began = trio.current_time()
        request = encode(BackfillRequest(self._chain.ledger.history_from - 1))
        try:
            response = await self._network.request(peer, HISTORY_SERVICE, request, REQUEST_TIMEOUT_S)
            await self._store(HISTORY.decode(response), began)
        except PeerRequestError as error:
            log.debug("%s did not send historical blocks: %s", peer, error)
        except (DecodeError, HistoryMismatchError) as error:
            self._network.drop(peer, f"sent an invalid historical block: {error}")

    async def _store(self, blocks: Sequence[bytes], began: float) -> None:
        for block in blocks:
            if not self._is_whole():
                self._take(block)
                await trio.lowlevel.checkpoint()
        if blocks and not self._is_whole():
            await self._rest(trio.current_time() - began)

    def _take(self, data: bytes) -> None:
        ledger = self._chain.ledger
        past = verify_backfill_block(data, ledger.link_below, ledger.epochs)
        ids = [transaction.id for transaction in past.transactions]
        backfill_block(ledger, past.block, ids, trail_index_entries(past.transactions, past.outcomes))
        self.stalled_s = 0.0
        height = past.block.header.height
        if height % LOG_EVERY_BLOCKS == 0 or height == 1:
            log.info("history is stored from block %d on", height)

    async def _rest(self, worked_s: float) -> None:
        ledger = self._chain.ledger
        now = trio.current_time()
        if ledger.is_history_missed:
            ledger.is_history_missed = False
            self._hasty_until = now + HASTE_S
        if now > self._hasty_until:
            await trio.sleep(max(REST_S_MIN, REST_PER_WORK * worked_s))


# --- Pruning ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PruningPlan:
    """The blocks below ``lowest`` may go, because the ``keepers`` have them."""

    lowest: int
    keepers: list[str]


class HistoryPruner:
    """Removes the old blocks that ``BlockRetention`` gives up.

    The state, the newest blocks and the chain of epochs stay. Removed blocks can be fetched again from other members,
    as after a snapshot.
    """

    def __init__(self, chain: Blockchain, retention: BlockRetention, backfill: HistoryBackfill) -> None:
        self._chain = chain
        self._retention = retention
        self._backfill = backfill

    async def plan(self) -> PruningPlan:
        """Find the blocks that may go. There are none while older blocks still arrive.

        Raises:
            PruningRefusedError: this node keeps all blocks, too few others do, or its backups lack them.
        """
        ledger = self._chain.ledger
        if not self._retention.history_days:
            detail = "pruning is disabled on this node: history_days is 0"
            hint = "history_days = 2192 in config.toml keeps six years; restart the node, then prune"
            raise PruningRefusedError("history.kept", detail, hint, field="history_days")
        if self._backfill.is_running:
            return PruningPlan(lowest=1, keepers=[])
        heights = range(ledger.history_from, ledger.head.height)
        expired = bisect_left(heights, True, key=lambda height: not self._retention.is_expired(height))
        # The newest expired block stays: it marks that the blocks below it need not be fetched.
        lowest = heights.start + max(0, expired - 1)
        self._retention.require_archive(lowest)
        return PruningPlan(lowest, await self._retention.require_keepers(lowest))

    def run(self, plan: PruningPlan, progress: Callable[[int, int], None]) -> int:
        """Remove the blocks of a plan, and return how many. Call this in a thread of its own.

        It stops early if the keepers lose their copies meanwhile.
        """
        ledger = self._chain.ledger
        first = ledger.history_from
        if first >= plan.lowest or self._backfill.is_running:
            return 0
        while ledger.history_from < plan.lowest and not self._retention.is_short:
            height = ledger.history_from
            transactions = [decode_transaction(envelope) for envelope in ledger.block(height).envelopes]
            outcomes = [OUTCOME.decode(outcome) for outcome in ledger.outcomes(height)]
            prune_lowest_block(ledger, transactions, trail_index_entries(transactions, outcomes))
            progress(height + 1 - first, plan.lowest - first)
        last = ledger.history_from
        for area in (HEADER, RESULT, CERTIFICATE, BODY, OUTCOMES):
            ledger.database.compact(area, height_key(last))
        return last - first
