"""Tells which resource types of a chart somebody may read, and whether this hospital may add to it.

A chart is copied from the EHR only when there is a *trigger*: a consent, a treatment or an emergency on the ledger, an
operator's request, or a *demand*. A demand is this node's own note of a patient's access or of a study's export. A
trigger on the ledger has a height, and a type (*kind*) must have been searched at that height or later.

This only schedules copying, and grants nothing. It reads consents generously: a type counts if anybody may read some of
it. A consent's *provisions* are nested, and an inner one inherits the fields that it leaves empty. Of the actions,
``share`` lets a member hold copies, and ``correct`` lets it add records.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from caretrace.protocol.codes import CATEGORIES
from caretrace.protocol.consent import ConsentGranted, ConsentRevoked, Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.emergency import EmergencyOpened
from caretrace.protocol.treatment import TreatmentDeclared
from node.hospital.ehr.progress import ChartSyncState
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import CommittedBlock
from node.ledger.contracts.emergency import CASE_COUNTS, CASES, emergency_permits_reads, load_nth_emergency_id
from node.ledger.contracts.entries import (
    MEMBER_NAMES,
    PEOPLE,
    RECORDS,
    ConsentEntry,
    Patient,
    member_and_predecessors,
)
from node.ledger.contracts.record_state import load_record_classification
from node.ledger.contracts.treatment import load_unexpired_treatment
from node.ledger.views.rendering import walk_consents
from node.summary_definition import CHART_TYPES

DEMAND_MS = 3_600_000
"""How long a chart stays synchronised after its patient's own access, or after a study's export."""

_OF_RESULTS = ("laboratory", "imaging", "vital-signs", "procedure", "genetics", "note")
_USUAL_CATEGORIES = {kind: (name,) for name, each in CATEGORIES.items() for kind in each.resource_types} | {
    "DiagnosticReport": _OF_RESULTS,
    "DocumentReference": ("document", "note", "imaging"),
    "Observation": _OF_RESULTS,
    "Flag": ("document",),
    "Consent": ("document",),
    "ServiceRequest": ("procedure",),
}
"""The categories under which resources of a type are registered. Other types may have any."""


class RequiredFreshness(NamedTuple):
    """A type must have been searched at this height and this time, or later."""

    height: int
    time_ms: int


ANY_TIME = RequiredFreshness(0, 0)


class _Demand(NamedTuple):
    until_ms: int
    since_ms: dict[str, int]


class SyncTriggers:
    """Decides when a chart is synchronised from the EHR: by the ledger's state, and by this node's local demands.

    Demands are kept only in memory. After a restart, the next access or export repeats them.

    Attributes:
        kinds: the searched types, and those that readers expect.
    """

    def __init__(self, context: MemberContext, searched: Sequence[str]) -> None:
        self._context = context
        self.kinds = [*dict.fromkeys((*searched, *CHART_TYPES))]
        self._demands: dict[bytes, _Demand] = {}
        self._rereads: dict[bytes, dict[str, int]] = {}

    def of(self, patient: bytes, *, is_requested: bool, with_demands: bool) -> dict[str, RequiredFreshness]:
        """Return the types that somebody may read. ``is_requested``: an operator wants all."""
        now_ms = self._context.wall_ms()
        heights = dict.fromkeys(self.kinds if is_requested else (), 0)
        heights |= _opened_at(self._context.state, patient, self.kinds, self._context.member, now_ms)
        demand = self._demands.get(patient)
        times = demand.since_ms if with_demands and demand and now_ms < demand.until_ms else {}
        return {kind: RequiredFreshness(heights.get(kind, 0), times.get(kind, 0)) for kind in heights | times}

    def is_kept_current(self, patient: bytes) -> bool:
        """Tell whether a chart is refreshed without a reader: in a treatment or an emergency, or for copies.

        Other members serve their copies while this one is down, when no read can cause a refresh.
        """
        state = self._context.state
        now_ms = self._context.wall_ms()
        return next(_heights(state, patient, now_ms), None) is not None or any(
            _lets_copy(each.provision, (), ()) for each in _consents(state, patient, now_ms)
        )

    def demand(self, patient: bytes, kinds: Iterable[str], since_ms: int) -> None:
        """Keep ``kinds`` synchronised for a while, and require a search of them no older than ``since_ms``."""
        now_ms = self._context.wall_ms()
        demands = self._demands
        while demands and demands[oldest := next(iter(demands))].until_ms <= now_ms:
            del demands[oldest]
        times = demands.pop(patient).since_ms if patient in demands else {}
        times |= {kind: max(since_ms, times.get(kind, 0)) for kind in kinds}
        demands[patient] = _Demand(now_ms + DEMAND_MS, times)

    @contextmanager
    def rereading(self, patient: bytes, kinds: Iterable[str], since_ms: int) -> Iterator[None]:
        """Within this context, ``with_rereads`` requires a search since ``since_ms``. This alone triggers no sync."""
        self._rereads[patient] = dict.fromkeys(kinds, since_ms)
        try:
            yield
        finally:
            del self._rereads[patient]

    def with_rereads(self, patient: bytes, wanted: Mapping[str, RequiredFreshness]) -> dict[str, RequiredFreshness]:
        """Return the wanted types, with the later times of those that are being read again."""
        times = self._rereads.get(patient, {})
        return {
            kind: RequiredFreshness(each.height, max(each.time_ms, times.get(kind, 0))) for kind, each in wanted.items()
        }


def outdated_types(
    kinds: Iterable[str], wanted: Mapping[str, RequiredFreshness], progress: ChartSyncState, since_ms: int
) -> list[str]:
    """Return the wanted types whose last search is older than they require, or than ``since_ms``."""
    return [
        kind
        for kind in kinds
        if kind in wanted and progress.outdated([kind], wanted[kind].height, max(wanted[kind].time_ms, since_ms))
    ]


def types_in_categories(categories: Collection[str] | None, kinds: Iterable[str]) -> list[str]:
    """Return those of ``kinds`` that belong to one of the categories. None means all categories."""
    named = {*CATEGORIES} if categories is None else {*categories}
    return [kind for kind in kinds if not named.isdisjoint(_USUAL_CATEGORIES.get(kind, CATEGORIES))]


def emergency_patients_in(block: CommittedBlock) -> list[bytes]:
    """Return the patients of a block's new emergencies."""
    return [event.patient for _, event in block.events("access.emergency") if isinstance(event, EmergencyOpened)]


def patients_to_sync_in(block: CommittedBlock) -> list[bytes]:
    """Return the patients of a block's new emergencies, consents and treatments. A revocation may end a sync."""
    events = (event for _, event in block.events(("consent.", "treatment.")))
    others = [
        event.patient for event in events if isinstance(event, ConsentGranted | ConsentRevoked | TreatmentDeclared)
    ]
    return emergency_patients_in(block) + others


def _opened_at(state: StateReader, patient: bytes, kinds: Sequence[str], member: str, now_ms: int) -> dict[str, int]:
    """Return the types that a consent, treatment or emergency makes readable, each with the height of the newest one.

    A later consent that lets the member add records counts too: the ledger may have refused some before.
    """
    found = dict[str, int]()
    names = {*member_and_predecessors(member, state)}
    adding_height = 0
    for consent in _consents(state, patient, now_ms):
        if _lets_add(consent.provision, names, (), ()):
            adding_height = max(adding_height, consent.height)
        opened = types_in_categories(_opened_by(state, consent.provision, {*CATEGORIES}), kinds)
        found = dict.fromkeys(opened, consent.height) | found
        if len(found) == len(kinds):
            break
    if (height := max(_heights(state, patient, now_ms), default=None)) is not None:
        found = {kind: max(height, found.get(kind, 0)) for kind in kinds}
    return {kind: max(each, adding_height) for kind, each in found.items()}


def _opened_by(state: StateReader, provision: Provision, around: set[str]) -> set[str]:
    """Return the categories of which a provision may let somebody read or copy something, among those ``around`` it."""
    if provision.actions and {"read", "share"}.isdisjoint(provision.actions):
        return set()
    within = around & {*(provision.categories or around)}
    if provision.records:
        entries = ((record, RECORDS.get(state, record)) for record in provision.records)
        within &= {
            name
            for record, entry in entries
            if entry
            for name in load_record_classification(state, record, entry).categories
        }
    # Only a denial without further conditions takes a category away. Under any other, somebody may still read.
    denied = (each for each in provision.provisions if each == _denial_of(each))
    own = within - {name for each in denied for name in each.categories} if provision.effect == "permit" else set()
    return own.union(*(_opened_by(state, each, within) for each in provision.provisions))


def _denial_of(provision: Provision) -> Provision:
    """Return the provision that denies the categories of another one without any further condition."""
    return Provision(effect="deny", categories=provision.categories, provisions=provision.provisions)


def may_add_records(state: StateReader, patient: bytes, member: str, now_ms: int) -> bool:
    """Tell whether a member may add any records: it is the patient's hospital, or a consent lets it correct."""
    person = PEOPLE.get(state, patient)
    names = {*member_and_predecessors(member, state)}
    if not isinstance(person, Patient) or person.member in names:
        return isinstance(person, Patient)
    granted = (each.provision for each in _consents(state, patient, now_ms))
    return any(_lets_add(each, names, (), ()) for each in granted)


def _lets_add(provision: Provision, names: set[str], actions: tuple[str, ...], members: tuple[str, ...]) -> bool:
    """Tell whether a provision or one within it permits that. It has the ``actions`` and ``members`` around it."""
    actions = provision.actions or actions
    members = provision.members or members
    if provision.effect == "permit" and "correct" in actions and not names.isdisjoint(members):
        return True
    return any(_lets_add(each, names, actions, members) for each in provision.provisions)


def _lets_copy(provision: Provision, actions: tuple[str, ...], members: tuple[str, ...]) -> bool:
    """Tell whether a provision or one within it may let a member hold copies. The arguments are as in ``_lets_add``."""
    actions = provision.actions or actions
    members = provision.members or members
    if provision.effect == "permit" and members and (not actions or "share" in actions):
        return True
    return any(_lets_copy(each, actions, members) for each in provision.provisions)


def _consents(state: StateReader, patient: bytes, now_ms: int) -> Iterator[ConsentEntry]:
    """Yield the consents that have not ended, the newest first."""
    for _, consent in walk_consents(state, patient):
        end_s = consent.provision.period.end
        if not consent.is_exclusion and consent.ended_ms is None and (end_s is None or now_ms // 1000 <= end_s):
            yield consent


def _heights(state: StateReader, patient: bytes, now_ms: int) -> Iterator[int]:
    """Yield the heights of the treatments, and of the newest emergency, that have not ended."""
    for name in (name for member in MEMBER_NAMES.get(state) for name in member_and_predecessors(member, state)):
        if treatment := load_unexpired_treatment(state, patient, name, now_ms // 1000):
            yield treatment.height
    for number in reversed(range(CASE_COUNTS.get(state, patient))):
        if (case := CASES.get(state, load_nth_emergency_id(state, patient, number))) and emergency_permits_reads(
            case, now_ms
        ):
            yield case.height
            break
