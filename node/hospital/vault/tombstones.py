"""Stores tombstones: encrypted marks that a member has erased a patient (``people.patient_erasure``).

A home has those of all members in one file, and a folder of backups has a copy that all its sets share.
All calls block on the disk.
"""

import os
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from threading import Lock
from typing import Any

from node.hospital.vault.errors import VaultFullError, VaultUnreachableError
from storage.sqlite import FileSchema

FILE = "tombstones.db"
BUCKETS, DIGEST_BYTES = 4096, 16
"""Tombstones are compared in buckets, by the first 12 bits of their ids."""
_SCHEMA = FileSchema(
    "CREATE TABLE IF NOT EXISTS tombstones (member TEXT, id BLOB, content BLOB NOT NULL, PRIMARY KEY (member, id));",
    journal="DELETE",
)


def tombstone_id(tombstone: bytes) -> bytes:
    """Return the id of an encrypted tombstone."""
    return sha256(tombstone).digest()


def bucket_start(bucket: int) -> bytes:
    """Return the bound between the ids of a bucket and those of the one before it."""
    return max((bucket << 244) - 1, 0).to_bytes(32)


def bucket_digest_slice(bucket: int) -> slice:
    """Return where ``bucket_digests`` has a bucket."""
    return slice(bucket * DIGEST_BYTES, (bucket + 1) * DIGEST_BYTES)


def bucket_of(name: bytes) -> int:
    """Return the bucket of a tombstone's id."""
    return int.from_bytes(name[:2]) >> 4


class TombstoneFile:
    """The tombstones in one folder. None is ever removed. All methods may raise ``VaultUnreachableError``."""

    def __init__(self, folder: Path) -> None:
        """Use a folder. The file is created with the first tombstone."""
        self._path = folder / FILE
        self._sizes: dict[str, int] = {}
        self._digests: dict[str, tuple[int, list[bytes], bytes]] = {}
        """By member: the number and the id of the file's last row, and the digests up to it."""
        self._counting = Lock()

    def add(self, member: str, tombstones: Iterable[bytes]) -> None:
        """Store those tombstones of a member that are missing, durably.

        Raises:
            VaultFullError: nothing changed.
        """
        if rows := [(member, tombstone_id(each), each) for each in tombstones]:
            insert = "INSERT OR IGNORE INTO tombstones VALUES (?, ?, ?)"
            with self._counting:
                with self._errors(), _SCHEMA.transaction(self._path) as file:
                    added_bytes = sum(len(row[2]) for row in rows if file.execute(insert, row).rowcount)
                if member in self._sizes:
                    self._sizes[member] += added_bytes

    def of(self, member: str, after: bytes = b"", limit: int = -1) -> list[bytes]:
        """Return a member's tombstones in the order of their ids, from behind one id."""
        query = "SELECT content FROM tombstones WHERE member = ? AND id > ? ORDER BY id LIMIT ?"
        return self._select(query, member, after, limit)

    def summary(self, member: str) -> bytes:
        """Return a digest that is equal for two files if they have the same tombstones of a member."""
        return sha256(b"".join(self._select("SELECT id FROM tombstones WHERE member = ? ORDER BY id", member))).digest()

    def in_bucket(self, member: str, bucket: int) -> list[bytes]:
        """Return a member's tombstones in one bucket."""
        query = "SELECT content FROM tombstones WHERE member = ? AND id > ? AND id <= ?"
        return self._select(query, member, bucket_start(bucket), bucket_start(bucket + 1))

    def bucket_digests(self, member: str) -> bytes:
        """Return the XOR of the ends of the ids in each bucket. Only the rows since the last call are read."""
        id_at = "SELECT id FROM tombstones WHERE rowid = ?"
        row, row_id, known = self._digests.get(member, (0, [], b""))
        last = sum(self._select("SELECT rowid FROM tombstones ORDER BY rowid DESC LIMIT 1"))
        # The file may have been lost or replaced. A plus keeps SQLite from searching by that column.
        if row and self._select(id_at, row) == row_id:
            digests = bytearray(known)
            query = "SELECT id FROM tombstones WHERE +member = ? AND rowid BETWEEN ? AND ?"
        else:
            row, digests = 0, bytearray(BUCKETS * DIGEST_BYTES)
            query = "SELECT id FROM tombstones WHERE member = ? AND +rowid BETWEEN ? AND ?"
        for name in self._select(query, member, row + 1, last):
            at = bucket_digest_slice(bucket_of(name))
            digests[at] = (int.from_bytes(digests[at]) ^ int.from_bytes(name[-DIGEST_BYTES:])).to_bytes(DIGEST_BYTES)
        self._digests[member] = (last, self._select(id_at, last), bytes(digests))
        return bytes(digests)

    def size_bytes(self, member: str) -> int:
        """Return how much space a member's tombstones take. Only the first call reads them: ``add`` keeps count."""
        query = "SELECT sum(length(content)) FROM tombstones WHERE member = ? GROUP BY member"
        with self._counting:
            if member not in self._sizes:
                self._sizes[member] = sum(self._select(query, member))
            return self._sizes[member]

    def add_all(self, other: "TombstoneFile") -> None:
        """Store all tombstones of another file that are missing here."""
        for member in other._select("SELECT DISTINCT member FROM tombstones"):
            self.add(member, other.of(member))

    def _select(self, query: str, *values: str | bytes | int) -> list[Any]:
        with self._errors():
            # An empty file is being created at this moment.
            if not self._path.exists() or not self._path.stat().st_size:
                return []
            # Only a writer can undo the transaction that a crash has left. Backups may be on a read-only disk.
            is_writable = os.access(self._path, os.W_OK)
            with closing(_SCHEMA.open(self._path) if is_writable else _SCHEMA.open_read_only(self._path)) as file:
                return [value for (value,) in file.execute(query, values)]

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
                raise VaultFullError(f"the disk of {self._path} is full") from None
            raise VaultUnreachableError(f"{self._path} cannot be used: {error}") from None
