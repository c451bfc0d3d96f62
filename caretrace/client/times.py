"""Times as nodes write them."""

from datetime import UTC, datetime

_LAST_S = 253_402_300_799


def rfc3339_from_ms(time_ms: int) -> str:
    """Write a time in milliseconds since 1970 as RFC 3339 UTC, at most the end of the year 9999."""
    return format_rfc3339(datetime_from_ms(time_ms))


def format_rfc3339(moment: datetime) -> str:
    """Write a time in UTC as RFC 3339, as nodes do."""
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def datetime_from_ms(time_ms: int) -> datetime:
    """Return a time in milliseconds since 1970 as a time in UTC, at most the end of the year 9999."""
    return datetime.fromtimestamp(min(time_ms / 1000, _LAST_S), UTC)
