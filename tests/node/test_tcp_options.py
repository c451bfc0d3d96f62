"""Each side of a connection keeps it alive, and keeps the other side's packets small enough for a VPN."""

import socket

import pytest

from node.ledger.network import tcp
from node.servers.api.server import listen_tcp
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.network


def segment_bytes(connection):
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)


def test_a_connection_of_the_feed_or_the_gateway_gets_keepalives_after_30_seconds():
    with (
        listen_tcp("127.0.0.1", 0) as listener,
        socket.create_connection(listener.getsockname()) as sender,
        listener.accept()[0] as accepted,
    ):
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
        assert segment_bytes(sender) <= 1200


async def test_an_older_peer_sends_small_segments_whoever_has_dialled():
    async with tcp.listeners(["/ip4/127.0.0.1/tcp/0"]) as (own,):
        with socket.create_connection(own.socket.getsockname()) as dialling:
            assert segment_bytes(dialling) <= 1200

    with socket.create_server(("127.0.0.1", 0)) as older:
        stream = await tcp.connect(tcp.SocketAddress(socket.AF_INET, older.getsockname()), PATIENCE_S)
        with older.accept()[0] as dialled:
            assert segment_bytes(dialled) <= 1200
        await stream.close()
