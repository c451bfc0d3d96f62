"""Extracts the fields by which a search selects and sorts a record without decrypting it again."""

from collections.abc import Iterable
from typing import Any

import msgspec

from node.formats.analysis.unsearchable import ALL_KINDS, unsearched_kinds
from node.formats.fhir.elements import R4_TYPES
from node.formats.fhir.file_formats import UNREADABLE
from node.formats.fhir.relevance import Relevance, relevance_of
from node.formats.fhir.search import DATES, Dates, Period, dates_of


class SearchFacts(msgspec.Struct, frozen=True, array_like=True, gc=False):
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
        return {**dates_of({}, kind, added), **(self.dates if kind == self.kind else {})}


AMBIGUOUS = SearchFacts("", {}, tuple(sorted(ALL_KINDS)), None)
"""The fields of a resource with a duplicate JSON key. The gateway does not show it."""


def search_facts_of(resource: dict[str, Any] | None, categories: Iterable[str]) -> SearchFacts:
    """Return the search fields of a resource or of another file. ``categories`` count only for the latter."""
    unsearched = tuple(sorted(unsearched_kinds(resource, categories)))
    # A file that is no resource stands as a Binary.
    if not resource or resource is UNREADABLE or isinstance(resource.get("data"), bytes):
        return SearchFacts("", {}, unsearched, None)
    kind = str(resource["resourceType"])
    found = dates_of(resource, kind, "") if kind in DATES else {}
    stated = {name: tuple(periods) for name, periods in found.items() if any(map(any, periods))}
    return SearchFacts(kind if kind in R4_TYPES else "", stated, unsearched, relevance_of(resource))
