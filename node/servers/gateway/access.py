"""Reads a patient's records for callers who may read them. It stores nothing.

The node gets the right to read a record from the ledger (a *permit*), and the key from the record's *custodian*, the
hospital that stores it. The gateway decrypts the content, and checks it against the *commitment* on the ledger. A small
ciphertext comes with its key. A large one is fetched separately, and passes through ``large_records``.

* No key or content is cached, because the custodian checks the permit at each read. Reads that one token sends at the
  same time are combined into one request to the node.
* A search reads in groups, several at once. If a consent limits the number of reads (``are_counted``), the groups run
  one after the other, so that the first results get them.
* A stored resource is not returned as it is. It gets this server's id, version and patient, and references that mean
  the same here as at its custodian. Its Medication is inlined, and a letter's attachment becomes a link to a Binary.
* A resource in R4 is walked twice: to find its links (``references``), and to validate it.
* A refused read by id must appear in the patient's trail. A refused look-up leaves no entry on the ledger, so the
  gateway then also asks for a permit, only to have the refusal recorded.
* A refusal for lack of a consent tells the clinician how to ask the patient, or to break the glass.

Example: a DiagnosticReport refers to the first version of a result, which has since been corrected. ``GET
Observation/r-…`` with that id reads the newest version, and returns it under the same id with ``versionId`` 2.

The FHIR operations at the end, such as ``$break-the-glass``, get a caller the right to read. Those for emergencies and
treatments are here too, because callers use them when a read or a search is refused.
"""

import logging
import re
from base64 import b64encode
from collections import ChainMap, defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import batched
from typing import Any
from urllib.parse import quote

import msgspec
import trio
from starlette.responses import Response

from caretrace.answers.status import OUTAGE_WARNING
from caretrace.client.access_limits import PROTECTED_ELSEWHERE
from caretrace.keys.encryption import BlobError, decrypt_stream
from node.formats.analysis.identity_keys import RECORD_URN
from node.formats.analysis.unsearchable import ALL_KINDS, possible_embedded_types
from node.formats.fhir.document_headers import read_document_header
from node.formats.fhir.elements import FhirError, objects_at, values_at
from node.formats.fhir.extensions import DERIVED_SYSTEM, EXCERPT_SYSTEM
from node.formats.fhir.file_formats import is_markup, read_file_as_resource, xml_to_resource
from node.formats.fhir.r4_conversion import PARTLY_CONVERTED, express_in_r4
from node.formats.fhir.search import DOCUMENT
from node.formats.fhir.xml_resources import json_of_xml
from node.formats.text_extraction import decode_base64_pieces
from node.hospital.member.batching import RequestBatcher, run_concurrently
from node.hospital.sso.schemas import (
    CANDIDATES,
    CANDIDATES_MAX,
    CONTENT,
    EMERGENCIES,
    JOINT_CANDIDATES,
    PERMITS,
    READINGS,
    RECEIVED,
    VOUCHES,
    Accesses,
    Agreement,
    CandidateRequest,
    Candidates,
    Emergency,
    EmergencyRequest,
    JointCandidates,
    Permit,
    PermitRequest,
    Permits,
    ReadingRequest,
    Readings,
    ReadRecord,
    RefusedRead,
    VouchRequest,
)
from node.ledger.views.rendering import format_time_s
from node.servers.api.responses import FHIR_MEDIA_TYPE, OCTETS, ProblemError
from node.servers.gateway.capabilities import RECORD_TYPES, patient_element_of
from node.servers.gateway.ehr_links import find_ehr_links
from node.servers.gateway.large_records import ChunkSource, LargeRecord, measure_content_length, stream_response
from node.servers.gateway.medicines import (
    has_unresolved_medication,
    inline_medication,
    referenced_medication_records,
    split_off_medication,
)
from node.servers.gateway.patient_identity import find_matched_charts
from node.servers.gateway.people import LocalPatient, find_patient
from node.servers.gateway.references import (
    LinkedResource,
    ReferenceRewriter,
    collect_links,
    prescribed_kinds,
    untyped_record_references,
)
from node.servers.gateway.requests import (
    JSON_DEPTH_MAX,
    RECORD_ID,
    FhirRequest,
    Json,
    Resource,
    fhir_response,
    in_thread_if_large,
    parse_request_resource,
    parse_resource_of_any_depth,
    version_headers,
    write_json,
)

log = logging.getLogger("caretrace.gateway")


# --- The ledger's entries ---------------------------------------------------------------------------------------------

NO_CONSENT = "the patient has not let you read this"


class LedgerRecordEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The ledger's entry for a record, as the node shows it."""

    record: str
    patient: str
    custodian: str
    categories: tuple[str, ...]
    time: str
    newest: str
    servable: bool
    version: int = 1
    versions: tuple[str, ...] = ()
    amends: str | None = None
    entered_in_error: bool = False
    erasure: str | None = None
    years: tuple[int | None, int | None] | None = None


async def require_readable_record(request: FhirRequest, record: str) -> LedgerRecordEntry:
    """Return the ledger's entry for a record that the caller may read.

    Raises:
        ProblemError: there is no such record, or the caller may not read it. This leaves no trace on the ledger.
    """
    with _refused_as(request, "http.not_yours" if request.kind == DOCUMENT else "consent.denied"):
        return await request.get(f"/v1/records/{quote(record, safe='')}", LedgerRecordEntry)


async def find_candidate_records(fhir_request: FhirRequest, request: CandidateRequest) -> Candidates:
    """Return the next records of a patient that the caller may read, and that may match a search.

    Raises:
        ProblemError: the caller may read nothing of this patient.
    """
    list_jointly = partial(fhir_request.post, JOINT_CANDIDATES, JointCandidates)
    try:
        with _refused_as(fhir_request, "http.not_yours"):
            found = await fhir_request.joint.list_candidates(request, list_jointly)
            found = found or await fhir_request.post(CANDIDATES, Candidates, request)
    except ProblemError as problem:
        if problem.code == "record.in_doubt":
            raise no_consent_error(fhir_request, problem.code, problem.detail) from None
        raise
    fhir_request.listed_kinds.update((each.record, each.kind) for each in found.sorted if each.kind is not None)
    return found


@contextmanager
def _refused_as(request: FhirRequest, code: str) -> Iterator[None]:
    """Replace the node's general refusal by one that tells the clinician what to do."""
    try:
        yield
    except ProblemError as problem:
        if problem.code != "http.not_yours":
            raise
        if problem.hint:
            # The node knows the cause.
            raise ProblemError(403, code, str(problem), hint=f"{problem.hint}, or {_how_to_ask(request)}") from None
        raise no_consent_error(request, code) from None


def no_consent_error(request: FhirRequest, code: str, detail: str = NO_CONSENT) -> ProblemError:
    """Return the refusal for a clinician whom no consent permits something."""
    return ProblemError(403, code, detail, hint=_how_to_ask(request))


def _how_to_ask(request: FhirRequest) -> str:
    """Tell clinicians what they can do if they may not read a record."""
    return (
        f"ask the patient: POST {request.base}/Consent prepares a consent that they can sign. "
        f"If their life or health is in danger: POST {request.base}/Patient/ID/$break-the-glass"
    )


# --- Reading ----------------------------------------------------------------------------------------------------------
# A read requests a permit, fetches the ciphertext and its key, and decrypts the content. Each read asks the node again,
# even for the same record, because the custodian checks the permit each time.

PURPOSE_HEADER = "x-purpose-of-use"
EMERGENCY = {"system": "http://terminology.hl7.org/CodeSystem/v3-ActReason", "code": "ETREAT"}
AT_ONCE = 2
"""How many groups of one person's reads may run at once."""
GROUPS_AT_ONCE = 4
"""So many groups of a search share their blocks, and their round trips to the custodian."""
_READS_IN_LINE_MAX = 50
"""So many reads fit into a log line of 8 KiB, where syslog cuts it."""
# The first bytes of other file types that hospitals store.
_BEGINNINGS = {
    b"%PDF-": "application/pdf",
    b"\x89PNG\r\n": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
    b"II*\x00": "image/tiff",
    b"MM\x00*": "image/tiff",
    b"{\\rtf": "application/rtf",
}

_MEDIA_TYPE = re.compile(r"[\w.+-]{1,64}/[\w.+-]{1,64}(; ?charset=[\w-]{1,32})?", re.ASCII)


@dataclass(frozen=True, slots=True)
class RecordContent:
    """The content of a record, with the node's data about the record and its patient.

    If it is ``large``, ``data`` is only its outline.
    """

    data: bytes
    record: ReadRecord
    patient: LocalPatient
    large: LargeRecord | None = None


@dataclass(slots=True)
class SearchReadResults:
    """The results of reading records for a search, each by its id.

    Attributes:
        resources: those of the requested type.
        problems: why others could not be read.
        unsearched: records that may hold further facts of the requested type, in another format or FHIR version.
        unnamed: prescriptions whose medicine is unknown.
        headers: the type, title and date of each CDA document, in a search for DocumentReferences.
        charts: the DID of the chart that has each resource.
    """

    resources: dict[str, Resource] = field(default_factory=dict)
    problems: dict[str, ProblemError] = field(default_factory=dict)
    unsearched: set[str] = field(default_factory=set)
    unnamed: set[str] = field(default_factory=set)
    headers: dict[str, Json] = field(default_factory=dict)
    charts: dict[str, str] = field(default_factory=dict)


class FhirRecordReader:
    """Reads records for the gateway's clients."""

    def __init__(self) -> None:
        """Combine the reads that one person sends at the same time."""
        self._readings = RequestBatcher[str, tuple[ReadRecord, LocalPatient] | RefusedRead](AT_ONCE)

    async def read_content(self, fhir_request: FhirRequest, *, newest: bool = False) -> RecordContent:
        """Return the content of the requested record, or of its newest version.

        Raises:
            ProblemError: the caller may not read it, or its custodian cannot be reached.
        """
        purpose = fhir_request.headers.get(PURPOSE_HEADER, "")

        async def send(records: Sequence[str]) -> Mapping[str, tuple[ReadRecord, LocalPatient] | RefusedRead]:
            request = ReadingRequest(records=tuple(records), purpose=purpose, newest=newest)
            found = await fhir_request.post(READINGS, Readings, request, confirm="true")
            read = {each.permit.record: (each, _patient_in(each, found)) for each in found.read}
            refused = {each.record: each for each in found.refused}
            return {**{record: read[version] for record, version in found.versions.items()}, **refused}

        found = await self._readings.ask((fhir_request.token, purpose, newest), fhir_request.id, send)
        if isinstance(found, RefusedRead):
            raise refused_read_to_problem(fhir_request, found)
        content = await _decrypt_record(fhir_request, *found)
        await _confirm(fhir_request, [content.record])
        return content

    async def read_resources(
        self,
        request: FhirRequest,
        patient: LocalPatient,
        records: Sequence[str],
        *,
        are_counted: bool,
        kinds: Collection[str],
        newest: bool = False,
    ) -> SearchReadResults:
        """Read records of one patient for a search. If a consent limits their reads, the first ones get them."""
        opened = SearchReadResults()
        stored = dict[str, tuple[LinkedResource, ReadRecord]]()

        async def take(record: str, content: RecordContent) -> None:
            found = await _resource_in(request, content)
            if found.resource.get("resourceType") in kinds:
                stored[record] = found, content.record
                if PARTLY_CONVERTED in _tags_of(found.resource):
                    opened.unsearched.add(record)
            elif request.kind == DOCUMENT:
                if content.large:
                    opened.unsearched.add(record)
                else:
                    opened.headers[record] = await in_thread_if_large(content.data, _read_cda_header, content.data)
            elif request.kind in await trio.to_thread.run_sync(_unsearched, content):
                opened.unsearched.add(record)

        opened.problems = await self._open_all(
            request, patient, records, take, newest=newest, concurrency=1 if are_counted else GROUPS_AT_ONCE
        )
        shown = await self._show_all(request, patient, [*stored.values()])
        opened.resources = dict(zip(stored, shown, strict=True))
        opened.charts = {name: record.patient for name, (_, record) in stored.items()}
        opened.unnamed = {name for name, resource in opened.resources.items() if has_unresolved_medication(resource)}
        return opened

    async def _open_all(
        self,
        fhir_request: FhirRequest,
        patient: LocalPatient,
        records: Sequence[str],
        take: Callable[[str, RecordContent], Awaitable[None]],
        *,
        newest: bool = False,
        concurrency: int = 1,
    ) -> dict[str, ProblemError]:
        """Give the content of each record to ``take``, and return why others could not be read."""
        problems = dict[str, ProblemError]()
        purpose = fhir_request.headers.get(PURPOSE_HEADER, "")
        request = partial(ReadingRequest, purpose=purpose, newest=newest, is_search=True)
        size = fhir_request.configuration.reads_together
        groups = [request(records=tuple(records[at : at + size])) for at in range(0, len(records), size)]
        read = partial(fhir_request.post, READINGS, Readings, confirm="true")
        opening = trio.Lock()
        if concurrency == 1 or not 0 < len(records) < size:
            fhir_request.joint.leave()

        async def open_group(group: ReadingRequest) -> None:
            found = await fhir_request.joint.read(group, read, size)
            # One group at a time, because each may have a large record.
            async with opening:
                await take_all(found)

        async def take_all(found: Readings) -> None:
            problems.update({each.record: refused_read_to_problem(fhir_request, each) for each in found.refused})
            read = {each.permit.record: each for each in found.read}
            received = list[ReadRecord]()
            for record, version in found.versions.items():
                try:
                    content = await _decrypt_record(fhir_request, read[version], patient)
                    received.append(content.record)
                    await take(record, content)
                except ProblemError as problem:
                    problems[record] = problem
            await _confirm(fhir_request, received)

        for first in range(0, len(groups), concurrency):
            await run_concurrently([partial(open_group, each) for each in groups[first : first + concurrency]])
        return problems

    async def _show_all(
        self, request: FhirRequest, patient: LocalPatient, stored: Sequence[tuple[LinkedResource, ReadRecord]]
    ) -> list[Resource]:
        """Return stored resources as this server shows them. This changes them."""
        stored = await self._with_medicines(request, patient, stored)
        kinds = await _kinds_referred_to(request, patient, [found for found, _ in stored])
        targets = await find_ehr_links(request, stored)
        return [
            _shown(request, found, record, patient, kinds, targets.get(record.permit.record, {}))
            for found, record in stored
        ]

    async def _with_medicines(
        self, request: FhirRequest, patient: LocalPatient, stored: Sequence[tuple[LinkedResource, ReadRecord]]
    ) -> list[tuple[LinkedResource, ReadRecord]]:
        """Inline the Medications that are separate records of the same chart. An unreadable one stays a reference."""
        by_chart = defaultdict[str, dict[str, Resource]](dict)

        async def take(record: str, content: RecordContent) -> None:
            found = (await _resource_in(request, content)).resource
            if found.get("resourceType") == "Medication":
                by_chart[content.record.patient][record] = found

        def complete(found: LinkedResource, record: ReadRecord) -> tuple[LinkedResource, ReadRecord]:
            whole = inline_medication(found.resource, by_chart[record.patient])
            return found if whole is found.resource else collect_links(whole), record

        referenced = referenced_medication_records(found.resource for found, _ in stored)
        await self._open_all(request, patient, referenced, take, newest=True)
        return [complete(*each) for each in stored] if by_chart else [*stored]

    async def binary(self, request: FhirRequest) -> Response:
        """Return the content as it was stored, or as a Binary resource if the client asks for JSON."""
        content = await self.read_content(request)
        document, media_type = await _document_of(request, content)
        if "json" in (request.search.get("_format") or request.headers.get("accept", "")):
            resource: Resource = {"resourceType": "Binary", "id": request.id, "contentType": media_type}
            if content.record.permit.case:
                resource["meta"] = {"security": [EMERGENCY]}
            data = b64encode(document).decode() if isinstance(document, bytes) else request.spool.as_base64(document[0])
            return fhir_response(resource | {"data": data})
        headers = {
            "cache-control": "no-store",
            # Attack: a record contains a web page, whose script would run with the rights of the EHR's own pages.
            "content-disposition": "attachment",
            "x-content-type-options": "nosniff",
        }
        if isinstance(document, bytes):
            return Response(document, 200, headers, media_type)
        return stream_response(*document, dict(Response(None, 200, headers, media_type).headers))

    async def resource(self, request: FhirRequest) -> Response:
        """Return a version of a resource, or else the newest: reports still refer to the first version."""
        return versioned_resource_response(await self._read_resource(request, [request.kind]))

    async def medication(self, request: FhirRequest) -> Response:
        """Return the medicine of a prescription or a statement, as ``_include`` names it."""
        found = await self._read_resource(request, [kind for kind in RECORD_TYPES if kind.startswith("Medication")])
        if (parts := split_off_medication(found)) is None:
            raise ProblemError(404, "record.other_type", f"{found['resourceType']}/{request.id} contains no Medication")
        return versioned_resource_response(parts[1])

    async def _read_resource(self, request: FhirRequest, accepted: Collection[str]) -> Resource:
        name = request.id if request.version is None else (await find_requested_record(request)).record
        content = await self.read_content(replace(request, id=name), newest=request.version is None)
        found = await _resource_in(request, content)
        if (kind := found.resource.get("resourceType")) not in accepted:
            detail = f"the record is {_a(kind)}; its content is at Binary/{content.record.permit.record}"
            raise ProblemError(404, "record.other_type", detail)
        (shown,) = await self._show_all(request, content.patient, [(found, content.record)])
        return shown | {"id": request.id}


def versioned_resource_response(resource: Resource) -> Response:
    """Return a resource, with its version and time in the headers too."""
    return fhir_response(resource, 200, version_headers(resource["meta"]))


async def _resource_in(request: FhirRequest, content: RecordContent) -> LinkedResource:
    """Return the resource in a record; empty if it has none. A letter's document is replaced by a link to it."""
    linked = await in_thread_if_large(content.data, _stored_resource_in_r4, content.data)
    found = linked.resource
    if attachment := _only_attachment(found):
        if content.large or EXCERPT_SYSTEM not in values_at(found, "category.coding.system"):  # $summary quotes these.
            del attachment["data"]
        attachment["url"] = f"{request.base}/Binary/{content.record.permit.record}"
    elif {"system": DERIVED_SYSTEM, "code": "dicom"} in _tags_of(found):
        _link_to_images(found, request.base)
    if content.large:
        content.large.close_unless_in(write_json(found))
    return linked


def _tags_of(resource: Resource) -> Sequence[Json]:
    return objects_at(resource, "meta.tag") if "meta" in resource else ()


def _link_to_images(study: Resource, base: str) -> None:
    """Give the DocumentReference of a DICOM study the address of its original."""
    original = str(next(values_at(study, "meta.source"), "")).removeprefix(RECORD_URN)
    for attachment in objects_at(study, "content.attachment"):
        if RECORD_ID.fullmatch(original):
            attachment["url"] = f"{base}/Binary/{original}"


def _stored_resource(content: bytes, parse: Callable[[bytes], Resource] = parse_request_resource) -> Resource:
    """Parse a content as a FHIR resource in JSON or XML; empty if it is not one."""
    try:
        return parse(write_json(json_of_xml(content) or {}) if is_markup(content) else content)
    except ProblemError:
        return {}


def _stored_resource_in_r4(content: bytes) -> LinkedResource:
    found = collect_links(_stored_resource(content, parse_resource_of_any_depth))
    in_r4 = express_in_r4(found.resource) if found.depth <= JSON_DEPTH_MAX else None
    return found if in_r4 is found.resource else collect_links(in_r4 or {})


def _read_cda_header(content: bytes) -> Json:
    return read_document_header(xml_to_resource(content) or {}) if is_markup(content) else {}


def _unsearched(content: RecordContent) -> frozenset[str]:
    """Return the types that a content may hold, also its own. A custodian that could not tell has offered it."""
    if content.large:
        return ALL_KINDS
    try:
        resource = read_file_as_resource(content.data)
    except FhirError:
        return ALL_KINDS
    return possible_embedded_types(resource, ()) | {str((resource or {}).get("resourceType"))}


async def _kinds_referred_to(
    request: FhirRequest, patient: LocalPatient, resources: Sequence[LinkedResource]
) -> dict[str, str]:
    """Return the FHIR types of the records that resources refer to, as far as the caller may read these.

    It lists no record again that this request has listed.
    """
    referred = dict.fromkeys(record for each in resources for record in _records_of_unknown_kind(each))
    listed = request.listed_kinds
    for some in batched([record for record in referred if record not in listed], CANDIDATES_MAX, strict=False):
        await find_candidate_records(request, CandidateRequest(patient=patient.patient, kind=DOCUMENT, records=some))
    return {record: listed[record] for record in referred if listed.get(record) in RECORD_TYPES}


def _records_of_unknown_kind(found: LinkedResource) -> list[str]:
    """A sender may refer to any type, whatever R4 prescribes. But a converted report's results are Observations."""
    records = untyped_record_references(found.links)
    if records and DERIVED_SYSTEM in values_at(found.resource, "meta.tag.system"):
        results = {*untyped_record_references(objects_at(found.resource, "result"))}
        return [each for each in records if each not in results]
    return records


def _shown(
    request: FhirRequest,
    found: LinkedResource,
    record: ReadRecord,
    patient: LocalPatient,
    kinds: dict[str, str],
    targets: Mapping[str, Resource],
) -> Resource:
    """Give a stored resource this server's id, version, patient and references, and return it."""
    stored = found.resource
    subject = patient_element_of(stored["resourceType"])
    person = patient.reference
    if found.links:
        source = "" if record.custodian == request.configuration.member else record.custodian
        called = {str(each["reference"]): person for each in objects_at(stored, subject) if "reference" in each}
        # R4 tells the type also of a record that the caller may not read.
        its_kinds = ChainMap(kinds, prescribed_kinds(stored))
        ReferenceRewriter(source, its_kinds, {**targets, **called}).rewrite(found.links)
    stated: Json = stored["meta"] if isinstance(stored.get("meta"), dict) else {}
    meta = stated | {"versionId": str(record.version), "lastUpdated": record.time}
    if record.permit.case:
        meta["security"] = [*objects_at(meta, "security"), EMERGENCY]
    return stored | {"id": record.permit.record, "meta": meta, subject: person}


async def request_permits(
    request: FhirRequest, records: Sequence[str], purpose: str
) -> dict[str, Permit | RefusedRead]:
    """Ask the ledger for permits to read records of one patient. Its decisions appear in the patient's trail."""
    decided = await request.post(PERMITS, Permits, PermitRequest(records=tuple(records), purpose=purpose))
    found: dict[str, Permit | RefusedRead] = {each.record: each for each in decided.permits}
    return found | {each.record: each for each in decided.refused}


async def find_requested_record(request: FhirRequest) -> LedgerRecordEntry:
    """Return the ledger's entry for the record, or the version, that a read names.

    Raises:
        ProblemError: there is no such record, or the caller may not read it. The patient's trail shows a refusal.
    """
    found = await _find_or_trace(request, request.id)
    version = request.version
    if version in (None, found.version):
        return found
    if not version or version > len(found.versions):
        raise ProblemError(404, "record.not_found", f"the record has the versions 1 to {len(found.versions)}")
    return await _find_or_trace(request, found.versions[version - 1])


async def _find_or_trace(request: FhirRequest, record: str) -> LedgerRecordEntry:
    try:
        return await require_readable_record(request, record)
    except ProblemError as problem:
        if problem.code in ("consent.denied", "http.not_yours"):
            with suppress(ProblemError):  # The caller gets the first refusal, even if this request fails.
                await request_permits(request, [record], request.headers.get(PURPOSE_HEADER, ""))
        raise


def refused_read_to_problem(request: FhirRequest, refused: RefusedRead) -> ProblemError:
    """Convert a refusal of the ledger into the problem that the client gets."""
    hint = _how_to_ask(request) if refused.code == "consent.denied" else refused.hint
    detail = refused.detail or NO_CONSENT
    wait_s = refused.retry_after_s
    return ProblemError(refused.status, refused.code, detail, hint=hint, retry_after_s=wait_s)


def _patient_in(read: ReadRecord, found: Readings) -> LocalPatient:
    return LocalPatient(patient=read.patient, id=found.patients.get(read.patient, ""))


async def _decrypt_record(request: FhirRequest, read: ReadRecord, patient: LocalPatient) -> RecordContent:
    permit = read.permit
    key = bytes.fromhex(read.key)
    commitment = bytes.fromhex(permit.commitment)
    try:
        if read.content is None:
            fetch = partial(request.fetch, CONTENT.format(access=quote(permit.access, safe="")))
            found = await request.spool.open(key, commitment, fetch)
        else:
            found = await in_thread_if_large(read.content, _decrypt, key, read.content, commitment)
    except BlobError as error:
        raise ProblemError(502, error.code, str(error)) from None
    return (
        RecordContent(found, read, patient)
        if isinstance(found, bytes)
        else RecordContent(found.outline, read, patient, found)
    )


def _decrypt(key: bytes, ciphertext: bytes, commitment: bytes) -> bytes:
    return b"".join(decrypt_stream(key, (ciphertext,), commitment))


async def _confirm(request: FhirRequest, received: Sequence[ReadRecord]) -> None:
    """Log which records arrived intact. Tell the node, unless it has checked that itself. It tells the ledger."""
    # The trail shows one read for each login and permit. This log shows every read, with its client.
    client = request.caller.client or "a client without client_id"
    for some in batched(received, _READS_IN_LINE_MAX, strict=False):
        reads = ", ".join([f"{each.permit.record} read under {each.permit.access}" for each in some])
        log.info("%s by %s, token %s", reads, client, request.caller.token_id)
    accesses = tuple(each.permit.access for each in received if each.permit.is_new and not each.is_confirmed)
    try:
        if accesses:
            await request.post(RECEIVED, Json, Accesses(accesses=accesses), wait="false")
    except ProblemError as problem:
        # The trail has the read, so the clinician gets the record all the same.
        log.warning("could not confirm the receipt of a record on the ledger: %s", problem)


async def _document_of(request: FhirRequest, content: RecordContent) -> tuple[bytes | tuple[ChunkSource, int], str]:
    """Like ``extract_document``. Of a large document, return the chunks and the length."""
    if content.large is None:
        return await in_thread_if_large(content.data, extract_document, content.data)
    if attachment := _only_attachment(await in_thread_if_large(content.data, _stored_resource, content.data)):
        with suppress(ValueError):
            if pieces := request.spool.attachment(attachment["data"]):
                return (pieces, await measure_content_length(pieces)), _media_type_of(attachment)
            return b"".join(decode_base64_pieces(attachment["data"])), _media_type_of(attachment)
    media_type = (
        FHIR_MEDIA_TYPE if attachment else (await in_thread_if_large(content.data, extract_document, content.data))[1]
    )
    return (content.large.chunks, content.large.size_bytes), media_type


def extract_document(content: bytes) -> tuple[bytes, str]:
    """Return the document in a record, such as the letter in a DocumentReference, and its media type."""
    for beginning, media_type in _BEGINNINGS.items():
        if content.startswith(beginning):
            return content, media_type
    resource = _stored_resource(content)
    if attachment := _only_attachment(resource):
        with suppress(ValueError):  # If it is not base64, the whole resource is returned.
            return b"".join(decode_base64_pieces(attachment["data"])), _media_type_of(attachment)
    return content, FHIR_MEDIA_TYPE if resource and not is_markup(content) else OCTETS


def _media_type_of(attachment: Json) -> str:
    stated = str(attachment.get("contentType"))
    return stated if _MEDIA_TYPE.fullmatch(stated) else OCTETS


def _only_attachment(resource: Resource) -> Json | None:
    """Return the attachment of a DocumentReference that has exactly one, and contains its data."""
    found = objects_at(resource, "content.attachment") if resource.get("resourceType") == DOCUMENT else []
    return found[0] if len(found) == 1 and isinstance(found[0].get("data"), str) else None


def _a(kind: object) -> str:
    return f"of type {kind}" if kind else "not a FHIR resource that R4 can express"


# --- Operations -------------------------------------------------------------------------------------------------------
# They get the right to read: request a permit, open or agree to an emergency, declare a treatment. Each only
# passes the request to the node, so emergencies and treatments need no modules of their own in the gateway.

_OF_REFUSED = ("patient", "practitioner", "actor_name", "actor_role", "member", "hospital", "reason", "why", "time")


async def request_read_permit(request: FhirRequest) -> Response:
    """Ask the ledger for a permit to read one record. A refusal appears in the patient's trail."""
    decided = await request_permits(request, [request.id], request.headers.get(PURPOSE_HEADER, ""))
    found = decided[request.id]
    if isinstance(found, RefusedRead):
        raise refused_read_to_problem(request, found)
    return fhir_response(_parameters({"access": found.access, "purpose": found.purpose}))


async def break_the_glass(fhir_request: FhirRequest) -> Response:
    """Open an emergency: for some hours, the caller can read the patient's records without a consent."""
    patient = await _patient(fhir_request)
    parameters = _operation_parameters(fhir_request, "reason", "words")
    request = EmergencyRequest(patient=patient, reason=parameters["reason"], words=parameters["words"])
    opened = await fhir_request.post(EMERGENCIES, Emergency, request)
    note = " ".join([*await _open_matched_charts(fhir_request, request), PROTECTED_ELSEWHERE])
    warning = {"warning": OUTAGE_WARNING} if opened.in_outage else {}
    return fhir_response(_parameters({"case": opened.case, "note": note} | warning), 201)


async def _open_matched_charts(fhir_request: FhirRequest, request: EmergencyRequest) -> list[str]:
    """Open an emergency for each match. Return a sentence for each gap, because the first must not fail for another.

    No search would tell: a treatment or a consent reads such a chart, silently without what the patient hides.
    """
    again = "Records may be missing until you send this request again."
    try:
        matches = await find_matched_charts(fhir_request, request.patient)
    except ProblemError as problem:
        return [f"This emergency covers no other chart of the patient: {problem.detail}. {again}"]
    gaps = [f"This emergency covers no chart that {each} has yet to name. {again}" for each in matches.unanswered]
    for each in matches.linked:
        try:
            await fhir_request.post(EMERGENCIES, Emergency, msgspec.structs.replace(request, patient=each.patient))
        except ProblemError as problem:
            why = "; ".join(filter(None, (problem.detail, problem.hint)))
            gaps.append(f"This emergency does not cover the chart at {each.member}: {why}. {again}")
    return gaps


async def declare_treatment(request: FhirRequest) -> Response:
    """Declare or prolong this hospital's treatment of a patient."""
    body = _operation_parameters(request, "reason", "end", optional=("start",)) | {"patient": await _patient(request)}
    done = await request.post("/v1/treatments", Json, body)
    shown = {name: str(done[name]) for name in ("status", "reason", "start", "end")}
    return fhir_response(_parameters(shown), 201 if done["changed"] else 200)


async def end_treatment(request: FhirRequest) -> Response:
    """End this hospital's treatment of a patient, if there is one."""
    done = await request.post("/v1/treatments/end", Json, {"patient": await _patient(request)})
    return fhir_response(_parameters({"status": "ended" if done["changed"] else "none"}))


async def _patient(request: FhirRequest) -> str:
    """Return the DID of the Patient in the path."""
    found = await find_patient(request, id=request.id)
    if found is None:
        raise ProblemError(404, "patient.unknown", "there is no such Patient here")
    return found.patient


async def show_emergency_to_cosign(request: FhirRequest) -> Response:
    """Show who needs a second hospital for an emergency, about whom, and why."""
    return fhir_response(_parameters(await _refused(request)))


async def vouch_for_emergency(fhir_request: FhirRequest) -> Response:
    """Agree to an emergency at another hospital, by the number of its refusal."""
    refused = await _refused(fhir_request)
    request = VouchRequest(patient=refused["patient"], practitioner=refused["practitioner"])
    vouched = await fhir_request.post(VOUCHES, Agreement, request)
    return fhir_response(_parameters(refused | {"until": format_time_s(vouched.until_s)}), 201)


async def _refused(request: FhirRequest) -> dict[str, str]:
    # Only letters and digits reach the path. The node says what else is wrong with the number.
    number = "".join(filter(str.isalnum, _operation_parameters(request, "number")["number"])) or "-"
    found = await request.get(f"/v1/refused-emergencies/{quote(number[:128])}", Json)
    return {name: str(found[name]) for name in _OF_REFUSED if found.get(name)}


def _operation_parameters(request: FhirRequest, *names: str, optional: tuple[str, ...] = ()) -> dict[str, str]:
    """Return the parameters of an operation. All of ``names`` are required, and unknown ones are refused."""
    found = dict[str, str]()
    for each in objects_at(parse_request_resource(request.body, "Parameters"), "parameter"):
        values = [value for name, value in each.items() if name.startswith("value")]
        found[str(each.get("name"))] = values[0].strip() if values and isinstance(values[0], str) else ""
    known = (*names, *optional)
    if unknown := sorted(found.keys() - set(known)):
        raise ProblemError(400, "fhir.not_enforced", f"{', '.join(unknown)}: unknown; use {', '.join(known)}")
    if missing := [name for name in names if not found.get(name)]:
        detail = f"{', '.join(missing)} is missing; give {' and '.join(names)} as valueCode or valueString"
        raise ProblemError(400, "request.invalid", detail, field=missing[0])
    return found


def _parameters(values: dict[str, str]) -> dict[str, Any]:
    listed = [{"name": name, "valueString": value} for name, value in values.items()]
    return {"resourceType": "Parameters", "parameter": listed}
