"""Limits how many patients one person can search for in an hour, so that nobody can list them."""

from collections import Counter, defaultdict
from collections.abc import Callable

NUMBERS_PER_HOUR = 120
DISCOVERIES_PER_HOUR = 60
_HOUR_MS = 3_600_000


class PatientSearchError(Exception):
    """A search is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str, field: str) -> None:
        super().__init__(detail)
        self.code = code
        self.field = field


class SearchQuotas:
    """The counts of the current hour. ``who`` is a practitioner's DID, or the name of a person in a staff role."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._hour = 0
        self._tried = defaultdict[bytes | str, set[str]](set)
        self._discoveries = Counter[bytes | str]()
        self._looked_up = set[tuple[bytes | str, bytes | str]]()

    def count_mrn(self, who: bytes | str, mrn: str, advice: str) -> None:
        """Count an MRN that somebody tries. Raises ``PatientSearchError`` with the ``advice`` if it is one too many."""
        self._renew()
        if mrn not in self._tried[who] and len(self._tried[who]) >= NUMBERS_PER_HOUR:
            detail = f"you have tried {NUMBERS_PER_HOUR} MRNs in this hour; {advice}"
            raise PatientSearchError("search.too_many", detail, "birth_date")
        self._tried[who].add(mrn)

    def take_discovery(self, who: bytes | str) -> bool:
        """Count a search at another hospital, and tell whether it is within the limit."""
        self._renew()
        self._discoveries[who] += 1
        return self._discoveries[who] <= DISCOVERIES_PER_HOUR

    def require_discovery(self, who: bytes | str, field: str) -> None:
        """Like ``take_discovery``, but raises ``PatientSearchError`` about a ``field``."""
        if not self.take_discovery(who):
            detail = f"other hospitals answer {DISCOVERIES_PER_HOUR} of your searches an hour; try in the next hour"
            raise PatientSearchError("search.quota", detail, field)

    def logged_look_ups(self) -> set[tuple[bytes | str, bytes | str]]:
        """Return who has looked up which chart or identifier in this hour. The caller adds to it."""
        self._renew()
        return self._looked_up

    def seconds_until_renewal(self) -> int:
        """Return how long somebody who has reached a limit must wait."""
        return _HOUR_MS // 1000 - self._wall_ms() % _HOUR_MS // 1000

    def _renew(self) -> None:
        if self._hour != (hour := self._wall_ms() // _HOUR_MS):
            self._hour = hour
            self._tried = defaultdict(set)
            self._discoveries = Counter()
            self._looked_up = set()
