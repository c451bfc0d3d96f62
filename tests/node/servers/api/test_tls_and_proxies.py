"""A server with its own certificate, and one that answers only its load balancers."""

import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from cryptography.hazmat.primitives import serialization
from starlette.responses import PlainTextResponse

from caretrace.keys.certificates import CertificateError
from caretrace.keys.server_certificate import ServerCertificate
from node.servers.api.proxies import TrustedProxyMiddleware
from node.servers.api.server import listen_tcp, serve
from node.settings.config import ConfigError, parse_config, serves_users_over_tcp
from tests.support.tls_proxy import make_certificate


async def tells_client(scope: Any, receive: Any, send: Any) -> None:
    await PlainTextResponse(scope["client"][0])(scope, receive, send)


# --- Certificates -----------------------------------------------------------------------------------------------------


@asynccontextmanager
async def with_tls(app: Any, own: Path, connections_max: int = 8) -> AsyncIterator[int]:
    listener = listen_tcp("127.0.0.1", 0)
    certificate = ServerCertificate(own, own.with_suffix(".key"))
    port = listener.getsockname()[1]
    stop = trio.Event()
    async with trio.open_nursery() as nursery:
        await nursery.start(
            partial(serve, app, [listener], stop, connections_max=connections_max, certificate=certificate)
        )
        yield port
        stop.set()


async def ask(port: int, trusted: bytes) -> int:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=trusted.decode())
    async with httpx.AsyncClient(verify=context, trust_env=False, timeout=None) as client:  # noqa: S113
        answer = await client.get(f"https://127.0.0.1:{port}/", extensions={"sni_hostname": "north.example"})
    return answer.status_code


async def test_a_renewed_certificate_is_served_once_its_key_is_there_too(tmp_path: Path, caplog: Any) -> None:
    own = make_certificate(tmp_path, "north.example")
    (tmp_path / "new").mkdir()
    first = own.read_bytes()
    renewed = make_certificate(tmp_path / "new", "north.example")
    async with with_tls(tells_client, own) as port:
        renewed.replace(own)
        assert [await ask(port, first), await ask(port, first)] == [200, 200]
        assert caplog.text.count("the previous certificate stays in use") == 1

        renewed.with_suffix(".key").replace(own.with_suffix(".key"))

        assert await ask(port, own.read_bytes()) == 200


async def test_clients_without_a_handshake_lose_their_place_and_a_busy_server_says_so_by_tls(
    tmp_path: Path, caplog: Any
) -> None:
    own = make_certificate(tmp_path, "north.example")
    begun = trio.Event()
    may_end = trio.Event()

    async def slow(*request: Any) -> None:
        begun.set()
        await may_end.wait()
        await tells_client(*request)

    async with with_tls(slow, own, connections_max=1) as port, trio.open_nursery() as nursery:
        with socket.create_connection(("127.0.0.1", port)):
            nursery.start_soon(ask, port, own.read_bytes())
            await begun.wait()
            status = await ask(port, own.read_bytes())
            may_end.set()

    assert (status, "a connection broke" in caplog.text) == (429, False)


def test_files_that_cannot_be_used_are_named_with_their_fault(tmp_path: Path) -> None:
    own = make_certificate(tmp_path, "north.example")
    (tmp_path / "other").mkdir()
    key = own.with_suffix(".key")
    other = make_certificate(tmp_path / "other", "north.example").with_suffix(".key")
    binary, locked, both = (tmp_path / name for name in ("north.cer", "locked.key", "both.pem"))
    binary.write_bytes(ssl.PEM_cert_to_DER_cert(own.read_text()))
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"x")
    locked.write_bytes(serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(*form))
    both.write_bytes(b"Bag Attributes\r\n" + (key.read_bytes() + own.read_bytes()).replace(b"\n", b"\r\n"))

    for files, fault in (
        ((tmp_path / "none.pem", key), "none.pem cannot be read"),
        ((binary, key), "north.cer is not PEM; convert"),
        ((key, own), "front.key has no certificate"),
        ((own,), "front.pem has no private key"),
        ((own, locked), "locked.key is encrypted"),
        ((own, other), "is not the key of the first certificate"),
        ((own, key, key), "front.key holds no certificate"),
    ):
        with pytest.raises(CertificateError, match=fault):
            ServerCertificate(*files)
    assert ServerCertificate(both, None, binary).context().verify_mode == ssl.CERT_REQUIRED


# --- Load balancers ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("peer", "forwarded", "path", "told"),
    [
        ("10.0.0.3", ["192.0.2.7"], "/", "192.0.2.7"),
        ("10.0.0.3", ["198.51.100.1, 192.0.2.7:50123", "10.0.0.4"], "/", "192.0.2.7"),
        ("::ffff:10.0.0.3", ["[2001:db8::7]:443"], "/", "2001:db8::7"),
        ("fd00::1", ["2001:db8::7"], "/", "2001:db8::7"),
        ("10.0.0.3", ["192.0.2.7, unknown"], "/", "10.0.0.3"),
        ("10.0.0.3", [], "/", "10.0.0.3"),
        ("10.0.1.3", ["10.0.0.3"], "/", "http.not_proxy"),
        ("10.0.1.3", ["192.0.2.7"], "/readyz", "10.0.1.3"),
    ],
)
async def test_only_a_proxy_gets_answers_and_says_who_is_asking(
    peer: str, forwarded: list[str], path: str, told: str
) -> None:
    transport = httpx.ASGITransport(TrustedProxyMiddleware(tells_client, ["10.0.0.1/28", " fd00::1"]), client=(peer, 1))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        answer = await client.get(path, headers=[("x-forwarded-for", each) for each in forwarded])

    assert (answer.text if answer.is_success else answer.json()["code"]) == told


@pytest.mark.parametrize(
    ("variables", "field"),
    [
        ({"PROXIES": "10.0.0.2, 10.0.1.0/24"}, ""),
        ({"CERTIFICATE": "tls/north.pem"}, ""),
        ({}, "http_url"),
        ({"PROXIES": "balancer.north.example"}, "http_proxies"),
        ({"PROXIES": "10.0.0.2", "URL": "http://north.example"}, "http_proxies"),
        ({"CERTIFICATE": "north.pem", "URL": ""}, "http_certificate"),
        ({"CERTIFICATE": "north.pem", "TCP": "off"}, "http_url"),
        ({"PROXIES": "10.0.0.2", "KEY": "north.key"}, "http_key"),
    ],
)
def test_people_are_served_beyond_loopback_only_with_a_certificate_or_named_proxies(
    variables: dict[str, str], field: str
) -> None:
    stated = {"TCP": "10.1.2.3:8101", "URL": "https://north.example"} | variables
    given = b'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/1"]', {f"CARETRACE_HTTP_{k}": v for k, v in stated.items()}

    if field:
        with pytest.raises(ConfigError, match=f": {field}: "):
            parse_config(*given)
    else:
        assert serves_users_over_tcp(parse_config(*given))
