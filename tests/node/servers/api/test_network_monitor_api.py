"""Only the operator gets the list of blocks and the last hour, and their pages only the calls that concern them."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.protocol.access import RequestReads
from caretrace.protocol.consent import Exclude
from caretrace.protocol.members import Appoint
from caretrace.protocol.record import RegisterRecord
from testnet.openid_provider import OpenIdProvider
from tests.support.fixtures.member_visibility_fixtures import BEN, BOB, DORA, PIA, Network
from tests.support.provisions import provision
from tests.support.signing_clients import By
from tests.support.small_ledger import service
from tests.support.sso_hospital import AUDIT, FHIR, bearer, letting_logins_in, program_token

ROUTES = ("/v1/blocks", "/v1/last-hour")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    made = Network(tmp_path)
    yield made
    made.chain.close()


async def blocks(client: httpx.AsyncClient, **query: int) -> list[dict[str, Any]]:
    return (await client.get("/v1/blocks", params=query)).raise_for_status().json()["blocks"]


@pytest.mark.parametrize(
    ("member", "methods"),
    [("east", ["consent.exclude"]), ("west", []), ("north", ["consent.revoke", "consent.exclude", "access.emergency"])],
)
async def test_the_calls_of_others_are_only_counted(network: Network, member: str, methods: list[str]) -> None:
    async with network.staff_of(member) as client:
        newest = await blocks(client, limit=3)

    assert [call["method"] for block in newest for call in block["calls"]] == methods
    assert sum(block["hidden"] for block in newest) == 3 - len(methods)


async def test_the_votes_of_others_concern_every_hospital(network: Network) -> None:
    network.decide(Appoint("east", DORA.key, "ethics"))
    async with network.staff_of("west") as client:
        newest = await blocks(client, limit=2)

    calls = [(call["method"], call["member"]) for block in newest for call in block["calls"]]
    assert calls == [("network.vote", "south"), ("network.vote", "east")]


async def test_a_call_for_several_records_counts_those_that_were_refused(network: Network) -> None:
    register = RegisterRecord(PIA.key, "laboratory", (), 2021, b"\1" * 32, b"pointer")
    private = network.do("record.register", register, [service("north")])
    network.do("consent.exclude", Exclude(provision("deny", records=(private,)), False), [PIA])
    records = tuple(sorted((network.record, private)))
    network.chain.do("access.request/2", RequestReads(records, "TREAT"), [BEN], "south")
    async with network.staff_of("south") as client:
        ((call,),) = [block["calls"] for block in await blocks(client, limit=1)]

    assert (call["done"], call["refused"]) == (1, 1)


async def test_the_list_goes_down_to_the_first_block(network: Network) -> None:
    head = network.chain.kept.head.header.height
    async with network.staff_of("north") as client:
        pages = [await blocks(client, limit=2, before=before) for before in (head + 100, 3, 2, 1)]

    assert [[block["height"] for block in page] for page in pages] == [[head, head - 1], [2, 1], [1], []]


async def test_strangers_people_logins_and_programs_are_refused(network: Network) -> None:
    refused = []
    async with network.people_at("north") as client:
        for who in (None, By(PIA), By(BEN), By(BOB)):
            refused += [(await client.get(path, auth=who)).status_code for path in ROUTES]
    network.chain.time_ms = int(time.time() * 1000)
    with OpenIdProvider() as provider:
        async with letting_logins_in(await network.services("north"), provider, network.folder) as client:
            login = bearer(provider.token("ito", FHIR))
            assert (await client.post("/enrolment", headers=login)).is_success
            for headers in (login, bearer(await program_token(client, AUDIT))):
                refused += [(await client.get(path, headers=headers)).status_code for path in ROUTES]

    assert refused == [401, 401] + [403] * 10
