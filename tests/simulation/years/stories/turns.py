"""Lets blocking clients and the simulation take turns in one thread.

trio runs as a guest of a plain queue. A client runs between two of trio's rounds, and works through the queue itself
whenever it sends a request or sleeps. So its time is the nodes' time, and a seed always runs alike.
"""

import math
from collections.abc import Awaitable, Callable
from queue import SimpleQueue

import trio
import trio.testing


class _Abandoned(BaseException):
    """Ends a client whose simulation has failed, so that it gives back what it holds, such as ``sys.stdout``."""


class Turns:
    """One simulation, with at most one client at a time."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._endings: list = []
        self._to_simulation, self._from_client = trio.open_memory_channel(math.inf)
        self._answers: list = []

    def run[T](self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` in virtual time."""
        clock = trio.testing.MockClock(autojump_threshold=0)
        trio.lowlevel.start_guest_run(
            main, run_sync_soon_threadsafe=self._queue.put, done_callback=self._endings.append, clock=clock
        )
        while not self._endings:
            self._queue.get()()
        return self._endings[0].unwrap()

    async def run_client[T](self, work: Callable[[], T]) -> T:
        """Run a blocking client to its end."""
        results = []
        errors = []

        def client() -> None:
            try:
                results.append(work())
            except BaseException as error:  # noqa: BLE001 - raised again below
                errors.append(error)
            self._to_simulation.send_nowait(None)

        self._queue.put(client)
        try:
            while wanted := await self._from_client.receive():
                self._answers.append(await wanted())
        except BaseException:
            with trio.CancelScope(shield=True):
                self._answers.append(_Abandoned)
                while await self._from_client.receive():
                    self._answers.append(_Abandoned)
            raise
        if errors:
            raise errors[0]
        return results[0]

    def wait_for[T](self, wanted: Callable[[], Awaitable[T]]) -> T:
        """Hand over from the client to the simulation, until that has done something."""
        self._to_simulation.send_nowait(wanted)
        while not self._answers:
            self._queue.get()()
        if (answer := self._answers.pop()) is _Abandoned:
            raise _Abandoned
        return answer
