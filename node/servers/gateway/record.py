"""Stores resources as records of their patients: one at a time, or those of a transaction or a batch.

The gateway validates a resource, finds its patient, and uploads it. The node decides whether it is a new record, a
correction or a duplicate, and registers it on the ledger. The gateway responds only after that commit. A client may
repeat any request, because the node recognises what it already has. See docs/rules/gateway.md, "Add records".

A ``draft`` is a resource that is ready for upload, and ``made`` is what the node did with it. Its ``answer``
``different`` means a new record. A *question* (``record.unclear``) means that the node cannot tell which record is
meant. ``UploadResult.transaction`` is a transaction on the ledger, not a FHIR transaction.

A FHIR transaction takes these steps. A batch takes them for each entry by itself.

1. Each Binary and Medication (a *part*) is inserted into the resources that refer to it (its *wholes*).
2. People and places are not stored as records. Patients are resolved to DIDs, because Patient/17 is another person at
   another hospital. References to the others keep a name and an identifier.
3. The records are sorted so that each follows those that it refers to, and cut into *groups*: one patient, and a
   limited size. One group is one request to the node, and its new records share a block.
4. If there are several groups or more than 50 records, the node first sees the deduplication keys of all entries of a
   patient. It returns a *pairing* for each, so that it decides as in an import. Several groups then get a dry run, so
   that a refusal comes before anything is stored. Only a resource that exceeds a group's size limit gets no dry run.
5. The groups are uploaded in order. A reference within a group is ``urn:caretrace:entry:N``, which the node replaces. A
   reference to an earlier group already names the record.

Example: a transaction has 60 Observations of one patient, and then 10 of another. These are two groups. If the second
upload fails, the first stays, and the client sends the whole Bundle again.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Any, Literal, NamedTuple, override
from urllib.parse import parse_qsl

import msgspec
import trio
from starlette.responses import Response

from caretrace.protocol.record import REGISTERED_MAX
from node.formats.analysis.bundles import (
    INLINED_TYPES,
    BundleEntry,
    bundle_level_labels,
    inline_binaries_and_medications,
)
from node.formats.analysis.classification import (
    PEOPLE_AND_PLACES,
    Classification,
    ClassificationHints,
    classify_resource,
    has_no_embedded_content,
    is_unread_content_warning,
)
from node.formats.analysis.identity_keys import (
    RECORD_URN,
    deduplication_keys_of,
    dependency_order,
    inherit_classifications,
    refers_to,
)
from node.formats.analysis.node_warnings import NODE_WARNINGS
from node.formats.fhir.elements import URI_SYSTEM, FhirError, objects_at
from node.formats.fhir.file_formats import convert_to_r4, parse_resource
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import PatientReferenceMatcher, require_subject
from node.formats.fhir.search import DOCUMENT
from node.hospital.records.store.record_identity import Pairing
from node.ledger.views.rendering import format_time_ms
from node.servers.api.responses import (
    BY_CONTENT,
    FHIR_MEDIA_TYPE,
    FHIR_PATH,
    MSGPACK,
    OCTETS,
    STATED_BYTES_MAX,
    UPLOADS_MAX,
    ProblemError,
    RecordUpload,
    hint_for_code,
    patient_cache_stamp,
)
from node.servers.gateway.capabilities import OF_EVERY_READ, RECORD_TYPES, patient_element_of
from node.servers.gateway.people import LocalPatient, PatientReferenceCache, resolve_bundle_patients, resolve_patient
from node.servers.gateway.references import collect_links
from node.servers.gateway.requests import (
    COMMA,
    INLINE_BYTES_MAX,
    RECORD_ID,
    FhirRequest,
    Json,
    Resource,
    build_patient_reference,
    fhir_response,
    identifiers_of,
    in_thread_if_large,
    information_outcome,
    parse_request_resource,
    replace_references,
    stored_resource_response,
    unescape_search_value,
    validate_resources,
    version_headers,
    write_json,
)
from node.servers.gateway.token_socket import (
    AT_ONCE_MAX,
    WRITES_AT_ONCE_MAX,
    NodeResponse,
    Query,
    decode_response,
    response_to_problem,
)

# --- Which record a write is meant for --------------------------------------------------------------------------------
# Its URL, its conditions and the resource's id say this.

IF_MATCH = "if-match"
IF_NONE_EXIST = "if-none-exist"
NEW = "x-caretrace-new"
_VERSION = re.compile(r'(?:W/)?"?([1-9][0-9]{0,8})"?')


class WriteConditions(NamedTuple):
    """How a resource is sent. The default is a create without a condition.

    Attributes:
        put: for an update, whether the sender names the record by an ``id`` or by its ``identifier``.
        identifier: the condition of a create or an update, as ``SYSTEM|VALUE``.
        record: the id of this server (r-…) in the address, or in the resource of a conditional update.
        if_version: the version that the sender expects; 0 for any.
        is_new: the sender states that this is a new record, although it resembles another.
    """

    put: Literal["", "id", "identifier"] = ""
    identifier: str = ""
    record: str = ""
    if_version: int = 0
    is_new: bool = False


def _read_create(if_none_exist: str) -> WriteConditions:
    """Read the condition of a create.

    Raises:
        ProblemError: it is not a search for one identifier.
    """
    if not if_none_exist:
        return WriteConditions()
    query = parse_qsl(if_none_exist.partition("?")[2] or if_none_exist, keep_blank_values=True)
    return WriteConditions(identifier=_identifier_in(query, 412, IF_NONE_EXIST))


def _read_update(resource: Resource, name: str, query: Sequence[tuple[str, str]], if_match: str) -> WriteConditions:
    """Read an update of ``Type/name``, or without a name of ``Type?query``.

    Raises:
        ProblemError: the resource has another id, or a condition is not supported.
    """
    kind = resource["resourceType"]
    stated = str(resource.get("id", ""))
    version = _VERSION.fullmatch(if_match.strip())
    if if_match and version is None:
        raise ProblemError(400, "request.invalid", 'If-Match must be an ETag, such as W/"2"', field=IF_MATCH)
    write = WriteConditions(if_version=int(version[1]) if version else 0)
    if not name:
        record = stated if RECORD_ID.fullmatch(stated) else ""
        return write._replace(put="identifier", identifier=_identifier_in(query, 400, "identifier"), record=record)
    if query:
        raise ProblemError(400, "fhir.not_enforced", "an update has an id or a condition, not both")
    is_of_server = bool(RECORD_ID.fullmatch(name))
    # A sender who resolves an ambiguity keeps its own id in the resource, so the node knows it next time.
    if stated != name and (not is_of_server or RECORD_ID.fullmatch(stated)):
        raise ProblemError(400, "fhir.invalid", f"the resource must have the id {name[:64]}", field=f"{kind}.id")
    return write._replace(put="id", record=name if is_of_server else "")


def _parse_new_header(header: str) -> bool:
    """Read the header by which a sender states that a resource is a record of its own.

    Raises:
        ProblemError: it is neither true nor false.
    """
    if (text := header.strip().lower()) not in ("", "true", "false"):
        raise ProblemError(400, "request.invalid", "X-CareTrace-New must be true or false", field=NEW)
    return text == "true"


def _without_own_marks(resource: Resource) -> Resource:
    """Remove id, version and time if they are this server's. The node would take them for the sender's."""
    if not RECORD_ID.fullmatch(str(resource.get("id"))):
        return resource
    stated = next(iter(objects_at(resource, "meta")), {})
    meta = {name: value for name, value in stated.items() if name not in ("versionId", "lastUpdated")}
    return {name: value for name, value in (resource | {"id": None, "meta": meta or None}).items() if value is not None}


def _identifier_in(query: Sequence[tuple[str, str]], status: int, field: str) -> str:
    text = query[0][1] if [name for name, _ in query] == ["identifier"] else ""
    if "|" not in text or text.endswith("|") or (field != IF_NONE_EXIST and COMMA.search(text)):
        said = "&".join(f"{name}={value}" for name, value in query)[:200] or "nothing"
        raise ProblemError(
            status, "fhir.not_enforced", f"{said}: the condition must be identifier=SYSTEM|VALUE", field=field
        )
    return unescape_search_value(text)


# --- Single resources -------------------------------------------------------------------------------------------------

UNCLEAR = "record.unclear"
COMMIT_S = 30.0
# One request to the node waits this long for the commit. They are repeated for ``COMMIT_S``.
_AGAIN_S = 30
_COMMIT_WAIT_S = 5

_HOW_TO_BE_PERMITTED = (
    "the patient is registered at another hospital: ask them for a consent with the action correct, for this hospital"
)


_HOW_TO_ANSWER = (
    "nothing was stored. If it is one of these records, send it by PUT {kind}/r-…; "
    "if it is a record of its own, send it again with the header X-CareTrace-New: true"
)
# By the node's ``answer``.
_RESULTS = {
    "different": "is a new record",
    "moved": "was moved here from another patient's chart",
    "corrected": "is a new version",
    "withdrawn": "withdraws the record",
    "same": "was stored before",
    "older": "was not stored, because the record has a later version or meets the condition",
}


class UploadResult(msgspec.Struct, frozen=True, kw_only=True):
    """What the node has done with a resource. Without a ``transaction``, it has stored nothing.

    ``record`` is the id of the version, ``first`` that of the first one, and ``amends`` that of the replaced one.
    ``status`` is the outcome of the transaction, if the node has waited for it.
    """

    answer: str
    record: str = ""
    first: str = ""
    version: int = 1
    transaction: str = ""
    amends: str = ""
    moved_from: str = ""
    status: str = ""
    why: str = ""
    guesses: tuple[str, ...] = ()

    @property
    def result(self) -> str:
        """One word for the resource's effect on its record."""
        return "created" if self.answer == "different" else self.answer

    @property
    def replaced(self) -> str:
        """The record or version that is no longer current; empty if there is none."""
        return self.amends or self.moved_from

    def describe(self, kind: str) -> str:
        """Describe what the node did with the resource."""
        text = f"{self.result}: the {kind} {_RESULTS.get(self.answer, 'is stored')}"
        return (
            text
            + (f"; it replaces {kind}/{self.replaced}" if self.replaced else "")
            + (f" ({self.why})" if self.why else "")
        )


class _Facts(msgspec.Struct):
    candidates: tuple[str, ...] = ()
    entry: int | None = None


class RefusedResourceError(ProblemError):
    """The node refuses one resource of a request. The response lists the records that it may belong to."""

    def __init__(self, problem: ProblemError, draft: PreparedResource, candidates: Sequence[str]) -> None:
        """Repeat the node's refusal in FHIR's terms."""
        hint = _HOW_TO_ANSWER.format(kind=draft.kind) if problem.code == UNCLEAR else hint_for_code(problem.code)
        hint = "" if problem.code == "record.erased" else hint
        super().__init__(
            problem.status,
            problem.code,
            problem.detail,
            field=draft.path,
            hint=hint,
            retry_after_s=problem.retry_after_s,
        )
        self.draft = draft
        self._choices = [f"{draft.kind}/{each}" for each in candidates]

    @override
    def response(self, path: str = "") -> Response:
        """Return an OperationOutcome with the refusal first, and an issue for each record."""
        response = super().response(path)
        if response.media_type != FHIR_MEDIA_TYPE:
            return response
        outcome = parse_request_resource(bytes(response.body))
        outcome["issue"] += [issue for each in self._choices for issue in information_outcome(each)["issue"]]
        return fhir_response(
            outcome, self.status, {"retry-after": str(self.retry_after_s)} if self.retry_after_s else None
        )


class _UploadResults(msgspec.Struct, frozen=True):
    records: list[UploadResult]


class _Pairings(msgspec.Struct, frozen=True):
    pairings: list[Pairing]


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedResource:
    """A resource that is ready to be stored.

    ``path`` is its place in a Bundle, and ``url`` its ``fullUrl`` there.
    """

    resource: Resource
    patient: LocalPatient
    classification: Classification
    write: WriteConditions
    path: str = ""
    url: str = ""
    pairing: Pairing | None = None

    @property
    def kind(self) -> str:
        """The resource's type."""
        return str(self.resource["resourceType"])

    def warning(self, made: UploadResult) -> str:
        """Return a warning if a document is missing or was not analysed, and the node's own warnings."""
        missing = ["the document itself is missing: send it in attachment.data"] if self.classification.missing else []
        of_node = (each for each in made.guesses if each in NODE_WARNINGS)
        return "; ".join((*missing, *filter(is_unread_content_warning, self.classification.guesses), *of_node))

    def describe(self, made: UploadResult) -> str:
        """Describe what the node did with the resource, with any warning."""
        return "; ".join(filter(None, (made.describe(self.kind), self.warning(made))))

    def to_upload(self, name: str = "") -> RecordUpload:
        """Return the upload for the node. Later resources of a request refer to it by ``name``."""
        write = self.write
        is_conditional = self.write.put == "identifier"
        identifier = write.identifier or next(iter(identifiers_of(self.resource)), "")
        return RecordUpload(
            content=write_json(self.resource),
            category=",".join(self.classification.categories),
            sensitivity=self.classification.labels,
            date=self.classification.days or "",
            guessed=self.classification.guessed_labels,
            source=f"{self.kind}?identifier={identifier}" if identifier else "",
            unless_named=bool(write.identifier and not write.put),
            name=name,
            url=self.url,
            put=write.put,
            target=write.identifier if is_conditional else "",
            record="" if is_conditional else write.record,
            new=write.is_new,
            if_version=write.if_version,
            pairing=self.pairing,
        )

    def response_fields(self, made: UploadResult) -> tuple[int, str, str]:
        """Return the response status, the resource's id, and the URL of its version.

        An update keeps the id. Only documents have an id for each version, as a correction by POST has.
        """
        # A repeat has a transaction too, while its record is not committed yet.
        is_stored = bool(made.transaction) and made.answer not in ("same", "older")
        is_created = made.answer in ("different", "moved") if self.write.put else is_stored
        name = made.record
        if self.write.put and self.kind != DOCUMENT and not is_created:
            name = self.write.record or made.first
        return 201 if is_created else 200, name, f"{self.kind}/{name}/_history/{made.version}"


async def store_record(patients: PatientReferenceCache, request: FhirRequest) -> Response:
    """Create or update a record of the resource's patient, and respond once the ledger has registered it."""
    (resource,) = await in_thread_if_large(
        request.body, lambda: validate_resources({request.kind: parse_request_resource(request.body, request.kind)})
    )
    if request.interaction == "update":
        query = [pair for pair in request.search.parameters if pair[0] not in OF_EVERY_READ]
        write = _read_update(resource, request.id, query, request.headers.get(IF_MATCH, ""))
    else:
        write = _read_create(request.headers.get(IF_NONE_EXIST, ""))
    is_new = _parse_new_header(request.headers.get(NEW, ""))

    async def store(patient: LocalPatient) -> tuple[PreparedResource, UploadResult]:
        drafted = partial(_drafted, request, resource, patient, _names_of(request, patient), write)
        if len(request.body) <= INLINE_BYTES_MAX and _node_classifies(request, resource):
            draft = drafted(by_node=True)
        else:
            draft = await trio.to_thread.run_sync(drafted)
        await _check_id(request, draft)
        return draft, await (_upload_as_new(request, draft) if is_new else _upload_one(request, draft, _COMMIT_WAIT_S))

    subject = resource.get(patient_element_of(request.kind))
    if len(request.body) <= INLINE_BYTES_MAX:
        draft, made = await patients.call_with_patient(request, subject, store)
    else:  # A large resource must not be sent twice.
        draft, made = await store(await resolve_patient(request, subject))
    await _await_commit(request, made)
    status, name, location = draft.response_fields(made)
    stated = next(iter(objects_at(resource, "meta")), {})
    meta = {each: value for each, value in stated.items() if each != "lastUpdated"} | {"versionId": str(made.version)}
    meta |= {"lastUpdated": format_time_ms(request.now_ms)} if made.transaction else {}
    headers = {"location": f"{request.base}/{location}", "x-caretrace-result": made.result, **version_headers(meta)}
    headers |= {"x-caretrace-replaces": f"{request.kind}/{made.replaced}"} if made.replaced else {}
    # A header may have only printable ASCII, and the reason of a parser may quote the file.
    headers |= {"x-caretrace-warning": re.sub(r"[^ -~]", "?", warning)} if (warning := draft.warning(made)) else {}
    kept = resource | {"id": name, "meta": meta, patient_element_of(request.kind): draft.patient.reference}
    # The node has stored its links without their signatures.
    unsigned = await in_thread_if_large(request.body, lambda: collect_links(kept).resource)
    return stored_resource_response(request, unsigned, status, headers, draft.describe(made))


async def _upload_as_new(request: FhirRequest, draft: PreparedResource) -> UploadResult:
    """Store a resource as a record of its own. An update that clearly names its record still replaces that."""
    if draft.write.put:
        try:
            return await _upload_one(request, draft)
        except RefusedResourceError as error:
            if error.code != UNCLEAR:
                raise
    return await _upload_one(request, replace(draft, write=draft.write._replace(is_new=True)))


async def _check_id(request: FhirRequest, draft: PreparedResource) -> None:
    """Check that a conditional update finds the record whose id its resource has, if that is an id of this server.

    Raises:
        ProblemError: it finds another record, or none.
    """
    if draft.write.put != "identifier" or not draft.write.record:
        return
    by_id = replace(draft, write=WriteConditions(put="id", record=draft.write.record))
    found, named = [(await _upload_together(request, {"": each}, is_dry=True))[0] for each in (draft, by_id)]
    if found.answer == "different" or found.first != named.first:
        detail = f"{draft.write.identifier} is not the identifier of {draft.kind}/{draft.write.record}"
        raise ProblemError(400, "fhir.invalid", detail, field=f"{draft.path or draft.kind}.id")


def _names_of(
    request: FhirRequest, patient: LocalPatient, entries: Mapping[str, str] | None = None
) -> PatientReferenceMatcher:
    """Return all names that a resource may use for its patient; ``entries`` is the rest of its Bundle."""
    numbers = {*map(Mrn.parse, patient.numbers)}
    ids = frozenset({patient.id}) if patient.id else frozenset[str]()
    urls = frozenset(f"{request.base}/Patient/{each}" for each in ids)
    return PatientReferenceMatcher(ids, urls, frozenset({*numbers, (URI_SYSTEM, patient.patient)}), entries or {})


def _node_classifies(request: FhirRequest, resource: Resource) -> bool:
    """Tell whether the node's classification is enough. The gateway needs its own for warnings about attachments."""
    return request.configuration.classifies and has_no_embedded_content(resource)


def _drafted(
    request: FhirRequest,
    resource: Resource,
    patient: LocalPatient,
    names: PatientReferenceMatcher,
    write: WriteConditions,
    labels: tuple[str, ...] = (),
    *,
    by_node: bool = False,
) -> PreparedResource:
    """Check that a resource can be stored. Unless it is classified ``by_node``, this blocks, because it reads letters.

    Raises:
        ProblemError: it may be about another patient.
    """
    kind = str(resource["resourceType"])
    # Name the patient by DID: at another hospital, Patient/17 is another person.
    called = resource[patient_element_of(kind)].get("reference")
    person = build_patient_reference(patient.patient)
    written = {**_without_own_marks(resource), patient_element_of(kind): person}
    if "contained" in resource and names.judge({"reference": called}, {}) != "this":
        # Resources within this one call the patient as this one does, such as by an entry of the Bundle.
        written["contained"] = replace_references(resource["contained"], {called: person})
    try:
        if by_node:
            require_subject(convert_to_r4(written), names, {})
            classification = Classification(categories=(BY_CONTENT,))
        else:
            year_max = datetime.fromtimestamp(request.now_ms / 1000, UTC).year + 1
            classification = classify_resource(written, names, year_max, ClassificationHints(labels=labels))
    except FhirError as error:
        raise ProblemError(422, error.code, str(error), field=error.field) from None
    return PreparedResource(resource=written, patient=patient, classification=classification, write=write)


async def _upload_one(request: FhirRequest, draft: PreparedResource, wait_s: int | None = None) -> UploadResult:
    """Send a resource of any size to the node, which waits up to ``wait_s`` for the ledger.

    Raises:
        ProblemError: the node refuses it.
    """
    stated = msgspec.structs.asdict(replace(draft, pairing=None).to_upload())
    query: Json = {name: "true" if value is True else value for name, value in stated.items() if value}
    query |= {"once": "true", "wait": wait_s}
    return decode_response(await _send(request, [draft], query, query.pop("content"), OCTETS), UploadResult)


async def _upload_together(
    request: FhirRequest, drafts: Mapping[str, PreparedResource], *, is_dry: bool = False
) -> Sequence[UploadResult]:
    """Send resources of one patient to the node together. Later ones refer to earlier ones by the keys of ``drafts``.

    The node decides about all of them before it stores any. With ``is_dry`` it only decides.

    Raises:
        ProblemError: the node refuses one of them.
    """
    listed = list(drafts.values())
    query = {"several": "true", "dry_run": "true" if is_dry else None}
    body = msgspec.msgpack.encode([draft.to_upload(name) for name, draft in drafts.items()])
    return decode_response(await _send(request, listed, query, body, MSGPACK), _UploadResults).records


async def _send(
    request: FhirRequest, drafts: Sequence[PreparedResource], query: Query, body: bytes, media_type: str
) -> NodeResponse:
    patient = drafts[0].patient
    stamp = patient_cache_stamp(patient.patient, patient.id, patient.numbers) if patient.is_remembered else ""
    query = {**query, "patient": "" if stamp else patient.patient, "stamp": stamp, "number": list(patient.named_by)}
    at_once = AT_ONCE_MAX if request.caller.is_person else WRITES_AT_ONCE_MAX
    response = await request.node.send(
        request.token, "POST", "/v1/records", query, body, media_type, concurrency=at_once
    )
    if response.status < 300:
        return response
    problem = response_to_problem(response)
    facts = _Facts() if problem.code == "node.bad_answer" else decode_response(response, _Facts)
    if facts.entry is None or not 0 <= facts.entry < len(drafts):
        raise problem
    raise RefusedResourceError(problem, drafts[facts.entry], facts.candidates)


async def _await_commit(request: FhirRequest, made: UploadResult) -> None:
    """Wait until the ledger has registered a record.

    Raises:
        ProblemError: the ledger refuses the record, or has not decided in time (504). The client can send it again:
            nothing is added twice.
    """
    if not made.transaction:
        return
    deadline = trio.current_time() + COMMIT_S
    outcome = {"status": made.status} if made.status else Json()
    while not outcome:
        try:
            outcome = await request.get(f"/v1/transactions/{made.transaction}", Json, wait=_COMMIT_WAIT_S)
        except ProblemError as problem:
            if problem.code != "tx.not_committed":
                raise
            if trio.current_time() > deadline:
                hint = "send the request again, without X-CareTrace-New: nothing is stored twice"
                raise ProblemError(504, problem.code, problem.detail, hint=hint, retry_after_s=_AGAIN_S) from None
    if outcome.get("status") != "ok":
        code = str(outcome.get("status"))
        hint = _HOW_TO_BE_PERMITTED if code == "record.not_permitted" else hint_for_code(code)
        raise ProblemError(409, code, "the ledger refused the record", hint=hint)


# --- Transactions and batches -----------------------------------------------------------------------------------------
# The gateway and the node check a whole transaction before anything is stored. References between entries become
# references to records. The ledger registers up to 50 new records of one patient together, so it adds all or none of
# them. Each entry of a batch succeeds or fails by itself.

ENTRIES_MAX = 500
_STATED_BYTES = 8 << 10
"""Space for the metadata that goes with each resource of a group."""
_ENTRY_URN = "urn:caretrace:entry:"
"""Begins references to entries whose records have no ids yet."""


@dataclass(frozen=True, slots=True)
class ParsedBundleEntry:
    """One entry of a Bundle. Other entries refer to it by ``names``: its ``fullUrl``, and its type and id."""

    position: int
    resource: Resource
    names: tuple[str, ...]
    write: WriteConditions
    url: str

    @property
    def kind(self) -> str:
        """The resource's type."""
        return str(self.resource["resourceType"])

    @property
    def in_bundle(self) -> BundleEntry:
        """The resource with its names."""
        own = next((name for name in self.names if name.startswith(f"{self.kind}/")), "")
        return BundleEntry(self.kind, write_json(self.resource), next((n for n in self.names if n != own), None), own)


@dataclass(frozen=True, slots=True)
class _Part:
    """An entry in the form that ``inherit_classifications`` requires."""

    type: str
    content: bytes
    source: str | None
    name: str
    classification: Classification


class _StoredEntries(NamedTuple):
    """The responses to entries by their positions, and the records that the ledger still has to register."""

    responses: dict[int, Json]
    made: Sequence[UploadResult] = ()


async def process_bundle(request: FhirRequest) -> Response:
    """Store the resources of a transaction or a batch, and respond once the ledger has registered them."""
    # A large Bundle takes seconds. Use threads, so that others get their responses meanwhile.
    kind, listed, labels = await trio.to_thread.run_sync(_read_bundle, request.body)
    if kind == "batch":
        responses = await _batch(request, dict(enumerate(listed)), labels)
    else:
        stored = await _store_entries(request, dict(enumerate(listed)), labels)
        await _await_commits(request, stored)
        responses = stored.responses
    shown = [{"response": responses[place]} for place in sorted(responses)]
    return fhir_response({"resourceType": "Bundle", "type": f"{kind}-response", "entry": shown})


async def _batch(request: FhirRequest, listed: Mapping[int, object], labels: tuple[str, ...]) -> dict[int, Json]:
    """Store each entry by itself. All are sent before the first is awaited, so that they share blocks."""
    sent = dict[int, _StoredEntries]()
    responses = dict[int, Json]()
    for place, entry in listed.items():
        try:
            sent[place] = await _store_entries(request, {place: entry}, labels)
        except ProblemError as problem:
            responses[place] = _refused_entry(problem)
    for place, stored in sent.items():
        try:
            await _await_commits(request, stored)
            responses |= stored.responses
        except ProblemError as problem:
            responses[place] = _refused_entry(problem)
    return responses


def _refused_entry(problem: ProblemError) -> Json:
    return {
        "status": _status(problem.status),
        "outcome": parse_request_resource(bytes(problem.response(FHIR_PATH).body)),
    }


def _status(code: int) -> str:
    return f"{code} {HTTPStatus(code).phrase}"


async def _await_commits(request: FhirRequest, stored: _StoredEntries) -> None:
    for each in {each.transaction: each for each in stored.made}.values():
        await _await_commit(request, each)


async def _store_entries(request: FhirRequest, sent: Mapping[int, object], labels: tuple[str, ...]) -> _StoredEntries:
    """Check entries as a whole, and send them to the node. ``labels`` are those of the Bundle."""
    entries, documents = await trio.to_thread.run_sync(lambda: _with_parts(_read_entries(request, sent)))
    listed = [entry for entry in entries if entry.kind == "Patient"]
    found = await resolve_bundle_patients(request, [(entry.resource, entry.names) for entry in listed])
    patients = {name: patient for entry, patient in zip(listed, found, strict=True) for name in entry.names}
    people = {entry.position: _person(entry) for entry in entries if entry.kind in PEOPLE_AND_PLACES - {"Patient"}}
    people |= {entry.position: _patient(patient) for entry, patient in zip(listed, found, strict=True)}
    references = {
        name: people[entry.position].reference for entry in entries if entry.position in people for name in entry.names
    }
    records = [entry for entry in entries if entry.position not in people]
    order = await trio.to_thread.run_sync(_referred_first, records)
    # In a cycle, an entry refers to one that follows it. The node knows that one by its own name.
    typed = {name: {"reference": name, "type": entry.kind} for entry in records for name in entry.names}
    drafts = await _drafts(request, records, references, patients, labels)
    references |= typed
    groups = list(_groups(request, order, drafts))
    if len(groups) > 1 or len(records) > REGISTERED_MAX:
        drafts |= await _paired(request, records, drafts, references)
    await _check_groups(request, groups, drafts, dict(references))
    made = dict[int, UploadResult]()
    for group in groups:
        made |= await _upload_group(request, group, drafts, references)
    responses = {entry.position: _answered(drafts[entry.position], made[entry.position]) for entry in records}
    responses |= {place: _answered_person(person) for place, person in people.items()}
    for place, whole in documents.items():
        location = {"location": f"Binary/{made[whole].record}"} if _kind_in(sent[place]) == "Binary" else {}
        responses[place] = {"status": responses[whole]["status"], **location}
    return _StoredEntries(responses, list(made.values()))


async def _paired(
    request: FhirRequest,
    records: Sequence[ParsedBundleEntry],
    drafts: Mapping[int, PreparedResource],
    references: Mapping[str, Json],
) -> dict[int, PreparedResource]:
    """Let the node see all entries of a patient before it gets them in groups, as it does for an import."""
    named = dict(references)
    files = defaultdict[str, list[int]](list)
    for entry in records:
        named |= _referring(entry, f"{_ENTRY_URN}{entry.position}")
        files[drafts[entry.position].patient.patient].append(entry.position)

    def packed(places: Sequence[int]) -> bytes:
        contents = (write_json(replace_references(drafts[each].resource, named)) for each in places)
        resources = zip(places, map(parse_resource, contents), strict=True)
        return msgspec.msgpack.encode(
            [deduplication_keys_of(resource, url=drafts[each].url) for each, resource in resources]
        )

    found = dict[int, PreparedResource]()
    for patient, places in files.items():
        body = await trio.to_thread.run_sync(packed, places)
        response = await request.node.send(
            request.token, "POST", "/v1/record-pairings", {"patient": patient}, body, MSGPACK
        )
        if response.status >= 300:
            raise response_to_problem(response)
        pairings = zip(places, decode_response(response, _Pairings).pairings, strict=True)
        found |= {place: replace(drafts[place], pairing=pairing) for place, pairing in pairings}
    return found


def _kind_in(entry: Any) -> object:
    return objects_at(entry, "resource")[0]["resourceType"]


async def _check_groups(
    request: FhirRequest,
    groups: Sequence[Sequence[ParsedBundleEntry]],
    drafts: dict[int, PreparedResource],
    references: dict[str, Json],
) -> None:
    """Have the node decide about all groups before it stores the first.

    With the header X-CareTrace-New, the ambiguous entries are marked as new in ``drafts``.

    Raises:
        ProblemError: it would refuse an entry.
    """
    answers_questions = _parse_new_header(request.headers.get(NEW, ""))
    for draft in drafts.values():
        await _check_id(request, draft)
    if not answers_questions and len(groups) <= 1:
        return
    for group in groups:
        # The node decides about a very large resource only when it stores it.
        # Each dry run names one ambiguous entry, so it is repeated until none is left.
        while len(group) > 1 or _size_bytes(drafts[group[0].position]) <= _bytes_max(request):
            try:
                await _upload_group(request, group, drafts, references, is_dry=True)
                break
            except RefusedResourceError as error:
                if not answers_questions or error.code != UNCLEAR or error.draft.write.is_new:
                    raise
                (place,) = (each.position for each in group if drafts[each.position].path == error.draft.path)
                drafts[place] = replace(drafts[place], write=error.draft.write._replace(is_new=True))


def _size_bytes(draft: PreparedResource) -> int:
    return len(write_json(draft.resource)) + _STATED_BYTES


def _bytes_max(request: FhirRequest) -> int:
    return min(STATED_BYTES_MAX, request.configuration.record_bytes_max)


def _groups(
    request: FhirRequest, order: Sequence[ParsedBundleEntry], drafts: Mapping[int, PreparedResource]
) -> Iterator[list[ParsedBundleEntry]]:
    """Split entries into groups that the node accepts in one request: one patient, limited number and size."""
    # With this header, each ambiguous entry repeats the dry run of its group. So the groups must be short.
    length_max = REGISTERED_MAX if _parse_new_header(request.headers.get(NEW, "")) else UPLOADS_MAX
    group = list[ParsedBundleEntry]()
    size_bytes = 0
    for entry in order:
        draft = drafts[entry.position]
        its_bytes = _size_bytes(draft)
        is_full = len(group) == length_max or size_bytes + its_bytes > _bytes_max(request)
        if group and (is_full or drafts[group[0].position].patient != draft.patient):
            yield group
            group = []
            size_bytes = 0
        group.append(entry)
        size_bytes += its_bytes
    if group:
        yield group


async def _upload_group(
    request: FhirRequest,
    group: Sequence[ParsedBundleEntry],
    drafts: Mapping[int, PreparedResource],
    references: dict[str, Json],
    *,
    is_dry: bool = False,
) -> dict[int, UploadResult]:
    """Send entries to the node together, and return their records by position in the Bundle.

    ``references`` maps the names of earlier entries to their records. The new records are added to it.
    """
    written = await trio.to_thread.run_sync(_with_references, group, drafts, references)
    # A single record may be larger than a whole group.
    first = drafts[group[0].position]
    if len(group) == 1 and not is_dry and (first.pairing is None or _size_bytes(first) > _bytes_max(request)):
        deposited: Sequence[UploadResult] = [await _upload_one(request, next(iter(written.values())))]
    else:
        deposited = await _upload_together(request, written, is_dry=is_dry)
    for entry, each in zip(group, deposited, strict=True):
        if each.record:
            references |= _referring(entry, f"{RECORD_URN}{each.first}")
    return {entry.position: each for entry, each in zip(group, deposited, strict=True)}


def _with_references(
    group: Sequence[ParsedBundleEntry], drafts: Mapping[int, PreparedResource], references: dict[str, Json]
) -> dict[str, PreparedResource]:
    """Return the drafts of a group by the names that later entries call them, which are added to ``references``."""
    written = dict[str, PreparedResource]()
    for entry in group:
        draft = drafts[entry.position]
        urn = f"{_ENTRY_URN}{entry.position}"
        written[urn] = replace(draft, resource=replace_references(draft.resource, references))
        references |= _referring(entry, urn)
    return written


def _referring(entry: ParsedBundleEntry, urn: str) -> dict[str, Json]:
    """Return the reference to an entry, under each of its names."""
    reference: Json = {"reference": urn, "type": entry.kind}
    return dict.fromkeys(entry.names, reference)


def _read_bundle(body: bytes) -> tuple[str, list[object], tuple[str, ...]]:
    """Return the type and the entries of a Bundle, and the labels that each entry gets from it."""
    bundle = parse_request_resource(body, "Bundle")
    if bundle.get("type") not in ("transaction", "batch"):
        detail = f"Bundles of the type {bundle.get('type')} are not supported; send a transaction or a batch"
        raise ProblemError(400, "fhir.not_enforced", detail, field="Bundle.type")
    listed = bundle.get("entry", [])
    if not isinstance(listed, list) or not 0 < len(listed) <= ENTRIES_MAX:
        raise ProblemError(400, "fhir.invalid", f"a Bundle must have 1 to {ENTRIES_MAX} entries", field="Bundle.entry")
    resources = (resource for entry in listed if isinstance(entry, dict) for resource in objects_at(entry, "resource"))
    try:
        return bundle["type"], listed, tuple(bundle_level_labels(bundle.get("meta"), resources))
    except FhirError as error:
        raise ProblemError(400, error.code, str(error), field=error.field) from None


def _read_entries(request: FhirRequest, sent: Mapping[int, object]) -> list[ParsedBundleEntry]:
    entries = [_read_entry(request, *each) for each in sent.items()]
    updated = set[tuple[str, object]]()
    for entry in (each for each in entries if each.kind in RECORD_TYPES):
        write = entry.write
        act = "u" if entry.write.put else "c"
        if not request.caller.may(entry.kind, act):
            detail = f"the token does not permit {'updating' if write.put else 'creating'} {entry.kind} (scope {act})"
            raise ProblemError(403, "token.scope", detail)
        target = entry.kind, write.identifier or write.record or entry.resource.get("id")
        if write.put and target in updated:
            detail = "an earlier entry updates the same record; send each version in a transaction of its own"
            raise ProblemError(400, "fhir.invalid", detail, field=f"Bundle.entry[{entry.position}].request")
        updated |= {target} if write.put else set()
    # Only the identifiers and names of people and places are stored.
    kept = {entry.position: entry for entry in entries if entry.kind not in PEOPLE_AND_PLACES}
    resources = validate_resources({f"Bundle.entry[{place}].resource": entry.resource for place, entry in kept.items()})
    written = dict(zip(kept, resources, strict=True))
    return [replace(entry, resource=written.get(entry.position, entry.resource)) for entry in entries]


def _read_entry(fhir_request: FhirRequest, place: int, entry: object) -> ParsedBundleEntry:
    path = f"Bundle.entry[{place}]"
    resource = entry.get("resource") if isinstance(entry, dict) else None
    kind = resource.get("resourceType") if isinstance(resource, dict) else None
    if not isinstance(entry, dict) or not isinstance(resource, dict) or not isinstance(kind, str):
        raise ProblemError(400, "fhir.invalid", "each entry needs a resource", field=path)
    if kind not in RECORD_TYPES and kind not in PEOPLE_AND_PLACES | INLINED_TYPES:
        raise ProblemError(400, "fhir.not_enforced", f"a {kind} cannot be stored as a record", field=path)
    try:
        write = _read_request(fhir_request, resource, next(iter(objects_at(entry, "request")), {}))
    except ProblemError as problem:
        raise ProblemError(problem.status, problem.code, problem.detail, field=f"{path}.request") from None
    url = str(entry.get("fullUrl") or "")
    # References may be relative to the server that the addresses name: http://ehr.example/fhir/Patient/17.
    own_id = resource.get("id") or (url.rpartition(f"/{kind}/")[2] if f"/{kind}/" in url else "")
    names = [each for each in (url, f"{kind}/{own_id}" if own_id else "") if each]
    # An address at this server says nothing about the system that the resource comes from.
    return ParsedBundleEntry(
        place, resource, tuple(names), write, "" if url.startswith(f"{fhir_request.base}/") else url
    )


def _read_request(fhir_request: FhirRequest, resource: Resource, request: Json) -> WriteConditions:
    kind = resource["resourceType"]
    method = request.get("method")
    url = str(request.get("url"))
    address, _, query = url.removeprefix(fhir_request.base).removeprefix("/").partition("?")
    stated, _, name = address.partition("/")
    if stated != kind or "/" in name or (method != "PUT" and (method != "POST" or name or query)):
        detail = f"{method} {url[:200]}: only POST {kind}, PUT {kind}/ID and PUT {kind}?identifier= are supported here"
        raise ProblemError(400, "fhir.not_enforced", detail)
    unfit = {"ifModifiedSince", "ifNoneMatch", "ifNoneExist" if method == "PUT" else "ifMatch"}
    if conditions := sorted(request.keys() & unfit):
        raise ProblemError(400, "fhir.not_enforced", f"{', '.join(conditions)} is not supported with {method}")
    if kind not in RECORD_TYPES:
        return WriteConditions()
    if method == "POST":
        return _read_create(str(request.get("ifNoneExist", "")))
    return _read_update(resource, name, parse_qsl(query, keep_blank_values=True), str(request.get("ifMatch", "")))


def _with_parts(entries: Sequence[ParsedBundleEntry]) -> tuple[list[ParsedBundleEntry], dict[int, int]]:
    """Insert each Binary and Medication into the resources that refer to it.

    Returns the other entries, and for the position of each part that of an entry that now contains it.
    """
    if not any(entry.kind in INLINED_TYPES for entry in entries):
        return [*entries], {}
    records = [entry for entry in entries if entry.kind not in PEOPLE_AND_PLACES]
    try:
        done = inline_binaries_and_medications([entry.in_bundle for entry in records])
    except FhirError as error:
        raise ProblemError(422, error.code, str(error), field=error.field) from None
    wholes = {records[part].position: records[whole].position for part, whole in done.parents.items()}
    for entry in records:
        if entry.kind in INLINED_TYPES and entry.position not in wholes:
            detail = f"no resource of a transaction refers to this {entry.kind}, so its patient is unknown"
            raise ProblemError(422, "fhir.not_enforced", detail, field=f"Bundle.entry[{entry.position}]")
    written = {records[place].position: parse_request_resource(content) for place, content in done.contents.items()}
    kept = (entry for entry in entries if entry.position not in wholes)
    return [replace(entry, resource=written.get(entry.position, entry.resource)) for entry in kept], wholes


class _Person(NamedTuple):
    """A person or place in the Bundle: the reference for records, and the location of the resource on this server."""

    reference: Json
    location: str = ""


def _person(entry: ParsedBundleEntry) -> _Person:
    named: Json = {"type": entry.kind, "display": _name(entry.resource)}
    listed = objects_at(entry.resource, "identifier")
    return _Person(named | ({"identifier": listed[0]} if listed else {}))


def _patient(patient: LocalPatient) -> _Person:
    return _Person(build_patient_reference(patient.patient), f"Patient/{patient.id}" if patient.id else "")


def _name(resource: Resource) -> str:
    name = resource.get("name")
    if isinstance(name, str):
        return name
    for each in objects_at(resource, "name"):
        given = each.get("given")
        words = [*(given if isinstance(given, list) else []), each.get("family")]
        return str(each.get("text") or " ".join(str(word) for word in words if word)) or "unknown"
    return "unknown"


async def _drafts(
    request: FhirRequest,
    records: Sequence[ParsedBundleEntry],
    references: Mapping[str, Json],
    patients: Mapping[str, LocalPatient],
    labels: tuple[str, ...],
) -> dict[int, PreparedResource]:
    """Check and classify every record. Parts are classified as strictly as the whole.

    Entries that refer to no other entry have nothing to pass on, so the node alone can classify them.
    """
    entries = {name: entry.kind for entry in records for name in entry.names}
    known = dict[str, LocalPatient]()
    stated = []
    for entry in records:
        subject = entry.resource.get(patient_element_of(entry.kind))
        text = write_json(subject).decode()
        if text not in known:
            listed = patients.get(str(subject.get("reference"))) if isinstance(subject, dict) else None
            known[text] = listed or await resolve_patient(request, replace_references(subject, references))
        patient = known[text]
        stated.append((request, entry.resource, patient, _names_of(request, patient, entries), entry.write, labels))

    def drafted() -> list[PreparedResource]:
        named = [entry.in_bundle for entry in records]
        others = {*entries, *references} - {*patients}
        if not labels and not any(refers_to(each.content, others) for each in named):
            return [_drafted(*each, by_node=_node_classifies(request, each[1])) for each in stated]
        drafts = [_drafted(*each) for each in stated]
        classification = inherit_classifications(
            [_Part(*each, draft.classification) for each, draft in zip(named, drafts, strict=True)]
        )
        return [replace(draft, classification=each) for draft, each in zip(drafts, classification, strict=True)]

    return {
        entry.position: replace(draft, path=f"Bundle.entry[{entry.position}].resource", url=entry.url)
        for entry, draft in zip(records, await trio.to_thread.run_sync(drafted), strict=True)
    }


def _referred_first(entries: Sequence[ParsedBundleEntry]) -> list[ParsedBundleEntry]:
    """Sort entries so that each follows those that it refers to, because their records need ids first."""
    return [entries[place] for place in dependency_order([entry.in_bundle for entry in entries])]


def _answered(draft: PreparedResource, made: UploadResult) -> Json:
    status, name, versioned = draft.response_fields(made)
    # Clients use the location of a create as a reference, so it has no version.
    location = versioned if draft.write.put else f"{draft.kind}/{name}"
    outcome = (
        {}
        if made.answer == "different" and not draft.warning(made)
        else {"outcome": information_outcome(draft.describe(made))}
    )
    return {"status": _status(status), "location": location, "etag": f'W/"{made.version}"', **outcome}


def _answered_person(person: _Person) -> Json:
    # People and places are not stored as records. Other records contain their names and identifiers.
    return {"status": "200 OK"} | ({"location": person.location} if person.location else {})
