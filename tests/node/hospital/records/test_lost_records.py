"""What a hospital has lost of a record comes back from another that holds it, as it was registered, or not at all."""

import shutil
from collections.abc import Callable
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from caretrace.protocol.codec import encode
from caretrace.protocol.record import DestroyedRecord, RequestErasure
from node.hospital.member.custodian import PeerRefusal
from node.hospital.records.release.copies import COPY_ANSWER, COPY_REQUEST, RecordCopyError, RecordCopyRequest
from node.hospital.records.store.held_records import IntegrityReport
from node.hospital.vault.data_keys import DataKey
from tests.support.hospitals import BEN, CONTENT, PIA, Hospitals, blob_of, change_record, copied, read, whole
from tests.support.live_node import MemberNode
from tests.support.small_ledger import service
from tests.support.store_damage import damage_row

Damage = Callable[[MemberNode, bytes], None]


def change_ciphertext(node: MemberNode, record: bytes) -> None:
    change_record(node, record)


def forge_ciphertext(node: MemberNode, record: bytes) -> None:
    change_record(node, record, forges=True)


def lose_ciphertext(node: MemberNode, record: bytes) -> None:
    node.vault.remove(node.data_keys.get(record).blob)


def change_key(node: MemberNode, record: bytes) -> None:
    damage_row(node.store.place, record.hex())


def lose_key(node: MemberNode, record: bytes) -> None:
    node.data_keys.destroy(record)


def lose_all(node: MemberNode, record: bytes) -> None:
    lose_ciphertext(node, record)
    lose_key(node, record)


def inspected(node: MemberNode) -> IntegrityReport:
    return node.vault_verifier.run(lambda _done, _of: None)


async def refused(hospitals: Hospitals, node: MemberNode) -> str:
    with pytest.raises(RecordCopyError) as error:
        await whole(hospitals, node, anew=True)
    return error.value.code


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage", [change_ciphertext, forge_ciphertext, lose_ciphertext, change_key, lose_key, lose_all]
)
@pytest.mark.parametrize("name", ["north", "east"], ids=["its custodian", "who has a copy"])
async def test_what_a_holder_has_lost_comes_back_from_another_and_is_served_again(
    hospitals: Hospitals, damage: Damage, name: str
) -> None:
    await copied(hospitals, hospitals.east)
    access = hospitals.permit()
    node = hospitals.south.peers.nodes[name]
    damage(node, hospitals.record)
    before = inspected(node)

    await whole(hospitals, node, anew=True)
    hospitals.south.peers.nodes = {name: node}

    released = await hospitals.south.record_fetcher.fetch_key(access)
    blob = await blob_of(hospitals.south, access)
    assert [each.record for each in before.damaged] == [hospitals.record]
    assert inspected(node) == IntegrityReport(1, ())
    assert read(released, blob, hospitals.release(access), BEN) == CONTENT


async def test_nothing_stays_of_what_was_damaged(hospitals: Hospitals) -> None:
    await copied(hospitals, hospitals.east)
    change_ciphertext(hospitals.north, hospitals.record)

    await whole(hospitals, hospitals.north, anew=True)

    (blob,) = [name.removeprefix("vault/") for name in hospitals.north.files() if name.startswith("vault/")]
    assert blob == hospitals.north.data_keys.get(hospitals.record).blob.hex()


async def test_a_holder_that_gives_something_else_takes_the_place_of_nothing(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    await copied(hospitals, hospitals.east)
    await copied(hospitals, hospitals.south)
    south = hospitals.north.peers.nodes.pop("south")
    change_ciphertext(hospitals.north, hospitals.record)
    before = hospitals.north.files()
    answer = hospitals.east.record_copies.on_request

    async def changed(peer: str, payload: bytes) -> bytes:
        given = bytearray(await answer(peer, payload))
        given[-1] ^= COPY_REQUEST.decode(payload).offset is not None
        return bytes(given)

    monkeypatch.setattr(hospitals.east.record_copies, "on_request", changed)
    alone = await refused(hospitals, hospitals.north)
    after = hospitals.north.files()
    hospitals.north.peers.nodes["south"] = south

    assert (alone, after) == ("record.changed", before)
    assert await whole(hospitals, hospitals.north, anew=True)
    assert inspected(hospitals.north) == IntegrityReport(1, ())


async def test_what_nobody_else_holds_is_lost_and_that_is_said_at_once(hospitals: Hospitals) -> None:
    lose_ciphertext(hospitals.north, hospitals.record)

    assert await refused(hospitals, hospitals.north) == "record.not_held"


async def test_who_should_have_destroyed_a_record_gets_it_from_nobody(hospitals: Hospitals) -> None:
    """Attack: a hospital that wants back what its patient had erased asks one that has not got round to it."""
    chain = hospitals.chain
    record = hospitals.record
    await copied(hospitals, hospitals.east)
    lose_all(hospitals.north, record)
    asked = encode(RecordCopyRequest(record, 0, None))

    chain.do("record.request_erasure", RequestErasure(record), [PIA])
    while_it_owes = await refused(hospitals, hospitals.north)
    answers = [COPY_ANSWER.decode(await hospitals.east.record_copies.on_request("north", asked))]
    chain.do("record.destroyed", DestroyedRecord(record), [service("north")])
    afterwards = await refused(hospitals, hospitals.north)
    answers.append(COPY_ANSWER.decode(await hospitals.east.record_copies.on_request("north", asked)))

    codes = [answer.code for answer in answers if isinstance(answer, PeerRefusal)]
    assert [while_it_owes, afterwards] == codes == ["record.erased", "record.not_holder"]
    assert hospitals.north.files() == []


async def test_nothing_stays_of_a_record_that_comes_back_while_its_patient_has_it_erased(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    await copied(hospitals, hospitals.east)
    change_ciphertext(hospitals.north, hospitals.record)
    keep = hospitals.north.data_keys.keep

    def keep_late(record: bytes, data_key: DataKey) -> None:
        keep(record, data_key)
        asking = RequestErasure(record)
        trio.from_thread.run_sync(hospitals.chain.do, "record.request_erasure", asking, [PIA])

    monkeypatch.setattr(hospitals.north.data_keys, "keep", keep_late)

    assert await refused(hospitals, hospitals.north) == "record.erased"
    assert hospitals.north.files() == []


async def test_a_custodian_believes_its_own_pointer_and_not_another_on_the_day_of_a_record(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Attack: by another day of the year the record would be read under a consent that leaves it out."""
    await copied(hospitals, hospitals.east)
    lose_all(hospitals.north, hospitals.record)
    answer = hospitals.east.record_copies.on_request

    async def changed(peer: str, payload: bytes) -> bytes:
        return (await answer(peer, payload)).replace(b"2026-11-03", b"2026-01-01")

    monkeypatch.setattr(hospitals.east.record_copies, "on_request", changed)
    await whole(hospitals, hospitals.north, anew=True)

    copy = hospitals.north.data_keys.get(hospitals.record).copy
    assert copy is not None
    assert copy.date == "2026-11-03"


@pytest.mark.parametrize("source", ["backup", "east"])
async def test_an_old_record_that_was_lost_gets_its_facts_at_the_start_after_its_return(
    hospitals: Hospitals, tmp_path: Path, source: str
) -> None:
    north = hospitals.north
    await copied(hospitals, hospitals.east)
    backup = shutil.copytree(north.folder / "vault", tmp_path / "backup")
    lose_ciphertext(north, hospitals.record)
    await north.fact_store.read_old_records(AsyncMock())

    if source == "backup":
        north.vault_verifier.run(lambda _done, _of: None, backup)
    else:
        await whole(hospitals, north, anew=True)
    await north.fact_store.read_old_records(AsyncMock())

    assert north.fact_store.find(hospitals.record) is not None
