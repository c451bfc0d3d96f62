"""Every response of a node that may be behind says so, at each of its listeners and at the gateway."""

import re
from functools import partial

import pytest
import trio
from starlette.types import ASGIApp, Message

from caretrace.answers.status import KNOWN_UNTIL_HEADER
from node.ledger.views.rendering import format_time_ms
from node.servers.api.app import create_app, declared_routes
from tests.support.api_server import services_of
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.read_and_ingest_cost_fixtures import OF_SOUTH, SEARCH, file, login

pytestmark = pytest.mark.slow


@pytest.fixture
def outage(monkeypatch):
    """The nodes may be behind while this list has an entry."""
    reasons = []
    standing = partial(services_of, may_be_behind=lambda: bool(reasons))
    monkeypatch.setattr("tests.support.fhir_gateways.services_of", standing)
    return reasons


async def header_of(app: ASGIApp, method: str, path: str) -> str | None:
    """Return the header as soon as the response starts, because some responses do not end."""
    headers = {}
    scope = {"type": "http", "method": method, "path": path, "raw_path": path.encode(), "query_string": b""}
    scope |= {"headers": [], "scheme": "http", "server": ("localhost", 80), "client": None}
    requests = [{"type": "http.request", "body": b""}]

    async def receive() -> Message:
        return requests.pop() if requests else await trio.sleep_forever()

    async def send(message: Message) -> None:
        headers.update(message.get("headers", ()))
        started.cancel()

    with trio.CancelScope() as started:
        await app(scope, receive, send)
    value = headers.get(KNOWN_UNTIL_HEADER.lower().encode())
    return value and value.decode()


@pytest.mark.parametrize("people_url", ["", "https://north.example"], ids=["operator", "people"])
@pytest.mark.parametrize("is_behind", [True, False])
async def test_every_reading_route_has_the_header_exactly_while_the_node_may_be_behind(
    nodes, chain, people_url, is_behind
):
    async def confirm() -> int | None:
        return None if is_behind else 1

    app = create_app(services_of(nodes["north"], chain, may_be_behind=lambda: is_behind, catch_up=confirm), people_url)
    paths = [re.sub(r"\{.*?\}", "1", route.path) for route in declared_routes() if route.method == "GET"]
    expected = format_time_ms(chain.kept.head.header.time_ms) if is_behind else None

    assert len(paths) > 100
    assert [path for path in paths if await header_of(app, "GET", path) != expected] == []


async def test_the_gateway_warns_in_each_bundle_and_only_during_the_outage(outage, north, south, chain):
    (record,) = await file(north, await north.create_patient("N-1"), range(1))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    patient = SEARCH.partition("?")[2]
    identifier = patient.removeprefix("patient.")
    searches = [SEARCH, f"Consent?{patient}", f"AuditEvent?{patient}", f"Patient/$everything?{identifier}"]

    async def marks(path: str) -> tuple[bool, int, int]:
        response = await get(path)
        assert response.status_code == 200, response.text
        counts = (response.text.count(each) for each in ('"node.may_be_behind"', '"urn:caretrace:known-until"'))
        return KNOWN_UNTIL_HEADER in response.headers, *counts

    outage.append("it catches up")
    assert [await marks(path) for path in searches] == [(True, 1, 1)] * len(searches)
    assert await marks(f"Patient/$summary?{identifier}") == (True, 0, 1)
    assert await marks(record) == (True, 0, 0)
    assert KNOWN_UNTIL_HEADER in (await get("Observation/unknown")).headers
    outage.clear()
    assert {await marks(path) for path in (*searches, record)} == {(False, 0, 0)}
