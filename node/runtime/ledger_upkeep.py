"""Works on the ledger in the background: checks its state, keeps its index current, and prepares protocol version 3."""

import logging
import time
from collections.abc import Iterator
from itertools import accumulate, takewhile

import trio

from caretrace.merkle.state_tree import SPLITS_SINCE
from node.ledger.contracts.protocol import scheduled_upgrade
from node.ledger.views.index import LedgerIndex
from storage.ledger import Ledger
from storage.state import State

log = logging.getLogger("caretrace.state")

CHECKED_ENTRIES_PER_MINUTE = 50_000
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
        upgrade = scheduled_upgrade(state)
        now_s = time.time()
        if upgrade and upgrade.version == SPLITS_SINCE and now_s - last_s >= upgrade.at_ms / 1000 - now_s:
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
