"""Reads times as people type them, and as this program prints them. ``times`` has the options that take them."""

import re
import time
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta

from caretrace.protocol.dates import end_of_month, has_other_words, possible_days, possible_months
from cli.local_time import Zone

_YEAR = re.compile(r"\d{4}", re.ASCII)
_DAYS_FROM_TODAY = {"yesterday": -1, "today": 0, "tomorrow": 1}
_DAY_AND_CLOCK = re.compile(r"(?P<day>.+?),? (?P<clock>\d\d?:\d\d(?P<seconds>:\d\d)?)(?: (?P<zone>\S+))?", re.ASCII)
_DURATION = re.compile(r"(?P<count>\d{1,6}) ?(?P<unit>[A-Za-z]+)(?P<ago> ago)?", re.ASCII)
_MONTH_UNITS = ("mo", "month", "months")
_UNITS_BY_SECONDS = {
    1: ("s", "sec", "second", "seconds"),
    60: ("m", "min", "mins", "minute", "minutes"),
    3600: ("h", "hour", "hours"),
    86_400: ("d", "day", "days"),
    7 * 86_400: ("w", "week", "weeks"),
    365 * 86_400: ("y", "year", "years"),
}
_USUAL_COUNTS_OF_MONTHS = (*range(1, 13), 18, 24, 36)


class UnknownZoneError(ValueError):
    """A time names another zone than the reader's. An abbreviation alone is not enough: IST has three meanings."""


def parse_days(text: str, year_max: int = 2099, zone: Zone = None) -> tuple[date, date] | None:
    """Return the first and the last day of a day, a month or a year; None if the text is another kind of time.

    A year of two digits is the latest one up to ``year_max``. "today" is that of ``zone``.

    Raises:
        ValueError: the text has several meanings.
    """
    if _YEAR.fullmatch(text):
        return date(int(text), 1, 1), date(int(text), 12, 31)
    if day := _parse_day(text, year_max, zone):
        return day, day
    # "3.11" and "3 Nov" are no months, so a year needs its century.
    month = _only_one(text, possible_months(text, range(0)))
    return (month, end_of_month(month)) if month else None


def _parse_day(text: str, year_max: int = 2099, zone: Zone = None) -> date | None:
    if text.lower() in _DAYS_FROM_TODAY:
        return datetime.now(UTC).astimezone(zone).date() + timedelta(days=_DAYS_FROM_TODAY[text.lower()])
    years = range(year_max - 99, year_max + 1)
    day = _only_one(text, possible_days(text, years))
    if day and (months := possible_months(text, years)):  # As 280600 in a barcode, or 062028.
        raise ValueError(f"{text!r} can mean {day} or {months[0]:%Y-%m}")
    return day


def _only_one(text: str, meanings: list[date]) -> date | None:
    if not meanings or has_other_words(text):
        return None
    if len(meanings) > 1:
        raise ValueError(f"{text!r} can mean {' or '.join(sorted(map(str, meanings)))}")
    return meanings[0]


def parse_time(text: str, zone: Zone, *, is_end: bool, is_past: bool) -> int:
    """Read a time, as seconds since 1970. A duration counts from now; with ``is_past``, backwards.

    A day, a month or a year is one in ``zone``, and means its last second with ``is_end``. "today" and a time of day
    are this machine's; with ``is_past`` they are those of ``zone``, as in the lists of what has happened.

    Raises:
        ValueError: it is not a time, or before 1970.
    """
    if (seconds := _parse_duration(text, is_past=is_past)) is not None:
        return max(0, seconds)
    readers_zone = zone if is_past else None
    try:
        moment = _parse_time_of_day(text, readers_zone, to_end_of_minute=is_end and is_past)
        if moment is None and (days := parse_days(text, zone=readers_zone)):
            day = days[is_end]
            moment = datetime(day.year, day.month, day.day, tzinfo=zone if day.year < date.max.year else UTC)
            # Where clocks go back at midnight, the day ends with the later 23:59:59.
            moment = moment.replace(hour=23, minute=59, second=59, fold=1) if is_end else moment
    except UnknownZoneError:
        raise
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{error}: write it as 2026-11-03") from None
    if moment is None or moment.year < 1970:
        raise ValueError(f"{text!r} is not a time: 30min, 48h, 90d, 6mo, 2026-11-03 or 2026-11-03T10:00:00Z")
    return max(0, int(moment.timestamp()))


def may_mean_months(text: str) -> bool:
    """Tell whether a duration in minutes may be meant as months, which other programs write as ``6m``."""
    duration = _DURATION.fullmatch(text)
    return bool(duration and duration["unit"] == "m" and int(duration["count"]) in _USUAL_COUNTS_OF_MONTHS)


def _parse_duration(text: str, *, is_past: bool) -> int | None:
    now_s = int(time.time())
    if text.lower() in ("now", "just now"):
        return now_s
    duration = _DURATION.fullmatch(text)
    # Some programs read M as months, and others as minutes.
    if duration is None or duration["unit"] == "M":
        return None
    count = -int(duration["count"]) if is_past or duration["ago"] else int(duration["count"])
    unit = duration["unit"].lower()
    if unit in _MONTH_UNITS:
        return _add_months(now_s, count)
    return next((now_s + count * seconds for seconds, units in _UNITS_BY_SECONDS.items() if unit in units), None)


def _add_months(time_s: int, count: int) -> int:
    """Return the same day of another month, or the last day if that month is shorter."""
    moment = datetime.fromtimestamp(time_s, UTC)
    year, months = divmod(moment.year * 12 + moment.month - 1 + count, 12)
    first = moment.replace(year=year, month=months + 1, day=1)
    return int(first.replace(day=min(moment.day, end_of_month(first).day)).timestamp())


def _parse_time_of_day(text: str, zone: Zone, *, to_end_of_minute: bool) -> datetime | None:
    """Read RFC 3339, or a time as lists and sentences have it: ``2026-11-03 10:00``, ``3 Nov 2026, 10:00 CET``."""
    with suppress(ValueError):
        if (moment := datetime.fromisoformat(text)).tzinfo:
            return moment
    parts = _DAY_AND_CLOCK.fullmatch(text)
    if parts is None or (day := _parse_day(parts["day"], zone=zone)) is None:
        return None
    clock = parts["clock"] if parts["seconds"] else parts["clock"] + (":59" if to_end_of_minute else ":00")
    written = f"{day}T{clock:0>8}"
    name = (parts["zone"] or "").upper()
    if name.startswith(("+", "-")):
        return datetime.fromisoformat(written + name)
    if name in ("UTC", "GMT", "Z"):
        return datetime.fromisoformat(f"{written}Z")
    for candidate in (zone, None):
        # When clocks go back, only the zone's name tells which of the two equal hours is meant.
        for fold in (0, 1):
            moment = datetime.fromisoformat(written).replace(tzinfo=candidate, fold=fold).astimezone(candidate)
            if name in ("", str(moment.tzname()).upper()):
                return moment
    raise UnknownZoneError(f"{name} is not the local time zone on that day: give its offset, as in {written}+01:00")
