"""Opens every SQLite file of a node or gateway: private to its user, synced at every commit, and with a version."""

import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from caretrace.paths import exists
from storage.files import make_folder
from storage.journal import is_recorded
from storage.recorded_sqlite import RecordedConnection, schema_versions

DAMAGED = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_TOOBIG}
"""No value that we store is near SQLite's limit of 1 GB, so one that is too big has a damaged length."""
BUSY_S = 30.0
OLDEST_VERSION = (3, 35)
"""Earlier versions of SQLite reject ``ON CONFLICT DO UPDATE`` without a conflict target."""


class FileDamagedError(sqlite3.DatabaseError):
    """A file is damaged, or is not an SQLite file."""

    code = "trade.damaged"


class FileTooNewError(sqlite3.DatabaseError):
    """A newer release has changed the tables of a file."""

    code = "program.too_old"


@dataclass(frozen=True, slots=True)
class FileSchema:
    """The tables of one kind of file. A file's version is the number of migrations that it has had.

    Attributes:
        tables: the SQL that creates version 0. It also runs on existing files of that version: use ``IF NOT EXISTS``.
        migrations: each one leads to the next version, in one transaction. Never change one that was released.
        journal: ``DELETE`` suits a file that is opened for one transaction at a time.
        pragmas: settings of each connection, such as ``cache_size = -16384``.
        page_bytes: the size of a page in a new file.
        is_journaled: False only if no restore needs the file, or its changes enter the journal in another way.
    """

    tables: str
    migrations: Sequence[Callable[[sqlite3.Connection], object]] = ()
    journal: Literal["WAL", "DELETE"] = "WAL"
    pragmas: Sequence[str] = ()
    page_bytes: int = 4096
    is_journaled: bool = True

    def open(self, path: Path, *, migrates: bool = True) -> sqlite3.Connection:
        """Open, create or migrate a file. Callers with several threads need a lock of their own.

        Only a file's owner ``migrates`` it: the node under its home's lock, or a command that has made the file. Any
        other command takes the tables as they are, because an earlier release may be running on them.

        Raises:
            FileDamagedError, FileTooNewError: the file is left as it is.
        """
        # Never open an existing file beside SQLite: closing it would release the locks of this process.
        if not exists(path):
            make_folder(path.parent)
            os.close(os.open(path, os.O_CREAT | os.O_RDWR, 0o600))
        factory = RecordedConnection if self.is_journaled and is_recorded(path) else sqlite3.Connection
        opened = sqlite3.connect(path, timeout=BUSY_S, check_same_thread=False, factory=factory)
        with _checked(opened, path) as connection:
            version = self._version(connection, path)
            at_open = schema_versions(connection)
            if not connection.execute("PRAGMA page_count").fetchone()[0]:
                connection.execute(f"PRAGMA page_size = {self.page_bytes}")
                connection.execute(f"PRAGMA application_id = {secrets.randbelow((1 << 31) - 1) + 1}")
            # Only some builds of SQLite overwrite deleted rows by default.
            for pragma in (f"journal_mode = {self.journal}", "synchronous = FULL", "secure_delete = ON", *self.pragmas):
                connection.execute(f"PRAGMA {pragma}")
            if migrates and version == 0:
                connection.executescript(self.tables)
            while migrates and version < len(self.migrations):
                version = self._migrate(connection, path)
            if isinstance(connection, RecordedConnection):
                connection.begin_recording(path, at_open)
            return connection

    def open_read_only(self, path: Path, *, is_changing: bool = True) -> sqlite3.Connection:
        """Open an existing file without migrating it. It raises the same errors as ``open``.

        Unless the file ``is_changing``, this also works on a read-only disk.
        """
        # SQLite creates two files beside the database, unless it is told that nobody writes.
        how = "mode=ro" if is_changing or exists(Path(f"{path}-wal")) else "immutable=1"
        uri = f"{path.resolve().as_uri()}?{how}"
        with _checked(sqlite3.connect(uri, timeout=BUSY_S, check_same_thread=False, uri=True), path) as connection:
            self._version(connection, path)
            for pragma in self.pragmas:
                connection.execute(f"PRAGMA {pragma}")
            return connection

    @contextmanager
    def transaction(self, path: Path, *, migrates: bool = True) -> Iterator[sqlite3.Connection]:
        """Open a file for one transaction."""
        with closing(self.open(path, migrates=migrates)) as connection, connection:
            yield connection

    @contextmanager
    def attached(self, connection: sqlite3.Connection, path: Path) -> Iterator[None]:
        """Migrate another file of this kind, and make it readable as ``old`` for one transaction."""
        self.open(path).close()
        connection.execute("ATTACH ? AS old", (str(path),))
        try:
            if isinstance(connection, RecordedConnection):
                connection.record_next_commit_whole()
            with connection:
                yield
        finally:
            connection.execute("DETACH old")

    def _version(self, connection: sqlite3.Connection, path: Path) -> int:
        version: int = connection.execute("PRAGMA user_version").fetchone()[0]
        if version < 0:
            raise FileDamagedError(f"{path}: its schema version is negative")
        if version > (known := len(self.migrations)):
            raise FileTooNewError(
                f"{path} was written by a newer release of CareTrace: it has schema version {version}, and this "
                f"release knows up to {known}. Install the newer release"
            )
        return version

    def _migrate(self, connection: sqlite3.Connection, path: Path) -> int:
        """Run the next migration, unless another connection has done the last one meanwhile. Return the version."""
        with connection:
            connection.execute("BEGIN IMMEDIATE")
            if (version := self._version(connection, path)) < len(self.migrations):
                self.migrations[version](connection)
                assert connection.in_transaction, "a migration must not commit, which executescript does"
                version += 1
                connection.execute(f"PRAGMA user_version = {version}")
        return version


def compact(connection: sqlite3.Connection) -> bool:
    """Write a file again, so that neither it nor its journal keeps remains of changed or deleted rows.

    Return False if a reader still needs the old pages. Then call it again later.
    """
    connection.execute("VACUUM")
    connection.commit()  # For the journal: row ids may have changed.
    return checkpoint_wal(connection)


def checkpoint_wal(connection: sqlite3.Connection, *, keeps_space: bool = False) -> bool:
    """Move the write-ahead log into its file, and empty it. Return False at once if a reader still needs the log.

    Later commits are faster if the log ``keeps_space``, because its file need not grow again.
    """
    connection.execute("PRAGMA busy_timeout = 0")
    try:
        return not connection.execute(f"PRAGMA wal_checkpoint({'RESTART' if keeps_space else 'TRUNCATE'})").fetchone()[
            0
        ]
    finally:
        connection.execute(f"PRAGMA busy_timeout = {BUSY_S * 1000:.0f}")


def is_corruption_error(error: BaseException) -> bool:
    """Tell whether an error says that a file is damaged."""
    # The low byte is the kind of error, and the others say where it happened.
    return isinstance(error, FileDamagedError) or getattr(error, "sqlite_errorcode", 0) & 0xFF in DAMAGED


def is_out_of_memory(error: BaseException) -> bool:
    """Tell whether SQLite got no memory. It also says so if a damaged entry of an index claims to have gigabytes."""
    # After a query's first row, Python raises an InternalError without a code instead.
    return isinstance(error, MemoryError | sqlite3.InternalError) and not hasattr(error, "sqlite_errorcode")


def find_corruption(path: Path) -> str:
    """Read a whole file, and compare its indexes with its tables. Return the first damage; empty if there is none.

    Others may write meanwhile. SQLite has no checksums, so a changed value shows only if an index has it too.

    Raises:
        sqlite3.Error: the file cannot be checked now.
    """
    try:
        with closing(_connect_existing(path)) as connection:
            connection.text_factory = bytes
            (found,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
    except UnicodeDecodeError:  # SQLite's message quotes a damaged definition of a table.
        return "malformed database schema"
    except sqlite3.DatabaseError as error:
        if is_corruption_error(error) or error.sqlite_errorcode == sqlite3.SQLITE_ERROR:
            return str(error)
        raise
    return "" if found == b"ok" else str(found.decode(errors="replace").splitlines()[-1])


def read_application_id(path: Path) -> int:
    """Return the random number that a file got when it was created, and that its copies have too; 0 before 0.7.0.

    Raises:
        sqlite3.Error: the file cannot be read.
    """
    with closing(_connect_existing(path)) as connection:
        return int(connection.execute("PRAGMA application_id").fetchone()[0])


def query_integer(path: Path, query: str) -> int:
    """Return the number that a query selects; 0 if there is none, or the file does not have that table yet.

    Raises:
        sqlite3.Error: the file cannot be read.
    """
    with closing(_connect_existing(path)) as connection:
        try:
            (found,) = connection.execute(query).fetchone() or (0,)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
            return 0
    return found if isinstance(found, int) else 0


def _connect_existing(path: Path) -> sqlite3.Connection:
    # For writing if the disk allows it: only a writer can undo the transaction that a crash has left.
    return sqlite3.connect(f"{path.resolve().as_uri()}?mode=rw", timeout=BUSY_S, uri=True)


@contextmanager
def _checked(connection: sqlite3.Connection, path: Path) -> Iterator[sqlite3.Connection]:
    """Close a new connection if it cannot be used, and name a damaged file."""
    try:
        yield connection
    except BaseException as error:
        connection.close()
        if isinstance(error, UnicodeDecodeError):
            raise FileDamagedError(f"{path}: malformed database schema") from None
        if is_corruption_error(error):
            raise FileDamagedError(f"{path}: {error}") from None
        raise
