import logging

import pytest
import trio
import trio.testing
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from caretrace.keys.encryption import Location, seal_pointer
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Period, Revoke
from caretrace.protocol.record import HoldRecord, RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import PeerRefusal, ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.copies import RecordCopyError
from node.hospital.records.release.fetcher import CustodianUnreachableError
from node.hospital.records.release.read_messages import CONTENT_ANSWER, KEY_ANSWER, RecordKeyRequest
from tests.support.hospitals import BEN, PIA, Hospitals, blob_of, content_of, refusal_of
from tests.support.provisions import provision
from tests.support.small_ledger import service

UNKNOWN = b"\x07" * 32
NOT_YOURS = PeerRefusal("access.not_found", "the ledger has no such permit for a reader of this member")


async def test_no_key_and_no_content_without_a_permit(hospitals: Hospitals) -> None:
    hospitals.grant()

    key = await hospitals.north.key_release.on_key_request("south", encode(RecordKeyRequest(UNKNOWN, 0)))
    content = await hospitals.north.key_release.on_content_request("south", encode((UNKNOWN, 0, 0)))

    assert (KEY_ANSWER.decode(key), CONTENT_ANSWER.decode(content)) == (NOT_YOURS, NOT_YOURS)
    assert await refusal_of(hospitals.south, UNKNOWN) == "access.not_found"


async def test_nothing_leaves_a_node_that_does_not_know_yet_which_of_its_keys_were_destroyed(
    hospitals: Hospitals, autojump_clock: trio.testing.MockClock
) -> None:
    access = hospitals.permit()
    north = hospitals.north
    hospitals.chain.grant(PIA, provision(members=("east",), actions=("share",), purposes=("TREAT",)))
    hospitals.chain.do("record.hold", HoldRecord(hospitals.record), [service("east")], "east")
    north.key_release.checked = trio.Event()

    with pytest.raises(RecordCopyError) as no_copy:
        await hospitals.east.record_copies.fetch(hospitals.record)

    assert no_copy.value.code == "custodian.unreachable"
    assert await refusal_of(hospitals.south, access) == "vault.unreachable"
    assert hospitals.servings(access) == []
    north.key_release.checked.set()
    assert (await hospitals.south.record_fetcher.fetch_key(access)).served in hospitals.servings(access)


async def test_another_members_node_gets_nothing_for_an_access_that_is_not_its_own(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    key = await hospitals.north.key_release.on_key_request("east", encode(RecordKeyRequest(access, 0)))
    content = await hospitals.north.key_release.on_content_request("east", encode((access, 0, 0)))

    assert (KEY_ANSWER.decode(key), CONTENT_ANSWER.decode(content)) == (NOT_YOURS, NOT_YOURS)
    assert hospitals.servings(access) == []
    assert await refusal_of(hospitals.east, access) == "access.other_member"


async def test_after_a_revocation_neither_key_nor_content_leave_the_custodian(hospitals: Hospitals) -> None:
    consent = hospitals.grant()
    access = hospitals.chain.request(BEN, hospitals.record)

    hospitals.chain.revoke(PIA, consent)

    assert await refusal_of(hospitals.south, access) == "consent.denied"
    with pytest.raises(ReleaseRefusedError):
        await blob_of(hospitals.south, access)
    assert hospitals.servings(access) == []


async def test_a_revocation_that_still_waits_for_its_block_is_heeded_already(hospitals: Hospitals) -> None:
    chain = hospitals.chain
    consent = hospitals.grant()
    access = chain.request(BEN, hospitals.record)
    chain.is_holding = True
    await chain.submit([chain.sign("consent.revoke", Revoke(consent), [PIA]).envelope])

    assert await refusal_of(hospitals.south, access) == "consent.denied"
    # Its turn came to nothing: no serving waits behind the revocation.
    assert [waiting.body.method for waiting in chain.held] == ["consent.revoke"]


async def test_a_used_permit_gives_its_key_again_only_until_the_custodian_hears_of_a_revocation(
    hospitals: Hospitals,
) -> None:
    chain = hospitals.chain
    consent = hospitals.grant()
    access = chain.request(BEN, hospitals.record)
    first = await hospitals.south.record_fetcher.fetch_key(access)
    chain.is_holding = True  # Neither node gets another block.

    assert (await hospitals.south.record_fetcher.fetch_key(access)).served == first.served

    await chain.submit([chain.sign("consent.revoke", Revoke(consent), [PIA]).envelope])
    assert await refusal_of(hospitals.south, access) == "consent.denied"


async def test_a_revocation_in_the_midst_of_the_content_stops_it(hospitals: Hospitals) -> None:
    consent = hospitals.grant()
    access = hospitals.chain.request(BEN, hospitals.record)

    first = await hospitals.south.record_fetcher.fetch_chunk(access, 0)
    hospitals.chain.revoke(PIA, consent)

    assert len(first.data) == 1 << 20
    with pytest.raises(ReleaseRefusedError):
        await hospitals.south.record_fetcher.fetch_chunk(access, len(first.data))


@pytest.mark.parametrize("is_served_before", [False, True])
async def test_a_permit_that_ended_by_the_custodians_own_clock_is_withheld_although_no_block_came(
    hospitals: Hospitals, is_served_before: bool
) -> None:
    access = hospitals.permit()
    if is_served_before:
        await hospitals.south.record_fetcher.fetch_key(access)
    head = hospitals.chain.kept.head

    hospitals.chain.wait(hospitals.chain.genesis.parameters.permit_s + 1)

    assert await refusal_of(hospitals.south, access) == "access.permit_ended"
    assert hospitals.chain.kept.head is head


async def test_a_permit_that_has_ended_only_by_the_custodians_clock_is_an_outage(hospitals: Hospitals) -> None:
    access = hospitals.permit()
    hospitals.north.context.clock.machine_ms = lambda: hospitals.chain.wall_ms() + 86_400_000
    fetcher = hospitals.south.record_fetcher

    with pytest.raises(CustodianUnreachableError, match=r"north .* clock"):
        await fetcher.fetch_key(access)
    with pytest.raises(CustodianUnreachableError, match=r"north .* clock"):
        await fetcher.fetch_keys([access], with_contents=True)


async def test_only_the_custodian_of_a_record_serves_it(hospitals: Hospitals) -> None:
    access = hospitals.permit()

    answer = KEY_ANSWER.decode(
        await hospitals.east.key_release.on_key_request("south", encode(RecordKeyRequest(access, 0)))
    )

    assert isinstance(answer, PeerRefusal)
    assert answer.code == "access.not_custodian"


@pytest.mark.parametrize("protocol_version", [0])
async def test_the_custodian_who_knows_the_date_settles_a_denial_that_the_ledger_could_not(
    hospitals: Hospitals,
) -> None:
    commitment = b"m" * 32
    pointer = seal_pointer(
        hospitals.north.custodian.encryption_key, Location(0, b"b" * 16, 3, "2019-05-01"), commitment
    )
    undated = RegisterRecord(PIA.key, "laboratory", (), 0, commitment, pointer)
    record = derived_id(hospitals.chain.do("record.register", undated, [service("north")]).id)
    hospitals.grant(provisions=(provision("deny", days=Period(2019_01_01, 2019_12_31)),))

    access = hospitals.chain.request(BEN, record)

    assert await refusal_of(hospitals.south, access) == "consent.denied"


async def test_of_a_record_of_the_right_year_the_custodian_gives_the_key_on_the_right_side_of_a_day_only(
    hospitals: Hospitals,
) -> None:
    hospitals.grant(days=Period(2019_06_15, None))
    released = []
    refused = []

    for day in (2019_06_14, 2019_06_15):
        about = RecordMetadata(patient=PIA.key, categories=("laboratory",), days=(day, day))
        deposited = await hospitals.north.uploads.upload(content_of(b"7.1"), about)
        access = hospitals.chain.request(BEN, deposited.record)
        try:
            released.append((day, await hospitals.south.record_fetcher.fetch_key(access)))
        except ReleaseRefusedError as error:
            refused.append((day, error.code, hospitals.servings(access)))

    assert [day for day, _ in released] == [2019_06_15]
    assert refused == [(2019_06_14, "consent.denied", [])]


async def test_a_custodian_that_does_not_answer_is_unreachable_since_it_first_did_not(
    hospitals: Hospitals, autojump_clock: trio.testing.MockClock
) -> None:
    access = hospitals.permit()
    hospitals.south.peers.nodes = {}
    since_ms = hospitals.chain.time_ms

    seen = []
    for _ in range(2):
        with pytest.raises(CustodianUnreachableError) as unreachable:
            await blob_of(hospitals.south, access)
        seen.append((unreachable.value.custodian, unreachable.value.since_ms))
        hospitals.chain.wait(1)

    assert seen == [("north", since_ms)] * 2


async def test_every_refusal_is_logged_with_its_code_and_nothing_secret(
    hospitals: Hospitals, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, logger="caretrace.custody"):
        await hospitals.north.key_release.on_key_request("east", encode(RecordKeyRequest(UNKNOWN, 0)))

    assert caplog.messages == [f"withheld from east, who asked for access {UNKNOWN.hex()}: access.not_found"]


@given(payload=st.binary(max_size=80) | st.just(encode(RecordKeyRequest(UNKNOWN, 0)) + b"\x00"))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=30)
def test_bytes_that_are_no_request_are_answered_with_a_refusal(hospitals: Hospitals, payload: bytes) -> None:
    key = trio.run(hospitals.north.key_release.on_key_request, "east", payload)
    content = trio.run(hospitals.north.key_release.on_content_request, "east", payload)

    answers = (KEY_ANSWER.decode(key), CONTENT_ANSWER.decode(content))
    assert all(isinstance(answer, PeerRefusal) and answer.code == "bytes.malformed" for answer in answers)
