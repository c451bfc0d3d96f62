"""Records that an earlier release has stored: what is wrong with them is found, and corrected once."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id, typed_id
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.policy import UNDATED
from tests.support.api_server import operating, services_of
from tests.support.hospitals import change_record, content_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor
from tests.support.snapshot_imports import drop_old_blocks

PIA = Actor("pia")
PCR = {"resourceType": "Observation", "id": "o-1", "code": {"text": "PCR"}, "effectiveDateTime": "2019-04-03"}


@pytest.fixture
async def client(tmp_path: Path, chain: LiveChain, north: MemberNode) -> AsyncIterator[httpx.AsyncClient]:
    chain.register(PIA)
    async with operating(services_of(north, chain), tmp_path / "n.sock") as asking:
        yield asking


async def stored(node: MemberNode, resource: dict[str, Any] | bytes, *categories: str, **about: Any) -> str:
    """Store a record as it was stated, whatever it says itself."""
    content = resource if isinstance(resource, bytes) else json.dumps(resource).encode()
    return typed_id(
        "r",
        (
            await node.uploads.upload(
                content_of(content), RecordMetadata(patient=PIA.key, categories=categories, **about)
            )
        ).record,
    )


async def listed(client: httpx.AsyncClient, **query: Any) -> list[dict[str, Any]]:
    found = list[dict[str, Any]]()
    following = ""
    while following is not None:
        answer = (await client.get("/v1/misfiled-records", params=query | {"after": following})).json()
        assert answer["unreadable"] == []
        found += answer["records"]
        following = answer["next"]
    return found


async def test_a_misfiled_record_is_listed_and_corrected_once(north: MemberNode, client: httpx.AsyncClient) -> None:
    record = await stored(north, PCR | {"meta": {"security": [{"code": "HIV"}]}}, "document")

    (found,) = await listed(client)
    corrected = await client.post(f"/v1/records/{record}/refile")
    again = await client.post(f"/v1/records/{corrected.json()['record']}/refile")

    assert (found["record"], found["wrong"]) == (record, ["category", "date", "sensitivity"])
    assert (found["filed"], found["right"]) == (
        {"categories": ["document"], "date": None},
        {"categories": ["laboratory", "document"], "date": "2019-04-03", "sensitivities": ["HIV"]},
    )
    assert (corrected.status_code, corrected.json()["amends"]) == (202, record)
    assert (again.status_code, "transaction" in again.json()) == (200, False)
    assert await listed(client) == []


@pytest.mark.parametrize(
    ("resource", "stated", "days", "right"),
    [
        # The first release read no category that it did not know, and of the dates only some.
        (PCR, ("document",), UNDATED, (["laboratory", "document"], "2019-04-03")),
        # Somebody stated this category; the resource adds its own.
        (
            PCR | {"category": [{"coding": [{"code": "GE"}]}]},
            ("note",),
            (2019_04_03,) * 2,
            (["genetics", "note"], "2019-04-03"),
        ),
        # The day on which it was written was taken for the clinical one.
        (
            {"resourceType": "Condition", "onsetDateTime": "2019", "recordedDate": "2026-02-03"},
            ("condition",),
            (2026_02_03,) * 2,
            (["condition"], "2019-01-01/2019-12-31"),
        ),
        (
            {"resourceType": "Condition", "onsetAge": {"value": 17}, "recordedDate": "2026-02-03"},
            ("condition",),
            (2026_02_03,) * 2,
            (["condition"], "1850-01-01/2026-02-03"),
        ),
        # This day is not in the resource, so somebody has stated it.
        (
            {"resourceType": "Condition", "onsetDateTime": "2019-05-06"},
            ("condition",),
            (2026_02_03,) * 2,
            (["condition"], "2019-05-06/2026-02-03"),
        ),
    ],
)
async def test_what_somebody_stated_is_kept_beside_what_the_resource_says(
    north: MemberNode,
    client: httpx.AsyncClient,
    resource: dict[str, Any],
    stated: tuple[str, ...],
    days: tuple[int, int],
    right: tuple[list[str], str],
) -> None:
    record = await stored(north, resource, *stated, days=days)

    (found,) = await listed(client)
    await client.post(f"/v1/records/{record}/refile")

    assert (found["right"]["categories"], found["right"]["date"]) == right
    assert await listed(client) == []


async def test_a_category_that_nobody_stated_is_replaced_on_request(
    north: MemberNode, client: httpx.AsyncClient
) -> None:
    record = await stored(north, PCR, "document", days=(2019_04_03,) * 2)

    (found,) = await listed(client, unstated="document")
    await client.post(f"/v1/records/{record}/refile", params={"unstated": "document"})

    assert found["right"]["categories"] == ["laboratory"]
    assert await listed(client, unstated="document") == await listed(client) == []


@pytest.mark.parametrize("content", [PCR | {"code": {"text": "HIV 1 RNA"}}, b"Diagnosis: HIV infection"])
async def test_a_record_about_a_topic_that_nobody_labelled_is_listed_and_labelled(
    north: MemberNode, client: httpx.AsyncClient, content: dict[str, Any] | bytes
) -> None:
    record = await stored(north, content, "laboratory", days=(2019_04_03,) * 2)

    (found,) = await listed(client)
    corrected = (await client.post(f"/v1/records/{record}/refile")).json()

    assert (found["wrong"], found["right"]["sensitivities"]) == (["sensitivity"], ["HIV"])
    assert (corrected["amends"], await listed(client)) == (record, [])


async def test_a_label_that_was_guessed_wrongly_is_removed_for_good_and_the_trail_shows_it(
    north: MemberNode, chain: LiveChain, client: httpx.AsyncClient
) -> None:
    about = {"patient": encode_did(PIA.key), "category": "laboratory"}
    test = json.dumps(PCR | {"code": {"text": "HIV screening declined; BRCA not asked"}})
    added = (await client.post("/v1/records", params=about, content=test)).json()
    assert [each for each in added["guesses"] if "HIV" in each]
    assert [each for each in added["guesses"] if "genetic" in each]

    url = f"/v1/records/{added['record']}/refile"
    corrected = (await client.post(url, params={"not_about": ["HIV", "genetics"]})).json()

    entry = RECORDS.get(chain.kept.state, parse_typed_id("r", corrected["record"]))
    assert entry is not None
    assert (corrected["amends"], entry.tags, entry.category) == (added["record"], (), "laboratory")
    trail = (await client.get(f"/v1/audit/patients/{about['patient']}")).json()["entries"]
    assert [line["labels_removed"] for line in trail if "amends" in line] == [1]
    assert await listed(client) == []
    # The same words in a corrected file are not guessed again, and what the file says itself always counts.
    again = {"amends": corrected["record"]}
    newest = (await client.post("/v1/records", params=again, content=test + " ")).json()
    assert newest["guesses"] == []
    labelled = json.dumps(PCR | {"meta": {"security": [{"code": "HIV"}]}})
    again = {"amends": newest["record"]}
    refused = await client.post("/v1/records", params=again | {"not_about": "HIV"}, content=labelled)
    assert (refused.status_code, refused.json()["field"]) == (400, "not_about")
    # A label that somebody has stated stays, also where a later correction does not say it.
    for content in (labelled, test):
        again = {"amends": (await client.post("/v1/records", params=again, content=content)).json()["record"]}
        entry = RECORDS.get(chain.kept.state, parse_typed_id("r", again["amends"]))
        assert entry is not None
        assert len(entry.tags) == 1


async def test_an_import_does_not_bring_a_denied_label_back(north: MemberNode, client: httpx.AsyncClient) -> None:
    query = {"patient": encode_did(PIA.key), "category": "laboratory", "once": "true"}
    guessed = query | {"sensitivity": "HIV", "guessed": "HIV"}
    content = json.dumps(PCR | {"code": {"text": "HIV screening declined"}})
    record = (await client.post("/v1/records", params=guessed, content=content)).json()["record"]
    corrected = (await client.post(f"/v1/records/{record}/refile", params={"not_about": "HIV"})).json()["record"]

    again = (await client.post("/v1/records", params=guessed, content=content)).json()
    stated = (await client.post("/v1/records", params=query | {"sensitivity": "HIV"}, content=content)).json()

    assert "transaction" not in again
    assert stated["amends"] == corrected


async def test_records_that_are_right_or_no_resource_are_not_listed(
    north: MemberNode, client: httpx.AsyncClient
) -> None:
    await stored(north, PCR, "laboratory", days=(2019_04_03,) * 2)
    await stored(north, b"%PDF-1.7 a letter", "note")
    await stored(north, b'{"a": "table"}', "genetics")

    assert await listed(client) == []


async def test_records_entered_in_error_or_of_another_patient_are_named(
    north: MemberNode, client: httpx.AsyncClient
) -> None:
    await north.mrn_index.link(Actor("max").key, ["urn:kis|77-2"])
    days = (2019_04_03,) * 2
    wrong = await stored(north, PCR | {"status": "entered-in-error"}, "laboratory", days=days)
    subject = {"identifier": {"system": "urn:kis", "value": "77-2"}}
    strange = await stored(north, PCR | {"subject": subject}, "laboratory", days=days)

    found = {each["record"]: (each["entered_in_error"], each["another_patient"]) for each in await listed(client)}

    assert found == {wrong: (True, False), strange: (False, True)}


async def test_pages_name_each_record_once_and_damaged_ones_too(
    north: MemberNode, client: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.servers.api.record_review.PAGE_RECORDS", 3)
    records = [await stored(north, PCR | {"id": f"o-{number}"}, "document") for number in range(7)]
    change_record(north, next(north.data_keys.records()))

    found = []
    unreadable = []
    checked = 0
    following = ""
    while following is not None:
        page = (await client.get("/v1/misfiled-records", params={"after": following})).json()
        found += [each["record"] for each in page["records"]]
        unreadable += page["unreadable"]
        checked = checked + page["checked"]
        following = page["next"]

    assert checked == 7
    assert sorted([*found, *(each["record"] for each in unreadable)]) == sorted(records)
    assert [each["code"] for each in unreadable] == ["vault.damaged"]


async def test_a_later_export_corrects_the_newest_version_of_a_corrected_record(
    north: MemberNode, client: httpx.AsyncClient
) -> None:
    def version(number: int, **more: Any) -> bytes:
        meta = {"versionId": str(number), "lastUpdated": f"2026-0{number}-05T06:00:00Z"}
        return json.dumps(PCR | {"meta": meta} | more).encode()

    async def imported(content: bytes) -> dict[str, Any]:
        query = {"patient": encode_did(PIA.key), "category": "laboratory", "once": "true"}
        return dict((await client.post("/v1/records", params=query, content=content)).json())

    record = await stored(north, version(1), "document")
    corrected = (await client.post(f"/v1/records/{record}/refile")).json()["record"]

    assert (await imported(version(1)))["record"] == corrected
    assert (await imported(version(2, status="amended")))["amends"] == corrected


async def test_a_misfiled_record_is_listed_although_its_block_is_not_stored(
    chain: LiveChain, north: MemberNode, client: httpx.AsyncClient
) -> None:
    record = await stored(north, PCR, "document")
    chain.register(Actor("later"))
    drop_old_blocks(chain.kept)

    assert [each["record"] for each in await listed(client)] == [record]
