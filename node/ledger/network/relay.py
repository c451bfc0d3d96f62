"""Connects two members that cannot reach each other, through a third that has a direct connection to both.

The relay only copies bytes between two streams. The two members do their usual handshake inside, so the relay can
neither read nor forge anything. It learns who talks to whom and how much, and it can delay or cut the connection
(docs/spec/relay.md).

A *circuit* is one relayed connection. ``CircuitRelay`` has its three roles: the caller (``dial``), the relay
(``forward``) and the wanted member (``accept``). ``PeerLink`` decides when to call.

* Each end takes part only after its own direct attempt has failed, so a mere restart is never relayed.
* A round asks up to three members, and the next round asks others. The pause before a round doubles from 1 s to 8 s.
* While a member relays, both ends keep trying the direct way, with pauses that grow to 30 s.

Example: a firewall separates north and south. North asks east, which has no connection to south and resets the stream.
It then asks west, which joins the two streams. When the firewall opens, a direct connection replaces the circuit.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256

import trio
from libp2p.peer.id import ID
from typing import override

from node.ledger.network.link import PeerLink
from node.ledger.network.peers import NetworkLimits
from node.ledger.network.tcp import ConnectError, TcpStream
from node.ledger.network.transport import STREAM_ENDS, Libp2pTransport, ProtocolRefusedError
from node.ledger.network.yamux import Muxer, MuxerStream

TO_RELAY = "/caretrace/relay/1"
"""The stream starts with the name of the wanted member, filled up with spaces."""
FROM_RELAY = "/caretrace/relayed/1"
NAME_BYTES = 32

_TRIED_AT_ONCE = 3
# Attack: one member takes all circuits for another, so that nobody else is relayed to it. The second is for a
# reconnect.
_CIRCUITS_OF_PAIR_MAX = 2
# Each is an ordinary outcome: the wanted member is offline, or somebody runs a release without relays.
_FAILURES = (ConnectError, ProtocolRefusedError, trio.TooSlowError, *STREAM_ENDS)


class _Circuit(trio.abc.Stream):
    """A stream of a connection, in the place of a socket."""

    def __init__(self, stream: MuxerStream) -> None:
        self._stream = stream
        stream.may_grow = True

    @override
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        with suppress(*STREAM_ENDS):
            return await self._stream.read(max_bytes)
        return b""

    @override
    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            await self._stream.write(bytes(data))
        except STREAM_ENDS as error:
            raise trio.BrokenResourceError from error

    @override
    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    @override
    async def aclose(self) -> None:
        self._stream.reset_nowait()


class CircuitRelay:
    """Both ends of a relayed connection, and the member in between."""

    def __init__(
        self,
        links: Mapping[str, PeerLink],
        links_by_id: Mapping[ID, PeerLink],
        transport: Libp2pTransport,
        limits: NetworkLimits,
    ) -> None:
        """Use the network's links, which change with the members."""
        self._links = links
        self._links_by_id = links_by_id
        self._transport = transport
        self._limits = limits
        # For each member, and for each pair of a dialling peer and the member that it wants.
        self._circuits: Counter[str | tuple[str, str]] = Counter()
        self._attempts: Counter[str] = Counter()

    async def dial(self, link: PeerLink) -> Muxer | None:
        """Ask the next few members to relay; None if they do not. Each pair has its own order, to spread the load."""
        wanted = link.peer.name
        pair = self._transport.peer_id.to_bytes() + link.peer.node_key
        relays = [name for name, other in self._links.items() if other.direct is not None]
        relays.sort(key=lambda name: sha256(pair + name.encode()).digest())
        for _ in relays[:_TRIED_AT_ONCE]:
            # Members take turns, so that a relay which keeps cutting the connection is left.
            self._attempts[wanted] += 1
            with suppress(*_FAILURES):
                tcp = await self._open(relays[self._attempts[wanted] % len(relays)], TO_RELAY)
                await tcp.write(wanted.encode().ljust(NAME_BYTES))
                return await self._transport.shake_hands(tcp, link.peer_id, self._needs_relay)
        return None

    async def accept(self, relay: PeerLink, stream: MuxerStream) -> None:
        """Take a connection that a member relays, and hold it until it ends. The handshake shows whose it is."""
        if stream.muxed_conn.via:
            return
        tcp = TcpStream(_Circuit(stream), is_initiator=False, via=relay.peer.name)
        with suppress(ConnectError):
            muxer = await self._transport.shake_hands(tcp, None, self._needs_relay)
            if link := self._links_by_id.get(muxer.peer_id):
                await link.hold(muxer)

    async def forward(self, caller: PeerLink, stream: MuxerStream) -> None:
        """Copy bytes between a peer and the member that it names, until one side ends. Only members are reached."""
        near = TcpStream(_Circuit(stream), is_initiator=False)
        with suppress(*_FAILURES):
            with trio.fail_after(self._limits.handshake_s_max):
                wanted = (await near.read(NAME_BYTES)).decode("ascii", "replace").rstrip()
            pair = caller.peer.name, wanted
            is_full = any(self._circuits[end] >= self._limits.circuits_max for end in pair)
            is_repeated = self._circuits[pair] >= _CIRCUITS_OF_PAIR_MAX
            if stream.muxed_conn.via or wanted == caller.peer.name or is_full or is_repeated:
                return
            ends = Counter[str | tuple[str, str]]([*pair, pair])
            self._circuits += ends
            try:
                far = await self._open(wanted, FROM_RELAY)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_copy, near, far)
                    nursery.start_soon(_copy, far, near)
            finally:
                self._circuits -= ends

    def _needs_relay(self, peer_id: ID) -> bool:
        link = self._links_by_id.get(peer_id)
        return link is not None and link.needs_relay

    async def _open(self, name: str, protocol: str) -> TcpStream:
        muxer = self._links[name].direct if name in self._links else None
        if muxer is None:
            raise ConnectError(f"no direct connection to {name}")
        return TcpStream(_Circuit(await self._transport.open(muxer, protocol)), is_initiator=True, via=name)


async def _copy(source: TcpStream, sink: TcpStream) -> None:
    try:
        with suppress(*STREAM_ENDS):
            while data := await source.read():
                await sink.write(data)
    finally:
        await source.close()
        await sink.close()
