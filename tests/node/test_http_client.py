"""Requests to a hospital's servers share connections, survive a broken one, and keep their limits."""

import logging
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import version

import pytest

from node import http_client
from tests.support.patience import PATIENCE_S

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
HANG_UP = None
SILENCE = b""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.server.seen.append((self.client_address, self.headers))
        response = self.server.responses.pop(0) if self.server.responses else OK
        self.close_connection = response is HANG_UP
        with suppress(ConnectionError):
            self.wfile.write(response or b"")

    do_POST = do_CONNECT = do_GET  # noqa: N815


@pytest.fixture
def server() -> Iterator[ThreadingHTTPServer]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as made:
        made.seen = []
        made.responses = []
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        http_client._pools(None, "").clear()
        made.shutdown()


def fetch(server: ThreadingHTTPServer, method: str = "GET", scheme: str = "http", wait_s: float = PATIENCE_S) -> bytes:
    url = f"{scheme}://127.0.0.1:{server.server_port}/Patient?name=Sommer"
    with http_client.send(method, url, {}, None, None, wait_s) as response:
        return http_client.read_body(response, 10, PATIENCE_S)


def test_requests_share_one_connection_and_name_the_release(server: ThreadingHTTPServer) -> None:
    server.responses += [OK, CHUNKED, b"HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n"]

    assert [fetch(server) for _ in range(4)] == [b"ok", b"ok", b"", b"ok"]
    ((_, agent),) = {(client, headers["User-Agent"]) for client, headers in server.seen}
    assert agent == f"caretrace/{version('caretrace')}"


def test_only_an_idempotent_request_is_repeated_and_no_url_is_logged(
    server: ThreadingHTTPServer, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    server.responses += [HANG_UP, OK, *[HANG_UP] * 4]

    assert fetch(server) == b"ok"
    for method, requests in (("POST", 3), ("GET", 6)):
        with pytest.raises(ConnectionError) as raised:
            fetch(server, method)
        assert (len(server.seen), "Sommer" in f"{raised.value}{caplog.text}") == (requests, False)


def test_a_timeout_is_not_repeated(server: ThreadingHTTPServer) -> None:
    server.responses.append(SILENCE)

    with pytest.raises(TimeoutError):
        fetch(server, wait_s=0.05)


def test_the_rest_of_a_response_that_is_too_large_never_reaches_the_next_request(server: ThreadingHTTPServer) -> None:
    server.responses.append(b"HTTP/1.1 200 OK\r\nContent-Length: 999\r\n\r\n" + bytes(11))

    with pytest.raises(http_client.ResponseTooLargeError):
        fetch(server)

    assert (fetch(server), len({client for client, _ in server.seen})) == (b"ok", 2)


def test_only_https_goes_through_the_proxy_of_the_environment(
    server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, f"north:p%40ss@127.0.0.1:{server.server_port}")
    monkeypatch.setenv("no_proxy", "")
    server.responses += [OK, b"HTTP/1.1 403 Forbidden\r\n\r\n"]

    fetch(server)
    with pytest.raises(OSError, match="403"):
        fetch(server, scheme="https")

    logins = [headers["Proxy-Authorization"] for _, headers in server.seen]
    assert logins == [None, f"Basic {b64encode(b'north:p@ss').decode()}"]
