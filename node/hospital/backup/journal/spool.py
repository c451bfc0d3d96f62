"""The file in which entries wait until they are sent, with the state of their chain. All calls block on the disk."""

import shutil
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Lock

import msgspec

from node.hospital.backup.journal.entries import roots_of
from node.settings.config import Config
from node.settings.home import Home
from storage.journal import CHUNK_BYTES
from storage.sqlite import FileSchema

BYTES_MAX = 4 << 30
_PAGE_BYTES = 4096
_KEPT_BYTES = 16 << 20
_SCHEMA = FileSchema(
    """
    CREATE TABLE IF NOT EXISTS entries (number INTEGER PRIMARY KEY, encrypted BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS watched (name TEXT PRIMARY KEY, digest BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS state (chain TEXT PRIMARY KEY, settings TEXT, last INTEGER, settled INTEGER,
        sent INTEGER, has_backup INTEGER, is_old_copy INTEGER);
    """,
    # Entries have the keys of records that may be erased later. The write-ahead log begins again before it reaches
    # its limit, because a sync takes longer if its file has grown.
    pragmas=(f"journal_size_limit = {1 << 20}", "wal_autocheckpoint = 200"),
    is_journaled=False,
)


class ChainState(msgspec.Struct, frozen=True, kw_only=True):
    """A chain, as its home knows it.

    Attributes:
        settings: those that a chain cannot outlive: its destination, its recipients and its roots.
        last, sent: the numbers of the last entry, and of the last one at the destination.
        settled: the changes of all entries before this one are committed or void.
    """

    chain: str
    settings: str
    last: int = 0
    settled: int = 1
    sent: int = 0
    has_backup: bool = False
    is_old_copy: bool = False

    @property
    def folder(self) -> str:
        """The ``backup_folder`` of the chain, which need not be that in the edited settings."""
        return str(msgspec.json.decode(self.settings)[0])


def chain_settings(config: Config) -> str:
    """Return the ``settings`` of a chain that begins now."""
    bucket = config.backup_bucket if isinstance(config.backup_bucket, str) else config.backup_bucket.url
    roots = [*map(str, roots_of(Home(Path()), config).values())]
    return msgspec.json.encode([config.backup_folder, bucket, sorted(config.backup_to), roots]).decode()


def spool_file(home: Home) -> Path:
    """Return the path of a home's spool."""
    return home.path / "journal.db"


def read_chain_state(home: Home) -> ChainState | None:
    """Return the state in a home's spool, also beside its node; None if there is no usable one."""
    try:
        with closing(_SCHEMA.open_read_only(spool_file(home))) as file:
            row = file.execute("SELECT * FROM state").fetchone()
    except sqlite3.Error:
        return None
    return ChainState(**dict(zip(ChainState.__struct_fields__, row, strict=True))) if row else None


def remove_spool(home: Home) -> None:
    """End the chain of a home whose spool is not open. Its node begins a new one with a backup."""
    for ending in ("", "-wal", "-shm"):
        Path(f"{spool_file(home)}{ending}").unlink(missing_ok=True)


class Spool:
    """The open file, for any number of threads. Each method may raise ``sqlite3.Error``."""

    def __init__(self, home: Home, state: ChainState) -> None:
        """Open the spool that has this state, or create it."""
        self._lock = Lock()
        self._file = _SCHEMA.open(path := spool_file(home))
        try:
            # The store needs the disk more.
            size_bytes = min(BYTES_MAX, path.stat().st_size + shutil.disk_usage(path).free // 4)
            self._file.execute(f"PRAGMA max_page_count = {size_bytes // _PAGE_BYTES}")
            with self._transaction(sync=True) as file:
                file.execute("INSERT OR IGNORE INTO state VALUES (?, ?, ?, ?, ?, ?, ?)", msgspec.structs.astuple(state))
        except BaseException:
            self._file.close()
            raise

    def add(self, number: int, encrypted: bytes, settled: int, *, sync: bool) -> None:
        """Add the next entry."""
        with self._transaction(sync=sync) as file:
            file.execute("INSERT INTO entries VALUES (?, ?)", (number, encrypted))
            file.execute("UPDATE state SET last = ?, settled = ?", (number, settled))

    def oldest(self, first: int, last: int) -> list[bytes]:
        """Return the entries for the next file, between two numbers."""
        entries = []
        size_bytes = 0
        query = "SELECT encrypted FROM entries WHERE number BETWEEN ? AND ? ORDER BY number"
        with self._lock, closing(self._file.execute(query, (first, last))) as rows:
            while size_bytes < CHUNK_BYTES and (row := rows.fetchone()):
                entries.append(row[0])
                size_bytes += len(row[0])
        return entries

    def remove_sent(self, sent: int) -> None:
        """Remove entries. If a power failure brings them back, they are found at the destination."""
        with self._transaction(sync=False) as file:
            file.execute("DELETE FROM entries WHERE number <= ?", (sent,))
            file.execute("UPDATE state SET sent = ?", (sent,))

    def shrink(self) -> None:
        """Give back the space that an outage has taken, if no entry waits."""
        with self._lock:
            is_large = self._file.execute("PRAGMA freelist_count").fetchone()[0] * _PAGE_BYTES > _KEPT_BYTES
            if is_large and not self._file.execute("SELECT 1 FROM entries LIMIT 1").fetchall():
                self._file.execute("VACUUM")

    def save_flags(self, *, has_backup: bool, is_old_copy: bool) -> None:
        """Change these parts of the state."""
        with self._transaction(sync=True) as file:
            file.execute("UPDATE state SET has_backup = ?, is_old_copy = ?", (has_backup, is_old_copy))

    def watched(self) -> dict[str, bytes]:
        """Return the digest that each watched file had in its last entry."""
        with self._lock:
            return dict(self._file.execute("SELECT * FROM watched"))

    def save_watched(self, digests: Mapping[str, bytes]) -> None:
        """Replace these digests."""
        with self._transaction(sync=False) as file:
            file.execute("DELETE FROM watched")
            file.executemany("INSERT INTO watched VALUES (?, ?)", digests.items())

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._file.close()

    @contextmanager
    def _transaction(self, *, sync: bool) -> Iterator[sqlite3.Connection]:
        with self._lock:
            self._file.execute(f"PRAGMA synchronous = {'FULL' if sync else 'NORMAL'}")
            with self._file:
                yield self._file
