"""The blocks below a node's lowest one: fetches them after a snapshot, and prunes them (docs/spec/snapshot.md).

While they are missing, the node fetches single ones for readers.
"""

import logging
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence

import trio

from caretrace.protocol.block import OUTCOME, faults_tolerated
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.epochs import Epochs
from caretrace.protocol.transaction import decode_transaction
from node.ledger.execution.transition import trail_index_entries
from node.ledger.network.peers import PeerMessaging, PeerRequestError
from node.ledger.replication.chain import Blockchain
from node.ledger.replication.snapshot import REQUEST_TIMEOUT_S
from node.ledger.replication.wire import HISTORY, HISTORY_SERVICE, BackfillRequest
from storage.blocks import ReceiptBuilder, height_key
from storage.database import BODY, CERTIFICATE, HEADER, OUTCOMES, RESULT
from storage.replaced_ledgers import ReplacedLedger, find_replaced_ledgers
from storage.snapshot import (
    HistoryMismatchError,
    VerifiedBackfillBlock,
    backfill_block,
    prune_lowest_block,
    verify_backfill_block,
)

log = logging.getLogger("caretrace.history")


# --- Fetching the blocks below a snapshot -----------------------------------------------------------------------------


# Spend at most a quarter of the time on history that nobody has requested.
REST_PER_WORK = 3.0
REST_S_MIN = 0.02
NOBODY_HAS_IT_S = 5.0
HASTE_S = 10.0
DAY_MS = 24 * 3600 * 1000
LOG_EVERY_BLOCKS = 1000


class HistoryBackfill:
    """Fetches the blocks below this node's lowest one, from the newest downwards. Each is proven by the one above it.

    They come from the node's replaced ledgers, and otherwise from other members. It works slowly, so that consensus
    never waits for it. It hurries for a while after somebody requests a missing block.

    Attributes:
        is_running: whether it may still add blocks.
        stalled_s: for how long nobody has supplied the next block.
    """

    def __init__(self, chain: Blockchain, network: PeerMessaging, history_days: int) -> None:
        """Fetch the blocks of the last ``history_days`` days, and all that this node had before. 0 means all blocks."""
        self._chain = chain
        self._network = network
        self._history_days = history_days
        self._replaced: list[ReplacedLedger] = []
        self._hasty_until = 0.0
        self.is_running = True
        self.stalled_s = 0.0

    async def run(self) -> None:
        """Fetch until the history is complete."""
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
            if ledger.history_from == before:
                await trio.sleep(NOBODY_HAS_IT_S)
                self.stalled_s += NOBODY_HAS_IT_S
        self.is_running = False
        self.stalled_s = 0.0

    def _is_whole(self) -> bool:
        ledger = self._chain.ledger
        if ledger.history_from == 1 or not self._history_days or ledger.history_from > ledger.head.height:
            return ledger.history_from == 1
        # Only ``HistoryPruner`` gives up a block, because it checks that other members have it.
        if any(each.heights.start < ledger.history_from for each in self._replaced):
            return False
        return ledger.header(ledger.history_from).time_ms < ledger.head.header.time_ms - self._history_days * DAY_MS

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


# --- Single blocks for readers ----------------------------------------------------------------------------------------


READER_TIMEOUT_S = 5.0
BLOCKS_KEPT_MAX = 4
RECEIPTS_KEPT_MAX = 4096


async def _request_block(
    network: PeerMessaging, peer: str, height: int, link: tuple[bytes, bytes] | None, epochs: Epochs, timeout_s: float
) -> VerifiedBackfillBlock:
    """Request one past block from a member, and check it as ``verify_backfill_block`` does.

    Raises:
        PeerRequestError: the member does not send it.
        DecodeError, HistoryMismatchError: the member sent something else.
    """
    response = HISTORY.decode(await network.request(peer, HISTORY_SERVICE, encode(BackfillRequest(height)), timeout_s))
    past = verify_backfill_block(response[0], link, epochs) if response else None
    if past is None or past.block.header.height != height:
        raise HistoryMismatchError("it is not the block of that height")
    return past


class PastTransactionFetcher:
    """Finds transactions in blocks of other members, and keeps their receipts for a while.

    A node lacks old blocks if it removed them (``HistoryPruner``), or while it fetches its history. The ledger's state
    names what an old block created, such as a record, but only the block has the transaction.
    """

    def __init__(self, chain: Blockchain, network: PeerMessaging) -> None:
        self._chain = chain
        self._network = network
        self._blocks: OrderedDict[int, VerifiedBackfillBlock] = OrderedDict()
        self._proofs = ReceiptBuilder(lambda height: self._blocks[height].block)
        self._receipts: OrderedDict[bytes, bytes] = OrderedDict()

    async def creator(self, thing: bytes, height: int) -> bytes | None:
        """Return the transaction that created something at a height, or None if no connected member gives its block."""
        past = self._blocks.get(height) or await self._fetch(height)
        if past is None:
            return None
        index = next(
            index for subject, index in trail_index_entries(past.transactions, past.outcomes) if subject == thing
        )
        tx_id = past.outcomes[index].id
        self._receipts[tx_id] = self._proofs.receipt(tx_id, height, index)
        if len(self._receipts) > RECEIPTS_KEPT_MAX:
            self._receipts.popitem(last=False)
        return tx_id

    def receipt(self, tx_id: bytes) -> bytes | None:
        """Return the receipt of a transaction that ``creator`` has found lately."""
        return self._receipts.get(tx_id)

    async def _fetch(self, height: int) -> VerifiedBackfillBlock | None:
        for peer in self._network.statuses():
            if not peer.connected:
                continue
            try:
                epochs = self._chain.ledger.epochs
                past = await _request_block(self._network, peer.name, height, None, epochs, READER_TIMEOUT_S)
            except PeerRequestError as error:
                log.debug("%s did not send block %d: %s", peer.name, height, error)
            except (DecodeError, HistoryMismatchError) as error:
                self._network.drop(peer.name, f"sent an invalid historical block: {error}")
            else:
                self._blocks[height] = past
                if len(self._blocks) > BLOCKS_KEPT_MAX:
                    self._blocks.popitem(last=False)
                return past
        return None


# --- Pruning ----------------------------------------------------------------------------------------------------------


class HistoryPruner:
    """Removes old blocks that enough other members keep, if the node's settings limit its history.

    The state, the newest blocks and the chain of epochs stay. Removed blocks can be fetched again from other members,
    as after a snapshot.
    """

    def __init__(self, chain: Blockchain, network: PeerMessaging, backfill: HistoryBackfill, history_days: int) -> None:
        """Keep blocks for ``history_days`` days. 0 keeps all."""
        self._chain = chain
        self._network = network
        self._backfill = backfill
        self.history_days = history_days

    def wanted_from(self) -> int:
        """Return the lowest height to keep.

        The newest block that is too old stays: it marks that the blocks below it need not be fetched.
        """
        ledger = self._chain.ledger
        if not self.history_days:
            return ledger.history_from
        heights = range(ledger.history_from, ledger.head.height)
        oldest_ms = ledger.head.header.time_ms - self.history_days * DAY_MS
        too_old = bisect_left(heights, oldest_ms, key=lambda height: ledger.header(height).time_ms)
        return ledger.history_from + max(0, too_old - 1)

    @property
    def must_wait(self) -> bool:
        """Whether older blocks may still arrive. ``find_copies`` would not cover them."""
        return self._backfill.is_running

    @property
    def copies_needed(self) -> int:
        """How many other members must have a block: one more than may be dishonest."""
        return faults_tolerated(len(self._chain.ledger.validators.validators)) + 1

    async def find_copies(self) -> list[str]:
        """Return the validators that have proven that they have all blocks that would be removed."""
        ledger = self._chain.ledger
        lowest = ledger.history_from
        validators = ledger.validators.validators
        link = ledger.header(lowest).digest(), ledger.result(lowest).digest()
        holders = []
        for peer in self._network.statuses():
            if peer.connected and peer.name in {validator.name for validator in validators}:
                try:
                    # A member that has a block also has all blocks above it.
                    await _request_block(self._network, peer.name, lowest, link, ledger.epochs, REQUEST_TIMEOUT_S)
                    holders.append(peer.name)
                except (PeerRequestError, DecodeError, HistoryMismatchError):
                    continue
        return holders

    def run(self, progress: Callable[[int, int], None]) -> int:
        """Remove the blocks below ``wanted_from``, and return how many. Call this in a thread of its own."""
        assert not self.must_wait, "only one task moves the lowest block"
        ledger = self._chain.ledger
        first = ledger.history_from
        last = self.wanted_from()
        while ledger.history_from < last:
            height = ledger.history_from
            transactions = [decode_transaction(envelope) for envelope in ledger.block(height).envelopes]
            outcomes = [OUTCOME.decode(outcome) for outcome in ledger.outcomes(height)]
            prune_lowest_block(ledger, transactions, trail_index_entries(transactions, outcomes))
            progress(height + 1 - first, last - first)
        for area in (HEADER, RESULT, CERTIFICATE, BODY, OUTCOMES):
            ledger.database.compact(area, height_key(last))
        return last - first
