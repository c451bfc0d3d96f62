"""Adds the resources that a search asks for with ``_include`` and ``_revinclude``."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from node.formats.fhir.elements import make_codeable_concept, values_at
from node.servers.api.responses import ProblemError
from node.servers.gateway.access import FhirRecordReader
from node.servers.gateway.incomplete import SearchGaps
from node.servers.gateway.medicines import split_off_medication
from node.servers.gateway.people import LocalPatient
from node.servers.gateway.requests import RECORD_ID, FhirRequest, Resource

_PARTICIPANTS = "http://terminology.hl7.org/CodeSystem/provenance-participant-type"
_RESULT = "Observation"
# A result that was erased, or is another patient's, is left out without a gap.
_GONE = ("record.erased", "record.misfiled")


class MatchOrigin(NamedTuple):
    """The patient as whose a match is shown, the DID of the chart that has it, and its custodian."""

    patient: LocalPatient
    chart: str
    custodian: str


def check_result_inclusion(request: FhirRequest) -> bool:
    """Tell whether a search asks for the results of reports. Refuse a token that may not read them."""
    is_wanted = request.kind == "DiagnosticReport" and bool(request.search.get("_include"))
    if is_wanted and not request.caller.may(_RESULT, "r"):
        raise ProblemError(403, "token.scope", f"_include: the token needs the scope user/{_RESULT}.r")
    return is_wanted


async def read_report_results(
    reader: FhirRecordReader, request: FhirRequest, reports: Iterable[tuple[Resource, MatchOrigin]], gaps: SearchGaps
) -> list[Resource]:
    """Read the newest version of each result, under the id by which its report names it. An unreadable one is a gap."""
    wanted = defaultdict[MatchOrigin, list[str]](list)
    found = dict[str, Resource]()
    for report, origin in reports:
        ids = (str(each).partition("/")[2] for each in values_at(report, "result.reference"))
        wanted[origin] += filter(RECORD_ID.fullmatch, ids)
    for origin, records in wanted.items():
        opened = await reader.read_resources(
            replace(request, kind=_RESULT),
            origin.patient,
            [*dict.fromkeys(records)],
            are_counted=False,
            kinds=[_RESULT],
            newest=True,
        )
        # A report that names another patient's result must not make it this patient's.
        found |= {
            name: each | {"id": name} for name, each in opened.resources.items() if opened.charts[name] == origin.chart
        }
        for name, problem in opened.problems.items():
            if problem.code not in _GONE:
                gaps.add_refused(origin.custodian, name, problem)
        for name in sorted(opened.unsearched):
            gaps.add_unsearched(origin.custodian, name)
    return [*found.values()]


def add_included_resources(
    request: FhirRequest, bundle: Resource, custodians: Mapping[str, str], results: Iterable[Resource]
) -> None:
    """Add results, and each match's Medication and Provenance if requested. ``custodians`` are by resource id."""
    included = [(f"{request.base}/{_RESULT}/{each['id']}", each) for each in results]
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
