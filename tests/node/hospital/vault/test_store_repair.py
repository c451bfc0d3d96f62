"""A store with a damaged database never calls a row absent, and builds its database again."""

import random
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from nacl.public import PrivateKey

from node.hospital.vault import store as store_module
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DatabaseDamagedError, DataKeyDamagedError, RowDamagedError, VaultFullError
from node.hospital.vault.rows import NAMES_KEY
from node.hospital.vault.store import CustodyStore
from storage.sqlite import find_corruption
from tests.support.store_damage import PAGE_BYTES, flip, flip_in_index, key_of, pages_of, slot_of, store_in

ROWS = {f"test-{number:08x}": b"%d" % number for number in range(400)}
SECRET = PrivateKey.generate()


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A home whose index has two levels."""
    home = tmp_path_factory.mktemp("whole")
    with closing(store_in(home)) as store:
        store.change(ROWS)
    return home


@pytest.fixture
def store(whole: Path, tmp_path: Path) -> Iterator[CustodyStore]:
    with closing(store_in(shutil.copytree(whole, tmp_path / "home"))) as closed:
        yield closed


def keys_in(store: CustodyStore) -> DataKeyStore:
    return DataKeyStore(store, bytes(SECRET.public_key), [bytes(SECRET)])


@pytest.mark.parametrize("byte", [0, 4, 17, 18])
@pytest.mark.parametrize("use", ["read", "list", "erase", "add"])
def test_a_changed_entry_of_the_index_hides_no_row(store: CustodyStore, byte: int, use: str) -> None:
    name = "test-00000100"
    expected = dict(ROWS)
    key = key_of(store.place, name)
    flip_in_index(store.place, name, byte)

    if use == "read":
        assert {each: store.get(each) for each in ROWS} == ROWS
    elif use == "list":
        assert dict(store.items("test")) == ROWS
    elif use == "add":
        store.add({name: b"a second one"})
    else:
        store.erase(name)
        del expected[name]
        assert key not in store.place.key_file.read_bytes()

    assert (dict(store.rows(strict=True)), find_corruption(store.place.database)) == (expected, "")


@pytest.mark.parametrize("part", ["by_tag", "items"])
def test_after_a_check_no_bit_in_the_head_of_a_page_makes_a_row_absent(whole: Path, tmp_path: Path, part: str) -> None:
    chance = random.Random(part)
    pages = pages_of(store_in(whole).place, part)
    for byte in range(12):
        with closing(store_in(shutil.copytree(whole, tmp_path / str(byte)))) as store:
            flip(store.place.database, chance.choice(pages) * PAGE_BYTES + byte, 1 << chance.randrange(8))
            store.check_database()

            damaged = 0
            for name, content in ROWS.items():
                try:
                    assert store.get(name) == content
                except RowDamagedError:
                    damaged += 1
            assert find_corruption(store.place.database) == ""
            assert part == "items" or not damaged, "an index costs no row"


@pytest.mark.parametrize("is_checked_first", [True, False])
def test_a_row_that_claims_a_gibibyte_is_damaged_and_costs_no_other(
    store: CustodyStore, is_checked_first: bool
) -> None:
    page = pages_of(store.place, "items")[1] * PAGE_BYTES
    content = bytearray(store.place.database.read_bytes())
    # In SQLite's format, the places of a page's cells follow its 8 bytes of head. This is cell 50.
    cell = page + int.from_bytes(content[page + 108 : page + 110])
    slot = content[cell + 1 : cell + 2]
    tag = content[cell + 6 : cell + 24]
    length = bytes.fromhex("848080801a")
    columns = bytes.fromhex("08 00 30 888080800c")
    changed = length + slot + columns + tag
    content[cell : cell + len(changed)] = changed
    store.place.database.write_bytes(content)

    if is_checked_first:
        store.check_database()
    rows = [row for _, _, row in store.scan()]

    assert (len(rows), rows.count(None)) == (len(ROWS), 1)
    assert find_corruption(store.place.database) == ""


def test_the_rows_of_a_lost_page_read_as_damaged_until_copies_put_them_back(store: CustodyStore, whole: Path) -> None:
    with store.place.database.open("r+b") as file:
        file.seek(pages_of(store.place, "items")[2] * PAGE_BYTES)
        file.write(bytes(PAGE_BYTES))

    assert 0 < [row for _, _, row in store.scan()].count(None) < len(ROWS) / 2
    with closing(sqlite3.connect(store_in(whole).place.database)) as copy:
        store.restore_rows(copy.execute("SELECT slot, sealed FROM items"))
    assert dict(store.rows(strict=True)) == ROWS


@pytest.mark.parametrize("byte", [5, 40])
def test_a_changed_bit_in_the_head_of_the_key_file_costs_no_row(store: CustodyStore, byte: int) -> None:
    flip(store.place.key_file, byte)

    assert {name: store.get(name) for name in ROWS} == ROWS


@pytest.mark.parametrize("word", [b"INTEGER", b"PRIMARY"])
def test_a_changed_letter_in_the_definition_of_the_table_costs_no_row(store: CustodyStore, word: bytes) -> None:
    content = store.place.database.read_bytes()
    flip(store.place.database, content.index(word, content.index(b"TABLE items")), 2)

    assert {name: store.get(name) for name in ROWS} == ROWS


def test_a_store_that_cannot_be_built_again_says_so_and_calls_nothing_absent(
    store: CustodyStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: object) -> None:
        raise VaultFullError("the disk of the store is full")

    flip_in_index(store.place, "test-00000100")
    with monkeypatch.context() as patch:
        patch.setattr(store_module, "rebuild_database", full)
        for call in (store.check_database, store.check, lambda: store.get("test-00000100"), lambda: store.get("a-00")):
            with pytest.raises(DatabaseDamagedError, match="free twice its size"):
                call()
    store.check_database()

    assert dict(store.rows(strict=True)) == ROWS


@pytest.mark.parametrize("frame", range(6))
def test_after_a_checkpoint_a_damaged_write_ahead_log_costs_no_row(
    store: CustodyStore, tmp_path: Path, frame: int
) -> None:
    for content in (b"old", b"new"):
        store.change({"test-ff": content})

    assert store.checkpoint()

    killed = shutil.copytree(tmp_path / "home", tmp_path / "killed", ignore=shutil.ignore_patterns("*-shm"))
    with closing(store_in(killed)) as again:
        flip(Path(f"{again.place.database}-wal"), frame * PAGE_BYTES + 5000)
        assert again.get("test-ff") == b"new"


def test_names_are_found_although_the_index_has_lost_their_key(tmp_path: Path) -> None:
    with closing(store_in(tmp_path)) as store:
        keys_in(store).put_value(b"Ekdahl", b"5001")
    flip_in_index(store.place, NAMES_KEY)

    with closing(store_in(tmp_path)) as store:
        keys_in(store).put_value(b"Meyer", b"5002")
        assert [keys_in(store).get_value(name) for name in (b"Ekdahl", b"Meyer")] == [b"5001", b"5002"]


def test_a_store_that_has_names_never_makes_a_second_key_for_them(store: CustodyStore) -> None:
    keys_in(store).put_value(b"Ekdahl", b"5001")
    with closing(sqlite3.connect(store.place.database)) as database, database:
        database.execute("DELETE FROM items WHERE slot = ?", (slot_of(store.place, NAMES_KEY),))

    for call in (lambda keys: keys.get_value(b"Ekdahl"), lambda keys: keys.put_value(b"Meyer", b"5002")):
        with pytest.raises(DataKeyDamagedError, match="is lost"):
            call(keys_in(store))
    assert store.get(NAMES_KEY) is None
