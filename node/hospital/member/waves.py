"""Lets a backlog go through the node in waves. A change of thread, a commit and a block each cost more than a result.

A *member* is the task that stores or converts one message while others do the same for other charts. It runs the same
code as a message that comes alone, under the same locks, and gets its own results and errors. So a wave changes only
when things happen. Nothing of it is stored, and no member's call returns before its write is as durable as ever.

* The blocking calls of all members wait in one queue, and one thread works through it. That is a *turn*. Its members
  go on together, so their next calls, the next *stage*, share a turn again.
* Before it stores new records, a member *gathers*: it waits until the queue is empty. Then all who have gathered share
  a commit (``joint_writes``) and a submission, and so a block.
* Nobody counts the members. One that waits for a lock, the ledger or the EHR has no call in the queue, and goes with a
  later wave. A slow call keeps its thread, and the queue goes on in another one.
* A turn is one call of a feed (``priorities``). It ends as soon as a reader or an admission needs a thread.

Example: results wait for the charts A, B and C, and then a correction for A. The three results are read in one turn,
planned in another, and so on, and take one block. The correction begins when the result before it has left the inbox.
It shares a block with the facts of B and C.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from threading import Event
from typing import Any

import trio

from node.hospital.member import priorities
from node.hospital.member.priorities import Priority, at_priority, current_priority, thread_turn

MEMBERS_MAX = 32
"""So many messages are stored at once, and as many are converted. Each holds its chart's lock while it gathers."""
GATHER_S_MAX = 2.0
"""Messages that store nothing could keep the queue busy for good."""
_THREADS_MAX = 8
"""Calls that hang leave the other threads to the readers."""
_STEPS_TO_NEXT_CALL = 12
"""A member passes some checkpoints between two calls. One that needs more only misses this wave."""

_may_join = ContextVar[Callable[[], bool]]("may_join", default=bool)


@contextmanager
def joining_waves(condition: Callable[[], bool]) -> Iterator[None]:
    """Make this task a member whenever a condition holds, and it has the priority of a feed."""
    token = _may_join.set(condition)
    try:
        yield
    finally:
        _may_join.reset(token)


def is_in_wave() -> bool:
    """Tell whether this task is a member now."""
    return _may_join.get()() and current_priority(Priority.READER) is Priority.FEED


class _Call[T]:
    """A member's call. ``ended`` is set when its turn has ended."""

    def __init__(self, function: Callable[[], T]) -> None:
        self.ended = trio.Event()
        self.error: BaseException | None = None
        self._function = partial(copy_context().run, function)

    def run(self) -> None:
        try:
            self._value = self._function()
        except BaseException as error:  # noqa: BLE001 - ``result`` raises it
            self.error = error

    def result(self) -> T:
        try:
            if self.error:
                raise self.error
            return self._value
        finally:
            self.error = None  # Its traceback leads here, and the cycle would keep the message in memory.


class Waves:
    """The queue of the members in one trio run."""

    def __init__(self, limiter: trio.CapacityLimiter) -> None:
        """The turns take their threads from ``limiter``."""
        self._limiter = limiter
        self._threads = trio.Semaphore(_THREADS_MAX)
        self._queue = deque[_Call[Any]]()
        self._gathered = trio.lowlevel.ParkingLot()
        self._gathered_until = 0.0
        self._is_running = False

    async def call[T](self, function: Callable[[], T], *, reads_only: bool) -> T:
        """Have a function called in a turn. Once it has begun, only a reading call can be abandoned."""
        await trio.lowlevel.checkpoint_if_cancelled()
        call = _Call(function)
        self._queue.append(call)
        self._start()
        try:
            await call.ended.wait()
        except trio.Cancelled:
            if self._withdraw(call) or reads_only:
                raise
            with trio.CancelScope(shield=True):
                await call.ended.wait()
        return call.result()

    async def gather(self) -> None:
        """Wait until no member has a call in the queue."""
        if not self._gathered:
            self._gathered_until = trio.current_time() + GATHER_S_MAX
        self._start()
        await self._gathered.park()

    def _withdraw(self, call: _Call[Any]) -> bool:
        with suppress(ValueError):
            self._queue.remove(call)
            return True
        return False

    def _start(self) -> None:
        if not self._is_running:
            self._is_running = True
            trio.lowlevel.spawn_system_task(self._run)

    async def _run(self) -> None:
        with at_priority(Priority.FEED):
            async with trio.open_nursery() as nursery:
                while self._queue or self._gathered:
                    await self._let_members_go_on()
                    if not self._queue or trio.current_time() >= self._gathered_until:
                        self._gathered.unpark_all()
                    if self._queue:
                        await self._take_turn(nursery)
                self._is_running = False

    async def _let_members_go_on(self) -> None:
        for _ in range(_STEPS_TO_NEXT_CALL):
            await trio.lowlevel.checkpoint()

    async def _take_turn(self, nursery: trio.Nursery) -> None:
        """Return when the turn has ended, or has left its thread to a slow call."""
        turn = _Turn(self._queue)
        await self._threads.acquire()
        await nursery.start(self._run_turn, turn)
        with trio.move_on_after(priorities.TURN_S):
            await turn.ended.wait()
        turn.is_over.set()
        with trio.move_on_after(priorities.TURN_S):
            await turn.ended.wait()
        turn.deliver()

    async def _run_turn(self, turn: _Turn, task_status: trio.TaskStatus[None]) -> None:
        try:
            async with thread_turn() as is_awaited:
                task_status.started()
                await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
                    turn.run, is_awaited, limiter=self._limiter, abandon_on_cancel=True
                )
        except RuntimeError as error:  # The system has no further thread.
            turn.fail_next(error)
        finally:
            self._threads.release()
            turn.deliver()
            turn.ended.set()


class _Turn:
    """What one thread takes from the queue. Only ``run`` is called in that thread."""

    def __init__(self, queue: deque[_Call[Any]]) -> None:
        self.is_over = Event()
        self.ended = trio.Event()
        self._queue = queue
        self._done = deque[_Call[Any]]()

    def run(self, is_awaited: Callable[[], bool]) -> None:
        # A turn that has had to compete for its thread uses its whole time. Otherwise a busy node would starve it.
        gives_way = not is_awaited()
        while call := self._take_next():
            call.run()
            self._done.append(call)
            if self.is_over.is_set() or (gives_way and is_awaited()):
                return

    def fail_next(self, error: Exception) -> None:
        if call := self._take_next():
            call.error = error
            self._done.append(call)

    def deliver(self) -> None:
        while self._done:
            self._done.popleft().ended.set()

    def _take_next(self) -> _Call[Any] | None:
        with suppress(IndexError):
            return self._queue.popleft()
        return None
