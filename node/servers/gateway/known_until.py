"""Passes on that the node may be behind: in the header of every response, and in each Bundle that the gateway makes."""

from starlette.responses import Response

from caretrace.answers.status import KNOWN_UNTIL_HEADER, describe_known_until, known_until_tag
from node.formats.fhir.elements import operation_outcome
from node.servers.gateway.requests import FhirResponse, Resource, fhir_response

MAY_BE_BEHIND = "node.may_be_behind"


def with_known_until(response: Response, known_until: str) -> Response:
    """Return a response that says up to which time the node knows the ledger."""
    if isinstance(response, FhirResponse) and _is_result(response.resource):
        headers = {name: value for name, value in response.headers.items() if name != "content-length"}
        response = fhir_response(_marked(response.resource, known_until), response.status_code, headers)
    response.headers[KNOWN_UNTIL_HEADER] = known_until
    return response


def _is_result(resource: Resource) -> bool:
    return resource["resourceType"] == "Bundle" and resource["type"] in ("searchset", "document")


def _marked(bundle: Resource, known_until: str) -> Resource:
    meta = bundle.get("meta", {})
    tag = known_until_tag(known_until)
    # The Bundle of a search that the node has answered has the tag already.
    others = [each for each in meta.get("tag", ()) if each["system"] != tag["system"]]
    bundle = bundle | {"meta": meta | {"tag": [*others, tag]}}
    if bundle["type"] == "document":
        return bundle  # A document has only the entries that its Composition refers to.
    detail = describe_known_until(known_until, "this hospital's node")
    (problem,) = operation_outcome(503, MAY_BE_BEHIND, "The result may be incomplete", detail)["issue"]
    issue = problem | {"severity": "warning", "code": "incomplete"}
    entries = list(bundle.get("entry", ()))
    # Clients look for one OperationOutcome.
    earlier = next((each for each in entries if each.get("search") == {"mode": "outcome"}), None)
    if earlier:
        earlier["resource"]["issue"].append(issue)
    else:
        outcome = {"resourceType": "OperationOutcome", "issue": [issue]}
        entries.append({"resource": outcome, "search": {"mode": "outcome"}})
    return bundle | {"entry": entries}
