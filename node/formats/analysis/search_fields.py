"""Extracts the fields by which a search selects and sorts a record without decrypting it again."""

from collections.abc import Iterable
from typing import Any

import msgspec

from node.formats.analysis.unsearchable import ALL_KINDS, IsFact, possible_embedded_types
from node.formats.fhir.document_headers import read_document_header
from node.formats.fhir.elements import R4_TYPES
from node.formats.fhir.file_formats import UNREADABLE, convert_to_r4
from node.formats.fhir.relevance import Relevance, clinical_relevance_of
from node.formats.fhir.search import DATES, DOCUMENT, Dates, Period, search_dates_of


class SearchFields(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A content's type and dates. They never include a code or a text.

    Attributes:
        kind: its FHIR type; empty if it is no resource.
        dates: the dates that it states, by the parameters of a search for its type.
        unsearched: the other types of facts that it may hold.
    """

    kind: str
    dates: dict[str, tuple[Period, ...]]
    unsearched: tuple[str, ...]
    relevance: Relevance | None

    def dates_for(self, kind: str, added: str) -> Dates:
        """Return what ``search_dates_of`` returns for the content."""
        are_its_own = kind == self.kind or (kind, self.kind) == (DOCUMENT, "Composition")
        return {**search_dates_of({}, kind, added), **(self.dates if are_its_own else {})}


AMBIGUOUS = SearchFields("", {}, tuple(sorted(ALL_KINDS)), None)
"""The fields of a resource with a duplicate JSON key. The gateway does not show it."""


def search_fields_without_facts(resource: dict[str, Any], categories: tuple[str, ...]) -> SearchFields:
    """Return ``search_fields_of`` a resource whose references nobody looks up, as in another process."""
    return search_fields_of(resource, categories)


def search_fields_of(
    resource: dict[str, Any] | None, categories: Iterable[str], is_fact: IsFact | None = None
) -> SearchFields:
    """Return the search fields of a resource or of another file. ``categories`` count only for the latter."""
    unsearched = tuple(sorted(possible_embedded_types(resource, categories, is_fact)))
    # A file that is no resource stands as a Binary.
    if not resource or resource is UNREADABLE or isinstance(resource.get("data"), bytes):
        return SearchFields("", {}, unsearched, None)
    resource = convert_to_r4(resource)
    kind = str(resource["resourceType"])
    found = search_dates_of(resource, kind, "") if kind in DATES else {}
    stated = {name: tuple(periods) for name, periods in found.items() if any(map(any, periods))}
    if kind == "Composition" and (written := read_document_header(resource).get("date")):
        stated["date"] = ((written, written),)
    return SearchFields(kind if kind in R4_TYPES else "", stated, unsearched, clinical_relevance_of(resource))
