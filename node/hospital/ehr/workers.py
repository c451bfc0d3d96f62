"""Schedules chart syncs. Three workers run concurrently, so that an emergency waits for no other chart."""

import heapq
from collections.abc import Iterable, Sequence

from typing_extensions import override

from node.hospital.ehr.ehr import Ehr, EhrError, by_identifier
from node.hospital.ehr.progress import ProgressStore
from node.hospital.ehr.sync import FIRST_KINDS, Pulls, ask
from node.hospital.ehr.sync_triggers import emergencies_in, occasions_in
from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PatientFollower
from node.hospital.member.workers import CommittedBlock, Follower, unfinished_of
from node.hospital.vault.data_keys import DataKeys

FILES_AT_ONCE = 4
REFRESHES_AT_ONCE = 2
CHECK_S = 60.0


class Turns:
    """Picks a few charts for each round of a worker. Failed charts go last, so that they block no other."""

    def __init__(self, follower: Follower[bytes], pulls: Pulls, at_once: int) -> None:
        """Schedule the jobs of one worker."""
        self._follower, self._pulls, self._at_once = follower, pulls, at_once
        self._failed: dict[bytes, int] = {}
        self.urgent: set[bytes] = set()
        """The patients for whom somebody is waiting."""

    async def take(self, patients: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts, and return the unfinished patients."""
        chosen = heapq.nsmallest(
            self._at_once, patients, key=lambda each: (self._failed.get(each, 0), each not in self.urgent)
        )
        failed = await unfinished_of(chosen, lambda each: self._pulls.pull(each, self._pulls.kinds))
        for each in chosen:
            count = self._failed.pop(each, 0)
            if each in failed:
                self._failed[each] = count + 1
            else:
                self.urgent.discard(each)
        others = [each for each in patients if each not in chosen]
        if len(failed) < len(chosen):
            self._follower.want(*others)
        return [*failed, *others]


class WholeFiles(PatientFollower):
    """Synchronises a whole chart after a consent, a treatment or an emergency, and after a message of the EHR."""

    name = "source_files"
    stored_as = b"patients for the source"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, data_keys: DataKeys, pulls: Pulls) -> None:
        """Do nothing before ``run``."""
        super().__init__(context, data_keys)
        self.turns = Turns(self, pulls, FILES_AT_ONCE)

    @override
    def keys_in(self, block: CommittedBlock) -> list[bytes]:
        """Return the patients with a new sync trigger."""
        return occasions_in(block)

    @override
    async def work_for(self, patients: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts."""
        return await self.turns.take(patients)


class FirstFacts(Follower[bytes]):
    """Copies allergies, medicines and diagnoses at once: in an emergency, and when somebody searches for them."""

    name = "source_first"

    def __init__(self, context: MemberContext, pulls: Pulls, files: WholeFiles) -> None:
        """``files`` does the rest of each chart."""
        super().__init__(context)
        self._pulls, self._files = pulls, files

    @override
    def keys_in(self, block: CommittedBlock) -> list[bytes]:
        """Return the patients of new emergencies."""
        return emergencies_in(block)

    @override
    async def keys_due(self) -> Iterable[bytes]:
        """Return nothing: ``FullSyncWorker`` finds what a node has missed, and a search makes it urgent again."""
        return ()

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Copy the next type of each patient. So a second emergency waits for one search, not for four."""
        self._files.turns.urgent.update(keys)
        return await unfinished_of(keys, self._advance)

    async def _advance(self, patient: bytes) -> bool:
        due = [kind for kind in await self._pulls.due(patient) or () if kind in FIRST_KINDS]
        if due and await self._pulls.pull(patient, due[:1]):
            self.want(patient)
        else:
            # After a failure too: the other worker goes on with the other types, and retries this one.
            self._files.want(patient)
        return True


class Refreshes(Follower[bytes]):
    """Periodically synchronises each readable chart, and checks that an idle EHR still responds."""

    name = "source_refresh"
    rescan_s = CHECK_S
    needs_current_ledger = True

    def __init__(self, context: MemberContext, pulls: Pulls, progress: ProgressStore, ehr: Ehr, system: str) -> None:
        """``system`` is the hospital's MRN system."""
        super().__init__(context)
        self._pulls, self._progress, self._ehr, self._system = pulls, progress, ehr, system
        self._turns = Turns(self, pulls, REFRESHES_AT_ONCE)

    @override
    async def keys_due(self) -> list[bytes]:
        """Return the charts that were last synchronised ``refresh_minutes`` ago, or are marked as changed."""
        if self._ehr.outage or self._context.wall_ms() - self._ehr.answered_ms >= CHECK_S * 1000 / 2:
            try:
                await ask(self._ehr.search, by_identifier("Patient", f"{self._system}|caretrace-check"))
            except EhrError as error:
                self._ehr.outage = str(error)
        since_ms, files = self._pulls.fresh_since_ms(), await self._progress.load()
        followed = ((patient, each) for patient, each in files.items() if each.readings or each.notices)
        old = [patient for patient, each in followed if each.outdated(self._pulls.kinds, 0, since_ms)]
        # A chart whose consents cover only some types always lacks the others.
        return [patient for patient in old if await self._pulls.due(patient) != []]

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Synchronise the next charts."""
        return await self._turns.take(keys)
