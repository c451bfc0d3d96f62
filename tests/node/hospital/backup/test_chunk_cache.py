"""A backup of a large store reads the changed chunks of its key file, and a few others in turn."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pyrage
import pytest

from node.hospital.backup import chunk_cache, store_copy
from node.hospital.vault.rows import KEY_BYTES, SCHEMA
from node.hospital.vault.store_files import count_data_keys_and_blob_rows
from node.hospital.vault.vault import blob_row_name
from node.settings.home import Home
from tests.support.backup_home import Hospital
from tests.support.store_damage import flip, slot_of, store_in

CHUNK_BYTES = 512
REREAD = 2


def rows_of(record: int) -> tuple[str, str]:
    return f"{record:064x}", blob_row_name(record.to_bytes(16))


@pytest.fixture
def north(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hospital]:
    """A hospital with 13 chunks of keys, and a first backup."""
    monkeypatch.setattr(store_copy, "PIECE_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(chunk_cache, "REREAD_CHUNKS", REREAD)
    hospital = Hospital(tmp_path)
    hospital.store.change({name: b"content" for record in range(100) for name in rows_of(record)})
    hospital.back_up()
    yield hospital
    hospital.book.close()


def test_a_backup_reads_the_changed_chunk_the_last_one_and_two_others(
    north: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = []
    monkeypatch.setattr(os, "preadv", lambda *given, real=os.preadv: read.append(given[2]) or real(*given))
    slot = slot_of(north.store.place, rows_of(60)[0])
    north.store.erase(rows_of(60)[0])

    north.back_up(day=1)

    assert [offset // CHUNK_BYTES for offset in read] == [0, 1, slot * KEY_BYTES // CHUNK_BYTES, 12]


def test_each_set_has_the_rows_and_the_counts_of_its_store(north: Hospital, tmp_path: Path) -> None:
    random = Random(0)
    for day in range(1, 5):
        north.store.erase(*rows_of(random.randrange(100)))
        north.store.change({name: b"new" for record in random.sample(range(150), 4) for name in rows_of(record)})

        name = north.back_up(day).name

        north.restore(name, Home(tmp_path / name))
        with closing(store_in(tmp_path / name)) as restored, SCHEMA.transaction(north.store.place.database) as rows:
            copy = north.backups.load(name).store
            assert (copy.records, copy.blobs) == count_data_keys_and_blob_rows(rows)
            assert dict(restored.rows(strict=True)) == dict(north.store.rows())


def test_a_damaged_key_is_named_when_its_turn_has_come_and_from_then_on(north: Hospital) -> None:
    slot = slot_of(north.store.place, rows_of(36)[0])
    flip(north.store.place.key_file, slot * KEY_BYTES)

    assert [[*north.back_up(day).damaged] for day in range(1, 5)] == [[], [], [f"row {slot}"], [f"row {slot}"]]


def test_a_new_recipient_gets_all_chunks(north: Hospital) -> None:
    other = pyrage.x25519.Identity.generate()

    made = store_copy.back_up_custody_store(north.store.place, north.backups, [other.to_public()])

    assert all(
        pyrage.decrypt((north.backups.keys_folder / each.sha256).read_bytes(), [other]) for each in made.copy.keys
    )
