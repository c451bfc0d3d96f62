from contextlib import nullcontext, suppress
from pathlib import Path

import pytest
import trio
import trio.testing
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from node.servers.api.middleware import AccessControlMiddleware, Authenticator
from node.servers.api.responses import ProblemError, handle_problem
from node.servers.api.routes import BINARY, DisclosureLevel, RouteTable, route
from node.servers.api.security_log import SecurityLog
from node.servers.api.server import HEADERS_MAX, RequestLimitMiddleware
from tests.support.api_server import asking, raw_exchange, served

BODY_BYTES_MAX = 1000


async def size(request: Request) -> Response:
    return PlainTextResponse(str(len(await request.body())))


async def ignore(_: Request) -> Response:
    return PlainTextResponse("no need to read it")


async def hang(_: Request) -> Response:
    await trio.sleep_forever()
    raise AssertionError


class OpenEntrance(Authenticator):
    def admit(self, *_: object) -> nullcontext[None]:
        return nullcontext()


def bounded(requests_max: int = 8) -> RequestLimitMiddleware:
    limits = {"POST /size": (size, BODY_BYTES_MAX), "POST /ignore": (ignore, 1 << 30), "GET /hang": (hang, 0)}
    declared = {
        route(name, reveals=DisclosureLevel.NOTHING, body=BINARY.up_to(bytes_max)): handler
        for name, (handler, bytes_max) in limits.items()
    }
    routes = [Route(each.path, handler, methods=[each.method]) for each, handler in declared.items()]
    app = Starlette(routes=routes, exception_handlers={ProblemError: handle_problem})
    return RequestLimitMiddleware(
        AccessControlMiddleware(app, OpenEntrance(RouteTable(declared), SecurityLog("test", int))),
        requests_max=requests_max,
    )


@pytest.mark.parametrize(("size_bytes", "status"), [(0, 200), (1000, 200), (1001, 413), (5_000_000, 413)])
@pytest.mark.parametrize("is_chunked", [False, True])
async def test_a_body_over_the_bound_of_its_path_is_413(
    tmp_path: Path, size_bytes: int, status: int, is_chunked: bool
) -> None:
    async def parts():  # type: ignore[no-untyped-def]
        yield bytes(size_bytes)

    async with served(bounded(), tmp_path / "n.sock"), asking(tmp_path / "n.sock") as client:
        answer = await client.post("/size", content=parts() if is_chunked else bytes(size_bytes))

    assert answer.status_code == status
    assert status == 413 or answer.text == str(size_bytes)


@pytest.mark.parametrize(("chunks", "status"), [(10, 200), (11, 413)])
async def test_many_small_chunks_count_together(tmp_path: Path, chunks: int, status: int) -> None:
    async def parts():  # type: ignore[no-untyped-def]
        for _ in range(chunks):
            yield bytes(BODY_BYTES_MAX // 10)
            # Otherwise the server may get them as one piece.
            await trio.testing.wait_all_tasks_blocked()

    async with served(bounded(), tmp_path / "n.sock"), asking(tmp_path / "n.sock") as client:
        answer = await client.post("/size", content=parts())

    assert answer.status_code == status


async def test_a_length_over_the_bound_is_refused_before_any_of_the_body_is_sent(tmp_path: Path) -> None:
    path = tmp_path / "n.sock"

    async with served(bounded(), path), await trio.open_unix_socket(path) as stream:
        await stream.send_all(b"POST /size HTTP/1.1\r\nhost: n\r\ncontent-length: 99999999999\r\n\r\n")
        with trio.fail_after(60):
            answer = await stream.receive_some()

    assert answer.startswith(b"HTTP/1.1 413")


async def test_an_answer_that_needs_no_body_does_not_wait_for_it_and_harms_no_connection(tmp_path: Path) -> None:
    path = tmp_path / "n.sock"

    async with served(bounded(), path), asking(path) as client:
        for _ in range(3):
            answer = await client.post("/ignore", content=bytes(3_000_000))
            assert answer.text == "no need to read it"


@pytest.mark.slow
async def test_a_client_that_sends_without_end_gets_its_answer_and_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.servers.api.server.LINGER_S", 0.1)
    path = tmp_path / "n.sock"
    chunk = b"10000\r\n" + bytes(65_536) + b"\r\n"

    async def send_on(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                await stream.send_all(chunk)

    async with served(bounded(), path), await trio.open_unix_socket(path) as stream:
        await stream.send_all(b"POST /size HTTP/1.1\r\nhost: n\r\ntransfer-encoding: chunked\r\n\r\n")
        with trio.fail_after(60):
            await send_on(stream)
        answer = await stream.receive_some()

    assert answer.startswith(b"HTTP/1.1 413")


async def test_too_many_header_fields_are_431(tmp_path: Path) -> None:
    path = tmp_path / "n.sock"
    fields = b"".join(b"x-%d: 1\r\n" % number for number in range(HEADERS_MAX))

    async with served(bounded(), path):
        answer = await raw_exchange(path, b"GET /hang HTTP/1.1\r\nhost: n\r\nconnection: close\r\n" + fields + b"\r\n")

    assert answer.startswith(b"HTTP/1.1 431")


async def test_one_request_too_many_at_once_is_429_and_places_come_free_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.servers.api.server.GRACE_S", 0)  # Requests still hang at the end.
    path = tmp_path / "n.sock"

    async with served(bounded(requests_max=2), path), asking(path) as client, trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(client.get, "/hang")
        await trio.testing.wait_all_tasks_blocked(0.05)
        refused = await client.post("/size", content=b"x")
        nursery.cancel_scope.cancel()

    assert (refused.status_code, refused.headers["retry-after"]) == (429, "1")
    assert refused.json()["code"] == "http.busy"


async def test_who_is_answered_but_still_owes_a_body_keeps_nobody_out(tmp_path: Path) -> None:
    path = tmp_path / "n.sock"

    async with (
        served(bounded(requests_max=1), path),
        asking(path) as client,
        await trio.open_unix_socket(path) as owing,
    ):
        await owing.send_all(b"POST /ignore HTTP/1.1\r\nhost: n\r\ncontent-length: 1000\r\n\r\n")
        answered = await owing.receive_some()
        other = await client.post("/size", content=b"x")

    assert (answered.split(b"\r\n")[0], other.status_code) == (b"HTTP/1.1 200 ", 200)
