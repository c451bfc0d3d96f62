"""Runs blocking calls to the node's disks in threads.

A thread that waits for an outside service, such as the vault's bucket, counts against no limit and delays no turn.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import trio

from node.hospital.member.priorities import thread_turn
from node.hospital.member.waves import Waves, is_in_wave
from node.outside_service import while_waiting
from storage.journal import waiting_at_end

THREADS_MAX = 16
SWITCH_S = 0.0005


_limiter: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("disk threads")
_waves: trio.lowlevel.RunVar[Waves] = trio.lowlevel.RunVar("waves")


def disk_thread_limiter() -> trio.CapacityLimiter:
    """Return the limiter of the disk threads for this trio run.

    A node restarts within its process. A thread that hangs beyond the end of a run never gives its place back.
    """
    try:
        return _limiter.get()
    except LookupError:
        _limiter.set(trio.CapacityLimiter(THREADS_MAX))
        return _limiter.get()


def waves_of_this_run() -> Waves:
    """Return the queue in which the riders of waves wait for a thread."""
    try:
        return _waves.get()
    except LookupError:
        _waves.set(Waves(disk_thread_limiter()))
        return _waves.get()


def shorten_gil_switch_interval() -> None:
    """Make Python switch between threads more often.

    By default, a thread waits up to 5 ms for its turn. A request would wait several times, once for each file.
    """
    sys.setswitchinterval(SWITCH_S)


async def in_thread[*Arguments, T](
    function: Callable[[*Arguments], T], *arguments: *Arguments, reads_only: bool = False
) -> T:
    """Call a function that blocks on a disk, in one of at most ``THREADS_MAX`` threads.

    With ``reads_only``, a cancelled caller does not wait for the end of the call. So a node can stop at once.
    The thread waits for the journal once, at the end, when it holds no lock.
    """
    call = partial(_call, function, arguments, trio.lowlevel.current_trio_token())
    alone = partial(_in_own_thread, call, reads_only=reads_only)
    if is_in_wave():  # A wave goes on without a slow call anyway.
        return await waves_of_this_run().call(partial(call, bool), alone, reads_only=reads_only)
    return await alone()


async def _in_own_thread[T](call: Callable[[Callable[[], object]], T], *, reads_only: bool) -> T:
    async with thread_turn() as turn:
        return await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
            call, turn.end, limiter=disk_thread_limiter(), abandon_on_cancel=reads_only
        )


def _call[*Arguments, T](
    function: Callable[[*Arguments], T],
    arguments: tuple[*Arguments],
    run: trio.lowlevel.TrioToken,
    end_turn: Callable[[], object],
) -> T:
    with while_waiting.set(partial(_making_room, run, end_turn)), waiting_at_end():
        return function(*arguments)


@contextmanager
def _making_room(run: trio.lowlevel.TrioToken, end_turn: Callable[[], object]) -> Iterator[None]:
    """Let another thread have this one's place."""
    with suppress(trio.RunFinishedError):
        run.run_sync_soon(end_turn)
        run.run_sync_soon(_add_places, 1)
    try:
        yield
    finally:
        with suppress(trio.RunFinishedError):
            run.run_sync_soon(_add_places, -1)


def _add_places(count: int) -> None:
    disk_thread_limiter().total_tokens += count
