"""Puts the medicine into a prescription that only refers to it, so that every response names it.

Earlier releases have stored a prescription and its Medication as two records, and so does a later delivery of one.
"""

from collections.abc import Iterable, Mapping
from copy import deepcopy

from node.formats.analysis.identity_keys import RECORD_URN, title_of
from node.formats.fhir.elements import objects_at, values_at, walk_objects
from node.servers.gateway.requests import RECORD_ID, Resource

_REFERENCE = "medicationReference"
_OF_RECORDS = ("id", "meta", "text", "contained")
"""Elements that a contained resource must not take along."""


def referenced_medication_records(resources: Iterable[Resource]) -> list[str]:
    """Return the records of the Medications that resources refer to."""
    return list(dict.fromkeys(filter(None, map(_record_of, resources))))


def inline_medication(resource: Resource, medicines: Mapping[str, Resource]) -> Resource:
    """Return a resource that contains a copy of its Medication, if that is among ``medicines`` by its record."""
    record = _record_of(resource)
    if record not in medicines:
        return resource
    # Several prescriptions may share it, and the references of each are rewritten in place.
    medicine = deepcopy(medicines[record])
    inner = {name: each for name, each in medicine.items() if name not in _OF_RECORDS} | {"id": record[:64]}
    contained = [*objects_at(resource, "contained"), inner, *objects_at(medicine, "contained")]
    named = {"display": name} if (name := _name_of(medicine)) else {}
    reference = named | resource[_REFERENCE] | {"reference": f"#{inner['id']}"}
    return resource | {"contained": contained, _REFERENCE: reference}


def split_off_medication(resource: Resource) -> tuple[Resource, Resource] | None:
    """Return a resource without its contained Medication, and that Medication under the resource's id.

    Return None if it contains none. Each of the two keeps the contained resources that it refers to.
    """
    contained = {f"#{each.get('id')}": each for each in objects_at(resource, "contained")}
    medicine = contained.get(str(next(values_at(resource, f"{_REFERENCE}.reference"), "")))
    if medicine is None or medicine.get("resourceType") != "Medication":
        return None
    rest = resource | {_REFERENCE: resource[_REFERENCE] | {"reference": f"Medication/{resource['id']}"}}
    meta = {name: each for name, each in resource["meta"].items() if name != "profile"}
    separate = _with_contained(medicine | {"id": resource["id"], "meta": meta}, contained)
    return _with_contained(rest, contained), separate


def _with_contained(resource: Resource, contained: Mapping[str, Resource]) -> Resource:
    """Return a resource that contains exactly those of ``contained`` that it refers to, directly or not."""
    left = dict(contained)
    reached = [{name: each for name, each in resource.items() if name != "contained"}]
    for each in reached:
        references = (str(element.get("reference")) for _, element in walk_objects(each))
        reached += [left.pop(text) for text in references if text in left]
    return reached[0] | ({"contained": reached[1:]} if reached[1:] else {})


def has_unresolved_medication(resource: Resource) -> bool:
    """Tell whether a resource refers to a medicine, and does not say which it is."""
    reference = resource.get(_REFERENCE)
    if not isinstance(reference, dict) or reference.get("display"):
        return False
    inner = (each for each in objects_at(resource, "contained") if f"#{each.get('id')}" == reference.get("reference"))
    return not any(_name_of(each) or "ingredient" in each for each in inner)


def _record_of(resource: Resource) -> str:
    reference = resource.get(_REFERENCE)
    text = str(reference.get("reference")) if isinstance(reference, dict) else ""
    record = text.removeprefix(RECORD_URN)
    return record if record != text and RECORD_ID.fullmatch(record) else ""


def _name_of(medicine: Resource) -> str:
    return title_of({"code": next(values_at(medicine, "code"), None)})
