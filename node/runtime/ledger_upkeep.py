"""Works on the ledger in the background: checks its state and blocks, updates its index, and prepares version 3."""

import logging
import secrets
import time
from collections.abc import Callable, Iterator
from itertools import accumulate, chain, takewhile

import trio

from caretrace.merkle.state_tree import SPLITS_SINCE
from node.ledger.contracts.protocol import coming_upgrade
from node.ledger.views.index import LedgerIndex
from storage.database import DatabaseCorruptError, HistoryIncompleteError
from storage.ledger import Ledger
from storage.snapshot import HistoryMismatchError, verify_backfill_block
from storage.state import State

log = logging.getLogger("caretrace.state")

CHECKED_ENTRIES_PER_MINUTE = 50_000
CHECKED_BLOCK_BYTES_PER_MINUTE = 4 << 20
BLOCKS_FIRST_AFTER_S = 900
BLOCKS_AGAIN_AFTER_S = 24 * 3600
INDEX_EVERY_S = 10.0
_TURN_S = 0.005
_POLL_EVERY_S = 1.0


async def verify_remaining_state_entries(state: State) -> None:
    """Compare all entries that were not compared when the ledger was opened, at a pace that ignores their number.

    The node checks each entry before it uses it (``storage.state``). This finds damage in the entries that nobody uses,
    before another fault makes it harder to heal.

    Raises:
        DatabaseCorruptError: an entry is damaged. This ends the node, like damage that is found when it starts.
    """
    turns = state.check()
    while state.unchecked_share:
        within_minute = takewhile(lambda count: count < CHECKED_ENTRIES_PER_MINUTE, accumulate(turns))
        await _take_turns(within_minute)
        if state.unchecked_share:
            await trio.sleep(60)


async def verify_old_blocks(ledger: Ledger, on_damage: Callable[[DatabaseCorruptError], None]) -> None:
    """Compare every stored block with its certificate, again and again, at a pace that ignores their number.

    Other members prune because this node has these blocks, and nobody may read them for years.
    """
    await trio.sleep(BLOCKS_FIRST_AFTER_S)
    while True:
        try:
            await _verify_each_block(ledger)
        except DatabaseCorruptError as damage:
            on_damage(damage)
        await trio.sleep(BLOCKS_AGAIN_AFTER_S)


async def _verify_each_block(ledger: Ledger) -> None:
    heights = range(ledger.history_from, ledger.head.height + 1)
    # A pass can take weeks. From a random block on, a node that restarts more often still reaches all of them.
    first = secrets.randbelow(len(heights) + 1)
    size_bytes = 0
    for height in chain(heights[first:], heights[:first]):
        size_bytes += await trio.to_thread.run_sync(_verify_block, ledger, height)
        if size_bytes >= CHECKED_BLOCK_BYTES_PER_MINUTE / 60:
            await trio.sleep(60 * size_bytes / CHECKED_BLOCK_BYTES_PER_MINUTE)
            size_bytes = 0


def _verify_block(ledger: Ledger, height: int) -> int:
    """Verify a block as a member would that fetches it. Return its size, or 0 if it was pruned meanwhile."""
    try:
        encoded = ledger.encoded_whole_block(height)
        if verify_backfill_block(encoded, None, ledger.epochs).block.header.height != height:
            raise HistoryMismatchError("it is the block of another height")
    except HistoryIncompleteError:
        return 0
    except HistoryMismatchError as error:
        raise DatabaseCorruptError("content", str(error), height) from None
    return len(encoded)


async def keep_index_current(ledger: Ledger) -> None:
    """Index new blocks until cancelled, so that a request has only the last few to add."""
    while True:
        await _take_turns(LedgerIndex(ledger).update())
        await trio.sleep(INDEX_EVERY_S)


async def precompute_tree_upgrade_hashes(state: State) -> None:
    """Compute the hashes of protocol version 3 once the members have accepted it, so that its first block is quick.

    Blocks keep changing buckets. So this repeats for the changed ones whenever half of the remaining time has passed.

    Raises:
        DatabaseCorruptError: an entry is damaged.
    """
    last_s = 0.0
    while not state.splits:
        upgrade = coming_upgrade(state)
        now_s = time.time()
        # The next round is due halfway between the last one and the upgrade.
        if upgrade and upgrade.version >= SPLITS_SINCE and now_s - last_s >= upgrade.at_ms / 1000 - now_s:
            await _take_turns(state.split_ahead())
            if not last_s:
                log.info("the state is prepared for protocol version %d", SPLITS_SINCE)
            last_s = now_s
        await trio.sleep(_POLL_EVERY_S)


async def _take_turns(turns: Iterator[object]) -> None:
    """Finish a long job in a thread. Use at most half of one core for it."""
    since = time.monotonic()
    while await trio.to_thread.run_sync(_take_turn, turns):
        await trio.sleep(time.monotonic() - since)
        since = time.monotonic()


def _take_turn(turns: Iterator[object]) -> bool:
    """Work for a moment. Return whether the job may have more turns."""
    until = time.monotonic() + _TURN_S
    return any(time.monotonic() > until for _ in turns)
