"""The clock of async tests: it does not go on while the machine works for others.

A timeout, be it the product's or a test's, then ends for want of an event, and never because the machine is slow or
stood still for a while.
"""

import time
from collections.abc import Awaitable, Callable, Sequence

import trio

LATE_S_MAX = 0.05
"""By how much a wait may take longer than it was meant to; all beyond that is the machine's."""


class IdleClock(trio.abc.Clock, trio.abc.Instrument):
    """The time that a run has spent waiting; with ``counts_work``, also the processor time of its tasks.

    Work does not count in a whole network within one process, where real nodes would each have a processor.
    """

    def __init__(self, *, counts_work: bool) -> None:
        self._counts_work = counts_work
        self._works_from_s = time.thread_time()
        self._now_s = 0.0
        self._waits_from_s = 0.0

    def start_clock(self) -> None:
        """It starts by itself."""

    def current_time(self) -> float:
        return self._now_s + (time.thread_time() - self._works_from_s if self._counts_work else 0)

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    def before_io_wait(self, _timeout: float) -> None:
        self._now_s = self.current_time()
        self._works_from_s = time.thread_time()
        self._waits_from_s = time.perf_counter()

    def after_io_wait(self, timeout: float) -> None:
        if timeout > 0:  # Else somebody has something to do.
            self._now_s += min(time.perf_counter() - self._waits_from_s, timeout + LATE_S_MAX)


def run[T](
    main: Callable[[], Awaitable[T]],
    *,
    clock: trio.abc.Clock | None = None,
    instruments: Sequence[trio.abc.Instrument] = (),
    counts_work: bool = False,
) -> T:
    """``trio.run`` by this clock, unless another is given."""
    if clock is None:
        clock = IdleClock(counts_work=counts_work)
        instruments = [*instruments, clock]
    return trio.run(main, clock=clock, instruments=instruments)
