import json
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx
import pytest
import trio

from tests.support.api_server import operating, services_of
from tests.support.epcis_captures import MADE, Partners, units
from tests.support.fixtures.vendor_attributes_fixtures import SHIPMENT
from tests.support.partner_documents import CONTEXT, document, object_event, xml_document

JSON = {"content-type": "application/json"}
PROCEED = {"GS1-Capture-Error-Behaviour": "proceed"}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


def ask(partners: Partners, folder: Path, work: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    node = partners.nodes["north"]

    async def main() -> None:
        async with operating(services_of(node, partners.chain), folder / "s") as client, trio.open_nursery() as nursery:
            nursery.start_soon(node.capture.run)
            await work(client)
            nursery.cancel_scope.cancel()

    partners.run(main)


async def finished(client: httpx.AsyncClient, address: str) -> dict[str, Any]:
    for _ in range(2_000):
        job = (await client.get(address)).json()
        if not job["running"]:
            return job
        await trio.sleep(0.01)
    raise AssertionError("the capture does not end")


def seen(number: int) -> dict[str, Any]:
    return object_event(
        epcList=["urn:epc:id:grai:0614141.12345.1"], bizStep="storing", eventTime=f"2026-12-17T10:00:{number:02}Z"
    )


def test_a_document_is_captured_by_a_job_that_says_what_came_of_each_event(partners: Partners, tmp_path: Path) -> None:
    made = object_event(**MADE | {"epcList": units(range(5))})

    async def work(client: httpx.AsyncClient) -> None:
        both = document(made, object_event(bizStep="x"))
        taken = await client.post("/epcis/capture", content=both, headers=JSON | PROCEED)
        assert taken.status_code == 202
        assert taken.headers["GS1-EPCIS-Version"] == "2.0.0"
        job = await finished(client, taken.headers["location"])
        assert (job["success"], job["captureErrorBehaviour"], job["done"]) == (False, "proceed", 2)
        (error,) = job["errors"]
        assert (error["type"], error["instance"]) == ("epcisException:ValidationException", "eventList/1")
        captured, refused = job["events"]
        assert (captured["status"], refused["status"]) == ("captured", "refused")
        event = await client.get(f"/epcis/events/{quote(captured['eventID'], safe='')}")
        assert event.json()["epcList"] == units(range(5))
        assert event.headers["caretrace-transactions"].split() == captured["transactions"]
        assert partners.chain.kept.locate(bytes.fromhex(captured["transactions"][0])) is not None

    ask(partners, tmp_path, work)


def test_by_default_an_error_stops_the_whole_document(partners: Partners, tmp_path: Path) -> None:
    sound = seen(1)
    invalid = object_event(bizStep="x")
    refused = object_event(epcList=units(range(9, 10)), bizStep="inspecting", disposition=None)
    made = object_event(**MADE | {"epcList": units(range(5))})

    async def outcome(client: httpx.AsyncClient, *events: dict[str, Any], **headers: str) -> list[str]:
        taken = await client.post("/epcis/capture", content=document(*events), headers=headers)
        job = await finished(client, taken.headers["location"])
        assert job["captureErrorBehaviour"] == taken.headers["GS1-Capture-Error-Behaviour"]
        assert (job["success"], job["done"]) == (not job["errors"], len(events))
        return [each.get("code", each["status"]) for each in job["events"]]

    async def work(client: httpx.AsyncClient) -> None:
        assert await outcome(client, sound, invalid, made, **JSON) == [
            "epcis.not_tried",
            "epcis.invalid",
            "epcis.not_tried",
        ]
        assert (await client.get("/epcis/events")).json()["epcisBody"]["queryResults"]["resultsBody"]["eventList"] == []
        # The ledger takes nothing back: what it accepted before the error stays, and is known when all is sent again.
        assert await outcome(client, made, refused, sound, **JSON) == [
            "captured",
            "product.no_series",
            "epcis.not_tried",
        ]
        assert await outcome(client, made, sound, **JSON) == ["known", "captured"]
        # The command line sends octets, and lets the others stand.
        octets = {"content-type": "application/octet-stream"}
        assert await outcome(client, invalid, seen(2), **octets) == ["epcis.invalid", "captured"]

    ask(partners, tmp_path, work)


def test_queries_follow_the_standards_defaults(partners: Partners, tmp_path: Path) -> None:
    wrong = {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z"}}

    async def count(client: httpx.AsyncClient, query: str) -> int:
        answer = await client.get(f"/epcis/events?{query}")
        assert answer.status_code == 200, (query, answer.text)
        return len(answer.json()["epcisBody"]["queryResults"]["resultsBody"]["eventList"])

    async def work(client: httpx.AsyncClient) -> None:
        holding = [seen(number) | {"bizStep": "holding"} for number in (40, 41)]
        await partners.take("north", *map(seen, range(33)), seen(0) | wrong, *holding)
        for query, expected in (
            ("", 30),
            ("perPage=5000", 36),
            ("EXISTS_errorDeclaration=true", 1),
            ("EXISTS_errorDeclaration=false&perPage=100", 36),
            ("EXISTS_disposition=true", 30),
            ("EXISTS_bizLocation=true", 0),
            ("EQ_bizStep=holding&EQ_bizStep=packing", 2),
            ("EQ_bizStep=holding|packing&EQ_bizStep=loading", 2),
            ("EQ_bizStep=urn:epcglobal:cbv:bizstep:holding", 2),
            ("GE_eventTime=2026-12-17T10:00:40Z", 2),
            ("GE_eventTime=2026-12-17T11:00:40+01:00", 2),
            ("GE_eventTime=2026-12-17T11:00:40%2B01:00", 2),
            ("LT_eventTime=2026-12-17T11:00:02%2B0100", 3),
        ):
            assert await count(client, query) == expected, query
        for query in ("GE_eventTime=2026-12-17T10:00:40", "EXISTS_errorDeclaration=perhaps", "EXISTS_colour=true"):
            assert (await client.get(f"/epcis/events?{query}")).status_code == 400, query

    ask(partners, tmp_path, work)


def test_partners_xml_is_captured_whatever_its_content_type_says(partners: Partners, tmp_path: Path) -> None:
    event = """<ObjectEvent><eventTime>2026-12-17T10:00:00Z</eventTime><eventTimeZoneOffset>+00:00</eventTimeZoneOffset>
        <epcList><epc>urn:epc:id:sgtin:9506000.013435.%s</epc></epcList><action>OBSERVE</action></ObjectEvent>"""

    async def work(client: httpx.AsyncClient) -> None:
        for number, media_type in enumerate(("application/xml", "text/xml; charset=utf-16", "application/json", "")):
            content = xml_document(event % number, version="1.2")
            taken = await client.post("/epcis/capture", content=content, headers={"content-type": media_type})
            (told,) = (await finished(client, taken.headers["location"]))["events"]
            assert (told["status"], told["observed"]) == ("captured", ["goods"])
        results = (await client.get("/epcis/events")).json()["epcisBody"]["queryResults"]["resultsBody"]
        assert set(results["caretrace:observed"]) == {each["eventID"] for each in results["eventList"]}

    ask(partners, tmp_path, work)


def test_answers_come_page_by_page_and_can_be_captured_elsewhere(partners: Partners, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        for number in range(5):
            alone = json.dumps({"@context": CONTEXT} | seen(number) | {"example:place": number})
            assert (await client.post("/epcis/events", content=alone, headers=JSON)).status_code == 201
        address = "/epcis/events?EQ_bizStep=storing&perPage=2"
        places = []
        while address:
            page = await client.get(address)
            results = page.json()["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
            places += [event["example:place"] for event in results]
            address = page.links.get("next", {}).get("url", "")
            if len(places) == 2:  # What comes meanwhile shifts no page.
                await client.post("/epcis/capture", content=document(seen(30)), headers=JSON)
            again = await partners.take("north", *results)
            assert {result["status"] for result in again} == {"known"}
        assert places == [4, 3, 2, 1, 0]

    ask(partners, tmp_path, work)


def test_what_cannot_be_answered_is_refused_as_the_standard_says(partners: Partners, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        unknown = JSON | {"GS1-Capture-Error-Behaviour": "retry"}
        for answer, status, kind in (
            (await client.post("/epcis/capture", content=b"{}", headers=JSON), 400, "Validation"),
            (await client.post("/epcis/capture", content=document(), headers=unknown), 501, "Implementation"),
            (await client.post("/epcis/events", content=document(), headers=JSON), 400, "Validation"),
            (await client.get("/epcis/events?EQ_colour=red"), 400, "QueryParameter"),
            (await client.get("/epcis/events?GE_eventTime=today"), 400, "QueryParameter"),
            (await client.get("/epcis/events?perPage=0"), 400, "QueryParameter"),
            (await client.get("/epcis/events/urn:uuid:0"), 404, "NoSuchResource"),
            (await client.get("/epcis/capture/0"), 404, "NoSuchResource"),
        ):
            assert (answer.status_code, answer.json()["type"]) == (status, f"epcisException:{kind}Exception")
            assert answer.headers["content-type"] == "application/problem+json"

    ask(partners, tmp_path, work)


def test_a_job_names_the_attributes_that_were_left_out(partners: Partners, tmp_path: Path) -> None:
    async def work(client: httpx.AsyncClient) -> None:
        taken = await client.post("/epcis/capture", content=SHIPMENT, headers={"content-type": "application/xml"})
        assert (await finished(client, taken.headers["location"]))["leftOut"] == ["bizTransaction/@date"]

    ask(partners, tmp_path, work)
