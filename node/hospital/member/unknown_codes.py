"""Counts the codes of other systems that the node cannot apply, so that the operator's status can list them."""

from collections.abc import Iterable
from threading import Lock

CODES_MAX = 50
FURTHER_CODES = "further codes"
_CODE_LENGTH_MAX = 32


class UnknownCodeCounts:
    """How often each code has come since the start. A sender may invent any number of them, so the list has an end."""

    def __init__(self) -> None:
        self._counts = dict[str, int]()
        self._lock = Lock()

    def add(self, codes: Iterable[str]) -> None:
        """Count each of these once. Any thread may call this."""
        with self._lock:
            for code in (each[:_CODE_LENGTH_MAX] for each in codes):
                has_room = code in self._counts or len(self._counts) < CODES_MAX
                key = code if has_room else FURTHER_CODES
                self._counts[key] = self._counts.get(key, 0) + 1

    def as_dict(self) -> dict[str, int]:
        """Return a copy of the counts."""
        with self._lock:
            return {**self._counts}
