"""Keeps the newest values in memory, for caches that ``functools.lru_cache`` cannot fill from outside."""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from threading import Lock
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class BoundedCache(Generic[K, V]):
    """A thread-safe cache with a maximum number, or weight, of entries."""

    def __init__(self, count_max: int, weigh: Callable[[V], int] = lambda _: 1) -> None:
        """``weigh`` says for how many entries a value counts. That must not change while the value is in the cache."""
        self._weigh = weigh
        self._count = 0
        self._count_max = count_max
        self._values = OrderedDict[K, V]()
        self._changing = Lock()

    def put(self, key: K, value: V) -> None:
        """Keep a value. If there are too many, those that were put longest ago are dropped."""
        with self._changing:
            if key in self._values:
                self._count -= self._weigh(self._values[key])
            self._values[key] = value
            self._values.move_to_end(key)
            self._count += self._weigh(value)
            while self._count > self._count_max and len(self._values) > 1:
                self._remove(next(iter(self._values)))

    def get(self, key: K) -> V | None:
        """Return a value; None if there is none."""
        return self._values.get(key)

    def pop(self, key: K) -> V | None:
        """Like ``get``, and drop the value."""
        with self._changing:
            return self._remove(key) if key in self._values else None

    def _remove(self, key: K) -> V:
        value = self._values.pop(key)
        self._count -= self._weigh(value)
        return value
