"""Tells which types of facts a record holds that a search cannot return, such as the allergies in a CDA document.

A search for such a type says that its result is incomplete, and names the record.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from node.formats.analysis.contents import extract_contents
from node.formats.fhir.elements import values_at
from node.formats.fhir.file_formats import UNREADABLE, convert_to_r4
from node.formats.fhir.search import CATEGORY_OF, DATES, DOCUMENT

ALL_KINDS = frozenset(DATES) - {DOCUMENT}
_MEDICINES = ("MedicationAdministration", "MedicationRequest", "MedicationStatement")
_RESULTS = ("DiagnosticReport", "Observation")
# What the sections of documents hold: by their LOINC codes, and by words of their titles.
_SECTIONS: tuple[tuple[tuple[str, ...], str, str], ...] = (
    (("AllergyIntolerance",), "48765-2 10155-0", "allerg|alerg|intoleran|unvertr|adverse"),
    (_MEDICINES, "10160-0 10183-2 75311-1 29549-3 42346-7 57828-6", "m[eé]di[ck]a|medicin|arznei|prescri"),
    (("Condition",), "11450-4 11348-0 11535-2 29548-5 46241-6 78375-3", "probl[eè]m|diagnos[ei]s?\\b|diagnosen"),
    (_RESULTS, "30954-2 11502-2 26436-6", "result|labor|befund"),
    (("Observation",), "8716-3 29762-2 47420-5 10190-7", "vital"),
    (("Immunization",), "11369-6", "immuni[sz]|vaccin|impf"),
    (("Procedure",), "47519-4 10167-5", "pro[cz]edur|operation|surger"),
    (("Encounter", "Condition"), "46240-8", "encounter"),
)
_BY_CODE = {code: kinds for kinds, codes, _ in _SECTIONS for code in codes.split()}
_BY_TITLE = [(re.compile(words, re.IGNORECASE), kinds) for kinds, _, words in _SECTIONS]


def unsearchable_types(resource: dict[str, Any] | None, categories: Iterable[str]) -> frozenset[str]:
    """Return the types that a record may hold beside the resource that it is. None is a record that nobody can read.

    A file without such structure, such as a scan, counts by its ``categories``.
    """
    filed = {*categories}
    by_category = frozenset(kind for kind, names in CATEGORY_OF.items() if not filed.isdisjoint(names))
    if resource is None:
        return by_category
    contents = extract_contents(resource)
    if contents.faults or resource is UNREADABLE:
        return ALL_KINDS
    found = set[str]()
    for _, each in (*contents.own, *contents.attached):
        kind = convert_to_r4(each)["resourceType"] if isinstance(each.get("resourceType"), str) else ""
        if each is not resource or kind != resource["resourceType"]:
            found.add(kind)
        if kind == "Composition":
            found.update(_in_sections(each))
    return frozenset(found & ALL_KINDS) | (by_category if resource["resourceType"] == "Binary" else frozenset())


def _in_sections(document: dict[str, Any]) -> Iterator[str]:
    """Yield what the sections of a document hold. The entries of an unknown section of CDA may be anything."""
    for section in (each for each in values_at(document, "section") if isinstance(each, dict)):
        known = [kind for code in values_at(section, "code.coding.code") for kind in _BY_CODE.get(str(code), ())]
        title = str(section.get("title", ""))
        known = known or [kind for words, kinds in _BY_TITLE if words.search(title) for kind in kinds]
        yield from known or (ALL_KINDS if {} in values_at(section, "entry") else ())
