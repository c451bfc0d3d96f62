"""One request asks for a permit for several records, and brings all that is needed to open them."""

import time
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import httpx
import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import Release, decrypt_stream, open_data_key
from caretrace.protocol.access import DiscloseRecords, RequestReads
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.transaction import encode_envelope
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.entries import RECORDS
from tests.support import story
from tests.support.api_server import operating, services_of
from tests.support.descriptions import open_descriptions
from tests.support.hospitals import BEN, PIA, Hospitals, content_of
from tests.support.live_node import sealing_secret
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, of_member

DORA = Actor("dora")


class Ward(Hospitals):
    """North keeps a result and a letter of pia's, and ben of south may read the result."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.chain.enrol(DORA)
        self.result, self.letter = (self.add(category) for category in ("laboratory", "document"))
        self.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",), categories=("laboratory",)))

    def add(self, category: str) -> bytes:
        about = RecordMetadata(patient=PIA.key, categories=(category,), days=(2026_11_03, 2026_11_03))
        return trio.run(self.north.uploads.upload, content_of(category.encode()), about).record

    def envelope(self, *records: bytes) -> bytes:
        return self.chain.sign("access.request/2", RequestReads(records, "TREAT"), [BEN], "south").envelope


@pytest.fixture
def ward(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Ward]:
    # Signed requests are judged by the real clock.
    monkeypatch.setattr(story, "START_MS", int(time.time() * 1000) - 60_000)
    made = Ward(tmp_path)
    yield made
    made.chain.close()


@pytest.fixture
async def south(ward: Ward, tmp_path: Path) -> AsyncIterator[httpx.AsyncClient]:
    async with operating(services_of(ward.south, ward.chain), tmp_path / "s.sock") as client:
        yield client


async def ask(client: httpx.AsyncClient, envelope: bytes, **more: object) -> httpx.Response:
    headers = {"content-type": "application/msgpack"}
    return await client.post("/v1/accesses?contents=true", content=envelope, headers=headers, **more)


async def test_one_request_brings_keys_and_contents_and_says_what_is_refused(
    ward: Ward, south: httpx.AsyncClient
) -> None:
    answer = (await ask(south, ward.envelope(ward.result, ward.letter))).json()

    (read,) = answer["reads"]
    (refused,) = answer["refused"]
    assert (refused["record"], refused["code"]) == (typed_id("r", ward.letter), "consent.denied")
    entry = RECORDS.get(ward.chain.kept.state, ward.result)
    chain_id = ward.chain.genesis.chain_id
    assert entry is not None
    access = parse_typed_id("a", read["access"])
    secret = sealing_secret(BEN)
    release = Release(
        chain_id=chain_id,
        access=access,
        record=ward.result,
        version=0,
        recipient=BEN.key,
        sealing_key=BEN.sealing_key,
        purpose="TREAT",
        commitment=entry.commitment,
    )
    key = open_data_key(secret, bytes.fromhex(read["sealed_key"]), release)
    assert b"".join(decrypt_stream(key, [b64decode(read["content"])], entry.commitment)) == b"laboratory"
    (told,) = open_descriptions(secret, bytes.fromhex(answer["descriptions"][0]), chain_id)
    assert (told.access, told.content_type, told.date) == (access, "text/plain", "2026-11-03")


async def test_the_receipts_of_request_serving_and_registration_come_along_if_they_are_wanted(
    ward: Ward, south: httpx.AsyncClient
) -> None:
    envelope, headers = ward.envelope(ward.result), {"content-type": "application/msgpack"}

    answer = (await south.post("/v1/accesses?receipts=true", content=envelope, headers=headers)).json()

    (read,) = answer["reads"]
    named = (answer["transaction"], read["served"], read["registered"])
    singly = {each: (await south.get(f"/v1/transactions/{each}/receipt")).content for each in named}
    assert {each: b64decode(receipt) for each, receipt in answer["receipts"].items()} == singly
    assert "receipts" not in (await ask(south, envelope)).json()


async def test_the_same_request_again_gets_the_same_permit(ward: Ward, south: httpx.AsyncClient) -> None:
    envelope = ward.envelope(ward.result)

    first = (await ask(south, envelope)).json()
    again = (await ask(south, envelope)).json()

    names = ("access", "served", "registered")
    assert [first["reads"][0][name] for name in names] == [again["reads"][0][name] for name in names]


async def test_a_request_that_permits_nothing_is_refused_with_its_transaction(
    ward: Ward, south: httpx.AsyncClient
) -> None:
    answer = await ask(south, ward.envelope(ward.letter))

    assert (answer.status_code, answer.json()["code"]) == (403, "consent.denied")
    assert (await south.get(f"/v1/transactions/{answer.json()['transaction']}")).json()["status"] == "consent.denied"


async def test_only_a_signed_request_of_this_kind_is_taken(ward: Ward, south: httpx.AsyncClient) -> None:
    other = ward.chain.sign("access.request/2", RequestReads((ward.result,), "TREAT"), [BEN], "south").body_bytes

    assert [(await ask(south, each)).status_code for each in (b"", b"{}", other)] == [400] * 3


async def test_over_the_network_the_reader_alone_is_answered(ward: Ward, tmp_path: Path) -> None:
    async with letting_people_in(services_of(ward.south, ward.chain), tmp_path / "s.sock") as client:
        envelope = ward.envelope(ward.result)
        strange = await ask(client, envelope, auth=By(DORA))
        own = await ask(client, envelope, auth=By(BEN))

    assert (strange.status_code, strange.json()["code"]) == (403, "http.not_yours")
    assert len(own.json()["reads"]) == 1


def disclosure(ward: Ward, *records: bytes, holder: str = "north") -> bytes:
    """Return the envelope of a disclosure that only ben has signed."""
    signers = [BEN, of_member(holder, "service")]
    signed = ward.chain.sign("access.disclose", DiscloseRecords(records, holder, "TREAT"), signers, "south")
    return encode_envelope(signed.body_bytes, signed.signatures[:1])


async def disclose(client: httpx.AsyncClient, envelope: bytes, **more: object) -> httpx.Response:
    headers = {"content-type": "application/msgpack"}
    return await client.post("/v1/accesses/disclosures", content=envelope, headers=headers, **more)


async def test_a_disclosure_is_sent_only_by_its_reader_and_releases_its_keys_once(ward: Ward, tmp_path: Path) -> None:
    async with letting_people_in(services_of(ward.south, ward.chain), tmp_path / "s.sock") as client:
        envelope = disclosure(ward, ward.result)
        strange, own, again = [(await disclose(client, envelope, auth=By(who))).json() for who in (DORA, BEN, BEN)]

    assert (strange["code"], again["code"]) == ("http.not_yours", "tx.replayed")
    assert [each["record"] for each in own["reads"]] == [typed_id("r", ward.result)]


async def test_a_disclosure_with_a_refused_record_releases_nothing(ward: Ward, south: httpx.AsyncClient) -> None:
    answer = (await disclose(south, disclosure(ward, ward.result, ward.letter))).json()

    assert answer == {"reads": [], "sealed_keys": "", "withheld": [typed_id("r", ward.letter)]}


async def test_whoever_learns_what_is_withheld_is_in_the_access_log(ward: Ward, south: httpx.AsyncClient) -> None:
    await disclose(south, disclosure(ward, ward.letter))

    logged = ward.south.access_log.daily_entries(story.START_MS, ward.chain.time_ms + 86_400_000)
    assert list(logged) == [(encode_did(BEN.key), "list of records", encode_did(PIA.key))]


async def test_only_a_disclosure_by_the_custodian_is_taken(ward: Ward, south: httpx.AsyncClient) -> None:
    wrong = (
        b"",
        ward.envelope(ward.result),
        disclosure(ward, ward.result, holder="south"),
        disclosure(ward, bytes(32)),
    )

    assert [(await disclose(south, each)).status_code for each in wrong] == [400] * 4
