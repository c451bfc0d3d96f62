"""The SQLite file of the feed's log. All calls block.

No chart depends on it. So it is never synced, no backup has it, and a damaged one is replaced by an empty one.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from node.hospital.ehr.hl7.sender_activity import SenderActivity
from storage.sqlite import FileSchema, is_corruption_error

KEPT_MS = 14 * 86_400_000
MESSAGES_MAX = 2_000_000
FOUND_MAX = 100
UNKNOWN = "unknown"
"""The outcome of a message until it leaves the inbox."""

# Control ids have no index: it would slow each write, and a search by the help desk is rare.
_SCHEMA = FileSchema(
    """
    CREATE TABLE IF NOT EXISTS messages (
        received_ms INTEGER, sender TEXT, control_digest TEXT, type TEXT, outcome TEXT, code TEXT, inbox_id TEXT
    );
    CREATE INDEX IF NOT EXISTS in_inbox ON messages (inbox_id) WHERE inbox_id IS NOT NULL;
    CREATE TABLE IF NOT EXISTS senders (name TEXT PRIMARY KEY, activity BLOB);
    """,
    journal="DELETE",
    pragmas=("synchronous = OFF",),
    is_journaled=False,
)

log = logging.getLogger("caretrace.source")


class Arrival(msgspec.Struct, frozen=True, kw_only=True):
    """A message that has arrived. ``code`` says why it was refused. It has an ``inbox_id`` while it is in the inbox."""

    received_ms: int
    sender: str
    control_id: str
    type: str
    outcome: str = UNKNOWN
    code: str | None = None
    inbox_id: str | None = None


class Departure(NamedTuple):
    """A message that has left the inbox."""

    outcome: str
    inbox_id: str


class FeedLogFile:
    """The messages of 14 days, and the senders' counts."""

    def __init__(self, path: Path, digest: Callable[[str], str]) -> None:
        """Control ids are stored as a keyed ``digest``, because some senders build them from an MRN."""
        self.path = path
        self._digest = digest

    def read_senders(self) -> dict[str, SenderActivity]:
        """Return the counts by sender."""
        with self._transaction() as database:
            rows = database.execute("SELECT name, activity FROM senders")
            return {name: msgspec.msgpack.decode(activity, type=SenderActivity) for name, activity in rows}

    def write(self, events: Sequence[Arrival | Departure], senders: Mapping[str, bytes], now_ms: int) -> None:
        """Add events, replace the encoded counts of all senders, and remove old messages."""
        with self._transaction() as database:
            for event in events:
                if isinstance(event, Arrival):
                    row = astuple(replace(event, control_id=self._digest(event.control_id)))
                    database.execute("INSERT INTO messages VALUES (?, ?, ?, ?, ?, ?, ?)", row)
                else:
                    update = "UPDATE messages SET outcome = ?, code = NULL, inbox_id = NULL WHERE inbox_id = ?"
                    database.execute(update, event)
            database.execute("DELETE FROM senders")
            database.executemany("INSERT INTO senders VALUES (?, ?)", senders.items())
            _remove_old_messages(database, now_ms - KEPT_MS)

    def find(self, control_id: str) -> tuple[list[Arrival], int | None]:
        """Return the newest messages with a control id, and when the oldest message of the whole log arrived."""
        with self._transaction() as database:
            database.row_factory = sqlite3.Row
            query = "SELECT * FROM messages WHERE control_digest = ? ORDER BY rowid DESC LIMIT ?"
            rows = database.execute(query, (self._digest(control_id), FOUND_MAX)).fetchall()
            oldest = database.execute("SELECT received_ms FROM messages ORDER BY rowid LIMIT 1").fetchone()
        arrivals = [msgspec.convert({**row, "control_id": control_id}, Arrival) for row in rows]
        return arrivals, oldest[0] if oldest else None

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Raise ``sqlite3.Error`` or ``OSError`` if the file cannot be used. After damage, the next call succeeds."""
        try:
            with _SCHEMA.transaction(self.path) as database:
                yield database
        except (sqlite3.Error, msgspec.DecodeError) as error:
            if isinstance(error, sqlite3.Error) and not is_corruption_error(error):
                raise
            log.error("the feed's log is damaged, and begins again: %s", error)
            self.path.unlink()
            raise sqlite3.DatabaseError("it was damaged, and begins again") from error


def _remove_old_messages(database: sqlite3.Connection, oldest_ms: int) -> None:
    """Rows are in the order of arrival, so this reads only those that it removes."""
    (end,) = database.execute("SELECT coalesce(max(rowid), 0) + 1 FROM messages").fetchone()
    query = "SELECT rowid FROM messages WHERE rowid >= ? AND received_ms >= ? ORDER BY rowid LIMIT 1"
    first_kept = database.execute(query, (end - MESSAGES_MAX, oldest_ms)).fetchone()
    database.execute("DELETE FROM messages WHERE rowid < ?", first_kept or (end,))
