"""Feeds events into the master patient index, and carries out their effects.

The index knows which MRNs and charts belong to one person. Its rules are in ``mpi``: an *event*, such as an admission
or a merge, changes the state of an MRN and returns *effects*. This module does the work that they ask for, with the
ledger, other stores and other hospitals. ``docs/rules/identity.md`` has the rules for integrators.

* A *link* relates two charts, with a *grade*: ``match``, ``possible``, ``distinct`` or ``ended``. Its ``by`` names the
  person who has decided it. It is empty if no person here has, and ``BY_MERGE`` if it is inherited through a merge.
* A *merge* of two charts moves no records. It is a match between two of this hospital's charts, so it can be undone.
  Each inherits the other's matches at other hospitals, and loses them again if the merge is undone.
* A merge in the EHR does not overrule the desk. If a person has kept the charts apart, it only makes the link possible.
* ``merge_height`` is the ledger's height at a merge. Later records may be either person's, so they are withheld if the
  merge is undone, until the desk assigns them. The desk also gets the older records that have changed since.
* An MRN is *held* while the EHR seems to describe another person under it. Visits during a hold count only if the
  person turns out to be the same. If the chart's patient has another MRN in its place, the held one can *pass on* to
  the other person, with these visits.

Example: the EHR merges MRN 17 into MRN 23, and both have unclaimed charts. They become a match, and a chart at South
that matches 17 now matches 23 too. A result arrives. Then the EHR undoes the merge: the two charts become ``distinct``,
23 loses its match at South, and the result is withheld.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import product
from typing import Any, assert_never

from msgspec.structs import replace

from caretrace.protocol.treatment import Reason
from node.formats.fhir.patient_matching import Demographics, IdentityTraits
from node.hospital.ehr.identity.discovery import PatientDiscoveryWorker, is_hospital_of_chart
from node.hospital.ehr.identity.merged_restrictions import MrnRestrictions
from node.hospital.ehr.stays.history import VisitHistoryStore
from node.hospital.ehr.stays.rules import Situation, derive_treatment
from node.hospital.ehr.stays.visits import Visit
from node.hospital.ehr.stays.worker import TreatmentWorker
from node.hospital.ehr.sync_triggers import may_add_records
from node.hospital.member.context import MemberContext
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.people import mpi
from node.hospital.people.demographics_store import PatientWithDemographics
from node.hospital.people.identity_rules import LinkGrade, compare_traits
from node.hospital.people.linked_charts import ChartLink, ChartRelationStore, StoredChartRelations
from node.hospital.people.merged_charts import MergedChart, list_merged_charts
from node.hospital.people.mpi_store import MpiStore, find_chart_by_mrns, mrn_without_hospital_system
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.person import BY_MERGE, Person, has_direct_match, may_inherit_match, merged_group, person_of
from node.hospital.people.unclaimed import OBJECTED, PatientRegistrationError
from node.hospital.records.search.snapshot import newest_record_height
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE, is_member_or_successor
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.activations import activating_account

_BY_OTHER_HOSPITAL = "the other hospital"


def _rests_on_merge(link: ChartLink) -> bool:
    """The other hospital makes an inherited match a possible one, without traits, if the two people are not alike."""
    return link.by == BY_MERGE or (link.grade == "possible" and not (link.by or link.traits))


class MasterPatientIndex:
    """One hospital's index. Its methods raise ``PatientRegistrationError`` and ``VaultError``; they can be repeated.

    Attributes:
        resync: has a chart copied from the EHR again.
        on_change: is called with the MRN of each event.
        separate_records: removes MRNs from a chart, with the records that came under them. It tells whether the
            desk has a task for that.
        withhold_visits: withholds the messages of the visits or the account that have moved between two MRNs.
        withhold_since: withholds what a chart has got since its merge with another. It tells whether there is any.
        find_taken_back: returns the records of a chart that messages have changed since a height. It blocks.
    """

    resync = RequiredHook[Callable[[bytes], Awaitable[None]]]()
    on_change = RequiredHook[Callable[[str], Awaitable[None]]]()
    separate_records = RequiredHook[Callable[[bytes, Sequence[str]], Awaitable[bool]]]()
    withhold_visits = RequiredHook[Callable[[str, str, Sequence[str], str], Awaitable[None]]]()
    withhold_since = RequiredHook[Callable[[bytes, bytes, int], Awaitable[bool]]]()
    find_taken_back = RequiredHook[Callable[[bytes, int], list[str]]]()

    def __init__(
        self,
        context: MemberContext,
        store: MpiStore,
        relations: ChartRelationStore,
        restrictions: MrnRestrictions,
        treatments: TreatmentWorker,
        discovery: PatientDiscoveryWorker,
        visits: VisitHistoryStore,
    ) -> None:
        self._context = context
        self._registrar = store.registrar
        self._mrn_index = store.mrn_index
        self.store = store
        self.relations = relations
        self.treatments = treatments
        self.restrictions = restrictions
        self.discovery = discovery
        self._visits = visits

    async def apply(self, event: mpi.IndexEvent) -> None:
        """Store an event, and carry out its effects. A sender's report goes to ``StatementService`` instead."""
        await self.follow(event, await in_thread(self.store.apply, event))

    async def follow(self, event: mpi.IndexEvent, effects: Sequence[mpi.IndexEffect]) -> None:
        """Do all that is left after an event is stored."""
        await self.run_effects(effects)
        if isinstance(event, mpi.MrnRelationReported):
            await in_thread(self.store.settle_deaths, [event.mrn, event.other])
        await self.on_change(event.mrn)

    async def run_effects(self, effects: Sequence[mpi.IndexEffect]) -> None:
        """Carry out the effects of a stored event."""
        for effect in effects:
            match effect:
                case mpi.StartTreatmentEffect(admission):
                    await self._open_visit(admission)
                case mpi.RematchChartEffect(chart, was_held):
                    if was_held:
                        is_admitted = any(isinstance(each, mpi.StartTreatmentEffect) for each in effects)
                        await self._release_held_visits(chart, is_same_person=is_admitted)
                    await self.rematch_chart(chart)
                    if was_held:
                        await self.resync(chart)
                case mpi.CarryRestrictions(old, new):
                    await self.restrictions.carry(old, new)
                case mpi.MergeMrns(duplicate, survivor):
                    await self._registrar.protections.mark_merge(duplicate, survivor)
                case mpi.AttachMrn():
                    await self._attach_mrn(effect)
                case mpi.LinkCharts():
                    await self._link_merged(effect)
                case mpi.UnmergeMrns():
                    await self._separate_mrns(effect)
                case _:
                    assert_never(effect)

    async def rematch_chart(self, chart: bytes) -> None:
        """Compare a chart with other hospitals' again, because its demographics have changed."""
        if self.store.system:
            self.treatments.enqueue(chart)
            await self.discovery.request(chart, is_visit=self.treatments.current(chart) is not None)

    async def check_delivery(
        self, chart: bytes, mrns: Sequence[str], people: Sequence[dict[str, Any]], *, is_update: bool
    ) -> list[str]:
        """Return the traits in which Patients from the gateway or from a file cannot be a chart's person."""
        return await in_thread(lambda: self.store.check_delivery(chart, mrns, people, is_update=is_update))

    async def chart_of(self, *mrns: str) -> bytes | None:
        """Return the chart with one of these MRNs."""
        return await in_thread(find_chart_by_mrns, self._mrn_index, mrns)

    def person_of(self, chart: bytes) -> Person:
        """Return the other charts of the person who has this one. This blocks."""
        with self.store.cached_reads():
            return person_of(self.relations, self._context.state, chart)

    def matched_mrns(self, chart: bytes) -> list[str]:
        """Return the MRNs of this hospital's other charts of the same person. This blocks."""
        return [mrn for other in self.person_of(chart).merged for mrn in self.store.mrns_of(other)]

    def have_different_national_ids(self, chart: bytes, other: bytes) -> bool:
        """Tell whether two unmerged charts of this hospital are two people's by their identifiers. This blocks."""
        if other in merged_group(self.relations, chart):
            return False
        first = self.store.names.by_did(chart)
        second = self.store.names.by_did(other)
        if first is None or second is None:
            return False
        return compare_traits(first.person, second.person).get("national identifier") is False

    def find_named_behind_placeholder(self, patient: PatientWithDemographics) -> PatientWithDemographics | None:
        """Return the named patient with whom a chart under a placeholder name is merged. This blocks."""
        if patient.did is None or self.store.real_traits(patient.person).given:
            return None
        for each in self.person_of(patient.did).merged:
            known = self.store.names.by_did(each)
            if known and self.store.real_traits(known.person).given:
                return known
        return None

    def merged_charts(self, chart: bytes) -> list[MergedChart]:
        """Return the charts that this hospital has merged with one. This blocks."""
        return list_merged_charts(self.store, self.person_of(chart))

    def identified_as(self, patient: PatientWithDemographics) -> PatientWithDemographics | None:
        """Return the patient whose name and MRN a merged chart shows in place of its own. This blocks."""
        for other, relation in self.merged_charts(patient.did) if patient.did else ():
            survivor = self.store.names.by_did(other) if relation == "replaced-by" else None
            if survivor and self.store.real_traits(survivor.person).given:
                return survivor
        return self.find_named_behind_placeholder(patient)

    def find_shown_did(self, chart: bytes) -> bytes | None:
        """Return the one chart with a key that this hospital has confirmed for an unclaimed chart. This blocks."""
        state = self._context.state
        links = self.relations.relations(chart).graded if is_unclaimed_patient(state, chart) else ()
        confirmed = (each.chart for each in links if each.grade == "match" and each.by not in ("", BY_MERGE))
        shown = [each for each in confirmed if not is_unclaimed_patient(state, each) and not self.store.mrns_of(each)]
        return shown[0] if len(shown) == 1 else None

    async def confirm_person(self, number: str, person: Demographics) -> None:
        """Take demographics that staff have confirmed as the baseline of an MRN."""
        mrn = self.store.own_mrn(number)
        # A predecessor's MRN has another system.
        if not mrn and await in_thread(self.store.state_of, number) is not None:
            mrn = number
        if mrn:
            await self.apply(mpi.IdentityConfirmedAtDesk(mrn, person, self.store.real_traits(person)))

    async def merge_at_desk(self, duplicate: str, survivor: str, by: str) -> None:
        """Merge two MRNs that a person has found to be one patient's. Two charts with keys stay apart."""
        other, entry = [await in_thread(self.store.load, each) for each in (duplicate, survivor)]
        await self.apply(mpi.MrnRelationReported(survivor, duplicate, "merge", is_confirmed=True))
        if entry.chart and other.chart and entry.chart != other.chart and not (entry.has_key and other.has_key):
            await self.link_charts(other.chart, entry.chart, "match", by)

    async def pass_on_mrn(self, mrn: str) -> bool:
        """Give a held MRN to the other person. Return False if the chart's patient still uses it."""

        def separate() -> mpi.MpiEntry | None:
            with self.store.names.transaction():
                entry = self.store.load(mrn)
                if not (entry.chart and (remaining := self.store.remaining_mrn(entry))):
                    return None
                self.store.pass_on_mrn(mrn, remaining)
                self._visits.separate(mrn, remaining, self.store.mrns_of(entry.chart))
                return entry

        before = await in_thread(separate)
        if not (before and before.chart):
            return False
        await self.treatments.review(before.chart)
        await self.rematch_chart(before.chart)
        await self.resync(before.chart)
        if reason := await self._open_visit_reason([mrn]):
            await self._open_visit(mpi.PatientAdmitted(mrn, reason))
        for each in (mrn, *await in_thread(self.store.mrns_of, before.chart)):
            await self.on_change(each)
        return True

    async def link_charts(self, chart: bytes, other: bytes, grade: LinkGrade, by: str = "") -> None:
        """Store how a chart is related to another one, tell its hospital, and adjust the treatments."""
        # ``ended``: a chart has lost its MRNs, or the desk has ended an outdated link. Unlike ``distinct``, it does not
        # say that they are two people. ``is_review`` gives the desk a task.
        link = ChartLink(chart=other, grade=grade, by=by, is_review=grade == "possible")
        is_local = bool(await in_thread(self.store.mrns_of, other))
        if is_local and grade in ("match", "possible"):
            before = (await in_thread(self.relations.relations, chart)).link_to(other)
            if before and (before.merge_height or before.grade == "match"):
                link = replace(link, merge_height=before.merge_height)
            elif not by:
                link = replace(link, merge_height=self._context.ledger.head.height)
        if is_local and grade == "distinct":
            await self._end_shared_restrictions(chart, other)
            await self._report_taken_back(chart, other)
        await self._store_link(chart, link)
        if is_local and grade != "ended":
            for source, target in ((chart, other), (other, chart)):
                await self._announce_merge(source, target, is_merged=grade == "match")
                await self.request_record_moves(target)
        elif grade in ("match", "distinct"):
            for merged in (await in_thread(self.person_of, chart)).merged:
                before = (await in_thread(self.relations.relations, merged)).link_to(other)
                if grade == "distinct" and before:
                    await self._store_link(merged, link)
                elif grade == "match" and merged != other and may_inherit_match(before):
                    await self._store_link(merged, replace(link, by=BY_MERGE))

    async def _report_taken_back(self, chart: bytes, other: bytes) -> None:
        """Before two merged charts part, tell the desk what the messages of one have changed in any of their group."""
        link = (await in_thread(self.relations.relations, chart)).link_to(other)
        if link is None or not (link.merge_height or link.grade == "match"):
            return
        for each in dict.fromkeys((chart, other, *await in_thread(merged_group, self.relations, chart))):
            own, theirs = [
                await in_thread(self.store.mrns_of, one) for one in (each, chart if each == other else other)
            ]
            if own and theirs and (records := await in_thread(self.find_taken_back, each, link.merge_height)):
                review = mpi.MrnReview("taken_back", theirs[0], tuple(records))
                await self.apply(mpi.MrnReviewChanged(own[0], review, is_open=True))

    async def _end_shared_restrictions(self, chart: bytes, other: bytes) -> None:
        one, two = [await in_thread(self.store.mrns_of, each) for each in (chart, other)]
        await self.restrictions.undo_merge(one, two)

    async def request_record_moves(self, chart: bytes) -> None:
        """Ask the desk to move the records of unclaimed duplicates into the chart that a patient's account covers."""
        context = self._context
        if is_unclaimed_patient(context.state, chart) and not activating_account(context.state, chart):
            return
        for duplicate in (await in_thread(self.person_of, chart, reads_only=True)).merged:
            link = (await in_thread(self.relations.relations, chart, reads_only=True)).link_to(duplicate)
            if not link or not link.is_own_match or link.is_review:
                continue
            is_writable = may_add_records(context.state, chart, context.member, context.now_ms())
            has_mrn = bool(await in_thread(self.store.mrns_of, chart, reads_only=True))
            if has_mrn and is_writable and is_unclaimed_patient(context.state, duplicate):
                await self.discovery.store_link(chart, replace(link, is_review=True))

    async def _store_link(self, chart: bytes, link: ChartLink) -> None:
        await self.discovery.store_link(chart, link)
        for each, must_ask in (await in_thread(self._charts_affected_by, chart, link)).items():
            if must_ask:
                await self.discovery.request(each, is_visit=False)
            await self.resync(each)
        await self.treatments.review(chart, link.chart)

    def _charts_affected_by(self, chart: bytes, link: ChartLink) -> dict[bytes, bool]:
        """Return this hospital's charts of two linked people, and whether each must be compared again. This blocks.

        A match changes nothing for the comparisons of a third chart that no other hospital knows.
        """
        ends = (chart, link.chart)

        def must_ask(each: bytes) -> bool:
            links = self.relations.relations(each).graded
            return each in ends or link.grade != "match" or bool(self.discovery.other_hospitals_of(links))

        with self.store.cached_reads():
            charts = (*ends, *(merged for end in ends for merged in self.person_of(end).merged))
            return {each: must_ask(each) for each in charts if self.store.system and self.relations.has_mrn(each)}

    async def review_old_merge(self, duplicate: str, survivor: str) -> None:
        """Give the desk a merge of two charts that release 0.7.0 only noted. The EHR may have undone it since."""
        chart = await self.chart_of(duplicate)
        other = await self.chart_of(survivor)
        if chart and other and chart != other and not (await in_thread(self.relations.relations, chart)).link_to(other):
            await self.link_charts(chart, other, "possible")

    async def _announce_merge(self, source: bytes, target: bytes, *, is_merged: bool) -> None:
        """Tell the hospitals that have a match of one chart that another one is the same person's, or no longer."""
        matches = (await in_thread(self.person_of, source)).same
        foreign = [each for each in matches if not await in_thread(self.store.mrns_of, each)]
        group = await in_thread(merged_group, self.relations, target)
        # While MRNs move, the chart that they have left still has its links, and looks like another hospital's.
        left = await in_thread(self._charts_left_by, group)
        for (chart, known), other in product(group.items(), foreign):
            link = known.link_to(other)
            if chart == other:
                continue
            if is_merged and other not in left and may_inherit_match(link):
                await self._store_link(chart, ChartLink(chart=other, grade="match", by=BY_MERGE))
            elif not is_merged and link and _rests_on_merge(link) and not has_direct_match(group.values(), other):
                # Only this grade ends the exclusions.
                await self._store_link(chart, ChartLink(chart=other, grade="distinct", by=BY_MERGE))

    def _charts_left_by(self, group: Mapping[bytes, StoredChartRelations]) -> set[bytes]:
        """Return the charts that had an MRN of merged charts, and do not match its present one. This blocks."""
        return {
            former
            for chart, known in group.items()
            for _, former in self._mrn_index.former_charts(chart)
            if not has_direct_match([known], former)
        }

    async def may_match_shown_code(self, chart: bytes, shown: bytes) -> bool:
        """Tell whether an unclaimed chart can be matched with the DID that its patient shows.

        This hospital's own patients claim it instead, unless a restore has lost their MRN.
        """
        state = self._context.state
        person = PEOPLE.get(self._context.state, shown)
        own, theirs = [await in_thread(self.store.mrns_of, each) for each in (chart, shown)]
        if person is None or theirs or not own:
            return False
        if shown in (await in_thread(self.person_of, chart)).same:
            return True
        is_foreign = not is_member_or_successor(self._context.member, person.member, state)
        return is_unclaimed_patient(state, chart) and (
            is_foreign or shown in await in_thread(self._registrar.lost_mrns.patients)
        )

    async def undo_merge(self, chart: bytes, mrns: Iterable[str], withdrawn: Sequence[str]) -> None:
        """End what a merge has shared between a chart and MRNs that have left it, and report ``withdrawn`` records."""
        own = await in_thread(self.store.mrns_of, chart)
        for mrn in mrns:
            other = await self.chart_of(mrn)
            if other and (await in_thread(self.relations.relations, chart)).grade_of(other) in ("match", "possible"):
                await self.link_charts(chart, other, "distinct")
            if withdrawn and own and self.store.own_mrn(mrn):
                await self.apply(
                    mpi.MrnReviewChanged(mrn, mpi.MrnReview("unmerge", own[0], (*withdrawn,)), is_open=True)
                )

    async def follow_move(self, numbers: Iterable[str], source: bytes, target: bytes) -> None:
        """Let visits and links follow the MRNs that staff have moved to another chart."""
        if not (mrns := [*filter(None, map(self.store.own_mrn, numbers))]):
            return
        for mrn in mrns:
            await in_thread(self.store.reset_state, mrn)
        await in_thread(lambda: self.store.settle_deaths([*mrns, *self.store.mrns_of(source)]))
        is_empty = not await in_thread(self.store.mrns_of, source)
        relations = await in_thread(self.relations.relations, source)
        if is_empty:
            # The visit and the other links start a discovery, so this comes first.
            await self._keep_apart(relations, target)
        if relations.grade_of(target) in ("match", "possible"):
            await self.treatments.copy_declaration(source, target)
        if reason := await self._open_visit_reason(mrns):
            await self._open_visit(mpi.PatientAdmitted(mrns[0], reason))
        for chart in (target, source):
            await self.treatments.review(chart)
        is_merge = relations.grade_of(target) == "match"
        if not is_empty:
            if relations.grade_of(target) not in ("match", "possible"):
                await self._end_shared_restrictions(source, target)
            return
        # The link between both comes last: while it is a match, the desk can repeat an interrupted merge.
        for link in sorted(relations.graded, key=lambda each: each.chart == target):
            await self._hand_over_link(link, target, is_merge=is_merge)
            is_emptied = is_merge and link.chart == target
            await self._store_link(source, ChartLink(chart=link.chart, grade="ended", is_emptied_duplicate=is_emptied))
        await self.discovery.request(source, is_visit=False)

    async def _keep_apart(self, emptied: StoredChartRelations, target: bytes) -> None:
        """Keep the chart that has another one's MRNs now apart from the people who are distinct from that one."""
        others = dict.fromkeys((*(each.chart for each in emptied.graded), *(did for did, _ in emptied.separated)))
        for link in filter(None, map(emptied.link_to, others)):
            if link.grade != "distinct" or link.chart == target:
                continue
            if not await in_thread(self._is_unrelated_patient, link.chart, target):
                continue
            # The other hospital has decided for the emptied chart. It learns only of links that have a ``by``.
            is_local = bool(await in_thread(self.store.mrns_of, link.chart))
            is_theirs = not link.by and not is_local
            await self._store_link(target, replace(link, by=_BY_OTHER_HOSPITAL) if is_theirs else link)

    async def _hand_over_link(self, link: ChartLink, target: bytes, *, is_merge: bool) -> None:
        """Give a match or a possible match of an emptied chart to the one that has its MRNs now."""
        known = await in_thread(self.relations.relations, target)
        if link.chart == target or link.grade not in ("match", "possible") or has_direct_match([known], link.chart):
            return
        if link.is_suspected_duplicate or (is_merge and link.grade == "match"):
            await self._store_link(target, link)
            await self.request_record_moves(target)
        else:
            await self.link_charts(target, link.chart, link.grade if link.by else "possible", link.by)

    def _is_unrelated_patient(self, other: bytes, chart: bytes) -> bool:
        """Tell whether ``other`` is in use, here or elsewhere, and nothing yet relates it to a chart. This blocks."""
        person = self.person_of(chart)
        related = {*person.same, *person.possible, *person.linked, *person.restricting.possible}
        is_related = other in related or self.relations.relations(chart).link_to(other) is not None
        is_foreign = not is_hospital_of_chart(self._context.state, self._context.member, other)
        return (is_foreign or bool(self.store.mrns_of(other))) and not is_related

    async def _open_visit_reason(self, mrns: Sequence[str]) -> Reason | None:
        """Return the kind of the visit that has begun under one of these MRNs, and still needs a treatment."""
        visits = [*(await in_thread(self._visits.of, mrns)).visits.values()]
        wanted = derive_treatment(Situation(visits=visits), self.treatments.limits, self._context.now_s())
        return wanted.reason if wanted else None

    async def _release_held_visits(self, chart: bytes, *, is_same_person: bool) -> None:
        """Let the visits that came during a hold count, or cancel them."""

        def release(visit: Visit) -> Visit:
            if is_same_person and visit.state != "cancelled":
                return replace(visit, is_held=False)
            return replace(visit, state="cancelled") if visit.is_held else visit

        mrns = await in_thread(self.treatments.situations.mrns_of_person, chart)
        await in_thread(self._visits.change_visits, mrns, self._context.wall_ms(), release)
        await self.treatments.review(chart)

    async def _open_visit(self, admission: mpi.PatientAdmitted) -> None:
        """Register the patient, unless the hospital or the patient has decided otherwise."""
        entry = await in_thread(self.store.load, admission.mrn)
        stated = [admission.mrn, *admission.aliases]
        person = admission.person if entry.person == mpi.NOBODY else entry.person
        mrns = [*stated, *(await in_thread(self.store.mrns_of, entry.chart) if entry.chart else ())]
        if await in_thread(self._registrar.protections.policy_for, mrns) != "open":
            return
        try:
            chart, _ = await self._registrar.register(stated, person, is_admitted=True)
        except PatientRegistrationError as error:
            if error.code in ("registration.off", OBJECTED):
                return
            raise
        await in_thread(self._registrar.record_readmission, chart, stated, person)
        chart = await self.writable_chart(chart, entry.mrn, person)
        if admission.is_arriving:
            await self.discovery.request(chart, is_visit=True)
        self.treatments.enqueue(chart)

    async def writable_chart(self, chart: bytes, mrn: str, person: Demographics) -> bytes:
        """Return the chart for this hospital's records. Another hospital's patient gets one that is matched to theirs.

        A patient who has let this hospital add records, and has withdrawn that, gets none.
        """
        state = self._context.state
        member = self._context.member
        registrar = self._registrar
        if may_add_records(state, chart, member, self._context.now_ms()) or registrar.why_unavailable():
            return chart
        has_withdrawn = any(is_member_or_successor(member, each, state) for each in CUSTODIANS.get(state, chart))
        objection = await in_thread(registrar.objections.find, [mrn])
        if has_withdrawn or objection or await registrar.is_closed(chart):
            return chart
        own = await registrar.register_second_chart(mrn, person)
        mrns = await in_thread(self._mrn_index.mrns_of, chart)
        await self.discovery.store_link(own, ChartLink(chart=chart, grade="match", by="the registration desk"))
        await in_thread(self.store.names.learn, chart, mrns, person)
        cause = ChangeAttribution(self._context.wall_ms(), "admission", "this hospital writes a chart of its own")
        await self._mrn_index.link(own, mrns, cause)
        await registrar.register([mrn], person, is_admitted=True)
        return own

    async def _attach_mrn(self, effect: mpi.AttachMrn) -> None:
        chart, mrn, known, role = effect
        await self._mrn_index.link(chart, [mrn])
        await self._mrn_index.learn(chart, [mrn, known, mrn_without_hospital_system(known)], IdentityTraits())
        if role == "renumbered":
            await in_thread(self._mrn_index.record_renumbering, known, mrn)
        elif role == "duplicate":
            await in_thread(self._mrn_index.record_merge, mrn, known)
        elif role == "survivor":
            await in_thread(self._mrn_index.record_merge, known, mrn)

    async def _link_merged(self, effect: mpi.LinkCharts) -> None:
        """Link the charts of a merge. A merge that contradicts the desk opens a review."""
        chart = effect.duplicate
        other = effect.survivor
        before = (await in_thread(self.relations.relations, chart)).link_to(other)
        if before and before.by and before.grade == "match":
            return
        await self.link_charts(chart, other, "possible" if before and before.by else effect.grade)
        for each in (chart, other):
            await self.rematch_chart(each)

    async def _separate_mrns(self, effect: mpi.UnmergeMrns) -> None:
        """Unlink two people. A chart with the MRNs of both keeps the one who fits it, or else the older MRN."""
        one, other, misfits = effect
        await self.restrictions.undo_merge([one], [other])
        to_check = await self._withhold_since_merge(one, other)
        for chart in filter(None, dict.fromkeys([await self.chart_of(one), await self.chart_of(other)])):
            own = await in_thread(self.store.mrns_of, chart)
            staying = min((each for each in own if each in (one, other)), key=misfits.__contains__, default=one)
            leaving = other if staying == one else one
            for each in (chart, *await in_thread(self._charts_staying_with, chart, await self.chart_of(leaving))):
                has_task = await self.separate_records(each, [leaving])
                if chart in to_check and each == chart and not has_task:
                    await self.apply(mpi.MrnReviewChanged(staying, mpi.MrnReview("unmerge", leaving), is_open=True))
                await self.undo_merge(each, [leaving], ())
                await self.resync(each)
            await self.treatments.review(chart)

    async def _withhold_since_merge(self, one: str, other: str) -> list[bytes]:
        """Withhold what two merged charts have got meanwhile, because it may be either person's.

        Return the charts that the desk must check although it has no records of theirs to assign.
        """
        first = await self.chart_of(one)
        second = await self.chart_of(other)
        if first is None or second is None:
            return []
        link = (await in_thread(self.relations.relations, first)).link_to(second)
        if link is None:
            return []
        height = link.merge_height
        if all(newest_record_height(self._context.state, each) <= height for each in (first, second)):
            return []
        # There is no height if only the desk has merged them, or release 0.8.0 has.
        pairs = ((first, second), (second, first))
        rest = [chart for chart, merged in pairs if not (height and await self.withhold_since(chart, merged, height))]
        return rest if link.grade == "match" and not link.by else []

    def _charts_staying_with(self, chart: bytes, leaving: bytes | None) -> list[bytes]:
        """Return this hospital's matches of a chart, except those that matched the ``leaving`` one first. Blocking."""

        def first_match_of(other: bytes) -> bytes | None:
            return next((each for each in self.relations.relations(other).matched if each in (chart, leaving)), None)

        matched = self.relations.relations(chart).matched
        return [
            each for each in matched if each != leaving and self.store.mrns_of(each) and first_match_of(each) == chart
        ]
