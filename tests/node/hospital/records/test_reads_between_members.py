import threading
from dataclasses import replace

import pytest
import trio
import trio.testing

from caretrace.keys.encryption import BlobChangedError, SealError, open_data_key
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import PeerRefusal, ReleaseRefusedError
from node.hospital.records.release.read_messages import KEY_ANSWER, RecordKeyRequest, ReleasedKey
from node.hospital.vault.vault import PIECE_BYTES
from node.ledger.contracts.entries import ACCESSES
from node.ledger.mempool import Mempool
from tests.support.hospitals import BEN, CONTENT, PIA, Hospitals, blob_of, change_record, read, refusal_of
from tests.support.live_node import MemberNode, all_is_done, sealing_secret
from tests.support.small_ledger import of_member


async def test_a_permitted_reader_at_another_member_gets_the_record_byte_for_byte(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    blob = await blob_of(hospitals.south, access)
    released = await hospitals.south.record_fetcher.fetch_key(access)

    assert read(released, blob, hospitals.release(access), BEN) == CONTENT
    assert released.size_bytes == len(blob)


async def test_before_the_key_leaves_the_ledger_says_that_it_was_served(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    released = await hospitals.south.record_fetcher.fetch_key(access)

    entry = ACCESSES.get(hospitals.chain.kept.state, access)
    assert entry is not None
    assert entry.served_height == released.height
    assert hospitals.servings(access) == [released.served]


async def test_the_same_access_is_answered_again_also_after_a_restart_without_a_second_serving(
    hospitals: Hospitals,
) -> None:
    access = hospitals.permit()

    first = await hospitals.south.record_fetcher.fetch_key(access)
    again = await hospitals.south.record_fetcher.fetch_key(access)
    hospitals.south.peers.nodes["north"] = MemberNode("north", hospitals.north.folder, hospitals.chain)
    third = await hospitals.south.record_fetcher.fetch_key(access)

    assert hospitals.servings(access) == [first.served]
    assert first.served == again.served == third.served
    release = hospitals.release(access)
    keys = {open_data_key(sealing_secret(BEN), each.sealed_key, release) for each in (first, again, third)}
    assert len(keys) == 1


async def test_many_askings_at_once_make_one_serving(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    hospitals.chain.is_holding = True
    answers: list[ReleasedKey] = []

    async def ask() -> None:
        answers.append(await hospitals.south.record_fetcher.fetch_key(access))

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(ask)
        await all_is_done()
        waiting = len(hospitals.chain.held)
        hospitals.chain.order_held()

    assert (waiting, len(answers), len(hospitals.servings(access))) == (1, 5, 1)


async def test_patients_read_their_own_record_at_the_member_that_keeps_it(hospitals: Hospitals) -> None:
    access = hospitals.chain.request(PIA, hospitals.record, "north")

    blob = await blob_of(hospitals.north, access)
    released = await hospitals.north.record_fetcher.fetch_key(access)

    assert read(released, blob, hospitals.release(access, PIA), PIA) == CONTENT
    assert hospitals.servings(access) == [released.served]


async def test_the_sealed_key_opens_for_the_reader_alone(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    released = await hospitals.south.record_fetcher.fetch_key(access)

    for secret in (sealing_secret(PIA), *hospitals.south.custodian.encryption_secrets):
        with pytest.raises(SealError):
            open_data_key(secret, released.sealed_key, hospitals.release(access))


async def test_after_a_revocation_what_was_served_before_is_not_given_again(hospitals: Hospitals) -> None:
    consent = hospitals.grant()
    access = hospitals.chain.request(BEN, hospitals.record)
    await hospitals.south.record_fetcher.fetch_key(access)

    hospitals.chain.revoke(PIA, consent)

    assert await refusal_of(hospitals.south, access) == "consent.denied"


@pytest.mark.parametrize("is_served_first", [False, True])
async def test_a_revocation_that_comes_while_the_serving_is_ordered_withholds_the_key(
    hospitals: Hospitals, is_served_first: bool
) -> None:
    consent = hospitals.grant()
    access = hospitals.chain.request(BEN, hospitals.record)
    hospitals.chain.is_holding = True
    codes: list[str] = []

    async def ask() -> None:
        codes.append(await refusal_of(hospitals.south, access))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await all_is_done()
        # Both blocks are applied before the gatekeeper comes to run again.
        if is_served_first:
            hospitals.chain.order_held()
        hospitals.chain.revoke(PIA, consent)
        hospitals.chain.order_held()

    assert codes == ["consent.denied"]
    assert len(hospitals.servings(access)) == is_served_first


async def test_a_freeze_that_comes_while_the_serving_is_ordered_withholds_the_key(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    hospitals.chain.is_holding = True

    async def freeze() -> None:
        await all_is_done()
        await hospitals.north.chart_holds.freeze(PIA.key, None)
        hospitals.chain.order_held()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(freeze)
        assert await refusal_of(hospitals.south, access) == "file.frozen"


async def test_a_serving_that_is_not_committed_in_time_gives_no_key(
    hospitals: Hospitals, autojump_clock: trio.testing.MockClock
) -> None:
    access = hospitals.permit()
    hospitals.chain.is_holding = True

    assert await refusal_of(hospitals.south, access) == "access.not_served"


@pytest.mark.parametrize(
    ("reason", "told"), [("access.denied_too_often",) * 2, ("tx.payer_unbound", "access.not_served")]
)
async def test_a_serving_that_no_block_takes_is_told_by_its_reason(
    hospitals: Hospitals, reason: str, told: str
) -> None:
    access = hospitals.permit()
    pool = Mempool()
    hospitals.chain.is_holding = True
    hospitals.chain.commits.why_dropped = pool.why_dropped
    pool.on_drop(hospitals.chain.commits.wake)
    codes: list[str] = []

    async def ask() -> None:
        codes.append(await refusal_of(hospitals.south, access))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await all_is_done()
            (serving,) = hospitals.chain.held
            pool.add(serving)
            pool.drop([(serving, reason)])

    assert codes == [told]


async def test_a_custodian_that_lags_waits_for_the_block_of_the_permit(hospitals: Hospitals) -> None:
    hospitals.grant()
    wish = hospitals.chain.sign("access.request", RequestAccess(hospitals.record, "TREAT"), [BEN], "south")
    payload = encode(RecordKeyRequest(derived_id(wish.id), hospitals.chain.kept.head.header.height + 1))
    answers: list[bytes] = []

    async def ask() -> None:
        answers.append(await hospitals.north.key_release.on_key_request("south", payload))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await all_is_done()
        hospitals.chain.order(wish)

    assert isinstance(KEY_ANSWER.decode(answers[0]), ReleasedKey)


async def test_a_custodian_that_lags_too_far_says_that_it_may_be_asked_again(
    hospitals: Hospitals, autojump_clock: trio.testing.MockClock
) -> None:
    access = hospitals.permit()
    height = hospitals.chain.kept.head.header.height

    answer = await hospitals.north.key_release.on_key_request("south", encode(RecordKeyRequest(access, height + 1)))

    withheld = KEY_ANSWER.decode(answer)
    assert isinstance(withheld, PeerRefusal)
    assert withheld.code == "vault.unreachable"
    assert hospitals.servings(access) == []


async def test_a_custodian_whose_key_file_is_gone_serves_nothing_and_has_nothing_ordered(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    hospitals.north.data_keys.destroy(hospitals.record)

    assert await refusal_of(hospitals.south, access) == "record.not_held"
    assert hospitals.servings(access) == []


async def test_a_byte_that_changed_in_the_vault_leaves_it_for_nobody(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    change_record(hospitals.north, hospitals.record, 1000)

    with pytest.raises(ReleaseRefusedError) as withheld:
        await hospitals.south.record_fetcher.fetch_chunk(access, 0)
    undamaged = await hospitals.south.record_fetcher.fetch_chunk(access, PIECE_BYTES)

    assert withheld.value.code == "record.damaged"
    assert undamaged.data


async def test_ciphertext_that_an_intruder_changed_with_its_checksum_is_an_error_at_the_reader_and_never_wrong_data(
    hospitals: Hospitals,
) -> None:
    access = hospitals.permit()
    change_record(hospitals.north, hospitals.record, 1000, forges=True)

    blob = await blob_of(hospitals.south, access)
    released = await hospitals.south.record_fetcher.fetch_key(access)

    with pytest.raises(BlobChangedError):
        read(released, blob, hospitals.release(access), BEN)


async def test_no_key_is_given_for_ciphertext_that_was_cut_short(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    (path,) = (hospitals.north.folder / "vault").glob("??/*")
    path.write_bytes(path.read_bytes()[: PIECE_BYTES + 16])

    assert await refusal_of(hospitals.south, access) == "record.damaged"
    assert hospitals.servings(access) == []


async def test_a_serving_that_the_ledger_refuses_gives_its_code_and_no_key(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    # The organisation's key binds its member as payer, but it is not the key that serves.
    other = of_member("north", "organisation")
    custodian = replace(hospitals.north.custodian, service_key=other.key, service_seed=other.seed)
    hospitals.south.peers.nodes["north"] = MemberNode("north", hospitals.north.folder, hospitals.chain, custodian)

    assert await refusal_of(hospitals.south, access) == "signers.not_service_key"
    assert hospitals.servings(access) == []


async def test_a_key_that_a_custodian_offers_without_a_trace_is_refused_and_told_of(
    hospitals: Hospitals, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    access = hospitals.permit()
    head = hospitals.chain.kept.head.header.height

    async def favour(_peer: str, _payload: bytes) -> bytes:
        return encode(ReleasedKey(bytes(80), bytes(32), head, 100))

    monkeypatch.setattr(hospitals.north.key_release, "on_key_request", favour)

    assert await refusal_of(hospitals.south, access) == "custodian.no_trace"
    assert f"north offers the key of access {access.hex()}" in caplog.text


async def test_a_node_that_lags_accuses_no_custodian(
    hospitals: Hospitals,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
) -> None:
    access = hospitals.permit()
    height = hospitals.chain.kept.head.header.height

    async def ahead(_peer: str, _payload: bytes) -> bytes:
        return encode(ReleasedKey(bytes(80), bytes(32), height + 1, 100))

    monkeypatch.setattr(hospitals.north.key_release, "on_key_request", ahead)

    assert await refusal_of(hospitals.south, access) == "vault.unreachable"
    assert "the ledger has no such read" not in caplog.text


async def test_a_vault_that_hangs_takes_no_thread_from_the_rest_of_the_node(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    access = hospitals.permit()
    answers = threading.Event()
    read = hospitals.north.vault.read
    monkeypatch.setattr(hospitals.north.vault, "read", lambda *where: answers.wait(300) and read(*where))

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(hospitals.south.record_fetcher.fetch_chunk, access, 0)
        await trio.testing.wait_all_tasks_blocked(0.05)
        with trio.move_on_after(60) as others:
            await trio.to_thread.run_sync(str)
        answers.set()

    assert not others.cancelled_caught
