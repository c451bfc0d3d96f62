"""Remembers which chunks of a large store's key file are unchanged since its last backup, so that few are read.

A key changes only after its slot was added to the table ``dead``. A trigger counts that for each chunk. It is part of
the database, so it counts every process's writes. A database that was rebuilt or restored remembers nothing.
"""

import sqlite3
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from node.hospital.vault.rows import BLOB, ERASING, RECORD, lookup_tag_range
from node.hospital.vault.store_files import count_data_keys_and_blob_rows

REREAD_CHUNKS = 64
"""Each backup reads so many unchanged chunks too, in turn, to find damage. A store with fewer needs no cache."""
_TABLES = """
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS chunk_changes (number INTEGER PRIMARY KEY, changes INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS copied_chunks (
    number INTEGER PRIMARY KEY, changes, recipients, content, records, blobs, turn
);
CREATE TRIGGER IF NOT EXISTS count_chunk_change AFTER INSERT ON dead BEGIN
    INSERT INTO chunk_changes VALUES (new.slot / {slots}, 1) ON CONFLICT (number) DO UPDATE SET changes = changes + 1;
END;
COMMIT;
"""


class _CopiedChunk(NamedTuple):
    """A chunk as a backup has read it: its fingerprint, the rows that it has keys for, and that backup's serial."""

    content: str
    records: int
    blobs: int
    turn: int


def enable_chunk_change_tracking(database: sqlite3.Connection, chunk_slots: int) -> None:
    """Begin to count the changes of each chunk, unless the database does so already."""
    database.executescript(_TABLES.format(slots=chunk_slots))


def has_chunk_change_tracking(database: sqlite3.Connection) -> bool:
    """Tell whether the database counts the changes of each chunk."""
    return bool(database.execute("SELECT 1 FROM sqlite_master WHERE name = 'count_chunk_change'").fetchall())


class UnchangedChunkCache:
    """What one backup need not read or count.

    Attributes:
        skipped: the fingerprints of the chunks that need not be read, by their numbers.
    """

    def __init__(self, database: sqlite3.Connection, chunk_slots: int, recipients: bytes, copied: set[str]) -> None:
        """Read the cache, in the transaction of the backup. ``copied`` are the fingerprints of the set before."""
        self._database = database
        self._chunk_slots = chunk_slots
        self._recipients = recipients
        self._exists = has_chunk_change_tracking(database)
        self._changes = Counter[int]()
        self._unchanged: dict[int, _CopiedChunk] = {}
        if self._exists:
            self._changes.update(dict(database.execute("SELECT number, changes FROM chunk_changes")))
            query = "SELECT number, changes, content, records, blobs, turn FROM copied_chunks WHERE recipients = ?"
            for number, changes, *rest in database.execute(f"{query} ORDER BY turn", (recipients,)):
                if changes == self._changes[number] and (chunk := _CopiedChunk(*rest)).content in copied:
                    self._unchanged[number] = chunk
        self.skipped = {number: chunk.content for number, chunk in [*self._unchanged.items()][REREAD_CHUNKS:]}
        self._records = Counter({number: chunk.records for number, chunk in self._unchanged.items()})
        self._blobs = Counter({number: chunk.blobs for number, chunk in self._unchanged.items()})

    def count_records(self, last_slot: int) -> tuple[int, int]:
        """Return how many data keys must have a ciphertext, and how many ciphertexts are rows."""
        if not self._exists:
            return count_data_keys_and_blob_rows(self._database)
        changed = {*range(last_slot // self._chunk_slots + 1)} - self._unchanged.keys()
        records, erasing, blobs = (self._count_rows(kind, changed) for kind in (RECORD, ERASING, BLOB))
        for number in changed:
            self._records[number] = records[number] - erasing[number]
            self._blobs[number] = blobs[number]
        return max(self._records.total(), 0), self._blobs.total()

    def _count_rows(self, kind: str, chunks: set[int]) -> Counter[int]:
        slots = self._chunk_slots
        tags = lookup_tag_range(kind)
        select = self._database.execute
        if not self._unchanged:  # All rows are counted faster in the index, which lacks their contents.
            query = "SELECT slot / ? FROM items WHERE tag > ? AND tag < ?"
            return Counter(number for (number,) in select(query, (slots, *tags)))
        query = "SELECT count(*) FROM items NOT INDEXED WHERE slot >= ? AND slot < ? AND tag > ? AND tag < ?"
        return Counter(
            {each: select(query, (each * slots, (each + 1) * slots, *tags)).fetchone()[0] for each in chunks}
        )

    def save(self, writer: sqlite3.Connection, fingerprints: Sequence[str]) -> None:
        """Remember the chunks that were read, given the fingerprints of all. The last chunk still grows."""
        if not self._exists:
            return
        turn = 1 + max((chunk.turn for chunk in self._unchanged.values()), default=0)
        rows = (
            (number, self._changes[number], self._recipients, content, self._records[number], self._blobs[number], turn)
            for number, content in enumerate(fingerprints[:-1])
            if self.skipped.get(number) != content
        )
        writer.executemany("INSERT OR REPLACE INTO copied_chunks VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
