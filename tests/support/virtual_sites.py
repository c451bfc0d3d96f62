"""Members' real networks without sockets, so that they run in virtual time: each has a line, and perhaps a firewall."""

from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

import trio
from trio.testing import memory_stream_pair

from node.ledger.network.peers import NetworkLimits, PeerStatus
from node.ledger.network.tcp import ConnectError, TcpStream
from tests.support.delayed_link import Line, join
from tests.support.libp2p_members import Member, Node, make_node

BYTES = "bytes"
"""A service that answers with as many bytes as the request names."""
WORDS = b"potassium 6.9 mmol/l "


def content(size_bytes: int) -> bytes:
    return (WORDS * (size_bytes // len(WORDS) + 1))[:size_bytes]


async def _answer(_peer: str, payload: bytes) -> bytes:
    return content(int(payload))


class Sites:
    """The hospitals. A test starts and stops their nodes, and changes their lines and firewalls."""

    def __init__(self, names: Sequence[str], nursery: trio.Nursery) -> None:
        self.members = {name: Member(name, port) for port, name in enumerate(names, start=1)}
        self.nodes: dict[str, Node] = {}
        self.line_to: dict[str, Line] = defaultdict(Line)
        """The line that carries all that a member receives."""
        self.closed: set[str] = set()
        """The members whose firewall silently discards inbound connections."""
        self.nursery = nursery
        self.doors: dict[str, trio.MemorySendChannel[trio.abc.Stream]] = {}
        self._lives: dict[str, trio.CancelScope] = {}

    def make(self, name: str, limits: NetworkLimits | None = None, knows: Sequence[str] = ()) -> Node:
        """Make a node that has all members as peers, or those that it ``knows``."""
        peers = [self.members[each] for each in knows or self.members]
        node = self.nodes[name] = make_node(self.members[name], peers, limits or NetworkLimits())
        node.network.on_request(BYTES, _answer)
        node.network._dialler = _Dialler(self, name)
        return node

    async def start(self, *nodes: str | Node) -> None:
        for node in nodes:
            await self.nursery.start(self._run, self.make(node) if isinstance(node, str) else node)

    def stop(self, name: str) -> None:
        self._lives.pop(name).cancel()
        del self.doors[self.members[name].address]

    def status(self, name: str, peer: str) -> PeerStatus:
        return self.nodes[name].status(peer)

    async def fetch(self, name: str, peer: str, size_bytes: int, timeout_s: float) -> None:
        answer = await self.nodes[name].network.request(peer, BYTES, b"%d" % size_bytes, timeout_s)
        assert answer == content(size_bytes)

    async def _run(self, node: Node, task_status: trio.TaskStatus[None]) -> None:
        with trio.CancelScope() as self._lives[node.member.name]:
            async with node.network.run():
                task_status.started()
                await trio.sleep_forever()

    @asynccontextmanager
    async def listeners(self, addresses: Sequence[str]) -> AsyncIterator[list[SimpleNamespace]]:
        self.doors[addresses[0]], arrivals = trio.open_memory_channel(1000)
        yield [SimpleNamespace(accept=arrivals.receive)]


@dataclass
class _Dialler:
    sites: Sites
    name: str

    async def resolve(self, address: str) -> list[str]:
        return [name for name, member in self.sites.members.items() if member.address == address]

    async def connect(self, called: str, address: str) -> TcpStream:
        sites = self.sites
        if called in sites.closed:
            await trio.sleep(NetworkLimits().connect_s_max)
            raise ConnectError("no answer")
        if address not in sites.doors:
            raise ConnectError("connection refused")
        own, near = memory_stream_pair()
        far, theirs = memory_stream_pair()
        sites.nursery.start_soon(join, near, far, sites.line_to[called], sites.line_to[self.name])
        sites.doors[address].send_nowait(theirs)
        return TcpStream(own, is_initiator=True)


@asynccontextmanager
async def virtual_sites(*names: str) -> AsyncIterator[Sites]:
    async with trio.open_nursery() as nursery:
        sites = Sites(names, nursery)
        with (
            patch("node.ledger.network.host.listeners", sites.listeners),
            patch("node.ledger.network.host.address_of", str),
        ):
            yield sites
        nursery.cancel_scope.cancel()


async def within(seconds: float, condition) -> None:
    """Wait for a condition, which must hold after so many virtual seconds."""
    for _ in range(round(seconds * 10)):
        if condition():
            return
        await trio.sleep(0.1)
    assert condition(), f"not within {seconds} s"
