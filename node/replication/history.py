"""Manages old blocks: fetches those below a snapshot, fetches single ones for readers, and prunes them.

``node.replication.snapshot`` serves these blocks to other members.
"""

import logging
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable

import trio

from node.execution.transition import trail_of
from node.network.peers import Carrier, RequestError
from node.replication.chain import Chain
from node.replication.wire import HISTORY, HISTORY_SERVICE, HistoryRequest
from storage.blocks import Receipts, height_key
from storage.database import BODY, CERTIFICATE, HEADER, OUTCOMES, RESULT
from storage.schema.block import OUTCOME, faults_tolerated
from storage.schema.codec import DecodeError, encode
from storage.schema.epochs import Epochs
from storage.schema.transaction import decode_transaction
from storage.snapshot import Checked, HistoryMismatchError, add_below, check_past_block, drop_lowest

log = logging.getLogger("caretrace.history")


REQUEST_TIMEOUT_S = 20.0
# Spend at most a quarter of the time on history that nobody has requested.
REST_PER_WORK = 3.0
REST_S_MIN = 0.02
NOBODY_HAS_IT_S = 5.0
HASTE_S = 10.0
DAY_MS = 24 * 3600 * 1000
LOG_EVERY_BLOCKS = 1000


class History:
    """Fetches the blocks below this node's lowest one, from the newest downwards. Each is proven by the one above it.

    It works slowly, so that consensus never waits for it. It hurries for a while after somebody requests a missing
    block.
    """

    def __init__(self, chain: Chain, network: Carrier, on_whole: Callable[[], None], history_days: int) -> None:
        """Fetch over ``network``. ``on_whole`` is called once the history is complete, even if it was from the start.

        The history is complete if it has all blocks of the last ``history_days`` days. 0 means all blocks.
        """
        self._chain = chain
        self._network = network
        self._on_whole = on_whole
        self._history_days = history_days
        self._hasty_until = 0.0

    async def run(self) -> None:
        """Fetch until the history is complete."""
        ledger = self._chain.ledger
        if not self._is_whole():
            log.info("history from block %d on is here; what is below is fetched", ledger.history_from)
        while not self._is_whole():
            gained = False
            for peer in self._network.statuses():
                if peer.connected and not self._is_whole():
                    gained |= await self._fetch_from(peer.name)
            if not gained:
                await trio.sleep(NOBODY_HAS_IT_S)
        self._on_whole()

    def _is_whole(self) -> bool:
        ledger = self._chain.ledger
        if ledger.history_from == 1 or not self._history_days or ledger.history_from > ledger.head.height:
            return ledger.history_from == 1
        return ledger.header(ledger.history_from).time_ms < ledger.head.header.time_ms - self._history_days * DAY_MS

    async def _fetch_from(self, peer: str) -> bool:
        """Store the blocks of one peer's answer. Return whether it had any."""
        ledger, before = self._chain.ledger, self._chain.ledger.history_from
        began = trio.current_time()
        try:
            request = encode(HistoryRequest(before - 1))
            blocks = HISTORY.decode(await self._network.request(peer, HISTORY_SERVICE, request, REQUEST_TIMEOUT_S))
            for block in blocks:
                if not self._is_whole():
                    self._take(block)
                    await trio.lowlevel.checkpoint()
        except RequestError as error:
            log.debug("%s does not give history: %s", peer, error)
        except (DecodeError, HistoryMismatchError) as error:
            self._network.drop(peer, f"gave a wrong block of the past: {error}")
        if ledger.history_from < before:
            await self._rest(trio.current_time() - began)
        return ledger.history_from < before

    def _take(self, data: bytes) -> None:
        ledger = self._chain.ledger
        past = check_past_block(data, ledger.link_below, ledger.epochs)
        ids = [transaction.id for transaction in past.transactions]
        add_below(ledger, past.block, ids, trail_of(past.transactions, past.outcomes))
        height = past.block.header.height
        if height % LOG_EVERY_BLOCKS == 0 or height == 1:
            log.info("history from block %d on is here", height)

    async def _rest(self, worked_s: float) -> None:
        ledger, now = self._chain.ledger, trio.current_time()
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
    network: Carrier, peer: str, height: int, link: tuple[bytes, bytes] | None, epochs: Epochs, timeout_s: float
) -> Checked:
    """Request one past block from a member, and check it as ``check_past_block`` does.

    Raises:
        RequestError: the member does not send it.
        DecodeError, HistoryMismatchError: the member sent something else.
    """
    answer = HISTORY.decode(await network.request(peer, HISTORY_SERVICE, encode(HistoryRequest(height)), timeout_s))
    past = check_past_block(answer[0], link, epochs) if answer else None
    if past is None or past.block.header.height != height:
        raise HistoryMismatchError("it is not the block of that height")
    return past


class PastBlocks:
    """Finds transactions in blocks of other members, and keeps their receipts for a while.

    A node lacks old blocks if it removed them (``Pruning``), or while it fetches its history. The ledger's state names
    what an old block created, such as a record, but only the block has the transaction.
    """

    def __init__(self, chain: Chain, network: Carrier) -> None:
        """Fetch over ``network``."""
        self._chain = chain
        self._network = network
        self._blocks: OrderedDict[int, Checked] = OrderedDict()
        self._proofs = Receipts(lambda height: self._blocks[height].block)
        self._receipts: OrderedDict[bytes, bytes] = OrderedDict()

    async def creator(self, thing: bytes, height: int) -> bytes | None:
        """Return the transaction that created something at a height, or None if no connected member gives its block."""
        past = self._blocks.get(height) or await self._fetch(height)
        if past is None:
            return None
        index = next(index for subject, index in trail_of(past.transactions, past.outcomes) if subject == thing)
        tx_id = past.outcomes[index].id
        self._receipts[tx_id] = self._proofs.receipt(tx_id, height, index)
        if len(self._receipts) > RECEIPTS_KEPT_MAX:
            self._receipts.popitem(last=False)
        return tx_id

    def receipt(self, tx_id: bytes) -> bytes | None:
        """Return the receipt of a transaction that ``creator`` has found lately."""
        return self._receipts.get(tx_id)

    async def _fetch(self, height: int) -> Checked | None:
        for peer in self._network.statuses():
            if not peer.connected:
                continue
            try:
                epochs = self._chain.ledger.epochs
                past = await _request_block(self._network, peer.name, height, None, epochs, READER_TIMEOUT_S)
            except RequestError as error:
                log.debug("%s does not give block %d: %s", peer.name, height, error)
            except (DecodeError, HistoryMismatchError) as error:
                self._network.drop(peer.name, f"gave a wrong block of the past: {error}")
            else:
                self._blocks[height] = past
                if len(self._blocks) > BLOCKS_KEPT_MAX:
                    self._blocks.popitem(last=False)
                return past
        return None


# --- Pruning ----------------------------------------------------------------------------------------------------------


class Pruning:
    """Removes old blocks that enough other members keep, if the node's settings limit its history.

    The state, the newest blocks and the chain of epochs stay. Removed blocks can be fetched again from other members,
    as after a snapshot.
    """

    def __init__(self, chain: Chain, network: Carrier, history_days: int) -> None:
        """Keep blocks for ``history_days`` days. 0 keeps all."""
        self._chain = chain
        self._network = network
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
    def copies_needed(self) -> int:
        """How many other members must have a block: one more than may be dishonest."""
        return faults_tolerated(len(self._chain.ledger.validators.validators)) + 1

    async def find_copies(self) -> list[str]:
        """Return the validators that have proven that they have all blocks that would be removed."""
        ledger = self._chain.ledger
        lowest, validators = ledger.history_from, ledger.validators.validators
        link = ledger.header(lowest).digest(), ledger.result(lowest).digest()
        holders = []
        for peer in self._network.statuses():
            if peer.connected and peer.name in {validator.name for validator in validators}:
                try:
                    # A member that has a block also has all blocks above it.
                    await _request_block(self._network, peer.name, lowest, link, ledger.epochs, REQUEST_TIMEOUT_S)
                    holders.append(peer.name)
                except (RequestError, DecodeError, HistoryMismatchError):
                    continue
        return holders

    def run(self, progress: Callable[[int, int], None]) -> int:
        """Remove the blocks below ``wanted_from``, and return how many. Call this in a thread of its own."""
        ledger = self._chain.ledger
        first, last = ledger.history_from, self.wanted_from()
        while ledger.history_from < last:
            height = ledger.history_from
            transactions = [decode_transaction(envelope) for envelope in ledger.block(height).envelopes]
            outcomes = [OUTCOME.decode(outcome) for outcome in ledger.outcomes(height)]
            drop_lowest(ledger, transactions, trail_of(transactions, outcomes))
            progress(height + 1 - first, last - first)
        for area in (HEADER, RESULT, CERTIFICATE, BODY, OUTCOMES):
            ledger.database.compact(area, height_key(last))
        return last - first
