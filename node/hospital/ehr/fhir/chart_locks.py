"""Locks a chart for one synchronisation task at a time, with the index of the resources copied into it.

That *copy index* is a ``SyncedResourceIndex`` (``node.hospital.ehr.progress`` explains its fields). A task changes
``target.copies`` in place, and the lock stores it at the end. An entry with an empty ``digest`` is ingested again.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from copy import copy
from weakref import WeakValueDictionary

import trio
from msgspec.structs import replace

from node.hospital.ehr.fhir.former_copies import InheritedSyncIndexMerger
from node.hospital.ehr.fhir.ingest import NO_FILE, ChartSyncTarget, EhrIngester
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.progress import SyncedResourceIndex, SyncStateStore
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.people.mpi_store import MpiStore
from node.ledger.contracts.entries import PEOPLE, Patient

NOBODY = EhrPerson((), "")
"""The placeholder person of a task that ingests nothing."""


class ChartLocks:
    """Gives tasks exclusive access to the charts of one member's patients."""

    def __init__(
        self,
        context: MemberContext,
        index_store: MpiStore,
        ingester: EhrIngester,
        progress: SyncStateStore,
        former: InheritedSyncIndexMerger,
    ) -> None:
        self._context = context
        self._index_store = index_store
        self._intake = ingester
        self._progress = progress
        self._former = former
        self._locks = WeakValueDictionary[bytes, trio.Lock]()

    async def mrns_of(self, patient: bytes) -> tuple[str, ...]:
        """Return a patient's MRNs in the EHR. An MRN entered without a system counts as the hospital's."""
        return await in_thread(self._index_store.mrns_of, patient, reads_only=True)

    @asynccontextmanager
    async def lock(self, patient: bytes, person: EhrPerson, *, is_live: bool) -> AsyncIterator[ChartSyncTarget]:
        """Lock a chart, and store its index afterwards. Unmerged EHR patients are removed from ``person``."""
        async with self._locks.setdefault(patient, trio.Lock()):
            stored = await self._progress.copies(patient)
            copies = await in_thread(self._load_current, patient, stored)
            labels = {each: person.mrn_of(each, self._index_store.system) for each in person.ids}
            copies.patients |= labels
            person = person.without({each for each, mrn in labels.items() if mrn in copies.separated})
            state = await self._progress.of(patient)
            target = ChartSyncTarget(
                patient=patient, person=person, copies=copies, answers=state.answers, is_live=is_live
            )
            try:
                yield target
            finally:
                # Also after an error: a record that this list lacks would not be withdrawn.
                with trio.CancelScope(shield=True):
                    if copies != stored:
                        await self._progress.store_copies(patient, copies)

    async def withdraw(self, target: ChartSyncTarget, name: str, record: str, belongs_to: bytes | None = None) -> bool:
        """Withdraw the record of a resource, like ``EhrIngester.withdraw``."""
        was_current = await self._intake.withdraw(target.patient, record, belongs_to, name)
        if before := target.copies.entries.get(name):
            target.copies.entries[name] = replace(before, digest="", is_withdrawn=True)
        return was_current

    async def other_chart(self, target: ChartSyncTarget, mrns: Iterable[str]) -> bytes:
        """Return another chart of this hospital with one of these MRNs, or ``NO_FILE``."""
        owners = await in_thread(lambda: [*map(self._index_store.mrn_index.owner, mrns)], reads_only=True)
        return next((each for each in owners if each and each != target.patient), NO_FILE)

    def _load_current(self, patient: bytes, stored: SyncedResourceIndex) -> SyncedResourceIndex:
        with self._index_store.cached_reads():
            copies = self._current(patient, stored, self._index_store.mrns_of(patient))
            self._former.add_to(patient, copies)
        # None marks an index that release 0.11.1 or an earlier one has stored.
        if copies.sharing_documents is None:
            self._intake.upgrade_documents(patient, copies)
        return copies

    def _current(self, patient: bytes, stored: SyncedResourceIndex, mrns: tuple[str, ...]) -> SyncedResourceIndex:
        """Return a mutable copy of the index, without the data that new MRNs or a new consent have invalidated."""
        entry = PEOPLE.get(self._context.state, patient)
        consent = entry.newest_consent if isinstance(entry, Patient) else None
        entries = copy(stored.entries)
        if stored.numbers != mrns:
            # Records may have moved with an MRN, so everything is compared again.
            entries = {name: replace(each, digest="") for name, each in entries.items()}
        return replace(
            stored,
            numbers=mrns,
            entries=entries,
            consent=consent,
            # A new consent may let this hospital add what the ledger has refused before.
            denied=copy(stored.denied) if consent == stored.consent else {},
            patients=copy(stored.patients),
            # An MRN that the chart has got back no longer counts as another person's.
            separated={mrn: each for mrn, each in stored.separated.items() if mrn not in mrns},
        )
