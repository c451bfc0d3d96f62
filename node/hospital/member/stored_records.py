"""A worker that goes through a member's stored records once, after an upgrade, and corrects those that need it.

It runs in the background, and stores its place after each batch. So a start goes on where the last one has stopped.
"""

import logging
from abc import abstractmethod
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import ClassVar

import trio
from msgspec import Struct
from msgspec.structs import replace
from typing import override

from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.ids import IdKind
from node.formats.fhir.elements import FhirError
from node.hospital.member.context import MemberContext
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker, run_jobs_concurrently
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, RowDamagedError
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Merger, Rebuild
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.entries import RECORDS
from node.ledger.views.index import LedgerIndex

RECORDS_AT_ONCE = 256
_DAMAGED = (BlobError, SealError, BlobDamagedError, BlobNotFoundError, FhirError, DataKeyDamagedError, RowDamagedError)

log = logging.getLogger("caretrace.custody")


class StoredRecordProgress(Struct, frozen=True, kw_only=True):
    """The last record that was checked, and those that were found and still need their correction."""

    after: bytes | None = None
    is_complete: bool = False
    found: tuple[bytes, ...] = ()
    revision: int = 0
    settings: bytes = b""


def declare_progress(name: str, content: str) -> ValueFamily[bytes, StoredRecordProgress]:
    """Declare the row in which a worker stores its place. After a merger, it goes through the records again."""

    def begin_again(merger: Merger) -> None:
        family.open(merger.own).erase(ONLY)

    family: ValueFamily[bytes, StoredRecordProgress] = ValueFamily(
        name,
        SINGLE,
        StoredRecordProgress,
        content=content,
        on_damage="rebuild",
        at_merger=Rebuild("the adopted records", begin_again),
        at_forget=NO_NAMES,
        after_restore="backup",
    )
    return family


class StoredRecordWorker(Worker[bytes]):
    """Its jobs are the records that ``find`` has returned.

    Attributes:
        progress: its row, from ``declare_progress``.
        revision: a release raises it to have all records checked again.
        settings: a digest of the settings on which ``find`` depends. A change has the same effect.
        corrections_at_once: a correction mostly waits for a block, so several can run together.
    """

    progress: ClassVar[ValueFamily[bytes, StoredRecordProgress]]
    revision: ClassVar[int] = 0
    settings = b""
    corrections_at_once: ClassVar[int] = 1
    needs_current_ledger = True
    retry_s = 60.0

    def __init__(self, context: MemberContext, data_keys: DataKeyStore) -> None:
        super().__init__(context)
        self._row = self.progress.open(data_keys)
        self.finished = trio.Event()
        """Set once all records are checked, and those that were found have had an attempt."""

    @abstractmethod
    def find(self, version: bytes) -> Iterable[bytes]:
        """Return the records to correct because of a version that this member holds, or has held. This blocks."""

    @abstractmethod
    async def correct(self, record: bytes) -> bool:
        """Correct a record. Return False if it must be tried again."""

    @override
    async def pending_jobs(self) -> tuple[bytes, ...]:
        """Check the next records, and return all that are found and not corrected."""
        progress = await in_thread(self._load, reads_only=True)
        if progress.is_complete:
            self.finished.set()
        else:
            with at_priority(Priority.BACKFILL):
                progress = await in_thread(self._check_next, progress)
            await in_thread(self._row.put, ONLY, progress)
            self._rescan_within(0)
        # Those that have failed wait for their retry.
        return tuple(each for each in progress.found if each not in self.pending)

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Correct these records."""
        slots = trio.CapacityLimiter(self.corrections_at_once)

        async def correct(record: bytes) -> bool:
            async with slots:
                return await self.correct(record)

        with at_priority(Priority.BACKFILL):
            failed = await run_jobs_concurrently(keys, correct)
        progress = await in_thread(self._load, reads_only=True)
        done = {*keys} - {*failed}
        left = tuple(record for record in progress.found if record not in done)
        await in_thread(self._row.put, ONLY, replace(progress, found=left))
        return failed

    def _load(self) -> StoredRecordProgress:
        stored = self._row.get(ONLY) or StoredRecordProgress()
        if (stored.revision, stored.settings) == (self.revision, self.settings):
            return stored
        return StoredRecordProgress(found=stored.found, revision=self.revision, settings=self.settings)

    def _check_next(self, progress: StoredRecordProgress) -> StoredRecordProgress:
        following = LedgerIndex(self._context.ledger).list_records(self._context.member, progress.after)
        versions = [*islice(following, RECORDS_AT_ONCE)]
        found = dict.fromkeys(progress.found)
        for version in (each for each in versions if RECORDS.get(self._context.state, each)):
            try:
                found |= dict.fromkeys(self.find(version))
            except _DAMAGED as error:
                name = IdKind.RECORD.id(version)
                log.error("%s cannot check record %s; see caretrace vault verify: %s", self.name, name, error)
        after = versions[-1] if versions else progress.after
        return replace(progress, after=after, is_complete=len(versions) < RECORDS_AT_ONCE, found=(*found,))
