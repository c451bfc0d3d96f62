from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import trio

from caretrace.keys.encryption import decrypt_stream, open_pointer
from caretrace.protocol.codes import CATEGORIES, LOINC, Category
from node.hospital.records.ingest.registrations import load_pending_registrations
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError, UploadService
from node.hospital.records.labels.service import InvalidLabelError
from node.ledger.contracts.entries import RECORDS
from tests.support.clocks import with_clock
from tests.support.live_node import LiveChain, MemberNode, all_is_done
from tests.support.small_ledger import Actor

PIA = Actor("pia")
ABOUT = RecordMetadata(patient=PIA.key, categories=("laboratory",), days=(2026_11_03, 2026_11_03))


@pytest.fixture
def chain(tmp_path: Path) -> Iterator[LiveChain]:
    live = LiveChain(tmp_path)
    live.register(PIA)
    yield live
    live.close()


@pytest.fixture
def north(chain: LiveChain, tmp_path: Path) -> MemberNode:
    return MemberNode("north", tmp_path / "north", chain)


async def stream_of(*parts: bytes) -> AsyncIterator[bytes]:
    for part in parts:
        await trio.lowlevel.checkpoint()
        yield part


async def settled(deposits: UploadService) -> None:
    """Let what the ledger has decided be done on disk."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(deposits.registrations.run)
        await all_is_done()
        nursery.cancel_scope.cancel()


async def test_a_record_that_comes_in_stands_on_the_ledger_and_opens_with_what_the_custodian_keeps(
    chain: LiveChain, north: MemberNode
) -> None:
    content = bytes(range(256)) * 1000

    deposited = await north.uploads.upload(stream_of(content[:1000], b"", content[1000:]), ABOUT)

    record = RECORDS.get(chain.kept.state, deposited.record)
    assert record is not None
    assert (record.patient, record.custodian, record.category, record.year) == (PIA.key, "north", "laboratory", 2026)
    location = open_pointer(north.custodian.encryption_secrets, record.pointer, record.commitment)
    key = north.data_keys.get(deposited.record)
    assert (location.date, location.size_bytes, location.blob) == ("2026-11-03", len(content), key.blob)
    assert b"".join(decrypt_stream(key.key, [north.vault.read(key.blob, 0)], record.commitment)) == content


async def test_after_the_commit_nothing_is_owed(chain: LiveChain, north: MemberNode) -> None:
    deposited = await north.uploads.upload(stream_of(b"content"), ABOUT)

    await settled(north.uploads)

    assert (north.uploads.undecided(), load_pending_registrations(north.data_keys)) == ((), {})
    assert f"datakeys/{deposited.record.hex()}" in north.files()


async def test_nothing_stays_of_a_record_that_the_ledger_refuses(chain: LiveChain, north: MemberNode) -> None:
    stranger = RecordMetadata(patient=Actor("nobody").key, categories=("laboratory",))

    await north.uploads.upload(stream_of(b"content"), stranger)
    await settled(north.uploads)

    assert north.files() == []


async def test_a_client_that_goes_away_in_the_midst_leaves_nothing(north: MemberNode) -> None:
    async def cut_short() -> AsyncIterator[bytes]:
        yield bytes(3 << 20)
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        await north.uploads.upload(cut_short(), ABOUT)

    assert north.files() == []


async def test_an_empty_record_is_refused_and_leaves_nothing(north: MemberNode) -> None:
    with pytest.raises(UploadError) as refused:
        await north.uploads.upload(stream_of(b""), ABOUT)

    assert refused.value.code == "record.empty"
    assert north.files() == []


async def test_a_call_that_the_node_does_not_take_leaves_nothing(chain: LiveChain, north: MemberNode) -> None:
    far = RecordMetadata(patient=PIA.key, categories=("laboratory",))
    context = with_clock(north.context, lambda: chain.time_ms + 2 * 86_400_000)
    a_day_ahead = UploadService(context, north.vault, north.data_keys, north.label_tags)

    with pytest.raises(UploadError) as refused:
        await a_day_ahead.upload(stream_of(b"content"), far)
    await settled(a_day_ahead)

    assert refused.value.code == "tx.too_far_future"
    assert north.files() == []


async def test_equal_labels_of_one_patient_have_equal_tags_and_of_another_patient_others(
    chain: LiveChain, north: MemberNode
) -> None:
    other = Actor("otto")
    chain.register(other)

    tags = []
    for patient, labels in ((PIA, ("HIV", "PSY")), (PIA, ("HIV", "HIV")), (other, ("HIV",))):
        deposited = await north.uploads.upload(
            stream_of(b"x"), RecordMetadata(patient=patient.key, categories=("note",), sensitivities=labels)
        )
        record = RECORDS.get(chain.kept.state, deposited.record)
        assert record is not None
        tags.append(set(record.tags))

    assert [len(each) for each in tags] == [2, 1, 1]
    assert tags[1] < tags[0]
    assert tags[2].isdisjoint(tags[0])
    assert tags[1] == {(await north.label_tags.for_rule(PIA.key, "HIV")).tag}


async def test_records_of_a_category_that_the_network_lacks_are_filed_under_an_older_one(
    chain: LiveChain, north: MemberNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(
        CATEGORIES,
        "nutrition",
        Category(name="nutrition", display="diets", system=LOINC, code="1-8", since=99, instead="laboratory"),
    )

    with_another = await north.uploads.upload(
        stream_of(b"x"), RecordMetadata(patient=PIA.key, categories=("nutrition", "note"))
    )
    alone = await north.uploads.upload(stream_of(b"y"), RecordMetadata(patient=PIA.key, categories=("nutrition",)))

    stored = [RECORDS.get(chain.kept.state, each.record) for each in (with_another, alone)]
    assert [record and record.category for record in stored] == ["note", "laboratory"]


async def test_an_unknown_sensitivity_is_refused_before_anything_is_stored(north: MemberNode) -> None:
    with pytest.raises(InvalidLabelError):
        await north.uploads.upload(
            stream_of(b"x"), RecordMetadata(patient=PIA.key, categories=("note",), sensitivities=("NOSUCH",))
        )

    assert north.files() == []
