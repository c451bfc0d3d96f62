"""The preview of exclusions by topic names exactly the records that such an exclusion shuts."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import EndExclusion
from caretrace.protocol.versions import RELEASED
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.doubts import SCAN
from node.ledger.contracts.entries import RECORDS
from node.servers.api.app import create_app
from tests.support.api_server import services_of
from tests.support.fixtures.hospital_label_keys_fixtures import EVE, Labelling, draft, key_at
from tests.support.hospitals import PIA, content_of
from tests.support.live_node import MemberNode


@pytest.fixture
def ward(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Labelling]:
    made = Labelling(tmp_path, getattr(request, "param", RELEASED))
    yield made
    made.chain.close()


async def preview(ward: Labelling, at: MemberNode) -> dict:
    transport = httpx.ASGITransport(create_app(services_of(at, ward.chain)))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        return (await client.get("/v1/sensitive-records", params={"patient": encode_did(PIA.key)})).json()


def named(shown: dict, topic: str) -> set[str]:
    return {each["record"] for each in shown["records"] if topic in each["topics"]}


@pytest.mark.parametrize("ward", [1, 3], indirect=True)
async def test_the_preview_names_the_records_of_all_hospitals_that_the_exclusion_then_shuts(ward: Labelling) -> None:
    ward.let_read()
    kinds = (["PSY"], ["BH"], ["OPIOIDUD", "R"], ["HIV"], ["N"], [])
    records = [await ward.add(at, *labels) for at in (ward.north, ward.south) for labels in kinds]

    shown = await preview(ward, ward.north)

    assert [len(named(shown, topic)) for topic in ("MH", "SUD", "HIV", "VIO")] == [4, 4, 2, 0]
    for topic in ("MH", "SUD", "HIV"):
        exclusion = ward.exclude(await ward.written(draft("deny", topic)))
        assert {typed_id("r", each) for each in records if not await ward.reads(EVE, each)} == named(shown, topic)
        ward.chain.do("consent.end_exclusion", EndExclusion(exclusion), [PIA])


async def test_an_exclusion_of_everybody_stops_other_hospitals_from_adding_the_topic(ward: Labelling) -> None:
    ward.let_read()
    ward.exclude(await ward.written(draft("deny", "MH")))

    own = await ward.add(ward.north, "PSY")
    about = RecordMetadata(patient=PIA.key, categories=("note",), sensitivities=("PSY",))
    refused = (await ward.south.uploads.upload(content_of(b"letter"), about)).record

    assert RECORDS.get(ward.chain.kept.state, refused) is None
    assert [await ward.reads(EVE, each) for each in (own, await ward.add(ward.south, "HIV"))] == [False, True]


async def test_the_preview_has_genetic_results_and_the_newest_versions_but_no_result_that_waits(
    ward: Labelling,
) -> None:
    await ward.add(ward.north, "HIV", "TBOO")
    corrected = await ward.add(ward.north, "HIV", amends=await ward.add(ward.north, "HIV"))
    about = RecordMetadata(patient=PIA.key, categories=("laboratory", "genetics"))
    genetic = (await ward.north.uploads.upload(content_of(b"BRCA1"), about)).record

    shown = await preview(ward, ward.north)

    assert [named(shown, topic) for topic in ("HIV", "genetics")] == [
        {typed_id("r", corrected)},
        {typed_id("r", genetic)},
    ]


async def test_the_preview_lists_the_unchecked_scan_that_a_hidden_topic_shuts(ward: Labelling) -> None:
    ward.let_read()
    about = RecordMetadata(patient=PIA.key, categories=("document",), doubts=(SCAN,))
    scan = (await ward.north.uploads.upload(content_of(b"pixels"), about)).record
    assert "unchecked" not in await preview(ward, ward.north)

    ward.exclude(await ward.written(draft("deny", "MH")))

    shown = await preview(ward, ward.north)
    assert (shown["records"], [each["record"] for each in shown["unchecked"]]) == ([], [typed_id("r", scan)])
    with pytest.raises(ReleaseRefusedError, match="withholds"):
        await ward.reads(EVE, scan)


async def test_the_preview_tells_a_letter_with_results_from_a_result(ward: Labelling) -> None:
    about = RecordMetadata(patient=PIA.key, categories=("laboratory", "document"), sensitivities=("PSY",))
    await ward.north.uploads.upload(content_of(b"letter"), about)

    (letter,) = (await preview(ward, ward.north))["records"]

    assert letter["categories"] == ["laboratory", "document"]


async def test_the_preview_creates_no_key_and_no_other_hospital_gives_one(ward: Labelling) -> None:
    empty = await preview(ward, ward.north)

    assert (empty, key_at(ward.north)) == ({"records": [], "not_covered": []}, None)
    assert (await preview(ward, ward.south))["code"] == "labels.other_hospital"
