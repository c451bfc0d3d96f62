"""Times as people write them: RFC 3339, a day, a month, a year, or a duration such as ``90d``, ``48h`` or ``30m``."""

import re
import time
from calendar import monthrange
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import partial

import click
from typing_extensions import override

from caretrace.protocol.gs1 import Gs1Error, calendar_date, days_meant
from cli.local_time import Zone, hospital_zone
from cli.options import NodeResolvedArgument

_DURATION = re.compile(r"\A(\d{1,6})([smhdwy])\Z", re.ASCII)
_MONTH = re.compile(r"\A(\d{4})-(\d{2})(?:-00)?\Z", re.ASCII)
_YEAR = re.compile(r"\A\d{4}\Z", re.ASCII)
# With dots, the day always comes first. With slashes, that depends on the country.
_DOTTED = re.compile(r"\A(\d{1,2})\. ?(\d{1,2})\. ?(\d{4}|\d{2})\Z", re.ASCII)
_MONTH_FIRST = re.compile(r"\A(\d{1,2})[./](\d{4})\Z", re.ASCII)
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 24 * 3600, "w": 7 * 24 * 3600, "y": 365 * 24 * 3600}


def _days(text: str, year_max: int = 2099, zone: Zone = None) -> tuple[date, date] | None:
    """Return the first and the last day of a day, a month or a year; None if the text is another kind of time.

    A year of two digits is the latest one up to ``year_max``. "today" is that of ``zone``.

    Raises:
        ValueError: there is no such day, or the text has several meanings.
    """
    if text.lower() == "today":
        today = datetime.now(UTC).astimezone(zone).date()
        return today, today
    if _YEAR.match(text):
        return date(int(text), 1, 1), date(int(text), 12, 31)
    if month := _MONTH_FIRST.match(text):
        text = f"{month[2]}-{month[1].zfill(2)}"
    if month := _MONTH.match(text):
        first = date(int(month[1]), int(month[2]), 1)
        return first, first.replace(day=monthrange(first.year, first.month)[1])
    if dotted := _DOTTED.match(text):
        year = int(dotted[3])
        if len(dotted[3]) == 2:
            year = year_max - (year_max - year) % 100
        day = date(year, int(dotted[2]), int(dotted[1]))
        return day, day
    if text.count("/") != 2:
        return None
    meant = days_meant(text)
    if len(meant) != 1:
        several = " or ".join(sorted(map(str, meant)))
        raise ValueError(f"{text!r} can mean {several}" if meant else f"{text!r} is not a day")
    (day,) = meant
    return day, day


def _seconds(text: str, zone: Zone, *, is_end: bool, direction: int = 1) -> int:
    """Read a time. A day, a month or a year is one in ``zone``, and means its last second with ``is_end``.

    Raises:
        ValueError: it is not a time, or before 1970.
    """
    if match := _DURATION.match(text):
        return max(0, int(time.time()) + direction * int(match[1]) * _SECONDS[match[2]])
    try:
        days = _days(text, zone=None if direction > 0 else zone)
    except ValueError as error:
        raise ValueError(f"{error}: write it as 2026-11-03") from None
    text = str(days[is_end]) if days else text
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(text)
        if moment.tzinfo and moment.timestamp() >= 0:
            return int(moment.timestamp())
        # A time of day needs a time zone.
        if not moment.tzinfo and len(text) == len("2026-11-03") and moment.year >= 1970:
            # Where clocks go back at midnight, the day ends with the later 23:59:59.
            moment = moment.replace(hour=23, minute=59, second=59, fold=1) if is_end else moment
            return max(0, int(moment.replace(tzinfo=zone if moment.year < 9999 else UTC).timestamp()))
    raise ValueError(f"{text!r} is not a time: 90d, 48h, 30m, 2026-11-03 or 2026-11-03T10:00:00Z")


class TimeParam(click.ParamType[int]):
    """A point in time, in seconds since 1970. A duration counts from now, and a day is one of UTC."""

    name = "TIME"

    def __init__(self, *, is_end: bool = False, is_past: bool = False) -> None:
        """Read the start of a period, or its last second with ``is_end``. With ``is_past`` a duration counts back."""
        self._is_end = is_end
        self._direction = -1 if is_past else 1

    @override
    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read a time.

        Raises:
            BadParameter: it is not a time, or before 1970.
        """
        if isinstance(value, int):
            return value
        try:
            return _seconds(value.strip(), UTC, is_end=self._is_end, direction=self._direction)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class SearchBoundParam(click.ParamType[NodeResolvedArgument]):
    """Where a search begins or ends. ``7d`` is a week ago, and a day is one of the node's hospital.

    A command with a session gets it in seconds since 1970.
    """

    name = "TIME"

    def __init__(self, *, is_end: bool = False) -> None:
        """Read the start of a period, or its last second with ``is_end``."""
        self._read = partial(_seconds, is_end=is_end, direction=-1)

    @override
    def convert(
        self, value: str | NodeResolvedArgument, param: click.Parameter | None, ctx: click.Context | None
    ) -> NodeResolvedArgument:
        """Check a time. The node is asked for its zone only afterwards.

        Raises:
            BadParameter: it is not a time, or before 1970.
        """
        if isinstance(value, NodeResolvedArgument):
            return value
        try:
            self._read(text := value.strip(), UTC)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return NodeResolvedArgument(lambda session: self._read(text, hospital_zone(session)))


class ProductExpiryParam(TimeParam):
    """The last second in which a product can be used; a month, or day 00 as in GS1 barcodes, means the month's end."""

    def __init__(self) -> None:
        """Read the end of a period."""
        super().__init__(is_end=True)

    @override
    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read an expiry.

        Raises:
            BadParameter: it is not one.
        """
        if isinstance(value, str) and (month := _MONTH.match(value)) and 1 <= int(month[2]) <= 12:
            value = f"{month[1]}-{month[2]}-{monthrange(int(month[1]), int(month[2]))[1]}"
        return super().convert(value, param, ctx)


class PrintedExpiryParam(click.ParamType[str]):
    """The expiry on a pack, as ``YYMMDD`` like in its barcode."""

    name = "DATE"

    @override
    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Read a date with or without its century, or a month alone.

        Raises:
            BadParameter: there is no such day.
        """
        value = value.strip()
        month = _MONTH.match(value)
        if month:
            digits = f"{month[1][2:]}{month[2]}00"
        elif "-" in value:
            digits = value[2:].replace("-", "")
        else:
            digits = value
        try:
            calendar_date(digits, 2000)
        except Gs1Error:
            days = days_meant(value)
            if len(days) != 1:
                what = "can mean several days" if days else "is not an expiry date"
                self.fail(f"{value!r} {what}: 2028-06-30, 06/2028 or, as in the barcode, 280630", param, ctx)
            return days.pop().strftime("%y%m%d")
        return digits


class DayParam(click.ParamType[int]):
    """A day in the ledger's form for records: 20261103."""

    name = "DAY"

    def __init__(self, *, is_end: bool = False) -> None:
        """Read the first day of a month or a year, or with ``is_end`` its last."""
        self._is_end = is_end

    @override
    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read a day, a month or a year.

        Raises:
            BadParameter: it is not a day, a month or a year.
        """
        if isinstance(value, int):
            return value
        day = CLINICAL_DATE.convert(value, param, ctx)[1 if self._is_end else 0]
        return int(day.replace("-", ""))


class ClinicalDateParam(click.ParamType[tuple[str, str]]):
    """When something in a record happened: the first and the last day of a day, a month or a year."""

    name = "DAY"

    @override
    def convert(
        self, value: str | tuple[str, str], param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, str]:
        """Read a day, a month or a year.

        Raises:
            BadParameter: it is not a day, a month or a year.
        """
        if isinstance(value, tuple):
            return value
        value = value.strip()
        try:
            # No record is from the future, so 1.3.58 is a day of 1958.
            days = _days(value, datetime.now(UTC).year + 1)
        except ValueError as error:
            self.fail(f"{error}: write it as 2026-11-03", param, ctx)
        try:
            first, last = days or (date.fromisoformat(value), date.fromisoformat(value))
        except ValueError:
            self.fail(f"{value!r} is not a day: 2026-11-03, 2026-11 or 2026", param, ctx)
        return first.isoformat(), last.isoformat()


CLINICAL_DATE = ClinicalDateParam()
FIRST_DAY = DayParam()
LAST_DAY = DayParam(is_end=True)
MOMENT = TimeParam()
END = TimeParam(is_end=True)
EXPIRY = ProductExpiryParam()
PRINTED_EXPIRY = PrintedExpiryParam()
AGO = TimeParam(is_past=True)
SINCE = SearchBoundParam()
UP_TO = SearchBoundParam(is_end=True)
