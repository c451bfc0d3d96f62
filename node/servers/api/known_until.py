"""Marks every response of a node that may be behind, or knows of a wrong clock, so that no route has to remember it."""

from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from caretrace.answers.status import KNOWN_UNTIL_HEADER, TIME_HEADER
from node.hospital.services import NodeServices
from node.ledger.views.rendering import format_time_ms

KNOWN_UNTIL = "known_until"
"""In a request's scope: the value of the header, if the response gets one. A route may set it too."""


def newest_block_time(services: NodeServices) -> str:
    """Return the time up to which the node knows the ledger."""
    return format_time_ms(services.ledger.head.header.time_ms)


class KnownUntilMiddleware:
    """ASGI middleware that adds the time of the node's newest block, while the node may lack later ones."""

    def __init__(self, app: ASGIApp, services: NodeServices) -> None:
        self._app = app
        self._services = services

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        clock = self._services.context.clock

        async def marking(message: Message) -> None:
            if message["type"] == "http.response.start" and KNOWN_UNTIL in scope:
                MutableHeaders(scope=message)[KNOWN_UNTIL_HEADER] = scope[KNOWN_UNTIL]
            if message["type"] == "http.response.start" and (clock.correction_ms or clock.ledger_ahead_ms):
                MutableHeaders(scope=message)[TIME_HEADER] = f"{clock.wall_ms() // 1000} {clock.now_ms() // 1000}"
            await send(message)

        # Before the route runs: the node may catch up after the route has read an old state.
        if self._services.runtime.may_be_behind():
            scope.setdefault(KNOWN_UNTIL, newest_block_time(self._services))
        await self._app(scope, receive, marking)
