"""Tracks the gaps of Bulk Data exports: types that failed or were not requested, and resources that vanished.

An EHR that only provides exports cannot be queried. So each gap remains a problem until a later export closes it.

A failed type is a problem of the whole hospital, stored under ``HOSPITAL``. Its ``candidates`` hold the export's group
and ``since_ms``, so that only an export that covers both ends it. A vanished resource is a problem of its chart. The
type ``WHOLE_CHART`` stands for all types.
"""

from collections.abc import Collection, Iterable
from typing import Annotated, Literal

import msgspec

from node.hospital.ehr.fhir.chart_locks import ChartLocks
from node.hospital.ehr.fhir.ingest import ChartSyncTarget, SyncResult
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.gap_messages import ChartSyncCoverage, CoverageGap, gaps_from_problems
from node.hospital.ehr.progress import SyncedResourceIndex, SyncStateStore
from node.hospital.ehr.sync_problems import (
    EXPORT_FAILED,
    HOSPITAL,
    NOT_EXPORTED,
    WHOLE_CHART,
    SyncProblem,
    make_sync_problem,
)
from node.hospital.member.threads import in_thread
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Drop
from node.hospital.vault.tables import ValueFamily

_Kind = Annotated[str, msgspec.Meta(pattern=r"\A[A-Z][A-Za-z]{1,63}\Z")]
_Kinds = Annotated[list[_Kind], msgspec.Meta(max_length=256)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=1 << 45)]
_IMPORTED = ValueFamily(
    "the source has imported an export",
    SINGLE,
    bytes,
    content="says that charts may have come from a bulk export",
    on_damage="fail",
    at_merger=Drop("the successor has its own"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_FAILED = "an export is incomplete. Repeat it and import it with its manifest.json, or import a whole export"
_MISSING = "a later export no longer has it. If the EHR has deleted it, import a whole export with --missing withdraw"


class ExportedResourceList(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """The ``names`` of all resources of one patient in an export, and what to do with the ``missing`` ones.

    Only the types in ``kinds``, which the request has named, are compared, or all if there are none; never those
    that have ``failed``. The chart's types in ``covered`` are as old as the export from now on.
    """

    time_ms: _Time
    # The option ``--missing``: ``report`` makes each a problem, ``withdraw`` withdraws its record, and ``keep`` ends
    # its problem. Empty compares nothing, as for an export that is not whole.
    missing: Literal["", "report", "withdraw", "keep"] = ""
    names: list[str] = []
    kinds: _Kinds = []
    failed: _Kinds = []
    covered: _Kinds = []

    @property
    def whole_kinds(self) -> set[str]:
        """The types of which the export surely has all of the patient's resources."""
        is_whole = self.missing in ("report", "withdraw") and WHOLE_CHART not in self.failed
        return {*self.kinds} - {*self.failed} if is_whole else set()


class ExportReport(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """An export of the ``kinds`` of a ``group``, or of all patients, with all changes after ``since_ms``.

    ``failures`` has the reason for each type that has failed. ``Patient`` stands for all types.
    """

    time_ms: _Time
    since_ms: _Time = 0
    group: Annotated[str, msgspec.Meta(max_length=512)] = ""
    kinds: _Kinds = []
    failures: Annotated[dict[_Kind, str], msgspec.Meta(max_length=256)] = {}


class BulkExportReconciler:
    """Compares one hospital's charts with its Bulk Data exports."""

    def __init__(self, data_keys: DataKeyStore, chart_locks: ChartLocks, progress: SyncStateStore) -> None:
        self._data_keys = data_keys
        self._chart_locks = chart_locks
        self._progress = progress
        self._has_any: bool | None = None

    async def has_any(self) -> bool:
        """Tell whether the hospital has ever imported an export."""
        if self._has_any is None:
            self._has_any = bool(await in_thread(_IMPORTED.open(self._data_keys).get, ONLY, reads_only=True))
        return self._has_any

    async def coverage(self, patient: bytes, kinds: Collection[str], fed: Collection[str]) -> ChartSyncCoverage:
        """Return the gaps that exports have left in a chart, and the export time of each of ``kinds``.

        The types in ``fed`` come by the HL7 v2 feed, so they need no export.
        """
        own = (await self._progress.of(patient)).problems
        exported = _export_times(await self._progress.copies(patient))
        problems = (*own, *(await self._progress.of(HOSPITAL)).problems)
        gaps = gaps_from_problems(each for each in own if each.code != NOT_EXPORTED)
        for code, cause in ((EXPORT_FAILED, "refused"), (NOT_EXPORTED, "withheld")):
            if found := [each for each in problems if each.code == code]:
                named = tuple(dict.fromkeys(each.kind for each in found))
                gaps.append(
                    CoverageGap(cause, () if WHOLE_CHART in named else named, min(each.time_ms for each in found))
                )
        uncovered = (kind for kind in kinds if kind not in exported and kind not in fed)
        unasked = tuple(kind for kind in uncovered if not any(gap.concerns([kind]) for gap in gaps))
        gaps += [CoverageGap("not_copied", unasked)] if unasked else []
        return ChartSyncCoverage(lacks=(*gaps,), read_ms=tuple(each for each in exported.items() if each[0] in kinds))

    async def copied_ms(self, patient: bytes, names: Iterable[str]) -> dict[str, int]:
        """Return, for those resources that a chart has, when their type was last exported or searched."""
        copies = await self._progress.copies(patient)
        readings = (await self._progress.of(patient)).readings
        kinds = ((name, name.partition("/")[0]) for name in names if name in copies.entries)
        return {
            name: max(copies.exported.get(kind, 0), readings[kind].time_ms if kind in readings else 0)
            for name, kind in kinds
        }

    async def patients_in(self, chart: bytes) -> list[str]:
        """Return the EHR's patients whose resources a chart has, as ``Patient/id``."""
        return [f"Patient/{each}" for each in (await self._progress.copies(chart)).patients]

    async def report(self, export: ExportReport) -> None:
        """Store the failures of an export. Drop the earlier ones whose types, patients and period it covers."""
        await self._mark_imported()
        period = (export.group, str(export.since_ms))
        new = [
            make_sync_problem(kind, EXPORT_FAILED, f"{_FAILED}. {reason}", export.time_ms, period)
            for kind, reason in export.failures.items()
        ]
        async with self._progress.change(HOSPITAL) as progress:
            kept = [each for each in progress.problems if each.code != EXPORT_FAILED or not _settles(export, each)]
            progress.problems = [*dict.fromkeys((*kept, *new))]

    async def compare(self, patient: bytes, person: EhrPerson, inventory: ExportedResourceList) -> SyncResult:
        """Find the current records of a chart that an export no longer has. Types with a newer export are skipped.

        Raises:
            IngestError, LabelKeyUnavailableError, VaultError: try again later.
        """
        await self._mark_imported()
        async with self._chart_locks.lock(patient, person, is_live=False) as target:
            tally = await self._compare(target, inventory)
        async with self._progress.change(patient) as progress:
            settled = {(name, NOT_EXPORTED) for name, answer in tally.outcomes.items() if answer != "missing"}
            progress.problems = [each for each in progress.problems if (each.entry, each.code) not in settled]
            withdrawn = [name for name, answer in tally.outcomes.items() if answer == "withdrawn"]
            progress.replace_problems(withdrawn, tally.problems)
        return SyncResult(tally.outcomes, [])

    async def _mark_imported(self) -> None:
        if not await self.has_any():
            await in_thread(_IMPORTED.open(self._data_keys).put, ONLY, b"1")
            self._has_any = True

    async def _compare(self, target: ChartSyncTarget, inventory: ExportedResourceList) -> SyncResult:
        tally = SyncResult({}, [])
        copies = target.copies
        copies.exported = _export_times(copies)
        skipped = {*inventory.failed, *(kind for kind, each in copies.exported.items() if each > inventory.time_ms)}
        if WHOLE_CHART not in inventory.failed:
            copies.exported = copies.exported | dict.fromkeys(sorted({*inventory.covered} - skipped), inventory.time_ms)
        # A type that the node searches needs no export to stay current.
        skipped |= {*(await self._progress.of(target.patient)).readings}
        if not inventory.missing or WHOLE_CHART in inventory.failed:
            return tally
        # After a merge, a chart has the records of several patients. Copies of earlier releases name none.
        own = {*target.person.ids, *([""] if len(copies.patients) == 1 else ())}
        current = (name for name, each in copies.entries.items() if not each.is_withdrawn and each.patient in own)
        for name in _of_kinds({*current} - {*inventory.names}, inventory.kinds, skipped):
            if inventory.missing == "withdraw":
                await self._chart_locks.withdraw(target, name, copies.entries[name].record)
            elif inventory.missing == "report":
                tally.problems.append(make_sync_problem(name, NOT_EXPORTED, _MISSING, inventory.time_ms))
            tally.outcomes[name] = {"withdraw": "withdrawn", "report": "missing", "keep": "kept"}[inventory.missing]
        return tally


def _export_times(copies: SyncedResourceIndex) -> dict[str, int]:
    """Return when an export has last covered each type of a chart.

    Up to release 0.14.1, an export whose request named no types covered all, even ``Bundle``. That request may have
    lost its query, so of the types that only this export has covered, those count of which the chart has resources.
    """
    if (unproved_ms := copies.exported.get("Bundle")) is None:
        return copies.exported
    copied = {"Patient", *(name.partition("/")[0] for name in copies.entries)}
    return {kind: time_ms for kind, time_ms in copies.exported.items() if time_ms != unproved_ms or kind in copied}


def _of_kinds(names: Iterable[str], kinds: list[str], skipped: set[str]) -> list[str]:
    typed = ((name, name.partition("/")[0]) for name in sorted(names))
    return [name for name, kind in typed if kind not in skipped and (not kinds or kind in kinds)]


def _settles(export: ExportReport, failure: SyncProblem) -> bool:
    group, since_ms = failure.candidates
    covers = export.group in ("", group) and export.since_ms <= int(since_ms) and export.time_ms >= failure.time_ms
    return (
        covers
        and failure.entry in export.kinds
        and (failure.entry == WHOLE_CHART or WHOLE_CHART not in export.failures)
    )
