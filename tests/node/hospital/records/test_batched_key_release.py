"""One answer of the custodian brings the keys of several records, after one serving."""

from collections.abc import Iterator
from pathlib import Path
from threading import Barrier

import pytest
import trio

from caretrace.keys.encryption import Release, decrypt_stream, open_data_key
from caretrace.protocol.access import RequestReads
from caretrace.protocol.codec import encode
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.read_messages import (
    CONTENTS_BYTES_MAX,
    RecordKeysRequest,
    ReleasedKeys,
    ReleasedKeyWithContent,
)
from node.ledger.contracts.entries import ACCESSES, RECORDS
from tests.support.descriptions import open_descriptions
from tests.support.hospitals import BEN, PIA, Hospitals, blob_of, content_of, copied
from tests.support.live_node import sealing_secret
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.store_damage import change_blob

RESULT = b'{"resourceType": "Observation", "code": {"text": "Sodium"}}'
SCAN = b"%PDF-1.7" + bytes(CONTENTS_BYTES_MAX)
CONTENTS = (RESULT, SCAN, b"plain words")


class Ward(Hospitals):
    """North keeps three more records of pia's, and ben of south may read them."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.records = [self.add(content) for content in CONTENTS]
        self.consent = self.grant()

    def add(self, content: bytes) -> bytes:
        about = RecordMetadata(patient=PIA.key, categories=("laboratory",), days=(2026_11_03, 2026_11_03))
        return trio.run(self.north.uploads.upload, content_of(content), about).record

    def ask(self, *records: bytes) -> tuple[bytes, ...]:
        outcome = self.chain.do("access.request/2", RequestReads(records, "TREAT"), [BEN], "south")
        assert outcome.code == "ok"
        accesses: tuple[bytes, ...] = outcome.events[0].accesses
        return accesses

    def open(self, read: ReleasedKeyWithContent, record: bytes, blob: bytes) -> bytes:
        """The content of a record, as ben's wallet opens it."""
        entry = RECORDS.get(self.chain.kept.state, record)
        assert entry is not None
        release = Release(
            chain_id=self.chain.genesis.chain_id,
            access=read.access,
            record=record,
            version=0,
            recipient=BEN.key,
            sealing_key=BEN.sealing_key,
            purpose="TREAT",
            commitment=entry.commitment,
        )
        key = open_data_key(sealing_secret(BEN), read.sealed_key, release)
        return b"".join(decrypt_stream(key, [blob], entry.commitment))


@pytest.fixture
def ward(tmp_path: Path) -> Iterator[Ward]:
    made = Ward(tmp_path)
    yield made
    made.chain.close()


async def fetched(ward: Ward, accesses: tuple[bytes, ...], *, with_contents: bool = True) -> ReleasedKeys:
    (answer,) = await ward.south.record_fetcher.fetch_keys(accesses, with_contents=with_contents)
    return answer


async def test_one_serving_opens_all_and_small_contents_come_along(ward: Ward) -> None:
    accesses = ward.ask(*ward.records)

    answer = await fetched(ward, accesses)

    assert [read.access for read in answer.reads] == list(accesses)
    assert len({read.served for read in answer.reads}) == 1
    assert [read.data is not None for read in answer.reads] == [True, False, True]
    for read, record, content in zip(answer.reads, ward.records, CONTENTS, strict=True):
        assert ward.open(read, record, read.data or await blob_of(ward.south, read.access)) == content


async def test_the_reader_alone_is_told_what_the_records_are(ward: Ward) -> None:
    accesses = ward.ask(*ward.records)

    answer = await fetched(ward, accesses, with_contents=False)

    told = open_descriptions(sealing_secret(BEN), answer.descriptions, ward.chain.genesis.chain_id)
    assert [(each.content_type, each.title, each.size_bytes, each.date) for each in told] == [
        ("application/fhir+json", "Sodium", len(RESULT), "2026-11-03"),
        ("application/pdf", "", len(SCAN), "2026-11-03"),
        ("text/plain", "", len(CONTENTS[2]), "2026-11-03"),
    ]
    assert {read.data for read in answer.reads} == {None}
    assert b"Sodium" not in answer.descriptions


async def test_the_same_permit_is_answered_again_without_a_second_serving(ward: Ward) -> None:
    accesses = ward.ask(*ward.records)

    first = await fetched(ward, accesses)
    again = await fetched(ward, accesses)

    assert [read.served for read in first.reads] == [read.served for read in again.reads]


async def test_what_is_damaged_is_not_served_and_the_rest_is(ward: Ward) -> None:
    accesses = ward.ask(ward.records[0], ward.records[2])
    entry = RECORDS.get(ward.chain.kept.state, ward.records[0])
    assert entry is not None
    blob = ward.north.data_keys.locate(ward.records[0], entry.pointer, entry.commitment).blob
    change_blob(ward.north.vault, blob, 60, forges=True)

    answer = await fetched(ward, accesses)

    assert [(each.access, each.code) for each in answer.withheld] == [(accesses[0], "record.damaged")]
    assert [read.access for read in answer.reads] == [accesses[1]]
    entries = [ACCESSES.get(ward.chain.kept.state, access) for access in accesses]
    assert [entry is not None and entry.served_height is not None for entry in entries] == [False, True]


async def test_what_the_custodian_has_lost_comes_from_another_that_holds_it(ward: Ward) -> None:
    await copied(ward, ward.east)
    accesses = ward.ask(ward.record, ward.records[2])
    entry = RECORDS.get(ward.chain.kept.state, ward.record)
    assert entry is not None
    blob = ward.north.data_keys.locate(ward.record, entry.pointer, entry.commitment).blob
    ward.north.vault.remove(blob)

    answers = await ward.south.record_fetcher.fetch_keys(accesses, with_contents=False)

    assert {read.access for answer in answers for read in answer.reads} == {*accesses}
    assert [each for answer in answers for each in answer.withheld] == []


async def test_after_a_revocation_no_key_leaves(ward: Ward) -> None:
    accesses = ward.ask(*ward.records)
    ward.chain.revoke(PIA, ward.consent)

    answer = await fetched(ward, accesses)

    assert answer.reads == ()
    assert {each.code for each in answer.withheld} == {"consent.denied"}


async def test_another_member_gets_nothing(ward: Ward) -> None:
    accesses = ward.ask(*ward.records)

    payload = await ward.east.peers.request("north", "custody.keys", encode(RecordKeysRequest(accesses, 1, True)), 1.0)

    assert b"access.not_found" in payload


async def test_a_slow_vault_is_asked_for_several_records_at_once(ward: Ward, monkeypatch: pytest.MonkeyPatch) -> None:
    both = Barrier(2)
    read = ward.north.vault.read

    def read_beside_another(blob: bytes, offset: int) -> bytes:
        both.wait(timeout=60)
        return read(blob, offset)

    monkeypatch.setattr(ward.north.vault, "read", read_beside_another)

    answer = await fetched(ward, ward.ask(ward.records[0], ward.records[2]), with_contents=False)

    assert len(answer.reads) == 2


async def test_what_one_call_cannot_decide_is_served_by_several(ward: Ward, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.ledger.contracts.access_decisions.PROVISIONS_PER_MEMBER_MAX", 3)
    accesses = ward.ask(*ward.records)
    ward.grant()

    answer = await fetched(ward, accesses, with_contents=False)

    assert [read.access for read in answer.reads] == list(accesses)
    assert len({read.served for read in answer.reads}) == len(accesses)


async def test_nobody_is_told_what_another_reader_may_read(ward: Ward) -> None:
    cara = Actor("cara")
    ward.chain.enrol(cara)
    ward.chain.grant(PIA, provision(practitioners=(cara.key,), purposes=("TREAT",), records=(ward.records[2],)))
    own = ward.chain.request(cara, ward.records[2])
    (others,) = ward.ask(ward.records[0])
    for access in (own, others):
        await fetched(ward, (access,))

    with pytest.raises(ReleaseRefusedError) as withheld:
        await fetched(ward, (others, own))

    assert withheld.value.code == "access.not_alike"
