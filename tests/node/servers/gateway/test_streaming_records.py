"""Large records pass the gateway through a file, and come out as small ones do."""

import json
import random
import tracemalloc
from base64 import b64decode, b64encode, encodebytes
from pathlib import Path

import pytest
from starlette.responses import Response

from caretrace.keys.encryption import BlobError, BlobSealer
from caretrace.protocol.ids import IdKind
from node.hospital.records.ingest.request import as_chunks
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.held_records import transactions_at
from node.servers.api.responses import ProblemError
from node.servers.gateway import large_records
from node.servers.gateway.large_records import LargeRecord, LargeRecordSpool
from tests.support.fhir_gateways import DID, PIA
from tests.support.provisions import provision

pytestmark = pytest.mark.slow

KEY = bytes(32)
PDF = b"%PDF-1.7\n" + random.Random(1).randbytes(1_500_000)
TEXT = b64encode(PDF).decode()
WRITINGS = {
    "plain": lambda text: text,
    "slashes escaped": lambda text: text.replace("/", "\\/"),
    "signs as numbers": lambda text: text.replace("+", "\\u002B").replace("=", "\\u003d"),
    "in lines": lambda text: json.dumps(encodebytes(b64decode(text)).decode())[1:-1],
}


def letter(data: str) -> bytes:
    attachment = {"contentType": "application/pdf", "data": "DATA"}
    resource = {"resourceType": "DocumentReference", "status": "current", "content": [{"attachment": attachment}]}
    return json.dumps(resource, indent=1).replace("DATA", data).encode()


def report(*data: str) -> bytes:
    forms = [{"contentType": "application/pdf", "data": each} for each in data]
    resource = {"resourceType": "DiagnosticReport", "status": "final", "code": {"text": 'a "data": "x'}}
    return json.dumps(resource | {"presentedForm": forms}).encode()


async def opened(large: LargeRecordSpool, content: bytes, piece_bytes: int = 70_001, *, changed_at: int | None = None):
    sealer = BlobSealer(KEY)
    sealed = bytearray(sealer.update(content) + sealer.finish())
    if changed_at is not None:
        sealed[changed_at] ^= 1

    async def fetch(write):
        for start in range(0, len(sealed), piece_bytes):
            await write(bytes(sealed[start : start + piece_bytes]))

    return await large.open(KEY, sealer.commitment, fetch)


@pytest.fixture
def large(tmp_path: Path):
    records = LargeRecordSpool(tmp_path)
    yield records
    records.close()


@pytest.fixture
def store(nodes, chain):
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))

    async def add(content: bytes, category: str = "document") -> str:
        made = await nodes["north"].uploads.upload(
            as_chunks(content), RecordMetadata(patient=PIA.key, categories=(category,))
        )
        return IdKind.RECORD.id(made.record)

    return add


@pytest.mark.parametrize("writing", WRITINGS)
async def test_a_letters_document_comes_however_its_base64_is_written(south, store, writing) -> None:
    record = await store(letter(WRITINGS[writing](TEXT)))

    document = await south.send("ito", "GET", f"/Binary/{record}")

    assert (document.content, document.headers["content-type"]) == (PDF, "application/pdf")
    assert document.headers["content-length"] == str(len(PDF))


@pytest.mark.parametrize("protocol_version", [2])
async def test_a_file_comes_as_it_is_or_as_a_binary_and_is_confirmed(south, store, chain) -> None:
    record = await store(PDF)

    plain = await south.send("ito", "GET", f"/Binary/{record}")
    binary = await south.send("ito", "GET", f"/Binary/{record}?_format=json")

    assert (plain.content, plain.headers["content-type"]) == (PDF, "application/pdf")
    assert (plain.headers["content-length"], plain.headers["content-disposition"]) == (str(len(PDF)), "attachment")
    assert binary.json() == {"resourceType": "Binary", "id": record, "contentType": "application/pdf", "data": TEXT}
    while transactions_at(chain.kept, height := chain.kept.head.height)[0].method.name != "access.received/2":
        await chain.commits.wait_above(height)


async def test_a_resource_comes_with_its_attachments_in_reads_and_searches(south, store) -> None:
    data = (TEXT, "c2hvcnQ=", TEXT[4:])
    record = await store(report(*data), "laboratory")
    a_letter = await store(letter(TEXT))

    read = await south.send("ito", "GET", f"/DiagnosticReport/{record}")
    found = await south.send("ito", "GET", f"/DiagnosticReport?patient.identifier={DID['value']}")
    listed = await south.send("ito", "GET", f"/DocumentReference/{a_letter}")

    for resource in (read.json(), found.json()["entry"][0]["resource"]):
        assert tuple(each["data"] for each in resource["presentedForm"]) == data
    assert read.headers["etag"] == 'W/"1"'
    assert listed.json()["content"][0]["attachment"].keys() == {"contentType", "url"}


async def test_a_letter_whose_base64_is_cut_comes_as_its_resource(south, store) -> None:
    content = letter(TEXT[:-3])

    answer = await south.send("ito", "GET", f"/Binary/{await store(content)}")

    assert (answer.content, answer.headers["content-type"]) == (content, "application/fhir+json")


async def test_a_large_record_with_another_commitment_is_refused_before_its_first_byte(
    south, store, monkeypatch
) -> None:
    monkeypatch.setattr(BlobSealer, "commitment", bytes(32))

    answer = await south.send("ito", "GET", f"/Binary/{await store(PDF)}")

    assert (answer.status_code, answer.json()["resourceType"]) == (502, "OperationOutcome")


def test_an_outline_does_not_depend_on_where_the_pieces_end(seed: int) -> None:
    chance = random.Random(seed)
    outliner = large_records._Outliner()
    content = report("A" * 70_000, "", "QUJD", "B" * 66_000)
    start = 0
    while start < len(content):
        outliner.add(content[start : (start := start + chance.choice((1, 2, 7, 50, 900)))])

    restored = bytes(outliner.outline)
    for mark, (first, end) in outliner.spans.items():
        restored = restored.replace(mark.encode(), content[first:end])
    assert (restored, len(outliner.spans), outliner.has_failed) == (content, 2, False)


@pytest.mark.parametrize(
    "content",
    [
        letter(TEXT).decode().encode("utf-16"),
        b"<Binary xmlns='http://hl7.org/fhir'><data value='" + TEXT.encode() + b"'/></Binary>",
        report("1.5 2,5 " * 200_000),
        json.dumps({"resourceType": "Observation", "valueString": TEXT * 2}).encode(),
    ],
    ids=["UTF-16", "XML", "data that is no base64", "long text"],
)
async def test_a_resource_without_an_outline_is_opened_whole_up_to_a_limit(large, content, monkeypatch) -> None:
    whole = await opened(large, content)
    monkeypatch.setattr(large_records, "LOADED_BYTES_MAX", len(content) - 1)
    with pytest.raises(ProblemError) as refused:
        await opened(large, content)

    assert (whole, refused.value.status) == (content, 413)


@pytest.mark.parametrize("place", [100, -1])
async def test_a_changed_ciphertext_is_refused(large, place) -> None:
    with pytest.raises(BlobError):
        await opened(large, PDF, changed_at=place)


async def test_a_folder_that_takes_no_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(ProblemError) as refused:
        await opened(LargeRecordSpool(tmp_path / "missing"), PDF)

    assert (refused.value.status, refused.value.code) == (503, "disk.failed")


async def test_memory_does_not_grow_with_an_attachment(large) -> None:
    sealer = BlobSealer(KEY)
    head, tail = report("DATA").split(b"DATA")
    parts = [head, *[b"QUJD" * 50_000] * 150, tail]
    sealed = [*map(sealer.update, parts), sealer.finish()]

    async def fetch(write):
        for piece in sealed:
            await write(piece)

    tracemalloc.start()
    try:
        found = await large.open(KEY, sealer.commitment, fetch)
        assert isinstance(found, LargeRecord)
        response = await large.expand_placeholders(Response(found.outline, media_type="application/fhir+json"))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert response.headers["content-length"] == str(sum(map(len, parts)))
    assert peak_bytes < 12 << 20
