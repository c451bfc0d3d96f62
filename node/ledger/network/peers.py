"""The network as the rest of the node sees it: peers by member name, the ``PeerMessaging`` interface, and limits."""

import re
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

import trio

# --- Peers and their errors -------------------------------------------------------------------------------------------


_NAME = re.compile(r"[a-z0-9-]{1,32}")
_NODE_KEY_BYTES = 32
NO_SUCH_SERVICE = "no such service"
"""The refusal for a service that this release does not have; all releases use the same message."""
ASKED_TOO_OFTEN = "asked too often"
TOOK_TOO_LONG = "took too long"
BUSY_REFUSALS = (ASKED_TOO_OFTEN, TOOK_TOO_LONG)
"""The refusals that say nothing about what the peer has."""


@dataclass(frozen=True)
class Peer:
    """Another member's node: its name, key and addresses."""

    name: str
    """The member's name, ``[a-z0-9-]{1,32}``."""
    node_key: bytes
    """Its raw Ed25519 public key, 32 bytes; nobody else is accepted under this name."""
    addresses: tuple[str, ...]
    """Multiaddrs of TCP ports, such as ``/ip4/10.0.0.2/tcp/4001``; if empty, we wait for it to connect."""

    def __post_init__(self) -> None:
        assert _NAME.fullmatch(self.name), f"not the name of a member: {self.name!r}"
        assert len(self.node_key) == _NODE_KEY_BYTES, "a node key has 32 bytes"


@dataclass(frozen=True, kw_only=True)
class PeerStatus:
    """The status of one peer, as operators see it."""

    name: str
    connected: bool
    latency_ms: float | None = None
    """Round trip of the last ping, or None while there is none."""
    why: str = ""
    """Why there is no direct connection, in words such as "connection refused"; empty while there is one."""
    silent_s: float | None = None
    """Seconds without a connection; None while connected, and before the first attempt."""
    host: str = ""
    """The IP address at the other end of the connection; empty without a direct one."""
    via: str = ""
    """The member that relays the connection; empty if it is direct."""
    is_answering: bool = False
    """Whether a response of the peer has arrived in part."""
    breaks: int = 0
    """How many connections in a row have broken before the present one; 0 once that has proved stable."""


class PeerFaultError(Exception):
    """A peer sent something that no honest peer sends; it is disconnected and refused for a while.

    Handlers of messages, requests and gossip raise it. Its text is the reason in the log and in the status.
    """

    code = "network.peer_fault"


class PeerRequestError(Exception):
    """A peer did not answer a request; ask another one."""

    code = "network.request"


class PeerUnreachableError(PeerRequestError):
    """There is no connection to the peer, or it ended before the response arrived."""

    code = "network.peer_unreachable"


class PeerRequestRefusedError(PeerRequestError):
    """The peer refused the request: it lacks the service or the content, or was asked too often.

    A handler of requests raises it to refuse. The asking peer receives its text, so it must contain nothing secret.
    """

    code = "network.request_refused"


class RequestTimeoutError(PeerRequestError):
    """The peer did not answer in time."""

    code = "network.request_timeout"


# --- The interface ----------------------------------------------------------------------------------------------------


MessageHandler = Callable[[str, bytes], None]
RequestHandler = Callable[[str, bytes], Awaitable[bytes]]


class PeerMessaging(Protocol):
    """Messages, requests and gossip between the members' nodes, by member name.

    ``node.ledger.network.host.PeerNetwork`` implements it over libp2p, and documents each method.

    Messages of one channel arrive in order, each once, as long as the connection lasts. When it ends, messages in
    transit may be lost; ``on_connected`` reports the next connection. There is no order between channels or between
    connections. Each gossip message is delivered at most once while a node runs.
    """

    def on_message(self, channel: str, handler: MessageHandler, *, drop_oldest: bool = False) -> None:
        """Call the handler for each message of a channel."""

    def on_request(self, service: str, handler: RequestHandler) -> None:
        """Answer requests of a service."""

    def on_gossip(self, topic: str, handler: MessageHandler) -> None:
        """Call the handler once for each message that another member published."""

    def on_connected(self, handler: Callable[[str], None]) -> None:
        """Call the handler whenever a peer is connected."""

    def run(self) -> AbstractAsyncContextManager[None]:
        """Keep the network running while the context lasts."""

    def send(self, peer: str, channel: str, message: bytes) -> bool:
        """Send without waiting; False if the message was dropped."""

    def broadcast(self, channel: str, message: bytes, but: Container[str] = ()) -> None:
        """Send a message to every peer, except those in ``but``."""

    async def request(self, peer: str, service: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request; raises PeerRequestError without a response. Arriving responses extend the timeout."""

    async def publish(self, topic: str, data: bytes) -> None:
        """Gossip a message to all members."""

    @property
    def sent_bytes(self) -> int:
        """How many bytes this node has sent since it started."""

    def statuses(self) -> tuple[PeerStatus, ...]:
        """Return the status of each peer, by name."""

    def drop(self, peer: str, reason: str) -> None:
        """Disconnect a peer that misbehaved, and refuse it for a while."""

    def set_peers(self, peers: Sequence[Peer]) -> None:
        """Change the members."""


# --- Limits -----------------------------------------------------------------------------------------------------------


KIB = 1024
MIB = 1024 * KIB


@dataclass(frozen=True, kw_only=True)
class NetworkLimits:
    """Limits on what a peer can make this node store or do, and on how fast it may ask for more.

    Rates are for each peer. The defaults suit blocks of up to 1 MiB between up to about thirty members.
    """

    message_size_bytes_max: int = 8 * MIB
    """One message of a channel, one request and one response."""
    queue_messages_max: int = 4096
    """Queued messages for one peer on one channel."""
    queue_bytes_max: int = 16 * MIB
    """Bytes of these queued messages. Above either limit, a channel refuses new messages or drops the oldest."""
    messages_per_s: int = 20_000
    """Messages read from one peer; if it sends more, this node stops reading and the peer has to wait."""

    request_streams_max: int = 32
    """Our simultaneous requests to one peer; a chart takes up to about 20. A peer may have twice as many with us."""
    request_bytes_max: int = 64 * MIB
    """One peer's unanswered requests together. The stream that exceeds this is reset."""
    response_bytes_max: int = 160 * MIB
    """The same for its unread responses. The largest disclosure fits on each of its streams."""
    requests_per_s: int = 1000
    """Requests answered for one peer; a burst may be twice as large, and further ones are refused."""
    request_handling_s_max: float = 30.0
    """How long a handler may take over one request before it is refused."""
    bytes_per_s_min: int = 16 * KIB
    """While a peer's responses arrive at this rate, the requests to it do not time out."""
    timeouts_max: int = 12
    """Even then, a request takes at most this many times its timeout: the peer may be slow on purpose."""

    gossip_size_bytes_max: int = 256 * KIB
    """One gossip message."""
    gossip_per_s: int = 1000
    """Gossip messages from one forwarder; a peer that sends more is dropped."""

    handshakes_max: int = 64
    """Inbound connections whose handshake is not finished; above this, the oldest is closed."""
    handshake_s_max: float = 5.0
    """Time for the handshake, from the TCP connection to an identified peer, in either direction."""
    lookup_s_max: float = 30.0
    """Time for a DNS lookup; the system tries the next DNS server after 5 s without a response."""
    connect_s_max: float = 4.0
    """Time for one TCP connection to one address."""

    ping_interval_s: float = 1.0
    """Time between two pings."""
    idle_pings_max: float = 32
    """With more peers than this, idle connections are pinged so rarely that it makes this many pings an interval."""
    silent_pings_max: int = 3
    """The connection is closed after this many intervals without any data."""
    redial_s_min: float = 0.1
    redial_s_max: float = 2.0
    """Pause between attempts to connect; it doubles from the first value to the second."""
    relay_s_min: float = 1.0
    relay_s_max: float = 8.0
    """Pause before other members are asked to relay; it doubles from the first value to the second."""
    direct_again_s_max: float = 30.0
    """Pause between attempts to connect directly while a member relays; it doubles up to this."""
    circuits_max: int = 16
    """Connections that this node relays from or to one peer."""
    bar_s_min: float = 10.0
    bar_s_max: float = 300.0
    """How long a peer is refused after misbehaviour; the time doubles with every repetition."""


class TokenBucket:
    """A rate limit with room for bursts (a token bucket), for one peer."""

    def __init__(self, per_s: float, burst: float) -> None:
        """Start with the whole burst available."""
        self._per_s = per_s
        self._burst = burst
        self._left = burst
        self._counted_at: float | None = None

    def _refill(self) -> None:
        now = trio.current_time()
        if self._counted_at is not None:
            self._left = min(self._burst, self._left + (now - self._counted_at) * self._per_s)
        self._counted_at = now

    def take(self, count: int = 1) -> bool:
        """Take tokens; return False if there are not enough."""
        self._refill()
        if self._left < count:
            return False
        self._left -= count
        return True

    async def spend(self, count: int) -> None:
        """Take tokens, and wait if the bucket is overdrawn."""
        self._refill()
        self._left -= count
        if self._left < 0:
            await trio.sleep(-self._left / self._per_s)
