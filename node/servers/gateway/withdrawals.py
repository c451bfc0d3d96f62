"""Tells a client that polls that a resource is withdrawn, without its content, which may be another patient's.

Such a client keeps copies, and would go on showing one that merely stops appearing. The *stub* must be valid R4, or the
client would reject it. So each element that R4 requires gets a value that says nothing.
"""

from node.formats.fhir.elements import type_definition_of
from node.servers.gateway.capabilities import patient_element_of
from node.servers.gateway.requests import Json, Resource, tag_as_subsetted

_WITHDRAWN = "entered-in-error"
_VERIFICATIONS = {"AllergyIntolerance": "allergyintolerance-verification", "Condition": "condition-ver-status"}
_MASKED = {"extension": [{"url": "http://hl7.org/fhir/StructureDefinition/data-absent-reason", "valueCode": "masked"}]}
_NEUTRAL_CODES = {"intent": "order"}
"""R4 allows no absent value for a code with a required binding, and common clients refuse one."""


def build_withdrawal_stub(kind: str, record: str, meta: Json, patient: Json) -> Resource:
    """Return a resource with only its id, version, patient and status. Other required elements are masked."""
    stub: Resource = {
        "resourceType": kind,
        "id": record,
        "meta": {name: meta[name] for name in ("versionId", "lastUpdated")},
        patient_element_of(kind): patient,
    }
    # These types have no ``status``. The table names the code system of their ``verificationStatus``.
    if kind in _VERIFICATIONS:
        system = f"http://terminology.hl7.org/CodeSystem/{_VERIFICATIONS[kind]}"
        stub["verificationStatus"] = {"coding": [{"system": system, "code": _WITHDRAWN}]}
    else:
        stub["lifecycleStatus" if kind == "Goal" else "status"] = _WITHDRAWN
    return tag_as_subsetted(stub | _mask_required(kind, stub))


def _mask_required(kind: str, stated: Json) -> Json:
    masked: Json = {}
    if (definition := type_definition_of(kind)) is None:
        return masked
    for group in sorted(definition.required.keys() - stated.keys()):
        forms = {name: each for name, each in definition.elements.items() if each.group == group}
        name, element = next(iter(forms.items()))
        if name in _NEUTRAL_CODES:
            masked[name] = _NEUTRAL_CODES[name]
        elif text := next((name for name, each in forms.items() if each.type == "string"), ""):
            masked[text] = "masked"
        else:
            value = _MASKED | _mask_required(element.type, {})
            is_primitive = type_definition_of(element.type) is None
            masked[f"_{name}" if is_primitive else name] = [value] if element.is_list else value
    return masked
