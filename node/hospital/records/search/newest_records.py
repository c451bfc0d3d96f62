"""Chooses a custodian's newest records for a summary, by their clinical dates and whatever their types.

The request is a search with a ``category`` of its own.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby

from node.formats.analysis.search_fields import SearchFields
from node.formats.fhir.search import DATES, DOCUMENT, NEVER_MS, SECTION_TEXTS, DateFilterAndSort, start_of_last_day
from node.hospital.member.context import MemberContext
from node.hospital.records.store.chart_groups import GroupKey
from node.hospital.records.store.derivation_table import (
    ConversionRoleFlags,
    DerivationTable,
    is_excerpt_name,
    is_gap_notice_name,
    read_row_unless_damaged,
)
from node.hospital.records.store.search_index import SearchIndex, SearchIndexEntry
from node.ledger.contracts.entries import member_and_predecessors

WHOLE_CATEGORY = "urn:caretrace:ledger-category|"
"""Before the name of a category, it asks for all its records."""
_OTHER_TEXTS = ({"allergy"}, {"medication"}, {"condition"}, {"note", "document"})
"""The categories of the lists' narratives, which have searches of their own, and of the hospital course."""


class NewestRecordFinder:
    """Sorts this member's current records. Its methods block on the vault."""

    def __init__(
        self,
        context: MemberContext,
        index: SearchIndex,
        table: DerivationTable,
        read_facts: Callable[[SearchIndexEntry], SearchFields | None],
    ) -> None:
        self._context = context
        self._index = index
        self._table = table
        self._read_facts = read_facts

    def find(
        self, patient: bytes, category: str, is_offered: Callable[[bytes], bool], limit: int
    ) -> list[tuple[int, SearchIndexEntry]]:
        """Return the newest records of a search's ``category``, each behind its position. Undated ones come last."""
        entries = self._index.entries_named(patient, self._records_in(patient, category))
        found = list[tuple[int, SearchIndexEntry]]()
        for _, of_one_day in groupby(sorted(entries, key=_position_of_day), _position_of_day):
            found += ((self._position_of(entry), entry) for entry in of_one_day if is_offered(entry.record))
            if len(found) >= limit:
                break
        return sorted(found, key=lambda placed: (placed[0], placed[1].name))[:limit]

    def _records_in(self, patient: bytes, category: str) -> Iterator[bytes]:
        own_names = member_and_predecessors(self._context.member, self._context.state)
        for key, group in self._index.groups_of(patient).items():
            if not key.is_current or key.is_erased or key.custodian not in own_names:
                continue
            if category == SECTION_TEXTS:
                yield from self._section_texts_in(key, group)
            elif category == WHOLE_CATEGORY + key.category:
                yield from group

    def _section_texts_in(self, key: GroupKey, records: Iterable[bytes]) -> Iterator[bytes]:
        is_derived = key.held.flags & ConversionRoleFlags.DERIVED.value
        if is_derived and key.held.kind in (DOCUMENT, None) and {*key.kinds.categories} not in _OTHER_TEXTS:
            for record in records:
                name = read_row_unless_damaged(self._table.name_of, record) or ""
                if name.startswith(DOCUMENT) and is_excerpt_name(name) and not is_gap_notice_name(name):
                    yield record

    def _position_of(self, entry: SearchIndexEntry) -> int:
        """Place a record by the main date of its type, or else by its last day."""
        if facts := self._read_facts(entry):
            main_date = next(iter(DATES.get(facts.kind, ())), "date")
            position = DateFilterAndSort(facts.kind, (), f"-{main_date}").position(facts.dates)
            if position != NEVER_MS:
                return position
        return _position_of_day(entry)


def _position_of_day(entry: SearchIndexEntry) -> int:
    return NEVER_MS if entry.time_range[1] >= NEVER_MS else -start_of_last_day(entry.time_range)
