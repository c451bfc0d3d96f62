"""Many patients and months in the access log make no request wait longer, and no start read more."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from unittest.mock import patch

import pytest

from node.hospital.access_log import checkpoints, daily_tree
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import NEWEST_DEPTH, build_checkpoint_tree
from node.hospital.access_log.store import AccessLogStorageError
from tests.support.fixtures.checkpoints_and_proofs_fixtures import Logged
from tests.support.memory import peak_bytes


@pytest.fixture
def logged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Logged]:
    monkeypatch.setattr(checkpoints, "LEAVES_PER_TURN", 10)
    monkeypatch.setattr(daily_tree, "LEAVES_PER_RUN", 70)
    made = Logged(tmp_path)
    made.look()
    with closing(made.chain):
        yield made


async def add_patients(logged: Logged, count: int) -> None:
    for number in range(count):
        logged.look(patient=f"urn:north|{number + 1}")
    await logged.seal(24)


@contextmanager
def counting_steps(log: AccessLog) -> Iterator[list[int]]:
    """Count SQLite's steps in the patient database, for each time that the log is locked."""
    steps = list[int]()
    using = log._using
    people = log._files.people

    def count() -> None:
        steps[-1] += 1

    people.set_progress_handler(count, 1)
    with patch.object(log, "_using", lambda: steps.append(0) or using()):
        yield steps
    people.set_progress_handler(None, 0)


async def test_ten_times_the_patients_lock_the_log_no_longer_for_the_daily_tree_or_its_first_proof(
    logged: Logged,
) -> None:
    longest_turns = []
    proofs = []
    for count in (20, 200):
        await add_patients(logged, count)
        with counting_steps(logged.north.access_log) as steps:
            await logged.seal(24)
        longest_turns.append(max(steps))
        logged.restart()
        with counting_steps(logged.north.access_log) as steps:
            logged.pages()
        proofs.append(sum(steps))

    assert longest_turns[1] <= 1.5 * longest_turns[0]
    assert proofs[1] <= 1.5 * proofs[0]
    assert logged.sealed() == {0: ["nurse"]}


def test_sorting_ten_times_the_leaves_takes_no_more_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daily_tree, "LEAVES_PER_RUN", 500)

    def sort(count: int) -> None:
        leaves = ((sha256(b"%d" % number).digest(), bytes(32), number, 0) for number in range(count))
        assert sum(1 for _ in daily_tree.sort_leaves(leaves, tmp_path)) == count

    assert peak_bytes(lambda: sort(5000)) <= 1.5 * peak_bytes(lambda: sort(500))


async def test_an_interrupted_daily_tree_is_built_again_with_the_specified_root(logged: Logged) -> None:
    await add_patients(logged, 150)

    def fail_midway(leaves: Iterator[object]) -> None:
        next(leaves)
        raise OSError("No space left on device")

    with patch.object(checkpoints, "hash_parts", fail_midway), pytest.raises(AccessLogStorageError):
        await logged.seal(24)
    logged.restart()
    assert logged.sealed() == {0: ["nurse"]}
    logged.look("porter")
    await logged.seal()

    leaves = logged.north.access_log._files.people.execute("SELECT key_hash, value_hash FROM entries").fetchall()
    assert len(leaves) == 151
    assert logged.pages()[0].closing.seal.newest_root == build_checkpoint_tree(leaves, NEWEST_DEPTH).root
    assert logged.sealed() == {0: ["nurse"], 1: ["porter"]}


@pytest.mark.parametrize("change", ["DELETE FROM notes", "UPDATE notes SET value = randomblob(34)"])
async def test_a_daily_tree_whose_upper_hashes_are_missing_or_damaged_still_proves(logged: Logged, change: str) -> None:
    await add_patients(logged, 5)
    before = logged.pages()

    with logged.north.access_log._files.people as file:
        assert file.execute(f"{change} WHERE name GLOB 'tree *'").rowcount == 1
    logged.restart()

    assert logged.pages() == before


async def test_a_start_opens_no_more_files_to_find_a_lost_month_among_ten_times_as_many(logged: Logged) -> None:
    opened = []
    for more_months in (2, 18):
        for _ in range(more_months):
            await logged.seal(31 * 24)
        for _ in range(2):
            logged.restart()
            with patch.object(sqlite3, "connect", wraps=sqlite3.connect) as connect:
                assert logged.north.access_log.missing_checkpoints() == []
        opened.append(connect.call_count)

    assert opened[1] == opened[0]


async def test_a_month_that_was_complete_is_found_when_it_is_an_old_copy_or_missing(logged: Logged) -> None:
    await logged.seal()
    (old_copy,) = logged.back_up().glob("2*.db")
    await logged.seal()
    await logged.seal(31 * 24)
    month = logged.north.folder / "own_log" / old_copy.name
    found = []

    for change in (lambda: None, lambda: shutil.copy2(old_copy, month), month.unlink):
        logged.restart()
        change()
        found += [logged.north.access_log.missing_checkpoints() for _ in range(2)]

    assert found == [[], [], [1], [1], [0, 1], [0, 1]]


async def test_an_hourly_checkpoint_opens_no_more_files_among_ten_times_the_months(logged: Logged) -> None:
    opened = []
    for more_months in (2, 18):
        for _ in range(more_months):
            logged.look()
            await logged.seal(31 * 24)
        for _ in range(2):
            logged.restart()
            with patch.object(sqlite3, "connect", wraps=sqlite3.connect) as connect:
                logged.look()
                await logged.seal()
        opened.append(connect.call_count)

    assert opened[1] == opened[0]


async def test_an_entry_that_a_wrong_clock_puts_into_a_settled_month_gets_a_checkpoint(logged: Logged) -> None:
    then_ms = logged.chain.time_ms
    for hours in (1, 31 * 24, 1):
        logged.restart()
        await logged.seal(hours)

    with patch.object(logged.chain, "time_ms", then_ms):
        logged.look("porter")
    logged.restart()
    await logged.seal()

    assert logged.sealed() == {0: ["nurse"], 3: ["porter"]}


@pytest.mark.parametrize("has_new_patient", [False, True])
async def test_a_backup_that_overlaps_the_daily_checkpoint_proves_after_its_restore(
    logged: Logged, has_new_patient: bool
) -> None:
    await add_patients(logged, 3)
    logged.look("porter")
    backup = logged.back_up()
    if has_new_patient:
        logged.look(patient="urn:north|new")
    await logged.seal(24)
    logged.north.access_log.forget(["urn:north|new"])  # The backup's store lacks this patient.
    logged.restart()
    for month in (logged.north.folder / "own_log").glob("2*.db"):
        shutil.copy(month, backup)

    logged.restart(backup)
    closings = []
    for hours in (0, 1):
        await logged.seal(hours)
        assert logged.sealed() == {0: ["nurse"], 1: ["porter"]}
        closings.append(logged.pages()[0].closing.seal.number)

    assert closings == ([0, 2] if has_new_patient else [1, 1])
