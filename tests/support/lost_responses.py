"""A pytest plugin that loses the first response of each request that changes something, and sends the request again.

Both pass the real access control and routes of a node in this process. The test at hand gets what the node answered,
and goes on to check the effect as if there had been one request. ``--repeated FILE`` lists their routes.
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

import pytest
from starlette.datastructures import MutableHeaders
from starlette.types import Message, Receive, Scope, Send

from caretrace.operations.operation import IDEMPOTENCY_HEADER
from node.servers.api.authentication import NodeAuthenticator, SignatureAuthenticator
from node.servers.api.idempotency import REPEATABLE, needs_row
from node.servers.api.middleware import AccessControlMiddleware, BodyReplay, read_whole_body
from node.servers.api.routes import LazyRoute, Route

_deliver = AccessControlMiddleware.__call__
_handle = LazyRoute.handle
_repeated = set[str]()
_faults = list[str]()


def is_changing(route: Route) -> bool:
    return needs_row(route) or route.name in REPEATABLE


async def _handle_and_count(self: LazyRoute, scope: Scope, receive: Receive, send: Send) -> None:
    scope.get("runs", Counter())[self.path] += 1
    await _handle(self, scope, receive, send)


async def _deliver_twice(self: AccessControlMiddleware, scope: Scope, receive: Receive, send: Send) -> None:
    node = self._authenticator
    is_from_outside = isinstance(node, NodeAuthenticator) and scope["type"] == "http" and "declared" not in scope
    route = node.table.find(scope["method"], scope["path"])[0] if is_from_outside else None
    if route is None or not is_changing(route):
        await _deliver(self, scope, receive, send)
        return
    MutableHeaders(scope=scope).setdefault(IDEMPOTENCY_HEADER, str(uuid4()))
    body = await read_whole_body(receive)
    runs = Counter[str]()

    async def ask() -> list[Message]:
        messages = list[Message]()

        async def keep(message: Message) -> None:
            messages.append(message)

        await _deliver(self, {**scope, "runs": runs}, BodyReplay(body, receive), keep)
        return messages

    first = await ask()
    if first[0]["status"] < 300:
        if isinstance(node, SignatureAuthenticator):
            node._signatures._seen.clear()  # A client signs its repeat anew, with another nonce.
        again = await ask()
        _repeated.add(route.name)
        status, answer = _outcome(again)
        if needs_row(route):
            is_safe = (status, answer) == _outcome(first) and runs.total() == 1
        else:
            is_safe = status < 300 or b'"tx.replayed"' in answer  # Clients then fetch the receipt.
        if not is_safe:
            _faults.append(f"{route.name} ran {runs.total()} times, and its repeat got {status} {answer[:300]!r}")
    for message in first:
        await send(message)


def _outcome(messages: list[Message]) -> tuple[int, bytes]:
    return messages[0]["status"], b"".join(each.get("body", b"") for each in messages)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--repeated", type=Path, required=True, metavar="FILE", help="list the repeated routes there")


@pytest.fixture(scope="module", autouse=True)
def _losing_responses(pytestconfig: pytest.Config) -> Iterator[None]:
    with (
        patch.object(AccessControlMiddleware, "__call__", _deliver_twice),
        patch.object(LazyRoute, "handle", _handle_and_count),
    ):
        yield
    pytestconfig.getoption("--repeated").write_text("\n".join(_repeated))


@pytest.fixture(autouse=True)
def _one_effect() -> Iterator[None]:
    yield
    faults = _faults.copy()
    _faults.clear()
    assert faults == []
