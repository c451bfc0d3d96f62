import re
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from caretrace.protocol.codec import encode
from caretrace.protocol.declaring import KEPT_BYTES_MAX, KEPT_MAX, Key, Table
from caretrace.protocol.transaction import seen_key
from tests.support.state_tables import TABLES

USES = Table(Key("uses").by_id("consent").by_name("member"), int, "How many permits were given", default=0)
PAGES = Table(Key("page").by_number("number"), tuple[bytes, ...], "One page")
ID = b"\x07" * 32

PARTS = {
    " 32": st.binary(min_size=32, max_size=32),
    " 8": st.integers(0, 2**63 - 1),
    "": st.from_regex(r"\A[a-z][a-z0-9-]{0,31}\Z"),
}
KEYS = [*(table.key for table in TABLES), seen_key]


def parts(key: Key) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.tuples(*(PARTS[width] for width in re.findall(r"<\w+( \d+)?>", key.text)))


def test_an_entry_is_read_back_and_removed_again() -> None:
    state = USES.put(3, ID, "north")

    assert state == {b"uses/" + ID + b"north": encode(3)}
    assert (USES.get(state, ID, "north"), USES.get_at(state, USES.key(ID, "north"))) == (3, 3)
    assert USES.put(None, ID, "north") == {USES.key(ID, "north"): None}


def test_without_an_entry_the_default_is_read() -> None:
    assert (USES.get({}, ID, "north"), USES.get_at({}, b"uses/")) == (0, 0)
    assert PAGES.get({}, 1) is None


@settings(max_examples=settings().max_examples // 10)  # For each of many tables, which share their code.
@given(st.data())
@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.key.text)
def test_every_table_reads_under_the_key_that_it_writes(table: Table, data: st.DataObject) -> None:
    place = data.draw(parts(table.key))
    asked: list[bytes] = []

    class Asked:
        def get(self, key: bytes) -> None:
            asked.append(key)

    table.get(Asked(), *place)

    assert asked == [table.key(*place)] == list(table.put(None, *place))


entries = st.sampled_from(KEYS).flatmap(lambda key: st.tuples(st.just(key), parts(key)))


@given(entries, entries)
def test_no_two_entries_share_a_key(one: tuple, other: tuple) -> None:
    assert (one[0](*one[1]) == other[0](*other[1])) is (one == other)


def test_no_two_tables_share_a_word() -> None:
    assert len({key.word for key in KEYS}) == len(KEYS)


def test_a_short_value_is_decoded_once_and_a_long_one_is_not_kept() -> None:
    short = encode((bytes(32),))
    long = encode((bytes(KEPT_BYTES_MAX),))

    assert PAGES.decode(short) is PAGES.decode(bytes(bytearray(short)))
    assert PAGES.decode(long) == PAGES.decode(long)
    assert PAGES.decode(long) is not PAGES.decode(long)


def test_the_number_of_kept_values_is_bounded() -> None:
    for number in range(3 * KEPT_MAX):
        assert USES.decode(encode(number)) == number

    assert 0 < len(USES._decoded) <= KEPT_MAX
