"""Keeps the newest values in memory, for caches that ``functools.lru_cache`` cannot fill from outside."""

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class BoundedCache(Generic[K, V]):
    """A thread-safe cache with a maximum number of entries."""

    def __init__(self, count_max: int) -> None:
        """Begin empty."""
        self._count_max = count_max
        self._values = OrderedDict[K, V]()
        self._changing = Lock()

    def put(self, key: K, value: V) -> None:
        """Keep a value. If there are too many, the one that was put longest ago is dropped."""
        with self._changing:
            self._values[key] = value
            self._values.move_to_end(key)
            if len(self._values) > self._count_max:
                self._values.popitem(last=False)

    def get(self, key: K) -> V | None:
        """Return a value; None if there is none."""
        return self._values.get(key)

    def pop(self, key: K) -> V | None:
        """Like ``get``, and drop the value."""
        with self._changing:
            return self._values.pop(key, None)
