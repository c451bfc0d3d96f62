"""The SQLite files of a hospital's own log: one for each month, and one for the patients.

A line is stored in the month in which it arrives, and a seal in the month in which it is made.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from node.config import OWN_LOG_FILE
from storage.sqlite import open_file

_PEOPLE = "people.db"
_OPEN_MONTHS_MAX = 4
# The hashed entries of a seal's tree. With them, a proof needs neither the lines nor the secrets of other patients.
# ``link`` is the seal that the value names: with the previous lines in a month's file, else with the newest.
_ENTRIES = """
CREATE TABLE IF NOT EXISTS entries (
    seal INTEGER, key_hash BLOB, value_hash BLOB NOT NULL, patient INTEGER NOT NULL, link INTEGER,
    PRIMARY KEY (seal, key_hash)
) WITHOUT ROWID;
"""
_OF_OFFICER = """
CREATE TABLE IF NOT EXISTS employees (id TEXT PRIMARY KEY, content BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS encounters (
    patient INTEGER, start_ms INTEGER, department TEXT, who TEXT, end_ms INTEGER,
    PRIMARY KEY (patient, start_ms, department, who)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS complaints (
    key TEXT PRIMARY KEY, patient INTEGER NOT NULL, time_ms INTEGER NOT NULL, content BLOB NOT NULL
);
CREATE TABLE IF NOT EXISTS findings (
    digest TEXT PRIMARY KEY, patient INTEGER NOT NULL, time_ms INTEGER NOT NULL, content BLOB NOT NULL
);
CREATE TRIGGER IF NOT EXISTS forget AFTER DELETE ON people BEGIN
    DELETE FROM encounters WHERE patient = old.number;
    DELETE FROM complaints WHERE patient = old.number;
    DELETE FROM findings WHERE patient = old.number;
END;
"""
_OF_PEOPLE = f"""{_ENTRIES}
CREATE TABLE IF NOT EXISTS people (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, secret BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS newest (patient INTEGER PRIMARY KEY, seal INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS lost (first INTEGER PRIMARY KEY, last INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS notes (name TEXT PRIMARY KEY, value NOT NULL);
CREATE TABLE IF NOT EXISTS sources (
    name TEXT PRIMARY KEY, since_ms INTEGER, delivered_ms INTEGER, refused INTEGER NOT NULL DEFAULT 0,
    refused_ms INTEGER, refusal TEXT NOT NULL DEFAULT ''
);
{_OF_OFFICER}
PRAGMA secure_delete = ON;
"""
# ``unsettled`` has the keys of the lines whose seal is not confirmed yet. An index by seal would keep them for years.
_OF_MONTH = f"""{_ENTRIES}
CREATE TABLE IF NOT EXISTS staff (
    number INTEGER PRIMARY KEY, id TEXT NOT NULL, name TEXT NOT NULL, source TEXT NOT NULL, UNIQUE (id, name, source)
);
CREATE TABLE IF NOT EXISTS lines (
    patient INTEGER, time_ms INTEGER, place INTEGER, who INTEGER NOT NULL, act TEXT NOT NULL, what TEXT NOT NULL,
    purpose TEXT NOT NULL, outcome TEXT NOT NULL, seal INTEGER, PRIMARY KEY (patient, time_ms, place)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_staff ON lines (who, time_ms);
CREATE TABLE IF NOT EXISTS roles (who INTEGER PRIMARY KEY, role TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS unsettled (
    patient INTEGER, time_ms INTEGER, place INTEGER, PRIMARY KEY (patient, time_ms, place)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS seals (
    number INTEGER PRIMARY KEY, time_ms INTEGER NOT NULL, hour_root BLOB NOT NULL, newest_root BLOB, receipt BLOB
);
"""
_REPLACE_SEAL_INDEX = """
BEGIN;
INSERT OR IGNORE INTO unsettled SELECT patient, time_ms, place FROM lines
    WHERE seal IS NULL OR seal >= (SELECT coalesce(max(number), 0) FROM seals);
DROP INDEX by_seal;
COMMIT;
"""


def month_of(time_ms: int) -> str:
    """Return the name of the file for a time."""
    return f"{datetime.fromtimestamp(max(time_ms, 0) // 1000, UTC):%Y-%m}.db"


class LogFiles:
    """Opens the files when they are needed. Callers with several threads need a lock of their own."""

    def __init__(self, folder: Path) -> None:
        """Use a folder, which is created with its first file."""
        self.folder = folder
        self._open: dict[str, sqlite3.Connection] = {}

    @property
    def people(self) -> sqlite3.Connection:
        """The file of the patients."""
        if _PEOPLE not in self._open:
            self._open[_PEOPLE] = open_file(self.folder / _PEOPLE, _OF_PEOPLE)
        return self._open[_PEOPLE]

    def current(self, now_ms: int) -> sqlite3.Connection:
        """Return the file of the current month."""
        return self._opened(month_of(now_ms))

    def _opened(self, name: str) -> sqlite3.Connection:
        """Return a month's file. The files that were used last stay open."""
        file = self._open[name] = self._open.pop(name) if name in self._open else _open_month(self.folder / name)
        for old in [each for each in self._open if each != _PEOPLE][:-_OPEN_MONTHS_MAX]:
            self._open.pop(old).close()
        return file

    def months(self) -> list[str]:
        """Return the names of the months' files, oldest first."""
        names = (path.name for path in self.folder.glob("*.db"))
        return sorted(name for name in names if OWN_LOG_FILE.match(name) and name != _PEOPLE)

    @contextmanager
    def month(self, name: str) -> Iterator[sqlite3.Connection]:
        """Use a month's file for one transaction."""
        with self._opened(name) as file:
            yield file

    def delete(self, name: str) -> None:
        """Delete a month's file."""
        self.close()
        for ending in ("-wal", "-shm", ""):
            (self.folder / f"{name}{ending}").unlink(missing_ok=True)

    def close(self) -> None:
        """Close all files. They are opened again when they are needed."""
        while self._open:
            self._open.popitem()[1].close()


def _open_month(path: Path) -> sqlite3.Connection:
    """Open a month's file, and convert it if an earlier release has written it."""
    file = open_file(path, _OF_MONTH)
    try:
        if file.execute("SELECT 1 FROM sqlite_master WHERE name = 'by_seal'").fetchone():
            file.executescript(_REPLACE_SEAL_INDEX)
    except sqlite3.Error:
        file.close()
        raise
    return file
