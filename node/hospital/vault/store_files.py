"""Finds, creates and opens the two files of a custody store, and checks that they belong together.

Either file may be lost, or come back from an old copy. The store would then lack rows, or have keys that it has
destroyed. So it is refused unless all of this holds:

* The database has the key file's *identity*, a hash of slot 0. If that differs but the newest row opens, slot 0 is
  damaged, and ``store_repair`` rebuilds the database.
* The database's count of ``commits`` is not below that in slot 1. Each synced commit raises the count in the database
  first, so a crash leaves only the key file behind.
* The key file has each slot that the database uses, and the last overwriting that it knows (``overwritten``).
* Before each use, both paths still lead to the open files.

Two files that are set back together pass. Only the samples of ``records.store.scrubbing`` show that.

Example: slot 1 says 900, and somebody copies back a database that says 850. The store is refused.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from caretrace.keys.private_file import sync_folder, write_private
from caretrace.paths import exists, is_dir
from node.hospital.vault.errors import (
    DatabaseDamagedError,
    RowDamagedError,
    StoreMismatchError,
    StoreOutdatedError,
    VaultFullError,
    VaultUnreachableError,
)
from node.hospital.vault.folder import shred_files, translate_disk_errors
from node.hospital.vault.mounts import MARKER, MARKER_TEXT, ROW_KEYS, UNPACKED_KEYS, MountGuard, mount_guards
from node.hospital.vault.rows import (
    BLOB,
    DATABASE,
    ERASING,
    FIRST_SLOT,
    NO_KEY,
    RECORD,
    SCHEMA,
    RowKeyFile,
    decrypt_row,
    lookup_tag_range,
    new_key_file_header,
)
from node.settings.config import Config
from node.settings.home import Home
from storage.files import make_folder
from storage.sqlite import is_corruption_error, is_out_of_memory

STORE = "store"
"""The usual name of the database's folder."""
REPAIR = "see docs/operating/repair.md, A store that does not match"


@dataclass(frozen=True, slots=True)
class StorePaths:
    """The folders of a store's database and of its key file, and the disks that must be mounted to use them."""

    folder: Path
    keys: Path
    mounts: tuple[MountGuard, ...] = ()

    @classmethod
    def of(cls, home: Home, config: Config) -> Self:
        """Return the paths of a node's store."""
        mounts = mount_guards(home, config)
        folder = home.resolve(config.store or STORE)
        needed = [mounts["datakeys"]]
        # A home that has had its vault in an object store keeps the database where it is.
        if not config.store and "vault" in mounts and not exists(folder / DATABASE):
            folder = mounts["vault"].path / STORE
            needed.append(mounts["vault"])
        return cls(folder, mounts["datakeys"].path, tuple(needed))

    @classmethod
    def unpacked_in(cls, folder: Path) -> Self:
        """Return the paths of the store in a backup that was unpacked to be read."""
        return cls(folder / STORE, folder / "datakeys")

    @property
    def database(self) -> Path:
        """The path of the database."""
        return self.folder / DATABASE

    @property
    def key_file(self) -> Path:
        """The path of the key file."""
        return self.keys / ROW_KEYS

    def require_mounted(self) -> None:
        """Raise ``DiskMissingError`` if a disk is missing."""
        for mount in self.mounts:
            mount.require()

    def has_a_file(self) -> bool:
        """Tell whether one of the two files exists."""
        return exists(self.key_file) or exists(self.database)

    def remove_database(self) -> None:
        """Remove the database with its write-ahead log."""
        for ending in ("-wal", "-shm", ""):
            Path(f"{self.database}{ending}").unlink(missing_ok=True)

    def finish_unpacking(self) -> None:
        """Remove a store whose rows an earlier release has all written as files. They then become rows again."""
        keys = self.keys / UNPACKED_KEYS
        if exists(keys):
            self.remove_database()
            if is_dir(self.folder):
                sync_folder(self.folder)
                if not any(self.folder.iterdir()) and not self.folder.is_mount():
                    self.folder.rmdir()
            shred_files([keys], unlinks=False)
            write_private(self.keys / MARKER, MARKER_TEXT, replace=True)
            keys.unlink()


@contextmanager
def translate_store_errors() -> Iterator[None]:
    """Turn the errors of SQLite and of a disk into those of the vault."""
    try:
        with translate_disk_errors():
            yield
    except (MemoryError, sqlite3.Error) as error:
        if is_out_of_memory(error):
            raise DatabaseDamagedError("the index of the store is damaged, or the node lacks memory") from None
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
            raise VaultFullError("the disk of the store is full") from None
        if is_corruption_error(error):
            raise DatabaseDamagedError(f"the database of the store is damaged: {error}") from None
        raise VaultUnreachableError(f"the store cannot be used: {error}") from None


def read_store_metadata(database: sqlite3.Connection, name: str) -> Any:
    """Return a value of the metadata table ``notes``; None if there is none. Backups leave that table out."""
    row = database.execute("SELECT value FROM notes WHERE name = ?", (name,)).fetchone()
    return row and row[0]


def write_store_metadata(database: sqlite3.Connection, name: str, value: int | str) -> None:
    """Write a metadata value, in the current transaction."""
    database.execute("INSERT OR REPLACE INTO notes VALUES (?, ?)", (name, value))


def key_slots_to_shred(database: sqlite3.Connection, keys: RowKeyFile) -> list[int]:
    """Return the slots whose keys must be overwritten. A damaged number must not destroy the key of another row."""
    query = "SELECT slot FROM dead WHERE slot >= ? AND slot < ? AND slot NOT IN (SELECT slot FROM items)"
    return [slot for (slot,) in database.execute(query, (FIRST_SLOT, keys.slots))]


def count_data_keys_and_blob_rows(database: sqlite3.Connection) -> tuple[int, int]:
    """Return how many data keys must have a ciphertext, and how many ciphertexts are rows."""
    count = "(SELECT count(*) FROM items WHERE tag > ? AND tag < ?)"
    tags = (*lookup_tag_range(RECORD), *lookup_tag_range(ERASING), *lookup_tag_range(BLOB))
    records, erasing, blobs = database.execute(f"SELECT {count}, {count}, {count}", tags).fetchone()
    return max(records - erasing, 0), blobs


def open_or_create_database(path: Path) -> sqlite3.Connection:
    """Open a database for writing, and create it if it is missing."""
    is_new = not exists(path)
    database = SCHEMA.open(path)
    if is_new:
        sync_folder(path.parent)
    return database


def bind_database_to_key_file(database: sqlite3.Connection, keys: RowKeyFile) -> None:
    """Declare that a database and a key file belong together, as they are now."""
    commits = max(keys.commits, read_store_metadata(database, "commits") or 0) + 1
    with database:
        for name, value in (("identity", keys.identity), ("commits", commits), ("overwritten", 0)):
            write_store_metadata(database, name, value)
    keys.write_commit_count(commits)
    keys.sync()


class StoreFiles:
    """The open files of a store.

    Attributes:
        writer: None if they were opened for reading.
    """

    def __init__(self, paths: StorePaths, *, writable: bool) -> None:
        """Open the files. With ``writable``, create them if there are none.

        Raises:
            StoreMismatchError: they do not belong together. Nothing was changed.
            DatabaseDamagedError: they belong together, but the index key has changed.
        """
        self._place = paths
        self._paths = str(paths.key_file), str(paths.database)  # Each read looks at them.
        if not exists(paths.key_file):
            if exists(paths.database) or not writable:
                raise StoreMismatchError(f"the key file {paths.key_file} is missing; {REPAIR}")
            make_folder(paths.keys)
            # By a rename, not a link: a crash must not leave a second name, which would be shredded as a leftover.
            write_private(paths.key_file, new_key_file_header(), replace=True)
        with ExitStack() as opened:
            self.keys = keys = opened.enter_context(closing(RowKeyFile(paths.key_file, writable=writable)))
            may_be_new = writable and keys.is_unused
            if not exists(paths.database) and not may_be_new:
                raise StoreOutdatedError(f"the database {paths.database} is missing; {REPAIR}")
            self.writer = opened.enter_context(closing(open_or_create_database(paths.database))) if writable else None
            if self.writer and may_be_new and read_store_metadata(self.writer, "identity") in (None, keys.identity):
                bind_database_to_key_file(self.writer, keys)
            self.reader = opened.enter_context(closing(self._open_reader()))
            self._check()
            if writable and exists(paths.keys / MARKER):
                # Older releases then take the disk for missing. With it, they would confirm erasures of living keys.
                (paths.keys / MARKER).unlink()
                sync_folder(paths.keys)
            self._inodes = self._find_inodes()
            self._opened = opened.pop_all()

    def _open_reader(self) -> sqlite3.Connection:
        try:
            return SCHEMA.open_read_only(self._place.database)
        except sqlite3.OperationalError:
            if self.writer:
                raise
            return SCHEMA.open_read_only(self._place.database, is_changing=False)

    def _check(self) -> None:
        # The key file first: a running node changes it after the database.
        paths = self._place
        commits = self.keys.commits
        identity = read_store_metadata(self.reader, "identity")
        if identity is None:
            raise StoreOutdatedError(f"the database {paths.database} is empty; {REPAIR}")
        if identity != self.keys.identity and not self._opens_newest_row():
            raise StoreMismatchError(f"{paths.database} belongs to another key file than {paths.key_file}; {REPAIR}")
        own_commits, overwritten = (read_store_metadata(self.reader, name) for name in ("commits", "overwritten"))
        if not isinstance(own_commits, int) or not isinstance(overwritten, int):
            raise DatabaseDamagedError("the store's metadata is damaged")
        if own_commits < commits:
            raise StoreOutdatedError(f"{paths.database} is older than its key file; {REPAIR}")
        newest = self.reader.execute("SELECT rowid, slot FROM items ORDER BY rowid DESC LIMIT 1").fetchall()
        last, slot = newest[0] if newest else (0, 0)
        if slot != last:
            raise DatabaseDamagedError("the definition of the store's table has changed")
        if last >= self.keys.slots or overwritten > self.keys.commits:
            raise StoreOutdatedError(f"{paths.key_file} is older than its database; {REPAIR}")
        if identity != self.keys.identity:
            raise DatabaseDamagedError(f"the index key in {paths.key_file} has changed")

    def _opens_newest_row(self) -> bool:
        for slot, encrypted in self.reader.execute(
            "SELECT slot, sealed FROM items ORDER BY slot DESC LIMIT 1"
        ).fetchall():
            with suppress(RowDamagedError):
                return bool(decrypt_row(self.keys.key(slot), encrypted))
        return False

    def are_in_place(self) -> bool:
        """Tell whether the paths still lead to the open files. A deleted file would go on working, until a restart."""
        try:
            return self._find_inodes() == self._inodes
        except OSError:
            return False

    def _find_inodes(self) -> tuple[int, ...]:
        keys, database = map(os.stat, self._paths)
        return keys.st_dev, keys.st_ino, database.st_dev, database.st_ino

    def close(self) -> None:
        """Close the files."""
        self._opened.close()


def is_store_unused(paths: StorePaths) -> bool:
    """Tell whether a store has never had a row, because its creation has failed or has not begun."""
    if not exists(paths.key_file):
        return not exists(paths.database)
    with closing(RowKeyFile(paths.key_file, writable=False)) as keys:
        return keys.is_unused


def open_store_accepting_loss(paths: StorePaths) -> StoreFiles:
    """Open a store although its database is missing, or one of its files is an old copy."""
    with (
        closing(RowKeyFile(paths.key_file, writable=True)) as keys,
        closing(open_or_create_database(paths.database)) as database,
    ):
        with database:
            # Their keys were overwritten since, or are lost.
            slots = database.execute("SELECT slot FROM items")
            keyless = [row for row in slots if keys.key(row[0]) == NO_KEY]
            database.executemany("DELETE FROM items WHERE slot = ?", keyless)
            database.execute("DELETE FROM dead WHERE slot >= ?", (keys.slots,))
            database.execute("DELETE FROM backups")
            database.execute("DELETE FROM notes WHERE name LIKE 'own %'")
        bind_database_to_key_file(database, keys)
    return StoreFiles(paths, writable=True)
