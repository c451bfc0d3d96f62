"""Tells which checkpoints the months of the access log have, and opens only the months whose files have changed."""

import logging
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from node.hospital.access_log.databases import LogDatabases

log = logging.getLogger("caretrace.own_log")

CheckpointRange = tuple[int, int]
"""The first and the last of some consecutive checkpoints."""
_RangesByFingerprint = dict[str, list[CheckpointRange]]
_NOTE = "settled months"
_RANGES = """
SELECT min(number), max(number) FROM (SELECT number, number - row_number() OVER (ORDER BY number) AS run FROM seals)
    GROUP BY run
"""


def stored_ranges(files: LogDatabases) -> list[CheckpointRange]:
    """Return the checkpoints of all months."""
    return [each for month in _summarise(files) for each in month.ranges]


def active_months(files: LogDatabases, sequence: int) -> list[str]:
    """Return the months with unconfirmed entries, or with checkpoints from ``sequence`` on, oldest first."""
    return [
        month.name
        for month in _summarise(files)
        if month.has_unsettled or any(last >= sequence for _, last in month.ranges)
    ]


class _MonthSummary(NamedTuple):
    name: str
    ranges: list[CheckpointRange]
    has_unsettled: bool


def _summarise(files: LogDatabases) -> list[_MonthSummary]:
    """The patient database caches the ranges of those past months whose entries are all confirmed."""
    cached = _load_cache(files)
    months = files.months()
    summaries = list[_MonthSummary]()
    valid = _RangesByFingerprint()
    for month in months:
        fingerprint = "" if month == months[-1] else _fingerprint(files.folder / month)
        has_unsettled = False
        if (found := cached.get(fingerprint)) is None:
            with files.month(month) as file:
                found = file.execute(_RANGES).fetchall()
                has_unsettled = bool(file.execute("SELECT 1 FROM unsettled LIMIT 1").fetchall())
        if fingerprint and not has_unsettled:
            valid[fingerprint] = found
        summaries.append(_MonthSummary(month, found, has_unsettled))
    if valid != cached:
        try:
            with files.people as file:
                file.execute("REPLACE INTO notes VALUES (?, ?)", (_NOTE, msgspec.msgpack.encode(valid)))
        except sqlite3.OperationalError as error:  # A full disk must not hide a lost month.
            log.warning("the next check of the access log reads its months again: %s", error)
    return summaries


def numbers_outside(ranges: Iterable[CheckpointRange], expected: range) -> Iterator[int]:
    """Yield the expected checkpoints that are in none of the ranges, in order."""
    start = expected.start
    for first, last in sorted(ranges):
        yield from range(start, min(first, expected.stop))
        start = max(start, last + 1)
    yield from range(start, expected.stop)


def _load_cache(files: LogDatabases) -> _RangesByFingerprint:
    if row := files.people.execute("SELECT CAST(value AS BLOB) FROM notes WHERE name = ?", (_NOTE,)).fetchone():
        with suppress(msgspec.DecodeError, UnicodeDecodeError):  # Then all months are read.
            return msgspec.msgpack.decode(row[0] or b"", type=_RangesByFingerprint)
    return {}


def _fingerprint(path: Path) -> str:
    """Return a text that changes when a file is written or replaced; empty while its write-ahead log has changes."""
    with suppress(FileNotFoundError):
        if Path(f"{path}-wal").stat().st_size:
            return ""
    found = path.stat()
    return f"{path.name} {found.st_ino} {found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}"
