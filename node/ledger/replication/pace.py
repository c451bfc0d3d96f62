"""Sizes a block or a response by how long the last one took."""


class AdaptiveBatchSize:
    """A size that takes about ``target_ms``. It shrinks at once, and grows to at most twice its value in a step."""

    def __init__(self, target_ms: int, least: int, most: int) -> None:
        self._target_ms = target_ms
        self._least = least
        self._most = most
        self.size = least

    def record_duration(self, size: int, took_ms: int) -> None:
        """Record how long something of this size took."""
        fitting = size * self._target_ms // max(1, took_ms)
        self.size = max(self._least, min(fitting, 2 * self.size, self._most))
