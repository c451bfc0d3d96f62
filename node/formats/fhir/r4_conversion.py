"""Rewrites a stored resource of DSTU2, STU3 or R5 as R4, for clients that parse strictly. The record stays as it is."""

import re
from collections.abc import Container
from decimal import Decimal
from typing import Any

from node.formats.fhir.elements import (
    R4_TYPES,
    MissingElementError,
    find_validation_errors,
    make_codeable_concept,
    objects_at,
    texts_at,
    type_definition_of,
    values_at,
    without_empty_elements,
)
from node.formats.fhir.extensions import ALSO_SENT
from node.formats.fhir.file_formats import convert_to_r4
from node.formats.fhir.search import find_unreadable_dates

Json = dict[str, Any]

PARTLY_CONVERTED = {"system": "urn:caretrace:conversion", "code": "partial"}
"""The tag of a resource that has lost elements for which R4 has no place."""

_TERMS = "http://terminology.hl7.org/CodeSystem/"
_SYSTEMS = {
    ("AllergyIntolerance", "clinicalStatus"): f"{_TERMS}allergyintolerance-clinical",
    ("AllergyIntolerance", "verificationStatus"): f"{_TERMS}allergyintolerance-verification",
    ("Condition", "clinicalStatus"): f"{_TERMS}condition-clinical",
    ("Condition", "verificationStatus"): f"{_TERMS}condition-ver-status",
}
_RENAMED = {
    "comment": "note",
    "comments": "note",
    "context": "encounter",
    "encounter": "context",
    "notes": "note",
    "patient": "subject",
    "practitioner": "performer",
    "prescriber": "requester",
    "substance": "code",
    "indexed": "date",
    "class": "category",
    "codedDiagnosis": "conclusionCode",
}
"""An element is renamed if its R4 type lacks the old name, and has the new one."""
_NEGATIONS = {
    **dict.fromkeys(("notDone", "notGiven", "notPerformed", "wasNotGiven"), (True, False, "not-done")),
    "wasNotTaken": (True, False, "not-taken"),
    "taken": ("n", "y", "not-taken"),
}
"""The flags that R4 has merged into ``status``: the negating value, the affirming value, and the negated status."""
_ADHERENCES = {"taking": "active", "not-taking": "not-taken", "on-hold": "on-hold", "stopped": "stopped"}
"""R4's status of a MedicationStatement, by R5's ``adherence``. There, the status says only that it was recorded."""
_MODIFIERS = frozenset(
    {"abatementBoolean", "adherence", "clinicalStatus", "doNotPerform", "intent", "modifierExtension", "status"}
    | {"verificationStatus", *_NEGATIONS}
)
"""Without one of these, the rest of a resource may mean the opposite."""
_NUMBER = re.compile(r"-?(0|[1-9]\d{0,17})(\.\d{1,18})?", re.ASCII)


def express_in_r4(stored: Json) -> Json | None:
    """Return a resource with only R4's elements, types and codes; None if that could change its meaning.

    It has the tag ``PARTLY_CONVERTED`` if elements were left out. Required elements that it lacks are not invented.
    An unreadable date stays as text.
    """
    if not _misfits(stored):
        return stored
    lost = list[str]()
    resource = _convert_resource(without_empty_elements(stored), lost)
    kind = resource.get("resourceType")
    if kind not in R4_TYPES:
        return None
    unreadable = find_unreadable_dates(resource)
    for name in [name for name in resource if _misfits({"resourceType": kind, name: resource[name]})]:
        lost.append(name)
        del resource[name]
    if _misfits(resource) or not _MODIFIERS.isdisjoint(lost):
        return None
    if texts := [{"url": ALSO_SENT, "valueString": f"Unreadable date: {each}"} for each in unreadable.values()]:
        resource["extension"] = [*resource.get("extension", ()), *texts]
    # Its profiles are those of the other version.
    meta = {name: each for name, each in resource.pop("meta", {}).items() if name != "profile"}
    if lost:
        meta["tag"] = [*meta.get("tag", ()), PARTLY_CONVERTED]
    converted: Json = without_empty_elements(resource | {"meta": meta})
    return converted


def _misfits(resource: Json) -> bool:
    return any(not isinstance(each, MissingElementError) for each in find_validation_errors(resource))


def _convert_resource(stored: Json, lost: list[str]) -> Json:
    resource = dict(convert_to_r4(stored))
    kind = str(resource.pop("resourceType", ""))
    for flag, (negating, affirming, status) in _NEGATIONS.items():
        if resource.get(flag) == negating and resource.get("status") != "entered-in-error":
            resource["status"] = status
        if resource.get(flag) in (negating, affirming, "unk", "na"):
            del resource[flag]
    if resource.get("verificationStatus") == "unknown":
        del resource["verificationStatus"]
    if kind == "MedicationStatement" and resource.get("status") == "recorded":
        resource = _with_adherence_as_status(resource)
    return {"resourceType": kind} | _convert_elements(resource, kind, lost)


def _with_adherence_as_status(statement: Json) -> Json:
    """An unknown ``adherence`` stays, so that the statement is not converted."""
    code = str(next(values_at(statement, "adherence.code.coding.code"), ""))
    general = re.sub(r"(-not)?-as-directed\Z", "", code)
    if "adherence" in statement and general not in {*_ADHERENCES, "unknown"}:
        return statement
    reasons = objects_at(statement, "adherence.reason", *([] if code == general else ["adherence.code"]))
    rest = {name: each for name, each in statement.items() if name != "adherence"}
    return rest | {"status": _ADHERENCES.get(general, "unknown"), "statusReason": reasons}


def _with_r4_choices(value: Json, elements: Container[str]) -> Json:
    """Split the elements of R5 that R4 has once for each type, such as ``reason`` and ``medication``."""
    found = dict(value)
    if reasons := objects_at(value, "asNeededFor"):
        names = (next(iter(texts_at(each, "text", "coding.display", "coding.code")), "…") for each in reasons)
        found = {name: each for name, each in value.items() if name not in ("asNeeded", "asNeededFor")}
        found["asNeededCodeableConcept"] = reasons[0] if len(reasons) == 1 else {"text": " or ".join(names)}
    for name in [name for name in found if name not in elements]:
        items = [*values_at(found, name)]
        forms = dict[str, Any]()
        if isinstance(found[name], bool):
            forms = {f"{name}Boolean": found[name]}
        elif all(map(_is_codeable_reference, items)):
            coded = f"{name}Code" if f"{name}Code" in elements else f"{name}CodeableConcept"
            forms = {coded: objects_at(found, f"{name}.concept")}
            # Of ``medication[x]``, R4 allows only one form.
            if coded == f"{name}Code" or not forms[coded]:
                forms[f"{name}Reference"] = objects_at(found, f"{name}.reference")
            forms = {form: each for form, each in forms.items() if each}
        if forms and all(form in elements and form not in found for form in forms):
            del found[name]
            found |= forms
    return found


def _is_codeable_reference(value: Any) -> bool:
    return isinstance(value, dict) and any(isinstance(value.get(part), dict) for part in ("concept", "reference"))


def _convert_elements(value: Json, kind: str, lost: list[str]) -> Json:
    """Convert the children of an element, and add the names of those that R4 lacks to ``lost``."""
    if (defined := type_definition_of(kind)) is None:
        return value
    if kind == "Dosage" and "doseAndRate" not in value:
        dose = {name: each for name, each in value.items() if name.startswith(("dose", "rate"))}
        value = {name: each for name, each in value.items() if name not in dose} | {"doseAndRate": [dose]}
    found: Json = {}
    for old_name, each in _with_r4_choices(value, defined.elements).items():
        name = old_name if old_name in defined.elements or kind not in R4_TYPES else _RENAMED.get(old_name, old_name)
        element = defined.elements.get(name.removeprefix("_"))
        if element is None or (name != old_name and name in value):
            lost.append(old_name)
        elif name.startswith("_"):
            found[name] = each
        elif isinstance(each, str) and (kind, name) in _SYSTEMS:
            found[name] = make_codeable_concept(_SYSTEMS[kind, name], each)
        elif isinstance(each, str) and each.lower() in element.codes and not element.is_list:
            found[name] = each.lower()
        elif isinstance(each, dict) and len(codes := element.codes & {*texts_at(each, "coding.code")}) == 1:
            found[name] = [*codes] if element.is_list else min(codes)
        elif old_name == "maxDosePerPeriod" and isinstance(each, list) and len(each) > 1:
            lost.append(old_name)  # Otherwise the whole dosage would be.
            found[name] = _convert_value(each[0], element.type, lost)
        else:
            items = [_convert_value(item, element.type, lost) for item in (each if isinstance(each, list) else [each])]
            found[name] = items if element.is_list or len(items) != 1 else items[0]
    return found


def _convert_value(value: Any, kind: str, lost: list[str]) -> Any:
    match kind, value:
        case "Resource", dict():
            return _convert_resource(value, lost)
        case "Annotation" | "CodeableConcept", str():
            return {"text": value}
        case "CodeableConcept", {"concept": dict(concept)}:
            return _convert_elements(concept, kind, lost)
        case "Reference", {"reference": dict(reference)}:
            lost += value.keys() & {"concept"}
            return _convert_elements(reference, kind, lost)
        case "Coding", str():
            return {"code": value}
        case "decimal", str() if _NUMBER.fullmatch(value):
            return Decimal(value)
        case "Reference", {"agent": dict(person), **rest} | {"actor": dict(person), **rest}:
            lost += map(str, rest)
            return _convert_elements(person, kind, lost)
        case _, dict():
            return _convert_elements(value, kind, lost)
    return value
