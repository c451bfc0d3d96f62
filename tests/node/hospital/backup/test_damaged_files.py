"""A backup that is reported as made can be restored, and one damaged file does not stop the backup of the others."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from caretrace.keys.keyfile import create_key_file, new_secrets
from caretrace.protocol.ids import IdKind
from node.hospital.backup.backups import restore_file
from node.hospital.backup.sets import BackupError
from node.hospital.backup.store_copy import _Rows, back_up_custody_store, restore_store
from node.hospital.records.store.erasure import destroy_record
from node.hospital.vault.errors import RowDamagedError
from node.hospital.vault.inventory import LOST_RECORDS, MISSING_RECORDS, FileInventory
from node.hospital.vault.rows import KEY_BYTES, NAMES_KEY, encrypt_row
from node.hospital.vault.store_repair import rebuild_database
from node.settings.home import Home, load_config
from storage.sqlite import FileSchema
from tests.support.backup_home import Hospital
from tests.support.program import caretrace
from tests.support.store_damage import PAGE_BYTES, damage_row, flip, flip_in_index, pages_of, slot_of, store_in


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Hospital]:
    hospital = Hospital(tmp_path)
    yield hospital
    hospital.book.close()
    hospital.store.close()


def create_database(path: Path) -> None:
    path.parent.mkdir(exist_ok=True)
    with closing(sqlite3.connect(path)) as file, file:
        file.execute("CREATE TABLE things (name TEXT UNIQUE)")
        file.executemany("INSERT INTO things VALUES (?)", [(f"thing {number}",) for number in range(500)])


def cut(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def change(path: Path) -> None:
    flip(path, path.read_bytes().index(b"thing 499"))


@pytest.mark.slow
@pytest.mark.parametrize("damage", [cut, change])
@pytest.mark.parametrize("name", ["key_boxes.db", "own_log/people.db", "own_log/2026-01.db", "trade/events.db"])
def test_a_damaged_database_is_named_and_comes_back_from_the_last_backup_that_has_it(
    north: Hospital, tmp_path: Path, name: str, damage
) -> None:
    create_database(north.home.path / name)
    first = north.back_up()
    damage(north.home.path / name)
    north.add(b"\x03" * 32, b"a later record")

    made = [north.back_up(day, keep_days=0) for day in (1, 99)][-1]
    restored = north.restore(made.name, Home(tmp_path / "other"))

    assert (list(made.damaged), list(north.bad()), north.backups.names()) == ([name], [name], [first.name, made.name])
    assert (restored.blobs, restored.missing) == (3, {})
    assert first.name in restored.missing_files[name]
    with closing(sqlite3.connect(tmp_path / "other" / name)) as file:
        assert file.execute("SELECT count(*) FROM things WHERE name LIKE 'thing 49_'").fetchone()[0] == 10


def test_a_missing_book_is_named_by_every_backup_until_it_is_put_back(north: Hospital) -> None:
    config = load_config(north.home, {})
    book = north.home.path / "trade" / "book.db"
    first = north.back_up()
    with north.book:
        north.book.execute("INSERT INTO keys VALUES ('a key that no backup has')")
    FileInventory(north.home, config).update("2026-11")
    north.book.close()
    book.unlink()

    named = [list(north.back_up(day, keep_days=0).damaged) for day in (1, 99)]
    FileSchema("").open(book).close()  # As the next start does.
    named.append(list(north.back_up(100, keep_days=0).damaged))
    chosen, aside, _ = restore_file(
        north.backups, north.backups.newest(), [north.identity], north.home, config, "trade/book.db"
    )

    assert (named, chosen, aside.exists()) == ([["trade/book.db"]] * 3, first.name, True)
    assert (north.back_up(101, keep_days=0).damaged, first.name in north.backups.names()) == ({}, False)
    with closing(sqlite3.connect(book)) as file:
        assert file.execute("SELECT seed FROM keys").fetchall() == [("a key that holds goods",)]


@pytest.mark.parametrize("name", ["mail.db", "config.toml", "keys/node.key", "staff/../../elsewhere"])
def test_only_a_file_of_the_inventory_that_a_backup_has_is_put_back(north: Hospital, name: str) -> None:
    made = north.back_up()

    with pytest.raises(BackupError) as refused:
        restore_file(north.backups, made.name, [north.identity], north.home, load_config(north.home, {}), name)

    assert refused.value.code == "backup.not_found"


def test_a_damaged_retired_key_stops_no_backup_and_comes_from_an_earlier_one(north: Hospital, tmp_path: Path) -> None:
    name = "keys/retired-0123.key"
    whole = create_key_file(north.home.path / name, "retired", new_secrets("retired"), None).path.read_bytes()
    north.back_up()
    flip(north.home.path / name, len(whole) // 2)

    made = north.back_up(99, keep_days=0)
    north.restore(made.name, Home(tmp_path / "other"))

    assert ([*made.damaged], (tmp_path / "other" / name).read_bytes()) == ([name], whole)


@pytest.mark.parametrize("name", ["keys/node.key", "genesis.json"])
def test_a_damaged_file_that_a_start_needs_is_put_back_alone(north: Hospital, name: str) -> None:
    made = north.back_up()
    whole = (north.home.path / name).read_bytes()
    flip(north.home.path / name, len(whole) // 2)

    restore_file(north.backups, made.name, [north.identity], north.home, load_config(north.home, {}), name)

    assert (north.home.path / name).read_bytes() == whole


def test_a_backup_names_the_records_that_only_the_ledger_knows_until_their_loss_is_accepted(north: Hospital) -> None:
    (north.home.path / MISSING_RECORDS).write_text(record := IdKind.RECORD.id(bytes(32)))
    named = north.back_up().damaged
    (north.home.path / LOST_RECORDS).write_text(record)

    assert (list(named), north.back_up(1).damaged) == ([MISSING_RECORDS], {})


def test_damaged_tombstones_do_not_stop_a_backup(north: Hospital) -> None:
    (north.home.path / "tombstones.db").write_bytes(b"no database" * 400)

    assert list(north.back_up().damaged) == ["tombstones.db"]


def test_a_backup_of_a_store_with_a_damaged_index_has_every_row(north: Hospital, tmp_path: Path) -> None:
    north.data_keys(north.home).put_value(b"Ekdahl", b"5001")
    north.store.close()
    flip_in_index(north.store.place, NAMES_KEY)

    made = north.back_up()

    assert (made.damaged, north.restore(made.name, other := Home(tmp_path / "other")).missing) == ({}, {})
    assert north.data_keys(other).get_value(b"Ekdahl") == b"5001"


def test_a_backup_with_two_rows_of_one_name_is_restored(north: Hospital, tmp_path: Path) -> None:
    north.store.change({NAMES_KEY: b"first", "test-01": b"older", "test-02": b"", "test-03": b""})
    place = north.store.place
    # As release 0.6.0 wrote them beside the rows that its index had lost.
    with closing(sqlite3.connect(place.database)) as database, database:
        for spare, name, content in (("test-02", NAMES_KEY, b"second"), ("test-03", "test-01", b"newer")):
            slot = slot_of(place, spare)
            sealed = encrypt_row(place.key_file.read_bytes()[slot * KEY_BYTES :][:KEY_BYTES], name, content)
            database.execute("UPDATE items SET sealed = ? WHERE slot = ?", (sealed, slot))

    restored = north.restore(north.back_up().name, Home(tmp_path / "other"))

    with closing(store_in(tmp_path / "other")) as store:
        assert (store.get(NAMES_KEY), store.get("test-01"), list(restored.missing)) == (b"first", b"newer", [NAMES_KEY])


def test_every_backup_names_a_row_whose_key_was_damaged_after_its_first_backup(north: Hospital) -> None:
    north.store.change({"test-01": b"an objection"})
    north.back_up()
    slot = slot_of(north.store.place, "test-01")
    flip(north.store.place.key_file, slot * KEY_BYTES)

    assert [list(north.back_up(day).damaged) for day in (1, 2)] == [[f"row {slot}"]] * 2


def test_a_check_and_a_restore_name_the_damaged_row_that_a_backup_lacks(north: Hospital, tmp_path: Path) -> None:
    north.store.change({"test-01": b"an objection"})
    damage_row(north.store.place, "test-01")
    row = f"row {slot_of(north.store.place, 'test-01')}"
    name = north.back_up().name

    restored = north.restore(name, Home(tmp_path / "other"))

    assert ([*north.bad()], [*restored.missing]) == ([row], [row])
    assert "objection" in restored.missing[row]
    (north.backups.folder / "sets" / f"{name}.rows").write_text("{")
    (unreadable,) = north.restore(name, Home(tmp_path / "third")).missing
    assert f"{name}.rows" in unreadable


@pytest.mark.parametrize("damage", ["row", "key", "page"])
def test_a_damaged_row_stays_damaged_through_two_restores_until_the_officer_gives_it_up(
    north: Hospital, tmp_path: Path, damage: str
) -> None:
    north.store.change({"test-01": b"an objection"})
    north.store.close()
    place = north.store.place
    slot = slot_of(place, "test-01")
    if damage == "row":
        damage_row(place, "test-01")
    elif damage == "key":
        flip(place.key_file, slot * KEY_BYTES)
    else:
        flip(place.database, pages_of(place, "items")[0] * PAGE_BYTES + 4)
    north.restore(north.back_up().name, second := Home(tmp_path / "second"))
    north.home = second

    restored = north.restore(north.back_up(1).name, third := Home(tmp_path / "third"))

    assert "privacy officer" in restored.missing[f"row {slot}"]
    with closing(store_in(third.path)) as store:
        store.change({"test-02": b"a name"})
        with pytest.raises(RowDamagedError, match=f"row {slot} "):
            store.get("test-01")
        intact = slot_of(store.place, "test-02")
    discard = ("vault", "discard-row", "--yes", "--home", str(third.path))
    assert [caretrace(*discard, str(each), folder=tmp_path).returncode for each in (intact, slot)] == [2, 0]
    with closing(store_in(third.path)) as store:
        assert (store.get("test-01"), store.get("test-02")) == (None, b"a name")


def test_a_restore_takes_a_damaged_row_from_an_earlier_set_but_no_erased_one(north: Hospital, tmp_path: Path) -> None:
    north.store.change({"test-01": b"an objection", "test-02": b"a name"})
    north.back_up()
    north.store.change({"test-02": None})
    damage_row(north.store.place, "test-01")
    north.store.close()
    rebuild_database(north.store.place)  # The next backup copies all rows again.

    restored = north.restore(north.back_up(1).name, Home(tmp_path / "other"))

    with closing(store_in(tmp_path / "other")) as store:
        assert (store.get("test-01"), store.get("test-02"), restored.missing) == (b"an objection", None, {})
    copy = back_up_custody_store(store.place, north.backups, [north.identity.to_public()]).copy
    restore_store(north.backups, copy, [north.identity], store_in(tmp_path / "third").place)
    with closing(store_in(tmp_path / "third")) as store:
        assert store.get("test-01") == b"an objection"


def test_a_backup_names_a_new_row_that_its_page_does_not_list(north: Hospital) -> None:
    north.store.change({"test-01": b"an objection"})
    north.store.close()
    place = north.store.place
    slot = slot_of(place, "test-01")
    (page,) = pages_of(place, "items")
    flip(place.database, page * PAGE_BYTES + 4)  # The number of rows, which is 3.

    assert list(north.back_up().damaged) == [f"row {slot}"]


def test_a_backup_searches_the_whole_index_only_if_a_new_slot_is_not_explained(
    north: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    explained = []
    explains = _Rows._explains_new_slots
    monkeypatch.setattr(_Rows, "_explains_new_slots", lambda *given: explained.append(explains(*given)))
    north.store.change({"test-01": b"replaced", "test-02": b"erased"})
    north.store.erase("test-02")
    north.store.change({"test-01": b"kept"})

    north.back_up()
    with closing(sqlite3.connect(north.store.place.database)) as database, database:
        database.execute("UPDATE notes SET value = value + 1 WHERE name = 'commits'")  # As release 0.6.0 commits.
    north.back_up(1)

    assert explained == [True, False]


def test_a_home_is_restored_onto_new_disks_that_are_mounted_in_it(north: Hospital, tmp_path: Path) -> None:
    for disk in ("new", "new/vault", "new/datakeys"):
        (tmp_path / disk / "lost+found").mkdir(parents=True)

    restored = north.restore(north.back_up().name, Home(tmp_path / "new"))

    assert (restored.blobs, restored.missing) == (2, {})


def test_verification_names_a_file_that_only_the_newest_backup_lacks(north: Hospital) -> None:
    create_database(north.home.path / "key_boxes.db")
    north.back_up()
    cut(north.home.path / "key_boxes.db")

    north.back_up(1)

    assert "the newest backup lacks it" in north.bad()["key_boxes.db"]


def test_verification_names_each_damaged_backup_also_if_none_is_left(north: Hospital) -> None:
    older, newer = (north.back_up(day).name for day in (0, 1))
    cut(north.backups.folder / "sets" / f"{older}.json")
    cut(north.backups.archive_file(newer))
    assert {*north.bad()} == {older, newer}

    cut(north.backups.folder / "sets" / f"{newer}.json")

    assert {*north.bad()} == {older, newer}


def test_verification_names_a_damaged_ciphertext_that_only_an_older_backup_has(north: Hospital) -> None:
    north.back_up()
    destroy_record(north.vault, north.data_keys(north.home), bytes([1]) * 32)
    assert north.back_up(1).blobs == 1

    cut(north.backups.folder / "vault" / north.records[0])

    assert [*north.bad()] == [north.records[0]]
