"""Requests and pings on slow and long lines, and among many members, in virtual time."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from node.ledger.network.peers import KIB, MIB, NetworkLimits, PeerUnreachableError, RequestTimeoutError
from node.ledger.network.yamux import WINDOW_BYTES, WINDOW_BYTES_MAX
from tests.support.libp2p_members import VOTE
from tests.support.virtual_sites import Sites, virtual_sites, within

pytestmark = pytest.mark.network


async def never(_peer: str, _payload: bytes) -> bytes:
    await trio.sleep_forever()


@asynccontextmanager
async def pair(bits_per_s: float = 1e9, limits: NetworkLimits | None = None) -> AsyncIterator[Sites]:
    """North and south, with round trips of 80 ms. South receives at the given rate."""
    async with virtual_sites("north", "south") as sites:
        sites.line_to["north"].delay_s = sites.line_to["south"].delay_s = 0.04
        sites.line_to["south"].bits_per_s = bits_per_s
        north = sites.make("north", limits)
        north.network.on_request("never", never)
        await sites.start(north, sites.make("south", limits))
        await within(5, lambda: north.hears("south") and sites.nodes["south"].hears("north"))
        yield sites


def window_bytes(sites: Sites) -> int:
    return max(stream._window_bytes for stream in sites.nodes["south"].network._links["north"].direct.streams.values())


@pytest.mark.parametrize(("bits_per_s", "size_bytes"), [(1_000_000, 2 * MIB), (135_000, 512 * KIB)])
async def test_an_answer_arrives_although_the_line_needs_longer_than_the_timeout(
    bits_per_s: int, size_bytes: int, autojump_clock
) -> None:
    async with pair(bits_per_s) as sites:
        began_s = trio.current_time()
        await sites.fetch("south", "north", size_bytes, timeout_s=10)

        assert trio.current_time() - began_s > 15
        assert (sites.nodes["north"].connected, sites.nodes["south"].connected) == (["south"], ["north"])
        assert window_bytes(sites) == WINDOW_BYTES


async def test_requests_that_start_while_the_line_is_full_wait_for_their_turn(autojump_clock) -> None:
    """A new stream's first bytes wait behind the data of the others, for longer than the library allows."""
    async with pair(300_000) as sites:
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(sites.fetch, "south", "north", 300 * KIB, 15)
                await trio.sleep(0.5)

        assert [node.network.traffic.peers_dropped for node in sites.nodes.values()] == [0, 0]
        assert sites.nodes["south"].connected == ["north"]


async def test_a_peer_is_answering_only_while_a_part_of_an_answer_is_missing(autojump_clock) -> None:
    async with pair(1_000_000) as sites, trio.open_nursery() as nursery:
        nursery.start_soon(sites.nodes["south"].network.request, "north", "never", b"", 60)
        await trio.sleep(2)
        assert not sites.status("south", "north").is_answering

        async with trio.open_nursery() as fetching:
            fetching.start_soon(sites.fetch, "south", "north", MIB, 10)
            await trio.sleep(8)
            assert sites.status("south", "north").is_answering

        assert not sites.status("south", "north").is_answering
        nursery.cancel_scope.cancel()


async def test_a_large_request_has_time_to_be_sent(autojump_clock) -> None:
    async with pair(500_000) as sites:
        assert await sites.nodes["north"].network.request("south", "echo", bytes(512 * KIB), 2) == bytes(512 * KIB)


async def test_an_answer_that_trickles_fails_at_its_timeout(autojump_clock) -> None:
    async with pair(16_000) as sites:
        began_s = trio.current_time()
        with pytest.raises(RequestTimeoutError, match="no answer within 10 s"):
            await sites.fetch("south", "north", MIB, timeout_s=10)

        assert trio.current_time() - began_s == pytest.approx(10, abs=0.1)


async def test_an_answer_at_the_least_rate_still_ends_after_twelve_timeouts(autojump_clock) -> None:
    async with pair(300_000) as sites:
        with pytest.raises(
            RequestTimeoutError, match="no complete response within 36 s: the connection may be too slow"
        ):
            await sites.fetch("south", "north", 4 * MIB, timeout_s=3)


async def test_fast_answers_buy_an_unanswered_request_no_more_than_one_timeout_of_silence(autojump_clock) -> None:
    async with pair() as sites, trio.open_nursery() as nursery:
        nursery.start_soon(sites.fetch, "south", "north", 2 * MIB, 10)
        began_s = trio.current_time()
        with pytest.raises(RequestTimeoutError):
            await sites.nodes["south"].network.request("north", "never", b"", 10)

        assert 10 < trio.current_time() - began_s < 11


async def test_the_window_grows_so_that_a_long_line_carries_more_than_50_mbit(autojump_clock) -> None:
    async with pair() as sites:
        began_s = trio.current_time()
        for _ in range(12):
            await sites.fetch("south", "north", MIB, timeout_s=15)

        assert 12 * 8 * MIB / (trio.current_time() - began_s) > 50e6
        assert window_bytes(sites) == WINDOW_BYTES_MAX


AMONG_500 = NetworkLimits(idle_pings_max=32 / 499)
"""With one peer, a node then pings as rarely as with 499."""


async def test_an_idle_connection_is_pinged_far_more_rarely_in_a_large_network(autojump_clock) -> None:
    carried = []
    for limits in (None, AMONG_500):
        async with pair(limits=limits) as sites:
            await trio.sleep(5)
            before = sites.line_to["south"].carried_bytes
            await trio.sleep(100)
            carried.append(sites.line_to["south"].carried_bytes - before)
            assert sites.nodes["south"].connected == ["north"]

    assert 0 < 6 * carried[1] < carried[0]


@pytest.mark.parametrize(("use", "noticed_s"), [("none", 20), ("a vote", 5), ("a request", 5)])
async def test_a_cut_cable_is_noticed_in_a_large_network_and_quickly_if_it_is_used(
    use: str, noticed_s: int, autojump_clock
) -> None:
    async with pair(limits=AMONG_500) as sites:
        south = sites.nodes["south"]
        await trio.sleep(2)
        if use == "a request":
            sites.nursery.start_soon(ask_in_vain, sites)
            await trio.sleep(2)
        sites.line_to["south"].delay_s = sites.line_to["north"].delay_s = 1000
        if use == "a vote":
            south.network.send("north", VOTE, b"vote")

        await within(noticed_s, lambda: not south.hears("north"))
        assert south.status("north").why == "no answer to ping for 3 s"


async def test_a_link_counts_its_breaks_until_a_connection_lasts(autojump_clock) -> None:
    async with pair() as sites:
        south = sites.nodes["south"]
        for _ in range(3):
            sites.line_to["south"].delay_s = sites.line_to["north"].delay_s = 1000
            await within(20, lambda: not south.hears("north"))
            sites.line_to["south"].delay_s = sites.line_to["north"].delay_s = 0
            await within(60, lambda: south.hears("north"))

        assert south.status("north").breaks == 3
        await trio.sleep(300)
        assert south.status("north").breaks == 0


async def ask_in_vain(sites: Sites) -> None:
    with pytest.raises(PeerUnreachableError):
        await sites.nodes["south"].network.request("north", "never", b"", 60)


@pytest.mark.long
async def test_a_node_keeps_more_connections_than_the_300_that_the_library_would(autojump_clock) -> None:
    others = [f"m{number}" for number in range(310)]
    async with virtual_sites("north", *others) as sites:
        await sites.start("north")
        north = sites.nodes["north"]
        for name in others:
            await sites.start(sites.make(name, knows=["north"]))
            await trio.sleep(0.005)
        await within(10, lambda: len(north.connected) >= len(others))
        swarm = north.network._transport._swarm
        swarm.connection_config.grace_period = 0  # It counts by the wall clock.
        await swarm.connection_pruner.maybe_prune_connections()
        await trio.sleep(1)

        assert sorted(north.connected) == sorted(others)
        assert all(peer.connected for peer in north.network.statuses())
