from typing import Any

import msgspec
import pytest
import trio

import node.hospital.records.release.copies
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Period
from caretrace.protocol.record import RequestErasure
from node.hospital.records.release.copies import COPY_ANSWER, COPY_REQUEST, RecordCopyError, RecordCopyKeyResponse
from node.hospital.vault.data_keys import DataKey
from tests.support.hospitals import BEN, CONTENT, PIA, Hospitals, blob_of, copied, hold, read, whole
from tests.support.provisions import provision


async def test_a_reader_is_served_by_a_copy_when_the_custodian_is_away(hospitals: Hospitals) -> None:
    size_bytes = await copied(hospitals, hospitals.east)
    access = hospitals.permit()
    del hospitals.south.peers.nodes["north"]

    released = await hospitals.south.record_fetcher.fetch_key(access)
    blob = await blob_of(hospitals.south, access)

    assert len(blob) == size_bytes == released.size_bytes
    assert read(released, blob, hospitals.release(access), BEN) == CONTENT
    assert hospitals.servings(access) == [released.served]


async def test_nobody_gets_a_copy_whom_the_ledger_does_not_name(hospitals: Hospitals) -> None:
    with pytest.raises(RecordCopyError) as refused:
        await hospitals.east.record_copies.fetch(hospitals.record)
    asked_all_the_same = await hospitals.north.record_copies.on_request(
        "east", b"\x93\xc4\x20" + hospitals.record + b"\x00\xc0"
    )

    assert refused.value.code == "record.not_holder"
    assert b"record.not_holder" in asked_all_the_same


async def test_an_offset_beyond_the_end_of_a_record_is_refused(hospitals: Hospitals) -> None:
    size_bytes = await copied(hospitals, hospitals.east)

    answer = await hospitals.north.record_copies.on_request("east", encode([hospitals.record, 0, size_bytes + 1]))

    assert COPY_ANSWER.decode(answer).code == "record.not_permitted"


async def test_nobody_gets_a_copy_of_a_day_that_the_patient_has_not_let_them_have(hospitals: Hospitals) -> None:
    # Attack: the ledger knows the year of a record alone, and takes a member for a holder that asks for another day.
    hold(hospitals, hospitals.east, days=Period(2026_01_01, 2026_11_02))

    with pytest.raises(RecordCopyError) as refused:
        await hospitals.east.record_copies.fetch(hospitals.record)
    hospitals.chain.grant(PIA, provision(members=("east",), purposes=("TREAT",), days=Period(2026_11_03, None)))

    assert refused.value.code == "record.not_permitted"
    assert await whole(hospitals, hospitals.east) > 0


async def test_a_copy_is_fetched_once_and_from_another_copy_as_well(hospitals: Hospitals) -> None:
    first = await copied(hospitals, hospitals.east)
    files = hospitals.east.files()
    again = await whole(hospitals, hospitals.east)
    del hospitals.south.peers.nodes["north"]

    assert again == first
    assert hospitals.east.files() == files
    assert await copied(hospitals, hospitals.south) == first


async def test_what_one_holder_has_begun_to_give_another_goes_on_with(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    await copied(hospitals, hospitals.south)
    hold(hospitals, hospitals.east)
    monkeypatch.setattr(node.hospital.records.release.copies, "TURN_S", 0)
    asked = []
    answer = hospitals.south.record_copies.on_request

    async def noted(peer: str, payload: bytes) -> bytes:
        asked.append(COPY_REQUEST.decode(payload).offset)
        return await answer(peer, payload)

    monkeypatch.setattr(hospitals.south.record_copies, "on_request", noted)

    begun = await hospitals.east.record_copies.fetch(hospitals.record)
    del hospitals.east.peers.nodes["north"]
    ended = await hospitals.east.record_copies.fetch(hospitals.record)

    assert 0 < begun.received_bytes < begun.size_bytes == ended.received_bytes
    assert asked == [begun.received_bytes]


async def test_where_a_holder_gives_something_else_the_copy_comes_from_another(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    size_bytes = await copied(hospitals, hospitals.south)
    answer = hospitals.north.record_copies.on_request

    async def changed(peer: str, payload: bytes) -> bytes:
        given = bytearray(await answer(peer, payload))
        given[-1] ^= COPY_REQUEST.decode(payload).offset is not None
        return bytes(given)

    monkeypatch.setattr(hospitals.north.record_copies, "on_request", changed)

    assert await copied(hospitals, hospitals.east) == size_bytes
    assert len([name for name in hospitals.east.files() if not name.startswith("datakeys/")]) == 1


@pytest.mark.parametrize(
    "lie",
    [{"sealed_key": bytes(80)}, {"date": "2019-11-03"}, {"date": "tomorrow"}],
    ids=["another key", "a day of another year", "no day"],
)
async def test_where_a_holder_gives_another_key_or_day_they_come_from_another(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch, lie: dict[str, Any]
) -> None:
    size_bytes = await copied(hospitals, hospitals.south)
    answer = hospitals.north.record_copies.on_request

    async def changed(peer: str, payload: bytes) -> bytes:
        given = COPY_ANSWER.decode(await answer(peer, payload))
        return encode(msgspec.structs.replace(given, **lie) if isinstance(given, RecordCopyKeyResponse) else given)

    monkeypatch.setattr(hospitals.north.record_copies, "on_request", changed)

    assert await copied(hospitals, hospitals.east) == size_bytes
    copy = hospitals.east.data_keys.get(hospitals.record).copy
    assert copy is not None
    assert copy.date == "2026-11-03"


async def test_who_gave_something_else_is_not_asked_for_ever_while_the_others_are_away(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    await copied(hospitals, hospitals.south)
    hold(hospitals, hospitals.east)
    answer = hospitals.north.record_copies.on_request

    async def cut_short(peer: str, payload: bytes) -> bytes:
        given = COPY_ANSWER.decode(await answer(peer, payload))
        is_ciphertext = COPY_REQUEST.decode(payload).offset == 0
        return encode(msgspec.structs.replace(given, data=b"") if is_ciphertext else given)

    monkeypatch.setattr(hospitals.north.record_copies, "on_request", cut_short)
    del hospitals.east.peers.nodes["south"]

    first = await hospitals.east.record_copies.fetch(hospitals.record)
    with pytest.raises(RecordCopyError) as refused:
        await hospitals.east.record_copies.fetch(hospitals.record)

    assert first.received_bytes == 0
    assert refused.value.code == "record.changed"


async def test_what_does_not_open_to_what_the_ledger_commits_to_is_not_kept(hospitals: Hospitals) -> None:
    vault = hospitals.north.vault
    blob = hospitals.north.data_keys.get(hospitals.record).blob
    changed = bytearray(vault.read(blob, 0) + vault.read(blob, 1 << 20))
    changed[len(changed) // 2] ^= 1
    vault.remove(blob)
    with vault.begin_with_id(blob) as file:
        file.write(changed)
        file.keep()

    with pytest.raises(RecordCopyError) as refused:
        await copied(hospitals, hospitals.east)

    assert refused.value.code == "record.changed"
    assert hospitals.east.files() == []


async def test_nothing_stays_of_a_copy_that_comes_while_the_patient_has_it_erased(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    chain = hospitals.chain
    keys = hospitals.east.data_keys
    keep = keys.keep

    def keep_late(record: bytes, data_key: DataKey) -> None:
        keep(record, data_key)
        trio.from_thread.run_sync(ask)

    def ask() -> None:
        chain.do("record.request_erasure", RequestErasure(hospitals.record), [PIA])

    monkeypatch.setattr(keys, "keep", keep_late)
    with pytest.raises(RecordCopyError) as refused:
        await copied(hospitals, hospitals.east)

    assert refused.value.code == "record.erased"
    assert hospitals.east.files() == []
