"""Opens the ports without which a node still votes and serves its records, such as those for metrics and HL7 v2."""

import logging
import socket
from collections.abc import Awaitable, Callable

import trio

from node.servers.api.server import ListenError, listen_tcp

RETRY_S = 5.0

log = logging.getLogger("caretrace.runtime")


class OptionalPorts:
    """Waits for addresses that are not available yet, as after a boot or before a failover.

    Attributes:
        warnings: why a port is not open, by its setting.
    """

    def __init__(self) -> None:
        self.warnings = dict[str, str]()

    async def serve(
        self,
        setting: str,
        address: tuple[str, int],
        serve: Callable[[socket.socket], Awaitable[None]],
        stop: trio.Event,
    ) -> None:
        """Serve on an address as soon as it is available, unless the node stops before."""
        while not stop.is_set():
            if listener := self._try_to_listen(setting, address):
                await serve(listener)
                return
            with trio.move_on_after(RETRY_S):
                await stop.wait()

    def _try_to_listen(self, setting: str, address: tuple[str, int]) -> socket.socket | None:
        try:
            listener = listen_tcp(*address)
        except ListenError as error:
            warning = f"{setting} is not served, and the node keeps trying: {error}"
            if self.warnings.get(setting) != warning:
                log.warning("%s", warning)
            self.warnings[setting] = warning
            return None
        if self.warnings.pop(setting, None):
            log.info("%s is served now", setting)
        return listener
