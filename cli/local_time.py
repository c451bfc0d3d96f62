"""Writes times in the time zone of the node's hospital, for lists of accesses."""

import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.client.session import Session

Zone = tzinfo | None
"""A time zone; None is that of this machine."""

_TIME_FIELDS = ("time", "date", "first", "last")


def hospital_zone(session: Session) -> Zone:
    """Return the zone of the node's hospital; that of this machine if its settings name none.

    Raises:
        CareTraceError: this machine does not know the zone.
    """
    try:
        return ZoneInfo(session.status.zone) if session.status.zone else None
    except ZoneInfoNotFoundError, ValueError, OSError:
        detail = f"this machine does not know the hospital's time zone {session.status.zone!r}"
        raise CareTraceError("node.bad_answer", detail, hint="update its package tzdata") from None


def format_zone_for_heading(zone: Zone) -> str:
    """Name a zone for the title of a column."""
    if zone:
        return str(zone)
    if set(time.tzname) == {"UTC"}:
        return "UTC"
    return "LOCAL"


def _in_zone(text: str, zone: Zone) -> datetime:
    moment = datetime.fromisoformat(text)
    # Attack: a hospital lists a time at the end of the calendar, so that the command fails.
    with suppress(OverflowError, ValueError):
        return moment.astimezone(zone)
    return moment


def local_time(text: str, zone: Zone) -> str:
    """Write a time of RFC 3339 in a zone, with the zone's name: ``2026-11-03 10:00:00 CET``."""
    return f"{_in_zone(text, zone):%Y-%m-%d %H:%M:%S %Z}"


def format_time_cell(text: object, zone: Zone) -> str:
    """Write a time for a column whose title names the zone. Anything but a time stays as it is."""
    try:
        return f"{_in_zone(str(text), zone):%Y-%m-%d %H:%M:%S}"
    except ValueError:
        return str(text)


def with_local_times(rows: Iterable[Json], zone: Zone) -> list[Json]:
    """Add ``local_time`` to rows with a ``time`` in UTC, and so on. Where the hospital's time is UTC, add nothing."""
    names = () if format_zone_for_heading(zone) == "UTC" else _TIME_FIELDS
    return [
        row | {f"local_{name}": format_time_cell(row[name], zone) for name in names if row.get(name)} for row in rows
    ]
