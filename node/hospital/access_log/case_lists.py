"""Caches the newest lists of privacy cases, so that a verdict need not wait until the log is read again."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from threading import Lock

from node.hospital.access_log.anomaly_rules import AnomalyReviewScope
from node.hospital.access_log.cases import AncillaryDepartment
from node.hospital.access_log.officer import AnomalySearchCounts, OpenPrivacyCase, PrivacyOfficerQueries

FRESH_MS = 10 * 60_000
"""Accesses in staff roles change no counter, because each list adds some. They appear in a list after this time."""
_LISTS_KEPT = 4


@dataclass(frozen=True, kw_only=True)
class PrivacyCaseList:
    """The cases of a scope at a time. ``additions`` and ``removals`` are the counts of changes before."""

    cache_key: Hashable
    scope: AnomalyReviewScope
    time_ms: int
    cases: list[OpenPrivacyCase]
    services: list[AncillaryDepartment]
    tally: AnomalySearchCounts
    additions: int
    removals: int


class PrivacyCaseCache:
    """One member's cached lists. Forgetting a patient, or marking or deleting an entry, invalidates them all."""

    def __init__(self, queries: PrivacyOfficerQueries, wall_ms: Callable[[], int]) -> None:
        self._queries = queries
        self._wall_ms = wall_ms
        self._kept = list[PrivacyCaseList]()
        self._lock = Lock()

    def current(self, cache_key: Hashable, scope: AnomalyReviewScope) -> PrivacyCaseList:
        """Return the list for a query. It may be a recent one with its own scope, if nothing has arrived since."""

        def fits(each: PrivacyCaseList) -> bool:
            is_recent = 0 <= self._wall_ms() - each.time_ms < FRESH_MS
            return each.cache_key == cache_key and is_recent and each.additions == self._queries.additions

        return self._find(fits) or self._make(cache_key, scope)

    def seen(self, scope: AnomalyReviewScope) -> PrivacyCaseList:
        """Return the list of a scope that an officer has seen. It may lack the entries that have arrived since."""
        return self._find(lambda each: each.scope == scope) or self._make(None, scope)

    def _find(self, fits: Callable[[PrivacyCaseList], bool]) -> PrivacyCaseList | None:
        with self._lock:
            self._kept = [each for each in self._kept if each.removals == self._queries.removals]
            return next(filter(fits, self._kept), None)

    def _make(self, cache_key: Hashable, scope: AnomalyReviewScope) -> PrivacyCaseList:
        queries = self._queries
        tally = AnomalySearchCounts()
        time_ms = self._wall_ms()
        additions = queries.additions
        removals = queries.removals
        cases, services = queries.cases(scope, tally)
        made = PrivacyCaseList(
            cache_key=cache_key,
            scope=scope,
            time_ms=time_ms,
            cases=cases,
            services=services,
            tally=tally,
            additions=additions,
            removals=removals,
        )
        with self._lock:
            self._kept = [made, *self._kept][:_LISTS_KEPT]
        return made
