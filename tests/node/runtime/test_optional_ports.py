"""A node names what its machine lacks: an address, for which it waits, or a recent SQLite."""

import errno
from unittest.mock import patch

import httpx
import pytest
import trio
from starlette.responses import PlainTextResponse
from starlette.routing import Route, Router

from node.runtime import optional_ports, process
from node.servers.api.server import ListenError, listen_tcp
from node.settings.config import ConfigError
from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S


@pytest.mark.slow
async def test_http_is_served_once_the_machine_has_its_address(monkeypatch):
    address = ("127.0.0.1", free_port())
    ports = optional_ports.OptionalPorts()
    is_open = trio.Event()
    stop = trio.Event()

    def listen_after_the_warning(host, port):
        if not any(ports.conditions()):
            raise ListenError("Cannot assign requested address")
        is_open.set()
        return listen_tcp(host, port)

    monkeypatch.setattr(process, "listen_tcp", listen_after_the_warning)
    monkeypatch.setattr(optional_ports, "listen_tcp", listen_after_the_warning)
    monkeypatch.setattr(optional_ports, "RETRY_S", 0)
    assert process._listen_for_http(address) is None
    server = process._Server("http_tcp", Router([Route("/", PlainTextResponse("served"))]), address)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(process._serve, server, ports, stop)
        await is_open.wait()
        async with httpx.AsyncClient(trust_env=False, timeout=PATIENCE_S) as client:
            response = await client.get(f"http://127.0.0.1:{address[1]}/")
        stop.set()

    assert (response.text, [*ports.conditions()]) == ("served", [])


async def test_a_missing_certificate_is_a_fault_of_the_feed_until_it_can_be_loaded(autojump_clock):
    ports = optional_ports.OptionalPorts()

    def load_after_the_fault():
        if not (codes := [each.code for each in ports.conditions()]):
            raise ConfigError("config.invalid", "feed.pem cannot be read")
        return codes

    assert await ports.load_when_usable("source.mllp", load_after_the_fault) == ["feed_not_served"]


def test_an_open_port_is_a_fault_while_the_machine_lacks_its_address():
    ports = optional_ports.OptionalPorts()
    with listen_tcp("127.0.0.1", 0) as listener:
        ports.watch("source.mllp", listener)
        with patch("socket.socket.bind", side_effect=OSError(errno.EADDRNOTAVAIL, "")):
            (lost,) = ports.conditions()

        assert (lost.code, lost.text.endswith("no longer has the address 127.0.0.1")) == ("feed_not_served", True)
        assert [*ports.conditions()] == []


def test_a_node_does_not_start_with_the_sqlite_of_rhel_9(tmp_path):
    with patch("sqlite3.sqlite_version_info", (3, 34, 1)), pytest.raises(process.StartError, match=r"needs 3\.35"):
        process.run(tmp_path, {})
