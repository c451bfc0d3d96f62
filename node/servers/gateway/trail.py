"""Shows trails as AuditEvents. Clinicians see their own actions, and audit clients what concerns the hospital."""

import trio
from starlette.responses import Response

from node.formats.fhir.search import PAGE
from node.servers.api.responses import ProblemError
from node.servers.gateway.capabilities import PAGE_LENGTH_MAX
from node.servers.gateway.consent import next_page_token
from node.servers.gateway.patient_identity import find_matched_charts
from node.servers.gateway.people import LocalPatient, resolve_search_patient
from node.servers.gateway.requests import (
    FhirRequest,
    FhirSearch,
    Filter,
    Json,
    Resource,
    all_of_filters,
    build_searchset,
    fhir_response,
    find_did_identifier,
    string_search_filter,
    token_search_filter,
)

_EVENTS = "/fhir/AuditEvent"
_WAIT_S = 2.0
"""How long to look for matching entries before an empty page is returned."""
# A total with such a filter reads every page. After this time, the search is refused.
_COUNT_S = 8.0
# The search parameters that the gateway applies itself, each with its element in an AuditEvent.
_TOKENS = {
    "action": ("action",),
    "outcome": ("outcome",),
    "type": ("type",),
    "subtype": ("subtype",),
    "entity": ("entity.what.identifier",),
    "entity:identifier": ("entity.what.identifier",),
    "entity.identifier": ("entity.what.identifier",),
    "entity-type": ("entity.type",),
    "site": ("source.site",),
}


async def search_audit_events(request: FhirRequest) -> Response:
    """Find events. Each chart has its own trail, so a program is warned if the patient has another one."""
    patient = await resolve_search_patient(request, "patient")
    bundle = await _find_events(request, patient)
    if patient and patient.is_matched:
        advice = f"search also by {patient.shown_did}" if patient.shown_did else "see caretrace patient other-files"
        message = f"this patient has another chart, with a trail of its own: {advice}"
        issue = {"severity": "warning", "code": "incomplete", "diagnostics": message}
        outcome = {"resourceType": "OperationOutcome", "issue": [issue]}
        entry = {
            "fullUrl": f"urn:uuid:{request.derive_uuid('gaps')}",
            "resource": outcome,
            "search": {"mode": "outcome"},
        }
        bundle["entry"] = [*bundle.get("entry", ()), entry]
    return fhir_response(bundle)


async def _find_events(request: FhirRequest, patient: LocalPatient | None) -> Resource:
    """The node filters by people and times, and the gateway by all other parameters."""
    search = request.search
    query, filters = await _people(request, patient)
    if query is None:
        return build_searchset(request.base, search, [], total=0 if search.wants_total else None)
    query |= {"date": search.all("date", "_lastUpdated"), "_id": search.get("_id")}
    query["_sort"] = search.get("_sort").replace("_lastUpdated", "date")
    filters += _filters(search)
    total, bundle = await _count(request, query, filters) if search.wants_total else (None, None)
    if search.only_counts:
        return build_searchset(request.base, search, [], total=total, source=bundle)
    is_wanted = all_of_filters(filters)
    deadline = trio.current_time() + _WAIT_S
    following = search.page
    while True:
        bundle = await _page(request, query, following, search.length)
        kept = list(filter(is_wanted, _events(bundle)))
        following = next_page_token(bundle)
        if kept or not following or trio.current_time() > deadline:
            return build_searchset(request.base, search, kept, following, total, bundle)


async def read_audit_event(request: FhirRequest) -> Response:
    """Return one event."""
    query, filters = await _people(request, await resolve_search_patient(request, "patient"))
    if query is not None:
        found = _events(await _page(request, query | {"_id": request.id}, "", 1))
        for event in filter(all_of_filters(filters), found):
            return fhir_response(event)
    raise ProblemError(404, "audit.not_found", "there is no such event that you may see")


async def _people(request: FhirRequest, patient: LocalPatient | None) -> tuple[Json | None, list[Filter]]:
    """Return the node's parameters for people, and the remaining filters; None if no event can match."""
    named = request.search.person("agent")
    agent = find_did_identifier([named[1]]) if named else None
    if named and agent is None:
        raise ProblemError(400, "fhir.not_enforced", "name the agent by DID: agent.identifier=DID", field="agent")
    if not request.caller.is_person:
        return {"patient:identifier": patient and patient.patient, "agent:identifier": agent}, []
    # Clinicians see only their own actions. The whole trail is for the patient.
    if request.caller.did is None or agent not in (None, request.caller.did):
        return None, []
    return {"agent:identifier": request.caller.did}, [await _about(request, patient)] if patient else []


async def _about(request: FhirRequest, patient: LocalPatient) -> Filter:
    matches = (each.patient for each in (await find_matched_charts(request, patient.patient)).linked)
    charts = filter(None, (patient.patient, patient.shown_did, *matches))
    return token_search_filter(",".join(charts), "entity.what.identifier")


def _filters(search: FhirSearch) -> list[Filter]:
    given = [(name, _identified(value) if name == "entity" else value) for name, value in search.parameters]
    found = [token_search_filter(value, *_TOKENS[name]) for name, value in given if name in _TOKENS]
    return found + [string_search_filter(value, "agent.name") for value in search.all("agent-name")]


def _identified(entities: str) -> str:
    """Return the identifiers of entities that a search may also name by reference: ``DocumentReference/r-…``.

    Raises:
        ProblemError: one of them is a Patient, whose id here is not their identifier.
    """
    if "Patient/" in entities:
        raise ProblemError(400, "fhir.not_enforced", "name a patient by patient=Patient/ID", field="entity")
    return ",".join(each if "|" in each else each.rpartition("/")[2] for each in entities.split(","))


async def _page(request: FhirRequest, query: Json, page: str, length: int) -> Resource:
    """Return a page of the node's events, as a Bundle."""
    return await request.get(_EVENTS, Json, **query, _count=length, **{PAGE: page})


def _events(bundle: Resource) -> list[Resource]:
    return [entry["resource"] for entry in bundle.get("entry", ())]


async def _count(request: FhirRequest, query: Json, filters: list[Filter]) -> tuple[int, Resource]:
    """Return the number of matching events, and the node's last Bundle."""
    if not filters:
        bundle = await request.get(_EVENTS, Json, **query, _count=0)
        return int(bundle["total"]), bundle
    total = 0
    following = ""
    is_wanted = all_of_filters(filters)
    deadline = trio.current_time() + _COUNT_S
    while True:
        bundle = await _page(request, query, following, PAGE_LENGTH_MAX)
        total += sum(map(is_wanted, _events(bundle)))
        if not (following := next_page_token(bundle)):
            return total, bundle
        if trio.current_time() > deadline:
            raise ProblemError(400, "fhir.too_costly", "too many events to count: give a shorter period (date)")
