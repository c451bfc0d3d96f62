"""Reports how much of a chart this hospital has copied from its EHR, and schedules the rest.

A reader must not take a missing copy for "there is nothing". So each type that they may read, and that is not fully
copied, gets a *gap* with a cause (docs/rules/ehr.md, What readers see). ``lacks`` is the field for gaps.

A *kind* is a FHIR type. It is *wanted* if somebody may read it and this hospital may copy it. It is *due* if it was not
searched yet, may have changed, or is *stale*: last searched more than twice ``refresh_minutes`` ago.

* Asking for the gaps also starts the sync. Due kinds are copied urgently. A copy that is only older than
  ``refresh_minutes`` is refreshed in its turn, and has no gap.
* A reader waits briefly for a stale kind, because that sync is usually quick. Nobody waits for an EHR that is down.
* Allergies and medicines are *reread* for each reader if their copy is older than ``fresh_seconds``.
* A read by id asks for no gaps, so the key's release checks the age instead. An emergency does not wait there.
* The patient's own access and a study *demand* a sync without any consent. Other readers' gaps ignore these demands,
  because a gap would reveal them.
* For a study, a stale copy is no gap. Otherwise a study too large for its timeout could never be complete.

Example: ``refresh_minutes`` is 60. A reader of Conditions that were copied 90 minutes ago gets them at once, and a
refresh is queued. After three hours the reader waits, and gets the gap ``copying`` if the EHR is too slow.
"""

import logging
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import trio

from caretrace.answers.gaps import RecordGap
from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.fhir.search import DOCUMENT
from node.hospital.ehr.fhir.client import EhrClient
from node.hospital.ehr.fhir.inventories import BulkExportReconciler
from node.hospital.ehr.fhir.refresh import WAIT_S, OnReadRefresher
from node.hospital.ehr.fhir.sync import ChartSynchroniser
from node.hospital.ehr.fhir.workers import FullSyncWorker, PrioritySyncWorker
from node.hospital.ehr.gap_messages import (
    FRESH_KINDS,
    REREAD_S,
    WITH_OPTIONAL_TYPES,
    ChartSyncCoverage,
    CoverageGap,
    SyncCoverageQuery,
    gaps_for_types,
    gaps_from_problems,
    to_record_gap,
)
from node.hospital.ehr.progress import ChartSyncState, SyncStateStore
from node.hospital.ehr.sync_triggers import ANY_TIME, RequiredFreshness, outdated_types, types_in_categories
from node.hospital.member.context import MemberContext
from node.hospital.vault.errors import VaultError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import AccessEntry, RecordEntry
from node.settings.config import EhrSettings

STALE_PERIODS = 2
"""After this many periods of ``refresh_minutes`` without a sync, a reader waits for one, or sees a gap."""
STALE_POLL_S = 0.025
STUDY_POLL_S = 0.1
AGE_CHECK_EVERY_MS = 60_000
AGE_CHECKS_KEPT = 1024
_TYPES_BY_FEED: dict[str, tuple[str, ...]] = {
    "ORU": ("Observation", "DiagnosticReport"),
    "MDM": (DOCUMENT,),
    "VXU": ("Immunization",),
    "RDE": ("MedicationRequest",),
}
"""The types for which a stored HL7 v2 feed replaces the search. Messages mention other types only in passing."""
_TYPES_OF_ADT = ("AllergyIntolerance", "Condition", "Encounter", "Procedure")
"""Without a FHIR server, a stored ADT feed is the source of these."""

log = logging.getLogger("caretrace.source")


class _AgeCheck(NamedTuple):
    """The types of a chart that were stale at a key release. All its releases wait until one ``deadline`` at most."""

    time_ms: int
    stale: Sequence[str]
    deadline: float


class SyncGapReporter:
    """Compares the resource types that readers may access in a chart with those that were copied."""

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        ehr: EhrClient,
        synchroniser: ChartSynchroniser,
        progress: SyncStateStore,
        priority_sync: PrioritySyncWorker,
        full_sync: FullSyncWorker,
        inventories: BulkExportReconciler,
    ) -> None:
        """``priority_sync`` and ``full_sync`` copy what is missing."""
        self._context = context
        self._settings = settings
        self._ehr = ehr
        self._synchroniser = synchroniser
        self._progress = progress
        self._priority_sync = priority_sync
        self._full_sync = full_sync
        self._inventories = inventories
        self.rereads = OnReadRefresher(context, synchroniser, settings.fresh_seconds)
        self._age_checks = BoundedCache[bytes, _AgeCheck](AGE_CHECKS_KEPT)

    async def of(self, patient: bytes, query: SyncCoverageQuery) -> ChartSyncCoverage:
        """Return a chart's gaps, and prioritise its sync. This covers consents that predate the EHR connection.

        A sync triggered by the patient's own access is visible only to the patient, and a study's to nobody.
        """
        synchroniser = self._synchroniser
        if query.is_own:
            synchroniser.triggers.demand(
                patient, synchroniser.triggers.kinds, self._just_now_ms() if query.is_export else 0
            )
        if not (wanted := await synchroniser.wanted_types(patient, with_demands=query.is_own)):
            return await self._of_unsynced(patient, query)
        progress = await self._progress.of(patient)
        if self.rereads.outdated(patient, self._to_reread(wanted, progress, query.fresh), progress):
            self.rereads.start(patient, self._to_reread(wanted, progress, FRESH_KINDS))
            if not self._ehr.outage:
                await self.rereads.wait(patient)
            progress = await self._progress.of(patient)
        await self._request_sync(patient, wanted, progress)
        deadline = trio.current_time() + WAIT_S
        while trio.current_time() < deadline and (
            self._awaits_refresh(patient, wanted, progress, query)
            or await self._is_retrying(patient, {*filter(query.reads, wanted)}, progress)
        ):
            await trio.sleep(STALE_POLL_S)
            progress = await self._progress.of(patient)
        old = self.rereads.outdated(patient, self._to_reread(wanted, progress, query.fresh), progress)
        is_failing = bool(self._ehr.outage) or self.rereads.has_failed(patient)
        # Readers learn from the missing time that a type, such as the alerts, is not copied.
        copied = wanted.keys() - progress.not_permitted
        return ChartSyncCoverage(
            lacks=(
                *self._gaps(patient, wanted, progress),
                *gaps_for_types("unreachable" if is_failing else "outdated", old, progress),
                *self._gaps_of_optional_types(query, progress),
            ),
            read_ms=tuple((kind, each.time_ms) for kind, each in progress.readings.items() if kind in copied),
            is_rereading=(bool(old) and not is_failing and self.rereads.is_worth_waiting(patient))
            or self._awaits_refresh(patient, wanted, progress, query),
        )

    async def refresh_before_release(self, permit: AccessEntry, record: RecordEntry) -> None:
        """Refresh an old copy, because a read by id asks for no gaps. The EHR may have moved or deleted the entry.

        An emergency does not wait for that.
        """
        if not self._settings.fhir:
            return
        patient = record.patient
        try:
            check = self._age_checks.get(patient)
            if check is None or abs(self._context.wall_ms() - check.time_ms) >= AGE_CHECK_EVERY_MS:
                self._age_checks.put(patient, check := await self._check_age(patient))
            kinds = [] if permit.case else types_in_categories([record.category], check.stale)
            while kinds and trio.current_time() < check.deadline and await self._is_refreshing(patient, kinds):  # noqa: ASYNC110
                await trio.sleep(STALE_POLL_S)
        except VaultError as error:
            log.error("cannot tell whether a patient's chart must be copied from the EHR again: %s", error)

    async def _check_age(self, patient: bytes) -> _AgeCheck:
        progress = await self._progress.of(patient)
        stale = list[str]()
        if progress.outdated(progress.readings, 0, self._synchroniser.fresh_since_ms()):
            wanted = await self._synchroniser.wanted_types(patient)
            await self._request_sync(patient, wanted, progress)
            stale = self._stale_types(self._due(wanted, progress), progress)
        return _AgeCheck(self._context.wall_ms(), stale, trio.current_time() + REREAD_S)

    async def _is_refreshing(self, patient: bytes, kinds: Sequence[str]) -> bool:
        if self._ehr.outage or self._is_interrupted(patient):
            return False
        progress = await self._progress.of(patient)
        return bool({*self._stale_types(kinds, progress)} - progress.failed_searches())

    def _stale_types(self, kinds: Sequence[str], progress: ChartSyncState) -> list[str]:
        since_ms = self._synchroniser.fresh_since_ms(STALE_PERIODS)
        return [kind for kind, last in progress.readings.items() if kind in kinds and last.time_ms < since_ms]

    async def _request_sync(
        self, patient: bytes, wanted: Mapping[str, RequiredFreshness], progress: ChartSyncState
    ) -> None:
        """Have missing and stale types copied urgently, and a copy older than ``refresh_minutes`` in its turn."""
        if self._is_interrupted(patient):
            return
        if {*self._due(wanted, progress)} - await self._synchroniser.just_failed_types(patient):
            self._full_sync.turns.urgent.add(patient)
            self._priority_sync.enqueue(patient)
        elif {*self._due(wanted, progress, periods=1)} - progress.failed_searches():
            self._full_sync.enqueue(patient)

    def _is_interrupted(self, patient: bytes) -> bool:
        """Tell whether a chart waits for its worker's retry."""
        return patient in self._full_sync.turns.interruptions

    async def _is_retrying(self, patient: bytes, kinds: set[str], progress: ChartSyncState) -> bool:
        """Tell whether a failed search is being repeated for a reader. The EHR may have recovered."""
        if self._ehr.outage or self._is_interrupted(patient) or not (failed := kinds & progress.failed_searches()):
            return False
        return bool(failed - await self._synchroniser.just_failed_types(patient))

    def _awaits_refresh(
        self,
        patient: bytes,
        wanted: Mapping[str, RequiredFreshness],
        progress: ChartSyncState,
        query: SyncCoverageQuery,
    ) -> bool:
        """Tell whether a reader needs a type that is due only by its age. That sync is usually quick."""
        if self._ehr.outage or self._is_interrupted(patient):
            return False
        stale = {*self._due(wanted, progress)} - {*outdated_types(self._synchroniser.kinds, wanted, progress, 0)}
        return any(map(query.reads, stale))

    async def of_exports(self, patient: bytes, query: SyncCoverageQuery) -> ChartSyncCoverage | None:
        """Return the coverage at a hospital that imports exports, and cannot search; None before its first import."""
        if not await self._inventories.has_any():
            return None
        synchroniser = self._synchroniser
        is_own = query.is_own and await synchroniser.mrns_of(patient) and not await synchroniser.why_blocked(patient)
        wanted = synchroniser.triggers.kinds if is_own else await synchroniser.wanted_types(patient)
        if not wanted:
            return await self._of_unsynced(patient, query)
        kinds = [each for each in wanted if each not in self._ehr.plan.absent]
        fed = self._types_by_feed(_TYPES_BY_FEED | {"ADT": _TYPES_OF_ADT})
        return await self._inventories.coverage(patient, [*kinds, *self._unusual_types(query)], fed)

    def _types_by_feed(self, types: Mapping[str, tuple[str, ...]]) -> set[str]:
        feeds = self._settings.mllp_store if self._settings.mllp != "off" else ()
        return {kind for feed in feeds for kind in types.get(feed.upper(), ())}

    def _unusual_types(self, query: SyncCoverageQuery) -> list[str]:
        """Return the types of a reader's search that the node neither copies, nor expects in every chart."""
        known = (*self._synchroniser.triggers.kinds, *self._ehr.plan.absent, *INLINED_TYPES)
        return [kind for kind in _searched_types(query) if kind not in known]

    def _gaps_of_optional_types(self, query: SyncCoverageQuery, progress: ChartSyncState) -> list[CoverageGap]:
        """Return the gaps that only a search for their type shows."""
        searched = _searched_types(query)
        refused = [kind for kind in searched if kind in progress.not_permitted]
        filtered = [kind for kind in searched if kind in self._ehr.plan.only_directives and kind not in refused]
        return [
            *gaps_for_types("not_copied", [*self._unusual_types(query), *refused], ChartSyncState()),
            *gaps_for_types("only_directives", filtered, progress),
        ]

    async def _of_unsynced(self, patient: bytes, query: SyncCoverageQuery) -> ChartSyncCoverage:
        """Return the coverage of a chart that is not synchronised."""
        is_read = query.is_own or self._synchroniser.triggers.of(patient, is_requested=False, with_demands=False)
        return ChartSyncCoverage(lacks=await self._gaps_of_unsynced(patient, is_own=query.is_own) if is_read else ())

    async def _gaps_of_unsynced(self, patient: bytes, *, is_own: bool = False) -> tuple[CoverageGap, ...]:
        return (
            (CoverageGap(cause, ()),)
            if (cause := await self._synchroniser.why_unsynced(patient, is_own_access=is_own))
            else ()
        )

    async def sync_for_study(
        self, patients: Sequence[bytes], categories: Collection[str], timeout_s: float
    ) -> dict[bytes, list[RecordGap]]:
        """Synchronise the participants' charts, and return the gaps of the incomplete ones.

        Empty ``categories`` means all. The sync continues after ``timeout_s``, so a later export gets more.
        """
        kinds = types_in_categories(categories or None, self._synchroniser.triggers.kinds)
        since_ms = self._just_now_ms()
        if not self._settings.fhir:
            exported = {each: await self.of_exports(each, SyncCoverageQuery(is_own=True)) for each in patients}
            return self._record_gaps({patient: each.lacks for patient, each in exported.items() if each}, kinds)
        for patient in patients:
            self._synchroniser.triggers.demand(patient, kinds, since_ms)
        followed = [each for each in patients if await self._synchroniser.wanted_types(each)]
        for patient in followed:
            self._synchroniser.failures.pop(patient, None)
        self._full_sync.enqueue(*followed)
        wanted = dict.fromkeys(kinds, RequiredFreshness(0, since_ms))
        with trio.move_on_after(timeout_s):
            for patient in followed:
                while patient in self._full_sync.pending and self._is_copying(patient, wanted):  # noqa: ASYNC110
                    await trio.sleep(STUDY_POLL_S)
        # A stale copy is not a gap. Otherwise a study too large for the timeout could never export completely.
        wanted = dict.fromkeys(kinds, ANY_TIME)
        found = {each: self._gaps(each, wanted, await self._progress.of(each)) for each in followed}
        unfollowed = {each: await self._gaps_of_unsynced(each) for each in patients if each not in found}
        return self._record_gaps({**found, **unfollowed}, kinds)

    def _record_gaps(
        self, found: Mapping[bytes, Sequence[CoverageGap]], kinds: Collection[str]
    ) -> dict[bytes, list[RecordGap]]:
        gaps = {
            patient: [to_record_gap(self._context.member, each) for each in lacks if each.concerns(kinds)]
            for patient, lacks in found.items()
        }
        return {patient: each for patient, each in gaps.items() if each}

    def _is_copying(self, patient: bytes, wanted: Mapping[str, RequiredFreshness]) -> bool:
        progress = self._progress.files.get(patient) or ChartSyncState()
        return bool(self._due(wanted, progress)) and patient not in self._synchroniser.failures

    def _gaps(
        self, patient: bytes, wanted: Mapping[str, RequiredFreshness], progress: ChartSyncState
    ) -> list[CoverageGap]:
        due = self._due(wanted, progress)
        failing = {*due} if self._ehr.outage or self._is_interrupted(patient) else progress.failed_searches()
        return [
            *gaps_for_types("unreachable", [kind for kind in due if kind in failing], progress),
            *gaps_for_types("copying", [kind for kind in due if kind not in failing], progress),
            *gaps_from_problems(progress.problems),
            *gaps_for_types("not_copied", self._left_out(wanted), ChartSyncState()),
        ]

    def _left_out(self, wanted: Collection[str]) -> list[str]:
        """Return the readable types that are not fully searched. A document may belong to any category."""
        searched = {*self._synchroniser.kinds} & {*wanted} - {*self._ehr.plan.narrowed}
        searched |= self._types_by_feed(_TYPES_BY_FEED)
        usual = (kind for kind in self._synchroniser.triggers.kinds if kind in wanted or kind == DOCUMENT)
        return [kind for kind in usual if kind not in searched and kind not in self._ehr.plan.absent]

    def _due(
        self, wanted: Mapping[str, RequiredFreshness], progress: ChartSyncState, periods: int = STALE_PERIODS
    ) -> list[str]:
        return outdated_types(self._synchroniser.kinds, wanted, progress, self._synchroniser.fresh_since_ms(periods))

    def _to_reread(
        self, wanted: Mapping[str, RequiredFreshness], progress: ChartSyncState, kinds: Collection[str]
    ) -> list[str]:
        """Return those of ``kinds`` that are refreshed for each reader, unless a sync of them is due anyway."""
        copied = {*self._synchroniser.kinds} & {*wanted} - {*self._due(wanted, progress)}
        return [kind for kind in FRESH_KINDS if kind in kinds and kind in copied]

    def _just_now_ms(self) -> int:
        return self._context.wall_ms() - self._settings.fresh_seconds * 1000


def _searched_types(query: SyncCoverageQuery) -> list[str]:
    if WITH_OPTIONAL_TYPES not in query.fresh:
        return []
    return [kind for kind in query.fresh if kind != WITH_OPTIONAL_TYPES]
