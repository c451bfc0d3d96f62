"""The hospital's systems send ATNA messages over TLS. The gateway loses none in silence, also when it stops."""

import socket
import ssl
import struct
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from caretrace.keys.server_certificate import ServerCertificate
from node.hospital.access_log.entries import Gap
from node.servers.gateway import atna
from node.servers.gateway.atna import AtnaSpool, SyslogReceiver, split_syslog_messages
from node.servers.gateway.token_socket import TokenSocketClient
from node.settings.config import LogSourceSettings
from testnet.openid_provider import OpenIdProvider
from tests.support.api_server import services_of, until
from tests.support.ehr_events import MRN, TIME, dicom_message, openemr_message
from tests.support.live_node import LiveChain, MemberNode
from tests.support.patience import PATIENCE_S
from tests.support.sso_hospital import letting_logins_in
from tests.support.tls_proxy import make_certificate

EARLIER = "2025-01-01T09:15:00Z"


def framed(message: bytes) -> bytes:
    return b"%d %b" % (len(message), message)


def test_syslog_messages_are_cut_wherever_the_packets_end() -> None:
    messages = [dicom_message(), openemr_message(), b"<13>no audit", dicom_message()]
    stream = framed(messages[0]) + messages[1] + b"\n" + framed(messages[2]) + framed(messages[3])

    for at in range(len(stream)):
        first, rest = split_syslog_messages(stream[:at])
        second, rest = split_syslog_messages(rest + stream[at:])

        assert (first + second, rest) == (messages, b"")
    with pytest.raises(ValueError, match="larger"):
        split_syslog_messages(b"99999999 <85>")


@dataclass
class Port:
    """A gateway's port for ATNA. ``ended`` is set once the gateway has done all that it does after ``stop``."""

    address: tuple[str, int]
    own: Path
    stop: trio.Event
    ended: trio.Event

    async def connect(self, certificate: Path | None) -> trio.SSLStream:
        context = ssl.create_default_context(cafile=self.own)
        if certificate:
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        plain = await trio.open_tcp_stream(*self.address)
        return trio.SSLStream(plain, context, server_hostname="gateway.example", https_compatible=True)

    async def __call__(self, data: bytes, certificate: Path | None) -> None:
        """Send bytes, and close without ending TLS."""
        async with await self.connect(certificate) as stream:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(data)


@asynccontextmanager
async def listening(folder: Path, spool: AtnaSpool, clients: list[Path]) -> AsyncIterator[Port]:
    """Unless the test has stopped the gateway, it is killed at the end."""
    own = make_certificate(folder, "gateway.example")
    trusted = folder / "clients.pem"
    trusted.write_bytes(b"".join(path.read_bytes() for path in clients))
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = Port(listener.socket.getsockname(), own, trio.Event(), trio.Event())
    certificate = ServerCertificate(own, own.with_suffix(".key"), trusted)
    node = TokenSocketClient(folder / "gateway.sock")

    async def run() -> None:
        await SyslogReceiver(certificate, spool, node, lambda: time.time_ns() // 1_000_000).run(listener, port.stop)
        port.ended.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        yield port
        nursery.cancel_scope.cancel()


async def test_atna_messages_of_known_clients_are_stored_also_after_an_outage(
    nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    north = nodes["north"]
    folder = nodes["north"].folder
    for name in ("emr", "printer", "forged"):
        (folder / name).mkdir()
    emr, printer = (make_certificate(folder / name, f"{name}.example") for name in ("emr", "printer"))
    forged = make_certificate(folder / "forged", "emr.example")
    mrns = [f"{MRN}|{n}" for n in range(6)]
    services = services_of(north, chain, log_sources={"emr": LogSourceSettings(client="EMR.example", system=MRN)})
    monkeypatch.setattr(atna, "RETRY_S", 0.01)

    with closing(AtnaSpool(folder / "atna.db")) as spool:
        async with listening(folder, spool, [emr, printer]) as send:
            for number, certificate in enumerate((None, forged, printer, emr)):
                await send(openemr_message(str(number), EARLIER), certificate)
            await until(lambda: len(spool.clients()) == 2)
    with closing(AtnaSpool(folder / "atna.db")) as spool:
        async with letting_logins_in(services, provider, folder), listening(folder, spool, [emr]) as send:
            await send(framed(b"<13>no audit") + framed(openemr_message("4", EARLIER)), emr)
            await until(lambda: len(north.access_log.entries_of(mrns).lines) > 1 and len(spool.clients()) == 1)
        waiting = spool.clients()
        spool.add("printer.example", [openemr_message("5", EARLIER)])
        assert [b"AuditMessage" in path.read_bytes() for path in sorted(folder.glob("atna.db*"))] == [False] * 3

    assert sorted(each.patient for each in north.access_log.entries_of(mrns).lines) == [f"{MRN}|3", f"{MRN}|4"]
    assert (waiting, [(each.name, each.refused) for each in north.access_log.sources()]) == (
        ["printer.example"],
        [("emr", 1)],
    )


async def test_a_message_in_a_code_page_that_nobody_states_loses_letters_but_not_its_access(
    nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider, emr: Path, spool: AtnaSpool
) -> None:
    north = nodes["north"]
    folder = north.folder
    services = services_of(north, chain, log_sources={"emr": LogSourceSettings(client="emr.example", system=MRN)})
    message = dicom_message("7").decode().replace("\ufeff", "").replace(TIME, EARLIER).encode("cp1252")

    async with letting_logins_in(services, provider, folder), listening(folder, spool, [emr]) as send:
        await send(framed(message), emr)
        await until(lambda: north.access_log.entries_of([f"{MRN}|7"]).lines)

    assert [each.line.name for each in north.access_log.entries_of([f"{MRN}|7"]).lines] == ["J%F6rg M%FCller"]


# --- Stopping, and gaps -----------------------------------------------------------------------------------------------


@pytest.fixture
def emr(tmp_path: Path) -> Path:
    (tmp_path / "emr").mkdir()
    return make_certificate(tmp_path / "emr", "emr.example")


@pytest.fixture
def spool(tmp_path: Path) -> Iterator[AtnaSpool]:
    with closing(AtnaSpool(tmp_path / "atna.db")) as made:
        yield made


def stored(spool: AtnaSpool) -> list[bytes]:
    return spool.oldest("emr.example")[1].messages


def gaps(spool: AtnaSpool) -> list[tuple[list[str], str]]:
    """Leave out the gap with which each new spool begins."""
    return [(each.names, each.gap.cause) for _, each in spool.gaps() if each.gap.from_ms]


async def connected(port: Port, spool: AtnaSpool, certificate: Path) -> trio.SSLStream:
    stream = await port.connect(certificate)
    await stream.send_all(framed(b"first"))
    await until(lambda: bool(spool.clients()))
    return stream


async def goodbye(stream: trio.SSLStream) -> None:
    """Wait until the gateway has closed its direction. Like rsyslog, look at the socket and not at TLS."""
    assert await stream.transport_stream.receive_some() == b""


async def test_a_gateway_that_stops_stores_what_waits_for_the_disk_and_what_comes_after_its_goodbye(
    tmp_path: Path, spool: AtnaSpool, emr: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("QUIET_S", "CLOSING_S"):
        monkeypatch.setattr(atna, name, PATIENCE_S)
    sent = [b"%d" % number for number in range(200)]
    disk_works = threading.Event()
    add = spool.add
    async with listening(tmp_path, spool, [emr]) as port, await connected(port, spool, emr) as stream:
        monkeypatch.setattr(spool, "add", lambda *given: disk_works.wait(PATIENCE_S) and add(*given))
        for each in sent[:100]:
            await stream.send_all(framed(each))
        port.stop.set()
        await goodbye(stream)
        await stream.send_all(b"".join(map(framed, sent[100:])))
        await stream.aclose()
        disk_works.set()
        await port.ended.wait()
    spool.mark_started(0)

    assert (stored(spool), gaps(spool)) == ([b"first", *sent], [([], "restart")])


async def test_the_first_write_of_a_quiet_sender_after_the_stop_fails_so_that_it_can_repeat_it(
    tmp_path: Path, spool: AtnaSpool, emr: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(atna, "QUIET_S", 0.01)
    async with listening(tmp_path, spool, [emr]) as port, await connected(port, spool, emr) as stream:
        port.stop.set()
        await port.ended.wait()
        with pytest.raises(trio.BrokenResourceError):
            await stream.send_all(framed(b"late"))

    assert gaps(spool) == []


async def test_a_sender_that_goes_on_or_sends_too_much_at_once_gets_a_gap_of_its_own(
    tmp_path: Path, spool: AtnaSpool, emr: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(atna, "QUIET_S", PATIENCE_S)
    monkeypatch.setattr(atna, "CLOSING_S", -1)
    async with listening(tmp_path, spool, [emr]) as port, await connected(port, spool, emr) as stream:
        await port(b"99999999 <85>", emr)
        await until(lambda: bool(gaps(spool)))
        port.stop.set()
        await goodbye(stream)
        await stream.send_all(framed(b"last"))
        await port.ended.wait()

    assert gaps(spool) == [(["emr.example"], "too-large"), (["emr.example"], "cut")]


async def test_a_connection_that_breaks_is_a_gap_from_its_last_bytes(
    tmp_path: Path, spool: AtnaSpool, emr: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: 1_000_000_000)
    async with listening(tmp_path, spool, [emr]) as port:
        plain = (await connected(port, spool, emr)).transport_stream
        monkeypatch.setattr(time, "time_ns", lambda: 9_000_000_000)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await plain.aclose()
        port.stop.set()
        await port.ended.wait()

    assert stored(spool) == [b"first"]
    assert [(each.names, each.gap) for _, each in spool.gaps()[1:]] == [(["emr.example"], Gap(1000, 9000, "cut"))]


@pytest.mark.parametrize("gets_room", [True, False])
async def test_a_time_without_room_is_a_gap_and_a_stop_during_it_is_no_clean_one(
    tmp_path: Path, spool: AtnaSpool, emr: Path, monkeypatch: pytest.MonkeyPatch, caplog: Any, gets_room: bool
) -> None:
    async with listening(tmp_path, spool, [emr]) as port:
        async with await connected(port, spool, emr) as stream:
            monkeypatch.setattr(atna, "WAITING_BYTES_MAX", 0)
            await stream.send_all(framed(b"second"))
            await until(lambda: "cannot be stored" in caplog.text)
        monkeypatch.setattr(atna, "WAITING_BYTES_MAX", 1 << 20 if gets_room else 0)
        port.stop.set()
        await port.ended.wait()
    spool.mark_started(0)

    assert stored(spool) == [b"first", b"second"][: 1 + gets_room]
    assert gaps(spool) == [(["emr.example"], "full"), ([], "restart" if gets_room else "crash")]


async def test_the_node_notes_a_gap_once_for_each_sender_and_for_no_other_source(
    nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider, spool: AtnaSpool, emr: Path
) -> None:
    north = nodes["north"]
    sources = {name: LogSourceSettings(client=f"{name}.example") for name in ("emr", "pacs")}
    services = services_of(north, chain, log_sources=sources | {"table": LogSourceSettings()})
    spool.mark_listening(1000, "restart")
    for _ in range(2):
        spool.add_gap("pacs.example", Gap(5, 7, "full"))

    async with letting_logins_in(services, provider, north.folder), listening(north.folder, spool, [emr]):
        await until(lambda: len(north.access_log.sources()) == 2 and not spool.gaps())

    noted = {each.name: [(gap.from_ms, gap.cause) for gap in each.gaps] for each in north.access_log.sources()}
    assert noted == {"emr": [(1000, "restart")], "pacs": [(1000, "restart"), (5, "full")]}


async def test_a_lost_spool_is_a_gap_from_the_last_delivery_of_each_sender_that_has_delivered(
    nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider, spool: AtnaSpool, emr: Path
) -> None:
    north = nodes["north"]
    sources = {name: LogSourceSettings(client=f"{name}.example") for name in ("emr", "pacs")}
    services = services_of(north, chain, log_sources=sources)
    with north.access_log._files.people as file:
        file.execute("INSERT INTO sources (name, delivered_ms) VALUES ('emr', 1000)")

    async with letting_logins_in(services, provider, north.folder), listening(north.folder, spool, [emr]):
        await until(lambda: any(each.gaps for each in north.access_log.sources()))

    noted = {each.name: [(gap.from_ms, gap.cause) for gap in each.gaps] for each in north.access_log.sources()}
    assert noted == {"emr": [(1000, "crash")]}
