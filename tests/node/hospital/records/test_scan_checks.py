"""Pia hides HIV, and north has a scan. A clinician of north says what it is about, and a physician of south reads."""

import json

import pytest

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestEntry, IngestOptions
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.record_state import load_versions
from tests.support import signing_clients
from tests.support.api_server import services_of
from tests.support.clinical_files import encoded, hl7_message, letter
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.hospitals import content_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

PICTURE = b"\x89PNG\r\n\x1a\n" + bytes(64)
NOOR = Actor("noor")
SCANS = {
    "file": PICTURE,
    "FHIR": json.dumps(letter(PICTURE) | {"description": "Referral", "date": "2026-01-05T10:00:00Z"}).encode(),
    "HL7 v2": hl7_message(
        "MDM^T02",
        "TXA|1|SC^Referral|IM|20260105||||||||D1|||||AU",
        f"OBX|1|ED|||^image^png^Base64^{encoded(PICTURE)}||||||F",
    ),
}


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path) as made:
        made.exclude(tags=await made.north.label_tags.for_record(PIA.key, ("HIV",)))
        made.chain.grant(PIA, provision("permit", members=("north",), actions=("read",), purposes=("TREAT",)))
        yield made


async def add_scan(town, kind="file"):
    if kind == "file":
        about = RecordMetadata(patient=PIA.key, categories=("document",))
        entry = IngestEntry(IngestItem(content=PICTURE, resource=None, facts=NO_IDENTITY_KEYS, about=about), IMPORT)
        ingest = IngestService(town.north.ingest_components)
        await ingest.ingest_stream(content_of(PICTURE), entry, IngestOptions(), once=False)
        await town.settle()
    else:
        await town.ingest(SCANS[kind])
    (task,) = (await town.north.ehr.worklist.show_tasks()).tasks
    (scan,) = task.scans
    return scan


async def ask(town, who, method, scan, **body):
    services = services_of(town.north, town.chain)
    async with signing_clients.letting_people_in(services, town.north.folder.parent / "people.sock") as client:
        request = client.build_request(method, f"/v1/records/{scan.record}/check", json=body or None)
        request.headers.update(signing_clients.signature(who, request, created=services.wall_ms() // 1000))
        response = await client.send(request)
    await town.settle()
    return response.json()["unchecked" if response.is_success else "code"]


async def south_reads(town, scan):
    return await town.can_read(load_versions(town.chain.kept.state, IdKind.RECORD.parse(scan.record))[-1])


@pytest.mark.parametrize("kind", SCANS)
@pytest.mark.parametrize(("topics", "is_read"), [([], True), (["PSY"], True), (["PSY", "HIV"], False)])
async def test_a_checked_scan_is_withheld_only_for_its_own_topics(town, kind, topics, is_read):
    town.chain.enrol(NOOR, "north", "nurse")
    scan = await add_scan(town, kind)
    assert (await south_reads(town, scan), await ask(town, NOOR, "GET", scan)) == (False, True)

    assert await ask(town, NOOR, "POST", scan, topics=topics) is False
    await town.start_upgraded()

    assert (await south_reads(town, scan), await ask(town, NOOR, "GET", scan)) == (is_read, False)
    assert (await town.north.ehr.worklist.show_tasks()).tasks == []


@pytest.mark.parametrize(
    ("member", "role", "is_blocked", "code"),
    [
        ("south", "physician", False, "http.not_yours"),
        ("north", "pharmacist", False, "http.not_yours"),
        ("north", "physician", True, "record.outdated"),
    ],
)
async def test_only_a_clinician_of_its_hospital_who_may_read_a_scan_releases_it(town, member, role, is_blocked, code):
    town.chain.enrol(NOOR, member, role)
    if is_blocked:
        town.exclude(practitioners=(NOOR.key,), tags=await town.north.label_tags.for_record(PIA.key, ("HIV",)))
    scan = await add_scan(town)

    assert (await ask(town, NOOR, "POST", scan, topics=[]), await south_reads(town, scan)) == (code, False)


async def test_the_task_names_a_scan_by_its_title_and_day(town):
    scan = await add_scan(town, "HL7 v2")

    assert (scan.title, scan.day) == ("Referral", "2026-01-05")
