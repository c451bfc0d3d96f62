"""The inner nodes of the state tree are stored, so a lookup reads one bucket. No stored node is trusted."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from caretrace.merkle.state_tree import BUCKET_ENTRIES_MAX
from caretrace.protocol.receipt import verify_state_proof
from storage.state import State
from storage.tree_files import HASHES_FILE, JOURNAL_FILE, NODES_FILE, BucketHashFile, InnerNodeFile
from tests.support.counting_database import CountingDatabase, write

# Two levels of inner nodes at a genesis depth of 1.
ENTRIES = {b"%d" % number: b"value" for number in range(6000)}
CHANGES = {b"%d" % number: b"new" if number % 3 else None for number in range(5960, 6040)}


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, bytes]:
    with closing(CountingDatabase.open(tmp_path_factory.mktemp("built") / "ledger", create=True)) as database:
        state = State(database, 1, 3)
        state.keep_hashes(BucketHashFile(database.path))
        write(database, state, ENTRIES)
    return database.path, state.root


@pytest.fixture
def database(built: tuple[Path, bytes], tmp_path: Path) -> Iterator[CountingDatabase]:
    with closing(CountingDatabase.open(shutil.copytree(built[0], tmp_path / "ledger"))) as database:
        yield database


@pytest.fixture
def state(built: tuple[Path, bytes], database: CountingDatabase) -> State:
    return restart(database, built[1])


def restart(database: CountingDatabase, root: bytes) -> State:
    state = State.resume(database, 1, BucketHashFile(database.path), root, 3)
    assert state is not None
    return state


def most_read_by_a_lookup(database: CountingDatabase, state: State, expected: dict) -> int:
    most = 0
    for key in CHANGES:
        database.read_count = 0
        assert state.get(key) == expected.get(key)
        most = max(most, database.read_count)
        verify_state_proof(state.prove(key), key, expected.get(key), state.root)
    return most


def test_a_start_reads_no_entry_and_a_lookup_or_a_write_one_bucket(database: CountingDatabase, state: State) -> None:
    assert database.read_count == 0
    state.prepare({b"1": b"other"})
    assert database.read_count <= BUCKET_ENTRIES_MAX
    assert most_read_by_a_lookup(database, state, ENTRIES) <= BUCKET_ENTRIES_MAX


@pytest.mark.parametrize("is_written", [False, True])
def test_a_kill_during_a_commit_loses_no_node(database: CountingDatabase, state: State, is_written: bool) -> None:
    prepared = state.prepare(CHANGES)
    batch = database.batch()
    state.stage(prepared, batch)
    if is_written:
        database.write(batch)

    root, expected = (prepared.root, ENTRIES | CHANGES) if is_written else (state.root, ENTRIES)

    assert most_read_by_a_lookup(database, restart(database, root), expected) <= BUCKET_ENTRIES_MAX


@pytest.mark.parametrize("fault", ["missing", "outdated", "damaged"])
@pytest.mark.parametrize("mended_by", ["lookups", "check"])
def test_wrong_nodes_are_never_used_and_are_stored_again(
    database: CountingDatabase, state: State, fault: str, mended_by: str
) -> None:
    """A home of an older release has no nodes, and they are outdated once such a release has run in between."""
    file = database.path / NODES_FILE
    expected = ENTRIES | CHANGES
    before = file.read_bytes()
    write(database, state, CHANGES)
    (database.path / JOURNAL_FILE).write_bytes(Random(0).randbytes(1000))
    file.unlink()
    if fault != "missing":
        file.write_bytes(before if fault == "outdated" else Random(0).randbytes(len(before) - 7))
    state = restart(database, state.root)

    if mended_by == "lookups":
        assert most_read_by_a_lookup(database, state, expected) > BUCKET_ENTRIES_MAX
    else:
        assert not any(list(state.check()))

    assert most_read_by_a_lookup(database, restart(database, state.root), expected) <= BUCKET_ENTRIES_MAX


def test_the_check_of_a_stored_tree_counts_its_entries_and_writes_nothing(
    state: State, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "pwrite", lambda *_: pytest.fail("a node was written"))

    assert sum(state.check()) == len(ENTRIES)


@pytest.mark.parametrize("failing", ["open", "pread", "pwrite", "fsync"])
def test_the_state_works_while_its_files_fail(
    database: CountingDatabase, state: State, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError("No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, failing, fail)
        write(database, state, CHANGES)
    state.close()
    write(database, state, dict.fromkeys(CHANGES, b"again"))

    assert restart(database, state.root).root == State.load(database, 1, 3).root


def test_a_large_state_syncs_its_hashes_before_each_block(
    database: CountingDatabase, state: State, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor)))

    state.stage(state.prepare(CHANGES), database.batch())

    assert synced == [(database.path / HASHES_FILE).stat()]


def test_a_level_is_stored_only_once_the_state_fills_it(tmp_path: Path) -> None:
    node = bytes(513)
    deep = dict.fromkeys((16**6, 16**63), bytes(513))

    assert not InnerNodeFile(tmp_path, 4, lambda: 1000).write({16**4: node} | deep)
    assert list(tmp_path.iterdir()) == []
    assert InnerNodeFile(tmp_path, 4, lambda: 10**6).write({16**4: node} | deep)
    assert (tmp_path / NODES_FILE).stat().st_size == 512


def test_the_cache_is_bounded(database: CountingDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.subtrees.CACHE_BYTES_MAX", 20_000)

    assert 0 < sum(map(len, State.load(database, 1, 3)._subtrees._cache.values())) < 20_000


def test_verifying_a_running_ledger_caches_and_stores_nothing(database: CountingDatabase, state: State) -> None:
    (database.path / NODES_FILE).unlink()

    verified = State.load(database.snapshot(), 1, 3)

    assert (verified.root, verified._subtrees._cache) == (state.root, {})
    assert not (database.path / NODES_FILE).exists()
