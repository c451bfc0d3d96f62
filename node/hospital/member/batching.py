"""Combines requests that arrive at the same time, such as the thirty results that an EHR opens at once."""

import math
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import trio

from caretrace.protocol.access import READS_MAX

type Send[Name: Hashable, T] = Callable[[Sequence[Name]], Awaitable[Mapping[Name, T]]]

GATHER_S = 0.1
GATHER_GROUPS_S = 0.3
"""The wait for a transaction with several records. These usually belong to a page that needs the others too."""


async def run_concurrently[T](calls: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    """Run calls at the same time, and return their results in order. After all have ended, raise the first error."""
    if len(calls) == 1:
        return [await calls[0]()]
    results = dict[int, T]()
    errors = dict[int, Exception]()

    async def run(place: int) -> None:
        try:
            results[place] = await calls[place]()
        except Exception as error:  # noqa: BLE001 - raised below, without a group around it
            errors[place] = error

    async with trio.open_nursery() as nursery:
        for place in range(len(calls)):
            nursery.start_soon(run, place)
    if errors:
        raise errors[min(errors)]
    return [results[place] for place in range(len(calls))]


async def run_both[T, U](first: Callable[[], Awaitable[T]], second: Callable[[], Awaitable[U]]) -> tuple[T, U]:
    """Like ``run_concurrently``, for two calls whose results have different types."""
    results: list[Any] = await run_concurrently([first, second])
    return results[0], results[1]


class SubmissionBarrier:
    """Lets tasks submit their transactions together. Otherwise the first one gets a block of its own."""

    def __init__(self) -> None:
        self._preparing = 0
        self._all_ready = trio.Event()

    @contextmanager
    def preparing(self) -> Iterator[None]:
        """Make the others wait for this task, until it waits too or leaves the context."""
        self._preparing += 1
        try:
            yield
        finally:
            self._mark_ready()

    async def wait(self, records: int = 1) -> None:
        """Within ``preparing``: wait until the others are ready too, or one has waited too long."""
        ready = self._all_ready
        self._mark_ready()
        try:
            with trio.move_on_after(GATHER_GROUPS_S if records > 1 else GATHER_S):
                await ready.wait()
        finally:
            self._preparing += 1
        if not ready.is_set():
            self._release()
            await trio.lowlevel.checkpoint()  # Otherwise this task would be a step ahead of those that it has woken.

    def _mark_ready(self) -> None:
        self._preparing -= 1
        if self._preparing <= 0:
            self._release()

    def _release(self) -> None:
        self._all_ready.set()
        self._all_ready = trio.Event()


class _Group[Name: Hashable, T]:
    """The names in one request, and its results; None if it was not sent."""

    def __init__(self) -> None:
        self.names: dict[Name, None] = {}
        self.answered = trio.Event()
        self.results: Mapping[Name, T] | Exception | None = None


class _BatchQueue[Name: Hashable, T]:
    """The requests with one key: the group that still accepts names, and a limit for those that are running."""

    def __init__(self, concurrency: int) -> None:
        self.turns = trio.Semaphore(concurrency)
        self.open: _Group[Name, T] | None = None
        self.users = 0


class RequestBatcher[Name: Hashable, T]:
    """Batches lookups by name. Names that arrive while requests are running are combined into the next request.

    Each result comes from a request that was sent after its caller had asked, so it is never stale.
    """

    def __init__(self, concurrency: int = 1, names_max: int = READS_MAX, wait_s: float = math.inf) -> None:
        """Run up to ``concurrency`` requests with the same key at a time, and more if a group waits ``wait_s``."""
        self._names_max = names_max
        self._wait_s = wait_s
        self._at_once = concurrency
        self._queues: dict[Hashable, _BatchQueue[Name, T]] = {}

    async def ask(self, key: Hashable, name: Name, send: Send[Name, T]) -> T:
        """Return the result for a name. ``send`` requests several names that were asked for with the same ``key``.

        Raises:
            Exception: the error of ``send``, for all names in its request.
            LookupError: its results do not contain the name.
        """
        queue = self._queues.setdefault(key, _BatchQueue(self._at_once))
        queue.users += 1
        try:
            results = None
            while results is None:
                results = await self._join(queue, name, send)
        finally:
            queue.users -= 1
            if not queue.users:
                del self._queues[key]
        if isinstance(results, Exception):
            raise results
        if name not in results:
            raise LookupError(name)
        return results[name]

    async def _join(
        self, queue: _BatchQueue[Name, T], name: Name, send: Send[Name, T]
    ) -> Mapping[Name, T] | Exception | None:
        """Return the results of the open group, or of a new one; None if the task that was to send it was cancelled."""
        group = queue.open
        if group is not None and (name in group.names or len(group.names) < self._names_max):
            group.names[name] = None
            await group.answered.wait()
            return group.results
        queue.open = group = _Group()
        group.names[name] = None
        has_turn = False
        try:
            with trio.move_on_after(self._wait_s):
                await queue.turns.acquire()
                has_turn = True
            if queue.open is group:
                queue.open = None
            group.results = await _send_group(send, tuple(group.names))
        finally:
            if has_turn:
                queue.turns.release()
            if queue.open is group:
                queue.open = None
            group.answered.set()
        if len(group.names) > 1:  # Otherwise this task would be a step ahead, and send its next request alone.
            await trio.lowlevel.cancel_shielded_checkpoint()
        return group.results


async def _send_group[Name: Hashable, T](send: Send[Name, T], names: Sequence[Name]) -> Mapping[Name, T] | Exception:
    try:
        return await send(names)
    except Exception as error:  # noqa: BLE001 - each waiting task raises it
        return error
