"""A ledger opens with the hashes that it has kept, or reads all of its state, and uses nothing unchecked."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

from storage.database import STATE, Database, DatabaseCorruptError
from storage.ledger import Ledger
from storage.snapshot import OutgoingSnapshot
from storage.state import State
from storage.tree_files import HASHES_FILE, BucketHashFile
from tests.support.chain import GENESIS_STATE, extend, make_genesis

GENESIS = make_genesis()
KEY = next(iter(GENESIS_STATE))
PART = int(sha256(KEY).hexdigest()[:3], 16)
DEPTH = 2


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("built") / "ledger"
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        extend(GENESIS, ledger, block_count=3, tx_count=2)
    return folder


@pytest.fixture
def folder(built: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(built, tmp_path / "ledger"))


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    with closing(Database.open(tmp_path / "state", create=True)) as database:
        yield database


def unchecked(folder: Path) -> float:
    """Open a ledger and use it for another block; returns how much of its state was not read before."""
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        share = ledger.state.unchecked_share
        extend(GENESIS, ledger, block_count=1, tx_count=2)
        return share


def test_a_ledger_opens_without_reading_its_state_and_checks_it_afterwards(folder: Path) -> None:
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        at_first = ledger.state.unchecked_share
        extend(GENESIS, ledger, block_count=1, tx_count=2)
        for _ in ledger.state.check():
            pass
        in_the_end = ledger.state.unchecked_share

    assert (at_first, in_the_end) == (1, 0)


def test_a_process_may_be_killed_before_or_after_it_writes_a_block(folder: Path, tmp_path: Path) -> None:
    before = Path(shutil.copytree(folder, tmp_path / "before"))
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        extend(GENESIS, ledger, block_count=1, tx_count=2)
        # The next block is noted in the file and not written yet: so the older copy finds it.
        shutil.copy(folder / HASHES_FILE, before / HASHES_FILE)

    assert unchecked(before) == 1
    assert unchecked(folder) == 1


@pytest.mark.parametrize("kept", [None, b"", bytes(100), bytes(3 << 20), b"\0\0\0\1" + b"\xff" * 36])
def test_hashes_that_are_missing_or_wrong_cost_time_and_nothing_else(folder: Path, kept: bytes | None) -> None:
    if kept is None:
        (folder / HASHES_FILE).unlink()
    else:
        (folder / HASHES_FILE).write_bytes(kept)

    assert unchecked(folder) == 0
    assert unchecked(folder) == 1


def test_hashes_cut_off_by_a_power_failure_cost_time_and_nothing_else(folder: Path) -> None:
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        at_first = (folder / HASHES_FILE).read_bytes()
        extend(GENESIS, ledger, block_count=3, tx_count=2)
    (folder / HASHES_FILE).write_bytes(at_first + bytes(10))

    assert unchecked(folder) == 0


def test_blocks_are_committed_while_the_file_cannot_be_written(folder: Path) -> None:
    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger:
        (folder / HASHES_FILE).unlink()
        (folder / HASHES_FILE).mkdir()
        extend(GENESIS, ledger, block_count=2, tx_count=2)
        (folder / HASHES_FILE).rmdir()
        extend(GENESIS, ledger, block_count=1, tx_count=2)

    assert unchecked(folder) == 1


def test_a_ledger_opens_while_the_file_cannot_be_read(folder: Path) -> None:
    (folder / HASHES_FILE).unlink()
    (folder / HASHES_FILE).mkdir()

    assert unchecked(folder) == 0


@pytest.mark.parametrize(
    "use",
    [
        lambda ledger: ledger.state.get(KEY),
        lambda ledger: ledger.state.prepare({KEY: b"next"}),
        lambda ledger: ledger.prove(KEY),
        lambda ledger: list(ledger.state.bucket_values()),
        lambda ledger: OutgoingSnapshot(ledger, GENESIS.body.tree_depth).part(PART),
    ],
    ids=["get", "prepare", "prove", "values", "snapshot"],
)
def test_a_changed_entry_is_never_used(folder: Path, use: Callable[[Ledger], object]) -> None:
    with closing(Database.open(folder)) as database:
        batch = database.batch()
        batch.put(STATE + sha256(KEY).digest(), b"forged")
        database.write(batch)

    with closing(Ledger.open(folder, GENESIS, GENESIS_STATE)) as ledger, pytest.raises(DatabaseCorruptError) as caught:
        use(ledger)

    assert caught.value.area == "state"


def test_the_file_stays_short_however_many_blocks_change_the_state(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.tree_files._APPENDED_BYTES_MIN", 1 << 16)
    kept = BucketHashFile(database.path)
    state = State(database, DEPTH)
    state.keep_hashes(kept)
    sizes = []
    for number in range(3000):
        prepared = state.prepare({number.to_bytes(2, "big"): b"value"})
        batch = database.batch(sync=False)
        state.stage(prepared, batch)
        database.write(batch)
        state.apply(prepared)
        sizes.append((database.path / HASHES_FILE).stat().st_size)

    assert max(sizes) < 100_000
    assert State.resume(database, DEPTH, BucketHashFile(database.path), state.root) is not None
