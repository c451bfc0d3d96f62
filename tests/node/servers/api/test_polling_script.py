"""An operator's script lists thousands of patients each minute, by a route that says nothing about logging."""

from collections import Counter
from unittest.mock import patch

import httpx
import msgspec
import pytest
import trio
from fastapi import FastAPI

from node.hospital.access_log.daily_entries import BATCH_PATIENTS
from node.hospital.access_log.days import start_of_local_day_ms
from node.hospital.access_log.viewers import OPERATORS_SCRIPT, Viewer
from node.servers.api.app import error_handlers
from node.servers.api.authentication import OperatorAuthenticator
from node.servers.api.middleware import AccessControlMiddleware
from node.servers.api.routes import DisclosureLevel, RouteTable, add_routes, route
from tests.support.api_server import services_of
from tests.support.live_node import LiveChain, MemberNode

pytestmark = pytest.mark.slow

MRNS = [f"urn:north|{number}" for number in range(5000)]
MINUTE_MS = 60_000
DAY_MS = 86_400_000


class Ward(msgspec.Struct):
    numbers: list[str]


class WardRoutes:
    @route("GET /v1/records/ward", reveals=DisclosureLevel.RECORDS)
    async def ward(self) -> Ward:
        return Ward(MRNS)


async def list_ward(node: MemberNode, chain: LiveChain) -> None:
    services = services_of(node, chain)
    app = FastAPI()
    authenticator = OperatorAuthenticator(RouteTable(add_routes(app, WardRoutes())), services)
    guarded = AccessControlMiddleware(app, authenticator, error_handlers(services))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(guarded), base_url="http://node") as client:
        assert (await client.get("/v1/records/ward")).json() == {"numbers": MRNS}


def entries_by_patient(node: MemberNode) -> Counter[str]:
    return Counter(each for who, _, each in node.access_log.daily_entries(0, 1 << 60) if who == OPERATORS_SCRIPT.id)


async def test_it_adds_one_entry_a_day_for_each_and_a_chart_waits_for_no_more_than_a_batch(
    north: MemberNode, chain: LiveChain
) -> None:
    chain.time_ms = start_of_local_day_ms(chain.time_ms + DAY_MS, None) + 60 * MINUTE_MS
    nurse = Viewer("nora", "Nora", "nurse")
    stored = list[int]()
    ingest = north.access_log.ingest
    has_begun = trio.Event()

    def counting(accesses, *arguments, **options):
        stored.append(len(accesses))
        trio.from_thread.run_sync(has_begun.set)
        return ingest(accesses, *arguments, **options)

    with patch.object(north.access_log, "ingest", counting):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(list_ward, north, chain)
            await has_begun.wait()
            await north.daily_access_logger.log(nurse, "list of records", MRNS[:1], chain.time_ms)
            batches_before_the_chart = len(stored)
        for _ in range(3):
            chain.time_ms += MINUTE_MS
            await list_ward(north, chain)
    restarted = north.restarted()
    await list_ward(restarted, chain)

    assert batches_before_the_chart < 10
    assert sorted(stored) == [1, *[BATCH_PATIENTS] * (len(MRNS) // BATCH_PATIENTS)]
    assert entries_by_patient(restarted) == Counter(MRNS)
    chain.time_ms += DAY_MS
    await list_ward(restarted, chain)
    assert entries_by_patient(restarted) == Counter(2 * MRNS)
