"""Trails over HTTP: page by page, so that nothing is left out however long one is."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Grant
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

Get = Callable[..., Awaitable[dict[str, Any]]]
PIA = Actor("pia")
MAX = Actor("max")
BEN = Actor("ben")
DORA = Actor("dora")


@pytest.fixture
def get(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Get:
    """North sponsors pia, east max; max has let north add to his file. Ben is of south, dora of west."""
    services = services_of(north, chain)
    chain.register(PIA)
    chain.register(MAX, "east")
    chain.do(
        "consent.grant",
        Grant(provision(members=("north",), actions=("correct",), purposes=("TREAT",)), None),
        [MAX],
        "east",
    )
    chain.enrol(BEN)
    chain.enrol(DORA, "west")

    async def ask(path: str, **query: Any) -> dict[str, Any]:
        async with operating(services, tmp_path / "node.sock") as client:
            answer: httpx.Response = await client.get(path, params=query or None)
            return dict(answer.json())

    return ask


def add_record(chain: LiveChain, patient: Actor, member: str) -> bytes:
    arguments = RegisterRecord(patient.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    outcome = chain.do("record.register", arguments, [service(member)], member)
    assert outcome.code == "ok", outcome
    return derived_id(outcome.id)


async def pages(get: Get, path: str, **query: Any) -> list[list[dict[str, Any]]]:
    """Every page of a trail, as a client follows them."""
    found: list[list[dict[str, Any]]] = []
    after: int | None = 0
    while after is not None:
        page = await get(path, after=after, **query)
        found.append(page["entries"])
        after = page["next"]
    return found


async def test_a_page_ends_with_its_block_and_the_next_goes_on_behind_it(chain: LiveChain, get: Get) -> None:
    record = add_record(chain, PIA, "north")
    calls = [chain.sign("access.request", RequestAccess(record, "TREAT"), [BEN], "south") for _ in range(3)]
    chain.order(*calls)
    chain.grant(PIA, provision(purposes=("TREAT",)))
    path = f"/v1/audit/patients/{encode_did(PIA.key)}"

    cut = await pages(get, path, limit=3)

    assert [[line["action"] for line in page] for page in cut] == [
        ["register-patient", "add-record", "read", "read", "read"],
        ["grant"],
    ]
    assert await pages(get, path) == [[line for page in cut for line in page]]


async def test_a_member_is_shown_what_concerns_its_people_its_patients_and_its_records(
    chain: LiveChain, get: Get
) -> None:
    record = add_record(chain, MAX, "north")
    for reader, member in ((BEN, "south"), (DORA, "west")):
        chain.do("access.request", RequestAccess(record, "TREAT"), [reader], member)

    seen = {
        name: [
            (line["action"], line["actor"])
            for page in await pages(get, "/v1/audit/network", member=name, limit=2)
            for line in page
        ]
        for name in ("north", "south", "east")
    }

    by_ben = ("read", encode_did(BEN.key))
    by_dora = ("read", encode_did(DORA.key))
    assert seen["south"] == [("enrol-practitioner", "south"), by_ben]
    assert seen["east"] == [
        ("register-patient", encode_did(MAX.key)),
        ("grant", encode_did(MAX.key)),
        ("add-record", "north"),
        by_ben,
        by_dora,
    ]
    assert seen["north"][-3:] == [("add-record", "north"), by_ben, by_dora]


async def test_the_whole_network_is_shown_with_each_lines_patient_sponsor_and_custodian(
    chain: LiveChain, get: Get
) -> None:
    record = add_record(chain, MAX, "north")
    outcome = chain.do("consent.grant", Grant(provision(purposes=("TREAT",)), None), [MAX], "east")
    assert outcome.code == "ok", outcome
    access = chain.request(BEN, record)
    chain.do("access.served", ServeAccess(access), [service("north")], "north")

    (lines,) = await pages(get, "/v1/audit/network")

    read = lines[-1]
    assert len(lines) == 8
    assert (read["patient"], read["sponsor"], read["custodian"]) == (encode_did(MAX.key), "east", "north")
    assert (read["access"], read["served"], read["received"]) == (typed_id("a", access), True, False)
    assert (await get("/v1/audit/network", member="moon"))["code"] == "member.unknown"
