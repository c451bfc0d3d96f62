import stat
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.merkle import list_tree
from node.hospital.supply_chain.serials import Double, Serials, Unit, root_of

GTIN = "00614141123452"


@pytest.fixture(scope="module")
def kept(tmp_path_factory: pytest.TempPathFactory) -> Serials:
    return Serials(tmp_path_factory.mktemp("trade") / "serials.db")


@given(st.integers(1, 400).flatmap(lambda size: st.tuples(st.just(size), st.integers(0, size - 1))))
def test_every_unit_is_found_and_its_path_leads_to_the_root(kept: Serials, place: tuple[int, int]) -> None:
    size, number = place
    serials = [f"{size}-{each}" for each in range(size)]
    unit = Unit(root_of(serials), number)

    kept.keep(unit.series, GTIN, serials)

    assert kept.find(GTIN, serials[number]) == [unit]
    leaf = list_tree.leaf_hash(serials[number].encode())
    assert list_tree.root_from_path(leaf, number, size, kept.path(unit)) == unit.series


def test_a_serial_number_that_two_units_have_is_told_once(tmp_path: Path) -> None:
    kept = Serials(tmp_path / "serials.db")

    assert kept.keep(b"1", GTIN, ["a", "b", "a"]) == [Double("a", Unit(b"1", 0), Unit(b"1", 2))]
    assert kept.keep(b"2", GTIN, ["c", "b"]) == [Double("b", Unit(b"1", 1), Unit(b"2", 1))]
    assert kept.keep(b"3", "00614141123469", ["c", "b"]) == []


def test_what_is_known_outlives_the_node_and_is_nobody_elses(tmp_path: Path) -> None:
    path = tmp_path / "trade" / "serials.db"
    before = Serials(path)
    before.keep(b"1", GTIN, ["a", "b"])
    before.note_known(GTIN, 7)
    before.close()

    after = Serials(path)

    assert after.serials_of(b"1") == ("a", "b")
    assert (after.known_until(GTIN), after.known_until("another")) == (7, 0)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_list_is_kept_by_as_many_steps_however_many_units_there_are(tmp_path: Path) -> None:
    kept, steps = Serials(tmp_path / "serials.db"), Counter[bytes]()

    def keep(series: bytes, count: int) -> None:
        kept._file.set_progress_handler(lambda: steps.update([series]), 100)
        kept.keep(series, GTIN, [f"{series.hex()}{number}" for number in range(count)])

    keep(b"1", 100)
    keep(b"2", 20_000)
    keep(b"3", 100)

    assert steps[b"3"] <= 2 * steps[b"1"]
