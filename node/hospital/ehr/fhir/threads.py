"""Lets the node await the blocking client, which commands use without trio."""

from collections.abc import Callable

import trio


async def run_ehr_request[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Run a blocking EHR request in a thread. It uses no disk thread, and is abandoned on cancellation."""
    return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)  # type: ignore[call-arg]
