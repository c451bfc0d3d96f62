import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Release, decrypt_stream, open_data_key, open_pointer
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.codes import categories_in
from node.formats.analysis import large_files
from node.hospital.records.ingest import service as ingest
from node.hospital.records.store.held_records import read_record_categories_and_dates
from node.ledger.contracts.entries import RECORDS
from storage.database import DatabaseCorruptError
from tests.support.api_server import operating, services_of, until
from tests.support.full_disk import files_no_larger_than
from tests.support.live_node import RECORD_BYTES_MAX, LiveChain, MemberNode, sealing_secret
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

PIA = Actor("pia")
BEN = Actor("ben")
CONTENT = b'{"resourceType": "Observation"}' * 50_000


@pytest.fixture
def south(tmp_path: Path, chain: LiveChain, north: MemberNode) -> MemberNode:
    node = MemberNode("south", tmp_path / "south", chain)
    node.peers.nodes = {"north": north}
    chain.register(PIA)
    chain.enrol(BEN)
    return node


def did(actor: Actor) -> str:
    return encode_did(actor.key)


async def add(client: httpx.AsyncClient, content: Any = CONTENT, **query: Any) -> httpx.Response:
    given = {"patient": did(PIA), "category": "laboratory"} | query
    return await client.post("/v1/records", params=given, content=content)


@pytest.mark.slow
async def test_the_whole_way_of_a_record_from_one_hospital_to_a_reader_at_another(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        added = await add(client, date="2026-11-03")
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",), categories=("laboratory",)))
    record = parse_typed_id("r", added.json()["record"])
    access = chain.request(BEN, record)
    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        blob = await client.get(f"/v1/accesses/{typed_id('a', access)}/content")
        released = (await client.post(f"/v1/accesses/{typed_id('a', access)}/key")).json()
        shown = (await client.get(f"/v1/records/{added.json()['record']}")).json()

    assert (added.status_code, added.json()["bytes"]) == (202, len(CONTENT))
    commitment = bytes.fromhex(shown["commitment"])
    release = Release(
        chain_id=chain.genesis.chain_id,
        access=access,
        record=record,
        version=0,
        recipient=BEN.key,
        sealing_key=BEN.sealing_key,
        purpose="TREAT",
        commitment=commitment,
    )
    key = open_data_key(sealing_secret(BEN), bytes.fromhex(released["sealed_key"]), release)
    assert b"".join(decrypt_stream(key, [blob.content], commitment)) == CONTENT
    assert released["size"] == len(blob.content) == int(blob.headers["content-length"])
    assert chain.kept.locate(bytes.fromhex(released["served"])) == (released["height"], 0)
    assert (shown["year"], shown["custodian"]) == (2026, "north")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "code", "field"),
    [
        ({"category": "gossip"}, "category.unknown", "category"),
        ({"patient": "did:web:example"}, "did.malformed", "patient"),
        ({"sensitivity": "NOSUCH"}, "sensitivity.unknown", "sensitivity"),
        ({"date": "2026-02-30"}, "request.invalid", "date"),
        ({"date": "last week"}, "request.invalid", "date"),
        ({"category": "x" * 300}, "request.invalid", "category"),
        ({"content": b""}, "record.empty", None),
    ],
)
async def test_a_record_that_cannot_be_taken_is_refused_by_name_and_leaves_nothing(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path, query: dict[str, Any], code: str, field: str
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        answer = await add(client, **query)

    assert (answer.status_code, answer.json()["code"], answer.json().get("field")) == (400, code, field)
    # The member's own key of names is made at its first use.
    assert {*north.files()} <= {"datakeys/names.key"}


async def test_a_full_disk_is_507_and_leaves_nothing(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        with files_no_larger_than(100_000):
            answer = await add(client, bytes(2_000_000))

    assert (answer.status_code, answer.json()["code"]) == (507, "vault.full")
    assert north.files() == []


async def test_a_damaged_block_is_named_and_the_node_goes_on_answering(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    damaged = DatabaseCorruptError("outcomes", "checksum mismatch", 1)

    def broken() -> dict[str, Any]:
        raise damaged

    async with operating(services_of(north, chain, status=broken), tmp_path / "n.sock") as client:
        answer = await client.get("/v1/status")
        after = await client.get("/livez")

    assert (answer.status_code, answer.json()["code"], after.status_code) == (500, damaged.code, 200)
    assert "outcomes" in answer.json()["detail"]


@pytest.mark.parametrize("is_length_told", [True, False])
async def test_a_record_over_the_limit_is_413_however_it_is_sent_and_leaves_nothing(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path, is_length_told: bool
) -> None:
    async def parts() -> AsyncIterator[bytes]:
        for _ in range(RECORD_BYTES_MAX // 65_536 + 1):
            yield bytes(65_536)

    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        answer = await add(client, bytes(RECORD_BYTES_MAX + 1) if is_length_told else parts())
        after = await add(client, b"small")

    assert (answer.status_code, answer.json()["code"]) == (413, "http.body_too_large")
    assert after.status_code == 202
    assert len([name for name in north.files() if name.startswith("vault/")]) == 1


async def test_an_upload_that_is_broken_off_leaves_nothing(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    path = tmp_path / "n.sock"
    head = f"POST /v1/records?patient={did(PIA)}&category=note HTTP/1.1\r\nhost: n\r\ncontent-length: 3000000\r\n\r\n"

    async with operating(services_of(north, chain), path):
        async with await trio.open_unix_socket(path) as stream:
            await stream.send_all(head.encode() + bytes(2_000_000))
            await until(lambda: north.files() != [])
        await until(lambda: north.files() == [])

    assert north.data_keys.pending() == []


async def test_without_a_permit_there_is_neither_key_nor_content(
    chain: LiveChain, south: MemberNode, tmp_path: Path
) -> None:
    unknown = typed_id("a", bytes(32))

    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        key = await client.post(f"/v1/accesses/{unknown}/key")
        content = await client.get(f"/v1/accesses/{unknown}/content")
        malformed = await client.get("/v1/accesses/r-abc/content")

    assert [(each.status_code, each.json()["code"]) for each in (key, content, malformed)] == [
        (404, "access.not_found"),
        (404, "access.not_found"),
        (400, "id.malformed"),
    ]


async def test_a_permit_that_was_revoked_is_403(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        record = parse_typed_id("r", (await add(client, b"content")).json()["record"])
    consent = chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    access = typed_id("a", chain.request(BEN, record))
    chain.revoke(PIA, consent)

    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        answer = await client.post(f"/v1/accesses/{access}/key")

    assert (answer.status_code, answer.json()["code"]) == (403, "consent.denied")


async def test_a_custodian_that_does_not_answer_is_503_with_since_when(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        record = parse_typed_id("r", (await add(client, b"content")).json()["record"])
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    access = typed_id("a", chain.request(BEN, record))
    south.peers.nodes = {}

    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        answer = await client.post(f"/v1/accesses/{access}/key")

    assert (answer.status_code, answer.json()["code"]) == (503, "custodian.unreachable")
    assert "north does not answer: connection refused; unreachable since 20" in answer.json()["detail"]
    assert "retry-after" in answer.headers


async def test_content_that_ends_in_the_midst_is_no_whole_answer(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        record = parse_typed_id("r", (await add(client, bytes(2_500_000))).json()["record"])
    consent = chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    access = typed_id("a", chain.request(BEN, record))
    asked = north.key_release.on_content_request

    async def revoked_in_between(peer: str, payload: bytes) -> bytes:
        answer = await asked(peer, payload)
        chain.revoke(PIA, consent)
        return answer

    north.key_release.on_content_request = revoked_in_between  # type: ignore[method-assign]
    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        with pytest.raises(httpx.RemoteProtocolError):
            await client.get(f"/v1/accesses/{access}/content")


async def test_content_is_given_from_any_byte_on(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        record = parse_typed_id("r", (await add(client, bytes(2_500_000))).json()["record"])
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    path = f"/v1/accesses/{typed_id('a', chain.request(BEN, record))}/content"

    async with operating(services_of(south, chain), tmp_path / "s.sock") as client:
        whole = (await client.get(path)).content
        size = len(whole)
        starts = (0, 1, 1 << 20, size - 1)
        parts = [await client.get(path, headers={"range": f"bytes={start}-"}) for start in starts]
        beyond = await client.get(path, headers={"range": f"bytes={size}-"})
        unknown = await client.get(path, headers={"range": "bytes=5-9"})

    assert [part.content for part in parts] == [whole[start:] for start in starts]
    assert [part.headers["content-range"] for part in parts] == [f"bytes {start}-{size - 1}/{size}" for start in starts]
    assert {part.status_code for part in parts} == {206}
    assert (beyond.status_code, beyond.headers["content-range"]) == (416, f"bytes */{size}")
    assert (unknown.status_code, unknown.content) == (200, whole)


async def test_the_tag_of_a_label_is_the_one_that_the_records_carry(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        added = await add(client, b"content", sensitivity=["PSY", "HIV"])
        tags = [
            (await client.get("/v1/labels", params={"patient": did(PIA), "sensitivity": label})).json()["tag"]
            for label in ("HIV", "PSY", "SDV")
        ]

    record = RECORDS.get(chain.kept.state, parse_typed_id("r", added.json()["record"]))
    assert record is not None
    assert {tag.hex() for tag in record.tags} == set(tags[:2])
    assert tags[2] not in tags[:2]


async def test_a_correction_that_states_no_category_keeps_all_of_its_record(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    genetic = b'{"resourceType": "Observation", "category": [{"coding": [{"code": "GE"}]}]}'
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        first = (await add(client, genetic)).json()["record"]
        content = b'{"resourceType": "Observation"}'
        second = (await client.post("/v1/records", params={"amends": first}, content=content)).json()["record"]

    known = []
    for name in (first, second):
        record = RECORDS.get(chain.kept.state, parse_typed_id("r", name))
        assert record is not None
        location = open_pointer(north.custodian.encryption_secrets, record.pointer, record.commitment)
        known.append(read_record_categories_and_dates(record, location).categories)
    assert known == [("genetics", "laboratory")] * 2


@pytest.mark.parametrize("is_once", [False, True])
async def test_a_huge_resource_is_filed_by_what_it_says_beside_its_attachments_or_else_under_everything(
    chain: LiveChain,
    north: MemberNode,
    south: MemberNode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_once: bool,
) -> None:
    monkeypatch.setattr(ingest, "SMALL_BYTES_MAX", 1000)
    for module in (ingest, large_files):
        monkeypatch.setattr(module, "RESOURCE_BYTES_MAX", 200_000)
    resource = {"resourceType": "Observation", "category": [{"coding": [{"code": "GE"}]}]}
    contents = (
        resource | {"note": [{"text": "x. " * 33_000}]},
        resource | {"component": [{"valueAttachment": {"data": "QUJD" * 100_000}}]},
        resource | {"note": [{"text": "x. " * 100_000}]},
        {"table": "x. " * 100_000},
    )

    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        added = [await add(client, json.dumps(each).encode(), once=is_once) for each in contents]

    assert [each.status_code for each in added] == [202] * 4
    filed = []
    for each in added:
        record = RECORDS.get(chain.kept.state, parse_typed_id("r", each.json()["record"]))
        assert record is not None
        location = open_pointer(north.custodian.encryption_secrets, record.pointer, record.commitment)
        filed.append((read_record_categories_and_dates(record, location).categories, len(record.tags)))
    assert filed[:2] == [(("genetics", "laboratory"), 0)] * 2
    assert (set(filed[2][0]), filed[2][1]) == (set(categories_in(0)), len(large_files.UNREADABLE["meta"]["security"]))
    assert filed[3] == (("laboratory",), 0)


async def test_hospital_software_finds_a_patient_by_the_number_that_an_import_brought(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    number = "urn:oid:2.999.1|N-1"
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        linked = await client.post("/v1/patient-numbers", params={"patient": did(PIA), "number": number, "keep": True})
        found = (await client.get("/v1/patient-numbers", params={"number": number})).json()
        by_id = (await client.get("/v1/patient-numbers", params={"id": found["id"]})).json()
        unknown = await client.get("/v1/patient-numbers", params={"number": "urn:oid:2.999.1|N-2"})
        unclear = await client.get("/v1/patient-numbers", params={"number": number, "patient": did(PIA)})

    assert linked.json()["standing"] == "first"
    assert found == by_id == {"patient": did(PIA), "id": found["id"], "numbers": [number]}
    assert (unknown.status_code, unknown.json()["code"]) == (404, "patient.unknown")
    assert unclear.status_code == 400


async def test_a_record_is_added_only_if_none_is_known_by_its_name(
    chain: LiveChain, north: MemberNode, south: MemberNode, tmp_path: Path
) -> None:
    name = "Observation?identifier=urn:oid:2.999.2|LAB-1"
    query = {"once": True, "source": name, "unless_named": True}
    contents = [json.dumps({"resourceType": "Observation", "status": "final", "note": text}) for text in ("a", "b")]
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        first, again = [await add(client, content, **query) for content in contents]
        other = await add(client, contents[1], **query | {"source": f"{name}2"})

    assert (first.status_code, again.status_code, other.status_code) == (202, 200, 202)
    assert again.json()["record"] == first.json()["record"] != other.json()["record"]
