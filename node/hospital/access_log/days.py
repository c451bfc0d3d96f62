"""The hospital's local days, and the days that a source has not delivered. All functions are pure."""

from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import pairwise
from zoneinfo import ZoneInfo

from node.settings.config import LogSourceSettings

_QUARTER_MS = 15 * 60_000
"""The offsets of all zones are multiples of this."""
_NIGHT = range(5)
_DAY = timedelta(days=1)

Zone = tzinfo | None
"""A time zone; None is that of this machine."""


def hospital_time_zone_name(sources: Mapping[str, LogSourceSettings]) -> str:
    """Return the hospital's zone: the first that a source has. Many databases log in UTC, so that says nothing."""
    return next((each.zone for each in sources.values() if each.zone.removeprefix("Etc/") not in ("", "UTC")), "")


def time_zone_by_name(name: str) -> Zone:
    """Return the zone with a name; without one, that of this machine."""
    return ZoneInfo(name) if name else None


@lru_cache(maxsize=1 << 14)
def _quarter(number: int, zone: Zone) -> tuple[date, int]:
    moment = datetime.fromtimestamp(number * _QUARTER_MS // 1000, UTC).astimezone(zone)
    return moment.date(), moment.hour


def local_date(time_ms: int, zone: Zone) -> date:
    """Return the local day of a time."""
    return _quarter(time_ms // _QUARTER_MS, zone)[0]


def start_of_local_day_ms(time_ms: int, zone: Zone) -> int:
    """Return when the local day of a time has begun."""
    quarter = time_ms // _QUARTER_MS
    day = _quarter(quarter, zone)[0]
    # Midnight does not exist in some zones on the day when clocks go forward.
    while quarter > 0 and _quarter(quarter - 1, zone)[0] == day:
        quarter -= 1
    return quarter * _QUARTER_MS


def is_night(time_ms: int, zone: Zone) -> bool:
    """Tell whether a time is between midnight and five in the morning."""
    return _quarter(time_ms // _QUARTER_MS, zone)[1] in _NIGHT


def missing_date_ranges(days: Collection[date], first: date, last: date) -> Iterator[tuple[date, date]]:
    """Yield the first and the last day of each gap that some days leave in a period."""
    for before, after in pairwise([first - _DAY, *sorted(days), last + _DAY]):
        if after - before > _DAY:
            yield before + _DAY, after - _DAY
