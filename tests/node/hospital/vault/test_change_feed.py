"""A reader of the store gets each written row at least once."""

from contextlib import closing

import pytest

from node.hospital.vault import store
from node.hospital.vault.change_feed import ChangeFeed
from node.hospital.vault.store import ErasableRows
from tests.support.store_damage import store_in


@pytest.fixture
def rows(tmp_path):
    with closing(store_in(tmp_path)) as opened:
        made = ErasableRows(opened, "things")
        made.put(b"a", b"1")
        yield made


def read(rows):
    return [row for batch in ChangeFeed(rows, "test").batches() for row in batch]


@pytest.mark.parametrize("recent_slots", [0, 100])
def test_only_rows_that_were_written_during_or_after_a_read_come_again(rows, monkeypatch, recent_slots):
    monkeypatch.setattr(store, "_RECENT_SLOTS", recent_slots)
    for _ in ChangeFeed(rows, "test").batches():
        rows.put(b"b", b"2")
    ErasableRows(rows.store, "others").put(b"c", b"3")

    assert [read(rows), read(rows)] == [[(b"b", b"2")], []]


def test_an_interrupted_or_rewound_read_leaves_the_rows_unread(rows):
    feed = ChangeFeed(rows, "test")
    assert next(feed.batches()) == [*feed.peek()]
    for _ in feed.batches():
        feed.rewind()

    assert read(rows) == [(b"a", b"1")]
