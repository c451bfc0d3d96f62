"""The request-response protocol between two peers.

Requests to one peer share some long-lived streams.

A request is a frame of one byte (length of the service's name), the name and the payload. Its response is a frame of
one byte (0: answered, 1: refused) and the payload or the reason. A stream carries one request after the other. If the
asking node gives up, it resets the stream, so a late response can never be taken for the next one.
"""

from collections.abc import Awaitable, Callable, Mapping

import trio
from libp2p.stream_muxer.exceptions import MuxedStreamReset

from node.ledger.network.frames import FrameDecoder, encode_frame
from node.ledger.network.peers import (
    ASKED_TOO_OFTEN,
    NO_SUCH_SERVICE,
    TOOK_TOO_LONG,
    NetworkLimits,
    PeerFaultError,
    PeerRequestRefusedError,
    PeerUnreachableError,
    RequestHandler,
    RequestTimeoutError,
    TokenBucket,
)
from node.ledger.network.transport import STREAM_ENDS, ProtocolRefusedError
from node.ledger.network.yamux import MuxerStream

REQUEST_PROTOCOL = "/caretrace/request/1"
STREAMS_SERVICE = b"streams"
"""Tells, in one byte, how many requests a node takes at once."""
_INITIAL_STREAMS = 4
"""Every node takes so many."""


_ANSWERED = b"\x00"
_REFUSED = b"\x01"
_REASON_BYTES_MAX = 256
_SERVICE_BYTES_MAX = 64


class _Deadline:
    """When a request fails. Progress moves it, but never further ahead than one timeout."""

    def __init__(self, timeout_s: float, sending_s: float, timeouts_max: int) -> None:
        sent_s = trio.current_time() + sending_s
        self.scope = trio.CancelScope(deadline=sent_s + timeout_s)
        self._timeout_s = timeout_s
        self._latest_s = sent_s + timeouts_max * timeout_s

    def extend(self, earned_s: float) -> None:
        later_s = min(self.scope.deadline + earned_s, trio.current_time() + self._timeout_s, self._latest_s)
        self.scope.deadline = max(self.scope.deadline, later_s)


class PeerRequester:
    """Sends requests to one peer, as many at a time as it answers."""

    def __init__(self, limits: NetworkLimits, open_stream: Callable[[], Awaitable[MuxerStream]]) -> None:
        """``open_stream`` raises PeerUnreachableError without a connection."""
        self._limits = limits
        self._frame_bytes_max = limits.message_size_bytes_max + 1
        self._open_stream = open_stream
        self._turns = trio.CapacityLimiter(_INITIAL_STREAMS)
        self._has_negotiated = False
        self._idle: list[MuxerStream] = []
        self._deadlines: set[_Deadline] = set()
        self._arriving: set[MuxerStream] = set()

    @property
    def is_waiting(self) -> bool:
        """Whether a request has no response yet."""
        return bool(self._deadlines)

    @property
    def is_receiving(self) -> bool:
        """Whether a response has arrived in part."""
        return bool(self._arriving)

    def forget_streams(self) -> None:
        """Forget the streams, because the connection ended. The peer may come back with another release."""
        self._idle.clear()
        self._turns.total_tokens = _INITIAL_STREAMS
        self._has_negotiated = False

    async def ask(self, service: str, payload: bytes, timeout_s: float) -> bytes:
        """Send one request and wait for its response. Transfer time does not count towards the timeout.

        Raises:
            PeerUnreachableError, PeerRequestRefusedError, RequestTimeoutError: the peer did not answer it.
            PeerFaultError: the response is malformed.
        """
        request = _encode_request(service.encode(), payload)
        assert len(payload) < self._frame_bytes_max, f"a request of {len(payload)} bytes is too large to send"
        began_s = trio.current_time()
        deadline = _Deadline(timeout_s, len(payload) / self._limits.bytes_per_s_min, self._limits.timeouts_max)
        self._deadlines.add(deadline)
        try:
            with deadline.scope:
                async with self._turns:
                    # Ask for more streams only when this request takes the last free one.
                    if not self._turns.available_tokens and not self._has_negotiated:
                        await self._negotiate_streams()
                    response = await self._exchange(request)
        except STREAM_ENDS as error:
            raise PeerUnreachableError("the connection ended before the response") from error
        except ProtocolRefusedError as error:
            raise PeerUnreachableError("the peer does not support the request protocol") from error
        finally:
            self._deadlines.remove(deadline)
        if not deadline.scope.cancelled_caught:
            return _content_of(response)
        waited_s = deadline.scope.deadline - began_s
        if waited_s > timeout_s + 1:
            raise RequestTimeoutError(f"no complete response within {waited_s:.0f} s: the connection may be too slow")
        raise RequestTimeoutError(f"no answer within {timeout_s:g} s")

    async def _negotiate_streams(self) -> None:
        """Ask the peer for more streams, once for each connection. If it agrees, requests get that time back."""
        began_s = trio.current_time()
        self._has_negotiated = True
        try:
            offer = _content_of(await self._exchange(_encode_request(STREAMS_SERVICE, b"")))
        except PeerRequestRefusedError:
            self._has_negotiated = False
            return
        except BaseException:
            self._has_negotiated = False
            raise
        for deadline in self._deadlines:
            deadline.extend(trio.current_time() - began_s)
        if len(offer) != 1 or offer[0] < _INITIAL_STREAMS:
            raise PeerFaultError("sent a malformed response")
        self._turns.total_tokens = min(offer[0], self._limits.request_streams_max)

    async def _exchange(self, request: bytes) -> bytes:
        while self._idle and self._idle[-1].is_over:
            self._idle.pop()
        stream = self._idle.pop() if self._idle else await self._open_stream()
        stream.may_grow = True  # A response is kept whole anyway, so a small window saves no memory.
        try:
            await stream.write(request)
            response = await self._read_answer(stream)
        except BaseException:
            stream.reset_nowait()
            raise
        finally:
            self._arriving.discard(stream)
        self._idle.append(stream)
        return response

    async def _read_answer(self, stream: MuxerStream) -> bytes:
        decoder = FrameDecoder(self._frame_bytes_max)
        while True:
            data = await stream.read()
            self._arriving.add(stream)
            # All open requests get more time, because they share the network link and the streams.
            for deadline in self._deadlines:
                deadline.extend(len(data) / self._limits.bytes_per_s_min)
            if messages := decoder.feed(data):
                if len(messages) > 1 or decoder.pending_bytes:
                    raise PeerFaultError("answered one request twice")
                return messages[0]


def _encode_request(service: bytes, payload: bytes) -> bytes:
    assert len(service) <= _SERVICE_BYTES_MAX, f"too long a name for a service: {service!r}"
    return encode_frame(bytes([len(service)]) + service + payload)


def _content_of(response: bytes) -> bytes:
    if response[:1] == _REFUSED:
        message = response[1 : _REASON_BYTES_MAX + 1].decode("utf-8", "replace")
        raise PeerRequestRefusedError("".join(filter(str.isprintable, message)))  # It may be logged.
    if response[:1] != _ANSWERED:
        raise PeerFaultError("sent a malformed response")
    return response[1:]


class _MemoryBudget:
    """Counts bytes by stream. Attack: a peer never finishes its requests, or never reads the responses."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._held = dict[MuxerStream, int]()

    def hold(self, stream: MuxerStream, size_bytes: int) -> None:
        """Replace a stream's count. End the stream if all together exceed the budget."""
        self._held[stream] = size_bytes
        if sum(self._held.values()) > self._bytes_max:
            raise MuxedStreamReset("the peer's requests take too much memory")

    def release(self, stream: MuxerStream) -> None:
        self._held.pop(stream, None)


class PeerResponder:
    """Answers the requests of one peer, with limits on their number, their rate and their memory."""

    def __init__(self, peer_name: str, limits: NetworkLimits, services: Mapping[str, RequestHandler]) -> None:
        """Answer with these ``services``; more may be added later."""
        self._peer_name = peer_name
        self._limits = limits
        self._services = services
        self._allowance = TokenBucket(limits.requests_per_s, 2 * limits.requests_per_s)
        self._requests = _MemoryBudget(limits.request_bytes_max)
        self._responses = _MemoryBudget(limits.response_bytes_max)
        self._streams = 0

    async def serve(self, stream: MuxerStream) -> None:
        """Answer every request of a stream until the stream ends (it raises then)."""
        # Twice as many as the peer may use: it may have reset one and opened the next before we noticed.
        if self._streams >= 2 * self._limits.request_streams_max:
            return
        decoder = FrameDecoder(self._limits.message_size_bytes_max + 1 + _SERVICE_BYTES_MAX)
        self._streams += 1
        try:
            while True:
                await self._read_and_answer(stream, decoder)
        finally:
            self._streams -= 1
            self._requests.release(stream)
            self._responses.release(stream)

    async def _read_and_answer(self, stream: MuxerStream, decoder: FrameDecoder) -> None:
        """This is a method of its own, so that an idle stream keeps neither its last request nor the response."""
        data = await stream.read()
        self._requests.hold(stream, decoder.pending_bytes + len(data))
        for request in decoder.feed(data):
            response = encode_frame(await self._answer(request))
            self._responses.hold(stream, len(response))
            await stream.write(response)
        self._responses.release(stream)
        self._requests.hold(stream, decoder.pending_bytes)

    async def _answer(self, request: bytes) -> bytes:
        if not self._allowance.take():
            return _REFUSED + ASKED_TOO_OFTEN.encode()
        name_end = 1 + request[0] if request else 0
        if not 1 < name_end <= len(request):
            raise PeerFaultError("sent a request without a service")
        service = request[1:name_end]
        if service == STREAMS_SERVICE:
            return _ANSWERED + bytes([self._limits.request_streams_max])
        handler = self._services.get(service.decode("ascii", "replace"))
        if handler is None:
            return _REFUSED + NO_SUCH_SERVICE.encode()
        try:
            with trio.fail_after(self._limits.request_handling_s_max):
                response = await handler(self._peer_name, request[name_end:])
        except PeerRequestRefusedError as refusal:
            return _REFUSED + str(refusal).encode()[:_REASON_BYTES_MAX]
        except trio.TooSlowError:
            return _REFUSED + TOOK_TOO_LONG.encode()
        assert len(response) <= self._limits.message_size_bytes_max, f"an answer of {len(response)} bytes is too large"
        return _ANSWERED + response
