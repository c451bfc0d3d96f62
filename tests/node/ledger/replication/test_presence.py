"""Nodes that ask each other how they are, over a network that only carries requests."""

from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import cast

import pytest
import trio

from node.ledger.clock import NodeClock
from node.ledger.network.peers import PeerMessaging, PeerStatus
from node.ledger.replication.peer_info import PeerVotingAndClockMonitor

Answer = Callable[[str, bytes], Awaitable[bytes]]


def clock_at(time_ms: int) -> NodeClock:
    validators = SimpleNamespace(names=frozenset({"north", "east", "south", "west"}), quorum=3)
    return NodeClock(SimpleNamespace(validators=validators), lambda: time_ms, int)


class Cable:
    """What one node sees of the network: everybody on the cable is connected."""

    def __init__(self, name: str, services: dict[str, dict[str, Answer]]) -> None:
        self.name = name
        self.services = services

    def statuses(self) -> list[PeerStatus]:
        return [
            PeerStatus(name=name, connected=True, latency_ms=None, why="")
            for name in self.services
            if name != self.name
        ]

    def on_request(self, service: str, answer: Answer) -> None:
        self.services.setdefault(self.name, {})[service] = answer

    def on_connected(self, _listener: Callable[[str], None]) -> None:
        pass

    async def request(self, peer: str, service: str, payload: bytes, _timeout_s: float) -> bytes:
        return await self.services[peer][service](self.name, payload)


@pytest.mark.parametrize(
    ("clocks_ms", "ahead_ms"), [((0, 0, 0), 600_000), ((-1000, 0, 900_000), 600_000), ((600_000, 0), 0)]
)
async def test_a_clock_is_compared_with_the_median_of_the_others(
    clocks_ms: tuple[int, ...], ahead_ms: int, autojump_clock: trio.abc.Clock
) -> None:
    services = {}

    clocks = {}

    def node(name: str, off_ms: int, *, votes: bool = True) -> PeerVotingAndClockMonitor:
        clocks[name] = clock = clock_at(1_800_000_000_000 + off_ms)
        return PeerVotingAndClockMonitor(
            lambda: votes, clock, cast(PeerMessaging, Cable(name, services)), lambda: frozenset(services)
        )

    others = [node(name, off_ms) for name, off_ms in zip(("east", "south", "west"), clocks_ms, strict=False)]
    north = node("north", 600_000, votes=False)
    assert clocks["north"].machine_ahead_ms == 0

    async with trio.open_nursery() as nursery:
        nursery.start_soon(north.run)
        nursery.start_soon(others[0].run)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()

    assert clocks["north"].machine_ahead_ms == ahead_ms
    assert north.non_voting == frozenset()
    assert others[0].non_voting == {"north"}


@pytest.mark.parametrize(("validators", "asked"), [({"north"}, 5), (set(), 1)])
async def test_a_peer_that_does_not_vote_is_asked_often_only_if_it_is_a_validator(
    validators: set[str], asked: int, autojump_clock: trio.abc.Clock
) -> None:
    services = {}
    questions = []
    PeerVotingAndClockMonitor(
        lambda: bool(questions.append("asked")), clock_at(0), cast(PeerMessaging, Cable("north", services)), frozenset
    )
    east = PeerVotingAndClockMonitor(
        lambda: True, clock_at(0), cast(PeerMessaging, Cable("east", services)), lambda: frozenset(validators)
    )

    with trio.move_on_after(9):
        await east.run()

    assert len(questions) == asked


@pytest.mark.parametrize(("peers", "asked"), [(32, 32), (33, 2)])
async def test_in_a_large_network_only_the_validators_are_asked(
    peers: int, asked: int, autojump_clock: trio.abc.Clock
) -> None:
    services = {}
    questions = []
    for number in range(peers):
        cable = cast(PeerMessaging, Cable(f"m{number}", services))
        PeerVotingAndClockMonitor(lambda: not questions.append("asked"), clock_at(0), cable, frozenset)
    east = PeerVotingAndClockMonitor(
        lambda: True, clock_at(0), cast(PeerMessaging, Cable("east", services)), lambda: frozenset({"m0", "m1"})
    )

    with trio.move_on_after(9):
        await east.run()

    assert len(questions) == asked


async def test_a_peer_that_has_lost_its_votes_is_told_from_one_that_waits_for_a_new_epoch(autojump_clock) -> None:
    services = {}
    PeerVotingAndClockMonitor(lambda: False, clock_at(0), Cable("restored", services), frozenset, lambda: True)
    PeerVotingAndClockMonitor(lambda: False, clock_at(0), Cable("waiting", services), frozenset, lambda: False)
    east = PeerVotingAndClockMonitor(lambda: True, clock_at(0), Cable("east", services), lambda: frozenset(services))

    with trio.move_on_after(1):
        await east.run()

    assert (east.non_voting, east.with_lost_votes) == ({"restored", "waiting"}, {"restored"})
