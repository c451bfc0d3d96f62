"""What one HL7 v2 sender usually sends, and whether it has stopped. Hours count on the hospital's clock."""

from datetime import datetime, timedelta, tzinfo

import msgspec

WEEK_HOURS = 7 * 24
WEEKS_KEPT = 4
WEEKS_MIN = 2
"""One busy week may have been a migration."""
# Two consecutive hours are busy with so many messages together.
USUAL_MESSAGES_MIN = 10
REFUSALS_MIN = 10
REFUSALS_RECENT_MS = 2 * 3_600_000


def local_hour(time_ms: int, zone: tzinfo | None) -> int:
    """Number the hours of a zone, or of this machine. Daylight saving time then does not move a working day."""
    offset = datetime.fromtimestamp(time_ms // 1000, zone).astimezone(zone).utcoffset() or timedelta()
    return (time_ms // 1000 + int(offset.total_seconds())) // 3600


class SenderActivity(msgspec.Struct, kw_only=True):
    """The counts of one sender, by ``local_hour``, for the four weeks before its last message.

    Attributes:
        refusals_in_a_row: how many of its last messages were refused or unusable.
        is_dismissed: the operator has ended its conditions, until its next message.
    """

    first_hour: int
    last_hour: int = 0
    last_ms: int = 0
    received: dict[int, int] = {}
    refused: dict[int, int] = {}
    refusals_in_a_row: int = 0
    is_dismissed: bool = False

    def count_message(self, time_ms: int, hour: int, *, is_refused: bool) -> None:
        """Count a message that has just arrived."""
        if hour != self.last_hour:
            self.received = _recent_weeks(self.received, hour)
            self.refused = _recent_weeks(self.refused, hour)
        self.last_hour = hour
        self.last_ms = time_ms
        self.is_dismissed = False
        self.received[hour] = self.received.get(hour, 0) + 1
        if is_refused:
            self.refused[hour] = self.refused.get(hour, 0) + 1
            self.refusals_in_a_row += 1
        else:
            self.refusals_in_a_row = 0

    def is_refused(self, now_ms: int) -> bool:
        """Tell whether it is still sending, and none of its recent messages could be used."""
        is_recent = now_ms - self.last_ms < REFUSALS_RECENT_MS
        return self.refusals_in_a_row >= REFUSALS_MIN and is_recent and not self.is_dismissed

    def is_silent(self, now_hour: int) -> bool:
        """Tell whether two whole hours since its last message were busy in each earlier week."""
        # After a week of silence, each further hour has an empty one to compare with.
        empty_pairs = range(self.last_hour + 1, min(now_hour - 1, self.last_hour + WEEK_HOURS + 1))
        return not self.is_dismissed and any(map(self._is_usually_busy, empty_pairs))

    def _is_usually_busy(self, hour: int) -> bool:
        weeks = min((hour - self.first_hour) // WEEK_HOURS, WEEKS_KEPT)
        earlier_hours = (hour - week * WEEK_HOURS for week in range(1, weeks + 1))
        counts = (self.received.get(earlier, 0) + self.received.get(earlier + 1, 0) for earlier in earlier_hours)
        return weeks >= WEEKS_MIN and all(count >= USUAL_MESSAGES_MIN for count in counts)


def count_since(counts: dict[int, int], first_hour: int) -> int:
    """Add up hourly counts."""
    return sum(count for hour, count in counts.items() if hour >= first_hour)


def _recent_weeks(counts: dict[int, int], now_hour: int) -> dict[int, int]:
    return {hour: count for hour, count in counts.items() if hour >= now_hour - WEEKS_KEPT * WEEK_HOURS}
