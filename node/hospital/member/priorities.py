"""Lets readers go before feeds, and feeds before backfills.

A node's threads share one interpreter, so each runs slower for every other one. A task's priority decides when its
next call of ``in_thread`` begins. Only threads count: a reader who waits for the network holds nobody up.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from enum import IntEnum
from typing import NamedTuple

import trio

TURN_S = 0.03
"""Feeds run one call at a time, and so do backfills: two threads would pass the interpreter back and forth for each
row. After this time the next call begins too, so that a large document or a slow disk holds nobody up."""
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


class _Turn(NamedTuple):
    """The call that has begun last."""

    deadline: float
    ended: trio.Event


class _Queue:
    """The calls of one priority that run or wait."""

    def __init__(self) -> None:
        self.count = 0
        self.emptied = trio.Event()
        self.entrance = trio.Lock()
        self.turn: _Turn | None = None

    async def wait_for_turn(self, ahead: Sequence[_Queue]) -> None:
        """Wait until the turn before is over, and the more urgent queues ``ahead`` are empty."""
        if self.count == 1 and not any(each.count for each in ahead):
            return
        with trio.move_on_after(WAIT_S_MAX):
            async with self.entrance:
                if self.turn:
                    with trio.move_on_at(self.turn.deadline):
                        await self.turn.ended.wait()
                while busy := [each for each in ahead if each.count]:
                    await busy[0].emptied.wait()


_queues: trio.lowlevel.RunVar[list[_Queue]] = trio.lowlevel.RunVar("priority queues")


def _queues_of_this_run() -> list[_Queue]:
    try:
        return _queues.get()
    except LookupError:
        _queues.set([_Queue() for _ in Priority])
        return _queues.get()


class ThreadTurn(NamedTuple):
    """The turn of one call.

    Attributes:
        is_awaited: tells whether another call of this priority, or a more urgent one, runs or waits.
        end: ends the turn before the call.
    """

    is_awaited: Callable[[], bool]
    end: Callable[[], object]


@asynccontextmanager
async def thread_turn() -> AsyncIterator[ThreadTurn]:
    """Wait until no more urgent call runs or waits, and make less urgent ones wait for this one."""
    if (priority := _priority.get()) is None:
        yield ThreadTurn(bool, bool)
        return
    *ahead, own = _queues_of_this_run()[: priority + 1]
    ended = trio.Event()

    def end() -> None:
        if not ended.is_set():
            ended.set()
            own.count -= 1
            if not own.count:
                own.emptied.set()
                own.emptied = trio.Event()

    own.count += 1
    try:
        if priority is not Priority.READER:
            await own.wait_for_turn(ahead)
            own.turn = _Turn(trio.current_time() + TURN_S, ended)
        yield ThreadTurn(lambda: own.count > 1 or any(each.count for each in ahead), end)
    finally:
        end()
