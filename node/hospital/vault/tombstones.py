"""Stores tombstones: encrypted marks that a member has erased a patient (``people.patient_erasure``).

A home has those of all members in one file, and a folder of backups has a copy that all its sets share.
All calls block on the disk.

Three tables are derived, and never copied. ``checkpoints`` has the last applied row and the
unfinished ids. ``history`` groups the member's own ids by a keyed hash of their MRN or pair of charts, so it shows
which belong together, but not to whom. ``totals`` has each member's size and bucket digests up to a row.
"""

import os
import sqlite3
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from nacl.utils import random

from caretrace.paths import exists
from node.hospital.vault.errors import VaultFullError, VaultUnreachableError
from storage import journal
from storage.sqlite import FileSchema

FILE = "tombstones.db"
BUCKETS = 4096
DIGEST_BYTES = 16
"""Tombstones are compared in buckets, by the first 12 bits of their ids."""
_SCHEMA = FileSchema(
    "CREATE TABLE IF NOT EXISTS tombstones (member TEXT, id BLOB, content BLOB NOT NULL, PRIMARY KEY (member, id));",
    journal="DELETE",
    is_journaled=False,  # Backups have only the tombstones of this file, so ``add`` records these.
)
_DERIVED_TABLES = {
    "totals": "(member TEXT PRIMARY KEY, content BLOB NOT NULL)",
    "history": "(key BLOB, id BLOB, PRIMARY KEY (key, id)) WITHOUT ROWID",
    "checkpoints": "(token INTEGER NOT NULL, content BLOB NOT NULL)",
}
"""Each is created by its first write."""
UNSAVED_ROWS_MAX = 256
"""Up to this many rows are read again, rather than saving that they were read."""
PAGE_ROWS = 10_000
_CHECKPOINTS_KEPT = 64
_NONCE_BYTES = 16


class FilePosition(NamedTuple):
    """A row of the file, which only grows. The id shows whether it is still the same row."""

    row: int = 0
    id: bytes = b""


class ReplayCheckpoint(NamedTuple):
    """A store has applied its tombstones up to ``end``, apart from those with the ``unfinished`` ids."""

    end: FilePosition = FilePosition()
    unfinished: frozenset[bytes] = frozenset()


class _Totals(NamedTuple):
    """The size and the bucket digests of a member's tombstones up to ``end``."""

    end: FilePosition = FilePosition()
    size_bytes: int = 0
    digests: bytes = bytes(BUCKETS * DIGEST_BYTES)


def tombstone_id(tombstone: bytes) -> bytes:
    """Return the id of an encrypted tombstone."""
    return sha256(tombstone).digest()


def bucket_start(bucket: int) -> bytes:
    """Return the bound between the ids of a bucket and those of the one before it."""
    # An id has 256 bits, and its first 12 are its bucket.
    return max((bucket << 244) - 1, 0).to_bytes(32)


def bucket_digest_slice(bucket: int) -> slice:
    """Return where ``bucket_digests`` has a bucket."""
    return slice(bucket * DIGEST_BYTES, (bucket + 1) * DIGEST_BYTES)


def differing_buckets(digests: bytes, others: bytes) -> list[int]:
    """Return the buckets in which two results of ``bucket_digests`` differ."""
    slices = map(bucket_digest_slice, range(BUCKETS))
    return [bucket for bucket, at in enumerate(slices) if digests[at] != others[at]]


def bucket_of(name: bytes) -> int:
    """Return the bucket of a tombstone's id."""
    return int.from_bytes(name[:2]) >> 4


def _with_ids_added(before: bytes, ids: Iterable[bytes]) -> bytes:
    digests = bytearray(before)
    for name in ids:
        at = bucket_digest_slice(bucket_of(name))
        digests[at] = (int.from_bytes(digests[at]) ^ int.from_bytes(name[-DIGEST_BYTES:])).to_bytes(DIGEST_BYTES)
    return bytes(digests)


def _checkpoint_token(content: bytes) -> int:
    return int.from_bytes(sha256(content).digest()[:7])


class TombstoneFile:
    """The tombstones in one folder. None is ever removed. All methods may raise ``VaultUnreachableError``."""

    def __init__(self, folder: Path) -> None:
        """Use a folder. The file is created with the first tombstone."""
        self._path = folder / FILE

    def add(self, member: str, tombstones: Iterable[bytes]) -> None:
        """Store those tombstones of a member that are missing, durably.

        Raises:
            VaultFullError: nothing changed.
        """
        if rows := [(member, tombstone_id(each), each) for each in tombstones]:
            change = partial(journal.Tombstones, member=member, contents=[each for _, _, each in rows])
            with self._errors(), journal.recording(self._path, change), _SCHEMA.transaction(self._path) as file:
                file.executemany("INSERT OR IGNORE INTO tombstones VALUES (?, ?, ?)", rows)

    def of(self, member: str, after: bytes = b"", limit: int = -1) -> list[bytes]:
        """Return a member's tombstones in the order of their ids, from behind one id."""
        query = "SELECT content FROM tombstones WHERE member = ? AND id > ? ORDER BY id LIMIT ?"
        return self._select(query, member, after, limit)

    def ids(self, member: str, after: bytes = b"", limit: int = -1) -> list[bytes]:
        """Return the ids of the tombstones that ``of`` returns."""
        query = "SELECT id FROM tombstones WHERE member = ? AND id > ? ORDER BY id LIMIT ?"
        return self._select(query, member, after, limit)

    def with_ids(self, member: str, ids: Collection[bytes]) -> dict[bytes, bytes]:
        """Return, by id, a member's tombstones with these ids."""
        query = "SELECT id, CAST(content AS BLOB) FROM tombstones WHERE member = ? AND id = ?"
        return dict(self._rows(query, [(member, each) for each in ids]))

    def pages(self, member: str, after: int, last: int) -> Iterator[dict[bytes, bytes]]:
        """Yield, by id, a member's tombstones in a range of rows."""
        query = """SELECT rowid, CAST(id AS BLOB), CAST(content AS BLOB) FROM tombstones NOT INDEXED
            WHERE member = ? AND rowid > ? AND rowid <= ? ORDER BY rowid LIMIT ?"""
        while after < last and (rows := self._rows(query, [(member, after, last, PAGE_ROWS)])):
            yield {name: content for _, name, content in rows}
            after = max(after + 1, rows[-1][0])

    def end(self) -> FilePosition:
        """Return the last row."""
        found = self._rows("SELECT rowid, CAST(id AS BLOB) FROM tombstones ORDER BY rowid DESC LIMIT 1", [()])
        return FilePosition(*found[0]) if found else FilePosition()

    def _has(self, position: FilePosition) -> bool:
        return self._select("SELECT CAST(id AS BLOB) FROM tombstones WHERE rowid = ?", position.row) == [position.id]

    def index(self, keys: Mapping[bytes, bytes]) -> None:
        """Store a key for each of these ids, for ``with_keys``."""
        if keys:
            with self._writing("history") as file:
                file.executemany("INSERT OR IGNORE INTO history (id, key) VALUES (?, ?)", keys.items())

    def with_keys(self, member: str, keys: Collection[bytes]) -> list[bytes]:
        """Return a member's tombstones that were indexed under these keys."""
        query = (
            "SELECT CAST(content AS BLOB) FROM history CROSS JOIN tombstones USING (id) WHERE member = ? AND key = ?"
        )
        return [content for (content,) in self._rows(query, [(member, each) for each in keys], "history")]

    def save_checkpoint(self, checkpoint: ReplayCheckpoint) -> int:
        """Store a checkpoint. Return its random token, which only this file and its later copies know."""
        content = random(_NONCE_BYTES) + msgspec.msgpack.encode(checkpoint)
        with self._writing("checkpoints") as file:
            file.execute("INSERT INTO checkpoints VALUES (?, ?)", (token := _checkpoint_token(content), content))
            # After a power failure, the store may name an earlier one.
            file.execute("DELETE FROM checkpoints WHERE rowid <= last_insert_rowid() - ?", (_CHECKPOINTS_KEPT,))
        return token

    def load_checkpoint(self, token: int) -> ReplayCheckpoint | None:
        """Return a checkpoint; None if it is unknown or damaged."""
        query = "SELECT CAST(content AS BLOB) FROM checkpoints WHERE token = ?"
        for (content,) in self._rows(query, [(token,)], "checkpoints"):
            if content and _checkpoint_token(content) == token:
                checkpoint = msgspec.msgpack.decode(content[_NONCE_BYTES:], type=ReplayCheckpoint)
                return checkpoint if self._has(checkpoint.end) else None
        return None

    def in_bucket(self, member: str, bucket: int) -> list[bytes]:
        """Return a member's tombstones in one bucket."""
        query = "SELECT content FROM tombstones WHERE member = ? AND id > ? AND id <= ?"
        return self._select(query, member, bucket_start(bucket), bucket_start(bucket + 1))

    def bucket_digests(self, member: str) -> bytes:
        """Return the XOR of the ends of the ids in each bucket."""
        return self._totals(member).digests

    def size_bytes(self, member: str) -> int:
        """Return how much space a member's tombstones take."""
        return self._totals(member).size_bytes

    def _totals(self, member: str) -> _Totals:
        """Add the new rows, which an older release may have written, to the saved totals."""
        saved = self._saved_totals(member)
        end = self.end()
        # A plus keeps SQLite from searching by that column.
        query = "SELECT id, length(content) FROM tombstones WHERE member = ? AND +rowid BETWEEN ? AND ?"
        if saved.end.row:
            query = "SELECT id, length(content) FROM tombstones WHERE +member = ? AND rowid BETWEEN ? AND ?"
        lengths = dict(self._rows(query, [(member, saved.end.row + 1, end.row)]))
        totals = _Totals(end, saved.size_bytes + sum(lengths.values()), _with_ids_added(saved.digests, lengths))
        if end.row - saved.end.row > UNSAVED_ROWS_MAX:
            content = zlib.compress(msgspec.msgpack.encode(totals))
            # On a full or read-only disk, the next call reads these rows again.
            with suppress(VaultFullError, VaultUnreachableError), self._writing("totals") as file:
                file.execute("REPLACE INTO totals VALUES (?, ?)", (member, content))
        return totals

    def _saved_totals(self, member: str) -> _Totals:
        query = "SELECT CAST(content AS BLOB) FROM totals WHERE member = ?"
        for (content,) in self._rows(query, [(member,)], "totals"):
            # zlib has a checksum. Damaged totals are counted again.
            with suppress(zlib.error):
                totals = msgspec.msgpack.decode(zlib.decompress(content or b""), type=_Totals)
                if self._has(totals.end):
                    return totals
        return _Totals()

    def add_all(self, other: TombstoneFile) -> None:
        """Store all tombstones of another file that are missing here."""
        for member in other._select("SELECT DISTINCT member FROM tombstones"):
            self.add(member, other.of(member))

    def try_add_new(self, other: TombstoneFile) -> bool:
        """Do the same, but read only the buckets that differ. Return False if a file may be damaged."""
        try:
            return all(self._add_differing_buckets(other, member) for member in other._members())
        except VaultUnreachableError, TypeError, UnicodeDecodeError:  # Damage can change a value's type, or a text.
            return False

    def _members(self) -> Iterator[str]:
        member = ""
        query = "SELECT member FROM tombstones WHERE member > ? ORDER BY member LIMIT 1"
        while found := self._select(query, member):
            if found[0] <= member:
                raise VaultUnreachableError(f"the index of {self._path} is damaged")
            yield (member := found[0])

    def _add_differing_buckets(self, other: TombstoneFile, member: str) -> bool:
        wanted = other.bucket_digests(member)
        buckets = differing_buckets(self.bucket_digests(member), wanted)
        offered = other._ids_in(member, buckets)
        # A damaged index may hide a tombstone.
        if {*buckets}.intersection(differing_buckets(_with_ids_added(_Totals().digests, offered), wanted)):
            return False
        missing = offered - self._ids_in(member, buckets)
        new = other.with_ids(member, missing).values()
        if {*map(tombstone_id, new)} != missing:
            return False
        self.add(member, new)
        return True

    def _ids_in(self, member: str, buckets: Iterable[int]) -> set[bytes]:
        query = "SELECT id FROM tombstones WHERE member = ? AND id > ? AND id <= ?"
        ranges = [(member, bucket_start(each), bucket_start(each + 1)) for each in buckets]
        return {name for (name,) in self._rows(query, ranges)}

    def _select(self, query: str, *values: str | bytes | int) -> list[Any]:
        return [value for (value,) in self._rows(query, [values])]

    def _rows(self, query: str, parameters: Sequence[Sequence[object]], derived_table: str = "") -> list[Any]:
        """Run a query once for each set of parameters. A ``derived_table`` that it reads may not exist yet."""
        with self._errors():
            # An empty file is being created at this moment.
            if not parameters or not exists(self._path) or not self._path.stat().st_size:
                return []
            # Only a writer can undo the transaction that a crash has left. Backups may be on a read-only disk.
            is_writable = os.access(self._path, os.W_OK)
            with closing(_SCHEMA.open(self._path) if is_writable else _SCHEMA.open_read_only(self._path)) as file:
                file.execute("BEGIN")
                if derived_table and (derived_table,) not in file.execute("SELECT name FROM sqlite_master").fetchall():
                    return []
                return [row for values in parameters for row in file.execute(query, values)]

    @contextmanager
    def _writing(self, derived_table: str) -> Iterator[sqlite3.Connection]:
        with self._errors(), _SCHEMA.transaction(self._path) as file:
            file.execute(f"CREATE TABLE IF NOT EXISTS {derived_table} {_DERIVED_TABLES[derived_table]}")
            yield file

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
                raise VaultFullError(f"the disk of {self._path} is full") from None
            raise VaultUnreachableError(f"{self._path} cannot be used: {error}") from None
