"""Tells readers of a chart about the same person's other charts, and about doubts who the person is.

A chart with a match has the gap ``linked``. So no reader misses the other chart silently, whatever their release. A
reader who goes on to the matches removes that gap. A link grants nothing: each chart needs its own permission.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial

import trio
from msgspec.structs import replace

from caretrace.answers.gaps import RecordGap
from node.hospital.ehr.gap_messages import ChartSyncCoverage, CoverageGap, SyncCoverageQuery
from node.hospital.ehr.identity.discovery import READER_WAIT_S, is_hospital_of_chart, sponsor_of_chart
from node.hospital.ehr.identity.discovery_messages import (
    COUNT_SERVICE,
    LINKS_MAX,
    MATCHES_SERVICE,
    ChartIdentityRequest,
)
from node.hospital.ehr.identity.named_matches import NamedMatchExchange
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.sync_triggers import SyncTriggers, may_add_records
from node.hospital.member.batching import run_both
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people.linked_charts import KeyLinks, StoredChartRelations
from node.hospital.people.name_requests import is_clinician
from node.hospital.people.person import Person
from node.hospital.people.reader_rights import ReaderRights, visible_matches
from node.ledger.contracts.entries import PEOPLE, is_member_or_successor
from node.ledger.views.activations import is_activated_by

LINKED = "linked"
NOTICE_WAIT_S = 0.3
"""What is left for naming the matches if a silent partner has used up the reader's wait."""

Coverage = Callable[[bytes, SyncCoverageQuery], Awaitable[ChartSyncCoverage | None]]


class MatchedChartFinder:
    """Finds a chart's matches for a clinician, here and at the chart's hospital."""

    def __init__(
        self, context: MemberContext, index: MasterPatientIndex, triggers: SyncTriggers, notices: NamedMatchExchange
    ) -> None:
        """``triggers`` tells whether anybody may read a chart."""
        self._context = context
        self._index = index
        self._lookups = index.store.lookups
        self._triggers = triggers
        self._notices = notices

    def known_matches(self, chart: bytes) -> list[bytes]:
        """Return the matches that this hospital has stored, unless either side is held. This blocks."""
        with self._index.store.cached_reads():
            return self._unheld_matches(self._index.person_of(chart))

    def _unheld_matches(self, person: Person) -> list[bytes]:
        is_held = self._index.store.is_held
        return [each for each in person.same if not is_held(each) and not is_held(person.chart)][:LINKS_MAX]

    def _matched_and_linked(self, chart: bytes) -> tuple[list[bytes], KeyLinks]:
        with self._index.store.cached_reads():
            matches = self.known_matches(chart)
            return matches, self._index.relations.linked_with_each(self._context.state, (chart, *matches))

    def possible_matches(self, chart: bytes, reader: bytes) -> list[bytes]:
        """Return the charts about which a desk has yet to decide, if a clinician may learn of them. This blocks."""
        person = self._index.person_of(chart)
        others = (*person.same, *person.possible)
        linked = self._index.relations.linked_with_each(self._context.state, (chart, *others))
        visible = visible_matches(self._context, reader, chart, others, linked)
        return [each for each in person.possible if each in visible]

    def own_match(self, chart: bytes) -> bytes | None:
        """Return this hospital's chart of the person who has another hospital's chart. This blocks."""
        store = self._index.store
        if store.mrns_of(chart):
            return None
        own = [*filter(None, map(store.names.by_did, self.known_matches(chart)))]
        # A merged duplicate may have a placeholder for a name.
        return next((each.did for each in own if store.real_traits(each.person).name), None)

    def may_read(self, reader: bytes, chart: bytes) -> bool:
        """Tell whether somebody is a clinician who may read a chart now."""
        return (
            is_clinician(PEOPLE.get(self._context.state, reader))
            and ReaderRights(self._context, reader, chart).may_read
        )

    async def find(self, chart: bytes, reader: bytes, gaps: Iterable[RecordGap]) -> dict[str, list[bytes]]:
        """Return a chart's matches by hospital: this one, and each that has reported the gap ``linked`` and answers."""
        context = self._context
        if not is_clinician(PEOPLE.get(context.state, reader)):
            return {}
        known, linked = await self._lookups.get(self._matched_and_linked, chart)
        found = {context.member: known}
        request = ChartIdentityRequest(chart, context.ledger.head.height, reader)
        for member in sorted({each.member for each in gaps if each.cause == LINKED} - {context.member}):
            if is_hospital_of_chart(context.state, member, chart):
                named = await MATCHES_SERVICE.try_request(context.peers, member, request)
                if named is not None and all(sponsor_of_chart(context.state, each) for each in named):
                    found[member] = [each for each in named if each != chart]
        visible = visible_matches(context, reader, chart, [each for some in found.values() for each in some], linked)
        return {member: [each for each in some if each in visible] for member, some in found.items()}

    async def of_activated_chart(self, chart: bytes, account: bytes) -> list[bytes] | None:
        """Return the matches that an activated chart's hospital knows; None if it does not tell."""
        context = self._context
        member = sponsor_of_chart(context.state, chart)
        if member == context.member:
            return await in_thread(self.known_matches, chart, reads_only=True)
        request = ChartIdentityRequest(chart, context.ledger.head.height, account)
        named = await MATCHES_SERVICE.try_request(context.peers, member, request)
        if named is None or not all(sponsor_of_chart(context.state, each) for each in named):
            return None
        return [*named]

    @MATCHES_SERVICE.handler
    async def on_request(self, peer: str, request: ChartIdentityRequest) -> tuple[bytes, ...] | None:
        """Answer for a clinician of the asking member who may read the chart, or its patient who has activated it."""
        if request.reader is None or not await self._context.catch_up(request.height):
            return None
        state = self._context.state
        person = PEOPLE.get(state, request.reader)
        if not person or not is_member_or_successor(peer, person.member, state):
            return None
        # Decide this before the lookup: an activation can end meanwhile.
        is_patient = is_activated_by(state, request.chart, request.reader)
        if not (is_patient or self.may_read(request.reader, request.chart)):
            return None
        matches, linked = await self._lookups.get(self._matched_and_linked, request.chart)
        if not is_patient:
            matches = visible_matches(self._context, request.reader, request.chart, matches, linked)
        return tuple(matches)

    async def add_identity_gaps(
        self, coverage: Coverage, chart: bytes, query: SyncCoverageQuery
    ) -> ChartSyncCoverage | None:
        """Return this hospital's ``coverage`` of a chart, with the gaps that the index knows."""
        found, _ = await run_both(partial(coverage, chart, query), partial(self._update_links, chart, query.is_own))
        causes = await self._lookups.get(self._gap_causes, chart, query.is_own)
        if not causes or not (query.is_own or self._triggers.of(chart, is_requested=False, with_demands=False)):
            return found
        found = found or ChartSyncCoverage()
        return replace(found, lacks=(*dict.fromkeys((*found.lacks, *(CoverageGap(each, ()) for each in causes))),))

    async def _update_links(self, chart: bytes, is_own: bool) -> None:
        await self._index.discovery.ask_around_emergency(chart)
        if is_own:
            # The merge may be older than her key, or than this release.
            await self._index.request_record_moves(chart)
        elif self._index.store.system and self._index.treatments.current(chart) is not None:
            with trio.move_on_after(READER_WAIT_S + NOTICE_WAIT_S):
                await self._index.discovery.refresh(chart)
                await self._notices.name_before_read(chart)
        else:
            await self._index.discovery.ask_before_read(chart)

    def awaited_hospitals(self, chart: bytes) -> frozenset[str]:
        """Return the hospitals that must still say whether they have a chart of the same person. This blocks."""
        relations = self._index.relations.relations(chart)
        awaited = relations.to_ask - relations.discovered_at
        if self._index.store.mrns_of(chart) and self._index.treatments.current(chart) is not None:
            awaited |= relations.to_ask & self._index.discovery.partners_without_chart(relations)
        return awaited

    async def count_at_sponsor(self, chart: bytes) -> int | None:
        """Return how many unclaimed charts of the same person a chart's hospital knows; None if it does not tell."""
        context = self._context
        member = sponsor_of_chart(context.state, chart)
        if member in ("", context.member):
            return None
        return await COUNT_SERVICE.try_request(context.peers, member, ChartIdentityRequest(chart, 0))

    @COUNT_SERVICE.handler
    async def on_count_request(self, peer: str, request: ChartIdentityRequest) -> int:
        """Tell any member's auditor that a trail is not the whole person's, but not where the rest is."""
        charts = (await in_thread(self._index.person_of, request.chart, reads_only=True)).auditable
        # Only a hospital that has one of them needs their number, to compare it with those that it knows.
        has_one = any(sponsor_of_chart(self._context.state, each) == peer for each in charts)
        return len(charts) if has_one else min(len(charts), 1)

    def _awaits_assignment(self, chart: bytes, relations: StoredChartRelations) -> bool:
        """Tell whether a record that came during a wrong merge, in either chart, may be this patient's."""
        separated = (
            self._index.relations.relations(each.chart) for each in relations.graded if each.grade == "distinct"
        )
        return bool(relations.unassigned) or any(chart in dict(each.unassigned) for each in separated)

    def _gap_causes(self, chart: bytes, is_own: bool) -> list[str]:
        with self._index.store.cached_reads():
            return self._read_gap_causes(chart, is_own)

    def _read_gap_causes(self, chart: bytes, is_own: bool) -> list[str]:
        context = self._context
        store = self._index.store
        relations = self._index.relations.relations(chart)
        mrns = store.mrns_of(chart)
        if not mrns and not (relations.graded and is_hospital_of_chart(context.state, context.member, chart)):
            return []
        states = [*filter(None, map(store.state_of, mrns))]
        person = self._index.person_of(chart)
        matches = self._unheld_matches(person)
        # A held MRN, an undone merge or a moved visit puts the chart's content in doubt. A review of the kind ``link``
        # does not, because nothing was joined.
        is_reviewed = any(each.hold or any(review.kind != "link" for review in each.reviews) for each in states)
        is_treated = bool(mrns) and self._index.treatments.current(chart) is not None
        # ``caretrace.answers.gaps`` has each cause's message. ``is_own``: the reader is the patient, or acts for her.
        # ``matches`` is shorter than ``same`` if one of the charts is held, or if there are too many.
        causes = {
            "identity": is_reviewed or self._awaits_assignment(chart, relations) or len(matches) < len(person.same),
            "possible_match": not is_own and bool(person.possible),
            "matching": not is_own and bool(relations.to_ask and self.awaited_hospitals(chart)),
            "not_copied": is_treated and not may_add_records(context.state, chart, context.member, context.now_ms()),
            LINKED: bool(matches),
        }
        return [cause for cause, applies in causes.items() if applies]
