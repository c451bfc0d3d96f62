"""How long the gateway waits for its node: as long as that works, and no longer."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from node.servers.api.responses import ProblemError
from node.servers.gateway import token_socket as waiting
from node.servers.gateway.token_socket import ConnectionPool

PATIENCE_S = 0.2
BODY = b"x" * 2_000_000


async def answer(stream: trio.SocketStream) -> None:
    """Answer as a node does that needs a second for a large body, and nothing for everything else."""
    async with stream:
        begun = await stream.receive_some(4096)
        if begun.startswith(b"POST"):
            size = len(begun.partition(b"\r\n\r\n")[2])
            while size < len(BODY):
                size += len(await stream.receive_some())
            await trio.sleep(5 * PATIENCE_S)
        await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone")


@asynccontextmanager
async def listening(path: Path, answer: Callable[[trio.SocketStream], Awaitable[None]]) -> AsyncIterator[Path]:
    """A socket whose connections ``answer`` handles."""
    with trio.socket.socket(trio.socket.AF_UNIX) as listener:
        await listener.bind(str(path))
        listener.listen()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, answer, [trio.SocketListener(listener)])
            yield path
            nursery.cancel_scope.cancel()


async def test_a_busy_node_that_answers_others_gets_more_time_and_one_that_hangs_does_not(tmp_path: Path) -> None:
    busy = tmp_path / "busy.sock"
    hanging = tmp_path / "hanging.sock"
    with trio.socket.socket(trio.socket.AF_UNIX) as one, trio.socket.socket(trio.socket.AF_UNIX) as other:
        for listener, path in ((one, busy), (other, hanging)):
            await listener.bind(str(path))
            listener.listen()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, answer, [trio.SocketListener(one)])
            done = await ConnectionPool(busy, PATIENCE_S).exchange("POST", "/v1/records", {}, BODY)
            nursery.cancel_scope.cancel()
        started = trio.current_time()
        with pytest.raises(ProblemError) as refused:
            await ConnectionPool(hanging, PATIENCE_S).exchange("POST", "/v1/records", {}, BODY)

    assert (done.status, done.body) == (200, b"done")
    assert (refused.value.status, refused.value.code) == (503, "node.timeout")
    assert trio.current_time() - started < 10


async def test_a_refusal_that_comes_before_the_whole_body_was_sent_is_passed_on(tmp_path: Path) -> None:
    async def refuse(stream: trio.SocketStream) -> None:
        async with stream:
            await stream.receive_some(4096)
            await stream.send_all(b"HTTP/1.1 507 Full\r\ncontent-length: 4\r\n\r\nfull")

    async with listening(tmp_path / "full.sock", refuse) as full:
        refused = await ConnectionPool(full).exchange("POST", "/v1/records", {}, BODY)

    assert (refused.status, refused.body) == (507, b"full")


async def test_a_node_that_waits_for_the_login_provider_does_not_count_as_hanging(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_for_provider(stream: trio.SocketStream) -> None:
        async with stream:
            begun = await stream.receive_some(4096)
            if begun.startswith(b"GET /livez"):
                await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                return
            await trio.sleep(5 * PATIENCE_S)
            await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone")

    monkeypatch.setattr(waiting, "ALIVE_S", PATIENCE_S)
    async with listening(tmp_path / "node.sock", wait_for_provider) as node:
        done = await ConnectionPool(node, PATIENCE_S).exchange("GET", "/configuration", {})

    assert done.status == 200


@pytest.mark.parametrize(
    ("sent", "status"),
    [(b"", 503), (b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndo", 503), (b"SSH-2.0\r\n\r\n", 502)],
)
async def test_a_node_that_dies_during_a_request_is_worth_a_retry_and_another_program_is_not(tmp_path, sent, status):
    async def die(stream):
        async with stream:
            async for received in stream:
                if received.endswith(b"}"):  # Closing before the request's end would reset the connection.
                    break
            await stream.send_all(sent)

    async with listening(tmp_path / "node.sock", die) as node:
        with pytest.raises(ProblemError) as refused:
            await ConnectionPool(node).exchange("POST", "/v1/records", {}, b"{}")

    assert (refused.value.status, bool(refused.value.retry_after_s)) == (status, status == 503)
