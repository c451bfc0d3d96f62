from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

Get = Callable[..., Awaitable[httpx.Response]]
PIA = Actor("pia")
BEN = Actor("ben")
SINCE = "2026-11-03T10:00:00.000Z"


@pytest.fixture
def get(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Get:
    """South's node would say so of north: it hears nothing of it."""
    peers = [{"name": "east", "connected": True}, {"name": "north", "unreachable_since": SINCE}]
    services = services_of(north, chain, status=lambda: {"peers": peers})

    async def ask(path: str, **query: Any) -> httpx.Response:
        async with operating(services, tmp_path / "node.sock") as client:
            return await client.get(path, params=query or None)

    return ask


@pytest.fixture
def access(chain: LiveChain) -> str:
    """A permit of ben's for a record of pia's at north."""
    chain.register(PIA)
    chain.enrol(BEN)
    registration = RegisterRecord(PIA.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    record = derived_id(chain.do("record.register", registration, [service("north")], "north").id)
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    return typed_id("a", chain.request(BEN, record))


async def test_what_waits_for_a_custodian_that_does_not_answer_says_since_when(access: str, get: Get) -> None:
    told = (await get("/v1/accesses", patient=encode_did(PIA.key))).json()
    of_ben = (await get("/v1/accesses", practitioner=encode_did(BEN.key))).json()
    shown = (await get(f"/v1/accesses/{access}")).json()

    assert told["custodians"] == [{"member": "north", "unreachable_since": SINCE}]
    (line,) = told["accesses"]
    assert (line["state"], line["unreachable_since"], line["access"]) == ("permitted", SINCE, access)
    assert of_ben["accesses"] == [line]
    assert (shown["state"], shown["unreachable_since"]) == ("permitted", SINCE)


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        (f"/v1/accesses/{typed_id('a', bytes(32))}", 404, "access.not_found"),
        ("/v1/accesses/c-abc", 400, "id.malformed"),
        ("/v1/accesses", 400, "request.invalid"),
        ("/v1/accesses?patient=a&practitioner=b", 400, "request.invalid"),
        ("/v1/accesses?patient=nobody", 400, "did.malformed"),
        (f"/v1/accesses?patient={encode_did(PIA.key)}&from=yesterday", 400, "request.invalid"),
    ],
)
async def test_what_cannot_be_asked_so_is_refused_by_its_code(get: Get, path: str, status: int, code: str) -> None:
    answer = await get(path)

    assert (answer.status_code, answer.json()["code"]) == (status, code)
