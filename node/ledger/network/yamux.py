"""The streams of a connection (hashicorp/yamux spec.md, version 0).

Yamux carries many streams over one encrypted connection. ``Muxer`` limits everything that a peer can send.

It speaks the same protocol as the library's multiplexer, which has these defects:

* It only logs when a peer sends beyond the window, so a member could fill our memory. Here that ends the connection.
* A cancelled write leaves half a frame and so breaks the whole connection. Here one task writes, and
  streams give it whole frames.
* If a reader stalls for 5 s, the other end breaks the stream, because it polls for its window.
* Each small read sends a window update. Here one is sent when half the window has been read.

``Muxer`` also needs much less CPU time, because it sends queued messages together.
"""

import struct
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Self

import trio
from libp2p.abc import IMuxedConn, IMuxedStream, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import (
    MuxedConnUnavailable,
    MuxedStreamClosed,
    MuxedStreamEOF,
    MuxedStreamReset,
)
from multiaddr import Multiaddr
from noise.exceptions import NoiseInvalidMessage  # type: ignore[import-untyped]  # It ships no types.
from typing import override

from node.ledger.network.tcp import TcpStream

YAMUX_PROTOCOL = "/yamux/1.0.0"

HEADER = struct.Struct(">BBHII")
"""Version, kind, flags, stream, length."""
DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN = 1
ACK = 2
FIN = 4
RST = 8
NORMAL_END, PROTOCOL_ERROR, INTERNAL_ERROR = range(3)
"""The codes of Go Away."""

WINDOW_BYTES = 256 * 1024
"""Bytes that may be unread in a stream. The specification fixes the initial value."""
WINDOW_BYTES_MAX = 2 * 1024 * 1024
"""A window that may grow doubles up to this, whenever half of it is read within ``_QUICK_S``."""
_QUICK_S = 0.1
DATA_BYTES_MAX = 65_507
"""Header and data fill one Noise message of 65,519 bytes exactly: one byte more needs a second message."""


class MuxerFaultError(Exception):
    """The peer broke the rules of the multiplexer."""


# --- One stream -------------------------------------------------------------------------------------------------------


class MuxerStream(IMuxedStream):
    """One stream in both directions; each direction ends separately, and a reset ends both."""

    def __init__(self, muxer: "Muxer", stream_id: int) -> None:
        """Create a stream; only its muxer does this."""
        self.muxed_conn: Muxer = muxer
        self.stream_id = stream_id
        self.may_grow = False
        """Whether the window adapts to the connection. A small one saves memory, but is slow at high latency."""
        self._received = bytearray()
        self._window_bytes = WINDOW_BYTES
        self._updated_s = float("-inf")
        self._read_since_update = 0
        self._may_receive_bytes = WINDOW_BYTES
        self._may_send_bytes = WINDOW_BYTES
        self._remote_ended = False
        self._ended = False
        self._is_reset = False
        self._something_changed = trio.Event()
        self._writing = trio.Lock()

    @override
    async def read(self, n: int | None = None) -> bytes:
        """Return at least one byte and at most n; without n, everything that has arrived.

        Raises:
            MuxedStreamEOF: the peer ended its direction and everything was read.
            MuxedStreamReset: the stream or the connection was reset.
        """
        while not self._received:
            if self._is_reset:
                raise MuxedStreamReset("the stream was reset")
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
        if self._read_since_update >= self._window_bytes // 2 and not self._remote_ended and not self._is_reset:
            self._update_window()
        return data

    def _update_window(self) -> None:
        more_bytes = self._read_since_update
        self._read_since_update = 0
        before_s = self._updated_s
        self._updated_s = trio.current_time()
        if self.may_grow and self._updated_s - before_s < _QUICK_S and self._window_bytes < WINDOW_BYTES_MAX:
            more_bytes += self._window_bytes
            self._window_bytes *= 2
        self._may_receive_bytes += more_bytes
        self.muxed_conn.send_control(WINDOW_UPDATE, 0, self.stream_id, more_bytes)

    @override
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
            raise MuxedStreamReset("the stream was reset")
        if self._ended:
            raise MuxedStreamClosed("the stream was closed locally")
        self._may_send_bytes -= len(data)
        for start in range(0, len(data), DATA_BYTES_MAX):
            self.muxed_conn.send_data(self.stream_id, data[start : start + DATA_BYTES_MAX])

    @override
    async def close(self) -> None:
        """End our direction; the peer can still send."""
        if not self._ended and not self._is_reset:
            self._ended = True
            self.muxed_conn.send_control(WINDOW_UPDATE, FIN, self.stream_id, 0)
            self._forget_if_over()

    @override
    async def reset(self) -> None:
        """Reset the stream in both directions."""
        self.reset_nowait()

    def reset_nowait(self) -> None:
        """Reset the stream, without waiting."""
        if not self._is_reset and not (self._ended and self._remote_ended):
            self.muxed_conn.send_control(WINDOW_UPDATE, RST, self.stream_id, 0)
        self.on_reset()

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
        """Record that the peer sends no more."""
        self._remote_ended = True
        self._forget_if_over()
        self._wake()

    def on_reset(self) -> None:
        """Record that the stream or its connection has ended."""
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

    @override
    def set_deadline(self, ttl: int) -> None:
        """Not supported: use cancel scopes for time limits."""
        raise ValueError(f"streams have no deadlines, use a cancel scope: {ttl}")

    @override
    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end."""
        return self.muxed_conn.get_remote_address()

    @override
    async def __aenter__(self) -> Self:
        return self

    @override
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


# --- All streams of a connection --------------------------------------------------------------------------------------


# Bytes that may be queued for the socket before writers have to wait. A vote waits for no more than this.
_OUTGOING_BYTES_MAX = 128 * 1024
# Small messages may exceed that, or blocks would overtake a vote again and again.
_SMALL_BYTES_MAX = 4 * 1024
_OUTGOING_SMALL_BYTES_MAX = 192 * 1024
# Answers to pings, acknowledgements and window updates are never delayed. A peer that causes them without
# reading them is disconnected at this many bytes.
_UNREAD_ANSWERS_BYTES_MAX = 1024 * 1024
# A peer that does not read delays the end of its connection by this much.
_GO_AWAY_S_MAX = 0.2
CLOSED_BY_PEER = "closed by the peer"
_PEER_ERRORS = {PROTOCOL_ERROR: " after a protocol error", INTERNAL_ERROR: " after an internal error"}


class Muxer(IMuxedConn):
    """One connection to one peer, with its streams."""

    def __init__(self, conn: ISecureConn, peer_id: ID, streams_max: int = 96, *, tcp: TcpStream | None = None) -> None:
        """Multiplex ``conn``, which encrypts ``tcp``; ``streams_max`` bounds what the peer may open."""
        self.peer_id = peer_id
        self.event_started = trio.Event()
        self.closed = trio.Event()
        self.streams: dict[int, MuxerStream] = {}
        self.on_close: Callable[[], Awaitable[None]] | None = None
        """The library's connection registers itself here."""
        self.via = tcp.via if tcp is not None else ""
        """The member that relays the connection; empty if it is direct."""
        self.sent_bytes = 0
        self.sent_frames = 0
        """How many frames with data were sent."""
        self.latency_s: float | None = None
        self.close_reason = ""
        self._conn = conn
        self._tcp = tcp
        self._streams_max = streams_max
        self._next_stream_id = 1 if conn.is_initiator else 2
        self._accepted, self._to_accept = trio.open_memory_channel[MuxerStream](streams_max)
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
    @override
    def is_initiator(self) -> bool:
        """Whether we dialled."""
        return self._conn.is_initiator

    @property
    def received_bytes(self) -> int:
        """How many bytes have arrived. On a slow connection, they show liveness long before a whole Noise message."""
        return self._tcp.received_bytes if self._tcp is not None else 0

    @property
    @override
    def is_established(self) -> bool:
        """Whether streams can be opened."""
        return self.event_started.is_set() and not self.closed.is_set()

    @property
    @override
    def is_closed(self) -> bool:
        """Whether the connection is over."""
        return self.closed.is_set()

    @override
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
            self.abort(
                "a message failed authentication: it was changed in transit", PROTOCOL_ERROR
            )  # Perhaps not by the peer.
        except IOException:
            self.abort("connection lost", None)

    @override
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
        self.close_reason = reason
        self._go_away = go_away
        self.closed.set()
        self._accepted.close()
        for stream in list(self.streams.values()):
            stream.on_reset()
        self._room.set()
        self._reading.cancel()
        self._outgoing_changed.set()
        self._writing.deadline = trio.current_time() + (0 if go_away is None else _GO_AWAY_S_MAX)

    @override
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
        self.send_control(WINDOW_UPDATE, SYN, stream.stream_id, 0)
        return stream

    @override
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
        """Ping the peer; its response sets ``latency_s``."""
        self._ping_number = (self._ping_number + 1) % 2**32
        self._ping_sent_at = trio.current_time()
        self.send_control(PING, SYN, 0, self._ping_number)

    def send_control(self, kind: int, flags: int, stream_id: int, length: int) -> None:
        """Queue a frame without data; it is never delayed."""
        self._outgoing += HEADER.pack(0, kind, flags, stream_id, length)
        if len(self._outgoing) > _UNREAD_ANSWERS_BYTES_MAX:
            self.abort("triggered control frames without reading them", None)
        self._outgoing_changed.set()

    def send_data(self, stream_id: int, data: bytes | memoryview) -> None:
        """Queue a frame with data; the caller checks the window and ``room_bytes``."""
        self._outgoing += HEADER.pack(0, DATA, 0, stream_id, len(data))
        self._outgoing += data
        self.sent_frames += 1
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
            unread += await self._conn.read()
            del unread[: self._take_frames(unread)]

    def _take_frames(self, unread: bytearray) -> int:
        """Handle every whole frame; return how many bytes they were."""
        start = 0
        end = len(unread)
        with memoryview(unread) as view:
            while end - start >= HEADER.size and not self.closed.is_set():
                version, kind, flags, stream_id, length = HEADER.unpack_from(view, start)
                if version != 0 or kind > GO_AWAY:
                    raise MuxerFaultError("sent a Yamux frame of an unknown version or type")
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
                    self.abort(CLOSED_BY_PEER + _PEER_ERRORS.get(length, ""), None)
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
            stream.on_reset()

    def _on_new_stream(self, stream_id: int) -> None:
        if stream_id in self.streams or stream_id == 0 or stream_id % 2 == self._next_stream_id % 2:
            raise MuxerFaultError("opened a stream with an invalid stream id")
        if sum(1 for known in self.streams if known % 2 == stream_id % 2) >= self._streams_max:
            self.send_control(WINDOW_UPDATE, RST, stream_id, 0)
            return
        stream = MuxerStream(self, stream_id)
        try:
            self._accepted.send_nowait(stream)
        except trio.WouldBlock:
            self.send_control(WINDOW_UPDATE, RST, stream_id, 0)
            return
        self.streams[stream_id] = stream
        self.send_control(WINDOW_UPDATE, ACK, stream_id, 0)

    def _on_ping(self, flags: int, number: int) -> None:
        if flags & SYN:
            self.send_control(PING, ACK, 0, number)
        elif flags & ACK and number == self._ping_number:
            self.latency_s = trio.current_time() - self._ping_sent_at

    @override
    def get_transport_addresses(self) -> list[Multiaddr]:
        """None, see ``TcpStream``."""
        return self._conn.get_transport_addresses()

    @override
    def get_connection_type(self) -> ConnectionType:
        """Always direct, see ``TcpStream``."""
        return self._conn.get_connection_type()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Host and port of the other end."""
        return self._conn.get_remote_address()
