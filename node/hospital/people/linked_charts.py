"""Stores which other charts are, or may be, the same person's, so that their exclusions apply here.

``possible_matches`` finds charts that may be the same person's, and ``links`` those that are.
The master patient index adds graded links, across which clinicians read (docs/dev/decisions/people.md).

A chart has three kinds of relations, all in its ``StoredChartRelations``:

* ``links`` are signed by the patient with both keys.
* ``namesakes`` are the charts that may be hers. They only *restrict*: their exclusions apply to this chart too, until
  somebody finds that the two are ``distinct``.
* ``graded`` are the index's links: ``match``, ``possible``, ``distinct`` or ``ended`` (``identity_rules``).

``person`` derives from them which charts are one person's. The row is in ``RELATIONS``, or in ``_UNRELATED`` if it only
says which hospitals were asked. A new field must also be handled in ``copy_predecessor_relations``, or a merger of
hospitals drops it.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from threading import RLock
from typing import Annotated

import msgspec

from caretrace.protocol.codec import Bytes32, Value
from caretrace.protocol.declaring import StateReader
from node.hospital.people.identity_rules import LinkGrade, Trait
from node.hospital.people.mrn_index import ChangeAttribution, MrnIndex
from node.hospital.people.name_requests import PatientQuery
from node.hospital.vault.change_feed import ChangeFeed
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.rows import lookup_tag_range
from node.hospital.vault.table_rules import BY_PATIENT, NO_NAMES, Drop, Import, Keep, Rebuild, Stage, With
from node.hospital.vault.tables import MARK, Table
from node.ledger.contracts.entries import PEOPLE
from node.ledger.contracts.people import LINKS, was_registered_without_key
from node.ledger.views.rendering import walk_consents

KeyLinks = dict[bytes, tuple[bytes, ...]]
"""For each chart, those that its patient has linked with it."""


class ChartLink(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How the master patient index relates a chart to another ``chart``.

    Attributes:
        by: who has decided it at this hospital; empty if a rule or the other hospital has.
        is_confirmed_there: the other hospital's desk has identified the person.
        is_review: this hospital's desk must decide it. For a match: whether to move the other chart's records.
        traits: for each trait that both have, whether it agrees.
        is_suspected_duplicate: both charts are this hospital's, and only their demographics suggest the link.
        is_emptied_duplicate: it was a match, until the MRNs and records of one chart moved to the other.
        merge_height: the ledger's height when this hospital's EHR merged both; 0 if unknown.
        is_for_emergency: only the other hospital's emergency could find this one's patient, so it ends with that.
    """

    chart: bytes
    grade: LinkGrade
    by: str = ""
    is_confirmed_there: bool = False
    is_review: bool = False
    traits: tuple[tuple[Trait, bool], ...] = ()
    is_suspected_duplicate: bool = False
    is_emptied_duplicate: bool = False
    merge_height: int = 0
    is_for_emergency: bool = False

    @property
    def is_confirmed(self) -> bool:
        """Whether a desk has decided it."""
        return bool(self.by) or self.is_confirmed_there

    @property
    def is_own_match(self) -> bool:
        """Whether it is a match by this hospital's EHR or desk, and not by another hospital's word or traits."""
        return self.grade == "match" and not (self.is_confirmed_there or self.traits)


class SignedChartLink(Value, frozen=True):
    """A patient's link with its decrypted content: the other DID, its key, and that key's signature."""

    patient: Bytes32
    link: Bytes32
    said: Annotated[bytes, msgspec.Meta(min_length=128, max_length=128)]

    @property
    def charts(self) -> tuple[bytes, bytes]:
        """Both DIDs."""
        return self.patient, self.said[:32]

    def is_active(self, state: StateReader) -> bool:
        """Tell whether the patient has not ended it."""
        return any(each.link == self.link for each in LINKS.get(state, self.patient))


class PendingEmergencyMatchSearch(msgspec.Struct, frozen=True):
    """An emergency's search that has found an unclaimed chart, and the hospitals that must still compare it."""

    query: PatientQuery
    practitioner: bytes
    members: frozenset[str]


class StoredChartRelations(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a hospital knows about the other charts of a chart's patient.

    Attributes:
        namesakes: possible matches: charts that matched the same search, or whose MRN has moved to this one.
        separated: those of them that are another person's, with who has said so.
        moved: records that came from one of them, each with its id there.
        compared_by: the hospitals that have answered for a search.
        told_of: the hospitals whose unclaimed chart this patient's list names already.
        former: the charts whose MRN has moved to this one, each with a hospital that has it as a possible match.
        announced: those of them whose hospital has learned of the move.
        graded: the links of the master patient index, oldest first. Each is stored under both of its charts.
        to_ask, discovered_at: the hospitals that must compare the chart, and those that have done so once.
        too_old: in old rows, those of them whose release could not compare it. They count as never asked.
        revision: counts the requests for that, so that an outdated response settles none.
        discovered_ms: when the partners that know no chart were last asked.
        extended_to: only release 0.8.0 used it, for its treatments on matched charts.
        follows_restore: it was registered while ``lost_mrns`` listed patients.
        unassigned: records that came during a wrong merge, each after the chart whose patient it may be about.
            Those of a moved visit are after the chart itself.
        lost_links: the ``namesakes`` that came back from tombstones, until their hospitals have stated the grade.
        named_matches: the matches that its own hospital has named. They restrict each other. The chart itself stands
            for those that its hospital may yet find.
    """

    links: tuple[SignedChartLink, ...] = ()
    namesakes: tuple[bytes, ...] = ()
    separated: tuple[tuple[bytes, ChangeAttribution], ...] = ()
    moved: tuple[tuple[bytes, bytes], ...] = ()
    search: PendingEmergencyMatchSearch | None = None
    compared_by: frozenset[str] = frozenset()
    told_of: frozenset[str] = frozenset()
    former: frozenset[tuple[bytes, str]] = frozenset()
    announced: frozenset[tuple[bytes, str]] = frozenset()
    graded: tuple[ChartLink, ...] = ()
    to_ask: frozenset[str] = frozenset()
    discovered_at: frozenset[str] = frozenset()
    too_old: frozenset[str] = frozenset()
    revision: int = 0
    extended_to: frozenset[bytes] = frozenset()
    follows_restore: bool = False
    discovered_ms: int = 0
    unassigned: tuple[tuple[bytes, bytes], ...] = ()
    lost_links: frozenset[bytes] = frozenset()
    named_matches: tuple[bytes, ...] = ()

    @property
    def matched(self) -> list[bytes]:
        """The charts that the index takes for the same person's."""
        return [each.chart for each in self.graded if each.grade == "match"]

    @property
    def is_unsettled(self) -> bool:
        """Whether it waits for another hospital, or for the desk."""
        return bool(self.to_ask or self.lost_links or self.unassigned) or any(each.is_review for each in self.graded)

    @property
    def awaits_peers(self) -> bool:
        """Whether a hospital must still compare an emergency's search, or learn of a moved MRN."""
        return bool(self.search or self.former - self.announced)

    def link_to(self, chart: bytes) -> ChartLink | None:
        """Return the index's link to a chart. One that staff have ``separated`` is distinct."""
        return next((each for each in self._all_links() if each.chart == chart), None)

    @property
    def links_by_chart(self) -> dict[bytes, ChartLink]:
        """The ``link_to`` of each chart that has one."""
        return {each.chart: each for each in reversed([*self._all_links()])}

    @property
    def distinct_charts(self) -> set[bytes]:
        """The charts that are other people's."""
        return {chart for chart, link in self.links_by_chart.items() if link.grade == "distinct"}

    def _all_links(self) -> Iterator[ChartLink]:
        yield from self.graded
        for did, cause in self.separated:
            yield ChartLink(chart=did, grade="distinct", by=cause.by or "operator")

    def grade_of(self, chart: bytes) -> LinkGrade | None:
        """Return the grade of the index's link to a chart."""
        return link.grade if (link := self.link_to(chart)) else None

    def conflicts_with(self, charts: Iterable[bytes]) -> bool:
        """Tell whether a comparison has shown that one of some charts has another national identifier."""
        links = filter(None, map(self.link_to, charts))
        return any(("national identifier", False) in link.traits for link in links)

    def with_link(self, link: ChartLink, *, restricts: bool) -> StoredChartRelations:
        """Return them with a new or changed link. If it ``restricts``, the other chart's exclusions apply."""
        if any((each.chart, each.grade) == (link.chart, link.grade) for each in self.graded):
            graded = tuple(link if each.chart == link.chart else each for each in self.graded)
        else:
            graded = (*(each for each in self.graded if each.chart != link.chart), link)
        if not restricts:
            return msgspec.structs.replace(self, graded=graded)
        possible_matches = tuple(dict.fromkeys((*self.namesakes, link.chart)))
        separated = tuple(each for each in self.separated if each[0] != link.chart)
        return msgspec.structs.replace(self, graded=graded, namesakes=possible_matches, separated=separated)

    @property
    def possible_charts(self) -> list[bytes]:
        """The charts that may be the same person's."""
        distinct = self.distinct_charts
        return [did for did in self.namesakes if did not in distinct]

    @property
    def unanswered(self) -> frozenset[str]:
        """The hospitals that have never said whether they have a matching chart."""
        return self.search.members - self.compared_by if self.search else frozenset()


_JOINED_SETS = ("told_of", "former", "to_ask", "discovered_at", "extended_to", "lost_links")
_NONE = StoredChartRelations()
_CHANGING = RLock()
_INDEXES = "chart relation indexes"
SWEEP_ROWS = 250


def _decoded(rows: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, StoredChartRelations]]:
    return ((did, RELATIONS.decode(row)) for did, row in rows)


def _has_peer_work(relations: StoredChartRelations) -> bool:
    return bool(relations.links) or relations.awaits_peers


class ChartRelationStore:
    """The relations between charts that one hospital knows. All methods block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Store them with the data keys, so that every backup has them."""
        self._rows = RELATIONS.open(data_keys)
        self._unsettled = _UNSETTLED.open(data_keys)
        # Most admitted patients have no other chart. Their rows are kept apart, so that ``all`` stays short.
        self._unrelated = _UNRELATED.open(data_keys)
        # Two indexes. They lag behind, so each query also reads the rows that are not indexed yet.
        self._matched_by = _MATCHED_BY.open(data_keys)
        self._peer_work = _PEER_WORK.open(data_keys)
        self._unindexed = ChangeFeed(self._rows.rows, _INDEXES)
        self._mrn_index = MrnIndex(data_keys)
        self._store = data_keys.store
        self.cached_reads = data_keys.store.cached_reads

    def has_mrn(self, chart: bytes) -> bool:
        """Tell whether this hospital knows a chart by an MRN."""
        return self._store.look_up_once(self._read_has_mrn, chart)

    def _read_has_mrn(self, chart: bytes) -> bool:
        return bool(self._mrn_index.mrns_of(chart))

    def relations(self, patient: bytes) -> StoredChartRelations:
        """Return what is stored about one chart."""
        return self._store.look_up_once(self._read_relations, patient)

    def _read_relations(self, patient: bytes) -> StoredChartRelations:
        known = self._rows.get(patient) or self._unrelated.get(patient) or _NONE
        if known.too_old:
            asked = known.discovered_at - known.too_old
            return msgspec.structs.replace(known, discovered_at=asked, too_old=frozenset())
        return known

    def all(self) -> Iterator[tuple[bytes, StoredChartRelations]]:
        """Yield every chart about which more is stored than which hospitals were asked for it."""
        return self._rows.items()

    def with_peer_work(self) -> Iterator[tuple[bytes, StoredChartRelations]]:
        """Yield the charts that have signed links, or await other hospitals."""

        def indexed() -> list[bytes]:
            rows = self._rows.rows.store.rows(*lookup_tag_range(_PEER_WORK.name), strict=True)
            return [bytes.fromhex(name.partition("-")[2]) for name, _ in rows]

        return self._select(_has_peer_work, indexed)

    def _select(
        self, is_wanted: Callable[[StoredChartRelations], bool], indexed: Callable[[], Iterable[bytes]]
    ) -> Iterator[tuple[bytes, StoredChartRelations]]:
        """Yield the wanted charts among the unindexed and the ``indexed`` ones; among all if the index is damaged."""
        # The feed comes first, because its rows may enter the index meanwhile.
        charts = {did for did, each in _decoded(self._unindexed.peek()) if is_wanted(each)}
        try:
            found = _decoded(self._unindexed.load(charts.union(indexed())))
        except RowDamagedError, DataKeyDamagedError:
            found = self.all()
        return ((did, each) for did, each in found if is_wanted(each))

    def _charts_matching(self, other: bytes) -> list[bytes]:
        return self._matched_by.get(other) or []

    def update_indexes(self) -> Iterator[bool]:
        """Index the new rows, and yield True after each batch. Only one task may do this."""
        for batch in self._unindexed.batches():
            with self._rows.transaction():
                for did, known in _decoded(batch):
                    self._index(did, known)
            yield True

    def check_indexes(self) -> None:
        """Index the next rows of an endless pass again. Only the task of ``update_indexes`` may do this."""
        # The feed does not report a removed row, so the marks need a pass too.
        charts = {
            *self._rows.rows.sweep_names(SWEEP_ROWS, _INDEXES)[0],
            *self._peer_work.rows.sweep_names(SWEEP_ROWS)[0],
        }
        with self._rows.transaction():
            for chart in charts:
                # A damaged row keeps its entries. The store's own check reports it.
                with suppress(RowDamagedError, DataKeyDamagedError):
                    self._index(chart, self.relations(chart))

    def _is_mark_correct(self, chart: bytes, known: StoredChartRelations) -> bool:
        try:
            return bool(self._peer_work.get(chart)) == _has_peer_work(known)
        except RowDamagedError, DataKeyDamagedError:
            return False

    def _index(self, chart: bytes, known: StoredChartRelations) -> None:
        if not self._is_mark_correct(chart, known):
            if _has_peer_work(known):
                self._peer_work.put(chart, MARK)
            else:
                self._peer_work.remove(chart)
        for other in known.namesakes:
            # A damaged entry must stay damaged: written again, it would lack its other charts.
            with suppress(RowDamagedError, DataKeyDamagedError):
                if chart not in (charts := self._charts_matching(other)):
                    self._matched_by.put(other, [*charts, chart])

    def change(self, patient: bytes, changed: Callable[[StoredChartRelations], StoredChartRelations]) -> None:
        """Replace what is stored about a chart by the result of a function."""
        with _CHANGING, self._rows.transaction():
            before = self.relations(patient)
            if (after := changed(before)) != before:
                asked = StoredChartRelations(
                    to_ask=after.to_ask,
                    discovered_at=after.discovered_at,
                    revision=after.revision,
                    discovered_ms=after.discovered_ms,
                )
                kept, other = (self._unrelated, self._rows) if after == asked else (self._rows, self._unrelated)
                kept.put(patient, after)
                other.remove(patient)
            if after.is_unsettled and not before.is_unsettled:
                self._unsettled.put(patient, MARK)
            elif before.is_unsettled and not after.is_unsettled:
                self._unsettled.remove(patient)

    def set_link(self, state: StateReader, chart: bytes, link: ChartLink) -> list[tuple[bytes, bytes]]:
        """Store a link of the index under both charts. It restricts only a chart that began without a key.

        Return each chart that has come under the other one's exclusions, with that other one.
        """
        back = msgspec.structs.replace(link, chart=chart, is_review=False)
        restricted = []
        with _CHANGING, self._rows.transaction():
            for did, each in ((chart, link), (link.chart, back)):
                restricts = each.grade in ("match", "possible") and was_registered_without_key(state, did)
                if restricts and each.chart not in self.relations(did).namesakes:
                    restricted.append((did, each.chart))
                self.change(did, partial(StoredChartRelations.with_link, link=each, restricts=restricts))
        return restricted

    def unsettled_charts(self) -> list[bytes]:
        """Return the charts that wait for another hospital, or for the desk."""
        return [did for did, _ in self._unsettled.items()]

    def links_to_review(self) -> list[tuple[bytes, ChartLink]]:
        """Return the links that the desk must decide, each with this hospital's chart."""
        return [(did, each) for did in self.unsettled_charts() for each in self.relations(did).graded if each.is_review]

    def add_link(self, link: SignedChartLink) -> None:
        """Store a link under both of its charts."""

        def added(known: StoredChartRelations) -> StoredChartRelations:
            return msgspec.structs.replace(known, links=tuple(dict.fromkeys((*known.links, link))))

        for did in link.charts:
            self.change(did, added)

    def add_source(self, patient: bytes, source: bytes, moved: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        """Store that a chart has got the MRN of another one that may be the same person's, or records of it."""

        def added(known: StoredChartRelations) -> StoredChartRelations:
            possible_matches = tuple(dict.fromkeys((*known.namesakes, source)))
            return msgspec.structs.replace(known, namesakes=possible_matches, moved=(*known.moved, *moved))

        self.change(patient, added)

    def restore_match(self, chart: bytes, other: bytes) -> None:
        """Apply a match's tombstone. It has no grade, so a match that was lost waits for the other hospital."""

        def restored(known: StoredChartRelations) -> StoredChartRelations:
            if other in known.namesakes:
                return known
            lost_links = known.lost_links | {other}
            return msgspec.structs.replace(known, namesakes=(*known.namesakes, other), lost_links=lost_links)

        self.change(chart, restored)

    def copy_possible_matches(self, state: StateReader, source: bytes, target: bytes) -> None:
        """Copy one chart's possible matches to another. They matched the name, which follows the MRN."""
        old = self.relations(source)
        others = [each for each in old.possible_charts if each != target]
        hospitals = old.told_of | {person.member for each in others if (person := PEOPLE.get(state, each))}

        def added(known: StoredChartRelations) -> StoredChartRelations:
            possible_matches = tuple(dict.fromkeys((*known.namesakes, *others)))
            former = known.former | old.former | {(source, each) for each in hospitals}
            return msgspec.structs.replace(
                known, namesakes=possible_matches, former=former, search=known.search or old.search
            )

        self.change(target, added)

    def record_move(self, old: bytes, new: bytes) -> None:
        """Store that the patient of a possibly matching chart now has another chart."""
        matching = self._select(lambda known: old in known.possible_charts, partial(self._charts_matching, old))
        for did in [did for did, _ in matching if did != new]:
            self.add_source(did, new)

    def linked(self, state: StateReader, patient: bytes) -> tuple[list[bytes], list[SignedChartLink]]:
        """Return a chart and then all that active links join with it, directly or not; and these links."""
        charts = [patient]
        links = dict[SignedChartLink, None]()
        for did in charts:
            for link in (each for each in self.relations(did).links if each.is_active(state)):
                links[link] = None
                charts += [each for each in link.charts if each not in charts]
        return charts, [*links]

    def linked_with_each(self, state: StateReader, charts: Iterable[bytes]) -> KeyLinks:
        """Return, for each of some charts, the others that active links join with it."""
        return {chart: tuple(self.linked(state, chart)[0][1:]) for chart in charts}


def has_active_exclusion(state: StateReader, patient: bytes) -> bool:
    """Tell whether a patient has an exclusion that nobody has ended."""
    rules = walk_consents(state, patient)
    return any(rule.is_exclusion and rule.ended_ms is None for _, rule in rules)


def copy_predecessor_relations(old: DataKeyStore, own: DataKeyStore) -> None:
    """Add what a predecessor knew about the other charts of its patients."""
    files = ChartRelationStore(own)
    for patient, theirs in ChartRelationStore(old).all():

        def joined(known: StoredChartRelations, theirs: StoredChartRelations = theirs) -> StoredChartRelations:
            more = {
                name: tuple(dict.fromkeys((*getattr(known, name), *getattr(theirs, name))))
                for name in ("links", "namesakes", "separated", "moved", "unassigned", "named_matches")
            }
            sets = {name: getattr(known, name) | getattr(theirs, name) for name in _JOINED_SETS}
            more["graded"] = (*known.graded, *(each for each in theirs.graded if not known.link_to(each.chart)))
            return msgspec.structs.replace(known, search=known.search or theirs.search, **more, **sets)

        files.change(patient, joined)


RELATIONS = Table(
    "otherfiles",
    BY_PATIENT,
    StoredChartRelations,
    content="a chart's links and possible matches",
    on_damage="fail",
    at_merger=Import(lambda merger: copy_predecessor_relations(merger.old, merger.own), Stage.RESTRICTIONS),
    at_forget=Keep("the exclusions of the other charts still apply"),
    after_restore="peers",
)
_UNRELATED = Table(
    "unrelated",
    BY_PATIENT,
    StoredChartRelations,
    content="in place of `otherfiles`, if no other chart was found: which hospitals were asked",
    on_damage="fail",
    at_merger=Drop("the successor asks again at the next visit"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_UNSETTLED = Table(
    "unsettled",
    BY_PATIENT,
    bytes,
    content="says that a chart waits for another hospital, or for the desk",
    on_damage="fail",
    at_merger=With("otherfiles"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_MATCHED_BY = Table(
    "matchedby",
    BY_PATIENT,
    list[bytes],
    content="index: the charts that may match this one",
    on_damage="fail",
    at_merger=Rebuild("`otherfiles`"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_PEER_WORK = Table(
    "peerwork",
    BY_PATIENT,
    bytes,
    content="index: says that a chart has signed links, or awaits another hospital",
    on_damage="fail",
    at_merger=Rebuild("`otherfiles`"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
