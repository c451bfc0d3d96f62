"""The types of options that take a time, a day or an expiry. ``time_parsing`` reads the texts."""

from contextlib import suppress
from datetime import UTC, datetime

import click
from typing import override

from caretrace.client.session import Session
from caretrace.client.times import datetime_from_ms, rfc3339_from_ms
from caretrace.protocol.dates import possible_expiries
from caretrace.protocol.gs1 import Gs1Error, calendar_date
from cli.command import TerminalFeedback
from cli.local_time import hospital_zone, local_time
from cli.options import SEARCHED_PERIOD, NodeResolvedArgument
from cli.summary import format_local_time
from cli.time_parsing import UnknownZoneError, may_mean_months, parse_days, parse_time


def _warn_of_minutes(text: str, time_s: int) -> None:
    if may_mean_months(text):
        when = format_local_time(datetime_from_ms(time_s * 1000))
        TerminalFeedback().note(f"{text} means minutes, so {when}. For months, write {text.replace('m', 'mo')}")


class TimeParam(click.ParamType[int]):
    """A point in time, in seconds since 1970. A duration counts from now, and a day is one of UTC."""

    name = "TIME"

    def __init__(self, *, is_end: bool = False, is_past: bool = False) -> None:
        """Read the start of a period, or its last second with ``is_end``. With ``is_past`` a duration counts back."""
        self._is_end = is_end
        self._is_past = is_past

    @override
    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read a time.

        Raises:
            BadParameter: it is not a time, or before 1970.
        """
        if isinstance(value, int):
            return value
        try:
            time_s = parse_time(text := value.strip(), UTC, is_end=self._is_end, is_past=self._is_past)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        _warn_of_minutes(text, time_s)
        return time_s


class RetentionParam(TimeParam):
    """The time of the oldest backup to keep."""

    @override
    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Read a time. If ``6m`` may mean months, keep everything: an error would leave a script without backups."""
        if isinstance(value, str) and may_mean_months(text := value.strip()):
            choices = f"{text.replace('m', 'mo')} for months, or {text.replace('m', 'min')} for minutes"
            TerminalFeedback().note(f"no backup is removed for its age, because {text} is unclear. Write {choices}")
            return 0
        return super().convert(value, param, ctx)


class SearchBoundParam(click.ParamType[NodeResolvedArgument]):
    """Where a search begins or ends. ``7d`` is a week ago, and a day is one of the node's hospital.

    A command with a session gets it in seconds since 1970.
    """

    name = "TIME"

    def __init__(self, *, is_end: bool = False) -> None:
        """Read the start of a period, or its last second with ``is_end``."""
        self._is_end = is_end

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
        text = value.strip()
        try:
            with suppress(UnknownZoneError):  # It may be the hospital's.
                _warn_of_minutes(text, parse_time(text, UTC, is_end=self._is_end, is_past=True))
        except ValueError as error:
            self.fail(str(error), param, ctx)

        def read(session: Session) -> int:
            zone = hospital_zone(session)
            try:
                time_s = parse_time(text, zone, is_end=self._is_end, is_past=True)
            except ValueError as error:
                self.fail(str(error), param, ctx)
            if ctx and param:
                bounds = ctx.meta.setdefault(SEARCHED_PERIOD, {})
                bounds[param.opts[0].removeprefix("--")] = local_time(rfc3339_from_ms(time_s * 1000), zone)
            return time_s

        return NodeResolvedArgument(read)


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
        with suppress(Gs1Error):
            calendar_date(value, 2000)
            return value
        days = possible_expiries(value)
        if len(days) != 1:
            what = "can mean several days" if days else "is not an expiry date"
            self.fail(f"{value!r} {what}: 2028-06-30, 06/2028 or, as in the barcode, 280630", param, ctx)
        return days.pop().strftime("%y%m%d")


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
            days = parse_days(value, datetime.now(UTC).year + 1)
        except ValueError as error:
            self.fail(f"{error}: write it as 2026-11-03", param, ctx)
        if days is None:
            self.fail(f"{value!r} is not a day: 2026-11-03, 2026-11 or 2026", param, ctx)
        first, last = days
        return first.isoformat(), last.isoformat()


CLINICAL_DATE = ClinicalDateParam()
FIRST_DAY = DayParam()
LAST_DAY = DayParam(is_end=True)
MOMENT = TimeParam()
END = TimeParam(is_end=True)
EXPIRY = TimeParam(is_end=True)
"""The last second in which a product can be used. A month, or day 00 as in GS1 barcodes, means the month's end."""
PRINTED_EXPIRY = PrintedExpiryParam()
RETENTION = RetentionParam(is_past=True)
SINCE = SearchBoundParam()
UP_TO = SearchBoundParam(is_end=True)
