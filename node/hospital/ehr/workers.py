"""Schedules chart syncs. Three workers run concurrently, so that an emergency waits for no other chart."""

import heapq
from collections.abc import Iterable, Sequence

from typing_extensions import override

from node.hospital.ehr.client import EhrClient, EhrError, identifier_query
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.sync import FIRST_KINDS, ChartSynchroniser, run_ehr_request
from node.hospital.ehr.sync_triggers import emergency_patients_in, patients_to_sync_in
from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PatientWorker
from node.hospital.member.workers import CommittedBlock, Worker, run_jobs_concurrently
from node.hospital.vault.data_keys import DataKeyStore

CHARTS_AT_ONCE = 4
REFRESHES_AT_ONCE = 2
CHECK_S = 60.0


class SyncScheduler:
    """Picks a few charts for each round of a worker. Failed charts go last, so that they block no other."""

    def __init__(self, follower: Worker[bytes], pulls: ChartSynchroniser, at_once: int) -> None:
        """Schedule the jobs of one worker."""
        self._follower, self._pulls, self._at_once = follower, pulls, at_once
        self._failed: dict[bytes, int] = {}
        self.urgent: set[bytes] = set()
        """The patients for whom somebody is waiting."""

    async def sync_next(self, patients: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts, and return the unfinished patients."""
        chosen = heapq.nsmallest(
            self._at_once, patients, key=lambda each: (self._failed.get(each, 0), each not in self.urgent)
        )
        failed = await run_jobs_concurrently(chosen, lambda each: self._pulls.pull(each, self._pulls.kinds))
        for each in chosen:
            count = self._failed.pop(each, 0)
            if each in failed:
                self._failed[each] = count + 1
            else:
                self.urgent.discard(each)
        others = [each for each in patients if each not in chosen]
        if len(failed) < len(chosen):
            self._follower.enqueue(*others)
        return [*failed, *others]


class FullSyncWorker(PatientWorker):
    """Synchronises a whole chart after a consent, a treatment or an emergency, and after a message of the EHR."""

    name = "source_files"
    stored_as = b"patients for the source"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, pulls: ChartSynchroniser) -> None:
        """Do nothing before ``run``."""
        super().__init__(context, data_keys)
        self.turns = SyncScheduler(self, pulls, CHARTS_AT_ONCE)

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

    def __init__(self, context: MemberContext, pulls: ChartSynchroniser, files: FullSyncWorker) -> None:
        """``files`` does the rest of each chart."""
        super().__init__(context)
        self._pulls, self._files = pulls, files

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
        self._files.turns.urgent.update(keys)
        return await run_jobs_concurrently(keys, self._advance)

    async def _advance(self, patient: bytes) -> bool:
        due = [kind for kind in await self._pulls.due_types(patient) or () if kind in FIRST_KINDS]
        if due and await self._pulls.pull(patient, due[:1]):
            self.enqueue(patient)
        else:
            # After a failure too: the other worker goes on with the other types, and retries this one.
            self._files.enqueue(patient)
        return True


class PeriodicSyncWorker(Worker[bytes]):
    """Periodically synchronises each readable chart, and checks that an idle EHR still responds."""

    name = "source_refresh"
    rescan_s = CHECK_S
    needs_current_ledger = True

    def __init__(
        self, context: MemberContext, pulls: ChartSynchroniser, progress: SyncStateStore, ehr: EhrClient, system: str
    ) -> None:
        """``system`` is the hospital's MRN system."""
        super().__init__(context)
        self._pulls, self._progress, self._ehr, self._system = pulls, progress, ehr, system
        self._turns = SyncScheduler(self, pulls, REFRESHES_AT_ONCE)

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the charts that were last synchronised ``refresh_minutes`` ago, or are marked as changed."""
        if self._ehr.outage or self._context.wall_ms() - self._ehr.answered_ms >= CHECK_S * 1000 / 2:
            try:
                await run_ehr_request(self._ehr.search, identifier_query("Patient", f"{self._system}|caretrace-check"))
            except EhrError as error:
                self._ehr.outage = str(error)
        since_ms, files = self._pulls.fresh_since_ms(), await self._progress.load()
        followed = ((patient, each) for patient, each in files.items() if each.readings or each.notices)
        old = [patient for patient, each in followed if each.outdated(self._pulls.kinds, 0, since_ms)]
        # A chart whose consents cover only some types always lacks the others.
        return [patient for patient in old if await self._pulls.due_types(patient) != []]

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts."""
        return await self._turns.sync_next(keys)
