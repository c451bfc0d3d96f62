"""Answers "which charts are this person's?" from the links that one hospital has stored (docs/rules/identity.md).

The answer grants nothing. The ledger permits by chart, so an operation covers the charts that it may, and reports the
others as gaps.

A link's ``grade`` is ``match``, ``possible``, ``distinct`` (two people) or ``ended``. Two charts are *merged* if both
have an MRN here, and this hospital's EHR or desk has matched them. A chart *inherits* the links of those merged with
it. An account has *activated* an unclaimed chart if its patient has added that chart to it by letter.

The hospital's patient is the *group* of charts that it has merged. A restriction stays on the chart or
the MRN where it was made, and each decision reads the whole group. Permissions stay with their chart.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from caretrace.protocol.declaring import StateReader
from node.formats.fhir.mrn import is_resource_id
from node.hospital.people.linked_charts import ChartLink, ChartRelationStore, StoredChartRelations
from node.hospital.people.mrn_index import MrnIndex
from node.ledger.contracts.entries import PEOPLE, are_same_member
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.activations import activating_account, is_activated_by

BY_MERGE = "a merge in the EHR"
"""Marks a link that only records what another hospital was told about a merged chart."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelatedCharts:
    """The other charts whose exclusions apply to a chart: ``linked`` by the person, or ``possible``.

    ``unanswered`` are the hospitals that may know of more. ``moved`` is as in ``StoredChartRelations``.
    ``still_asking`` are the hospitals of its matches that wait for such an answer. That concerns only their own staff.
    ``has_lost_charts``: a restore has lost the MRN of a chart with exclusions, which may be this person's.
    ``merged`` are those of ``linked`` and ``possible`` that this hospital has merged with the chart.
    """

    linked: tuple[bytes, ...] = ()
    possible: tuple[bytes, ...] = ()
    unanswered: frozenset[str] = frozenset()
    moved: tuple[tuple[bytes, bytes], ...] = ()
    still_asking: frozenset[str] = frozenset()
    has_lost_charts: bool = False
    merged: tuple[bytes, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the chart stands alone, and nobody may yet find another."""
        return self == _NO_CHARTS

    def is_still_asking(self, state: StateReader, member: str) -> bool:
        """Tell whether a reader's hospital may yet find a chart with a private topic."""
        return any(are_same_member(member, hospital, state) for hospital in self.still_asking)


_NO_CHARTS = RelatedCharts()


@dataclass(frozen=True, slots=True, kw_only=True)
class Person:
    """The other charts of the person who has ``chart``.

    Attributes:
        same: those that hospitals have matched or merged with it. Clinicians' reads and treatments cover them.
        merged: those of ``same`` that have an MRN at this hospital.
        verified: those of ``same`` that rest on more than another hospital's word.
        linked: those that the person has linked with it, by signing with both keys.
        emptied_with: duplicates whose records have moved to it, or the chart to which its own have moved.
        possible: those about which a desk has yet to decide.
        auditable: the unclaimed ones whose trails and access logs the owner of ``chart`` may see. They include
            duplicates whose records have moved.
        restricting: those whose exclusions apply to ``chart``.
    """

    chart: bytes
    same: tuple[bytes, ...] = ()
    merged: tuple[bytes, ...] = ()
    verified: tuple[bytes, ...] = ()
    linked: tuple[bytes, ...] = ()
    possible: tuple[bytes, ...] = ()
    emptied_with: tuple[bytes, ...] = ()
    auditable: tuple[bytes, ...] = ()
    restricting: RelatedCharts = field(default_factory=RelatedCharts)

    @property
    def charts(self) -> tuple[bytes, ...]:
        """``chart``, and then ``same``."""
        return (self.chart, *self.same)


def person_of(store: ChartRelationStore, state: StateReader, chart: bytes) -> Person:
    """Return the person who has a chart. This blocks on the disk.

    Charts that this hospital has merged share their links. Nothing else is transitive: otherwise one wrong match at
    another hospital would join two patients of this one.
    """
    with store.cached_reads():
        return _read_person(store, state, chart)


def _read_person(store: ChartRelationStore, state: StateReader, chart: bytes) -> Person:
    own = store.relations(chart)
    links = [*_links_of(store, chart, own)]
    same = _matches_among(links)
    possible = dict.fromkeys(each.chart for each in links if each.grade == "possible" and each.chart not in same)
    linked = tuple(store.linked(state, chart)[0][1:]) if own.links else ()
    verified = dict.fromkeys(each.chart for each in links if _is_verified(each))
    activated = [each for each in same if is_activated_by(state, each, chart)]
    duplicates = (duplicate for each in activated for duplicate in _with_duplicates(store, each))
    auditable = verified | dict.fromkeys(each for each in duplicates if own.grade_of(each) != "distinct")
    merged = tuple(filter(store.has_mrn, same))
    related = _restricting_charts(store, state, chart, linked)
    return Person(
        chart=chart,
        same=same,
        merged=merged,
        verified=tuple(each for each in same if each in verified),
        linked=linked,
        possible=tuple(possible),
        emptied_with=tuple(each.chart for each in links if each.is_emptied_duplicate),
        auditable=tuple(each for each in auditable if is_unclaimed_patient(state, each)),
        restricting=replace(related, merged=tuple(each for each in merged if each in (*linked, *related.possible))),
    )


def same_charts(store: ChartRelationStore, chart: bytes) -> tuple[bytes, ...]:
    """Return only the ``same`` of a chart's ``Person``, which costs far less. This blocks."""
    with store.cached_reads():
        return _matches_among(_links_of(store, chart, store.relations(chart)))


def _matches_among(links: Iterable[ChartLink]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys(each.chart for each in links if each.grade == "match"))


def merged_group(store: ChartRelationStore, chart: bytes) -> dict[bytes, StoredChartRelations]:
    """Return a chart and those that this hospital has merged with it, directly or not. This blocks."""
    own = store.relations(chart)
    group = {chart: own}
    distinct = own.distinct_charts
    pending = [chart] if own.graded and store.has_mrn(chart) else []
    for member in pending:
        for link in group[member].graded:
            is_new = link.chart not in group and link.chart not in distinct
            if is_new and link.is_own_match and store.has_mrn(link.chart):
                group[link.chart] = store.relations(link.chart)
                pending.append(link.chart)
    return group


def group_mrns(store: ChartRelationStore, mrn_index: MrnIndex, mrns: Iterable[str]) -> list[str]:
    """Return some MRNs, and then the others of their charts and of the charts merged with those. This blocks."""
    found = dict.fromkeys(mrns)
    with store.cached_reads():
        # Two systems may use one resource id for different patients.
        charts = dict.fromkeys(mrn_index.owner(each) for each in found if not is_resource_id(each))
        members = _merged_with_any(store, filter(None, charts))
        return [*found | dict.fromkeys(mrn for member in members for mrn in mrn_index.mrns_of(member))]


def _merged_with_any(store: ChartRelationStore, charts: Iterable[bytes]) -> list[bytes]:
    """Walk each group once. Only one that leaves out a ``distinct`` chart may be larger from another member."""
    members = dict[bytes, StoredChartRelations]()
    complete = set[bytes]()
    for chart in charts:
        if chart not in complete:
            group = merged_group(store, chart)
            members |= group
            if not group[chart].distinct_charts:
                complete.update(group)
    return [*members]


def named_beside(store: ChartRelationStore, chart: bytes, matches: Iterable[bytes]) -> list[bytes]:
    """Return the further charts that the hospitals of a chart's matches read with it. This blocks."""
    return [named for match in matches for named in store.relations(match).named_matches if named not in (chart, match)]


def _with_duplicates(store: ChartRelationStore, chart: bytes) -> Iterator[bytes]:
    """Yield a chart, and those that this hospital has merged with it or emptied into it."""
    for member, relations in merged_group(store, chart).items():
        yield member
        emptied = (each.chart for each in relations.graded if each.is_emptied_duplicate)
        # One that has an MRN again is somebody's chart again.
        yield from (each for each in emptied if not store.has_mrn(each))


def has_direct_match(group: Iterable[StoredChartRelations], other: bytes) -> bool:
    """Tell whether one of some merged charts matches another chart by itself."""
    links = (each.link_to(other) for each in group)
    return any(link and link.grade == "match" and link.by != BY_MERGE for link in links)


def may_inherit_match(link: ChartLink | None) -> bool:
    """Tell whether a merge may turn a link into a match. It overrides no decision of a desk."""
    return link is None or link.grade in ("possible", "ended") or (link.grade, link.by) == ("distinct", BY_MERGE)


def _links_of(store: ChartRelationStore, chart: bytes, own: StoredChartRelations) -> Iterator[ChartLink]:
    """Yield a chart's links, and then those that it inherits. A link of its own overrides an inherited one."""
    yield from own.graded
    if not own.matched:
        return
    overriding = {chart, *(other for other, link in own.links_by_chart.items() if not link.is_suspected_duplicate)}
    for member, relations in merged_group(store, chart).items():
        if member != chart:
            yield from (each for each in relations.graded if each.chart not in overriding and each.by != BY_MERGE)


def _is_verified(link: ChartLink) -> bool:
    """Another hospital's desk may have scanned a stranger's code. Its word counts once the traits are compared."""
    return link.is_emptied_duplicate or link.is_own_match or (link.grade == "match" and bool(link.traits))


def restricting_group(store: ChartRelationStore, state: StateReader, chart: bytes) -> dict[bytes, StoredChartRelations]:
    """Return the charts of this hospital whose neighbours restrict a chart. This blocks.

    No hospital can put a chart that began with a key under somebody else's exclusions, so such a chart stands alone.
    """
    return merged_group(store, chart) if was_registered_without_key(state, chart) else {chart: store.relations(chart)}


def _neighbours_of(store: ChartRelationStore, relations: StoredChartRelations, chart: bytes) -> list[bytes]:
    """Return the charts that a chart without a key is or may be matched with, except ``distinct`` ones. This blocks."""
    named = (each for each in named_beside(store, chart, relations.matched) if relations.grade_of(each) != "distinct")
    return [*relations.possible_charts, *relations.matched, *named]


def _restricting_charts(
    store: ChartRelationStore, state: StateReader, chart: bytes, linked: tuple[bytes, ...]
) -> RelatedCharts:
    """Read the whole group, so that merged charts refuse alike, however each neighbour became known."""
    own = store.relations(chart)
    is_keyless = was_registered_without_key(state, chart)
    candidates = set[bytes]()
    matches = set[bytes]()
    unanswered = frozenset[str]()
    for member, relations in restricting_group(store, state, chart).items():
        candidates.update(_neighbours_of(store, relations, member) if is_keyless else relations.possible_charts)
        matches.update(relations.matched if is_keyless else ())
        # A restore can lose the match, while the copies of her consents stay on the ledger.
        if account := activating_account(state, member):
            candidates.add(account)
        unanswered |= relations.unanswered
        if relations.to_ask and is_unclaimed_patient(state, member):
            unanswered |= relations.to_ask - relations.discovered_at
    # A match that names itself says that its hospital is still asking others for her charts.
    waiting = (PEOPLE.get(state, match) for match in matches if match in store.relations(match).named_matches)
    still_asking = frozenset(patient.member for patient in waiting if patient)
    possible = {each for candidate in candidates for each in store.linked(state, candidate)[0]}
    return RelatedCharts(
        linked=linked,
        possible=tuple(sorted(possible - {chart, *linked})),
        unanswered=unanswered,
        moved=own.moved,
        still_asking=still_asking,
    )
