"""Schedules chart syncs. Three workers run concurrently, so that an emergency waits for no other chart.

* ``PrioritySyncWorker`` copies the few types that a physician needs first, and then hands the chart on.
* ``FullSyncWorker`` copies whole charts. It stores its jobs, so they outlast a restart.
* ``PeriodicSyncWorker`` refreshes old copies, and repeats failed searches.

A job is a patient's DID, and a *kind* is a FHIR type. A chart is *kept current* if it is refreshed without a reader
(``SyncTriggers.is_kept_current``). ``node.hospital.ehr.progress`` explains the fields of a chart's state.
"""

import heapq
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import override

from node.hospital.ehr.fhir.sync import FIRST_KINDS, ChartSynchroniser, ChartSyncOutcome
from node.hospital.ehr.progress import RETRY_MS_MAX, RETRY_MS_MIN, ChartSyncState, SyncStateStore
from node.hospital.ehr.sync_problems import WHOLE_CHART
from node.hospital.ehr.sync_triggers import emergency_patients_in, patients_to_sync_in
from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.workers import CommittedBlock, Worker, run_jobs_concurrently
from node.hospital.vault.data_keys import DataKeyStore

CHARTS_AT_ONCE = 4
REFRESHES_AT_ONCE = 2
DUE_AT_ONCE = 64
"""How many due charts become jobs at a time. The others wait in the queue, where they cost nothing."""


class SyncScheduler:
    """Picks a few charts for each round of a worker. Failed charts go last, so that they block no other."""

    def __init__(
        self, worker: Worker[bytes], sync: Callable[[bytes], Awaitable[ChartSyncOutcome]], at_once: int
    ) -> None:
        self._worker = worker
        self._sync = sync
        self._at_once = at_once
        self.interruptions: dict[bytes, int] = {}
        """How often in a row the sync of each unfinished chart was interrupted."""
        self.urgent: set[bytes] = set()
        """The patients for whom somebody is waiting."""

    async def sync_next(self, patients: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts, and return the unfinished patients."""
        chosen = heapq.nsmallest(
            self._at_once, patients, key=lambda each: (self.interruptions.get(each, 0), each not in self.urgent)
        )
        failed = await run_jobs_concurrently(chosen, self._finish)
        for each in chosen:
            count = self.interruptions.pop(each, 0)
            if each in failed:
                self.interruptions[each] = count + 1
            else:
                self.urgent.discard(each)
        others = [each for each in patients if each not in chosen]
        # If a chart has finished, the EHR works, so the others need not wait for the worker's retry.
        if len(failed) < len(chosen):
            self._worker.enqueue(*others)
        return [*failed, *others]

    async def _finish(self, patient: bytes) -> bool:
        return await self._sync(patient) is not ChartSyncOutcome.INTERRUPTED


class FullSyncWorker(PersistentPatientWorker):
    """Synchronises a whole chart after a consent, a treatment or an emergency, after a message, and for a reader."""

    name = "source_files"
    stored_as = b"patients for the source"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, synchroniser: ChartSynchroniser) -> None:
        super().__init__(context, data_keys)
        self.turns = SyncScheduler(self, lambda patient: synchroniser.pull(patient, synchroniser.kinds), CHARTS_AT_ONCE)

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the patients with a new sync trigger."""
        return patients_to_sync_in(block)

    @override
    async def work_for(self, patients: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts."""
        return await self.turns.sync_next(patients)


class PrioritySyncWorker(Worker[bytes]):
    """Copies allergies, medicines and diagnoses at once: in an emergency, and when somebody searches for them."""

    name = "source_first"

    def __init__(self, context: MemberContext, synchroniser: ChartSynchroniser, full_sync: FullSyncWorker) -> None:
        """``full_sync`` does the rest of each chart."""
        super().__init__(context)
        self._synchroniser = synchroniser
        self._full_sync = full_sync

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the patients of new emergencies."""
        return emergency_patients_in(block)

    @override
    async def pending_jobs(self) -> Iterable[bytes]:
        """Return nothing: ``FullSyncWorker`` finds what a node has missed, and a search makes it urgent again."""
        return ()

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Copy the next type of each patient. So a second emergency waits for one search, not for four."""
        self._full_sync.turns.urgent.update(keys)
        return await run_jobs_concurrently(keys, self._advance)

    async def _advance(self, patient: bytes) -> bool:
        first = {*FIRST_KINDS} - await self._synchroniser.just_failed_types(patient)
        due = [kind for kind in await self._synchroniser.due_types(patient) or () if kind in first]
        if due and await self._synchroniser.pull(patient, due[:1]) is ChartSyncOutcome.DONE:
            self.enqueue(patient)
        else:
            # After a failure too: the other worker goes on with the other types, and retries this one.
            self._full_sync.enqueue(patient)
        return True


class PeriodicSyncWorker(Worker[bytes]):
    """Refreshes treated and replicated charts, and repeats failed requests.

    Each other chart is marked idle when its copy gets old. It then costs nothing until the next read or message.
    """

    name = "source_refresh"
    rescan_s = RETRY_MS_MIN / 1000
    needs_current_ledger = True

    def __init__(self, context: MemberContext, synchroniser: ChartSynchroniser, progress: SyncStateStore) -> None:
        super().__init__(context)
        self._synchroniser = synchroniser
        self._progress = progress
        self._turns = SyncScheduler(self, self._refresh, REFRESHES_AT_ONCE)
        self._due_ms: dict[bytes, int] = {}
        self._queue: list[tuple[int, bytes]] = []
        """A heap of ``_due_ms``. It may also have earlier plans for a chart."""
        self._is_loaded = False
        progress.on_change = self._schedule

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the next due charts. After a start, each chart that is not idle is due once."""
        if not self._is_loaded:
            for patient, state in (await self._progress.load()).items():
                if _is_followed(state):
                    self._plan(patient, self._context.wall_ms())
            self._is_loaded = True
        return self._take_due()

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts."""
        self.enqueue(*self._take_due())
        return await self._turns.sync_next(keys)

    @override
    def delay_s(self) -> float:
        """Return how long the oldest due chart has waited, as a job or in the queue."""
        is_behind = self._queue and self.pending
        return max(super().delay_s(), (self._context.wall_ms() - self._queue[0][0]) / 1000 if is_behind else 0)

    async def _refresh(self, patient: bytes) -> ChartSyncOutcome:
        state = await self._progress.of(patient)
        is_kept_current = self._synchroniser.triggers.is_kept_current(patient)
        now_ms = self._context.wall_ms()
        due = await self._synchroniser.due_types(patient)
        since_ms = self._synchroniser.fresh_since_ms() if is_kept_current else 0
        # ``due`` is None for a chart that is no longer synchronised. Its pull then only clears the state.
        kinds = [kind for kind in due or () if _needs_search(state, kind, since_ms, now_ms)]
        outcome = await self._synchroniser.pull(patient, kinds) if kinds or due is None else ChartSyncOutcome.DONE
        if due and not (kinds or is_kept_current or state.problems):
            await self._progress.mark_idle(patient, state)
        self._schedule(patient, now_ms)
        return outcome

    def _schedule(self, patient: bytes, checked_ms: int = 0) -> None:
        """Plan the next check of a chart: when a copy gets old, or a failed request is to be repeated."""
        if (state := self._progress.files.get(patient)) and _is_followed(state):
            checked_ms = checked_ms or self._context.wall_ms()
            period_ms = self._synchroniser.refresh_ms
            times = (
                *(each.time_ms + period_ms + 1 for each in state.readings.values()),
                *state.retry_times_ms().values(),
            )
            self._plan(patient, min([checked_ms + period_ms + 1, *(each for each in times if each > checked_ms)]))

    def _plan(self, patient: bytes, due_ms: int) -> None:
        if patient not in self._due_ms or due_ms < self._due_ms[patient]:
            self._due_ms[patient] = due_ms
            heapq.heappush(self._queue, (due_ms, patient))

    def _take_due(self) -> list[bytes]:
        taken = list[bytes]()
        now_ms = self._context.wall_ms()
        while self._queue and self._queue[0][0] <= now_ms and len(self.pending) + len(taken) < DUE_AT_ONCE:
            due_ms, patient = heapq.heappop(self._queue)
            if self._due_ms.get(patient) == due_ms:
                del self._due_ms[patient]
                taken.append(patient)
        return taken


def _is_followed(state: ChartSyncState) -> bool:
    """Other states have only the problems of exports or messages."""
    return bool(state.readings or state.notices)


def _needs_search(state: ChartSyncState, kind: str, since_ms: int, now_ms: int) -> bool:
    """Tell whether a type is searched although nobody reads it. ``since_ms`` is 0 unless it is kept current."""
    if state.retry_times_ms().get(kind, math.inf) <= now_ms or state.failed_ms.get(kind, math.inf) < since_ms:
        return True
    # A type with a problem is searched again after a day at the latest.
    if any(each.kind in (kind, WHOLE_CHART) for each in state.problems):
        since_ms = max(since_ms, now_ms - RETRY_MS_MAX)
    return kind not in state.failed_searches() and bool(state.outdated([kind], 0, since_ms))
