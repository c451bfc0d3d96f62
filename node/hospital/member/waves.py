"""Lets a backlog go through the node in waves. A change of thread, a commit and a block each cost more than a result.

A *rider* is the task that stores or converts one message while others do the same for other charts. It runs the same
code as a message that comes alone, under the same locks, and gets its own results and errors. So a wave changes only
when things happen. Nothing of it is stored, and a write is as durable when it returns as without a wave.

* The blocking calls of all riders wait in one queue, and one thread works through it. That is a *turn*. Its riders
  go on together, so their next calls, the next *stage*, share a turn again.
* Before it stores new records, a rider *gathers*: it waits until the queue is empty. Then all who have gathered share
  a commit (``joint_writes``) and a submission, and so a block.
* Nobody counts the riders. One that waits for a lock, the ledger or the EHR has no call in the queue, and goes with a
  later wave. A slow call keeps its thread, and the queue goes on in another one.
* A turn is one call of a feed (``priorities``). It ends after its current call when a reader or an admission needs a
  thread. Only a turn that has had to wait for those goes on, for about as long as it has waited.
* A rider for which somebody else waits *leaves* the wave: it stops gathering, and its calls get threads of their own.
  So a lock that riders hold across their calls must be a ``WaveLock``.

Example: results wait for the charts A, B and C, and then a correction for A. The three results are read in one turn,
planned in another, and so on, and take one block. The correction begins when the result before it has left the inbox.
It shares a block with the facts of B and C.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar, copy_context
from threading import Event
from typing import Any

import trio
lazy from trio_typing import TaskStatus

from node.hospital.member import priorities
from node.hospital.member.priorities import Priority, at_priority, current_priority, thread_turn

RIDERS_MAX = 32
"""So many messages are stored at once, and as many are converted. Each holds its chart's lock while it gathers."""
GATHER_S_MAX = 2.0
"""Messages that store nothing could keep the queue busy for good."""
_THREADS_MAX = 8
"""Calls that hang leave the other threads to the readers."""
_STEPS_TO_NEXT_CALL = 12
"""A rider passes some checkpoints between two calls. One that needs more only misses this wave."""

_may_join = ContextVar[Callable[[], bool]]("may_join", default=bool)


@contextmanager
def joining_waves(condition: Callable[[], bool]) -> Iterator[None]:
    """Make this task a rider whenever a condition holds, and it has the priority of a feed."""
    token = _may_join.set(condition)
    try:
        yield
    finally:
        _may_join.reset(token)


def leaving_waves(condition: Callable[[], object]) -> AbstractContextManager[None]:
    """Take this task out of its wave whenever a condition holds."""
    may_join = _may_join.get()
    return joining_waves(lambda: may_join() and not condition())


def is_in_wave() -> bool:
    """Tell whether this task is a rider now."""
    return _may_join.get()() and current_priority(Priority.READER) is Priority.FEED


class WaveLock:
    """A fair lock whose holder leaves its wave while a task waits that is no rider, such as an admission."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._waiting = list[Callable[[], bool]]()

    async def acquire(self) -> None:
        """Wait for the lock."""
        is_rider = _may_join.get() if is_in_wave() else bool
        self._waiting.append(is_rider)
        try:
            await self._lock.acquire()
        finally:
            self._waiting.remove(is_rider)
        may_join = _may_join.get()
        self._token = _may_join.set(lambda: may_join() and all(each() for each in self._waiting))

    def release(self) -> None:
        """Release it in the task that has acquired it."""
        _may_join.reset(self._token)
        self._lock.release()

    async def __aenter__(self) -> None:
        """Wait for the lock."""
        await self.acquire()

    async def __aexit__(self, *_: object) -> None:
        """Release it."""
        self.release()


class _Call[T]:
    """A rider's call. ``ended`` is set when its turn has ended."""

    def __init__(self, function: Callable[[], T]) -> None:
        self.ended = trio.Event()
        self.is_rider = _may_join.get()
        self.error: BaseException | None = None
        self.has_left = False
        self._function = function
        self._context = copy_context()

    def run(self) -> None:
        try:
            self._value = self._context.run(self._function)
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
    """The queue of the riders in one trio run."""

    def __init__(self, limiter: trio.CapacityLimiter) -> None:
        """The turns take their threads from ``limiter``."""
        self._limiter = limiter
        self._threads = trio.Semaphore(_THREADS_MAX)
        self._queue = deque[_Call[Any]]()
        self._gathered = dict[trio.Event, Callable[[], bool]]()
        self._gathered_until = 0.0
        self._is_running = False

    async def call[T](self, function: Callable[[], T], alone: Callable[[], Awaitable[T]], *, reads_only: bool) -> T:
        """Have a function called in a turn. Once it has begun, only a reading call can be abandoned.

        If the rider leaves before that, ``alone`` calls it instead.
        """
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
        return await alone() if call.has_left else call.result()

    async def gather(self) -> None:
        """Wait until no rider has a call in the queue."""
        if not self._gathered:
            self._gathered_until = trio.current_time() + GATHER_S_MAX
        may_go_on = trio.Event()
        self._gathered[may_go_on] = _may_join.get()
        self._start()
        await may_go_on.wait()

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
                    await self._let_riders_go_on()
                    self._end_gathering()
                    self._return_calls_of_leavers()
                    if self._queue:
                        await self._take_turn(nursery)
                self._is_running = False

    async def _let_riders_go_on(self) -> None:
        for _ in range(_STEPS_TO_NEXT_CALL):
            await trio.lowlevel.checkpoint()

    def _end_gathering(self) -> None:
        is_over = not self._queue or trio.current_time() >= self._gathered_until
        for may_go_on, is_rider in [*self._gathered.items()]:
            if is_over or not is_rider():
                del self._gathered[may_go_on]
                may_go_on.set()

    def _return_calls_of_leavers(self) -> None:
        for call in self._queue.copy():
            if not call.is_rider() and self._withdraw(call):
                call.has_left = True
                call.ended.set()

    async def _take_turn(self, nursery: trio.Nursery) -> None:
        """Return when the turn has ended, or has left its thread to a slow call."""
        turn = _Turn(self._queue)
        with trio.move_on_after(priorities.TURN_S) as waiting:
            await self._threads.acquire()
        if waiting.cancelled_caught:  # All its threads hang. Riders must still be able to leave.
            return
        asked_at = trio.current_time()
        await nursery.start(self._run_turn, turn)
        # It stands for many calls. So on a node that is busy with readers, it may last as long as it has waited.
        with trio.move_on_after(max(priorities.TURN_S, trio.current_time() - asked_at)):
            await turn.ended.wait()
        turn.is_over.set()
        with trio.move_on_after(priorities.TURN_S):
            await turn.ended.wait()
        turn.deliver()

    async def _run_turn(self, turn: _Turn, task_status: TaskStatus[None]) -> None:
        try:
            async with thread_turn() as own_turn:
                task_status.started()
                await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
                    turn.run, own_turn.is_awaited, limiter=self._limiter, abandon_on_cancel=True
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
