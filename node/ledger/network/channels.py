"""Sends and reads the messages of one peer.

A channel is a long-lived one-way stream for one subject and one peer.
"""

from collections import deque
from dataclasses import dataclass

import trio

from node.ledger.network.frames import FrameDecoder, encode_frame
from node.ledger.network.peers import (
    MessageHandler,
    NetworkLimits,
    TokenBucket,
)
from node.ledger.network.yamux import MuxerStream

# The largest write. A larger one would delay the messages of other channels.
_BATCH_BYTES = 64 * 1024
# After this many messages, the reader lets other tasks run before it continues.
_MESSAGES_PER_TURN = 256


@dataclass(kw_only=True)
class TrafficCounters:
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
class MessageChannel:
    """The messages about one subject; each node has the same channels."""

    name: str
    handler: MessageHandler
    drop_oldest: bool
    """If a peer's queue is full: drop the oldest message (it is stale), or refuse the new one (it can be resent)."""

    @property
    def protocol(self) -> str:
        """The libp2p protocol of its streams."""
        return f"/caretrace/{self.name}/1"


class OutboundChannel:
    """The outgoing messages of one channel to one peer.

    ``send`` never blocks. While the stream accepts them, messages go straight into the connection. Otherwise they wait
    in a bounded queue for the one task that writes. Without a stream they are dropped: after a reconnect,
    ``on_connected`` tells the sender, which sends again what still matters.
    """

    def __init__(self, channel: MessageChannel, limits: NetworkLimits, traffic: TrafficCounters) -> None:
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


class InboundReader:
    """Reads the messages that one peer sends on any channel, at a bounded pace."""

    def __init__(self, peer_name: str, limits: NetworkLimits, traffic: TrafficCounters) -> None:
        self._peer_name = peer_name
        self._limits = limits
        self._traffic = traffic
        self._allowance = TokenBucket(limits.messages_per_s, limits.messages_per_s)
        self._streams: dict[str, MuxerStream] = {}

    async def read(self, channel: MessageChannel, stream: MuxerStream) -> None:
        """Pass every message of a stream to the channel's handler until the stream ends (it raises then).

        A peer has one stream for each channel, and a second one replaces the first. Otherwise a peer could open many
        streams and make this node keep a half-sent large message for each.

        Raises:
            PeerFaultError: a message is too large, or the handler found a fault.
        """
        former = self._streams.get(channel.name)
        if former is not None:
            former.reset_nowait()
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
