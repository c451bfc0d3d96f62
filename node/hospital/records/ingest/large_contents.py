"""What the ingest needs to know of a large content. ``node.formats.analysis.isolated`` runs this in another process.

The *outline* of a resource has its small elements, and names the same patients. So the checks of its patient, and the
search for its earlier versions, give the same answers as for the whole.
"""

import json
from collections.abc import Iterable
from typing import Any, NamedTuple

from node.formats.analysis.classification import security_labels
from node.formats.analysis.contents import embedded_documents_in
from node.formats.analysis.identity_keys import DeduplicationKeys, deduplication_keys_of_content
from node.formats.conversion.originals import is_convertible
from node.formats.fhir.elements import values_at
from node.formats.fhir.file_formats import read_file_as_resource
from node.formats.fhir.patient_matching import patient_identifiers_in, patients_in

ELEMENT_BYTES_MAX = 64 << 10

Json = dict[str, Any]


class ContentOutline(NamedTuple):
    """A content without its bulk. ``resource`` is None if it is another file, such as a table or HL7 v2."""

    resource: Json | None
    keys: DeduplicationKeys
    is_convertible: bool


def outline_content(content: bytes, system: str, url: str) -> ContentOutline:
    """Parse a content. Raises ``FhirError`` if programs could read it differently."""
    resource = read_file_as_resource(content)
    outline = None
    if resource is not None and not isinstance(resource.get("data"), bytes):
        outline = _outline(resource)
        # The outline states the labels of all that it has left out.
        if lost := [each for each in security_labels(resource) if each not in security_labels(outline)]:
            meta = next((each for each in values_at(outline, "meta") if isinstance(each, dict)), {})
            labels = [*values_at(meta, "security"), *({"code": each} for each in lost)]
            outline = outline | {"meta": meta | {"security": labels}}
    keys = deduplication_keys_of_content(content, resource, system, url)
    return ContentOutline(outline, keys, is_convertible(content, resource))


def outline_documents(resource: Json) -> list[Json]:
    """Return what ``embedded_documents_in`` does, as outlines, and only one for each way to name a patient."""
    return _distinct_outlines(embedded_documents_in(resource))


def _distinct_outlines(resources: Iterable[Any]) -> list[Json]:
    found = dict[object, Json]()
    for each in resources:
        if isinstance(each, dict):
            is_converted = each.get("subject") == {"reference": "#patient"}
            found.setdefault((str(each.get("resourceType")), is_converted, _patients(each)), each)
    return [*map(_outline, found.values())]


def _outline(resource: Json) -> Json:
    kept = {name: value for name, value in resource.items() if _is_small(value)}
    if "entry" in resource.keys() - kept:
        kept["entry"] = [{"resource": each} for each in _distinct_outlines(values_at(resource, "entry.resource"))]
    if "contained" in resource.keys() - kept:
        kept["contained"] = _distinct_outlines(values_at(resource, "contained"))
    # Attack: a file hides another patient's name in a large element.
    return kept if _patients(kept) == _patients(resource) else resource


def _is_small(value: object) -> bool:
    return len(json.dumps(value, default=repr)) <= ELEMENT_BYTES_MAX


def _patients(resource: Json) -> frozenset[str]:
    return frozenset((*patient_identifiers_in(resource), *map(repr, patients_in(resource))))
