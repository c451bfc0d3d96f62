"""Probes an outside service, and decides whether it is down. ``node.outside_service`` has the model."""

from collections.abc import Callable

import trio

from node.outside_service import OutsideService

PAUSE_S = 10.0
SLOW_FAILURE_S = 5.0
"""A service that takes longer to fail is down too, as behind a firewall that drops packets."""


async def watch_service(service: OutsideService, probe: Callable[[], object], errors: type[Exception]) -> None:
    """Repeat a blocking probe until cancelled. It raises one of ``errors`` if the service cannot be used."""
    while True:
        await probe_service(service, probe, errors)
        if not service.is_down:
            await trio.sleep(PAUSE_S)


async def probe_service(service: OutsideService, probe: Callable[[], object], errors: type[Exception]) -> None:
    """Run one probe to its end, in a thread of its own. The service is down from the deadline on."""

    def find_error() -> Exception | None:
        try:
            service.call_directly(probe)
        except errors as error:
            return error
        return None

    async def set_down_at_deadline() -> None:
        await trio.sleep(service.deadline_s)
        service.set_down(f"{service.name} does not answer within {service.deadline_s:g} s")

    began_s = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(set_down_at_deadline)
        error = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
            find_error, limiter=trio.CapacityLimiter(1), abandon_on_cancel=True
        )
        nursery.cancel_scope.cancel()
    service.failure = str(error or "")
    is_slow = trio.current_time() - began_s > SLOW_FAILURE_S
    service.set_down(service.failure if is_slow and isinstance(error, service.unreachable) else "")
