"""States that arrive: a chain to take them from, and the taking, as tests of snapshots and of what follows need it."""

from contextlib import closing
from pathlib import Path

from caretrace.protocol.block import OUTCOME
from caretrace.protocol.transaction import decode_transaction
from node.ledger.contracts.members import genesis_state
from node.ledger.execution.transition import trail_index_entries
from storage.files import incoming_snapshot_folder
from storage.ledger import Ledger
from storage.snapshot import (
    IncomingSnapshot,
    OutgoingSnapshot,
    VerifiedBackfillBlock,
    backfill_block,
    prune_lowest_block,
    verify_backfill_block,
)
from tests.support.persistent_ledger import KeptLedger
from tests.support.story import World

NODE_KEY = bytes(range(32))


def kept(world: World) -> Ledger:
    assert isinstance(world.ledger, KeptLedger)
    return world.ledger.ledger


def depth_of(world: World) -> int:
    return world.genesis.body.tree_depth


def held(world: World) -> OutgoingSnapshot:
    return OutgoingSnapshot(kept(world), depth_of(world))


def arrive(world: World, target: Path, snapshot: OutgoingSnapshot, parts_max: int = 4096) -> bool:
    """Take as many parts as may be, and with the last one all else; tells whether it has become a ledger."""
    target.parent.mkdir(exist_ok=True)
    with closing(IncomingSnapshot.open(incoming_snapshot_folder(target), depth_of(world))) as arriving:
        arriving.begin(snapshot.foundation)
        for part in arriving.missing[:parts_max]:
            arriving.add_chunks({part: snapshot.part(part)})
        if arriving.missing:
            return False
        arriving.add_seen(list(snapshot.seen_after(*arriving.last_seen)))
        arriving.finish(world.genesis, genesis_state(world.genesis), NODE_KEY)
    return True


def opened(world: World, target: Path) -> Ledger:
    return Ledger.open(target, world.genesis, genesis_state(world.genesis))


def on(world: World, ledger: Ledger) -> KeptLedger:
    """A ledger that is open, to append blocks to."""
    copy = KeptLedger.__new__(KeptLedger)
    copy.genesis = world.genesis
    copy.ledger = ledger
    return copy


def take_one_below(world: World, ledger: Ledger) -> VerifiedBackfillBlock:
    """Take the block below the lowest that is there from the world's own ledger."""
    past = verify_backfill_block(
        kept(world).encoded_whole_block(ledger.history_from - 1),
        ledger.link_below,
        kept(world).epochs,
    )
    ids = [transaction.id for transaction in past.transactions]
    backfill_block(ledger, past.block, ids, trail_index_entries(past.transactions, past.outcomes))
    return past


def drop(ledger: Ledger) -> None:
    """Prune the lowest stored block."""
    height = ledger.history_from
    transactions = [decode_transaction(envelope) for envelope in ledger.block(height).envelopes]
    outcomes = [OUTCOME.decode(outcome) for outcome in ledger.outcomes(height)]
    prune_lowest_block(ledger, transactions, trail_index_entries(transactions, outcomes))


def drop_old_blocks(ledger: Ledger) -> None:
    """Prune all blocks but the newest."""
    while ledger.history_from < ledger.head.height:
        drop(ledger)
