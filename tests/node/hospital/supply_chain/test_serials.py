import stat
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.merkle import list_tree
from node.hospital.supply_chain.serials import DuplicateSerial, LedgerUnitId, SerialListStore, serials_merkle_root

GTIN = "00614141123452"


@pytest.fixture(scope="module")
def kept(tmp_path_factory: pytest.TempPathFactory) -> SerialListStore:
    return SerialListStore(tmp_path_factory.mktemp("trade") / "serials.db")


@given(st.integers(1, 400).flatmap(lambda size: st.tuples(st.just(size), st.integers(0, size - 1))))
def test_every_unit_is_found_and_its_path_leads_to_the_root(kept: SerialListStore, place: tuple[int, int]) -> None:
    size, number = place
    serials = [f"{size}-{each}" for each in range(size)]
    unit = LedgerUnitId(serials_merkle_root(serials), number)

    kept.keep(unit.series, GTIN, serials)

    assert kept.find(GTIN, serials[number]) == [unit]
    leaf = list_tree.leaf_hash(serials[number].encode())
    assert list_tree.root_from_path(leaf, number, size, kept.path(unit)) == unit.series


def test_a_serial_number_that_two_units_have_is_told_once(tmp_path: Path) -> None:
    kept = SerialListStore(tmp_path / "serials.db")

    assert kept.keep(b"1", GTIN, ["a", "b", "a"]) == [
        DuplicateSerial("a", LedgerUnitId(b"1", 0), LedgerUnitId(b"1", 2))
    ]
    assert kept.keep(b"2", GTIN, ["c", "b"]) == [DuplicateSerial("b", LedgerUnitId(b"1", 1), LedgerUnitId(b"2", 1))]
    assert kept.keep(b"3", "00614141123469", ["c", "b"]) == []


def test_what_is_known_outlives_the_node_and_is_nobody_elses(tmp_path: Path) -> None:
    path = tmp_path / "trade" / "serials.db"
    before = SerialListStore(path)
    before.keep(b"1", GTIN, ["a", "b"])
    before.mark_complete(GTIN, 7)
    before.close()

    after = SerialListStore(path)

    assert after.serials_of(b"1") == ("a", "b")
    assert (after.known_until(GTIN), after.known_until("another")) == (7, 0)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_list_is_kept_by_as_many_steps_however_many_units_there_are(tmp_path: Path) -> None:
    kept = SerialListStore(tmp_path / "serials.db")
    steps = Counter[bytes]()

    def keep(series: bytes, count: int) -> None:
        kept._file.set_progress_handler(lambda: steps.update([series]), 100)
        kept.keep(series, GTIN, [f"{series.hex()}{number}" for number in range(count)])

    keep(b"1", 100)
    keep(b"2", 20_000)
    keep(b"3", 100)

    assert steps[b"3"] <= 2 * steps[b"1"]
