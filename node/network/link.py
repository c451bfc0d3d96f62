"""The link to one peer: its connection, and the channels and requests that use it."""

import logging
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

import trio
from libp2p.peer.id import ID

from node.network.peers import (
    NO_SUCH_SERVICE,
    Allowance,
    MessageHandler,
    NetworkLimits,
    Peer,
    PeerFaultError,
    PeerStatus,
    PeerUnreachableError,
    RequestHandler,
    RequestRefusedError,
    RequestTimeoutError,
)
from node.network.transport import (
    STREAM_ENDS,
    ConnectError,
    Muxer,
    MuxerStream,
    ProtocolRefusedError,
    Transport,
    connect,
    look_up,
    peer_id_of,
)

logger = logging.getLogger("caretrace.network")


# --- Frames -----------------------------------------------------------------------------------------------------------
# On a stream, each message is preceded by its length as four bytes, big-endian.


_LENGTH = struct.Struct(">I")
LENGTH_BYTES = _LENGTH.size


def encode_frame(message: bytes) -> bytes:
    """Put the length before a message."""
    return _LENGTH.pack(len(message)) + message


class FrameDecoder:
    """Cuts a stream of bytes back into messages, wherever the network split it.

    The length is checked against the limit before anything is kept, so memory is bounded by the limit and one read.
    """

    def __init__(self, size_bytes_max: int) -> None:
        """Take messages of at most ``size_bytes_max``."""
        self._size_bytes_max = size_bytes_max
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the messages that these bytes complete, in order.

        Raises:
            PeerFaultError: the announced length is above the limit.
        """
        if not self._rest:
            messages, taken = self._cut(data)
            self._rest += memoryview(data)[taken:]
            return messages

        self._rest += data
        messages, taken = self._cut(self._rest)
        del self._rest[:taken]
        return messages

    def _cut(self, source: bytes | bytearray) -> tuple[list[bytes], int]:
        messages: list[bytes] = []
        start, end = 0, len(source)
        with memoryview(source) as view:
            while end - start >= LENGTH_BYTES:
                (length,) = _LENGTH.unpack_from(view, start)
                if length > self._size_bytes_max:
                    raise PeerFaultError(f"announced a message of {length} bytes; {self._size_bytes_max} are allowed")
                if end - start - LENGTH_BYTES < length:
                    break
                start += LENGTH_BYTES
                messages.append(bytes(view[start : start + length]))
                start += length
        return messages, start

    @property
    def pending_bytes(self) -> int:
        """The number of bytes kept of an unfinished message."""
        return len(self._rest)


# --- Channels ---------------------------------------------------------------------------------------------------------
# A channel is a long-lived one-way stream for one subject and one peer.


# The largest write. A larger one would delay the messages of other channels.
_BATCH_BYTES = 64 * 1024
# After this many messages, the reader lets other tasks run before it continues.
_MESSAGES_PER_TURN = 256


@dataclass(kw_only=True)
class Traffic:
    """What the network layer has sent, received and dropped since it started, for metrics."""

    messages_in: int = 0
    messages_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    bytes_of_ended_connections: int = 0
    """Everything that was sent over connections that have ended."""
    dropped_queue_full: int = 0
    """Messages that did not fit into the queue of a slow peer."""
    dropped_not_connected: int = 0
    """Messages for a peer without a connection."""
    refused_strangers: int = 0
    """Inbound connections that were closed: no valid handshake, not a member, or refused for a while."""
    failed_dials: int = 0
    """Failed attempts to connect."""
    peers_dropped: int = 0
    """Disconnections for misbehaviour."""
    gossip_ignored: int = 0
    """Gossip messages from no member, or seen before."""


@dataclass(frozen=True)
class Channel:
    """The messages about one subject; each node has the same channels."""

    name: str
    handler: MessageHandler
    drop_oldest: bool
    """If a peer's queue is full: drop the oldest message (it is stale), or refuse the new one (it can be resent)."""

    @property
    def protocol(self) -> str:
        """The libp2p protocol of its streams."""
        return f"/caretrace/{self.name}/1"


class Outbound:
    """The outgoing messages of one channel to one peer.

    ``send`` never blocks. While the stream accepts them, messages go straight into the connection. Otherwise they wait
    in a bounded queue for the one task that writes. Without a stream they are dropped: after a reconnect,
    ``on_connected`` tells the sender, which sends again what still matters.
    """

    def __init__(self, channel: Channel, limits: NetworkLimits, traffic: Traffic) -> None:
        """Nothing is sent before ``attach``."""
        self.channel = channel
        self._limits = limits
        self._traffic = traffic
        self._stream: MuxerStream | None = None
        self._frames: deque[bytes] = deque()
        self._bytes = 0
        self._arrived = trio.Event()

    def attach(self, stream: MuxerStream) -> None:
        """Send over this stream from now on."""
        self._stream = stream

    def detach(self) -> None:
        """Stop sending, because the stream ended; queued messages are dropped."""
        self._stream = None
        self._traffic.dropped_not_connected += len(self._frames)
        self._frames.clear()
        self._bytes = 0

    def send(self, frame: bytes) -> bool:
        """Send or queue one encoded message; False if it was dropped instead."""
        if self._stream is None:
            self._traffic.dropped_not_connected += 1
            return False
        if not self._frames and self._stream.write_at_once(frame):
            self._count(1, len(frame))
            return True
        while self._frames and not self._has_room(frame):
            self._traffic.dropped_queue_full += 1
            if not self.channel.drop_oldest:
                return False
            self._bytes -= len(self._frames.popleft())
        self._frames.append(frame)
        self._bytes += len(frame)
        self._arrived.set()
        return True

    def _has_room(self, frame: bytes) -> bool:
        return (
            len(self._frames) < self._limits.queue_messages_max
            and self._bytes + len(frame) <= self._limits.queue_bytes_max
        )

    def _count(self, messages: int, size_bytes: int) -> None:
        self._traffic.messages_out += messages
        self._traffic.bytes_out += size_bytes

    async def write_queued(self) -> None:
        """Write queued messages, many small ones at a time, until the stream ends (it raises then)."""
        while True:
            if not self._frames:
                self._arrived = trio.Event()
                await self._arrived.wait()
            batch = self._take_batch()
            assert self._stream is not None
            await self._stream.write(b"".join(batch))
            self._count(len(batch), sum(map(len, batch)))

    def _take_batch(self) -> list[bytes]:
        batch: list[bytes] = []
        size_bytes = 0
        while self._frames and (not batch or size_bytes + len(self._frames[0]) <= _BATCH_BYTES):
            frame = self._frames.popleft()
            batch.append(frame)
            size_bytes += len(frame)
        self._bytes -= size_bytes
        return batch


class Inbound:
    """Reads the messages that one peer sends on any channel, at a bounded pace."""

    def __init__(self, peer_name: str, limits: NetworkLimits, traffic: Traffic) -> None:
        """Read from one peer."""
        self._peer_name = peer_name
        self._limits = limits
        self._traffic = traffic
        self._allowance = Allowance(limits.messages_per_s, limits.messages_per_s)
        self._streams: dict[str, MuxerStream] = {}

    async def read(self, channel: Channel, stream: MuxerStream) -> None:
        """Pass every message of a stream to the channel's handler until the stream ends (it raises then).

        A peer has one stream for each channel, and a second one replaces the first. Otherwise a peer could open many
        streams and make this node keep a half-sent large message for each.

        Raises:
            PeerFaultError: a message is too large, or the handler found a fault.
        """
        former = self._streams.get(channel.name)
        if former is not None:
            former.break_off()
        self._streams[channel.name] = stream

        decoder = FrameDecoder(self._limits.message_size_bytes_max)
        while True:
            data = await stream.read()
            self._traffic.bytes_in += len(data)
            messages = decoder.feed(data)
            self._traffic.messages_in += len(messages)
            for start in range(0, len(messages), _MESSAGES_PER_TURN):
                turn = messages[start : start + _MESSAGES_PER_TURN]
                for message in turn:
                    channel.handler(self._peer_name, message)
                # A peer that sends too much has to wait: we stop reading, so its window closes.
                await self._allowance.spend(len(turn))
                if len(turn) == _MESSAGES_PER_TURN:
                    await trio.lowlevel.checkpoint()


def encode_message(message: bytes, limits: NetworkLimits) -> bytes:
    """Frame an outgoing message; one that is larger than peers accept is a bug in this node."""
    assert len(message) <= limits.message_size_bytes_max, f"a message of {len(message)} bytes is too large to send"
    return encode_frame(message)


# --- Requests ---------------------------------------------------------------------------------------------------------
# Requests to one peer share a few long-lived streams.
#
# A request is a frame of one byte (length of the service's name), the name and the payload. Its answer is a frame of
# one byte (0: answered, 1: refused) and the payload or the reason. A stream carries one request after the other. If the
# asking node gives up, it resets the stream, so a late answer can never be taken for the next one.


REQUEST_PROTOCOL = "/caretrace/request/1"


_ANSWERED, _REFUSED = b"\x00", b"\x01"
_REASON_BYTES_MAX = 256
_SERVICE_BYTES_MAX = 64


class Requester:
    """Sends requests to one peer, as many at a time as it answers."""

    def __init__(self, limits: NetworkLimits, open_stream: Callable[[], Awaitable[MuxerStream]]) -> None:
        """``open_stream`` raises PeerUnreachableError without a connection."""
        self._frame_bytes_max = limits.message_size_bytes_max + 1
        self._open_stream = open_stream
        self._turns = trio.Semaphore(limits.request_streams_max)
        self._idle: list[MuxerStream] = []

    def forget_streams(self) -> None:
        """Forget the streams, because the connection ended."""
        self._idle.clear()

    async def ask(self, service: str, payload: bytes, timeout_s: float) -> bytes:
        """Send one request and wait for its answer.

        Raises:
            PeerUnreachableError, RequestRefusedError, RequestTimeoutError: the peer did not answer it.
            PeerFaultError: the answer is malformed.
        """
        name = service.encode()
        assert len(name) <= _SERVICE_BYTES_MAX, f"too long a name for a service: {service}"
        request = encode_frame(bytes([len(name)]) + name + payload)
        assert len(payload) < self._frame_bytes_max, f"a request of {len(payload)} bytes is too large to send"
        try:
            with trio.fail_after(timeout_s):
                async with self._turns:
                    answer = await self._exchange(request)
        except trio.TooSlowError as error:
            raise RequestTimeoutError(f"no answer within {timeout_s:g} s") from error
        except STREAM_ENDS as error:
            raise PeerUnreachableError("the connection ended before the answer") from error
        except ProtocolRefusedError as error:
            raise PeerUnreachableError("it answers no requests") from error
        if answer[:1] == _REFUSED:
            words = answer[1 : _REASON_BYTES_MAX + 1].decode("utf-8", "replace")
            raise RequestRefusedError("".join(filter(str.isprintable, words)))  # It may be logged.
        if answer[:1] != _ANSWERED:
            raise PeerFaultError("answered a request with something else")
        return answer[1:]

    async def _exchange(self, request: bytes) -> bytes:
        while self._idle and self._idle[-1].is_over:
            self._idle.pop()
        stream = self._idle.pop() if self._idle else await self._open_stream()
        try:
            await stream.write(request)
            answer = await _read_one(stream, FrameDecoder(self._frame_bytes_max))
        except BaseException:
            stream.break_off()
            raise
        self._idle.append(stream)
        return answer


async def _read_one(stream: MuxerStream, decoder: FrameDecoder) -> bytes:
    while True:
        messages = decoder.feed(await stream.read())
        if messages:
            if len(messages) > 1 or decoder.pending_bytes:
                raise PeerFaultError("answered one request twice")
            return messages[0]


class Responder:
    """Answers the requests of one peer, with limits on how many at a time and in a second."""

    def __init__(self, peer_name: str, limits: NetworkLimits, services: Mapping[str, RequestHandler]) -> None:
        """Answer with these ``services``; more may be added later."""
        self._peer_name = peer_name
        self._limits = limits
        self._services = services
        self._allowance = Allowance(limits.requests_per_s, 2 * limits.requests_per_s)
        self._streams = 0

    async def serve(self, stream: MuxerStream) -> None:
        """Answer every request of a stream until the stream ends (it raises then)."""
        # Twice as many as the peer may use: it may have reset one and opened the next before we noticed.
        if self._streams >= 2 * self._limits.request_streams_max:
            return
        self._streams += 1
        try:
            decoder = FrameDecoder(self._limits.message_size_bytes_max + 1 + _SERVICE_BYTES_MAX)
            while True:
                for request in decoder.feed(await stream.read()):
                    await stream.write(encode_frame(await self._answer(request)))
        finally:
            self._streams -= 1

    async def _answer(self, request: bytes) -> bytes:
        if not self._allowance.take():
            return _REFUSED + b"asked too often"
        name_end = 1 + request[0] if request else 0
        if not 1 < name_end <= len(request):
            raise PeerFaultError("sent a request without a service")
        handler = self._services.get(request[1:name_end].decode("ascii", "replace"))
        if handler is None:
            return _REFUSED + NO_SUCH_SERVICE.encode()
        try:
            with trio.fail_after(self._limits.request_handling_s_max):
                answer = await handler(self._peer_name, request[name_end:])
        except RequestRefusedError as refusal:
            return _REFUSED + str(refusal).encode()[:_REASON_BYTES_MAX]
        except trio.TooSlowError:
            return _REFUSED + b"took too long"
        assert len(answer) <= self._limits.message_size_bytes_max, f"an answer of {len(answer)} bytes is too large"
        return _ANSWERED + answer


# --- The link ---------------------------------------------------------------------------------------------------------


# After this many intervals a peer is pinged in any case, to measure the latency.
_LATENCY_INTERVALS = 10
# Two connections within this time mean that both sides connected at once.
_SIMULTANEOUS_S = 2.0
# The peer with the lower name connects first, so that both rarely connect at once.
_SECOND_DIALLER_WAITS_S = 0.3


@dataclass(frozen=True, kw_only=True)
class LinkContext:
    """What all links of a node share."""

    own_name: str
    transport: Transport
    channels: Mapping[str, Channel]
    services: Mapping[str, RequestHandler]
    limits: NetworkLimits
    traffic: Traffic
    lookups: trio.CapacityLimiter
    """Bounds how many threads wait for DNS."""
    on_connected: Callable[[str], None]
    """The channels are open: messages sent from now on arrive, unless the connection ends."""
    join_gossip: Callable[[ID], Awaitable[bool]]
    leave_gossip: Callable[[ID], None]


class Link:
    """One peer's connection, queues, requests and reputation.

    There is at most one connection. Either side may open it, and it is restored when it ends.
    """

    def __init__(self, peer: Peer, context: LinkContext) -> None:
        """Prepare a link; nothing is connected before ``keep_connected``."""
        self.peer = peer
        self.peer_id = peer_id_of(peer.node_key)
        self.inbound = Inbound(peer.name, context.limits, context.traffic)
        self.requester = Requester(context.limits, self._open_request_stream)
        self.responder = Responder(peer.name, context.limits, context.services)
        self._context = context
        self._limits = context.limits
        self._outbound = {
            name: Outbound(channel, context.limits, context.traffic) for name, channel in context.channels.items()
        }
        self._muxer: Muxer | None = None
        self._muxer_since_s = 0.0
        self._host = ""
        self._unconnected = trio.Event()
        self._unconnected.set()
        self._is_up = False
        self._intervals = 0
        # None while no connection is watched.
        self._silent_pings: int | None = None
        self._heard_bytes = 0
        self._down_since_s: float | None = None
        self._is_removed = False
        self._why = "not tried yet"
        self._redial_s = context.limits.redial_s_min
        self._bar_s = context.limits.bar_s_min
        self._barred_until_s = float("-inf")
        self._dialling = trio.CancelScope()

    def status(self) -> PeerStatus:
        """The peer's status as operators see it."""
        latency_s = self._muxer.latency_s if self._muxer is not None else None
        latency_ms = None if latency_s is None else latency_s * 1000
        if self.is_connected:
            return PeerStatus(self.peer.name, True, latency_ms, "", host=self._host)
        silent_s = None if self._down_since_s is None else trio.current_time() - self._down_since_s
        return PeerStatus(self.peer.name, False, None, self.why, silent_s)

    @property
    def why(self) -> str:
        """Why there is no connection, in words; empty while there is one."""
        return self._muxer.close_reason if self._muxer is not None and self._muxer.is_closed else self._why

    @property
    def is_connected(self) -> bool:
        """Whether messages sent now arrive, unless the connection ends."""
        return self._is_up and self._muxer is not None and not self._muxer.is_closed

    @property
    def sent_bytes(self) -> int:
        """How many bytes were sent over the current connection."""
        return self._muxer.sent_bytes if self._muxer is not None else 0

    @property
    def is_welcome(self) -> bool:
        """Whether a connection with this peer is accepted now."""
        return not self._is_removed and trio.current_time() >= self._barred_until_s

    def send(self, channel: str, frame: bytes) -> bool:
        """Send one encoded message; False if it was dropped."""
        return self._outbound[channel].send(frame)

    def drop(self, reason: str) -> None:
        """End the connection because of misbehaviour, and refuse new ones for a while."""
        now = trio.current_time()
        if now < self._barred_until_s:
            return
        is_relapse = now - self._barred_until_s < self._limits.bar_s_max
        self._bar_s = min(2 * self._bar_s, self._limits.bar_s_max) if is_relapse else self._limits.bar_s_min
        self._barred_until_s = now + self._bar_s
        self._context.traffic.peers_dropped += 1
        logger.warning("dropped %s for %g s: it %s", self.peer.name, self._bar_s, reason)
        self._end(f"dropped: {reason}")

    def remove(self) -> None:
        """End the connection for good: the peer is no longer a member, or has another key."""
        self._is_removed = True
        self._dialling.cancel()
        self._end("no longer a member")

    def _end(self, why: str) -> None:
        self._why = why
        if self._muxer is not None:
            self._muxer.abort(why)

    def check_silence(self) -> None:
        """End a connection that has gone silent: nothing else reports a frozen peer or a cut cable.

        Called at each ping interval. It counts intervals, not seconds, so that a peer is not blamed if this process was
        suspended. A peer that has just sent anything, even its own ping, is rarely pinged. This saves most of an idle
        node's work.
        """
        muxer = self._muxer
        if muxer is None or muxer.is_closed or self._silent_pings is None:
            return
        self._intervals += 1
        if muxer.received_bytes > self._heard_bytes:
            self._silent_pings, self._heard_bytes = 0, muxer.received_bytes
            if self._intervals % _LATENCY_INTERVALS:
                return
        if self._silent_pings == self._limits.silent_pings_max:
            muxer.abort(f"no answer to ping for {self._silent_pings * self._limits.ping_interval_s:g} s")
            return
        muxer.ping()
        self._silent_pings += 1

    async def keep_connected(self) -> None:
        """Connect whenever there is no connection, until the peer is removed."""
        self._down_since_s = trio.current_time()
        with self._dialling:
            while True:
                await self._unconnected.wait()
                await trio.sleep(self._pause_s())
                if self._muxer is not None or not self.is_welcome:
                    continue
                try:
                    muxer = await self._dial()
                except ConnectError as error:
                    self._on_failed_dial(str(error))
                else:
                    await self.hold(muxer)

    def _pause_s(self) -> float:
        pause_s = self._redial_s
        if self._context.own_name > self.peer.name:
            pause_s += _SECOND_DIALLER_WAITS_S
        return max(pause_s, self._barred_until_s - trio.current_time())

    async def _dial(self) -> Muxer:
        """Try each address, and each machine behind a name, until one proves to be the peer."""
        last_error = ConnectError("no address known, waiting for it to dial")
        for address in self.peer.addresses:
            try:
                places = await look_up(address, self._limits.lookup_s_max, self._context.lookups)
            except ConnectError as error:
                last_error = error
                continue
            for place in places:
                try:
                    tcp = await connect(place, self._limits.connect_s_max)
                    return await self._context.transport.shake_hands(
                        tcp, self.peer_id, lambda _peer_id: self.is_welcome
                    )
                except ConnectError as error:
                    last_error = error
        raise last_error

    def _on_failed_dial(self, why: str) -> None:
        self._context.traffic.failed_dials += 1
        self._redial_s = min(2 * self._redial_s, self._limits.redial_s_max)
        if self._muxer is None and self.is_welcome and why != self._why:
            logger.info("cannot connect to %s: %s", self.peer.name, why)
            self._why = why

    async def hold(self, muxer: Muxer) -> None:
        """Use a connection until it ends; if another one replaces it, it is closed at once."""
        if not await self._make_current(muxer):
            await muxer.close()
            return
        try:
            await self._context.transport.adopt(muxer)
            await self._use(muxer)
        except* ConnectError as errors:
            muxer.abort(str(errors.exceptions[0]))
        except* ProtocolRefusedError:
            muxer.abort("it speaks another version of our protocols")
        except* trio.TooSlowError:
            muxer.abort("no answer")
        except* STREAM_ENDS:
            muxer.abort("connection lost")
        finally:
            self._release(muxer)

    async def _make_current(self, muxer: Muxer) -> bool:
        """Choose between two connections to one peer, as the peer also does, so that one of them remains.

        The newest one remains, because a peer only connects when it has no connection. If both sides connected at once,
        the connection that the lower name opened remains.
        """
        while self._muxer is not None:
            is_simultaneous = trio.current_time() - self._muxer_since_s < _SIMULTANEOUS_S
            if is_simultaneous and muxer.is_initiator != self._muxer.is_initiator:
                lower_is_us = self._context.own_name < self.peer.name
                if muxer.is_initiator != lower_is_us:
                    return False
            self._muxer.abort("replaced by a newer connection")
            await self._unconnected.wait()
        if not self.is_welcome:
            return False
        self._muxer = muxer
        self._host, _ = muxer.get_remote_address() or ("", 0)
        self._muxer_since_s = trio.current_time()
        self._unconnected = trio.Event()
        return True

    async def _use(self, muxer: Muxer) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_when_closed, muxer, nursery.cancel_scope)
            self._intervals, self._silent_pings, self._heard_bytes = 0, 1, muxer.received_bytes
            muxer.ping()
            nursery.start_soon(self._join_gossip, muxer)
            async with trio.open_nursery() as opening:
                for outbound in self._outbound.values():
                    opening.start_soon(self._open_channel, muxer, outbound)
            for outbound in self._outbound.values():
                nursery.start_soon(outbound.write_queued)
            self._on_up()

    def _on_up(self) -> None:
        self._is_up = True
        self._down_since_s = None
        self._why = ""
        logger.info("connected to %s", self.peer.name)
        self._context.on_connected(self.peer.name)

    def _release(self, muxer: Muxer) -> None:
        muxer.abort("stopped")
        self._context.transport.forget(muxer)
        self._context.traffic.bytes_of_ended_connections += muxer.sent_bytes
        self._context.leave_gossip(self.peer_id)
        for outbound in self._outbound.values():
            outbound.detach()
        self.requester.forget_streams()
        if self._is_up:
            logger.info("lost %s: %s", self.peer.name, muxer.close_reason)
            self._down_since_s = trio.current_time()
        # Two machines with the same key keep replacing each other's connection, so each time they wait longer.
        has_lasted = self._is_up and trio.current_time() - self._muxer_since_s > self._limits.redial_s_max
        self._redial_s = self._limits.redial_s_min if has_lasted else min(2 * self._redial_s, self._limits.redial_s_max)
        self._why = muxer.close_reason
        self._is_up = False
        self._silent_pings = None
        self._muxer = None
        self._unconnected.set()

    async def _cancel_when_closed(self, muxer: Muxer, scope: trio.CancelScope) -> None:
        await muxer.closed.wait()
        scope.cancel()

    async def _open_channel(self, muxer: Muxer, outbound: Outbound) -> None:
        outbound.attach(await self._context.transport.open(muxer, outbound.channel.protocol))

    async def _join_gossip(self, muxer: Muxer) -> None:
        if not await self._context.join_gossip(self.peer_id):
            muxer.abort("it does not answer on the gossip stream")

    async def _open_request_stream(self) -> MuxerStream:
        if self._muxer is None or not self.is_connected:
            raise PeerUnreachableError(f"{self.peer.name} is not connected: {self.why}")
        return await self._context.transport.open(self._muxer, REQUEST_PROTOCOL)
