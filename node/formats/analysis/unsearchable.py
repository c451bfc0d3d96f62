"""Tells which types of facts a record holds that a search cannot return, such as the allergies in a CDA document.

A search for such a type says that its result is incomplete, and names the record.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from node.formats.analysis.contents import extract_embedded_contents
from node.formats.fhir.elements import objects_at, values_at
from node.formats.fhir.extensions import DERIVED_SYSTEM, UNCONVERTED
from node.formats.fhir.file_formats import CDA_ID, UNREADABLE, convert_to_r4
from node.formats.fhir.search import CATEGORY_OF, DATES, DOCUMENT
from node.formats.fhir.sections import match_section_types

ALL_KINDS = frozenset(DATES) - {DOCUMENT}
IsFact = Callable[[str], bool]
"""Tells whether a reference names a record of ``ALL_KINDS``, and not a letter or a scan."""


def possible_embedded_types(
    resource: dict[str, Any] | None, categories: Iterable[str], is_fact: IsFact | None = None
) -> frozenset[str]:
    """Return the types that a record may hold beside the resource that it is. None is a record that nobody can read.

    A file without such structure, such as a scan, counts by its ``categories``. With ``is_fact``, a section of a FHIR
    document does not count if a search finds all its entries.
    """
    filed = {*categories}
    by_category = frozenset(kind for kind, names in CATEGORY_OF.items() if not filed.isdisjoint(names))
    if resource is None:
        return by_category
    status = resource.get("status") if resource.get("resourceType") == DOCUMENT else ""
    if status == "entered-in-error":
        return frozenset()
    contents = extract_embedded_contents(resource)
    # Only the conversion of a superseded C-CDA can tell whether a successor has its facts.
    is_derived = DERIVED_SYSTEM in values_at(resource, "meta.tag.system")
    if status == "superseded" and (is_derived or not any(CDA_ID in each for _, each in contents.attached)):
        return frozenset()
    if contents.faults or resource is UNREADABLE:
        return ALL_KINDS
    extensions = objects_at(resource, "extension") if resource.get("status") == "current" else []
    found = {str(each.get("valueCode")) for each in extensions if each.get("url") == UNCONVERTED}
    for _, each in (*contents.own, *contents.attached):
        kind = convert_to_r4(each)["resourceType"] if isinstance(each.get("resourceType"), str) else ""
        if each is not resource or kind != resource["resourceType"]:
            found.add(kind)
        if kind == "Composition":
            found.update(_in_sections(each, is_fact))
    return frozenset(found & ALL_KINDS) | (by_category if resource["resourceType"] == "Binary" else frozenset())


def _in_sections(document: dict[str, Any], is_fact: IsFact | None) -> Iterator[str]:
    """Yield what the sections of a document hold. The entries of an unknown section of CDA may be anything."""
    for section in objects_at(document, "section"):
        if is_fact and _is_imported(section, is_fact):
            continue
        known = match_section_types(values_at(section, "code.coding.code"), str(section.get("title", "")))
        yield from (kind for each in known for kind in each.types)
        # ``file_formats`` gives a CDA section the entry ``{}`` if it has coded entries.
        if not known and {} in values_at(section, "entry"):
            yield from ALL_KINDS


def _is_imported(section: dict[str, Any], is_fact: IsFact) -> bool:
    """Tell whether each entry of a FHIR section and its subsections is a fact's record, or it says it is empty."""
    within = [section]
    for each in within:
        entries = [*values_at(each, "entry")]
        records = [name for name in values_at(each, "entry.reference") if is_fact(str(name))]
        subsections = objects_at(each, "section")
        if len(records) < len(entries) or not (entries or subsections or "emptyReason" in each):
            return False
        within += subsections
    return True
