"""Runs blocking calls to disks and object stores in threads of their own, so that a hanging one blocks nothing else."""

import sys
from collections.abc import Callable
from functools import partial

import trio

from node.hospital.member.priorities import thread_turn
from node.hospital.member.waves import Waves, is_in_wave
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
    """Call a function that blocks on a disk or an object store, in one of at most ``THREADS_MAX`` threads.

    With ``reads_only``, a cancelled caller does not wait for the end of the call. So a node can stop at once.
    The thread waits for the journal once, at the end, when it holds no lock.
    """
    call = partial(_call, function, arguments)
    alone = partial(_in_own_thread, call, reads_only=reads_only)
    return await (waves_of_this_run().call(call, alone, reads_only=reads_only) if is_in_wave() else alone())


async def _in_own_thread[T](call: Callable[[], T], *, reads_only: bool) -> T:
    async with thread_turn():
        return await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
            call, limiter=disk_thread_limiter(), abandon_on_cancel=reads_only
        )


def _call[*Arguments, T](function: Callable[[*Arguments], T], arguments: tuple[*Arguments]) -> T:
    with waiting_at_end():
        return function(*arguments)
