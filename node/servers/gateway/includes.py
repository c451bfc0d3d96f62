"""Adds the resources that a search asks for with ``_include`` and ``_revinclude``. That reads no further record."""

from collections.abc import Mapping

from node.formats.fhir.elements import make_codeable_concept
from node.servers.gateway.medicines import split_off_medication
from node.servers.gateway.requests import FhirRequest, Resource

_PARTICIPANTS = "http://terminology.hl7.org/CodeSystem/provenance-participant-type"


def add_included_resources(request: FhirRequest, bundle: Resource, custodians: Mapping[str, str]) -> None:
    """Add the Medication and the Provenance of each match, if requested. ``custodians`` are by resource id."""
    included = list[tuple[str, Resource]]()
    for entry in bundle.get("entry", ()):
        match = entry["resource"]
        if request.search.get("_include") and (parts := split_off_medication(match)):
            entry["resource"], medication = parts
            included.append((f"{request.base}/Medication/{match['id']}", medication))
        if request.search.get("_revinclude"):
            included.append(
                (
                    f"urn:uuid:{request.derive_uuid(match['id'])}",
                    _build_provenance(request, match, custodians[match["id"]]),
                )
            )
    for url, resource in included:
        bundle["entry"].append({"fullUrl": url, "resource": resource, "search": {"mode": "include"}})


def _build_provenance(request: FhirRequest, resource: Resource, custodian: str) -> Resource:
    """Return what the ledger proves of a record: which hospital has registered it, and when."""
    identifier = {"system": f"urn:caretrace:{request.configuration.chain_id}", "value": custodian}
    hospital = {"type": "Organization", "identifier": identifier, "display": custodian}
    return {
        "resourceType": "Provenance",
        "id": resource["id"],
        "target": [{"reference": f"{request.base}/{resource['resourceType']}/{resource['id']}"}],
        "recorded": resource["meta"]["lastUpdated"],
        "agent": [{"type": make_codeable_concept(_PARTICIPANTS, "custodian"), "who": hospital}],
    }
