"""The operations that identify a patient: ``$ihe-pix`` (IHE PIXm, ITI-83) and ``$match``."""

from starlette.responses import Response

from caretrace.answers.emergency import LinkedFiles
from caretrace.answers.patient_names import IdentifierSystems, PatientMatch, PatientMatches
from caretrace.operations.patient_names import NameSearch
from node.formats.fhir.elements import URI_SYSTEM, objects_at, without_empty_elements
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import demographics_of
from node.servers.api.responses import ProblemError
from node.servers.gateway.people import LocalPatient, find_patient
from node.servers.gateway.requests import (
    FhirRequest,
    Json,
    fhir_response,
    find_did_identifier,
    identifiers_of,
    parse_request_resource,
)

_GRADE = "http://hl7.org/fhir/StructureDefinition/match-grade"
# ``certain``: an exact match who also has one of the given MRNs. ``probable``: any other exact match. ``possible``: a
# fuzzy one.
_SCORES = {"certain": 1.0, "probable": 0.7, "possible": 0.4}
_IDENTIFIERS_MAX = 16


async def find_matched_charts(request: FhirRequest, did: str) -> LinkedFiles:
    """Return the other charts of a patient, if the caller is a clinician who may read one of their charts."""
    if not request.caller.is_person:
        return LinkedFiles(linked=[], unanswered=[])
    return await request.get("/v1/patient-files/matches", LinkedFiles, patient=did)


async def cross_reference_patient_ids(request: FhirRequest) -> Response:
    """Return a patient's other identifiers: this hospital's MRNs, and the DIDs of their matched charts."""
    source = request.search.get("sourceIdentifier")
    systems = [each for name, value in request.search.parameters if name == "targetSystem" for each in value.split(",")]
    if not all(Mrn.parse(source)):
        raise ProblemError(400, "request.invalid", "give sourceIdentifier=SYSTEM|VALUE", field="sourceIdentifier")
    did = find_did_identifier([source])
    patient = await (
        find_patient(request, patient=did) if did else find_patient(request, number=source, national="true")
    )
    if patient is None:
        if await _unknown_systems(request, {Mrn.parse(source).system}, is_source=True):
            detail = "sourceIdentifier Assigning Authority not found"
            raise ProblemError(400, "request.invalid", detail, field="sourceIdentifier")
        raise ProblemError(404, "patient.unknown", "sourceIdentifier Patient Identifier not found")
    if await _unknown_systems(request, {*systems} - {each["system"] for each in patient.resource["identifier"]}):
        raise ProblemError(403, "request.invalid", "targetSystem not found", field="targetSystem")
    matches = await find_matched_charts(request, patient.patient)
    # The response has no place for a gap, and a partial list would look complete.
    if matches.unanswered:
        detail = f"{', '.join(matches.unanswered)} has not named the patient's other charts yet; try again"
        raise ProblemError(503, "custodian.unreachable", detail)
    charts = [patient]
    charts += [
        await find_patient(request, patient=each.patient) or LocalPatient(patient=each.patient)
        for each in matches.linked
    ]
    parameters = [
        {"name": "targetIdentifier", "valueIdentifier": each}
        for chart in charts
        for each in chart.resource["identifier"]
        if f"{each['system']}|{each['value']}" != source and each["system"] in (systems or [each["system"]])
    ]
    references = ({"reference": f"{request.base}/Patient/{each.id}"} for each in charts if each.id and not systems)
    parameters += [{"name": "targetId", "valueReference": each} for each in references]
    return fhir_response({"resourceType": "Parameters", **({"parameter": parameters} if parameters else {})})


async def _unknown_systems(request: FhirRequest, systems: set[str], *, is_source: bool = False) -> set[str]:
    if not (systems := systems - {URI_SYSTEM}):
        return systems
    known = await request.get("/v1/patient-numbers/systems", IdentifierSystems)
    return systems.difference(known.systems, known.of_partners if is_source else ())


async def match_patient(request: FhirRequest) -> Response:
    """Return this hospital's patients who fit a Patient resource, the best first. The node logs it as a search."""
    patient, count, only_certain = _read_match_request(request.body)
    person = demographics_of([patient])
    identifiers = identifiers_of(patient)[:_IDENTIFIERS_MAX]
    known = [(each, await find_patient(request, number=each)) for each in identifiers if all(Mrn.parse(each))]
    identifier, owner = next(((each, chart.patient) for each, chart in known if chart), ("".join(identifiers[:1]), ""))
    search = NameSearch(number=identifier, name=person.name, birth_date=person.birth_date)
    found = (await request.post("/v1/patient-names/find", PatientMatches, search)).patients
    graded = [(_grade_of(each, owner), each) for each in found if each.patient]
    graded = [each for each in graded if each[0] == "certain" or not only_certain][:count]
    entries = [await _match_entry(request, grade, each) for grade, each in graded]
    bundle = {"resourceType": "Bundle", "type": "searchset", "total": len(entries)}
    return fhir_response(bundle | ({"entry": entries} if entries else {}))


def _read_match_request(body: bytes) -> tuple[Json, int | None, bool]:
    """Return the Patient, ``count`` and ``onlyCertainMatches``. The body may be the Patient itself."""
    if (resource := parse_request_resource(body)).get("resourceType") == "Patient":
        return resource, None, False
    stated = {str(each.get("name")): each for each in objects_at(resource, "parameter")}
    patient = next(iter(objects_at(stated.pop("resource", {}), "resource")), {})
    count = stated.pop("count", {"valueInteger": 10}).get("valueInteger")
    only_certain = stated.pop("onlyCertainMatches", {"valueBoolean": False}).get("valueBoolean")
    is_valid = isinstance(count, int) and count > 0 and isinstance(only_certain, bool)
    if stated or not is_valid or patient.get("resourceType") != "Patient":
        detail = "give a Patient as the parameter resource, and optionally count and onlyCertainMatches"
        raise ProblemError(400, "request.invalid", detail)
    return patient, count, bool(only_certain)


def _grade_of(match: PatientMatch, owner: str) -> str:
    """Name and birth date alone are never certain."""
    if not match.exact:
        return "possible"
    if match.patient == owner:
        return "certain"
    return "probable"


async def _match_entry(request: FhirRequest, grade: str, match: PatientMatch) -> Json:
    did = match.patient or ""
    patient = await find_patient(request, patient=did) or LocalPatient(patient=did)
    stated = {"name": [{"text": match.name}], "birthDate": match.birth_date, "address": [{"text": match.address}]}
    return {
        "fullUrl": f"{request.base}/Patient/{patient.id}",
        "resource": patient.resource | without_empty_elements(stated),
        "search": {"extension": [{"url": _GRADE, "valueCode": grade}], "mode": "match", "score": _SCORES[grade]},
    }
