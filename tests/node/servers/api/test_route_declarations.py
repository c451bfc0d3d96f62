"""A program does not start with a route that is not declared, or is declared unsafely."""

from unittest.mock import MagicMock

import pytest
from fastapi import APIRouter, FastAPI

from node.servers.api import app
from node.servers.api.routes import DESK, DisclosureLevel, RouteDeclarationError, RouteTable, SmartScopes, route
from node.servers.gateway.app import FhirGateway
from node.servers.gateway.capabilities import SUPPORTED, ResourceCapability


def test_a_node_refuses_a_part_with_a_router_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    class Undeclared:
        def __init__(self, _: object) -> None:
            self.router = APIRouter()

    monkeypatch.setattr(app, "ROUTE_GROUPS", (Undeclared,))

    with pytest.raises(RouteDeclarationError, match="Undeclared must declare"):
        app.create_app(MagicMock())


def test_a_route_that_was_added_directly_is_named() -> None:
    bare = FastAPI(openapi_url=None)
    bare.add_api_route("/v1/secrets", lambda: "all")

    with pytest.raises(RouteDeclarationError, match="GET /v1/secrets has no declaration"):
        RouteTable([]).require_all_declared(bare)


def test_the_gateway_refuses_a_supported_interaction_without_a_declaration(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SUPPORTED, "Organization", ResourceCapability(("read",)))

    with pytest.raises(RouteDeclarationError, match="GET /fhir/Organization/"):
        FhirGateway(MagicMock(), MagicMock(), MagicMock(), int)


@pytest.mark.parametrize("callers", [{"anybody": True}, {"offices": [DESK]}, {"programs": SmartScopes("r")}])
def test_only_people_can_be_given_the_content_of_records(callers: dict[str, object]) -> None:
    with pytest.raises(RouteDeclarationError, match="only people"):
        route("GET /v1/content", reveals=DisclosureLevel.CONTENT, **callers)


def test_a_route_has_one_declaration() -> None:
    with pytest.raises(RouteDeclarationError, match="declared twice"):
        RouteTable([route("GET /v1/a", reveals=DisclosureLevel.NOTHING, anybody=each) for each in (False, True)])
