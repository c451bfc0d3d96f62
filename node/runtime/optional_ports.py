"""Opens the ports without which a node still votes and serves its records, such as those for metrics and HL7 v2."""

import errno
import socket
from collections.abc import Awaitable, Callable, Iterator

import trio

from caretrace.answers.status import NodeCondition
from node.conditions import report_condition
from node.servers.api.server import ListenError, listen_tcp
from node.settings.config import ConfigError

RETRY_S = 5.0


class OptionalPorts:
    """Waits for addresses that are not available yet, as after a boot or before a failover."""

    def __init__(self) -> None:
        self._failures = dict[str, str]()
        self._hosts = dict[str, str]()

    def conditions(self) -> Iterator[NodeCondition]:
        """Report each port that is not open, or whose address this machine has lost."""
        failures = dict(self._failures)
        for setting, host in self._hosts.items():
            if _is_lost(host):
                failures[setting] = f"this machine no longer has the address {host}"
        for setting, why in failures.items():
            is_feed = setting == "source.mllp"
            code = "feed_not_served" if is_feed else "port_not_served"
            text = f"{setting} is not served, and the node keeps trying: {why}"
            remedy = f"make that address or file available, or correct {setting} and restart"
            yield report_condition(code, text, remedy=remedy)

    def watch(self, setting: str, listener: socket.socket) -> None:
        """Watch the address of an open socket, which stays open without it."""
        if listener.family != socket.AF_UNIX:
            self._hosts[setting] = listener.getsockname()[0]

    async def load_when_usable[T](self, setting: str, load: Callable[[], T]) -> T:
        """Wait until the files that a port needs can be loaded, such as its certificate. It stays closed meanwhile."""
        while True:
            try:
                return load()
            except ConfigError as error:
                self._failures[setting] = str(error)
            await trio.sleep(RETRY_S)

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
            self._failures[setting] = str(error)
            return None
        self._failures.pop(setting, None)
        self.watch(setting, listener)
        return listener


def _is_lost(host: str) -> bool:
    """Tell whether an IP address no longer belongs to this machine."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
