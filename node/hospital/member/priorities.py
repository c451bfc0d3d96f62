"""Lets readers go before feeds, and feeds before backfills.

A node's threads share one interpreter, so each runs slower for every other one. A task's priority decides when its
next call of ``in_thread`` begins. Only threads count: a reader who waits for the network holds nobody up.
"""

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from enum import IntEnum

import trio

WRITERS_AT_ONCE = 2
"""The threads of feeds, and those of backfills: one computes while the other waits for the disk."""
WAIT_S_MAX = 0.25
"""After this, a call begins anyway. So nothing starves, and a thread that hangs stops nobody else."""


class Priority(IntEnum):
    """Who waits for some work. Work without a priority neither waits, nor makes others wait."""

    READER = 0
    FEED = 1
    BACKFILL = 2


_priority = ContextVar[Priority | None]("priority", default=None)


@contextmanager
def at_priority(priority: Priority | None) -> Iterator[None]:
    """Give this task's work a priority, and that of the tasks which it starts."""
    token = _priority.set(priority)
    try:
        yield
    finally:
        _priority.reset(token)


def current_priority(default: Priority) -> Priority:
    """Return this task's priority, or a default if it has none."""
    priority = _priority.get()
    return default if priority is None else priority


class _Queue:
    """The calls of one priority that run or wait."""

    def __init__(self, priority: Priority) -> None:
        self.count = 0
        self.emptied = trio.Event()
        self.places = trio.CapacityLimiter(math.inf if priority is Priority.READER else WRITERS_AT_ONCE)


_queues: trio.lowlevel.RunVar[list[_Queue]] = trio.lowlevel.RunVar("priority queues")


def _queues_of_this_run() -> list[_Queue]:
    try:
        return _queues.get()
    except LookupError:
        _queues.set([*map(_Queue, Priority)])
        return _queues.get()


@asynccontextmanager
async def thread_turn() -> AsyncIterator[None]:
    """Wait until no more urgent call runs or waits, and make less urgent ones wait for this one."""
    if (priority := _priority.get()) is None:
        yield
        return
    *ahead, own = _queues_of_this_run()[: priority + 1]
    has_place = False
    own.count += 1
    try:
        if own.places.available_tokens and not any(each.count for each in ahead):
            own.places.acquire_nowait()
            has_place = True
        else:
            with trio.move_on_after(WAIT_S_MAX):
                await own.places.acquire()
                has_place = True
                while busy := [each for each in ahead if each.count]:
                    await busy[0].emptied.wait()
        yield
    finally:
        if has_place:
            own.places.release()
        own.count -= 1
        if not own.count:
            own.emptied.set()
            own.emptied = trio.Event()
