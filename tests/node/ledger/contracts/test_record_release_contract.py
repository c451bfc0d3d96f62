"""From protocol version 1 on the release of a record labelled TBOO stands on the ledger."""

from pathlib import Path

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.block import Outcome
from caretrace.protocol.record import HoldRecord, RecordReleased, ReleaseRecord, release_preimage
from caretrace.protocol.signatures import sign
from node.hospital.records.ingest.uploads import RecordMetadata
from tests.support.hospitals import BEN, PIA, Hospitals, content_of
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

CARA = Actor("cara")


class Ward:
    """Cara, a physician of north, is to tell pia of a result before pia reads it."""

    def __init__(self, folder: Path) -> None:
        self.hospitals = Hospitals(folder)
        self.chain = self.hospitals.chain
        self.chain.enrol(CARA, "north")
        about = RecordMetadata(
            patient=PIA.key, categories=("laboratory",), sensitivities=("TBOO",), days=(2026_11_03, 2026_11_03)
        )
        self.record = trio.run(self.hospitals.north.uploads.upload, content_of(b"positive"), about).record

    def signed(self, who: Actor, record: bytes) -> bytes:
        return sign(who.seed, release_preimage(self.chain.genesis.chain_id, record))

    def note(self, who: Actor = CARA, *, member: str = "north", signed: bytes | None = None) -> Outcome:
        call = ReleaseRecord(self.record, who.key, self.signed(who, signed or self.record))
        return self.chain.do("record.released", call, [service(member)], member)


@pytest.fixture
def ward(tmp_path: Path) -> Ward:
    return Ward(tmp_path)


def test_the_patients_trail_names_the_clinician_who_released_a_record(ward: Ward) -> None:
    waiting = ward.hospitals.north.key_release.waiting

    trio.run(waiting.release, ward.record, CARA.key, ward.signed(CARA, ward.record))

    kept = ward.chain.kept
    *_, line = audit(kept, PIA.key, kept.head.header.height)
    assert (line["action"], line["actor"], line["member"]) == ("release-record", encode_did(CARA.key), "north")


def test_a_hospital_with_a_copy_follows_the_release(ward: Ward) -> None:
    chain = ward.chain
    east = ward.hospitals.east
    chain.grant(PIA, provision(members=("east",), actions=("share",), purposes=("TREAT",)))
    chain.do("record.hold", HoldRecord(ward.record), [service("east")], "east")
    before = trio.run(east.key_release.waiting.until, [ward.record])

    ward.note()

    assert before != [None]
    assert trio.run(east.key_release.waiting.until, [ward.record]) == [None]


def test_only_a_clinician_of_the_custodian_releases_and_only_once(ward: Ward) -> None:
    codes = [
        ward.note(member="south").code,
        ward.note(BEN).code,
        ward.note(PIA).code,
        ward.note(signed=ward.hospitals.record).code,
    ]
    released = ward.note()
    again = ward.note()

    assert codes == [
        "access.not_custodian",
        "release.not_permitted",
        "release.not_permitted",
        "release.not_signed",
    ]
    assert released.events == (RecordReleased(ward.record, PIA.key, CARA.key, "north"),)
    assert again.code == "release.known"
