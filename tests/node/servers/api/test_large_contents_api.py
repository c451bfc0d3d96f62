"""A large file is analysed in another process, and is filed, refused and recognised just as a small one is."""

import base64
import gzip
import json
import sys

import pytest
import trio

from caretrace.protocol.codec import parse_typed_id
from node.formats.analysis import contents, isolated
from node.formats.analysis.isolated import is_large
from node.hospital.records.ingest import service
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.search_index import SearchIndex
from node.ledger.contracts.entries import RECORDS
from tests.support.hospitals import PIA, Hospitals, content_of
from tests.support.ingest_cases import hospital

pytestmark = pytest.mark.slow

RESULT = {
    "resourceType": "Observation",
    "status": "final",
    "code": {"text": "Pulse"},
    "effectiveDateTime": "2026-12-01",
}
LABELLED = RESULT | {"meta": {"security": [{"code": "PSY"}]}}
TABLE = b"day,test,result\n2026-12-01,HIV antibodies,positive\n"
CDA = b"""<ClinicalDocument xmlns="urn:hl7-org:v3"><id root="1.2.3"/><title>Summary</title>
<effectiveTime value="20261201"/>
<component><structuredBody><component><section><text>Schizophrenia</text></section></component></structuredBody>
</component></ClinicalDocument>"""
HEADER = "MSH|^~\\&|LAB|NORTH|||20261201100000||ORU^R01|1|P|2.5\r"
OBSERVATION = "OBR|1||1|8867-4^Heart rate^LN|||20261201\rOBX|1|NM|8867-4^Heart rate^LN||60|/min|||||F\r"


def bundle(*last):
    """Its entries are more than an outline keeps."""
    entries = [{"resource": each} for each in (*[RESULT] * 600, *last)]
    return json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}).encode()


def letter_with(attachment):
    content = [{"attachment": {"data": base64.b64encode(attachment).decode()}}]
    letter = {"resourceType": "DocumentReference", "status": "current", "date": "2026-12-01T10:00:00Z"}
    return json.dumps(letter | {"content": content}).encode()


def person(family, born):
    return {"resourceType": "Patient", "name": [{"family": family, "given": ["Ada"]}], "birthDate": born}


FILES = {
    "a table": (TABLE, 202),
    "a bundle whose last entry has a label": (bundle(LABELLED), 202),
    "a letter about two people": (letter_with(bundle(person("Adler", "1980"), person("Zorn", "1951"))), 400),
    "a letter with a table": (letter_with(TABLE), 202),
    "a CDA document": (CDA, 202),
    "a key twice": (b'{"resourceType": "Observation", "status": "final", "status": "amended"}', 400),
    "a message": ((HEADER + "PID|1\r" + OBSERVATION).encode(), 202),
    "a message in another encoding": ((HEADER + "PID|1||||M\xfcller\r" + OBSERVATION).encode("cp1252"), 400),
}


async def file_twice(folder, content):
    """Return what a new hospital says to a file and to its repeat, and how it has filed the record."""
    folder.mkdir()
    async with hospital(folder) as play:
        query = {"patient": play.patient({"patient": "ada"}), "category": "auto"}
        seen = []
        for _ in range(2):
            response = await play.operator.post("/v1/records", params=query, content=content)
            said = response.json()
            seen.append((response.status_code, *map(said.get, ("answer", "guesses", "converts", "code", "detail"))))
            if "record" not in said:
                break
            entry = RECORDS.get(play.chain.kept.state, parse_typed_id("r", said["record"]))
            seen.append((entry.category, len(entry.tags)))
        return seen


@pytest.mark.parametrize(("content", "status"), FILES.values(), ids=FILES)
async def test_another_process_files_a_content_as_the_node_does(tmp_path, monkeypatch, content, status):
    in_node = await file_twice(tmp_path / "small", content)

    for module in (isolated, service):
        monkeypatch.setattr(module, "IN_NODE_BYTES_MAX", 0)
    monkeypatch.setattr(service, "parse_original", lambda *_: None)
    monkeypatch.setattr(service, "QUICK_BYTES_MAX", 0)
    monkeypatch.setattr(service, "read_file_as_resource", None)
    monkeypatch.setattr(contents, "_Reader", None)

    assert await file_twice(tmp_path / "large", content) == in_node
    assert in_node[0][0] == status


@pytest.mark.parametrize(
    ("make", "expected"),
    [
        pytest.param(lambda _: TABLE, False, id="a small table"),
        pytest.param(lambda large: large, True, id="a large one"),
        pytest.param(lambda _: gzip.compress(TABLE), False, id="a small one, packed"),
        pytest.param(gzip.compress, True, id="a large one, packed"),
        pytest.param(lambda large: letter_with(gzip.compress(large)), True, id="packed and attached"),
        pytest.param(lambda large: b"%PDF-" + large, False, id="a PDF gets its own process"),
        pytest.param(lambda large: b"\x89PNG\0" + large, False, id="nobody parses a picture"),
    ],
)
def test_a_file_is_large_by_what_it_unpacks_to(make, expected):
    assert is_large(make(TABLE * 100_000)) is expected


async def test_a_file_whose_analysis_fails_is_refused_and_not_filed_without_labels(tmp_path, monkeypatch):
    monkeypatch.setattr(isolated, "IN_NODE_BYTES_MAX", 0)
    monkeypatch.setattr(sys, "executable", "false")

    ((status, *_, detail),) = await file_twice(tmp_path / "large", TABLE)

    assert (status, "could not be analysed" in detail) == (400, True)


def test_a_failed_analysis_is_a_gap_in_one_search_and_not_for_ever(tmp_path, monkeypatch):
    hospitals = Hospitals(tmp_path)
    about = RecordMetadata(patient=PIA.key, categories=("laboratory",))
    trio.run(hospitals.north.uploads.upload, content_of(json.dumps(RESULT).encode()), about)
    index = SearchIndex(hospitals.north.context, hospitals.north.held_records)
    entry = index.entries_of(PIA.key)[-1]
    monkeypatch.setattr(isolated, "IN_NODE_BYTES_MAX", 0)

    with monkeypatch.context() as crashing:
        crashing.setattr(sys, "executable", "false")
        assert "Observation" in index.read_facts(entry).unsearched

    assert index.read_facts(entry).kind == "Observation"
