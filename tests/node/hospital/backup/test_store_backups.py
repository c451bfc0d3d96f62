"""Backups of the custody store: each row once, one moment, and keys that expire."""

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pyrage
import pytest

from node.hospital.backup import store_copy
from node.hospital.vault.errors import StoreMismatchError
from node.hospital.vault.folder import BlobFolder, PrivateFolder
from node.hospital.vault.migration import FileToRowMigration
from node.hospital.vault.vault import Vault, blob_row_name
from node.settings.home import Home
from tests.support.backup_home import Hospital
from tests.support.store_damage import damage_row, key_of, store_in

SMALL = b"\x03" * 32


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    hospital = Hospital(tmp_path)
    hospital.records.append(hospital.add(SMALL, b"a small record"))
    yield hospital
    hospital.book.close()


def restored_rows(north: Hospital, name: str, folder: Path) -> dict[str, bytes]:
    assert north.restore(name, Home(folder)).missing == {}
    with closing(store_in(folder)) as store:
        return dict(store.rows(strict=True))


def store_files(north: Hospital) -> dict[Path, int]:
    return {
        path: path.stat().st_size
        for folder in (north.backups.rows_folder, north.backups.keys_folder)
        for path in folder.iterdir()
    }


def test_only_changes_are_copied_and_an_erased_key_expires_with_its_last_set(
    north: Hospital, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_copy, "PIECE_BYTES", 1024)
    monkeypatch.setattr(store_copy, "SEGMENT_BYTES", 100_000)
    north.store.change({f"test-{number:04x}": b"old" * 300 for number in range(500)})
    key = key_of(north.store.place, SMALL.hex())
    first = north.back_up()
    before = store_files(north)
    north.store.erase(SMALL.hex(), blob_row_name(bytes.fromhex(north.records[2])))
    north.store.change({"test-0100": b"replaced", "test-ffff": b"new"})

    def has_key() -> bool:
        pieces = (pyrage.decrypt(path.read_bytes(), [north.identity]) for path in north.backups.keys_folder.iterdir())
        return any(key in piece for piece in pieces)

    second = north.back_up(day=1)
    added = sum(size for path, size in store_files(north).items() if path not in before)
    had_key = has_key()
    assert SMALL.hex() in restored_rows(north, first.name, tmp_path / "first")
    north.back_up(day=2, keep_days=1)

    assert added < sum(before.values()) / 50
    assert restored_rows(north, second.name, tmp_path / "second") == dict(north.store.rows())
    assert (had_key, has_key(), north.bad(), north.not_opening()) == (True, False, {}, {})


def test_a_backup_during_writes_and_erasures_restores_to_one_moment(north: Hospital, tmp_path: Path) -> None:
    is_done = Event()

    def write() -> None:
        for number in range(1, 1 << 30):
            with north.store.transaction():
                north.store.change({f"test-{number:08x}": b"newest", "count-00": b"%d" % number})
                north.store.erase(f"test-{number - 1:08x}")
            if is_done.is_set():
                return

    north.store.change({"test-00000000": b"newest", "count-00": b"0"})
    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(write)
        try:
            made = [north.back_up(day) for day in range(4)]
        finally:
            is_done.set()
        writing.result()

    for each in made:
        rows = restored_rows(north, each.name, tmp_path / each.name)
        assert each.damaged == {}
        assert [name for name in rows if name.startswith("test-")] == [f"test-{int(rows['count-00']):08x}"]


def test_a_home_that_was_set_back_does_not_continue_a_later_set(north: Hospital, tmp_path: Path) -> None:
    first = north.back_up()
    north.store.change({"test-01": b"lost with the disk"})
    north.back_up(day=1)
    north.store.close()
    shutil.rmtree(north.home.path)
    north.restore(first.name, north.home)
    north.store = store_in(north.home.path)
    north.store.change({"test-02": b"after the restoration"})

    rows = restored_rows(north, north.back_up(day=2).name, tmp_path / "other")

    assert {name: content for name, content in rows.items() if name.startswith("test-")} == {
        "test-02": b"after the restoration"
    }


@pytest.mark.parametrize("folder", ["vault/rows", "datakeys"])
def test_a_damaged_file_of_the_store_is_named_and_the_next_backup_replaces_it_once_it_is_removed(
    north: Hospital, tmp_path: Path, folder: str
) -> None:
    made = north.back_up()
    (path,) = (north.backups.folder / folder).iterdir()
    path.write_bytes(path.read_bytes()[:-1] + bytes([path.read_bytes()[-1] ^ 1]))
    named = f"{folder}/{path.name}"

    assert list(north.bad()) == [named]
    assert named in north.restore(made.name, Home(tmp_path / "damaged")).missing
    path.unlink()
    assert restored_rows(north, north.back_up(day=1).name, tmp_path / "whole") == dict(north.store.rows())


def test_a_row_that_is_damaged_before_its_first_backup_is_named_by_every_backup(north: Hospital) -> None:
    damage_row(north.store.place, SMALL.hex())

    assert [name[:4] for day in (1, 2) for name in north.back_up(day=day).damaged] == ["row "] * 2


def test_a_home_without_its_database_makes_no_backup(north: Hospital) -> None:
    made = north.back_up()
    north.store.close()
    north.store.place.remove_database()

    with pytest.raises(StoreMismatchError):
        north.back_up(day=99, keep_days=0)

    assert north.backups.names() == [made.name]


def test_a_backup_in_the_middle_of_an_interrupted_migration_has_every_record(north: Hospital, tmp_path: Path) -> None:
    rows = dict(north.store.rows())
    blob = bytes.fromhex(north.records[2])
    # The small record is still in files. Another key is a row already, and its file was not removed yet.
    north.store.erase(SMALL.hex(), blob_row_name(blob))
    for name in (SMALL.hex(), "01" * 32):
        (north.home.path / "datakeys" / name).write_bytes(rows[name])
    (north.home.path / "vault" / blob.hex()).write_bytes(rows[blob_row_name(blob)])

    made = north.back_up()
    restored = north.restore(made.name, Home(tmp_path / "other"))

    assert (made.damaged, made.blobs, restored.missing, north.not_opening()) == ({}, 3, {}, {})
    with closing(store_in(tmp_path / "other")) as store:
        vault = Vault(BlobFolder(PrivateFolder(tmp_path / "other" / "vault")), store)
        moving = FileToRowMigration(store, vault)
        while moving.step():
            pass
        assert dict(store.rows()) == rows
