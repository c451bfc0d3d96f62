import socket
from unittest.mock import Mock

import pytest
import trio

from node.ledger.network import link
from node.ledger.network.peers import NetworkLimits, Peer
from node.ledger.network.tcp import AddressInUseError, ConnectError, TcpStream, listeners
from node.ledger.network.transport import peer_id_of
from tests.support.libp2p_members import (
    SECP256K1_KEY,
    TOPIC,
    VOTE,
    Member,
    Puppet,
    connect_to,
    free_port,
    make_node,
    members,
    running,
    until,
)
from tests.support.patience import pause

pytestmark = pytest.mark.network


async def test_a_stranger_is_refused_and_the_node_goes_on() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    async with running(*nodes):
        with pytest.raises(ConnectError, match="refused by the peer"):
            async with Puppet(Member("mallory", free_port())).connected_to(everyone[0]):
                pass

        await until(lambda: ada.network.traffic.refused_strangers == 1)
        assert [status.name for status in ada.network.statuses()] == ["ben"]
        ben.network.send("ada", VOTE, b"still here")
        await until(lambda: ada.messages)


async def test_a_stranger_learns_from_its_status_that_it_was_refused() -> None:
    ada, mallory = members("ada", "mallory")
    node = make_node(ada, [ada])
    stranger = make_node(mallory, [ada, mallory])

    async with running(node, stranger, meshed=False):
        await until(lambda: stranger.status("ada").why == "refused by the peer")

        assert not stranger.hears("ada")


async def test_a_machine_that_cannot_write_to_its_disk_completes_no_connection() -> None:
    everyone = members("ada", "ben")
    attempts = []
    nodes = [make_node(member, everyone) for member in everyone]

    async def prove() -> None:
        attempts.append(None)
        raise OSError("the disk is gone")

    nodes[0].network._transport.before_connection = prove
    async with running(*nodes, meshed=False):
        await until(lambda: len(attempts) >= 2)

        assert [each.connected for each in nodes] == [[], []]


async def test_a_handshake_with_a_secp256k1_key_is_refused_and_members_still_connect() -> None:
    everyone = members("ada", "ben")
    ada = make_node(everyone[0], everyone)
    stranger = Puppet(Member("mallory", free_port()))
    async with running(ada, meshed=False):
        foreign_key = Mock(**{"serialize.return_value": SECP256K1_KEY})
        stranger.transport.host.get_private_key().get_public_key = lambda: foreign_key
        with pytest.raises(ConnectError, match="refused by the peer"):
            async with stranger.connected_to(everyone[0]):
                pass
        foreign_key.serialize.assert_called()

        async with Puppet(everyone[1]).connected_to(everyone[0]):
            await until(lambda: ada.connected == ["ben"])


async def test_another_key_at_a_peers_address_is_not_taken_for_the_peer() -> None:
    ada, ben = members("ada", "ben")
    impostor = make_node(Member("mallory", ben.port), [ada])
    node = make_node(ada, [ada, ben])

    async with running(node, impostor, meshed=False):
        await until(lambda: node.status("ben").why == "wrong identity")

        assert not node.hears("ben")
        assert node.connected == []


async def test_two_machines_with_one_key_take_each_others_connection_ever_more_seldom() -> None:
    ada, ben = members("ada", "ben")
    node = make_node(ben, [ada])
    twins = [make_node(Member("ada", port), [ben]) for port in (ada.port, free_port())]

    async with running(node, *twins, meshed=False):
        await trio.sleep(4)

    assert 2 <= len(node.connected) <= 14


async def test_a_member_that_is_removed_is_disconnected_and_stays_out() -> None:
    everyone = members("ada", "ben", "cleo")
    ada, ben, cleo = nodes = [make_node(member, everyone) for member in everyone]
    async with running(*nodes):
        ada.network.set_peers([everyone[2].peer])

        await until(lambda: not ben.hears("ada"))
        await until(lambda: ben.status("ada").why == "refused by the peer")

        assert [status.name for status in ada.network.statuses()] == ["cleo"]
        assert ada.hears("cleo")
        assert cleo.hears("ada")


async def test_a_member_that_is_removed_still_hears_the_last_votes() -> None:
    """Without them it would never commit the block that removes it, and wait for its outcome for ever."""
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    async with running(*nodes):
        ada.network.set_peers([])
        ada.network.broadcast(VOTE, b"last")

        await until(lambda: ben.messages == [("ada", b"last")])
        await until(lambda: not ben.hears("ada"))


async def test_a_member_that_is_admitted_is_connected() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    ada.network.set_peers([])
    async with running(*nodes, meshed=False):
        await until(lambda: ben.status("ada").why == "refused by the peer")

        ada.network.set_peers([everyone[1].peer])

        await until(lambda: ben.hears("ada") and ada.hears("ben"))


async def test_a_member_with_a_new_key_is_another_peer() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    async with running(*nodes):
        ada.network.set_peers([Peer("ben", everyone[0].peer.node_key[::-1], everyone[1].peer.addresses)])

        await until(lambda: not ben.hears("ada"))
        await until(lambda: ada.status("ben").why == "wrong identity")


async def test_a_member_with_another_address_stays_connected_and_is_found_there_later() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    ben.network.set_peers([Peer("ada", everyone[0].peer.node_key, ())])
    moved = Member("ben", free_port())
    async with running(ada, meshed=False):
        async with running(*nodes[1:]):
            ada.network.set_peers([moved.peer])
            await trio.sleep(1.5)  # Longer than a node waits before it disconnects a removed member.
            assert ada.connected == ["ben"]
            assert ada.hears("ben")

        there = make_node(moved, [])
        there.network.set_peers([Peer("ada", everyone[0].peer.node_key, ())])
        async with running(there):
            await until(lambda: ada.hears("ben"))


async def test_a_peer_is_found_though_the_first_dns_server_is_silent_and_its_name_leads_elsewhere_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    everyone = members("ada", "ben", "cleo")
    elsewhere = everyone[2]
    there = everyone[1]
    real = socket.getaddrinfo

    def slow(host: str, *more: int) -> list[tuple[int, int, int, str, tuple[str, int]]]:
        if host != "ben.example":
            return real(host, *more)  # type: ignore[return-value,arg-type]
        pause(1)
        return [(socket.AF_INET, 1, 6, "", ("127.0.0.1", member.port)) for member in (elsewhere, there)]

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    limits = NetworkLimits(connect_s_max=0.5)
    ada = make_node(everyone[0], [], limits)
    ada.network.set_peers([Peer("ben", there.peer.node_key, ("/dns/ben.example/tcp/4101",))])
    ben = make_node(there, [])
    ben.network.set_peers([Peer("ada", everyone[0].peer.node_key, ())])

    async with running(ada, ben, make_node(elsewhere, []), meshed=False):
        await until(lambda: ada.hears("ben"))


async def test_a_member_without_an_address_is_waited_for() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone) for member in everyone]
    ada.network.set_peers([Peer("ben", everyone[1].peer.node_key, ())])

    async with running(*nodes):
        assert ada.hears("ben")
        assert ben.hears("ada")


async def test_a_taken_port_is_an_error_with_its_address_and_leaves_nothing_behind() -> None:
    everyone = members("ada", "ben")
    ada = make_node(everyone[0], everyone)
    second = make_node(everyone[0], everyone)
    async with running(ada, meshed=False):
        with pytest.raises(AddressInUseError) as caught:
            async with second.network.run():
                pass

    assert caught.value.address == everyone[0].address


async def test_the_node_tells_the_port_that_it_was_given() -> None:
    ada = make_node(Member("ada", 0), [])

    async with running(ada):
        [address] = ada.network.addresses
        tcp = await connect_to(address, 2)
        await tcp.close()

    assert address.startswith("/ip4/127.0.0.1/tcp/")
    assert address != "/ip4/127.0.0.1/tcp/0"


async def test_two_that_dial_each_other_at_once_keep_one_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "_SECOND_DIALLER_WAITS_S", 0)
    everyone = members("ada", "ben", "cleo", "dora")
    nodes = [make_node(member, everyone) for member in everyone]
    async with running(*nodes):
        await trio.sleep(0.5)

        assert all(status.connected for node in nodes for status in node.network.statuses())
        settled = [list(node.connected) for node in nodes]
        for node in nodes:
            node.network.broadcast(VOTE, b"vote")
            await node.network.publish(TOPIC, node.member.name.encode())
        await until(lambda: all(len(node.messages) == 3 and len(node.gossip) == 3 for node in nodes))
        assert [node.connected for node in nodes] == settled


async def test_a_member_may_come_and_go_as_often_as_it_likes() -> None:
    """The library keeps a slot for every connection that it ever accepted."""
    everyone = members("ada", "ben")
    ada = make_node(everyone[0], everyone, NetworkLimits(handshakes_max=4))
    async with running(ada, meshed=False):
        for _ in range(30):
            async with Puppet(everyone[1]).connected_to(everyone[0]):
                await until(lambda: ada.hears("ben"))
            await until(lambda: not ada.hears("ben"))

        assert ada.connected == ["ben"] * 30


async def test_strangers_that_say_nothing_make_room_for_those_who_do() -> None:
    everyone = members("ada", "ben")
    ada = make_node(everyone[0], everyone, NetworkLimits(handshakes_max=4, handshake_s_max=60))
    async with running(ada, meshed=False):
        silent = [await connect_to(everyone[0].address, 2) for _ in range(12)]
        for stream in silent[:8]:
            with trio.fail_after(5):
                while await stream.read():
                    pass

        async with Puppet(everyone[1]).connected_to(everyone[0]) as muxer:
            await until(lambda: ada.hears("ben"))
            assert muxer.is_established

        for stream in silent:
            await stream.close()


async def test_a_burst_of_silent_connections_leaves_only_as_many_as_may_shake_hands() -> None:
    everyone = members("ada", "ben")
    ada = make_node(everyone[0], everyone, NetworkLimits(handshakes_max=4, handshake_s_max=600))
    _, _, host, _, port, *_ = str(everyone[0].address).split("/")
    async with running(ada, meshed=False):
        # The node does not run between these calls, so it finds them all waiting.
        burst = [socket.create_connection((host, int(port))) for _ in range(40)]
        try:
            await until(lambda: ada.network.traffic.refused_strangers == 36)
        finally:
            for connection in burst:
                connection.close()


async def test_a_quiet_connection_stays() -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone, NetworkLimits(ping_interval_s=0.05)) for member in everyone]
    async with running(*nodes):
        await trio.sleep(0.6)

        assert ada.connected == ["ben"]
        assert ben.connected == ["ada"]
        assert ada.status("ben").latency_ms is not None


@pytest.mark.parametrize(("puppet_name", "kept"), [("abe", "the puppet's"), ("zoe", "ada's")])
async def test_of_two_that_dial_at_once_the_lower_names_connection_is_kept(puppet_name: str, kept: str) -> None:
    everyone = members("ada", puppet_name)
    ada = make_node(everyone[0], everyone)
    puppet = Puppet(everyone[1])
    async with listeners([everyone[1].address]) as [listener], running(ada, meshed=False):
        accepted = TcpStream(await listener.accept(), is_initiator=False)
        dialled_by_ada = await puppet.transport.shake_hands(accepted, None, lambda _peer: True)
        async with puppet.transport.run():
            await puppet.transport.adopt(dialled_by_ada)
            await until(lambda: ada.hears(puppet_name))
            tcp = await connect_to(everyone[0].address, 2)
            dialled_by_puppet = await puppet.transport.shake_hands(
                tcp, peer_id_of(everyone[0].peer.node_key), lambda _peer: True
            )
            await puppet.transport.adopt(dialled_by_puppet)

            refused, stays = (
                (dialled_by_puppet, dialled_by_ada) if kept == "ada's" else (dialled_by_ada, dialled_by_puppet)
            )
            await until(lambda: refused.is_closed)
            await until(lambda: ada.hears(puppet_name))

            assert not stays.is_closed
            stays.abort("the test is over")


@pytest.mark.parametrize(
    "greeting",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xff" * 64,
        b"\x13/multistream/1.0.0\n\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
        b"\x13/multistream/1.0.0\n\x07/noise\n\xff\xff" + bytes(65_535),
        b"\x13/multistream/1.0.0\n\x03ls\n",
    ],
)
async def test_a_greeting_that_is_no_handshake_harms_nobody(greeting: bytes) -> None:
    everyone = members("ada", "ben")
    ada, ben = nodes = [make_node(member, everyone, NetworkLimits(handshake_s_max=0.5)) for member in everyone]
    async with running(*nodes):
        stream = await trio.open_tcp_stream("127.0.0.1", everyone[0].port)
        await stream.send_all(greeting)

        with trio.fail_after(3):
            async for _ in stream:
                pass
        ben.network.send("ada", VOTE, b"still here")
        await until(lambda: ada.messages)

        await until(lambda: ada.network.traffic.refused_strangers == 1)
        await stream.aclose()
