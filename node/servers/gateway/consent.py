"""Consents: drafts that patients have not signed yet, and the signed ones on the ledger.

Only a patient or her delegate can sign a consent, so a Consent that a client creates is a *draft*, with the status
``proposed``. It permits nothing, and only this gateway stores it. A draft with a rule that the ledger cannot enforce is
refused.

* If it can, the gateway also sends a *request*, which the patient sees and answers on her page. A request is simpler
  than a draft: it is for the clinician who sends it, and has one purpose, categories and an end. It may ask for less
  than the draft, never for more. Without a request, the patient must get the draft as a file.
* A tag in the stored draft has the request's id, or why none was sent. The clinician who asked gets the request's
  current status in a header and in the narrative. Other clinicians see only ``sent``. The draft itself stays
  ``proposed``.
* A clinician's search has only drafts, and a note says so. Service clients also get the signed consents.

Example: a physician posts a draft that lets her read laboratory results for treatment. The response has
``X-CareTrace-Request: open``, and a later read of the draft has ``granted``. With an exception in the draft, it is
``not-sent``.

``capabilities`` declares the search parameters. ``node.servers.api.fhir`` serves the signed consents.
"""

from hashlib import blake2b
from html import escape
from pathlib import Path
from secrets import token_hex
from threading import Lock
from urllib.parse import parse_qsl, quote, urlsplit

import msgspec
import trio
from starlette.responses import Response

from caretrace.keys.did import parse_did
from caretrace.operations.operation import IDEMPOTENCY_HEADER
from caretrace.protocol.consent import ALWAYS, Grant
from node.formats.fhir.consent import ParsedConsent, add_required_consent_elements, parse_fhir_consent
from node.formats.fhir.elements import FhirError, LedgerNameMapper, objects_at
from node.formats.fhir.search import PAGE
from node.hospital.sso.schemas import CONSENT_REQUESTS, ENROLMENT, ConsentRequest, ConsentRequestId, Enrolment
from node.ledger.views.rendering import format_time_ms, format_time_s
from node.servers.api.responses import ProblemError
from node.servers.gateway.incomplete import SearchGaps
from node.servers.gateway.people import (
    LocalPatient,
    resolve_chart_patient_signs_for,
    resolve_patient,
    resolve_search_patient,
)
from node.servers.gateway.record import IF_NONE_EXIST
from node.servers.gateway.requests import (
    FhirRequest,
    Json,
    Resource,
    build_patient_reference,
    build_searchset,
    fhir_response,
    parse_request_resource,
    stored_resource_response,
)
from storage.sqlite import FileSchema

# --- Drafts -----------------------------------------------------------------------------------------------------------
# The gateway stores them in a file of its own.

DRAFT_PREFIX = "draft-"
DRAFT_S = 90 * 86_400
PER_PATIENT_MAX = 100
_TABLES = """
create table if not exists drafts (
    id text primary key, patient text not null, made_s integer not null, resource text not null
);
create index if not exists drafts_of_patient on drafts (patient, made_s);
"""


def _draft_id(request: FhirRequest) -> str:
    """Return a new id, or the earlier one if a caller repeats a request with its ``Idempotency-Key``."""
    key = request.headers.get(IDEMPOTENCY_HEADER.lower()) or token_hex(12)
    sent = msgspec.msgpack.encode([request.caller.client, request.caller.subject, key, request.body])
    return f"{DRAFT_PREFIX}{blake2b(sent, digest_size=12).hexdigest()}"


class TooManyDraftsError(Exception):
    """The patient already has ``PER_PATIENT_MAX`` drafts."""


class ConsentDraftStore:
    """Unsigned consents by patient (a DID). They are deleted after ``DRAFT_S``."""

    def __init__(self, path: Path) -> None:
        """Store them in a private file, which is created if it is missing."""
        self._lock = Lock()
        self._database = FileSchema(_TABLES, journal="DELETE").open(path)

    def check_quota(self, patient: str, now_s: int) -> None:
        """Delete expired drafts, and check that a patient may have one more.

        Raises:
            TooManyDraftsError: the patient has too many drafts.
        """
        self._delete_expired(now_s)
        with self._lock, self._database as database:
            (count,) = database.execute("select count(*) from drafts where patient = ?", (patient,)).fetchone()
            if count >= PER_PATIENT_MAX:
                raise TooManyDraftsError

    def add(self, patient: str, draft: Resource, now_s: int) -> None:
        """Store a draft under its id, unless that is taken."""
        with self._lock, self._database as database:
            row = (draft["id"], patient, now_s, msgspec.json.encode(draft).decode())
            database.execute("insert or ignore into drafts values (?, ?, ?, ?)", row)

    def get(self, name: str, now_s: int) -> Resource | None:
        """Return a draft by its id."""
        self._delete_expired(now_s)
        with self._lock:
            found = self._database.execute("select resource from drafts where id = ?", (name,)).fetchone()
        return msgspec.json.decode(found[0], type=Resource) if found else None

    def list_for_patient(self, patient: str, now_s: int) -> list[Resource]:
        """Return a patient's drafts, newest first."""
        self._delete_expired(now_s)
        query = "select resource from drafts where patient = ? order by made_s desc, id"
        with self._lock:
            rows = self._database.execute(query, (patient,)).fetchall()
        return [msgspec.json.decode(row[0], type=Resource) for row in rows]

    def _delete_expired(self, now_s: int) -> None:
        with self._lock, self._database as database:
            database.execute("delete from drafts where made_s < ?", (now_s - DRAFT_S,))

    def close(self) -> None:
        """Close the file."""
        self._database.close()


# --- Consents ---------------------------------------------------------------------------------------------------------

USUAL_S = 365 * 86_400
"""For how long the patient is asked to consent if the draft has no end."""
REQUEST_HEADER = "x-caretrace-request"
_REQUEST = "urn:caretrace:consent-request"
_DRAFTS_ONLY = "Signed consents are left out. To see what you may read, search the patient's records."
_PROPOSED = "proposed"
# Only the patient's own hospital can compute the tag of a label. Here it is enough that the label exists.
_ANY_TAG = bytes(16)


class ConsentHandlers:
    """Creates, reads and finds consents."""

    def __init__(self, drafts: ConsentDraftStore) -> None:
        self._drafts = drafts

    async def create(self, request: FhirRequest) -> Response:
        """Store a draft for the patient to sign, if the ledger can enforce all of it, and ask them on their page."""
        if IF_NONE_EXIST in request.headers:
            detail = "a Consent cannot have a condition: each one is a new draft"
            raise ProblemError(412, "fhir.not_enforced", detail, field=IF_NONE_EXIST)
        resource = parse_request_resource(request.body, "Consent")
        if resource.get("status") != _PROPOSED:
            detail = "a new Consent must have the status proposed: it is active once its patient has signed it"
            raise ProblemError(422, "fhir.not_enforced", detail, field="Consent.status")
        patient = await resolve_chart_patient_signs_for(
            request, await resolve_patient(request, resource.get("patient"))
        )
        person = build_patient_reference(patient.patient)
        draft = {name: value for name, value in resource.items() if name not in ("id", "meta")}
        draft |= {"id": _draft_id(request), "patient": person, "performer": [person]}
        names = LedgerNameMapper(f"urn:caretrace:{request.configuration.chain_id}", tag_of=lambda _: _ANY_TAG)
        draft = add_required_consent_elements(
            await _with_caller(request, draft), names, draft["id"], format_time_ms(request.now_ms)[:10]
        )
        try:
            stated = parse_fhir_consent(draft, names)
        except FhirError as error:
            raise ProblemError(422, error.code, str(error), field=error.field) from None
        earlier = await trio.to_thread.run_sync(self._drafts.get, draft["id"], request.now_ms // 1000)
        try:
            if earlier is None:
                await trio.to_thread.run_sync(self._drafts.check_quota, patient.patient, request.now_ms // 1000)
                draft["meta"] = {"tag": [await _ask_patient(request, patient, stated)]}
                await trio.to_thread.run_sync(self._drafts.add, patient.patient, draft, request.now_ms // 1000)
        except TooManyDraftsError:
            detail = "the patient has too many unsigned drafts"
            raise ProblemError(409, "consent.too_many_drafts", detail) from None
        shown, headers = await _shown(request, earlier or draft)
        return stored_resource_response(request, shown | {"patient": patient.reference}, 201, headers)

    async def read(self, request: FhirRequest) -> Response:
        """Return a draft, or a consent on the ledger."""
        if not request.id.startswith(DRAFT_PREFIX):
            return fhir_response(await request.get(f"/fhir/Consent/{quote(request.id, safe='')}", Json))
        draft = await trio.to_thread.run_sync(self._drafts.get, request.id, request.now_ms // 1000)
        if draft is None:
            raise ProblemError(404, "consent.not_found", "there is no such draft here")
        shown, headers = await _shown(request, draft)
        return fhir_response(shown, 200, headers)

    async def search(self, request: FhirRequest) -> Response:
        """Find a patient's consents: first the drafts, then those on the ledger, newest first."""
        search = request.search
        patient = await resolve_search_patient(request, "patient")
        if patient is None:
            raise ProblemError(400, "fhir.not_enforced", "name a patient: patient=Patient/ID", field="patient")
        patient = await resolve_chart_patient_signs_for(request, patient)
        statuses = {each.rpartition("|")[2] for each in search.get("status", "proposed,active,inactive").split(",")}
        if unknown := sorted(statuses - {_PROPOSED, "active", "inactive"}):
            detail = f"{', '.join(unknown)}: the status must be proposed, active or inactive"
            raise ProblemError(400, "fhir.not_enforced", detail, field="status")
        drafts = (
            await trio.to_thread.run_sync(self._drafts.list_for_patient, patient.patient, request.now_ms // 1000)
            if _PROPOSED in statuses
            else []
        )
        drafts = [(await _shown(request, each))[0] for each in drafts]
        # The statuses of signed consents that are wanted. ``is_told``: the node is asked for these.
        standing = ",".join(sorted(statuses - {_PROPOSED}))
        # Clinicians see drafts. If they ask for signed consents by status, the node refuses.
        is_told = bool(standing) and (not request.caller.is_person or "status" in dict(search.parameters))
        total = len(drafts)
        found = list[Resource]()
        following = ""
        page = None
        if is_told and search.wants_total:
            page = await _on_ledger(request, patient, standing, 0)
            total += int(page["total"])
        if is_told and not search.only_counts:
            page = await _on_ledger(request, patient, standing, search.length)
            found = [entry["resource"] for entry in page.get("entry", ())]
            following = next_page_token(page)
        shown = [] if search.only_counts else [*([] if search.page else drafts), *found]
        bundle = build_searchset(request.base, search, shown, following, total if search.wants_total else None, page)
        if standing and not is_told:
            notes = SearchGaps(request.kind)
            notes.add_note("search.drafts_only", _DRAFTS_ONLY)
            notes.write_into(bundle)
        return fhir_response(bundle)


async def _ask_patient(fhir_request: FhirRequest, patient: LocalPatient, stated: ParsedConsent) -> Json:
    """Ask the patient on their page, if the draft fits a request. Return the tag that says whether they were asked.

    Raises:
        ProblemError: the ledger has not decided. The client can send the draft again.
    """
    did = (
        fhir_request.caller.did or (await fhir_request.post(ENROLMENT, Enrolment)).did
        if fhir_request.caller.is_person
        else None
    )
    if did is None:
        return _unsent_tag("only a clinician who is logged in can ask on the patient's page")
    if reason := _why_no_request(fhir_request, did, stated):
        return _unsent_tag(reason)
    rule = stated.call.provision
    user = fhir_request.caller.fhir_user or "a clinician"
    request = ConsentRequest(
        patient=patient.patient,
        purpose=rule.purposes[0],
        categories=rule.categories,
        until_s=rule.period.end or fhir_request.now_ms // 1000 + USUAL_S,
        words=f"Sent from the software of {fhir_request.configuration.member} by {user}"[:200],
    )
    try:
        return _sent_tag((await fhir_request.post(CONSENT_REQUESTS, ConsentRequestId, request)).request, "open")
    except ProblemError as problem:
        if problem.status not in (403, 404):
            raise
        # The ledger refuses a clinician who has asked before. If the same request is still open, it stands for this
        # draft.
        waiting = await fhir_request.get("/v1/requests", Json, practitioner=did, open="true")
        wanted = patient.patient, request.purpose, list(request.categories)
        for each in waiting["requests"]:
            is_as_long = rule.period.end is None or each["until"] == format_time_s(request.until_s)
            if is_as_long and (each["patient"], each["purpose"], each["categories"]) == wanted:
                return _sent_tag(each["request"], "open")
        return _unsent_tag(f"{problem.code}: {problem.detail}")


def _why_no_request(request: FhirRequest, did: str, stated: ParsedConsent) -> str:
    """Say why a request cannot stand for a draft; empty if it can. It may ask for less than the draft, never more."""
    call = stated.call
    member = request.configuration.member
    if not isinstance(call, Grant) or stated.exclusion:
        return "a request on the patient's page cannot exclude anything"
    rule = call.provision
    is_named = (
        parse_did(did) in rule.practitioners
        or member in rule.members
        or f"{member}/{request.caller.role}" in rule.roles
    )
    if not is_named:
        return "a request on the patient's page is for the clinician who sends it, and the draft does not name them"
    is_simple = (
        not (rule.tags or rule.records or rule.provisions or call.uses or call.records_max)
        and rule.days == ALWAYS
        and (rule.period.start or 0) <= request.now_ms // 1000
        and rule.actions in ((), ("read",))
    )
    return (
        ""
        if is_simple and rule.purposes
        else "a request on the patient's page has only a purpose, categories and an end"
    )


def _sent_tag(request: str, status: str) -> Json:
    return {"system": _REQUEST, "code": status, "display": request}


def _unsent_tag(reason: str) -> Json:
    return {"system": _REQUEST, "code": "not-sent", "display": f"{reason}; give the patient this draft as a file"}


async def _shown(request: FhirRequest, draft: Resource) -> tuple[Resource, dict[str, str]]:
    """Return a stored draft with a narrative that says whether the patient was asked, and a header that says the same.

    The tag itself is left out: ``consent import`` would refuse it. Only the clinician who asked sees the answer.
    """
    shown = {name: value for name, value in draft.items() if name != "meta"}
    if "meta" not in draft:
        return shown, {}
    state, about = (draft["meta"]["tag"][0][name] for name in ("code", "display"))
    if state == "open":
        try:
            state = (await request.get(f"/v1/requests/{about}", Json))["status"]
        except ProblemError as problem:
            if problem.status != 403:
                raise
            state = "sent"
    message = escape(f"Request on the patient's page: {state} ({about})", quote=False)
    narrative = {"status": "generated", "div": f'<div xmlns="http://www.w3.org/1999/xhtml">{message}</div>'}
    is_written = any(each.get("status") != "generated" for each in objects_at(shown, "text"))
    return shown if is_written else shown | {"text": narrative}, {REQUEST_HEADER: state}


async def _on_ledger(request: FhirRequest, patient: LocalPatient, statuses: str, count: int) -> Json:
    query = {"patient:identifier": patient.patient, "status": statuses, "_count": count, PAGE: request.search.page}
    return await request.get("/fhir/Consent", Json, **query)


def next_page_token(bundle: Json) -> str:
    """Return where the next page of a node's search begins; empty after the last page."""
    links = [link["url"] for link in bundle["link"] if link["relation"] == "next"]
    return dict(parse_qsl(urlsplit(links[0]).query)).get(PAGE, "") if links else ""


async def _with_caller(request: FhirRequest, draft: Resource) -> Resource:
    """Replace references to the caller's own Practitioner resource by the caller's DID."""
    own = request.caller.fhir_user.rpartition("Practitioner/")[2]
    is_named = bool(own) and f"Practitioner/{own}" in str(draft.get("provision"))
    if not request.caller.is_person or not is_named:
        return draft
    did = request.caller.did or (await request.post(ENROLMENT, Enrolment)).did
    reference = {"type": "Practitioner", "identifier": build_patient_reference(did)["identifier"]}

    def named(value: object) -> object:
        if isinstance(value, list):
            return [named(each) for each in value]
        if not isinstance(value, dict):
            return value
        if str(value.get("reference", "")).rpartition("Practitioner/")[2] == own and "reference" in value:
            return {name: each for name, each in value.items() if name not in ("reference", "type")} | reference
        return {name: named(each) for name, each in value.items()}

    return draft | {"provision": named(draft["provision"])}
