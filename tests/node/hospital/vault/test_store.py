"""The custody store under erasures, kills, full disks, and files that do not belong together."""

import errno
import random
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from node.hospital.vault import store as store_module
from node.hospital.vault.errors import RowDamagedError, StoreMismatchError, VaultError, VaultUnreachableError
from node.hospital.vault.rows import RowKeyFile, shared_lock
from node.hospital.vault.store import CustodyStore, ErasableRows, RowsRead
from tests.support.crash_points import killed_at_step
from tests.support.full_disk import files_no_larger_than, refusing_writes
from tests.support.store_damage import damage_row, files_with, key_of, store_in


@pytest.fixture
def store(tmp_path: Path) -> Iterator[CustodyStore]:
    with closing(store_in(tmp_path / "home")) as opened:
        yield opened


def name(number: int) -> str:
    return f"test-{number:08x}"


def test_rows_of_a_kind_are_written_replaced_listed_and_erased(store: CustodyStore) -> None:
    mail = ErasableRows(store, "mail")
    boxes = ErasableRows(store, "box")
    for key, content in ((b"pia", b"old"), (b"pia", b"new"), (b"ben", b"his")):
        mail.put(key, content)
    boxes.put(b"pia", b"box")

    mail.erase(b"ben", b"nobody")

    assert (dict(mail.items()), dict(boxes.items())) == ({b"pia": b"new"}, {b"pia": b"box"})
    assert (mail.get(b"pia"), mail.get(b"ben")) == (b"new", None)


def test_a_thread_that_reads_each_row_once_sees_its_own_writes(store: CustodyStore) -> None:
    with store.cached_reads():
        assert store.get(name(0)) is None

        store.add({name(0): b"new"})

        assert store.get(name(0)) == b"new"


def test_a_cached_lookup_is_repeated_only_for_a_watch_a_transaction_or_a_write(store: CustodyStore) -> None:
    mail = ErasableRows(store, "mail")
    read = Mock(wraps=mail.get)
    with store.cached_reads():
        assert [store.look_up_once(read, b"pia") for _ in range(2)] == [None, None]
        read.assert_called_once()
        with store.watching() as watches:
            store.look_up_once(read, b"pia")

        with store.transaction():
            mail.put(b"pia", b"new")
            assert store.look_up_once(read, b"pia") == b"new"

        assert store.look_up_once(read, b"pia") == b"new"
        assert [watch.has_changed for watch in watches] == [True]


@pytest.mark.parametrize(
    ("write", "has_changed"),
    [
        (lambda store: store.change({name(0): b"new"}), True),
        (lambda store: store.erase(name(0)), True),
        (lambda store: store.add({name(1): b"was missing"}), True),
        (lambda store: store.change({name(2): b"another"}), False),
        (lambda store: store.erase(name(2)), False),
        (lambda store: store.set_metadata("cursor", 1), False),
    ],
)
def test_a_request_learns_only_of_writes_to_the_rows_that_it_has_read(
    store: CustodyStore, write: Callable[[CustodyStore], None], *, has_changed: bool
) -> None:
    store.add({name(0): b"old", name(2): b"old"})
    by_name = RowsRead()
    by_list = RowsRead()
    with store.noting_reads(by_name):
        assert (store.get(name(0)), store.get(name(1))) == (b"old", None)
    with store.noting_reads(by_list):
        assert not [*store.items("mail")]

    write(store)

    assert (by_name.has_changed, by_list.has_changed) == (has_changed, True)


def test_nested_cached_reads_last_until_the_outer_ones_end(store: CustodyStore) -> None:
    with store.cached_reads(), ThreadPoolExecutor(1) as other:
        with store.cached_reads():
            store.get(name(0))
        other.submit(store.add, {name(0): b"new"}).result()

        assert store.get(name(0)) is None
    assert store.get(name(0)) == b"new"


def test_after_an_erasure_no_file_has_the_key_of_the_row_or_of_its_earlier_values(
    store: CustodyStore, tmp_path: Path
) -> None:
    sizes = random.Random(1)
    store.change({name(number): b"secret" * sizes.randrange(1, 400) for number in range(60)})
    earlier = key_of(store.place, name(0))
    store.change({name(0): b"secret again"})
    keys = [key_of(store.place, name(number)) for number in range(60)]

    store.erase(*map(name, range(30)))
    store.close()

    everything = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert [key in everything for key in (earlier, *keys)] == [False] * 31 + [True] * 30
    assert files_with(tmp_path, b"secret") == []


def test_writes_together_are_all_or_nothing(store: CustodyStore) -> None:
    store.change({name(1): b"before"})

    def interrupted() -> None:
        with store.transaction():
            store.change({name(2): b"new"})
            store.erase(name(1))
            assert (store.get(name(1)), store.get(name(2))) == (None, b"new")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()

    assert dict(store.items("test")) == {name(1): b"before"}


def test_a_row_is_always_found_while_it_is_replaced_and_purged(store: CustodyStore) -> None:
    store.change({name(1): b"0"})

    def replace() -> None:
        for number in range(60):
            store.change({name(1): b"%d" % number})
            store.purge()

    with ThreadPoolExecutor(1) as thread:
        replacing = thread.submit(replace)
        while not replacing.done():
            assert store.get(name(1))
            assert len(dict(store.items("test"))) == 1
        replacing.result()


@pytest.mark.slow
def test_after_a_kill_at_any_step_batches_are_whole_and_nothing_confirmed_is_lost_or_back(tmp_path: Path) -> None:
    def file_and_erase(home: Path, confirm: Callable[[], None]) -> None:
        store = store_in(home)
        for batch in (0, 10):
            store.change({name(batch + number): b"content" for number in range(10)})
            confirm()
        store.erase(*map(name, range(10)))
        confirm()

    states = [[], [*range(10)], [*range(20)], [*range(10, 20)]]
    for step in range(1, 1000):
        home = tmp_path / str(step)
        confirmed = killed_at_step(step, lambda confirm, home=home: file_and_erase(home, confirm))
        with closing(store_in(home)) as store:
            assert sorted(dict(store.items("test"))) in [
                [*map(name, each)] for each in states[confirmed : confirmed + 2]
            ]
            store.purge()
            if store.get(name(10)) and not store.get(name(0)):
                assert store.place.key_file.read_bytes()[64 : 64 + 320] == bytes(320)
        if confirmed == 3:
            break
    assert 20 < step < 999


def test_a_full_disk_refuses_a_write_completely_and_reads_go_on(store: CustodyStore) -> None:
    store.change({name(0): b"kept"})

    with files_no_larger_than(200_000), pytest.raises(VaultError):
        store.change({name(number): bytes(range(256)) * 200 for number in range(20)})

    assert dict(store.items("test")) == {name(0): b"kept"}
    store.change({name(1): b"later"})
    assert store.get(name(1)) == b"later"


def test_a_committed_write_is_not_called_failed_if_the_disk_is_full_just_afterwards(
    store: CustodyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    store.change({name(0): b"first"})
    monkeypatch.setattr(RowKeyFile, "write_commit_count", full)

    store.change({name(1): b"second"})

    assert store.get(name(1)) == b"second"


def test_a_read_only_disk_is_read_and_takes_no_erasure_until_it_is_repaired(
    store: CustodyStore, tmp_path: Path
) -> None:
    store.change({name(0): b"kept"})
    store.close()

    with closing(store_in(tmp_path / "home")) as again:
        with refusing_writes(tmp_path):
            assert again.get(name(0)) == b"kept"
            with pytest.raises(VaultUnreachableError):
                again.erase(name(0))
            assert again.get(name(0)) == b"kept"
        again.erase(name(0))
        assert again.get(name(0)) is None


def test_an_erasure_is_not_complete_while_a_backup_copies_the_keys(
    store: CustodyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "BACKUP_WAIT_S", 0)
    store.change({name(0): b"secret"})
    key = key_of(store.place, name(0))

    with shared_lock(store.place.key_file), pytest.raises(VaultUnreachableError, match="backup"):
        store.erase(name(0))
    store.erase(name(0))

    assert key not in store.place.key_file.read_bytes()


def test_a_damaged_row_is_an_error_and_can_be_erased(store: CustodyStore) -> None:
    store.change({name(0): b"content", name(1): b"other"})
    damage_row(store.place, name(0))

    with pytest.raises(RowDamagedError):
        store.get(name(0))
    store.erase(name(0))

    assert (store.get(name(0)), store.get(name(1))) == (None, b"other")


KEY_FILE = "datakeys/caretrace.keys"
DATABASE = "vault/store/store.db"


def homes(folder: Path) -> Path:
    """Make a home, an ``older`` copy of it, and a ``foreign`` one."""
    for home, changes in (("foreign", {name(0): b"other"}), ("home", {name(0): b"first", name(1): b"erased"})):
        with closing(store_in(folder / home)) as store:
            store.change(changes)
    shutil.copytree(folder / "home", folder / "older")
    with closing(store_in(folder / "home")) as store:
        store.erase(name(1))
    return folder / "home"


@pytest.mark.parametrize(
    ("file", "source", "words"),
    [
        (KEY_FILE, None, "key file .* is missing"),
        (KEY_FILE, "foreign", "belongs to another key file"),
        (KEY_FILE, "older", "is older than its database"),
        (DATABASE, None, "database .* is missing"),
        (DATABASE, "foreign", "belongs to another key file"),
        (DATABASE, "older", "is older than its key file"),
    ],
)
def test_files_that_do_not_belong_together_are_named_and_left_alone(
    tmp_path: Path, file: str, source: str | None, words: str
) -> None:
    home = homes(tmp_path)
    (home / file).unlink()
    if source:
        shutil.copy(tmp_path / source / file, home / file)
    before = {path: path.read_bytes() for path in home.rglob("*") if path.is_file()}

    with closing(store_in(home)) as store:
        for call in (store.check, lambda: store.get(name(0)), lambda: store.erase(name(0))):
            with pytest.raises(StoreMismatchError, match=words):
                call()

    assert {path: path.read_bytes() for path in before} == before
    assert (home / file).exists() == bool(source)


@pytest.mark.parametrize("file", [KEY_FILE, DATABASE])
def test_a_file_that_is_deleted_while_the_node_runs_is_noticed(store: CustodyStore, tmp_path: Path, file: str) -> None:
    store.change({name(0): b"content"})

    (tmp_path / "home" / file).unlink()

    with pytest.raises(StoreMismatchError, match="is missing"):
        store.change({name(1): b"would be lost"})


@pytest.mark.parametrize("is_older", [False, True])
def test_a_lost_database_is_mended_from_copies_and_erased_rows_stay_erased(tmp_path: Path, is_older: bool) -> None:
    home = homes(tmp_path)
    (home / DATABASE).unlink()
    if is_older:
        shutil.copy(tmp_path / "older" / DATABASE, home / DATABASE)

    def rows(copy: str) -> list[tuple[int, bytes]]:
        with closing(sqlite3.connect(tmp_path / copy / DATABASE)) as database:
            return database.execute("SELECT slot, sealed FROM items").fetchall()

    with closing(store_in(home)) as store:
        with pytest.raises(StoreMismatchError):
            store.restore_rows(rows("foreign"))
        store.restore_rows(rows("older"))

        assert dict(store.rows(strict=True)) == {name(0): b"first"}


def test_a_store_of_a_newer_release_is_refused_by_name(tmp_path: Path) -> None:
    home = homes(tmp_path)
    with closing(sqlite3.connect(home / DATABASE)) as database:
        database.execute("PRAGMA user_version = 99")

    with closing(store_in(home)) as store, pytest.raises(VaultUnreachableError, match="newer release"):
        store.get(name(0))


def test_a_key_file_that_is_overwritten_while_in_use_is_found_before_the_next_start(tmp_path: Path) -> None:
    home = homes(tmp_path)
    with closing(store_in(home)) as store:
        store.check()
        assert store.check_reopening()

        shutil.copyfile(tmp_path / "older" / KEY_FILE, home / KEY_FILE)

        with pytest.raises(StoreMismatchError, match="older than its database"):
            store.check_reopening()
