"""Reads a file of a home as it is at one moment, while the node may write to it."""

import errno
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

from caretrace.paths import exists
from node.hospital.backup.sets import BackupError
from node.hospital.vault.folder import probe_write_error
from storage.sqlite import BUSY_S, find_corruption, is_corruption_error

SCRATCH = ".backup-"
"""Begins the name of a folder with a temporary copy."""
UNREADABLE = "the disk cannot read it"
_ATTEMPTS = 20


class DamagedFileError(Exception):
    """A file of the home is damaged."""


@contextmanager
def open_checked_copy(path: Path) -> Iterator[IO[bytes]]:
    """Open a copy of a database after checking all of it. Another file only grows, and is opened as it is.

    Raises:
        DamagedFileError: the database is damaged.
        BackupError: it cannot be copied.
    """
    with ExitStack() as stack:
        copy = path
        if path.suffix == ".db":
            # The copy is made beside the original, where it is equally safe, or else in a private folder in TMPDIR.
            # It must not lie among the backups, which hold nothing unencrypted.
            beside = None if is_read_only(path.parent) else path.parent
            with _naming_errors(path):
                copy = Path(stack.enter_context(TemporaryDirectory(prefix=SCRATCH, dir=beside)), path.name)
                original = path if beside else _copy_files(path, copy.with_name("original"))
                with closing(sqlite3.connect(original)) as source, closing(sqlite3.connect(copy)) as target:
                    source.backup(target)
                if damage := find_corruption(copy):
                    raise DamagedFileError(damage)
        yield stack.enter_context(copy.open("rb"))


@contextmanager
def open_database_file_in_place(path: Path) -> Iterator[IO[bytes]]:
    """Open a database's own file, without a check. It has all commits so far, and new ones wait in its WAL.

    If that is not possible now, this is ``open_checked_copy``. It raises the same errors.
    """
    if path.suffix == ".db" and not is_read_only(path.parent):
        # The file is closed last, because that releases all locks that this process has on it.
        with path.open("rb") as file, closing(sqlite3.connect(path, timeout=BUSY_S)) as reader:
            with _naming_errors(path):
                is_frozen = _freeze(path, reader)
            if is_frozen:
                yield file
                return
    with open_checked_copy(path) as copy:
        yield copy


def _freeze(path: Path, reader: sqlite3.Connection) -> bool:
    """Begin a read of exactly what the main file has. SQLite moves no later commit there until that read ends."""
    with closing(sqlite3.connect(path, timeout=BUSY_S)) as other:
        for _ in range(_ATTEMPTS):
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM sqlite_master").fetchall()
            is_busy, logged, moved = other.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
            if not is_busy and logged == moved:
                return True
            reader.rollback()
    return False


@contextmanager
def _naming_errors(database: Path) -> Iterator[None]:
    try:
        yield
    except UnicodeDecodeError:  # SQLite's message quotes a damaged definition of a table.
        raise DamagedFileError("malformed database schema") from None
    except (OSError, sqlite3.Error) as error:
        if is_corruption_error(error) or getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_ERROR:
            raise DamagedFileError(error) from None
        # If the home's disk is full, this must not look like a full disk of backups.
        raise BackupError("backup.database", f"{database} cannot be copied: {error}") from None


def is_read_only(folder: Path) -> bool:
    """Tell whether a folder is on a read-only file system."""
    error = probe_write_error(folder)
    return error is not None and error.errno == errno.EROFS


def _copy_files(database: Path, copy: Path) -> Path:
    """Copy a database and its WAL, because SQLite cannot always open them on a read-only disk."""
    endings = [ending for ending in ("", "-wal", "-journal") if exists(Path(f"{database}{ending}"))]

    def changed() -> list[int]:
        return [Path(f"{database}{ending}").stat().st_mtime_ns for ending in endings]

    before = changed()
    for ending in endings:
        shutil.copyfile(f"{database}{ending}", f"{copy}{ending}")
    if changed() != before:
        # The disk is read-only for this command alone, for example in a container.
        raise OSError(errno.EROFS, "the database changed during the copy; let this command write to its folder")
    return copy
