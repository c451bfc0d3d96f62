"""Tracks which files and days the log sources have delivered, and marks entries as mistaken.

A delivery is one imported file. A checkpointed entry cannot change. So a mark is a new entry of the same patient and
time, which the next checkpoint covers. All methods block on the disk.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import date
from typing import Any, NamedTuple

from msgspec.structs import replace

from caretrace.answers.access_log import SourceDays
from node.hospital.access_log.days import Zone, local_date, missing_date_ranges
from node.hospital.access_log.entries import (
    MARK,
    OFFICES_SOURCE,
    Access,
    Line,
    LogEntryMasker,
    is_external_source,
    log_entry_id,
)
from node.hospital.access_log.store import PrivacyOfficerStore

GAPS_SHOWN = 100
_MARKED_AT_ONCE = 2000
_UNMARKED = """
SELECT patient, place, time_ms, id, name, act, what, purpose, outcome, source
    FROM lines CROSS JOIN staff ON number = who WHERE {} = ? AND (patient, time_ms, place) > (?, ?, ?)
    AND (patient, time_ms, place) NOT IN (SELECT patient, time_ms, place FROM mistakes)
    ORDER BY patient, time_ms, place LIMIT ?
"""


@dataclass(frozen=True, kw_only=True)
class ImportedLogFileSummary:
    """A file that was imported. ``new_entry_count`` were new then, and ``period`` has its first and its last time."""

    import_id: int
    source: str
    name: str
    time_ms: int
    new_entry_count: int
    is_mistaken: bool
    period: tuple[int, int] | None


class MarkMistakenRequest(NamedTuple):
    """Who marks entries, why, and when. ``is_own`` tells whether an entry is an access of that officer."""

    who: str
    name: str
    reason: str
    now_ms: int
    day: date
    is_own: Callable[[Line], bool]


class MarkedMistakenCounts(NamedTuple):
    """How many entries were ``marked``, and how many were not because they are the officer's ``own``."""

    marked: int = 0
    own: int = 0


class LogImportStore(PrivacyOfficerStore):
    """The deliveries of one log. All methods raise ``AccessLogStorageError`` if the files cannot be used."""

    def deliveries(self) -> list[ImportedLogFileSummary]:
        """Return the imported files, the newest first."""
        times = defaultdict[int, list[int]](list)
        for _, delivery, *period in self._days():
            times[delivery] += period
        with self._using():
            rows = self._files.people.execute("SELECT * FROM deliveries ORDER BY time_ms DESC, rowid").fetchall()
            show = self._files.cipher.decrypt_text
            return [
                ImportedLogFileSummary(
                    import_id=n,
                    source=source,
                    name=show(name),
                    time_ms=time_ms,
                    new_entry_count=lines,
                    is_mistaken=bool(is_mistaken),
                    period=_period(times[n]),
                )
                for n, source, name, time_ms, lines, is_mistaken in rows
            ]

    def coverage(self, zone: Zone) -> list[SourceDays]:
        """Return the local days of which each source has delivered entries. Mistaken deliveries leave gaps."""
        days = defaultdict[str, set[date]](set)
        usable = defaultdict[str, set[date]](set)
        if rows := self._days():
            with self._using():
                mistaken = self._mistaken_deliveries()
            # A day of UTC touches two local days, and its first and its last entry show which of them have entries.
            for source, delivery, *period in rows:
                days[source].update(local := [local_date(time_ms, zone) for time_ms in period])
                usable[source].update(() if delivery in mistaken else local)
        return [
            SourceDays(
                source=source,
                first=min(own),
                last=max(own),
                missing_days=(max(own) - min(own)).days + 1 - len(usable[source]),
                missing=[*missing_date_ranges(usable[source], min(own), max(own))][-GAPS_SHOWN:],
            )
            for source, own in sorted(days.items())
        ]

    def _days(self) -> list[tuple[str, int, int, int]]:
        rows = list[tuple[str, int, int, int]]()
        with self._using():
            for month in self._files.months():
                with self._files.month(month) as file:
                    rows += file.execute("SELECT source, delivery, first_ms, last_ms FROM days")
        return rows

    def mark_entry(
        self, patients: Collection[str], entry_id: str, request: MarkMistakenRequest
    ) -> MarkedMistakenCounts:
        """Mark the entries with an id among those of some DIDs and MRNs."""
        counts = [
            self._mark("patient", row_id, request, entry_id) for row_id in map(self.row_id_of, patients) if row_id
        ]
        return MarkedMistakenCounts(*map(sum, zip(*counts, strict=True)))

    def mark_delivery(self, import_id: int, request: MarkMistakenRequest) -> MarkedMistakenCounts:
        """Mark the entries that only this delivery has. If that is interrupted, the next call marks the rest."""
        with self._using(), self._files.people as file:
            file.execute("UPDATE deliveries SET is_mistaken = 1 WHERE number = ?", (import_id,))
        return self._mark("delivery", import_id, request)

    def _mark(
        self, column: str, value: int, request: MarkMistakenRequest, wanted: str | None = None
    ) -> MarkedMistakenCounts:
        marked = own = 0
        for month in self._files.months():
            after = (0, 0, 0)
            while True:
                # New entries must not wait for a whole delivery.
                with self._using(), self._files.month(month) as file:
                    rows = file.execute(_UNMARKED.format(column), (value, *after, _MARKED_AT_ONCE)).fetchall()
                    if not rows:
                        break
                    marks, own_here = self._marks(rows, request, wanted)
                    file.executemany("INSERT INTO mistakes VALUES (?, ?, ?)", marks)
                    row_ids = {mark.patient: key[0] for key, mark in marks.items()}
                    self._insert([*marks.values()], row_ids, request.now_ms)
                    self.removals += 1
                marked = marked + len(marks)
                own = own + own_here
                after = (rows[-1][0], rows[-1][2], rows[-1][1])
        return MarkedMistakenCounts(marked, own)

    def _marks(
        self, rows: Sequence[Any], request: MarkMistakenRequest, wanted: str | None
    ) -> tuple[dict[tuple[int, ...], Access], int]:
        """Return the marks for some rows by their keys, and the number of the officer's own entries among them."""
        cipher = self._files.cipher
        marks = dict[tuple[int, ...], Access]()
        own = 0
        patients = {row_id: self._patients.get(row_id) for row_id in {row[0] for row in rows}}
        masks = {row_id: LogEntryMasker(cipher.key, *found) for row_id, found in patients.items() if found}
        for row_id, place, *stored in (row for row in rows if row[0] in masks):
            entry = cipher.decrypt_entry(stored)
            if not is_external_source(entry.source) or wanted not in (None, name := log_entry_id(masks[row_id](entry))):
                continue
            if request.is_own(entry):
                own += 1
                continue
            mark = replace(entry, who=request.who, name=request.name, source=OFFICES_SOURCE, outcome="ok")
            mark = replace(mark, act=MARK, what=request.reason, purpose=f"{name} {request.day}")
            marks[row_id, entry.time_ms, place] = Access(masks[row_id].patient.text, mark, "officer")
        return marks, own


def _period(times_ms: Sequence[int]) -> tuple[int, int] | None:
    return (min(times_ms), max(times_ms)) if times_ms else None
