"""The link to one peer: keeps one connection to it, for its channels and requests (docs/spec/transport.md).

A link lasts as long as the peer is a member with the same node key, while connections come and go. A connection is a
``Muxer``: it is encrypted, its peer is identified, and it carries many streams. If another member relays it, ``via`` is
that member's name.

A connection has one of three origins: this link dials the peer, this link dials through a relay, or the peer dials. All
go to ``hold``, which makes the connection the current one, opens the channels, and cleans up when it ends. The link
counts as connected (*up*) only once all channels are open.

* Both sides dial, because a firewall may let only one of them through. So two connections can exist for a moment. Both
  sides choose by the same rule (``_make_current``); otherwise each could close the one that the other keeps.
* A relay is used only after both sides have failed to dial. The link keeps trying the direct way meanwhile.
* The pause between dials doubles after each failure, and also after a connection that ended at once.
* A peer that misbehaves is *dropped*: it is disconnected, and *barred* from connecting. By default that lasts 10 s, and
  doubles with each repetition up to 300 s.

Example: north and south dial each other at the same moment, and both succeed. Both keep the connection that north
opened, because "north" is the lower name. An hour later, south's machine restarts and dials again. If north still has
the dead connection, the new one replaces it.
"""

import logging
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

import trio
from libp2p.peer.id import ID

from node.ledger.network.channels import InboundReader, MessageChannel, OutboundChannel, TrafficCounters
from node.ledger.network.dialler import Dialler
from node.ledger.network.peers import (
    NetworkLimits,
    Peer,
    PeerStatus,
    PeerUnreachableError,
    RequestHandler,
)
from node.ledger.network.requests import REQUEST_PROTOCOL, PeerRequester, PeerResponder
from node.ledger.network.tcp import ConnectError
from node.ledger.network.transport import STREAM_ENDS, Libp2pTransport, ProtocolRefusedError, peer_id_of
from node.ledger.network.watchdog import PingWatchdog
from node.ledger.network.yamux import CLOSED_BY_PEER, Muxer, MuxerStream

logger = logging.getLogger("caretrace.network")


# Two connections within this time mean that both sides connected at once.
_SIMULTANEOUS_S = 2.0
# The peer with the lower name connects first, so that both rarely connect at once.
_SECOND_DIALLER_WAITS_S = 0.3
# After this time, a connection no longer counts as one of a series that keeps breaking.
_STABLE_S = 300.0
_REPLACED = "replaced by a newer connection"


@dataclass(frozen=True, kw_only=True)
class LinkContext:
    """What all links of a node share."""

    own_name: str
    transport: Libp2pTransport
    channels: Mapping[str, MessageChannel]
    services: Mapping[str, RequestHandler]
    limits: NetworkLimits
    traffic: TrafficCounters
    dialler: Dialler
    dial_relayed: Callable[[PeerLink], Awaitable[Muxer | None]]
    on_connected: Callable[[str], None]
    """The channels are open: messages sent from now on arrive, unless the connection ends."""
    join_gossip: Callable[[ID], Awaitable[bool]]
    leave_gossip: Callable[[ID], None]


class PeerLink:
    """One peer's connection, queues, requests and reputation.

    There is at most one connection. Either side may open it, and it is restored when it ends. If neither side reaches
    the other, a third member relays it until one does.
    """

    def __init__(self, peer: Peer, context: LinkContext) -> None:
        """Prepare a link; nothing is connected before ``keep_connected``."""
        self.peer = peer
        self.peer_id = peer_id_of(peer.node_key)
        self.inbound = InboundReader(peer.name, context.limits, context.traffic)
        self.requester = PeerRequester(context.limits, self._open_request_stream)
        self.responder = PeerResponder(peer.name, context.limits, context.services)
        self._context = context
        self._limits = context.limits
        self._outbound = {
            name: OutboundChannel(channel, context.limits, context.traffic)
            for name, channel in context.channels.items()
        }
        self._muxer: Muxer | None = None
        self._muxer_since_s = 0.0
        self._host = ""
        self._unconnected = trio.Event()
        self._unconnected.set()
        self._is_up = False
        self._watchdog: PingWatchdog | None = None
        self._down_since_s: float | None = None
        self._breaks = 0
        self._is_removed = False
        self._why = "not tried yet"
        # Why the last attempt to connect directly failed; empty if there was a direct connection since.
        self._dial_failure = ""
        self._redial_s = context.limits.redial_s_min
        self._relay_s = context.limits.relay_s_min
        self._bar_s = context.limits.bar_s_min
        self._barred_until_s = float("-inf")
        self._dialling = trio.CancelScope()

    def status(self) -> PeerStatus:
        """The peer's status as operators see it."""
        muxer = self._muxer
        if muxer is None or not self.is_connected:
            silent_s = None if self._down_since_s is None else trio.current_time() - self._down_since_s
            return PeerStatus(name=self.peer.name, connected=False, why=self.why, silent_s=silent_s)
        return PeerStatus(
            name=self.peer.name,
            connected=True,
            latency_ms=None if muxer.latency_s is None else muxer.latency_s * 1000,
            why=self._dial_failure if muxer.via else "",
            host=self._host,
            via=muxer.via,
            is_answering=self.requester.is_receiving,
            breaks=self._recent_breaks(),
        )

    def _recent_breaks(self) -> int:
        return self._breaks if trio.current_time() - self._muxer_since_s < _STABLE_S else 0

    @property
    def why(self) -> str:
        """Why there is no connection, in words; empty while there is one."""
        return self._muxer.close_reason if self._muxer is not None and self._muxer.is_closed else self._why

    @property
    def is_connected(self) -> bool:
        """Whether messages sent now arrive, unless the connection ends."""
        return self._is_up and self._muxer is not None and not self._muxer.is_closed

    @property
    def direct(self) -> Muxer | None:
        """The connection, if there is one and nobody relays it."""
        return self._muxer if self._muxer is not None and self.is_connected and not self._muxer.via else None

    @property
    def needs_relay(self) -> bool:
        """Whether this node has failed to reach the peer. Both sides must have, so a mere restart is never relayed."""
        return self.is_welcome and bool(self._dial_failure)

    @property
    def sent_bytes(self) -> int:
        """How many bytes were sent over the current connection. Relayed ones count at the link to the relay."""
        return self._muxer.sent_bytes if self._muxer is not None and not self._muxer.via else 0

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

    def check_silence(self, idle_intervals: int) -> None:
        """Let the watchdog check the connection. One with an open request is not idle."""
        if self._watchdog is not None:
            self._watchdog.check(1 if self.requester.is_waiting else idle_intervals)

    async def keep_connected(self) -> None:
        """Connect whenever there is no connection, until the peer is removed."""
        self._down_since_s = trio.current_time()
        with self._dialling:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_dialling)
                nursery.start_soon(self._fall_back_on_relay)

    async def _keep_dialling(self) -> None:
        while True:
            if self._muxer is not None and self._muxer.via:
                # The longer a relay was needed, the less likely is a direct connection.
                relayed_s = max(self._limits.redial_s_max, trio.current_time() - self._muxer_since_s)
                with trio.move_on_after(min(relayed_s, self._limits.direct_again_s_max)):
                    await self._unconnected.wait()
            else:
                await self._unconnected.wait()
                await trio.sleep(self._pause_s())
            if (self._muxer is not None and not self._muxer.via) or not self.is_welcome:
                continue
            try:
                muxer = await self._dial()
            except ConnectError as error:
                self._on_failed_dial(str(error))
            else:
                await self.hold(muxer)

    async def _fall_back_on_relay(self) -> None:
        while True:
            await self._unconnected.wait()
            await trio.sleep(self._relay_s + _SECOND_DIALLER_WAITS_S * (self._context.own_name > self.peer.name))
            if self._muxer is None and self.needs_relay:
                self._relay_s = min(2 * self._relay_s, self._limits.relay_s_max)
                if muxer := await self._context.dial_relayed(self):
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
                places = await self._context.dialler.resolve(address)
            except ConnectError as error:
                last_error = error
                continue
            for place in places:
                try:
                    tcp = await self._context.dialler.connect(place, address)
                    return await self._context.transport.shake_hands(
                        tcp, self.peer_id, lambda _peer_id: self.is_welcome
                    )
                except ConnectError as error:
                    last_error = error
        raise last_error

    def _on_failed_dial(self, why: str) -> None:
        self._context.traffic.failed_dials += 1
        self._redial_s = min(2 * self._redial_s, self._limits.redial_s_max)
        if self._muxer is None or self._muxer.via:
            self._dial_failure = why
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
            muxer.abort("it uses an incompatible version of the peer protocols")
        except* trio.TooSlowError:
            muxer.abort("no answer")
        except* STREAM_ENDS:
            muxer.abort("connection lost")
        finally:
            self._release(muxer)

    async def _make_current(self, muxer: Muxer) -> bool:
        """Choose between two connections to one peer, as the peer also does, so that one of them remains.

        The newest one remains, because a peer only connects when it has no connection. If both sides connected at once,
        the connection that the lower name opened remains. A direct connection always goes before a relayed one.
        """
        while self._muxer is not None:
            is_simultaneous = trio.current_time() - self._muxer_since_s < _SIMULTANEOUS_S
            if bool(muxer.via) != bool(self._muxer.via):
                if muxer.via:
                    return False
            elif is_simultaneous and muxer.is_initiator != self._muxer.is_initiator:
                lower_is_us = self._context.own_name < self.peer.name
                if muxer.is_initiator != lower_is_us:
                    return False
            self._muxer.abort(_REPLACED)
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
            self._watchdog = PingWatchdog(muxer, self._limits)
            nursery.start_soon(self._join_gossip, muxer)
            async with trio.open_nursery() as opening:
                for outbound in self._outbound.values():
                    opening.start_soon(self._open_channel, muxer, outbound)
            for outbound in self._outbound.values():
                nursery.start_soon(outbound.write_queued)
            self._on_up(muxer)

    def _on_up(self, muxer: Muxer) -> None:
        self._is_up = True
        self._down_since_s = None
        self._why = ""
        if muxer.via:
            logger.info("connected to %s through %s", self.peer.name, muxer.via)
        else:
            self._dial_failure = ""
            logger.info("connected to %s", self.peer.name)
        self._context.on_connected(self.peer.name)

    def _release(self, muxer: Muxer) -> None:
        muxer.abort("stopped")
        self._context.transport.forget(muxer)
        self._context.traffic.bytes_of_ended_connections += self.sent_bytes
        self._context.leave_gossip(self.peer_id)
        for outbound in self._outbound.values():
            outbound.detach()
        self.requester.forget_streams()
        if self._is_up:
            logger.info("lost %s: %s", self.peer.name, muxer.close_reason)
            self._down_since_s = trio.current_time()
            self._breaks = self._recent_breaks()
            if muxer.close_reason not in (_REPLACED, CLOSED_BY_PEER):
                self._breaks += 1
        # Two machines with the same key keep replacing each other's connection, so each time they wait longer.
        has_lasted = self._is_up and trio.current_time() - self._muxer_since_s > self._limits.redial_s_max
        self._redial_s = self._limits.redial_s_min if has_lasted else min(2 * self._redial_s, self._limits.redial_s_max)
        if has_lasted:
            self._relay_s = self._limits.relay_s_min
        self._why = muxer.close_reason
        self._is_up = False
        self._watchdog = None
        self._muxer = None
        self._unconnected.set()

    async def _cancel_when_closed(self, muxer: Muxer, scope: trio.CancelScope) -> None:
        await muxer.closed.wait()
        scope.cancel()

    async def _open_channel(self, muxer: Muxer, outbound: OutboundChannel) -> None:
        outbound.attach(await self._context.transport.open(muxer, outbound.channel.protocol))

    async def _join_gossip(self, muxer: Muxer) -> None:
        if not await self._context.join_gossip(self.peer_id):
            muxer.abort("it does not answer on the gossip stream")

    async def _open_request_stream(self) -> MuxerStream:
        if self._muxer is None or not self.is_connected:
            raise PeerUnreachableError(f"{self.peer.name} is not connected: {self.why}")
        # The request has its own deadline, which adapts to the bandwidth.
        return await self._context.transport.open(self._muxer, REQUEST_PROTOCOL, math.inf)
