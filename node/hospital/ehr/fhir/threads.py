"""Lets the node await the blocking client, which commands use without trio."""

from collections.abc import Callable

import trio

THREADS_MAX = 32

_limiter: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("EHR threads")


def ehr_thread_limiter() -> trio.CapacityLimiter:
    """Return the limiter of the threads that work with the EHR. An abandoned thread keeps its place until it ends."""
    try:
        return _limiter.get()
    except LookupError:
        _limiter.set(trio.CapacityLimiter(THREADS_MAX))
        return _limiter.get()


async def run_ehr_request[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Run blocking EHR requests in a thread that no other work needs. It is abandoned on cancellation."""
    return await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
        function, *arguments, limiter=ehr_thread_limiter(), abandon_on_cancel=True
    )
