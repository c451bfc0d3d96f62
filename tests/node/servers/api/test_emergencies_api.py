from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.emergency import OpenEmergency, ReviewCase
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor, service

Get = Callable[..., Awaitable[httpx.Response]]
PIA = Actor("pia")
BEN = Actor("ben")


@pytest.fixture
def get(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Get:
    services = services_of(north, chain)
    chain.register(PIA)
    chain.enrol(BEN)

    async def ask(path: str, **query: Any) -> httpx.Response:
        async with operating(services, tmp_path / "node.sock") as client:
            return await client.get(path, params=query or None)

    return ask


def open_case(chain: LiveChain) -> str:
    outcome = chain.do("access.emergency", OpenEmergency(PIA.key, "OVRER", (), JUSTIFICATION), [BEN], "south")
    assert outcome.code == "ok", outcome
    return typed_id("b", derived_id(outcome.id))


async def listed(get: Get, **query: Any) -> tuple[list[str], int | None]:
    page = (await get("/v1/cases", **query)).json()
    return [each["case"] for each in page["cases"]], page["next"]


async def test_emergencies_are_listed_for_all_whom_they_concern_a_page_at_a_time(chain: LiveChain, get: Get) -> None:
    cases = [open_case(chain) for _ in range(3)][::-1]

    first, after = await listed(get, patient=encode_did(PIA.key), limit=2)
    rest = await listed(get, patient=encode_did(PIA.key), limit=2, before=after)

    assert (first, rest) == (cases[:2], (cases[2:], None))
    for query in ({}, {"member": "south"}, {"practitioner": encode_did(BEN.key)}):
        assert await listed(get, **query) == (cases, None)
    assert await listed(get, member="east") == ([], None)


async def test_an_emergency_stands_as_open_until_it_is_judged(chain: LiveChain, get: Get) -> None:
    judged = open_case(chain)
    waits = open_case(chain)
    review = ReviewCase(parse_typed_id("b", judged), "justified")
    chain.do("access.review", review, [service("north")], "north")

    assert await listed(get, open=True) == ([waits], None)
    shown = (await get(f"/v1/cases/{judged}")).json()
    assert (shown["status"], shown["reviewer"], shown["reviewers"], shown["words"]) == ("justified", "north", [], None)
    assert (await get(f"/v1/resolve/{waits[:9]}")).json()["matches"] == [waits]


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        (f"/v1/cases/{typed_id('b', bytes(32))}", 404, "case.not_found"),
        ("/v1/cases/r-abc", 400, "id.malformed"),
        ("/v1/cases?member=nowhere", 404, "member.unknown"),
        ("/v1/cases?patient=nobody", 400, "did.malformed"),
        ("/v1/cases?patient=a&member=b", 400, "request.invalid"),
        ("/v1/cases?before=0", 400, "request.invalid"),
    ],
)
async def test_what_cannot_be_listed_is_said_by_its_code(get: Get, path: str, status: int, code: str) -> None:
    answer = await get(path)

    assert (answer.status_code, answer.json()["code"]) == (status, code)
