"""HTTP in virtual time: commands, the library and gateways reach the nodes' applications without sockets."""

import json
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from functools import partial
from http.client import HTTPMessage
from io import BytesIO
from socket import AF_UNIX
from typing import Any
from urllib.parse import unquote, urlsplit

import pytest
import trio
from urllib3 import HTTPResponse

from caretrace.client import many_reads
from caretrace.client.http import Connection, TcpConnection, UnixConnection
from node import http_client
from node.hospital.ehr.hl7.mllp import MllpListener
from node.runtime import optional_ports, process
from node.servers.api.responses import ProblemError
from node.servers.gateway.token_socket import ConnectionPool, NodeResponse
from tests.simulation.years.stories.turns import Turns
from tests.support.mock_ehr import Response

PATIENCE_S = 90


async def call(app: Any, method: str, target: str, headers: Mapping[str, str], body: bytes = b"") -> NodeResponse:
    """Send a request to an ASGI application, and return its whole response."""
    path, _, query = target.partition("?")
    scope = {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "scheme": "http",
        "method": method,
        "path": unquote(path),
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "root_path": "",
        "headers": [(name.lower().encode(), value.encode("latin-1")) for name, value in headers.items()],
        "client": ("127.0.0.1", 1),
    }
    unread = [{"type": "http.request", "body": body}]
    sent = []

    async def receive() -> dict:
        return unread.pop() if unread else await trio.sleep_forever()

    async def send(message: dict) -> None:
        sent.append(message)

    with trio.fail_after(PATIENCE_S):
        await app(scope, receive, send)
    start, *pieces = sent
    fields = {name.decode().lower(): value.decode("latin-1") for name, value in start["headers"]}
    return NodeResponse(start["status"], fields, b"".join(each.get("body", b"") for each in pieces))


class Sockets:
    """The applications of the nodes that run, by the path of their socket or by their port.

    Attributes:
        servers: the hospitals' other servers by port. Each takes method, target, headers and body.
    """

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self.servers: dict[int, Callable[..., Response]] = {}
        self._apps: dict[str | int, Any] = {}

    @contextmanager
    def plugged_in(self) -> Iterator[None]:
        def connect(connection: Connection, address: str | int) -> None:
            if address not in self._apps:
                raise ConnectionRefusedError
            connection._take(_ClientSocket(self._turns, self._apps[address]))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(process, "listen_unix", lambda path, *_: _Listener(str(path)))
            for module in (process, optional_ports):
                patch.setattr(module, "listen_tcp", lambda _host, port: _Listener(port))
            patch.setattr(process, "serve", self._serve)
            patch.setattr(MllpListener, "run", _accept_nobody)
            patch.setattr(UnixConnection, "connect", lambda self: connect(self, self._path))
            patch.setattr(TcpConnection, "connect", lambda self: connect(self, self.port))
            patch.setattr(
                ConnectionPool, "exchange", lambda own, *more, **named: self._pass_on(own._path, *more, **named)
            )
            patch.setattr("http.client.parse_headers", _read_headers)
            patch.setattr(http_client, "send", self._send_out)
            patch.setattr(time, "sleep", lambda seconds: self._turns.wait_for(partial(trio.sleep, seconds)))
            patch.setattr(many_reads, "ThreadPoolExecutor", lambda _: _OneAfterAnother())
            yield

    async def _serve(self, app: Any, listeners: list[_Listener], stop: trio.Event, **_: Any) -> None:
        self._apps[listeners[0].address] = app
        try:
            await stop.wait()
        finally:
            del self._apps[listeners[0].address]

    def _send_out(self, method: str, url: str, headers: Mapping[str, str], body: bytes, *_: object) -> HTTPResponse:
        """Carry a node's request to its EHR or its OpenID provider."""
        address = urlsplit(url)
        status, fields, content = self.servers[address.port](method, url.partition(address.netloc)[2], headers, body)
        content = content if isinstance(content, bytes) else json.dumps(content).encode()
        fields = {"content-type": "application/json"} | {name.lower(): value for name, value in fields.items()}
        return HTTPResponse(BytesIO(content), fields, status, preload_content=False)

    async def _pass_on(self, path, method: str, target: str, headers, body: bytes = b"", sink=None) -> NodeResponse:
        """Carry a gateway's request to its node."""
        if str(path) not in self._apps:
            raise ProblemError(503, "node.not_reachable", "the hospital's node is not running")
        own = {"host": "node", "content-length": str(len(body))}
        answer = await call(self._apps[str(path)], method, target, {**own, **headers}, body)
        if sink and answer.status < 300:
            await sink(answer.body)
            return answer._replace(body=b"")
        return answer


async def _accept_nobody(*_: object, **_options: object) -> None:
    """HL7 messages are handed to the node directly."""
    await trio.sleep_forever()


class _Listener:
    family = AF_UNIX  # Its address cannot go away, so the node does not watch it.

    def __init__(self, address: str | int) -> None:
        self.address = address

    def getsockname(self) -> tuple[str, str | int]:
        return "127.0.0.1", self.address


class _ClientSocket:
    """Collects what ``http.client`` writes, and has it answered when the client begins to read."""

    def __init__(self, turns: Turns, app: Any) -> None:
        self._turns = turns
        self._app = app
        self._written = BytesIO()
        self.sendall = self._written.write
        self.begin = self.extend = self.close = lambda *_: None

    def makefile(self, _mode: str) -> BytesIO:
        request = BytesIO(self._written.getvalue())
        method, target, _ = request.readline().decode().split()
        headers = dict(_read_headers(request).items())
        answer = self._turns.wait_for(partial(call, self._app, method, target, headers, request.read()))
        return _on_the_wire(answer)


def _read_headers(wire: BytesIO, **_limits: object) -> HTTPMessage:
    """Read well-formed headers. The parser of ``http.client`` takes a quarter of a client's time."""
    headers = HTTPMessage()
    while line := wire.readline().rstrip():
        name, _, value = line.decode("latin-1").partition(":")
        headers.set_raw(name, value.lstrip())
    return headers


def _on_the_wire(answer: NodeResponse) -> BytesIO:
    fields = {"content-length": len(answer.body), **answer.headers}
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return BytesIO(f"HTTP/1.1 {answer.status} -\r\n{head}\r\n".encode("latin-1") + answer.body)


class _OneAfterAnother(Executor):
    def submit[T](self, work: Callable[..., T], /, *arguments: Any) -> Future[T]:
        result: Future[T] = Future()
        result.set_result(work(*arguments))
        return result
