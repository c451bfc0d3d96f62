"""Chooses the backup sets that may be removed. Each function takes their names in the order in which they were made.

A name is the time on one machine's clock, and a backup has no ledger to compare it with. So a set ages only as later
sets are made: a clock that jumps a year ahead costs one set, and not all of them.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import accumulate, groupby, pairwise
from statistics import median_low

from node.hospital.backup.sets import TIME_FORMAT, backup_set_start_time

_NO_TIME = timedelta(0)
_DAY = timedelta(days=1)


def expired_backup_sets(names: Sequence[str], keep: timedelta) -> set[str]:
    """Return the sets that are older than ``keep``. No interval counts for more than a day, or than the usual one."""
    intervals = [max(later - earlier, _NO_TIME) for earlier, later in pairwise(map(backup_set_start_time, names))]
    # With the extra zero, a single interval is never the usual one.
    longest = max(_DAY, median_low([_NO_TIME, *intervals]))
    ages = accumulate(min(each, longest) for each in reversed(intervals))
    return {name for name, age in zip(reversed(names[:-1]), ages, strict=True) if age > keep}


def sets_to_thin_out(names: Sequence[str], now: datetime) -> set[str]:
    """Return the sets that may go: after an hour all but the first of each hour, and after a day of each day."""
    hour_ago, day_ago = ((now - timedelta(hours=hours)).strftime(TIME_FORMAT) for hours in (1, 24))

    def period_of(name: str) -> str:
        if name < day_ago:
            return name[: len("YYYYMMDD")]
        if name < hour_ago:
            return name[: len("YYYYMMDDTHH")]
        return name

    periods = groupby(names, period_of)
    return {name for _, sets in periods for name in [*sets][1:]}
