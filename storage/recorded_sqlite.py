"""Gives the journal the rows that each SQLite transaction changes, and applies them in a restore.

Temporary triggers collect the rows in a temporary table, so a rollback drops them too. Rows only fit the tables for
which they were made. So a file that was created, migrated or vacuumed is recorded whole, or needs a backup if it is
large.
"""

import sqlite3
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from io import BytesIO
from pathlib import Path
from types import TracebackType
from typing import Literal

from msgspec import msgpack
from typing import override

from storage import journal

WHOLE_BYTES_MAX = 16 << 20

SchemaVersions = tuple[int, int]


def schema_versions(connection: sqlite3.Connection) -> SchemaVersions:
    """Return two numbers, of which at least one changes with each migration, new table and ``VACUUM``."""
    schema, user = (connection.execute(f"PRAGMA main.{each}_version").fetchone()[0] for each in ("schema", "user"))
    return schema, user


class RecordedConnection(sqlite3.Connection):
    """A connection whose commits go into the journal."""

    _path: Path | None = None
    _versions: SchemaVersions | None = None

    def begin_recording(self, path: Path, at_open: SchemaVersions) -> None:
        """Record all changes since the file had these versions."""
        self.create_function("journal_image", -1, lambda *values: msgpack.encode(values))
        self.execute("PRAGMA temp_store = MEMORY")
        self.execute("CREATE TEMP TABLE journal_rows (name, old, new)")
        self._path = path
        self._versions = at_open
        self._add_triggers()
        self.commit()

    def record_next_commit_whole(self) -> None:
        """Collect no rows until the next commit, because there may be too many for the memory."""
        self._drop_triggers()
        self._versions = None

    @override
    def commit(self) -> None:
        """Record the transaction, and commit it."""
        if self._path is None:
            super().commit()
            return
        rows = self.execute("SELECT * FROM journal_rows ORDER BY rowid").fetchall()
        if rows:
            self.execute("DELETE FROM journal_rows")
        versions = schema_versions(self)
        recording: AbstractContextManager[None] = nullcontext()
        is_too_large = False
        if versions != self._versions:
            if not self.in_transaction:
                self.execute("BEGIN IMMEDIATE")  # No other connection may commit between the copy and its entry.
            self._drop_triggers()
            self._add_triggers()
            pages, page_bytes = (self.execute(f"PRAGMA main.page_{each}").fetchone()[0] for each in ("count", "size"))
            is_too_large = pages * page_bytes > WHOLE_BYTES_MAX
            if not is_too_large:
                recording = journal.recording_file(self._path, lambda: BytesIO(self.serialize()))
        elif rows:
            recording = journal.recording(self._path, partial(journal.TableRows, rows=rows))
        with recording:
            super().commit()
        self._versions = versions
        if is_too_large:
            journal.report_unrecorded_change(self._path, f"{self._path.name} was rewritten")

    @override
    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run a script. The base class commits before it without ``commit``, and so does the script."""
        self.commit()
        cursor = super().executescript(script)
        self.commit()
        return cursor

    @override
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> Literal[False]:
        """Commit through ``commit``, which the base class does not call."""
        try:
            if kind is None:
                self.commit()
        finally:
            self.rollback()
        if self._path and self._versions is None:
            self._add_triggers()
        return False

    def _add_triggers(self) -> None:
        query = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
        for (table,) in self.execute(query).fetchall():
            key, columns = _key_and_columns(self, table)
            old = f"journal_image({', '.join(f'old.{each}' for each in key)})"
            new = f"journal_image({', '.join(f'new.{each}' for each in columns)})"
            for event, images in (("INSERT", f"NULL, {new}"), ("DELETE", f"{old}, NULL"), ("UPDATE", f"{old}, {new}")):
                self.execute(
                    f"CREATE TEMP TRIGGER IF NOT EXISTS journal_{event}_{table} AFTER {event} ON main.{table} "  # noqa: S608
                    f"BEGIN INSERT INTO journal_rows VALUES ('{table}', {images}); END"
                )

    def _drop_triggers(self) -> None:
        query = "SELECT name FROM temp.sqlite_master WHERE type = 'trigger' AND name GLOB 'journal_*'"
        for (name,) in self.execute(query).fetchall():
            self.execute(f"DROP TRIGGER temp.{name}")


def _key_and_columns(connection: sqlite3.Connection, table: str) -> tuple[list[str], list[str]]:
    """Return the quoted names of a table's primary key, or else its row id, and of all columns with these first."""
    found = connection.execute("SELECT name, pk FROM pragma_table_info(?, 'main')", (table,)).fetchall()
    if not found or not table.isidentifier():
        raise sqlite3.OperationalError(f"no such table: {table!r}")
    key = [f'"{name}"' for name, is_key in found if is_key] or ["rowid"]
    return key, [*dict.fromkeys([*key, *(f'"{name}"' for name, _ in found)])]


def apply_rows(connection: sqlite3.Connection, rows: Iterable[tuple[str, bytes | None, bytes | None]]) -> None:
    """Replay one transaction. A changed row keeps its row id.

    Raises:
        sqlite3.Error: the rows do not fit the file's tables.
    """
    for table, old, new in rows:
        key, columns = _key_and_columns(connection, table)
        where = f"WHERE ({', '.join(key)}) IS ({', '.join('?' * len(key))})"
        names = ", ".join(columns)
        marks = ", ".join("?" * len(columns))
        old_key = msgpack.decode(old, type=list) if old else []
        values = msgpack.decode(new, type=list) if new else []
        update = f'UPDATE OR REPLACE "{table}" SET ({names}) = ({marks}) {where}'  # noqa: S608
        if not values:
            connection.execute(f'DELETE FROM "{table}" {where}', old_key)  # noqa: S608
        elif not (old_key and connection.execute(update, values + old_key).rowcount):
            connection.execute(f'REPLACE INTO "{table}" ({names}) VALUES ({marks})', values)  # noqa: S608
