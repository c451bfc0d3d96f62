"""The tasks and reports of recalls, and up to which block they are handled."""

import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from node.hospital.supply_chain.stock_store.file import StockFile


class UnhandledRecallPeriod(NamedTuple):
    """Block times whose recalls may be unhandled. With ``only_packs``, recalls of whole lots are handled."""

    after_ms: int
    until_ms: int
    only_packs: bool


class RecallStore:
    """Reads and writes the tasks and reports of recalls in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.recalls``."""
        self._file = file
        self._reopened_tasks = 0

    def mark_task_done(self, task: bytes, pharmacist: bytes, time_s: int) -> None:
        """Record who has done a task of a recall, and when. The first entry stays."""
        self._file.write("INSERT OR IGNORE INTO recall_tasks VALUES (?, ?, ?)", [(task, pharmacist, time_s)])

    def reopen_task(self, task: bytes) -> None:
        """Record that a task of a recall is not done after all."""
        with self._file.transaction() as connection:
            connection.execute("DELETE FROM recall_tasks WHERE task = ?", (task,))
            self._reopened_tasks += 1

    def revision(self, series: Iterable[bytes]) -> int:
        """Return a number that rises when places or handovers of these series change, or any task is reopened."""
        return self._file.count_writes(series) + self._reopened_tasks

    def task_done(self, task: bytes) -> tuple[bytes, int] | None:
        """Return who has done a task of a recall, and when; None if it is open."""
        rows = self._file.rows("SELECT pharmacist, time_s FROM recall_tasks WHERE task = ?", task)
        return rows[0] if rows else None

    def record_report(self, lot: bytes, member: str, report: bytes) -> None:
        """Record how much of a recalled lot a member reports. The newest report counts."""
        self._file.write("INSERT OR REPLACE INTO reports VALUES (?, ?, ?)", [(lot, member, report)])

    def reports(self, lot: bytes) -> list[tuple[str, bytes]]:
        """Return how much of a recalled lot each member has reported, by name."""
        return [(row[0], row[1]) for row in self._file.rows("SELECT member, report FROM reports WHERE lot = ?", lot)]

    def renew_report(self, lot: bytes, report: bytes, members: Iterable[str], service: str, not_after_s: int) -> None:
        """Record how much of a recalled lot this member has, and store messages about it for other members."""
        rows = [(member, service, lot, report, not_after_s) for member in members]
        with self._file.transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO own_reports VALUES (?, ?)", (lot, report))
            connection.executemany("INSERT INTO outbox VALUES (NULL, ?, ?, ?, ?, ?)", rows)

    def own_report(self, lot: bytes) -> bytes | None:
        """Return this member's newest report about a recalled lot; None if it has sent none."""
        rows = self._file.rows("SELECT report FROM own_reports WHERE lot = ?", lot)
        return rows[0][0] if rows else None

    def reported_lots(self) -> list[bytes]:
        """Return the recalled lots that this member has reported about."""
        return [row[0] for row in self._file.rows("SELECT lot FROM own_reports")]

    @property
    def answered_ms(self) -> int | None:
        """The block time up to which this member has handled all recalls, except in missed periods. None at first."""
        time_ms: int | None = self._file.rows("SELECT max(time_ms) FROM answered")[0][0]
        return time_ms

    def mark_recalls_handled(self, time_ms: int) -> None:
        """Record that this member has handled all recalls up to this block time. A later time stays."""
        with self._file.transaction() as connection:
            self._move_answered(connection, time_ms)

    def _move_answered(self, connection: sqlite3.Connection, time_ms: int) -> None:
        connection.execute("INSERT INTO answered VALUES (?)", (time_ms,))
        connection.execute(
            "DELETE FROM answered WHERE rowid != (SELECT rowid FROM answered ORDER BY time_ms DESC LIMIT 1)"
        )

    def missed_periods(self, head_ms: int) -> list[UnhandledRecallPeriod]:
        """Store the time from ``answered_ms`` to the newest block as a missed period. Return all missed periods."""
        with self._file.transaction() as connection:
            connection.execute("INSERT INTO missed SELECT time_ms, NULL, 0 FROM answered WHERE time_ms < ?", (head_ms,))
            # This also ends the periods that a predecessor has left open (``StockFile.adopt``).
            connection.execute("UPDATE missed SET until_ms = ? WHERE until_ms IS NULL", (head_ms,))
            self._move_answered(connection, head_ms)
            return [UnhandledRecallPeriod(*row) for row in connection.execute("SELECT * FROM missed ORDER BY until_ms")]

    def replace_period(self, period: UnhandledRecallPeriod, rest: UnhandledRecallPeriod | None) -> None:
        """Record that the recalls of a missed period are handled, except those of ``rest``."""
        with self._file.transaction() as connection:
            connection.execute("DELETE FROM missed WHERE (after_ms, until_ms, only_packs) = (?, ?, ?)", period)
            connection.executemany("INSERT INTO missed VALUES (?, ?, ?)", [rest] if rest else [])
