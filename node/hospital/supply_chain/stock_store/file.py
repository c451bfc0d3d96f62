"""The schema of ``book.db``, and the connection that its stores share.

A *holding* is loose stock, a container or a shipment on the ledger. A *series* is the packs of one commission.

| table | a row is |
|---|---|
| ``keys`` | a key that holds goods, with its wrapped seed |
| ``holdings``, ``places`` | a holding with its label; a series that was directly in a holding |
| ``lineage`` | a shipment that brought a holding's goods. Under the empty id: a holding that may still be here |
| ``shipments``, ``arrivals`` | a shipment's terms; when it arrived. Under the empty id: ``compared_ms`` |
| ``handovers`` | a pharmacist's action at the counter |
| ``endings`` | a range of units that this member has decommissioned |
| ``wards``, ``products`` | the name of a ward or a product |
| ``reports``, ``own_reports`` | a member's newest report to this one about a recalled lot; this member's own |
| ``answered``, ``missed`` | the block time up to which recalls are handled; an earlier period in which they are not |
| ``recall_tasks`` | a task of a recall that is done |
| ``outbox`` | a message for another member |

``patients``, ``implants``, ``parts``, ``scanned`` and ``lot_implants`` have the recipients that older releases stored.
``old_recipients`` empties them. To *adopt* is to add the rows of a member that has merged into this one.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from operator import methodcaller
from pathlib import Path
from threading import Lock
from typing import Any

from storage.sqlite import FileSchema

_TABLES = """
CREATE TABLE IF NOT EXISTS keys (public BLOB PRIMARY KEY, sealed BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS holdings (holding BLOB PRIMARY KEY, sscc TEXT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_sscc ON holdings (sscc) WHERE sscc IS NOT NULL;
CREATE TABLE IF NOT EXISTS places (series BLOB, holding BLOB, PRIMARY KEY (series, holding)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS lineage (holding BLOB, shipment BLOB, PRIMARY KEY (holding, shipment)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS shipments (shipment BLOB PRIMARY KEY, terms BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS arrivals (shipment BLOB PRIMARY KEY, time_ms INTEGER) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS patients (commitment BLOB PRIMARY KEY, patient BLOB, salt BLOB, series BLOB, number INTEGER)
    WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS patients_by_series ON patients (series);
CREATE TABLE IF NOT EXISTS implants (commitment BLOB PRIMARY KEY, patient BLOB, salt BLOB, series BLOB, number INTEGER,
    hospital TEXT) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS parts (series BLOB, number INTEGER, patient BLOB, PRIMARY KEY (series, number, patient))
    WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS endings (series BLOB, first INTEGER, count INTEGER, ending BLOB,
    PRIMARY KEY (series, first, ending)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS wards (ward BLOB PRIMARY KEY, name TEXT) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS implants_by_series ON implants (series);
CREATE TABLE IF NOT EXISTS reports (lot BLOB, member TEXT, report BLOB, PRIMARY KEY (lot, member)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS own_reports (lot BLOB PRIMARY KEY, report BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS outbox (number INTEGER PRIMARY KEY, member TEXT, service TEXT, subject BLOB, payload BLOB,
    not_after_s INTEGER);
CREATE TABLE IF NOT EXISTS handovers (gtin TEXT, serial TEXT, series BLOB, number INTEGER, time_s INTEGER, act TEXT,
    pharmacist BLOB, recipient BLOB, tx_id BLOB, refusal TEXT, UNIQUE (series, number, time_s, act, tx_id));
CREATE UNIQUE INDEX IF NOT EXISTS unreported ON handovers (series, number) WHERE tx_id IS NULL;
CREATE TABLE IF NOT EXISTS answered (time_ms INTEGER);
"""
_MISSED = "CREATE TABLE missed (after_ms INTEGER NOT NULL, until_ms INTEGER, only_packs INTEGER NOT NULL)"
_SCANNED = "CREATE TABLE scanned (commitment BLOB PRIMARY KEY) WITHOUT ROWID"
_LOT_IMPLANTS = """CREATE TABLE lot_implants (patient BLOB, gtin TEXT, lot TEXT, hospital TEXT, time_ms INTEGER,
    PRIMARY KEY (patient, gtin, lot, hospital, time_ms)) WITHOUT ROWID"""
_PRODUCTS = "CREATE TABLE products (gtin TEXT PRIMARY KEY, name TEXT NOT NULL, strength TEXT) WITHOUT ROWID"
_RECALL_TASKS = "CREATE TABLE recall_tasks (task BLOB PRIMARY KEY, pharmacist BLOB, time_s INTEGER) WITHOUT ROWID"
# Each is one migration, so only append.
_LATER_TABLES = (_MISSED, _SCANNED, _LOT_IMPLANTS, _PRODUCTS, _RECALL_TASKS)
_SCHEMA = FileSchema(_TABLES, [methodcaller("execute", table) for table in _LATER_TABLES])
# Jumps through an index from one series to the next, past the rows of all dispensed packs.
_DISTINCT_SERIES = """WITH RECURSIVE found (id) AS (
    SELECT min(series) FROM {0} UNION ALL SELECT (SELECT min(series) FROM {0} WHERE series > id) FROM found
    WHERE id NOT NULL
) SELECT id FROM found WHERE id NOT NULL"""
# This is no migration, so older releases still open the file. The trigger also notes the holdings that they record.
# Their adoption fails on a table that they lack, so the current holdings are stored as the lineage of the empty id.
_INDEXES = """BEGIN IMMEDIATE;
INSERT OR IGNORE INTO lineage SELECT x'', holding FROM holdings;
CREATE TRIGGER IF NOT EXISTS holding_is_current BEFORE INSERT ON holdings BEGIN
    INSERT INTO lineage VALUES (x'', new.holding) ON CONFLICT DO NOTHING;
END;
COMMIT;
"""
# These triggers belong to one connection, and are not stored.
_COUNT_WRITES = "".join(
    f"CREATE TEMP TRIGGER {table}_{write} AFTER {write} ON main.{table} BEGIN SELECT count_write({row}.series); END;"
    for table in ("places", "handovers")
    for write, row in (("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old"))
)
_NOT_ADOPTED = ("own_reports", "outbox", "answered")
_KEYS_PER_QUERY = 500


class StockFile:
    """The open file.

    Attributes:
        adopting: held while a predecessor's rows are added.
    """

    def __init__(self, path: Path) -> None:
        """Open the file, or create it."""
        self._connection = _SCHEMA.open(path)
        self._lock = Lock()
        self.adopting = Lock()
        if not self.rows("SELECT 1 FROM sqlite_master WHERE name = 'holding_is_current'"):
            self._connection.executescript(_INDEXES)
        self._writes_by_series = writes = Counter[object]()
        self._connection.create_function("count_write", 1, lambda series: writes.update([series]))
        self._connection.executescript(_COUNT_WRITES)

    def close(self) -> None:
        """Close the file."""
        self._connection.close()

    def adopt(self, path: Path) -> None:
        """Add a predecessor's keys, goods and implants from its stock store. Existing rows stay."""
        with self.adopting, self._lock, _SCHEMA.attached(self._connection, path):
            for (table,) in self._connection.execute(
                "SELECT name FROM main.sqlite_master WHERE type = 'table'"
            ).fetchall():
                if table not in _NOT_ADOPTED:
                    self._connection.execute(f"INSERT OR IGNORE INTO main.{table} SELECT * FROM old.{table}")  # noqa: S608
            self._connection.execute("INSERT INTO main.missed SELECT time_ms, NULL, 0 FROM old.answered")

    def series_in(self, tables: Iterable[str], among: Sequence[bytes] | None) -> list[bytes]:
        """Return the series that some tables have: all, or those ``among`` some."""
        if among is None:
            found = (self.rows(_DISTINCT_SERIES.format(table)) for table in tables)
        else:
            query = "SELECT DISTINCT series FROM {} WHERE series"
            found = (self.rows_among(query.format(table), among) for table in tables)
        return sorted({row[0] for rows in found for row in rows})

    def write(self, statement: str, rows: Sequence[tuple[Any, ...]]) -> None:
        """Run a statement for each row, in one transaction."""
        with self._lock, self._connection:
            self._connection.executemany(statement, rows)

    def rows_among(self, query: str, keys: Sequence[bytes | str]) -> list[Any]:
        """Run a query that ends with an expression, for the rows in which that equals one of the keys."""
        batches = (keys[first : first + _KEYS_PER_QUERY] for first in range(0, len(keys), _KEYS_PER_QUERY))
        return [row for some in batches for row in self.rows(f"{query} IN ({','.join('?' * len(some))})", *some)]

    def rows(self, query: str, *keys: Any) -> list[Any]:
        """Run a query."""
        with self._lock:
            return self._connection.execute(query, keys).fetchall()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection for one transaction, during which no other thread uses it."""
        with self._lock, self._connection:
            yield self._connection

    def count_writes(self, series: Iterable[bytes]) -> int:
        """Return how often this run has changed the places or handovers of some series."""
        with self._lock:
            return sum(self._writes_by_series[each] for each in series)
