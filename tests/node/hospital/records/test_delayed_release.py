"""A result labelled TBOO: a clinician tells the patient first, who waits for that at most 72 hours."""

from pathlib import Path

import pytest
import trio

from caretrace.protocol.people import Delegate, RevokePractitioner
from caretrace.protocol.record import HoldRecord, release_preimage
from caretrace.protocol.signatures import sign
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.delayed_release import DelayedReleaseError
from node.hospital.records.release.read_messages import RecordKeyRequest
from tests.support.hospitals import BEN, PIA, Hospitals, content_of
from tests.support.live_node import all_is_done
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

CARA = Actor("cara")
DORA = Actor("dora")
HOURS_72_S = 72 * 3600


def add(hospitals: Hospitals, *labels: str, amends: bytes | None = None) -> bytes:
    """Let north file a result of pia's, a second later."""
    about = RecordMetadata(
        patient=PIA.key, categories=("laboratory",), sensitivities=labels, days=(2026_11_03, 2026_11_03), amends=amends
    )
    return trio.run(hospitals.north.uploads.upload, content_of(b"positive"), about).record


@pytest.fixture
def result(hospitals: Hospitals) -> bytes:
    """What pia is to be told first; cara is a physician of north, where it is kept."""
    hospitals.chain.enrol(CARA, "north")
    return add(hospitals, "TBOO")


def read(hospitals: Hospitals, record: bytes, reader: Actor = PIA, member: str = "north") -> str:
    """Let somebody read, and return the code by which the key is withheld; empty if it is given."""
    access = hospitals.chain.request(reader, record, member)
    try:
        trio.run(getattr(hospitals, member).record_fetcher.fetch_key, access)
    except ReleaseRefusedError as withheld:
        return withheld.code
    return ""


def release(hospitals: Hospitals, record: bytes, who: Actor, *, signed: bytes | None = None) -> str:
    """Let somebody release a record at north, and return the code of a refusal."""
    signature = sign(who.seed, release_preimage(hospitals.chain.genesis.chain_id, signed or record))
    try:
        trio.run(hospitals.north.key_release.waiting.release, record, who.key, signature)
    except DelayedReleaseError as refused:
        return refused.code
    return ""


def until(hospitals: Hospitals, record: bytes) -> int | None:
    (until_ms,) = trio.run(hospitals.north.key_release.waiting.until, [record])
    return until_ms


def test_the_patient_waits_72_hours_from_the_registration_and_no_longer(hospitals: Hospitals, result: bytes) -> None:
    registered_ms = hospitals.chain.time_ms

    at_once = read(hospitals, result)
    until_ms = until(hospitals, result)
    hospitals.chain.time_ms = registered_ms + HOURS_72_S * 1000 - 2000
    a_second_before = read(hospitals, result)
    after = read(hospitals, result)

    assert until_ms == registered_ms + HOURS_72_S * 1000
    assert (at_once, a_second_before, after) == ("record.waits", "record.waits", "")
    assert until(hospitals, result) is None


def test_clinicians_do_not_wait(hospitals: Hospitals, result: bytes) -> None:
    hospitals.grant()

    assert read(hospitals, result, BEN, "south") == ""


def test_who_reads_in_the_patients_place_waits_too(hospitals: Hospitals, result: bytes) -> None:
    hospitals.chain.register(DORA)
    delegation = Delegate(DORA.key, ("read",), hospitals.chain.time_s + DAY_S)
    hospitals.chain.do("identity.delegate", delegation, [PIA])

    assert read(hospitals, result, DORA) == "record.waits"


def test_other_records_do_not_wait(hospitals: Hospitals) -> None:
    assert [read(hospitals, record) for record in (hospitals.record, add(hospitals, "PSY"))] == ["", ""]


def test_a_clinician_of_the_hospital_releases_it(hospitals: Hospitals, result: bytes) -> None:
    codes = [
        release(hospitals, result, BEN),
        release(hospitals, result, PIA),
        release(hospitals, result, CARA, signed=hospitals.record),
    ]
    still = read(hospitals, result)
    released = release(hospitals, result, CARA)

    assert codes == ["release.not_permitted", "release.not_permitted", "signature.invalid"]
    assert (still, released, read(hospitals, result)) == ("record.waits", "", "")
    assert release(hospitals, result, CARA) == release(hospitals, hospitals.record, CARA) == "release.not_waiting"


def test_a_release_that_the_ledger_refuses_lets_nobody_read(tmp_path: Path) -> None:
    hospitals = Hospitals(tmp_path)
    chain = hospitals.chain
    chain.enrol(CARA, "north")
    result = add(hospitals, "TBOO")
    signature = sign(CARA.seed, release_preimage(chain.genesis.chain_id, result))

    async def release_while_cara_is_dismissed() -> None:
        chain.is_holding = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hospitals.north.key_release.waiting.release, result, CARA.key, signature)
            await all_is_done()
            chain.do("identity.revoke_practitioner", RevokePractitioner(CARA.key), [service("north")])
            chain.order_held()

    with pytest.RaisesGroup(
        pytest.RaisesExc(DelayedReleaseError, check=lambda error: error.code == "release.not_permitted")
    ):
        trio.run(release_while_cara_is_dismissed)
    chain.is_holding = False
    assert read(hospitals, result) == "record.waits"


def test_corrections_do_not_prolong_the_wait(hospitals: Hospitals, result: bytes) -> None:
    until_ms = until(hospitals, result)
    hospitals.chain.wait(HOURS_72_S - 3600)

    correction = add(hospitals, amends=result)

    assert until(hospitals, correction) == until_ms
    hospitals.chain.wait(3600)
    assert read(hospitals, correction) == ""


def test_a_copy_elsewhere_does_not_let_the_patient_read_earlier(hospitals: Hospitals, result: bytes) -> None:
    chain = hospitals.chain
    chain.grant(PIA, provision(members=("east",), actions=("share",), purposes=("TREAT",)))
    chain.do("record.hold", HoldRecord(result), [service("east")], "east")
    copied = trio.run(hospitals.east.record_copies.fetch, result)
    access = chain.request(PIA, result, "north")

    with pytest.raises(ReleaseRefusedError) as withheld:
        trio.run(hospitals.east.key_release.key, "north", RecordKeyRequest(access, 0))

    assert copied.received_bytes == copied.size_bytes
    assert withheld.value.code == "record.waits"
