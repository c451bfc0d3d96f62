"""Passes the AuditEvents of the hospital's service clients to the node, for the hospital's access log."""

from http import HTTPStatus

import msgspec
from starlette.responses import Response

from node.formats.fhir.elements import operation_outcome
from node.formats.text_extraction import decode_stored
from node.hospital.access_log.ingest import (
    EVENTS,
    Receipt,
    Refusal,
    Result,
    format_unmatched_counts,
)
from node.servers.api.responses import ProblemError, message_for_code
from node.servers.gateway.requests import FhirRequest, Json, fhir_response, information_outcome
from node.servers.gateway.token_socket import decode_response, response_to_problem

_REFUSED = "log.event_refused"
# By the node's result for an event.
_WORDS = {
    "taken": "the event is in the access log",
    "repeated": "the access log has this event already",
    "ignored": "the event names no patient, so it is not stored",
    "unplaced": "the event names data, but its patient was not found, so it is not stored; name the patient in it",
}


class _Resource(msgspec.Struct, rename="camel"):
    resource_type: str = ""


class _Entry(msgspec.Struct):
    resource: _Resource


class _Bundle(msgspec.Struct):
    entry: list[_Entry]


def is_audit_event_bundle(body: bytes, media_type: str) -> bool:
    """Tell whether a Bundle is for the access log. No other Bundle may be in XML."""
    # This spares most Bundles a second parse. A zero byte means UTF-16 or UTF-32, in which the word is not found.
    if b"AuditEvent" not in body and b"\0" not in body[:4]:
        return False
    if "xml" in media_type.lower():
        return True
    try:
        entries = msgspec.json.decode(decode_stored(body), type=_Bundle).entry
    except ValueError, RecursionError:
        return False  # The handler of other Bundles names the flaw.
    return {each.resource.resource_type for each in entries} == {"AuditEvent"}


async def ingest_audit_events(request: FhirRequest) -> Response:
    """Add one AuditEvent, a Bundle or NDJSON to the access log. Only a transaction is refused as a whole."""
    if request.caller.is_person:
        raise ProblemError(
            403, "token.scope", "only a service client with the scope system/AuditEvent.c may send events"
        )
    response = await request.node.send(request.token, "POST", EVENTS, None, request.body, "application/octet-stream")
    if response.status >= 300:
        raise response_to_problem(response)
    receipt = decode_response(response, Receipt)
    report = receipt.report
    kind = receipt.bundle_type
    if kind == "batch" or (kind == "transaction" and not report.refused):
        entries = [{"response": _response(each)} for each in receipt.results]
        return fhir_response(
            {"resourceType": "Bundle", "type": f"{kind}-response"} | ({"entry": entries} if entries else {})
        )
    counts = f"{report.taken} taken, {report.repeated} repeated, {report.ignored} ignored, {report.refused} refused"
    if report.unplaced:
        counts += f"; not stored, because their patient was not found: {format_unmatched_counts(report)}"
    if kind == "transaction":
        counts = f"{report.refused} refused, so nothing of this transaction is stored"
    issues = [issue for each in report.refusals for issue in _outcome(each)["issue"]]
    issues += information_outcome("; ".join([f"events: {counts}", *report.doubts]))["issue"]
    if report.refused:
        status = 400
    elif report.taken:
        status = 201
    else:
        status = 200
    return fhir_response({"resourceType": "OperationOutcome", "issue": issues}, status)


def _response(result: Result | Refusal) -> Json:
    if isinstance(result, Refusal):
        status = HTTPStatus.BAD_REQUEST
        outcome = _outcome(result)
    else:
        status = HTTPStatus.CREATED if result == "taken" else HTTPStatus.OK
        outcome = information_outcome(_WORDS[result])
    return {"status": f"{status.value} {status.phrase}", "outcome": outcome}


def _outcome(refused: Refusal) -> Json:
    more = f", and {refused.count - 1} more" if refused.count > 1 else ""
    detail = f"{refused.first}{more}: {refused.element}: {refused.reason}"
    element = refused.element if refused.element.startswith("AuditEvent.") else ""
    return operation_outcome(400, _REFUSED, message_for_code(_REFUSED), detail, element)
