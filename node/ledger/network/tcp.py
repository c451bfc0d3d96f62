"""TCP sockets: listens, looks names up, and connects.

The library's own TCP transport is not used. It lets two processes share a port silently (SO_REUSEPORT), keeps a slot
for each connection it ever accepted, waits 250 ms on every connect, prints each refusal, and calls the kernel twice
for every message. trio's sockets have TCP_NODELAY set, so Nagle's algorithm never delays a vote.
"""

import errno
import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any

import trio
from libp2p.abc import IRawConnection
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import ConnectionClosedError
from multiaddr import Multiaddr
from typing import override

from node.tcp_options import set_tcp_options

_READ_BYTES = 64 * 1024
# Only Noise messages and lines of the handshake are read by length: 2 bytes + 65,535 at most.
_EXACT_READ_BYTES_MAX = 65_537
_HOST_PROTOCOLS = ("ip4", "ip6", "dns", "dns4", "dns6")
_FAMILIES = {"dns4": socket.AF_INET, "dns6": socket.AF_INET6}
# Addresses tried for one name.
_PLACES_MAX = 8


class AddressError(ValueError):
    """A text is not the multiaddr of a TCP port, such as ``/ip4/10.0.0.2/tcp/4001``."""

    code = "network.address_malformed"


class ListenError(Exception):
    """The node cannot listen on an address of its configuration."""

    code = "network.cannot_listen"

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"cannot listen on {address}: {reason}")
        self.address = address


class AddressInUseError(ListenError):
    """Another process listens on the address already."""

    code = "network.address_in_use"

    def __init__(self, address: str) -> None:
        super().__init__(address, "another process uses this port")


class ConnectError(Exception):
    """A peer could not be reached, or did not prove its identity; the text gives a short reason."""

    code = "network.cannot_connect"


def parse_address(address: str) -> tuple[str, int]:
    """Return host and port of a TCP multiaddr.

    Raises:
        AddressError: anything else, also with further protocols behind the port.
    """
    try:
        parsed = Multiaddr(address)
        host_protocol, port_protocol = (protocol.name for protocol in parsed.protocols())
        host = parsed.value_for_protocol(host_protocol)
        port = parsed.value_for_protocol("tcp")
    except Exception as error:
        raise AddressError(f"not the multiaddr of a TCP port: {address!r}") from error
    if host_protocol not in _HOST_PROTOCOLS or port_protocol != "tcp":
        raise AddressError(f"not the multiaddr of a TCP port: {address!r}")
    return str(host), int(port)


class TcpStream(IRawConnection):
    """One TCP connection with the interface that libp2p expects, read in large pieces.

    ``read(n)`` returns n bytes or, at the end, fewer. The library gives up after 100 partial reads of one Noise
    message, which happens on links with small segments. It would also reserve memory for any length that an
    unidentified peer announces. Here a read reserves 64 KiB, and longer announcements are rejected.
    """

    def __init__(self, stream: trio.abc.Stream, *, is_initiator: bool, via: str = "") -> None:
        """Wrap a connected socket, or the stream by which the member ``via`` relays a connection."""
        self.is_initiator = is_initiator
        self.via = via
        self.received_bytes = 0
        self._stream = stream
        self._buffer = b""
        self._position = 0

    @override
    async def read(self, n: int | None = None) -> bytes:
        """Return n bytes, or all remaining ones if the connection has ended.

        Raises:
            ConnectionClosedError: the connection broke, or n is larger than any message.
        """
        if n is not None and n > _EXACT_READ_BYTES_MAX:
            raise ConnectionClosedError(f"a message of {n} bytes was announced before the peer was known")
        pieces: list[bytes] = []
        missing = n if n is not None else 1
        while missing > 0:
            available = len(self._buffer) - self._position
            if available == 0:
                await self._fill()
                available = len(self._buffer)
                if available == 0:
                    break
            taken = available if n is None else min(available, missing)
            pieces.append(self._buffer[self._position : self._position + taken])
            self._position += taken
            missing -= taken
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def _fill(self) -> None:
        try:
            self._buffer = bytes(await self._stream.receive_some(_READ_BYTES))
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise ConnectionClosedError("the connection broke") from error
        self._position = 0
        self.received_bytes += len(self._buffer)

    @override
    async def write(self, data: bytes) -> None:
        """Send all bytes; only one task may write at a time.

        Raises:
            ConnectionClosedError: the connection broke.
        """
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise ConnectionClosedError("the connection broke") from error

    @override
    async def close(self) -> None:
        """Close the socket; safe to call twice."""
        await trio.aclose_forcefully(self._stream)

    @override
    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end, or None if the connection is gone or relayed."""
        if not isinstance(self._stream, trio.SocketStream):
            return None
        try:
            host, port, *_ = self._stream.socket.getpeername()
        except OSError:
            return None
        return host, port

    @override
    def get_transport_addresses(self) -> list[Multiaddr]:
        """None: the library would only write them into its address book, which is not used here."""
        return []

    @override
    def get_connection_type(self) -> ConnectionType:
        """Always direct: the library's own relays are not used."""
        return ConnectionType.DIRECT


@dataclass(frozen=True)
class SocketAddress:
    """An IP address and a port, in the form that the operating system expects."""

    family: int
    place: tuple[Any, ...]


async def resolve_multiaddr(address: str, lookup_s_max: float, lookups: trio.CapacityLimiter) -> list[SocketAddress]:
    """Return the addresses behind a multiaddr: one, or those of each machine that has its name.

    Raises:
        ConnectError: the message gives the reason.
    """
    try:
        host, port = parse_address(address)
    except AddressError as error:  # Another member announced it, whose release may be newer.
        raise ConnectError(str(error)) from None
    family = _FAMILIES.get(address.split("/")[1], socket.AF_UNSPEC)
    try:
        with trio.fail_after(lookup_s_max):
            return await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
                _resolve, host, port, family, abandon_on_cancel=True, limiter=lookups
            )
    except trio.TooSlowError as error:
        raise ConnectError(f"no DNS server answers for {host}") from error
    except (OSError, UnicodeError) as error:
        raise ConnectError(_error_reason(error)) from error


def _resolve(host: str, port: int, family: int) -> list[SocketAddress]:
    found = socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)
    return [SocketAddress(kind, place) for kind, _, _, _, place in found[:_PLACES_MAX]]


async def connect(where: SocketAddress, connect_s_max: float) -> TcpStream:
    """Open a TCP connection.

    Raises:
        ConnectError: the message gives the reason.
    """
    try:
        with trio.fail_after(connect_s_max), _closed_on_error(trio.socket.socket(where.family)) as connecting:
            set_tcp_options(connecting)
            await connecting.connect(where.place)
            return TcpStream(trio.SocketStream(connecting), is_initiator=True)
    except trio.TooSlowError as error:
        raise ConnectError("no answer") from error
    except OSError as error:
        raise ConnectError(_error_reason(error)) from error


@contextmanager
def _closed_on_error(opened: trio.socket.SocketType) -> Iterator[trio.socket.SocketType]:
    try:
        yield opened
    except BaseException:
        opened.close()
        raise


_ERRNO_REASONS = {
    errno.ECONNREFUSED: "connection refused",
    errno.ECONNRESET: "connection reset",
    errno.ETIMEDOUT: "no answer",
    errno.EHOSTUNREACH: "no route to the host",
    errno.ENETUNREACH: "no route to the network",
}


def _error_reason(error: BaseException) -> str:
    """Return the operating system's reason from inside trio's error."""
    causes: list[BaseException] = [error]
    while causes:
        cause = causes.pop()
        if isinstance(cause, socket.gaierror):
            return "no DNS server answers" if cause.errno == socket.EAI_AGAIN else "unknown host name"
        if isinstance(cause, OSError) and cause.errno in _ERRNO_REASONS:
            return _ERRNO_REASONS[cause.errno]
        if isinstance(cause, BaseExceptionGroup):
            causes.extend(cause.exceptions)
        elif cause.__cause__ is not None:
            causes.append(cause.__cause__)
    return f"cannot connect: {error}"


@asynccontextmanager
async def listeners(addresses: Sequence[str]) -> AsyncIterator[list[trio.SocketListener]]:
    """Listen on each address while the context lasts. Port 0 takes any free port.

    If there are several addresses, those of IPv6 are skipped on a machine without it, because ``init`` always writes
    one.

    Raises:
        AddressInUseError: another process has the port.
        ListenError: the address does not belong to this machine, or the port is not allowed.
    """
    opened: list[trio.SocketListener] = []
    try:
        for address in addresses:
            host, port = parse_address(address)
            try:
                opened += await trio.open_tcp_listeners(port, host=host)
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    raise AddressInUseError(address) from error
                if error.errno == errno.EAFNOSUPPORT and len(addresses) > 1:
                    continue
                raise ListenError(address, error.strerror or str(error)) from error
        for listener in opened:
            set_tcp_options(listener.socket)
        yield opened
    finally:
        for listener in opened:
            listener.socket.close()


def address_of(listener: trio.SocketListener) -> str:
    """Return the multiaddr that a listener is bound to."""
    host, port, *_ = listener.socket.getsockname()
    return f"/ip{6 if ':' in host else 4}/{host}/tcp/{port}"
