"""Keeps the newest values in memory, for caches that ``functools.lru_cache`` cannot fill from outside."""

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock

_ABSENT = (None, 0)


class BoundedCache[K: Hashable, V]:
    """A thread-safe cache with a maximum number, or weight, of entries."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._count = 0
        self._values = OrderedDict[K, tuple[V, int]]()
        self._changing = Lock()

    def put(self, key: K, value: V, weight: int = 1) -> None:
        """Keep a value, which counts as ``weight`` entries. If there are too many, drop those put longest ago."""
        with self._changing:
            _, replaced = self._values.get(key, _ABSENT)
            self._values[key] = value, weight
            self._values.move_to_end(key)
            self._count += weight - replaced
            while self._count > self._count_max and len(self._values) > 1:
                _, (_, dropped) = self._values.popitem(last=False)
                self._count -= dropped

    def get(self, key: K) -> V | None:
        """Return a value; None if there is none."""
        return self._values.get(key, _ABSENT)[0]

    def pop(self, key: K) -> V | None:
        """Like ``get``, and drop the value."""
        with self._changing:
            value, weight = self._values.pop(key, _ABSENT)
            self._count -= weight
            return value
