"""What all nodes of one simulated network share: chance, virtual time, what happened, and events that are due later."""

import heapq
import logging
import random
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from hashlib import blake2b

import trio

from tests.support.chain import START_MS

speaker: ContextVar[str] = ContextVar("speaker", default="")
"""Which node the current task belongs to."""


class World:
    """One seed's chance and its events; ``trace`` is what happened, as lines, if wanted.

    ``begins_ms`` is the true time at its beginning.
    """

    def __init__(self, seed: int, *, traced: bool = False, begins_ms: int = START_MS) -> None:
        self._begins_ms = begins_ms
        self.random = random.Random(seed)
        self.seen: Counter[str] = Counter()
        self.trace: list[str] | None = [] if traced else None
        self._fingerprint = blake2b(digest_size=16)
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._wake = trio.Event()

    @property
    def now_s(self) -> float:
        return trio.current_time()

    def wall_ms(self) -> int:
        """The true time of the simulated world."""
        return self._begins_ms + int(trio.current_time() * 1000)

    def note(self, who: str, what: str) -> None:
        """Write down what happened; two runs of one seed must write the same."""
        self._fingerprint.update(f"{self.now_s:.6f}{who}{what}".encode())
        self.tell(who, what)

    def tell(self, who: str, what: str) -> None:
        """Add a line to the trace only."""
        if self.trace is not None:
            self.trace.append(f"{self.now_s:10.6f} {who:8} {what}")

    def fingerprint(self) -> str:
        return self._fingerprint.hexdigest()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        """Let something happen later; what is due at the same time happens in the order in which it was asked for."""
        self.at(self.now_s + delay_s, action)

    def at(self, when_s: float, action: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._due, (when_s, self._count, action))
        self._wake.set()

    async def run(self) -> None:
        """Let things happen when they are due, until cancelled."""
        while True:
            while self._due and self._due[0][0] <= self.now_s:
                heapq.heappop(self._due)[2]()
            self._wake = trio.Event()
            with trio.move_on_at(self._due[0][0] if self._due else float("inf")):
                await self._wake.wait()


class TraceHandler(logging.Handler):
    """Puts what nodes log into the trace, under their names."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.INFO)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        self._world.tell(speaker.get(), f"  {record.levelname.lower()}: {self.format(record)}")
