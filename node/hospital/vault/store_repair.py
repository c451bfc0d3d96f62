"""Finds damage in the database of a custody store, and builds the database again from its rows.

Each row has its name inside its encryption. So everything else in the database can be made again: the tags, their
index, and SQLite's pages.

* A search that finds no row compares the two neighbouring entries of the index with their rows. A search that a changed
  entry misleads always ends beside that entry. ``node.runtime.store_watch`` checks the rows that nobody searches.
* After any finding, or if the key of the tags in slot 0 has changed, the whole database is written again.
* A row that cannot be read stays as a damaged row. It must not look absent, because it may be an objection.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from nacl.utils import random

from node.hospital.vault.errors import DatabaseDamagedError, RowDamagedError
from node.hospital.vault.rows import (
    FIRST_SLOT,
    NAMES_KEY,
    NO_KEY,
    SCHEMA,
    TAG_BYTES,
    RowKeyFile,
    decrypt_row,
    row_lookup_tag,
)
from node.hospital.vault.store_files import StoreFiles, StorePaths, translate_store_errors, write_store_metadata
from storage.sqlite import is_corruption_error, is_out_of_memory

# --- Checking that a row is absent ------------------------------------------------------------------------------------


_NEIGHBOURS_DIFFER = """
SELECT NULL FROM (
    SELECT * FROM (SELECT tag, slot FROM items WHERE tag <= ?1 ORDER BY tag DESC LIMIT 1)
    UNION ALL SELECT * FROM (SELECT tag, slot FROM items WHERE tag > ?1 ORDER BY tag LIMIT 1)
) AS entry WHERE entry.tag IS NOT (SELECT tag FROM items WHERE slot = entry.slot)
"""
# The limit ends the query at the row, so only an absent one costs the check.
_ROW_OR_DAMAGE = f"""
SELECT slot, sealed FROM items WHERE tag = ?1 UNION ALL SELECT NULL, NULL FROM ({_NEIGHBOURS_DIFFER}) LIMIT 1
"""  # noqa: S608
_SLOT_OR_DAMAGE = f"{_NEIGHBOURS_DIFFER} UNION ALL SELECT slot FROM items WHERE tag = ?1"  # noqa: S608


def check_index_entries_beside_tag(database: sqlite3.Connection, tag: bytes) -> None:
    """Compare the two entries of the index beside a tag with their rows.

    A binary search that a changed entry misleads always ends beside that entry. So this check proves that a search
    without a result was not misled.

    Raises:
        DatabaseDamagedError: an entry differs from its row.
    """
    if database.execute(_NEIGHBOURS_DIFFER, (tag,)).fetchall():
        raise DatabaseDamagedError("the index of the store differs from its rows")


def find_row(database: sqlite3.Connection, tag: bytes) -> tuple[int, bytes] | None:
    """Return the slot and the ciphertext of a tag; None if the entries beside it prove that it is absent.

    Raises:
        DatabaseDamagedError: an entry differs from its row.
    """
    for slot, encrypted in database.execute(_ROW_OR_DAMAGE, (tag,)).fetchall():
        if slot is None:
            raise DatabaseDamagedError("the index of the store differs from its rows")
        return slot, encrypted
    return None


def find_slot(database: sqlite3.Connection, tag: bytes) -> list[tuple[int]]:
    """Return the slot of a tag, if it has one. The same query checks the entries beside it, so none is hidden.

    Raises:
        DatabaseDamagedError: an entry differs from its row.
    """
    found = database.execute(_SLOT_OR_DAMAGE, (tag,)).fetchall()
    if (None,) in found:
        raise DatabaseDamagedError("the index of the store differs from its rows")
    return found


def discard_damaged_row(paths: StorePaths, slot: int) -> bool:
    """Let a damaged row of a store that is not in use look absent. Return False if that slot has no damaged row."""
    with translate_store_errors(), closing(StoreFiles(paths, writable=False)) as files:
        for (encrypted,) in files.reader.execute("SELECT sealed FROM items WHERE slot = ?", (slot,)).fetchall():
            try:
                decrypt_row(files.keys.key(slot), encrypted)
            except RowDamagedError:
                with SCHEMA.transaction(paths.database, migrates=False) as database:
                    database.execute("INSERT OR IGNORE INTO dead VALUES (?)", (slot,))
                    database.execute("DELETE FROM items WHERE slot = ?", (slot,))
                return True
    return False


# --- Filling a new database -------------------------------------------------------------------------------------------


def insert_recovered_row(database: sqlite3.Connection, slot: int, tag: bytes, name: str, encrypted: bytes) -> None:
    """Add a row that decrypts. Of two rows of one name, one stays, and the slot of the other goes into ``dead``."""
    if database.execute("INSERT OR IGNORE INTO items VALUES (?, ?, ?)", (slot, tag, encrypted)).rowcount:
        return
    for (other,) in database.execute("SELECT slot FROM items WHERE tag = ? AND slot != ?", (tag, slot)).fetchall():
        if row_takes_precedence(name, slot, other):
            database.execute("UPDATE items SET slot = ?, sealed = ? WHERE slot = ?", (slot, encrypted, other))
            slot = other
        database.execute("INSERT OR IGNORE INTO dead VALUES (?)", (slot,))


def row_takes_precedence(name: str, slot: int, other: int) -> bool:
    """Tell which of two rows of one name counts: the newer one, but the first key of the names.

    Release 0.6.0 made a second key when its index had lost the first. The first one finds all earlier names.
    """
    return slot < other if name == NAMES_KEY else slot > other


def rebuild_database(paths: StorePaths) -> None:
    """Rebuild the database from what can be read of it. A lost or undecryptable row stays, as damaged.

    The old content is replaced in one transaction. This needs free space of twice the database's size.
    """
    path = paths.database.with_suffix(".rebuilt")
    _remove(path)
    try:
        with (
            closing(RowKeyFile(paths.key_file, writable=False)) as keys,
            closing(SCHEMA.open(paths.database)) as old,
            closing(SCHEMA.open(path)) as new,
        ):
            # A damaged value may have become a text that is not UTF-8.
            old.text_factory = bytes
            new.execute("PRAGMA journal_mode = OFF")
            with new:
                _Salvage(old, new, keys).run()
            new.backup(old)
    finally:
        _remove(path)


def _remove(path: Path) -> None:
    for ending in ("-wal", "-shm", ""):
        Path(f"{path}{ending}").unlink(missing_ok=True)


class _Salvage:
    """Copies the rows of a damaged database into an empty one."""

    def __init__(self, old: sqlite3.Connection, new: sqlite3.Connection, keys: RowKeyFile) -> None:
        self._old = old
        self._new = new
        self._keys = keys
        self._slots = range(FIRST_SLOT, keys.slots)
        self._unopened: list[tuple[int, bytes, bytes]] = []
        self._failed_queries = 0

    def run(self) -> None:
        # Not by ``slot``: one changed letter in "INTEGER PRIMARY KEY" makes that an empty column.
        self._copy(self._read("SELECT rowid, tag, sealed FROM items NOT INDEXED"))
        unreadable = self._copy_singly() if self._failed_queries else []
        # A row that is lost must read as damaged, not as absent: it may be an objection. The index has its tag.
        self._failed_queries = 0
        indexed = self._read_index(is_needed=bool(unreadable))
        self._keep_damaged((slot, tag, b"") for slot, tag in indexed if self._has_key(slot))
        self._keep_damaged(self._unopened)
        # The index is damaged too, so the tags of these rows may be lost. With a random one, a scan still finds them.
        if self._failed_queries:
            self._keep_damaged((slot, random(TAG_BYTES), b"") for slot in unreadable)
        dead = (row for row in self._read("SELECT rowid FROM dead") if self._has_key(row[0]))
        self._new.executemany("INSERT OR IGNORE INTO dead VALUES (?)", dead)
        # The other values are left out, so the node repeats its background work, and the next backup copies all rows.
        notes = dict(self._read("SELECT name, value FROM notes NOT INDEXED"))
        write_store_metadata(self._new, "identity", self._keys.identity)
        for name, default in (("commits", self._keys.commits), ("overwritten", 0)):
            # A file that is an old copy must still be noticed.
            write_store_metadata(
                self._new, name, value if isinstance(value := notes.get(name.encode()), int) else default
            )

    def _copy(self, rows: Iterable[tuple[int, bytes, bytes]]) -> None:
        for slot, tag, encrypted in rows:
            if slot in self._slots:
                try:
                    name, _ = decrypt_row(self._keys.key(slot), encrypted)
                except RowDamagedError:
                    self._unopened.append((slot, tag, encrypted))
                else:
                    insert_recovered_row(self._new, slot, row_lookup_tag(self._keys.index_key, name), name, encrypted)

    def _copy_singly(self) -> list[int]:
        """Copy the rows behind a damaged page. Return the slots that cannot be read."""
        unreadable = []
        for slot in filter(self._has_key, self._slots):
            if not self._new.execute("SELECT 1 FROM items WHERE slot = ?", (slot,)).fetchall():
                before = self._failed_queries
                self._copy(self._read("SELECT rowid, tag, sealed FROM items WHERE rowid = ?", slot))
                unreadable += [slot] * (self._failed_queries > before)
        return unreadable

    def _keep_damaged(self, rows: Iterable[tuple[int, Any, Any]]) -> None:
        """Add rows that cannot be decrypted, unless their slot or their tag is there already."""
        for slot, tag, encrypted in rows:
            if isinstance(tag, bytes) and len(tag) == TAG_BYTES:
                row = slot, tag, encrypted if isinstance(encrypted, bytes) else b""
                self._new.execute("INSERT OR IGNORE INTO items VALUES (?, ?, ?)", row)

    def _has_key(self, slot: object) -> bool:
        return isinstance(slot, int) and slot in self._slots and self._keys.key(slot) != NO_KEY

    def _read_index(self, *, is_needed: bool) -> Iterator[Any]:
        """Yield slots and tags. A lack of memory may be damage or real, so it is an error if the index is needed."""
        try:
            yield from self._read("SELECT rowid, tag FROM items INDEXED BY by_tag ORDER BY tag")
        except (MemoryError, sqlite3.Error) as error:
            if is_needed or not is_out_of_memory(error):
                raise

    def _read(self, query: str, *values: int) -> Iterator[Any]:
        """Yield the results of a query up to the first damage."""
        try:
            yield from self._old.execute(query, values)
        except sqlite3.DatabaseError as error:
            if not is_corruption_error(error):
                raise
            self._failed_queries += 1
