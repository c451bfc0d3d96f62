"""North and south accept no connections, so east or west relays between them. In virtual time."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from node.ledger.network import relay
from node.ledger.network.peers import KIB, MIB, NetworkLimits
from node.ledger.network.transport import STREAM_ENDS
from tests.support.libp2p_members import TOPIC, VOTE
from tests.support.virtual_sites import WORDS, Sites, virtual_sites, within

pytestmark = [pytest.mark.network, pytest.mark.slow]


def via(sites: Sites) -> str | None:
    """The member that both ends name as their relay; None while one has no connection."""
    there = sites.status("north", "south")
    back = sites.status("south", "north")
    return there.via if there.connected and back.connected and there.via == back.via else None


@asynccontextmanager
async def behind_firewalls(*open_members: str) -> AsyncIterator[Sites]:
    async with virtual_sites("north", "south", *open_members) as sites:
        sites.closed = {"north", "south"}
        for name in sites.members:
            sites.line_to[name].delay_s = 0.02
        await sites.start(*sites.members)
        await within(20, lambda: via(sites))
        yield sites


async def test_requests_votes_and_gossip_pass_and_the_status_names_the_relay(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        north = sites.nodes["north"]
        south = sites.nodes["south"]
        await sites.fetch("south", "north", MIB, timeout_s=10)
        north.network.send("south", VOTE, b"vote")
        await north.network.publish(TOPIC, b"head")
        await trio.sleep(70)

        assert (south.messages, south.gossip) == ([("north", b"vote")], [("north", b"head")])
        assert (south.status("north").via, south.status("north").why) == ("east", "no answer")
        assert south.connected.count("north") == 1
        assert (sites.nodes["east"].messages, south.status("east").via) == ([], "")


async def test_the_relay_sees_only_ciphertext(monkeypatch: pytest.MonkeyPatch, autojump_clock) -> None:
    copied = bytearray()
    send_all = relay._Circuit.send_all
    monkeypatch.setattr(relay._Circuit, "send_all", lambda own, data: (copied.extend(data), send_all(own, data))[1])
    async with behind_firewalls("east") as sites:
        await sites.fetch("south", "north", 100 * KIB, timeout_s=10)

    assert len(copied) > 200 * KIB
    assert WORDS not in copied


async def test_a_record_passes_a_relay_on_the_slowest_line(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        sites.line_to["south"].bits_per_s = 140_000
        await sites.fetch("south", "north", 512 * KIB, timeout_s=15)

        assert sites.nodes["south"].connected.count("north") == 1


async def test_the_window_grows_through_a_relay_too(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        began_s = trio.current_time()
        for _ in range(12):
            await sites.fetch("south", "north", MIB, timeout_s=15)

        assert 12 * 8 * MIB / (trio.current_time() - began_s) > 50e6


async def test_another_member_takes_over_when_the_relay_stops(autojump_clock) -> None:
    async with behind_firewalls("east", "west") as sites:
        await trio.sleep(5)
        first = via(sites)
        sites.stop(first)

        await within(3, lambda: via(sites) not in (None, first))
        await sites.fetch("south", "north", KIB, timeout_s=10)


async def test_the_only_relay_is_used_again_after_a_long_outage(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        sites.stop("east")
        await trio.sleep(120)
        assert not sites.status("south", "north").connected
        assert sites.status("south", "north").why == "no answer"

        await sites.start("east")
        await within(15, lambda: via(sites) == "east")


async def test_a_direct_connection_replaces_the_relayed_one_once_a_port_is_opened(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        await trio.sleep(100)
        sites.closed.remove("north")

        await within(35, lambda: via(sites) == "")
        await sites.fetch("south", "north", KIB, timeout_s=10)
        assert sites.status("south", "north").why == ""
        await within(1, lambda: not sites.nodes["east"].network._relaying._circuits)


async def test_a_member_that_restarts_is_not_relayed_while_it_connects(autojump_clock) -> None:
    async with virtual_sites("east", "north", "south") as sites:
        sites.closed = {"south"}
        await sites.start("east", "north")
        await trio.sleep(30)
        south = sites.make("south")
        dial = south.network._dialler.connect

        async def late_to_north(called: str, address: str) -> object:
            await trio.sleep(20 * (called == "north"))
            return await dial(called, address)

        south.network._dialler.connect = late_to_north
        await sites.start(south)
        await trio.sleep(30)

        assert (via(sites), south.connected) == ("", ["east", "north"])


async def test_a_relay_does_not_bring_in_a_member_that_the_other_end_does_not_know(autojump_clock) -> None:
    async with virtual_sites("east", "north", "south") as sites:
        sites.closed = {"north", "south"}
        await sites.start("east", "south", sites.make("north", knows=["east"]))
        await trio.sleep(30)

        assert sites.nodes["north"].connected == sites.nodes["south"].connected == ["east"]


async def test_a_member_that_was_dropped_does_not_come_back_through_a_relay(autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        sites.nodes["north"].network.drop("south", "misbehaved")
        await trio.sleep(9)

        assert sites.nodes["north"].connected.count("south") == 1
        await within(15, lambda: via(sites) == "east")


@pytest.mark.parametrize("wanted", [b"rome", b"north", b"127.0.0.1:22", b"\xff" * 32, b""])
async def test_a_relay_connects_to_nobody_but_another_member(wanted: bytes, autojump_clock) -> None:
    async with behind_firewalls("east") as sites:
        north = sites.nodes["north"].network
        stream = await north._transport.open(north._links["east"].direct, relay.TO_RELAY)
        await stream.write(wanted.ljust(relay.NAME_BYTES))

        with trio.fail_after(1), pytest.raises(STREAM_ENDS):
            await stream.read()
        assert via(sites) == "east"


async def test_a_relay_carries_a_limited_number_of_connections_for_each_member(autojump_clock) -> None:
    async with virtual_sites("east", "north", "south", "west") as sites:
        sites.closed = {"north", "south", "west"}
        await sites.start(sites.make("east", NetworkLimits(circuits_max=1)), "north", "south", "west")
        await trio.sleep(40)

        assert sum(bool(each.via) for node in sites.nodes.values() for each in node.network.statuses()) == 2


async def test_one_member_cannot_take_all_places_for_another(autojump_clock) -> None:
    async with virtual_sites("east", "north", "south", "west") as sites:
        sites.closed = {"north", "south"}
        await sites.start(sites.make("east"), sites.make("south", NetworkLimits(handshake_s_max=600)), "west")
        west = sites.nodes["west"].network
        await within(20, lambda: sites.nodes["east"].hears("south") and sites.nodes["west"].hears("east"))
        for _ in range(NetworkLimits().circuits_max):
            stream = await west._transport.open(west._links["east"].direct, relay.TO_RELAY)
            await stream.write(b"south".ljust(relay.NAME_BYTES))
        west._relaying._limits = NetworkLimits(circuits_max=0)

        await sites.start("north")

        await within(30, lambda: via(sites) == "east")
