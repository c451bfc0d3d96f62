"""Finds records whose codes may tell a study of a sensitive topic, although no label says so.

A record gets its labels from its words, and from codes such as ICD-10. A SNOMED CT code without a name gets none, but a
researcher can look it up. This module does no I/O.
"""

from typing import Any

from caretrace.clinical.code_names import code_display_name
from caretrace.clinical.codes import SYSTEMS, canonical_code_system, normalise_code
from caretrace.clinical.extracts import CODED_BY, Resource
from node.formats.analysis.sensitive_topics import find_sensitive_topics
from node.formats.fhir.elements import objects_at
from node.hospital.research.deidentify import with_contained_medication_code

_CONCEPTS = (*CODED_BY, "valueCodeableConcept", "conclusionCode", "component.code", "component.valueCodeableConcept")


def has_unclassifiable_code(source: Resource) -> bool:
    """Tell whether a resource has a code without a name, of which no table says that it is harmless."""
    concepts = objects_at(with_contained_medication_code(source), *_CONCEPTS)
    return not all(map(_is_judged, concepts))


def _is_judged(concept: Resource) -> bool:
    codings = objects_at(concept, "coding")
    names = (concept.get("text"), *(each.get("display") for each in codings))
    codes = {str(each.get("code")).casefold() for each in codings}
    # Some systems repeat the code as its name.
    is_named = any(isinstance(each, str) and each.strip().casefold() not in {"", *codes} for each in names)
    return is_named or not codings or any(map(_is_judged_code, codings))


def _is_judged_code(coding: dict[str, Any]) -> bool:
    system = canonical_code_system(str(coding.get("system", "")))
    code = system and normalise_code(system, str(coding.get("code", "")))
    if not (system and code):
        return False
    prefix = SYSTEMS[system].prefix
    # A system without a prefix has only statuses and the like. ICD-10 codes have given the record its labels already.
    if prefix in ("", "icd10:"):
        return True
    # Records of earlier releases have no labels from ATC or from these names, so any topic counts.
    named = code_display_name(prefix + code)
    return (named is not None or prefix == "atc:") and not find_sensitive_topics(
        named[0] if named else "", [(system, code)]
    )
