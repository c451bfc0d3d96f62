"""The connection to a peer, from the bottom up: a TCP socket, the streams in it, and the libp2p host that opens both.

The host's handshake encrypts the connection with Noise, and identifies the peer. This module replaces those parts of
libp2p whose defects cannot be fixed from outside (docs/adr/0006-libp2p.md).
"""

import errno
import logging
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

import libp2p
import libp2p.utils.connection_shutdown
import trio
from libp2p.abc import IMuxedConn, IMuxedStream, INetStream, IRawConnection, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.crypto.ed25519 import Ed25519PublicKey, create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.io.exceptions import ConnectionClosedError, IOException
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection import swarm_connection
from libp2p.network.exceptions import SwarmException
from libp2p.network.stream.net_stream import NetStream
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStore
from libp2p.protocol_muxer.exceptions import MultiselectClientError, ProtocolNotSupportedError
from libp2p.protocol_muxer.multiselect import Multiselect
from libp2p.protocol_muxer.multiselect_client import MultiselectClient
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.security.noise.exceptions import PeerIDMismatchesPubkey
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.exceptions import (
    MuxedConnError,
    MuxedConnUnavailable,
    MuxedStreamClosed,
    MuxedStreamEOF,
    MuxedStreamError,
    MuxedStreamReset,
)
from libp2p.tools.anyio_service import background_trio_service
from libp2p.transport.upgrader import TransportUpgrader
from multiaddr import Multiaddr
from noise.exceptions import NoiseInvalidMessage  # type: ignore[import-untyped]  # It ships no types.

from node.network.peers import REFUSED, PeerFaultError

# This module relies on private attributes and on the behaviour of exactly this version (docs/adr/0006-libp2p.md).
LIBRARY_VERSION = "0.8.1"
if libp2p.__version__ != LIBRARY_VERSION:
    raise ImportError(f"libp2p {LIBRARY_VERSION} is required, but {libp2p.__version__} is installed")


# --- TCP --------------------------------------------------------------------------------------------------------------
# The library's own TCP transport is not used. It lets two processes share a port silently (SO_REUSEPORT), keeps a slot
# for each connection it ever accepted, waits 250 ms on every connect, prints each refusal, and calls the kernel twice
# for every message. trio's sockets have TCP_NODELAY set, so Nagle's algorithm never delays a vote.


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

    def __init__(self, address: str, words: str) -> None:
        """Name the address and what is wrong with it."""
        super().__init__(f"cannot listen on {address}: {words}")
        self.address = address


class AddressInUseError(ListenError):
    """Another process listens on the address already."""

    code = "network.address_in_use"

    def __init__(self, address: str) -> None:
        """Name the address."""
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
        host, port = parsed.value_for_protocol(host_protocol), parsed.value_for_protocol("tcp")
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

    def __init__(self, stream: trio.SocketStream, *, is_initiator: bool) -> None:
        """Wrap a connected socket."""
        self.is_initiator = is_initiator
        self._stream = stream
        self._buffer = b""
        self._position = 0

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
            self._buffer = await self._stream.receive_some(_READ_BYTES)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise ConnectionClosedError("the connection broke") from error
        self._position = 0

    async def write(self, data: bytes) -> None:
        """Send all bytes; only one task may write at a time.

        Raises:
            ConnectionClosedError: the connection broke.
        """
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise ConnectionClosedError("the connection broke") from error

    async def close(self) -> None:
        """Close the socket; safe to call twice."""
        await trio.aclose_forcefully(self._stream)

    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end, or None once the connection is gone."""
        try:
            host, port, *_ = self._stream.socket.getpeername()
        except OSError:
            return None
        return host, port

    def get_transport_addresses(self) -> list[Multiaddr]:
        """None: the library would only write them into its address book, which is not used here."""
        return []

    def get_connection_type(self) -> ConnectionType:
        """Always direct, never through a relay."""
        return ConnectionType.DIRECT


@dataclass(frozen=True)
class SocketAddress:
    """An IP address and a port, in the form that the operating system expects."""

    family: int
    place: tuple[Any, ...]


async def look_up(address: str, lookup_s_max: float, lookups: trio.CapacityLimiter) -> list[SocketAddress]:
    """Return the addresses behind a multiaddr: one, or those of each machine that has its name.

    Raises:
        ConnectError: with the reason in words.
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
        raise ConnectError(_words(error)) from error


def _resolve(host: str, port: int, family: int) -> list[SocketAddress]:
    found = socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)
    return [SocketAddress(kind, place) for kind, _, _, _, place in found[:_PLACES_MAX]]


async def connect(where: SocketAddress, connect_s_max: float) -> TcpStream:
    """Open a TCP connection.

    Raises:
        ConnectError: with the reason in words.
    """
    try:
        with trio.fail_after(connect_s_max), _closed_on_error(trio.socket.socket(where.family)) as connecting:
            await connecting.connect(where.place)
            return TcpStream(trio.SocketStream(connecting), is_initiator=True)
    except trio.TooSlowError as error:
        raise ConnectError("no answer") from error
    except OSError as error:
        raise ConnectError(_words(error)) from error


@contextmanager
def _closed_on_error(opened: trio.socket.SocketType) -> Iterator[trio.socket.SocketType]:
    try:
        yield opened
    except BaseException:
        opened.close()
        raise


_WORDS = {
    errno.ECONNREFUSED: "connection refused",
    errno.ECONNRESET: "connection reset",
    errno.ETIMEDOUT: "no answer",
    errno.EHOSTUNREACH: "no route to the host",
    errno.ENETUNREACH: "no route to the network",
}


def _words(error: BaseException) -> str:
    """Return the operating system's reason from inside trio's error."""
    causes: list[BaseException] = [error]
    while causes:
        cause = causes.pop()
        if isinstance(cause, socket.gaierror):
            return "no DNS server answers" if cause.errno == socket.EAI_AGAIN else "unknown host name"
        if isinstance(cause, OSError) and cause.errno in _WORDS:
            return _WORDS[cause.errno]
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
        yield opened
    finally:
        for listener in opened:
            listener.socket.close()


def address_of(listener: trio.SocketListener) -> str:
    """Return the multiaddr that a listener is bound to."""
    host, port, *_ = listener.socket.getsockname()
    return f"/ip{6 if ':' in host else 4}/{host}/tcp/{port}"


# --- Yamux: frames (hashicorp/yamux spec.md, version 0) ---------------------------------------------------------------
# Yamux carries many streams over one encrypted connection. ``Muxer`` limits everything that a peer can send.
#
# It speaks the same protocol as the library's multiplexer, which has these defects:
#
# * It only logs when a peer sends beyond the window, so a member could fill our memory. Here that ends the connection.
# * A cancelled write leaves half a frame and so breaks the whole connection (defect 8). Here one task writes, and
#   streams give it whole frames.
# * If a reader stalls for 5 s, the other end breaks the stream, because it polls for its window (defect 9).
# * Each small read sends a window update. Here one is sent when half the window has been read.
#
# ``Muxer`` also needs much less CPU time, because it sends queued messages together.


YAMUX_PROTOCOL = "/yamux/1.0.0"

HEADER = struct.Struct(">BBHII")
"""Version, kind, flags, stream, length."""
DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN, ACK, FIN, RST = 1, 2, 4, 8
NORMAL_END, PROTOCOL_ERROR, INTERNAL_ERROR = range(3)
"""The codes of Go Away."""

WINDOW_BYTES = 256 * 1024
"""Bytes that may be unread in a stream. The specification fixes the initial value, and it never grows here."""
DATA_BYTES_MAX = 65_507
"""Header and data fill one Noise message of 65,519 bytes exactly: one byte more needs a second message."""


class MuxerFaultError(Exception):
    """The peer broke the rules of the multiplexer."""


# --- Yamux: one stream ------------------------------------------------------------------------------------------------


class MuxerStream(IMuxedStream):
    """One stream in both directions; each direction ends separately, and a reset ends both."""

    def __init__(self, muxer: "Muxer", stream_id: int) -> None:
        """Create a stream; only its muxer does this."""
        self.muxed_conn: Muxer = muxer
        self.stream_id = stream_id
        self._received = bytearray()
        self._read_since_update = 0
        self._may_receive_bytes = WINDOW_BYTES
        self._may_send_bytes = WINDOW_BYTES
        self._remote_ended = False
        self._ended = False
        self._is_reset = False
        self._something_changed = trio.Event()
        self._writing = trio.Lock()

    async def read(self, n: int | None = None) -> bytes:
        """Return at least one byte and at most n; without n, everything that has arrived.

        Raises:
            MuxedStreamEOF: the peer ended its direction and everything was read.
            MuxedStreamReset: the stream or the connection was reset.
        """
        while not self._received:
            if self._is_reset:
                raise MuxedStreamReset("the stream was broken off")
            if self._remote_ended:
                raise MuxedStreamEOF("the peer ended the stream")
            await self._something_changed.wait()
        if n is None or n < 0 or n >= len(self._received):
            data = bytes(self._received)
            self._received.clear()
        else:
            data = bytes(self._received[:n])
            del self._received[:n]
        self._read_since_update += len(data)
        if self._read_since_update >= WINDOW_BYTES // 2 and not self._remote_ended and not self._is_reset:
            self._may_receive_bytes += self._read_since_update
            self.muxed_conn.answer(WINDOW_UPDATE, 0, self.stream_id, self._read_since_update)
            self._read_since_update = 0
        return data

    async def write(self, data: bytes) -> None:
        """Send all bytes, without mixing them with what another task writes to the same stream.

        The library's gossip writes to one stream from two tasks. A cancelled write may have sent a part, so reset the
        stream then. The connection stays usable.

        Raises:
            MuxedStreamClosed: we ended this direction before.
            MuxedStreamReset: the stream or the connection was reset.
        """
        if self.write_at_once(data):
            return
        async with self._writing:
            rest = memoryview(data)
            while rest:
                size_bytes = min(self._may_send_bytes, self.muxed_conn.room_bytes(len(rest)))
                if size_bytes <= 0 and not self._ended and not self._is_reset:
                    if self._may_send_bytes <= 0:
                        await self._something_changed.wait()
                    else:
                        await self.muxed_conn.wait_for_room()
                    continue
                self._send(rest[:size_bytes])
                rest = rest[size_bytes:]

    def write_at_once(self, data: bytes) -> bool:
        """Send all bytes without waiting, or send none and return False."""
        if self._writing.locked() or self.is_over:
            return False
        if len(data) > min(self._may_send_bytes, self.muxed_conn.room_bytes(len(data))):
            return False
        self._send(data)
        return True

    @property
    def is_over(self) -> bool:
        """Whether nothing more can be written."""
        return self._is_reset or self._ended

    def _send(self, data: bytes | memoryview) -> None:
        if self._is_reset:
            raise MuxedStreamReset("the stream was broken off")
        if self._ended:
            raise MuxedStreamClosed("the stream was ended here")
        self._may_send_bytes -= len(data)
        for start in range(0, len(data), DATA_BYTES_MAX):
            self.muxed_conn.send_data(self.stream_id, data[start : start + DATA_BYTES_MAX])

    async def close(self) -> None:
        """End our direction; the peer can still send."""
        if not self._ended and not self._is_reset:
            self._ended = True
            self.muxed_conn.answer(WINDOW_UPDATE, FIN, self.stream_id, 0)
            self._forget_if_over()

    async def reset(self) -> None:
        """Reset the stream in both directions."""
        self.break_off()

    def break_off(self) -> None:
        """Reset the stream, without waiting."""
        if not self._is_reset and not (self._ended and self._remote_ended):
            self.muxed_conn.answer(WINDOW_UPDATE, RST, self.stream_id, 0)
        self.on_broken_off()

    def on_data(self, data: memoryview) -> None:
        """Keep data that arrived."""
        if len(data) > self._may_receive_bytes:
            # The library only logs this and keeps the bytes: a peer could fill our memory.
            raise MuxerFaultError("sent more than its window")
        if self._remote_ended:
            raise MuxerFaultError("sent bytes on a stream that it had ended")
        self._may_receive_bytes -= len(data)
        self._received += data
        self._wake()

    def on_window_update(self, length: int) -> None:
        """Allow more data to be sent, because the peer has read some."""
        self._may_send_bytes += length
        if self._may_send_bytes > 0:
            self._wake()

    def on_remote_end(self) -> None:
        """Note that the peer sends no more."""
        self._remote_ended = True
        self._forget_if_over()
        self._wake()

    def on_broken_off(self) -> None:
        """Note that the stream or its connection has ended."""
        self._is_reset = True
        self._received.clear()
        self.muxed_conn.streams.pop(self.stream_id, None)
        self._wake()

    def _forget_if_over(self) -> None:
        if self._ended and self._remote_ended:
            self.muxed_conn.streams.pop(self.stream_id, None)

    def _wake(self) -> None:
        self._something_changed.set()
        self._something_changed = trio.Event()

    def set_deadline(self, ttl: int) -> None:
        """Not supported: use cancel scopes for time limits."""
        raise ValueError(f"streams have no deadlines, use a cancel scope: {ttl}")

    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end."""
        return self.muxed_conn.get_remote_address()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


# --- Yamux: all streams of a connection -------------------------------------------------------------------------------


# Bytes that may be queued for the socket before writers have to wait. A vote waits for no more than this.
_OUTGOING_BYTES_MAX = 128 * 1024
# Small messages may exceed that, or blocks would overtake a vote again and again.
_SMALL_BYTES_MAX = 4 * 1024
_OUTGOING_SMALL_BYTES_MAX = 192 * 1024
# Answers to pings, acknowledgements and window updates are never delayed. A peer that causes them without
# reading them is disconnected at this many bytes.
_UNREAD_ANSWERS_BYTES_MAX = 1024 * 1024
_STREAMS_WAITING_MAX = 16
# A peer that does not read delays the end of its connection by this much.
_GO_AWAY_S_MAX = 0.2
_PEER_ERRORS = {PROTOCOL_ERROR: " after a protocol error", INTERNAL_ERROR: " after an internal error"}


class Muxer(IMuxedConn):
    """One connection to one peer, with its streams."""

    def __init__(self, conn: ISecureConn, peer_id: ID, streams_max: int = 32) -> None:
        """Multiplex an encrypted connection; ``streams_max`` bounds what the peer may open."""
        self.peer_id = peer_id
        self.event_started = trio.Event()
        self.closed = trio.Event()
        self.streams: dict[int, MuxerStream] = {}
        self.on_close: Callable[[], Awaitable[None]] | None = None
        """The library's connection registers itself here."""
        self.received_bytes = 0
        self.sent_bytes = 0
        self.latency_s: float | None = None
        self.close_reason = ""
        self._conn = conn
        self._streams_max = streams_max
        self._next_stream_id = 1 if conn.is_initiator else 2
        self._accepted, self._to_accept = trio.open_memory_channel[MuxerStream](_STREAMS_WAITING_MAX)
        self._outgoing = bytearray()
        self._outgoing_changed = trio.Event()
        self._room = trio.Event()
        self._ping_number = 0
        self._ping_sent_at = 0.0
        self._reading = trio.CancelScope()
        self._writing = trio.CancelScope(shield=True)
        self._go_away: int | None = None
        self._socket_closed = trio.Event()

    @property
    def is_initiator(self) -> bool:
        """Whether we dialled."""
        return self._conn.is_initiator

    @property
    def is_established(self) -> bool:
        """Whether streams can be opened."""
        return self.event_started.is_set() and not self.closed.is_set()

    @property
    def is_closed(self) -> bool:
        """Whether the connection is over."""
        return self.closed.is_set()

    async def start(self) -> None:
        """Carry bytes in both directions until the connection ends; it never raises the reason."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._until_broken, self._write_outgoing)
                self.event_started.set()
                try:
                    with self._reading:
                        await self._until_broken(self._read_incoming)
                finally:
                    self.abort("stopped")
        finally:
            with trio.CancelScope(shield=True):
                await self._conn.close()
            self._socket_closed.set()
        if self.on_close is not None:
            await self.on_close()

    async def _until_broken(self, carry: Callable[[], Awaitable[None]]) -> None:
        try:
            await carry()
        except MuxerFaultError as error:
            self.abort(str(error), PROTOCOL_ERROR)
        except NoiseInvalidMessage:
            self.abort("bytes were changed on the way", PROTOCOL_ERROR)  # Perhaps not by the peer.
        except IOException:
            self.abort("connection lost", None)

    async def close(self) -> None:
        """End the connection."""
        self.abort("closed")
        if self.event_started.is_set():
            with trio.CancelScope(shield=True):
                await self._socket_closed.wait()
        await self._conn.close()

    def abort(self, reason: str, go_away: int | None = NORMAL_END) -> None:
        """End the connection at once; the first reason is kept. The peer gets the code ``go_away``, if there is one."""
        if self.closed.is_set():
            return
        self.close_reason, self._go_away = reason, go_away
        self.closed.set()
        self._accepted.close()
        for stream in list(self.streams.values()):
            stream.on_broken_off()
        self._room.set()
        self._reading.cancel()
        self._outgoing_changed.set()
        self._writing.deadline = trio.current_time() + (0 if go_away is None else _GO_AWAY_S_MAX)

    async def open_stream(self) -> MuxerStream:
        """Open a stream to the peer.

        Raises:
            MuxedConnUnavailable: the connection is over.
        """
        if self.closed.is_set():
            raise MuxedConnUnavailable(self.close_reason)
        stream = MuxerStream(self, self._next_stream_id)
        self._next_stream_id += 2
        self.streams[stream.stream_id] = stream
        self.answer(WINDOW_UPDATE, SYN, stream.stream_id, 0)
        return stream

    async def accept_stream(self) -> MuxerStream:
        """Return the next stream that the peer opened.

        Raises:
            MuxedConnUnavailable: the connection is over.
        """
        try:
            return await self._to_accept.receive()
        except trio.EndOfChannel:
            raise MuxedConnUnavailable(self.close_reason) from None

    def ping(self) -> None:
        """Ping the peer; its answer sets ``latency_s``."""
        self._ping_number = (self._ping_number + 1) % 2**32
        self._ping_sent_at = trio.current_time()
        self.answer(PING, SYN, 0, self._ping_number)

    def answer(self, kind: int, flags: int, stream_id: int, length: int) -> None:
        """Queue a frame without data; it is never delayed."""
        self._outgoing += HEADER.pack(0, kind, flags, stream_id, length)
        if len(self._outgoing) > _UNREAD_ANSWERS_BYTES_MAX:
            self.abort("asked for answers without reading them", None)
        self._outgoing_changed.set()

    def send_data(self, stream_id: int, data: bytes | memoryview) -> None:
        """Queue a frame with data; the caller checks the window and ``room_bytes``."""
        self._outgoing += HEADER.pack(0, DATA, 0, stream_id, len(data))
        self._outgoing += data
        self._outgoing_changed.set()

    def room_bytes(self, wanted: int) -> int:
        """Return how many of these bytes may be queued now."""
        is_small = wanted <= _SMALL_BYTES_MAX
        return (_OUTGOING_SMALL_BYTES_MAX if is_small else _OUTGOING_BYTES_MAX) - len(self._outgoing)

    async def wait_for_room(self) -> None:
        """Wait until the queue was written out, or the connection ended."""
        await self._room.wait()

    async def _write_outgoing(self) -> None:
        # Shielded: after half a Noise message, the peer could not decrypt Go Away.
        with self._writing:
            while not self.closed.is_set():
                if not self._outgoing:
                    self._outgoing_changed = trio.Event()
                    await self._outgoing_changed.wait()
                    continue
                data = bytes(self._outgoing)
                self._outgoing.clear()
                self._room.set()
                self._room = trio.Event()
                await self._conn.write(data)
                self.sent_bytes += len(data)
            if self._go_away is not None:
                await self._conn.write(HEADER.pack(0, GO_AWAY, 0, 0, self._go_away))

    async def _read_incoming(self) -> None:
        unread = bytearray()
        while not self.closed.is_set():
            data = await self._conn.read()
            self.received_bytes += len(data)
            unread += data
            del unread[: self._take_frames(unread)]

    def _take_frames(self, unread: bytearray) -> int:
        """Handle every whole frame; return how many bytes they were."""
        start, end = 0, len(unread)
        with memoryview(unread) as view:
            while end - start >= HEADER.size and not self.closed.is_set():
                version, kind, flags, stream_id, length = HEADER.unpack_from(view, start)
                if version != 0 or kind > GO_AWAY:
                    raise MuxerFaultError("sent a frame that Yamux does not know")
                if kind == DATA:
                    if length > WINDOW_BYTES:
                        raise MuxerFaultError("sent more than its window")
                    if end - start - HEADER.size < length:
                        break
                start += HEADER.size
                if kind <= WINDOW_UPDATE:
                    data_end = start + length if kind == DATA else start
                    self._on_stream_frame(kind, flags, stream_id, length, view[start:data_end])
                    start = data_end
                elif kind == PING:
                    self._on_ping(flags, length)
                else:
                    self.abort(f"closed by the peer{_PEER_ERRORS.get(length, '')}", None)
                    break
        return start

    def _on_stream_frame(self, kind: int, flags: int, stream_id: int, length: int, data: memoryview) -> None:
        if flags & SYN:
            self._on_new_stream(stream_id)
        stream = self.streams.get(stream_id)
        if stream is None:
            return  # We reset this stream, and the peer did not know yet.
        if kind == WINDOW_UPDATE:
            stream.on_window_update(length)
        elif length:
            stream.on_data(data)
        if flags & FIN:
            stream.on_remote_end()
        if flags & RST:
            stream.on_broken_off()

    def _on_new_stream(self, stream_id: int) -> None:
        if stream_id in self.streams or stream_id == 0 or stream_id % 2 == self._next_stream_id % 2:
            raise MuxerFaultError("opened a stream under a number that is not its own")
        if sum(1 for known in self.streams if known % 2 == stream_id % 2) >= self._streams_max:
            self.answer(WINDOW_UPDATE, RST, stream_id, 0)
            return
        stream = MuxerStream(self, stream_id)
        try:
            self._accepted.send_nowait(stream)
        except trio.WouldBlock:
            self.answer(WINDOW_UPDATE, RST, stream_id, 0)
            return
        self.streams[stream_id] = stream
        self.answer(WINDOW_UPDATE, ACK, stream_id, 0)

    def _on_ping(self, flags: int, number: int) -> None:
        if flags & SYN:
            self.answer(PING, ACK, 0, number)
        elif flags & ACK and number == self._ping_number:
            self.latency_s = trio.current_time() - self._ping_sent_at

    def get_transport_addresses(self) -> list[Multiaddr]:
        """None, see ``TcpStream``."""
        return self._conn.get_transport_addresses()

    def get_connection_type(self) -> ConnectionType:
        """Never through a relay."""
        return self._conn.get_connection_type()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end."""
        return self._conn.get_remote_address()


# --- The libp2p host --------------------------------------------------------------------------------------------------
# Used from the library: Noise, multistream-select, and its swarm and host, which GossipSub needs. Not used: its sockets
# (see above), its dialler, its multiplexer (see ``Muxer``), Identify, the resource manager and automatic dialling. This
# avoids defects 1 (a slot kept for each connection ever accepted), 3 (one failed connection bans a peer for 60 s) and
# 13 (QUIC costs 25 times the CPU, so only TCP is offered), and the 250 ms of every connect.


_NEGOTIATION_S_MAX = 5
_LIBRARY_LOGGERS = ("libp2p", "multiaddr")

STREAM_ENDS = (IOException, MuxedStreamError, MuxedConnError, MultiselectClientError)
"""Raised by reading and writing when a stream or its connection ends. That is no fault: the link reconnects."""


class ProtocolRefusedError(Exception):
    """The peer does not support the protocol of a stream."""


def peer_id_of(node_key: bytes) -> ID:
    """Return the libp2p name of an Ed25519 public key of 32 bytes."""
    return ID.from_pubkey(Ed25519PublicKey.from_bytes(node_key))


def quiet_library_logs() -> None:
    """Silence libp2p's own log: it reports every refused connection as an error.

    ``caretrace.network`` logs what matters, in one line each.
    """
    for name in ("libp2p", *logging.root.manager.loggerDict):
        if name.partition(".")[0] in _LIBRARY_LOGGERS:  # Each logger by itself, because some set their own level.
            logging.getLogger(name).setLevel(logging.CRITICAL + 1)
    # This module uses the root logger, and would install a handler there.
    setattr(swarm_connection, "logging", logging.getLogger("libp2p.network.connection"))  # noqa: B010 - a module


class _DiscreetHost(BasicHost):
    """Announces no addresses, which gossip otherwise does in every message; the ledger has the members' addresses."""

    def get_addrs(self) -> list[Multiaddr]:
        """Return no addresses."""
        return []


class Transport:
    """This node's libp2p host. It identifies peers by libp2p id; the layers above use member names."""

    def __init__(self, node_seed: bytes, handshake_s_max: float) -> None:
        """Take the node's Ed25519 seed of 32 bytes; nothing is opened yet."""
        keys = create_new_key_pair(node_seed)
        self.peer_id = ID.from_pubkey(keys.public_key)
        self.on_fault: Callable[[ID, str], None] = lambda _peer_id, _reason: None
        """Called when a peer sends something that the library cannot read, or that a handler rejects."""
        self._handshake_s_max = handshake_s_max
        self._client = MultiselectClient()
        self._muxers = Multiselect({TProtocol(YAMUX_PROTOCOL): None})
        noise = NoiseTransport(keys, noise_privkey=create_noise_key_pair().private_key)
        self._upgrader = TransportUpgrader({NOISE: noise}, {})
        peers = PeerStore()
        peers.add_key_pair(self.peer_id, keys)
        self._swarm = Swarm(
            self.peer_id,
            peers,
            self._upgrader,
            transports=[],  # Without a transport, the library cannot connect to an address that a peer announces.
            retry_config=RetryConfig(max_retries=0),
            connection_config=ConnectionConfig(
                min_connections=0,
                low_watermark=0,
                inbound_stream_protocol_negotiation_timeout=_NEGOTIATION_S_MAX,
                outbound_stream_protocol_negotiation_timeout=_NEGOTIATION_S_MAX,
            ),
        )
        self.host = _DiscreetHost(network=self._swarm, disable_identify_address_discovery=True)
        # Identify and ping tell strangers which program this is, and let a peer write into our address book.
        self.host.multiselect.handlers.clear()
        self._swarm.notifees.clear()
        self._swarm.set_stream_handler(self._on_stream)

    @asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        """Run the library's background tasks while the context lasts."""
        async with background_trio_service(self._swarm):
            yield

    async def shake_hands(self, tcp: TcpStream, expected: ID | None, is_welcome: Callable[[ID], bool]) -> Muxer:
        """Identify the peer at the other end, and return the connection if this peer is accepted.

        Its id is the key that it proved to hold in the Noise handshake. A stranger learns our key, and nothing more.

        Raises:
            ConnectError: another identity than expected, not a member, or no valid handshake.
        """
        muxer: Muxer | None = None
        words = "no libp2p handshake"
        try:
            with trio.fail_after(self._handshake_s_max):
                secured = await self._upgrader.upgrade_security(tcp, tcp.is_initiator, expected)
                peer_id = secured.get_remote_peer()
                if not is_welcome(peer_id):
                    raise ConnectError("not a member")
                words = REFUSED
                await self._agree_on_muxer(secured)
                muxer = Muxer(secured, peer_id)
                return muxer
        except ConnectError:
            raise
        except trio.TooSlowError as error:
            raise ConnectError("no answer to the handshake") from error
        except Exception as error:  # Anything: the library parses what strangers send.
            raise ConnectError("wrong identity" if _is_wrong_identity(error) else words) from error
        finally:
            if muxer is None:
                await tcp.close()

    async def _agree_on_muxer(self, secured: ISecureConn) -> None:
        communicator = MultiselectCommunicator(secured)
        if secured.is_initiator:
            await self._client.handshake(communicator)
            await self._client.try_select(communicator, TProtocol(YAMUX_PROTOCOL))
        else:
            await self._muxers.negotiate(communicator)

    async def adopt(self, muxer: Muxer) -> None:
        """Give a connection to the library, which uses it until it ends.

        Raises:
            ConnectError: it has already ended.
        """
        try:
            await self._swarm.add_conn(muxer, "outbound" if muxer.is_initiator else "inbound")
        except SwarmException as error:
            raise ConnectError(muxer.close_reason or "connection lost") from error

    def forget(self, muxer: Muxer) -> None:
        """Remove an ended connection from the library's list now; the library would do it 100 ms later."""
        for connection in self._swarm.get_connections(muxer.peer_id):
            if isinstance(connection, swarm_connection.SwarmConn) and connection.muxed_conn is muxer:
                self._swarm.remove_conn(connection)

    def serve(self, protocol: str, handler: Callable[[ID, MuxerStream], Awaitable[None]]) -> None:
        """Handle the streams that peers open for a protocol; a stream is reset when the handler returns."""

        async def on_stream(stream: INetStream) -> None:
            assert isinstance(stream, NetStream)
            assert isinstance(stream.muxed_stream, MuxerStream)
            await handler(stream.muxed_conn.peer_id, stream.muxed_stream)

        self.host.set_stream_handler(TProtocol(protocol), on_stream)

    async def open(self, muxer: Muxer, protocol: str) -> MuxerStream:
        """Open a stream for a protocol.

        Raises:
            ProtocolRefusedError: the peer does not support it.
            trio.TooSlowError: it does not answer.
            STREAM_ENDS: the connection ended.
        """
        stream = await muxer.open_stream()
        communicator = MultiselectCommunicator(stream)
        try:
            with trio.fail_after(_NEGOTIATION_S_MAX):
                await self._client.handshake(communicator)
                await self._client.try_select(communicator, TProtocol(protocol))
        except ProtocolNotSupportedError as error:
            stream.break_off()
            raise ProtocolRefusedError(protocol) from error
        except BaseException:
            stream.break_off()
            raise
        return stream

    async def _on_stream(self, stream: INetStream) -> None:
        """Let the library find the handler of a new stream, and survive its errors.

        Defect 2: an exception that leaves a stream's handler ends the whole host, and hostile bytes cause exceptions
        that the library does not catch (protobuf's DecodeError, UnicodeDecodeError, StreamFailure).
        """
        peer_id = stream.muxed_conn.peer_id
        try:
            await self.host._swarm_stream_handler(stream)
        except STREAM_ENDS:
            pass
        except PeerFaultError as fault:
            self.on_fault(peer_id, str(fault))
        except Exception as error:  # noqa: BLE001 - see above; our own handlers let nothing else out
            self.on_fault(peer_id, f"sent what libp2p cannot read ({type(error).__name__})")
        finally:
            await stream.reset()


def _is_wrong_identity(error: BaseException | None) -> bool:
    while error is not None:
        if isinstance(error, PeerIDMismatchesPubkey) or "Peer ID mismatch" in str(error):
            return True
        error = error.__cause__
    return False
