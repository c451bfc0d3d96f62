"""A program does not start with a route that is not declared, or is declared unsafely."""

from unittest.mock import MagicMock

import pytest
from fastapi import APIRouter, FastAPI

from node.servers.api import app
from node.servers.api.routes import DESK, DeclarationError, Reveals, RouteTable, Scopes, route
from node.servers.gateway.app import Gateway
from node.servers.gateway.capabilities import SUPPORTED, Capability


def test_a_node_refuses_a_part_with_a_router_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    class Undeclared:
        def __init__(self, _: object) -> None:
            self.router = APIRouter()

    monkeypatch.setattr(app, "ROUTE_GROUPS", (Undeclared,))

    with pytest.raises(DeclarationError, match="Undeclared must declare"):
        app.create_app(MagicMock())


def test_a_route_that_was_added_directly_is_named() -> None:
    bare = FastAPI(openapi_url=None)
    bare.add_api_route("/v1/secrets", lambda: "all")

    with pytest.raises(DeclarationError, match="GET /v1/secrets has no declaration"):
        RouteTable([]).require_all_of(bare)


def test_the_gateway_refuses_a_supported_interaction_without_a_declaration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SUPPORTED, "Organization", Capability(("read",)))

    with pytest.raises(DeclarationError, match="GET /fhir/Organization/"):
        Gateway(MagicMock(), MagicMock(), MagicMock(), int)


@pytest.mark.parametrize("callers", [{"anybody": True}, {"offices": [DESK]}, {"programs": Scopes("r")}])
def test_only_people_can_be_given_the_content_of_records(callers: dict[str, object]) -> None:
    with pytest.raises(DeclarationError, match="only people"):
        route("GET /v1/content", reveals=Reveals.CONTENT, **callers)


def test_a_route_has_one_declaration() -> None:
    with pytest.raises(DeclarationError, match="declared twice"):
        RouteTable([route("GET /v1/a", reveals=Reveals.NOTHING, anybody=each) for each in (False, True)])
