"""After its start, a node compares the whole state with the certified root."""

from contextlib import closing
from pathlib import Path

import pytest
import trio

from caretrace.protocol.members import Upgrade
from node.runtime.ledger import open_ledger
from node.runtime.ledger_upkeep import precompute_tree_upgrade_hashes, verify_remaining_state_entries
from storage.database import STATE, Database, DatabaseCorruptError
from storage.state import State
from storage.tree_files import BucketHashFile
from testnet.aging import add_expired_permits
from tests.support.governance_ledger import Council
from tests.support.small_ledger import make_genesis

GENESIS = make_genesis()


async def test_the_check_ends_when_every_entry_was_compared(tmp_path: Path) -> None:
    open_ledger(tmp_path, GENESIS).close()

    with closing(open_ledger(tmp_path, GENESIS)) as ledger:
        at_first = ledger.state.unchecked_share
        await verify_remaining_state_entries(ledger.state)
        in_the_end = ledger.state.unchecked_share

    assert (at_first, in_the_end) == (1, 0)


async def test_a_larger_state_takes_more_minutes_and_not_more_of_each(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    monkeypatch.setattr("node.runtime.ledger_upkeep.CHECKED_ENTRIES_PER_MINUTE", 1000)
    with closing(open_ledger(tmp_path, GENESIS)) as ledger:
        add_expired_permits(ledger, 4, 3500)
        state = State.resume(ledger.database, 4, BucketHashFile(ledger.database.path), ledger.state.root)

        await verify_remaining_state_entries(state)

    assert (autojump_clock.current_time() // 60, state.unchecked_share) == (3, 0)


async def test_the_check_finds_an_entry_that_nobody_has_used(tmp_path: Path) -> None:
    open_ledger(tmp_path, GENESIS).close()
    with closing(Database.open(tmp_path / "ledger")) as database:
        batch = database.batch()
        batch.put(STATE + b"\xff" * 32, b"added")
        database.write(batch)

    with closing(open_ledger(tmp_path, GENESIS)) as ledger, pytest.raises(DatabaseCorruptError, match="state: "):
        await verify_remaining_state_entries(ledger.state)


async def test_a_node_prepares_version_3_once_it_is_accepted_and_stops_when_it_has_begun(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("node.runtime.ledger_upkeep._POLL_EVERY_S", 0)
    caplog.set_level("INFO", "caretrace.state")
    council = Council(path=tmp_path / "ledger", version=2)
    state = council.ledger.state
    upgrade = Upgrade(3, (council.time_ms // 60_000 + 2) * 60_000)

    with closing(council.ledger):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(precompute_tree_upgrade_hashes, state)
            council.decide(upgrade.proposed_by("north"), "north", "south", "east")
            while not caplog.records:
                await trio.lowlevel.checkpoint()
            left_over = list(state.split_ahead())
            council.time_ms = upgrade.at_ms
            council.add_record("laboratory")

    assert left_over == []
    assert state.splits
