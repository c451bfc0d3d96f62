"""Finds the first records of a search, and decrypts as few as it can.

* Decrypting is slow. So a *candidate* waits in a heap at the lowest position that it can have. When it reaches the top,
  its days and then its content are read, and it goes back with a more exact position, until it is *placed*.
* An entry's ``facts`` are its FHIR type and dates (``store.search_index``), and its ``name`` is the record's id.
* A *letter* has the category document or note. A *poll* asks what has changed since some time. An *orphan* is refused
  because its conversion is lost or unfinished, and is named like an offered record.

If a silent custodian's guessed records fit into the page, the gateway opens and sorts them. Otherwise it is a gap, and
only its records with a copy elsewhere are found, by year and then in the order of their registration.
"""

import heapq
import logging
from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain as joined
from itertools import islice
from typing import NamedTuple

from caretrace.keys.encryption import BlobError
from node.formats.analysis.search_fields import SearchFields
from node.formats.fhir.search import ADDED, DOCUMENT, LETTERS, DateFilterAndSort, may_match_categories
from node.hospital.member.context import MemberContext
from node.hospital.records.release.policy_factory import RequestPolicies
from node.hospital.records.release.raw_messages import NOT_CONVERTED, RAW_MESSAGE
from node.hospital.records.release.release_policy import MISFILED, SILENT, RecordReleasePolicy
from node.hospital.records.search.conversion_status import TYPES_OF_ORIGINALS, ConversionStatusReader
from node.hospital.records.search.offered_records import only_ledger_facts, refusals_for
from node.hospital.records.search.search_messages import (
    CLOSED_MESSAGE,
    RecordSearchHit,
    RecordSearchHits,
    RecordSearchRequest,
    is_on_later_page,
    rank_of,
    rank_to_follow,
)
from node.hospital.records.store.held_records import HeldRecords
from node.hospital.records.store.search_index import SearchIndex, SearchIndexEntry
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import PEOPLE, member_and_predecessors
from node.ledger.contracts.record_state import load_holders, require_record, serving_members
from node.ledger.views.rendering import format_time_ms

log = logging.getLogger("caretrace.custody")

FIRST = -(1 << 50)
"""The position of a letter that may hold facts of the wanted type, so that the first page names it."""
QUEUED_MAX = 100_000
"""How many positions of records are remembered, for all recent searches together."""


class _Candidate(NamedTuple):
    """A record that may match, and the lowest position that it can have. It ``is_placed`` once that is exact."""

    position: int
    name: str
    index_entry: SearchIndexEntry
    is_placed: bool = False


class _Queue(NamedTuple):
    """Those of a chart's first ``listed`` records that may match a search, as a heap. All readers share it."""

    listed: int
    waiting: list[_Candidate]


class RecordSorter:
    """Sorts the records of one custodian for a search. All methods block on the vault."""

    def __init__(self, context: MemberContext, held: HeldRecords, index: SearchIndex) -> None:
        self._context = context
        self._held = held
        self._index = index
        self._queues = BoundedCache[Hashable, _Queue](QUEUED_MAX)

    def first_page(
        self, request: RecordSearchRequest, timing: DateFilterAndSort, policies: RequestPolicies
    ) -> list[RecordSearchHit]:
        """Return this member's first records that are offered or withheld.

        Raises:
            SealError, VaultUnreachableError: they cannot be read now.
        """
        found = self._in_order(request, timing, policies)
        last = found[-1].position if len(found) == request.limit else None
        withheld = self._withheld(request, timing, policies, last)
        distinct = {each.record: each for each in joined(found, withheld)}
        return heapq.nsmallest(request.limit, distinct.values(), rank_of)

    def _withheld(
        self, request: RecordSearchRequest, timing: DateFilterAndSort, policies: RequestPolicies, last: int | None
    ) -> Iterator[RecordSearchHit]:
        """Yield the records up to the position ``last`` that may match, and whose refusal the reader must learn of.

        It tells only their years, and that a letter may hold the wanted type.
        """
        facts_reader = self._held.facts_reader()
        if not (policies.is_restricted(request.patient) or facts_reader.lost_exclusions(request.patient)):
            return
        refusal = refusals_for(self._context, self._held, request, policies)
        names = member_and_predecessors(self._context.member, self._context.state)
        after = rank_to_follow(request)
        for index_entry in self._entries_for(request):
            is_wanted = index_entry.custodian in names
            is_filed_so = may_match_categories(index_entry.categories, request.kind, request.category)
            if not is_wanted or (not is_filed_so and LETTERS.isdisjoint(index_entry.categories)):
                continue
            position = timing.earliest_position(index_entry.added_ms, index_entry.years)
            if (
                position is None
                or (after and (position, index_entry.name) <= after)
                or (last is not None and position > last)
            ):
                continue
            if refusal(index_entry.record, facts_reader.facts_of) in ("", *SILENT):
                continue
            if is_filed_so or (facts := self.read_facts(index_entry)) is None or request.kind in facts.unsearched:
                # With a type, a refused read makes the result incomplete.
                yield RecordSearchHit(position, index_entry.record, request.kind)

    def _entries_for(self, request: RecordSearchRequest) -> Sequence[SearchIndexEntry]:
        if request.records:
            return self._index.entries_named(request.patient, request.records)
        return self._index.entries_of(request.patient)

    def _in_order(
        self, request: RecordSearchRequest, timing: DateFilterAndSort, policies: RequestPolicies
    ) -> list[RecordSearchHit]:
        """Return this member's first records in order. The same search next begins with the positions found."""
        member = self._context.member
        names = member_and_predecessors(member, self._context.state)
        search = (request.patient, request.kind, request.category, request.dates, request.order, names)
        queue = (None if request.records else self._queues.get(search)) or _Queue(0, [])
        index_entries = self._entries_for(request)
        waiting = queue.waiting.copy()
        for each in self._unopened(member, index_entries[queue.listed :], request, timing, with_letters=True):
            heapq.heappush(waiting, each)
        found = self._first_of(waiting, request, timing, policies)
        if not request.records:
            self._queues.put(search, _Queue(len(index_entries), waiting), weight=len(waiting) + 1)
        return found

    def _first_of(
        self,
        waiting: list[_Candidate],
        request: RecordSearchRequest,
        timing: DateFilterAndSort,
        policies: RequestPolicies,
    ) -> list[RecordSearchHit]:
        """Return a heap's first records. Look at each only when its years and days let it be next.

        The heap keeps what was learned about positions, and nothing that depends on the reader or can change.
        """
        refusal = refusals_for(self._context, self._held, request, policies)
        known = self._held.facts_reader().facts_of
        conversions = ConversionStatusReader(
            self._context, self._held.derivations, lambda record: refusal(record, known), request.height
        )
        after = rank_to_follow(request)
        found = list[RecordSearchHit]()
        kept = list[_Candidate]()
        while waiting and len(found) < request.limit:
            each = heapq.heappop(waiting)
            index_entry = each.index_entry
            record = index_entry.record
            # Place it more exactly if that needs no content, or if the reader may get it or must learn of it.
            if not each.is_placed and (
                index_entry.facts
                or _needs_days(index_entry, timing)
                or not refusal(record, only_ledger_facts)
                or (timing.is_poll and refusal(record, known) == MISFILED)
                or conversions.is_orphan(record)
            ):
                if placed := self._closer(index_entry, request.kind, timing):
                    heapq.heappush(waiting, placed)
                continue
            facts = index_entry.facts
            # A damaged record may come back, and then has another position.
            kept.append(each if facts else _unplaced(index_entry, request.kind, timing) or each)
            if not each.is_placed or (after and (each.position, each.name) <= after):
                continue
            if facts and not conversions.has_facts_of(record, facts, request.kind):
                continue
            if not refusal(record, known) or conversions.is_orphan(record):
                kind = facts.kind if facts else None
                # The empty type is a content that is no FHIR resource, such as an HL7 v2 message.
                if kind == "" and self._is_closed_message(policies.of_record(record, known(record)), request.reader):
                    kind = CLOSED_MESSAGE
                found.append(RecordSearchHit(each.position, record, kind))
            elif timing.is_poll and facts and facts.kind == request.kind and refusal(record, known) == MISFILED:
                # With a type, the gateway would report the refused read as a gap.
                found.append(RecordSearchHit(each.position, record, None))
        for each in kept:
            heapq.heappush(waiting, each)
        return found

    def _is_closed_message(self, policy: RecordReleasePolicy, reader: bytes) -> bool:
        person = PEOPLE.get(self._context.state, reader)
        if person is None or policy.closed:
            return False
        return policy.for_staff_of(self._context.state, person.member) in (RAW_MESSAGE, NOT_CONVERTED)

    def _closer(self, index_entry: SearchIndexEntry, kind: str, timing: DateFilterAndSort) -> _Candidate | None:
        """Return a record with a more exact position; None if it can never match."""
        if _needs_days(index_entry, timing):
            self._index.read_days(index_entry)
            return _unplaced(index_entry, kind, timing)
        position = _position(index_entry, self.read_facts(index_entry), kind, timing)
        return None if position is None else _Candidate(position, index_entry.name, index_entry, is_placed=True)

    def guess_by_ledger(
        self, member: str, request: RecordSearchRequest, timing: DateFilterAndSort, policies: RequestPolicies
    ) -> RecordSearchHits:
        """Return at most a page of those records of a member that may match, by what the ledger knows."""
        refusal = refusals_for(self._context, self._held, request, policies)
        known = self._held.facts_reader().facts_of
        unopened = self._unopened(member, self._entries_for(request), request, timing)
        hits = [RecordSearchHit(each.position, each.index_entry.record, None) for each in unopened]

        def first_permitted(some: Iterable[RecordSearchHit]) -> list[RecordSearchHit]:
            permitted = (each for each in sorted(some, key=rank_of) if refusal(each.record, known) not in SILENT)
            return list(islice(permitted, request.limit))

        if timing.sorted_by == ADDED:
            return RecordSearchHits(
                request.height, first_permitted(each for each in hits if is_on_later_page(each, request)), [], []
            )
        if len(unsorted := first_permitted(hits)) < request.limit:
            return RecordSearchHits(request.height, [], unsorted, [])
        # Each record that is opened only to sort it would be a read in the patient's trail. Copies stay readable while
        # their custodian is offline: by year, and within a year in the order of their registration.
        step = -1 if request.order.startswith("-") else 1
        placed = (RecordSearchHit(each.position + step * place, each.record, None) for place, each in enumerate(hits))
        copies = (each for each in placed if self._has_copy(each.record, member) and is_on_later_page(each, request))
        return RecordSearchHits(request.height, first_permitted(copies), [], [member])

    def _has_copy(self, record: bytes, custodian: str) -> bool:
        state = self._context.state
        return any(
            each != custodian
            for each in serving_members(state, load_holders(state, record, require_record(state, record)))
        )

    def _unopened(
        self,
        member: str,
        index_entries: Sequence[SearchIndexEntry],
        request: RecordSearchRequest,
        timing: DateFilterAndSort,
        *,
        with_letters: bool = False,
    ) -> Iterator[_Candidate]:
        """Yield a member's records that may match, each with the lowest position that it can have.

        A letter may hold facts that its categories do not show. Only its custodian can look without a read.
        """
        names = member_and_predecessors(member, self._context.state)
        may_fit = cache(partial(may_match_categories, kind=request.kind, wanted_category=request.category))
        for index_entry in index_entries:
            is_letter = with_letters and not LETTERS.isdisjoint(index_entry.categories)
            if not (is_letter or may_fit(index_entry.categories)):
                continue
            earliest = (
                timing.earliest_position(index_entry.added_ms, index_entry.time_range)
                if index_entry.custodian in names
                else None
            )
            if earliest is not None:
                yield _Candidate(
                    FIRST if is_letter and request.kind != DOCUMENT else earliest, index_entry.name, index_entry
                )

    def read_facts(self, index_entry: SearchIndexEntry) -> SearchFields | None:
        """Return a record's type and dates, and what else it holds; None if the record is damaged."""
        try:
            return self._index.read_facts(index_entry)
        except VaultUnreachableError:
            raise
        except (BlobError, VaultError) as error:
            log.error("record %s cannot be decrypted: %s; see caretrace vault verify", index_entry.record.hex(), error)
            return None


def _unplaced(index_entry: SearchIndexEntry, kind: str, timing: DateFilterAndSort) -> _Candidate | None:
    lowest = _lowest_position(index_entry, kind, timing)
    return None if lowest is None else _Candidate(lowest, index_entry.name, index_entry)


def _needs_days(index_entry: SearchIndexEntry, timing: DateFilterAndSort) -> bool:
    return timing.uses_days and index_entry.days is None


def _position(
    index_entry: SearchIndexEntry, facts: SearchFields | None, kind: str, timing: DateFilterAndSort
) -> int | None:
    """Return the exact position of a record; None if it does not match."""
    earliest = timing.earliest_position(index_entry.added_ms, index_entry.time_range)
    if facts is None or earliest is None:
        # A damaged record may match. The reader who tries to open it learns that the result is incomplete.
        return earliest
    # Every record has a DocumentReference.
    if kind not in (facts.kind, DOCUMENT):
        # An original's conversion may find a gap of any type.
        may_hold = kind in facts.unsearched or facts.kind in TYPES_OF_ORIGINALS
        return _lowest_position(index_entry, kind, timing) if may_hold else None
    dates = facts.dates_for(kind, format_time_ms(index_entry.added_ms))
    if timing.cannot_judge(dates):
        return earliest  # It may be the first match, and its reader learns that.
    return max(timing.position(dates), earliest) if timing.matches(dates) else None


def _lowest_position(index_entry: SearchIndexEntry, kind: str, timing: DateFilterAndSort) -> int | None:
    """Return the lowest position that a record can have at its custodian; None if its days do not match."""
    earliest = timing.earliest_position(index_entry.added_ms, index_entry.time_range)
    is_letter = kind != DOCUMENT and not LETTERS.isdisjoint(index_entry.categories)
    return FIRST if is_letter and earliest is not None else earliest
