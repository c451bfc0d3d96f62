"""A store of any size is checked in equal turns, which continue after a restart."""

import random
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from node.hospital.vault import store_repair
from node.hospital.vault.errors import RowDamagedError
from node.runtime.store_watch import StoreIntegrityWatch
from storage.sqlite import find_corruption
from tests.support.store_damage import PAGE_BYTES, damage_row, flip, flip_in_index, pages_of, slot_of, store_in

ROWS = {f"test-{number:08x}": b"%d" % number for number in range(400)}
NAME = "test-00000100"
INDEX_LEAF = 10
"""The first byte of such a page. From its ninth on, it lists where its entries are. Each begins with its length."""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home whose store needs three turns, and is too large for SQLite's own check."""
    monkeypatch.setattr("node.runtime.store_watch.ROWS_PER_TURN", 150)
    monkeypatch.setattr("node.runtime.store_watch.SMALL_BYTES_MAX", 0)
    with closing(store_in(tmp_path / "home")) as store:
        store.change(ROWS)
    return tmp_path / "home"


def start_and_take_a_turn(home: Path) -> tuple[bool, list[int]]:
    with closing(store_in(home)) as store:
        watch = StoreIntegrityWatch(store)
        return watch.check_next_rows(), watch.find_damaged_slots()


def test_each_start_continues_the_pass_and_the_next_pass_begins_again(home: Path) -> None:
    damage_row(store_in(home).place, NAME)

    turns = [start_and_take_a_turn(home) for _ in range(6)]

    assert turns == [(True, []), (True, [slot_of(store_in(home).place, NAME)]), (False, [])] * 2


def test_a_row_that_an_earlier_run_has_found_is_named_until_it_is_replaced(home: Path) -> None:
    with closing(store_in(home)) as store:
        damage_row(store.place, NAME)
        watch = StoreIntegrityWatch(store, [slot := slot_of(store.place, NAME)])
        assert watch.find_damaged_slots() == [slot]
        store.change({NAME: b"mended"})
        assert watch.find_damaged_slots() == []


@pytest.mark.parametrize("byte", [0, 17, 18])
def test_a_pass_rebuilds_an_index_with_a_changed_entry(home: Path, byte: int) -> None:
    flip_in_index(store_in(home).place, NAME, byte)

    while start_and_take_a_turn(home)[0]:
        pass

    assert find_corruption(store_in(home).place.database) == ""


@pytest.mark.parametrize("entry", [0, 5])
def test_a_pass_rebuilds_an_index_whose_entry_claims_to_have_gigabytes(home: Path, entry: int) -> None:
    place = store_in(home).place
    content = bytearray(place.database.read_bytes())
    for page in (number * PAGE_BYTES for number in pages_of(place, "by_tag")):
        if content[page] == INDEX_LEAF:
            at = page + int.from_bytes(content[page + 8 + 2 * entry :][:2])
            content[at : at + 5] = b"\x8f\xff\xff\xff\x7f"
    place.database.write_bytes(content)

    while start_and_take_a_turn(home)[0]:
        pass

    assert find_corruption(place.database) == ""
    with closing(store_in(home)) as store:
        assert {name: store.get(name) for name in ROWS} == ROWS


def test_a_lack_of_memory_never_replaces_an_index_that_has_the_only_tags_of_lost_rows(home: Path, monkeypatch) -> None:
    def read_without_memory(salvage, query, *values, read=store_repair._Salvage._read):
        if "by_tag" in query:
            raise MemoryError
        return read(salvage, query, *values)

    monkeypatch.setattr(store_repair._Salvage, "_read", read_without_memory)
    place = store_in(home).place
    flip(place.database, max(pages_of(place, "items")) * PAGE_BYTES, 0x80)
    before = place.database.read_bytes()

    with pytest.raises(MemoryError):
        store_repair.rebuild_database(place)

    assert place.database.read_bytes() == before


@pytest.mark.parametrize("part", ["by_tag", "items"])
@pytest.mark.slow
def test_after_a_pass_no_bit_in_the_head_of_a_page_makes_a_row_absent(home: Path, tmp_path: Path, part: str) -> None:
    chance = random.Random(part)
    pages = pages_of(store_in(home).place, part)
    for byte in range(12):
        with closing(store_in(shutil.copytree(home, tmp_path / str(byte)))) as store:
            flip(store.place.database, chance.choice(pages) * PAGE_BYTES + byte, 1 << chance.randrange(8))
            while StoreIntegrityWatch(store).check_next_rows():
                pass

            for name, content in ROWS.items():
                try:
                    assert store.get(name) == content
                except RowDamagedError:
                    assert part == "items"
