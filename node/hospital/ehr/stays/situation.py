"""Loads what decides about a chart's treatment, and stores what was declared by hand. All calls block on the disk."""

from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from caretrace.protocol.treatment import Reason
from node.hospital.ehr.stays.history import VisitHistoryStore
from node.hospital.ehr.stays.rules import CarePeriod, Situation
from node.hospital.ehr.stays.visits import Visit
from node.hospital.member.context import MemberContext
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.person import Person, person_of, same_charts
from node.hospital.people.protections import PROTECTED
from node.hospital.people.unclaimed import OBJECTED
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, BY_PATIENT, NO_NAMES, Erase, Import, Merger
from node.hospital.vault.tables import Table
from node.ledger.views.treatment import is_member_excluded

Terms = tuple[int, Reason] | None
"""The end and the reason of a treatment on the ledger; None for no treatment."""


class ChartTreatment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What this hospital keeps about a chart that has a treatment, or may get one.

    Attributes:
        declared: the treatment that was declared by hand, or adopted.
        ended_ms: as in ``Situation``.
        expected: what the ledger had at ``expected_ms``, and what a transaction under way may make of it.
            Anything else is a change that this store does not know.
        matches: the person's other charts, which must be reviewed when they lose the match.
    """

    declared: CarePeriod | None = None
    ended_ms: int = 0
    expected: tuple[Terms, ...] = (None,)
    expected_ms: int = 0
    matches: tuple[bytes, ...] = ()

    @property
    def concerns_matches(self) -> bool:
        """Whether it is a part of the situations of the person's other charts."""
        return bool(self.declared or self.ended_ms)


def _import_charts(merger: Merger) -> None:
    """The predecessor's treatments keep its name on the ledger, and are adopted from there."""
    own = CHART_TREATMENTS.open(merger.own)
    for chart, row in CHART_TREATMENTS.open(merger.old).items():
        if own.get(chart) is None:
            own.put(chart, ChartTreatment(ended_ms=row.ended_ms, matches=row.matches))


CHART_TREATMENTS = Table(
    "treatments",
    BY_PATIENT,
    ChartTreatment,
    content="the declaration by hand, and the state of the ledger, for a chart with a current or planned treatment",
    on_damage="rebuild",
    at_merger=Import(_import_charts),
    at_forget=NO_NAMES,
    after_restore="backup",
)


def _import_plans(merger: Merger) -> None:
    for mrn in map(merger.renamed, PLANNED_MRNS.open(merger.old).values()):
        PLANNED_MRNS.open(merger.own).put(mrn, mrn)


PLANNED_MRNS = Table(
    "plans",
    BY_MRN,
    str,
    content="the MRN of a patient whose pre-admission has not opened yet",
    on_damage="rebuild",
    at_merger=Import(_import_plans),
    at_forget=Erase(),
    after_restore="backup",
)


class _Shared(NamedTuple):
    """What some charts of one person have together. ``rows`` are only those with a declaration or an end."""

    visits: tuple[Visit, ...]
    rows: dict[bytes, ChartTreatment]
    has_restriction: bool


class SituationReader:
    """Reads the visits, declarations and restrictions of one hospital.

    Within ``cached_reads``, it reads once what the situations of merged charts have in common.
    """

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeyStore,
        index: MpiStore,
        histories: VisitHistoryStore,
        holds: ChartHolds,
    ) -> None:
        self._context = context
        self._relations = ChartRelationStore(data_keys)
        self._holds = holds
        self.has_mrn = self._relations.has_mrn
        self._once = data_keys.store.look_up_once
        self.index = index
        self.histories = histories
        self.rows = CHART_TREATMENTS.open(data_keys)
        self.plans = PLANNED_MRNS.open(data_keys)

    def person_of(self, chart: bytes) -> Person:
        """Return the other charts of the person who has this one."""
        return person_of(self._relations, self._context.state, chart)

    def same_charts(self, chart: bytes) -> tuple[bytes, ...]:
        """Return the ``same`` of a chart's person."""
        return self._once(self._read_same, chart)

    def _read_same(self, chart: bytes) -> tuple[bytes, ...]:
        return same_charts(self._relations, chart)

    def mrns_of_person(self, chart: bytes) -> list[str]:
        """Return the MRNs of a chart, and of those that are merged with it."""
        return [mrn for each in (chart, *self.person_of(chart).merged) for mrn in self.index.mrns_of(each)]

    def situation_of(self, chart: bytes, row: ChartTreatment) -> Situation:
        """Return what decides about a chart with this row."""
        with self._relations.cached_reads():
            return self._read_situation(chart, row)

    def _read_situation(self, chart: bytes, row: ChartTreatment) -> Situation:
        context = self._context
        # ``sources`` are this hospital's other charts of the person. Their visits, declarations and restrictions count
        # for this chart too. That is how a treatment extends to a match at another hospital.
        near = self._once(self._read_own_charts_near, frozenset((chart, *self.same_charts(chart))))
        sources = [each for each, same in near.items() if chart in same]
        # Each chart's code reads its whole group. So look first whether any of their MRNs has a restriction.
        has_restriction = self._shared_by(chart, sources).has_restriction
        refusal_code = next(filter(None, map(self.refusal_code, (chart, *sources))), "") if has_restriction else ""
        # A frozen chart may be another person's. It keeps its own treatment, so that its readers learn of the freeze.
        if not self.index.mrns_of(chart) and any(map(self._holds.is_frozen, sources)):
            sources = []
            if row.declared and row.declared.is_adopted:
                row = replace(row, declared=None)
        # A chart from which the patient has excluded this whole hospital inherits no treatment.
        if sources and is_member_excluded(context.state, chart, context.member, [context.now_s()]):
            sources = []
        shared = self._shared_by(chart, sources)
        rows = [row, *(other for each, other in shared.rows.items() if each != chart)]
        return Situation(
            visits=shared.visits,
            declared=tuple(each.declared for each in rows if each.declared),
            ended_ms=max(each.ended_ms for each in rows),
            refusal_code=refusal_code,
        )

    def _read_own_charts_near(self, charts: frozenset[bytes]) -> dict[bytes, tuple[bytes, ...]]:
        """Return this hospital's charts among some, and among the matches of those, each with its own matches."""
        near = charts.union(*map(self.same_charts, filter(self.has_mrn, charts)))
        return {each: self.same_charts(each) for each in sorted(near) if self.has_mrn(each)}

    def _shared_by(self, chart: bytes, sources: list[bytes]) -> _Shared:
        return self._once(self._read_shared, tuple(sorted((chart, *sources))))

    def _read_shared(self, charts: tuple[bytes, ...]) -> _Shared:
        registrar = self.index.registrar
        own = [mrn for each in charts for mrn in self.index.mrns_of(each)]
        mrns = registrar.protections.group_mrns(mrn for each in charts for mrn in self.index.mrn_index.mrns_of(each))
        return _Shared(
            tuple(self.histories.of(own).visits.values()) if own else (),
            {each: row for each in charts if (row := self.rows.get(each)) and row.concerns_matches},
            registrar.protections.policy_under(mrns) != "open" or bool(registrar.objections.find_under(mrns)),
        )

    def is_restricted(self, chart: bytes) -> bool:
        """Tell whether a person is protected here, has opted out, or has a frozen chart here."""
        own = (chart, *self.person_of(chart).merged)
        return any(map(self.refusal_code, own)) or any(map(self._holds.is_frozen, own[1:]))

    def own_refusal_code(self, chart: bytes) -> str:
        """Like ``refusal_code``, but only by a chart's own MRNs. So the desk learns where a restriction is."""
        registrar = self.index.registrar
        identifiers = self.index.mrn_index.mrns_of(chart)
        if registrar.protections.policy_under(identifiers) != "open":
            return PROTECTED
        has_objection = registrar.objections.find_under(identifiers)
        return (
            OBJECTED
            if has_objection and registrar.objections.for_chart(self._context.state, chart, identifiers)
            else ""
        )

    def refusal_code(self, chart: bytes) -> str:
        """Return whether a chart's patient is ``PROTECTED`` or has ``OBJECTED``; empty if neither."""
        registrar = self.index.registrar
        identifiers = self.index.mrn_index.mrns_of(chart)
        if registrar.protections.policy_for(identifiers) != "open":
            return PROTECTED
        return OBJECTED if registrar.objections.for_chart(self._context.state, chart, identifiers) else ""
