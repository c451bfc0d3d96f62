"""South reaches north only through its hospital's HTTP proxy, which is a real tinyproxy."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from caretrace.keys.private_file import write_private
from node.ledger.network.dialler import Dialler
from node.ledger.network.peers import MIB, NetworkLimits
from node.ledger.network.tcp import ConnectError
from node.proxy import ConnectTunnel, Proxy, ProxyError
from tests.support.libp2p_members import SERVICE, Member, Node, free_port, make_node, members, running, until
from tests.support.tinyproxy import PASSWORD, USER, tinyproxy

pytestmark = pytest.mark.network


@asynccontextmanager
async def south_behind(proxy: Proxy, north: Member, address: str = "") -> AsyncIterator[Node]:
    (south,) = members("south")
    limits = NetworkLimits(silent_pings_max=60, handshake_s_max=60, connect_s_max=60, redial_s_max=0.1)
    near = make_node(south, [north], limits, proxy)
    far = make_node(north, [], limits)
    far.network.set_peers([replace(south.peer, addresses=())])
    near.network.set_peers([replace(north.peer, addresses=(address or north.address,))])
    async with running(far, near, meshed=False):
        yield near


def with_password(folder: Path, port: int, text: str) -> Proxy:
    write_private(folder / "password", text.encode(), replace=True)
    return Proxy("127.0.0.1", port, USER, folder / "password")


async def why_not(south: Node) -> str:
    await until(lambda: south.network.traffic.failed_dials)
    return south.status("north").why


@pytest.mark.parametrize("saved", [None, PASSWORD + "\n", f"\ufeff{PASSWORD}\r\n"], ids=["no login", "Unix", "Windows"])
async def test_a_request_passes_the_proxy_which_looks_the_name_up(tmp_path: Path, saved: str | None) -> None:
    (north,) = members("north")
    with tinyproxy(tmp_path, [north.port], has_login=saved is not None) as server:
        proxy = with_password(tmp_path, server.port, saved) if saved else Proxy("127.0.0.1", server.port)
        async with south_behind(proxy, north, f"/dns4/localhost/tcp/{north.port}") as south:
            await until(lambda: south.hears("north"))

            assert await south.network.request("north", SERVICE, bytes(MIB), 60) == bytes(MIB)
            assert f"CONNECT localhost:{north.port} HTTP/1.1" in server.log


async def test_a_wrong_password_is_named_and_not_repeated_and_a_corrected_one_needs_no_restart(tmp_path: Path) -> None:
    (north,) = members("north")
    with tinyproxy(tmp_path, [north.port]) as server:
        async with south_behind(with_password(tmp_path, server.port, "wrong-word"), north) as south:
            await until(lambda: south.network.traffic.failed_dials >= 3)

            assert south.status("north").why.startswith("the proxy rejects the login (status 40")
            assert server.log.count("CONNECT 127.0.0.1") == 1

            with_password(tmp_path, server.port, PASSWORD)
            await until(lambda: south.hears("north"))


async def test_a_wrong_password_is_sent_once_although_many_members_are_dialled_at_once(tmp_path: Path) -> None:
    (north,) = members("north")
    with tinyproxy(tmp_path, [north.port]) as server:
        dialler = Dialler(NetworkLimits(connect_s_max=60), with_password(tmp_path, server.port, "wrong-word"))
        (place,) = await dialler.resolve(north.address)

        async def dial() -> None:
            with pytest.raises(ConnectError, match="the proxy rejects the login"):
                await dialler.connect(place, north.address)

        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(dial)

        assert server.log.count("CONNECT 127.0.0.1") == 1


async def test_a_missing_login_is_named(tmp_path: Path) -> None:
    (north,) = members("north")
    with tinyproxy(tmp_path, [north.port]) as server:
        async with south_behind(Proxy("127.0.0.1", server.port), north) as south:
            assert "requires a login (status 407); check proxy_user" in await why_not(south)


async def test_a_port_that_the_proxy_forbids_is_named_and_not_reached_without_it(tmp_path: Path) -> None:
    (north,) = members("north")
    with tinyproxy(tmp_path, [free_port()], has_login=False) as server:
        async with south_behind(Proxy("127.0.0.1", server.port), north) as south:
            assert await why_not(south) == f"the proxy does not connect to 127.0.0.1:{north.port} (status 403)"


async def test_a_proxy_that_is_down_is_not_taken_for_the_member() -> None:
    async with south_behind(Proxy("127.0.0.1", free_port()), *members("north")) as south:
        assert await why_not(south) == "cannot reach the proxy: connection refused"


def test_a_password_file_that_others_can_read_or_that_is_missing_is_named(tmp_path: Path) -> None:
    proxy = with_password(tmp_path, 1, PASSWORD)
    proxy.password_file.chmod(0o644)
    with pytest.raises(ProxyError, match=r"proxy_password_file: .*chmod 600"):
        proxy.login()
    proxy.password_file.unlink()
    with pytest.raises(ProxyError, match=r"proxy_password_file: .*No such file"):
        proxy.login()


def answered(answer: bytes) -> bytes:
    """Feed an answer to a tunnel, and return what is left for the peer's handshake."""
    tunnel = ConnectTunnel("north.example", 443, "")
    read = 0
    while not tunnel.is_open:
        tunnel.feed(answer[read : read + 1])
        read += 1
    return answer[read:]


@pytest.mark.parametrize(
    "head", [b"HTTP/1.0 200 Connection established\r\nVia: x\r\n\r\n", b"HTTP/1.1 204\r\n\r\n", b"HTTP/1.1 200 OK\n\n"]
)
def test_any_success_opens_the_tunnel_and_no_byte_of_the_peer_is_taken(head: bytes) -> None:
    assert answered(head + b"\r\n\r\npeer") == b"\r\n\r\npeer"


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (b"", "closes the connection without an answer"),
        (b"HTTP/1.1 200 OK\r\n", "does not answer in HTTP"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "does not answer in HTTP"),
        pytest.param(b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 5000 + b"\r\n", "does not answer in HTTP", id="endless"),
        (b"HTTP/1.1 302 Found\r\n\r\n", r"north.example:443 \(status 302\)"),
    ],
)
def test_any_other_answer_is_refused_with_its_cause(answer: bytes, words: str) -> None:
    with pytest.raises(ProxyError, match=words):
        answered(answer)


def test_an_announced_address_cannot_add_lines_to_the_request() -> None:
    assert ConnectTunnel("::1", 443, "").request == b"CONNECT [::1]:443 HTTP/1.1\r\nHost: [::1]:443\r\n\r\n"
    with pytest.raises(ProxyError, match="not a host name"):
        ConnectTunnel("north.example\r\nX: y", 443, "")
