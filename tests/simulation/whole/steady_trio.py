"""trio made to run alike from one seed: virtual time, tasks in an order that the seed draws, threads in line.

trio shuffles the tasks that are ready by a source of chance of its own. Once that is seeded, and the tasks are sorted
before (as pytest plugins ask for by the same switch), a run depends on nothing but its seed, and different seeds try
different orders. Time jumps to the next deadline when nobody can go on.
"""

import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import trio
import trio.testing
from trio._core import _run


async def _in_line[T](work: Callable[..., T], *arguments: Any, **_options: Any) -> T:
    await trio.lowlevel.checkpoint()
    return work(*arguments)


@contextmanager
def steady(seed: int) -> Iterator[None]:
    """Let every ``trio.run`` within depend on the seed alone."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr(_run, "_r", random.Random(seed))
        patch.setattr(trio.to_thread, "run_sync", _in_line)
        patch.setattr(trio.from_thread, "check_cancelled", lambda: None)
        # A thread in line cannot wait for a task, so it only starts it.
        patch.setattr(trio.from_thread, "run", trio.lowlevel.spawn_system_task)
        yield


def run_steadily[T](seed: int, main: Callable[[], Awaitable[T]]) -> T:
    """Run ``main`` in virtual time, which begins at 0."""
    with steady(seed):
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0), strict_exception_groups=True)
