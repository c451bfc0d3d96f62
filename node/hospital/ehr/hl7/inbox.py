"""The durable inbox of the HL7 v2 feed. Integration engines seldom repeat a message, so the node keeps the queue.

A message is synced to the disk with an *entry*, which describes it and also stays in memory. It stays until it is
*carried out*: applied to the patient index, the visits and the chart. A crash in between repeats that. A patient's
messages run in their order of arrival, and those of different patients run together. Routine ones, such as results,
go in waves (``member.waves``). An urgent message joins none, and neither do those that it waits for. Where more
results wait for one patient than her wave has patients, the first takes the others along to the ledger.

* While the ledger or the disk fails, the failure is *transient*. The message is tried again after five seconds, and its
  patient's later messages wait. If only the vault's files fail, they pass it, unless it is an ADT message: a letter
  that waits for the bucket holds up no allergy.
* A refused message is *parked*: later ones pass it, and it is tried again when its patient's entry in the index
  changes, or when it is sent again. An internal error parks it too, so that one message cannot stop the feed.
* An *unusable* message cannot be understood, for example because it is damaged. It is parked from the start. If it
  protects a patient, it first gets one turn, to set that protection. So does a message in an unknown code page, for
  ``partial_messages``.
* Once the inbox is more than half full, it is *crowded*, and takes no more unusable messages. It never takes an
  unusable message about a patient who has opted out. In both cases only a gap is kept, so that readers know. A message
  that protects a patient is exempt from both rules.
* After a start, the worker waits until the node has asked its peers for objections, which a restored node may lack.

Example: a result comes for an MRN that has no chart and cannot get one yet, and is parked. The patient's admission
passes it, and registers her. The result is then tried again, stored, and removed from the inbox.
"""

import dataclasses
import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import NamedTuple, override

import trio
from msgspec.structs import replace

from node.formats.hl7v2.charsets import Hl7File
from node.formats.hl7v2.events import Hl7Event, parse_hl7_event, salvage_event_s, salvage_patients
from node.hospital.ehr.hl7.adt import AdtHandler
from node.hospital.ehr.hl7.describer import MessageDescriber
from node.hospital.ehr.hl7.encodings import encoding_error
from node.hospital.ehr.hl7.errors import (
    DISCARDED,
    ENCODING,
    INVALID,
    Hl7MessageError,
    StayNotStoredError,
)
from node.hospital.ehr.hl7.feed_log import FeedLog
from node.hospital.ehr.hl7.inbox_queue import RETRY_S, InboxQueue
from node.hospital.ehr.hl7.inbox_store import DiscardedMessages, InboxEntry, InboxStore, MessageFailure
from node.hospital.ehr.hl7.partial_messages import PartialMessageHandler
from node.hospital.ehr.hl7.unusable import UnusableMessage
from node.hospital.member.context import MemberContext
from node.hospital.member.joint_writes import JointWriter
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock, joining_waves
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.unclaimed import PatientRegistrar, PatientRegistrationError
from node.hospital.records.derivation.first_reports import MESSAGE_BYTES_MAX, TOGETHER_MAX
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import (
    DataKeyDamagedError,
    NoSecondPlaceError,
    RowDamagedError,
    VaultError,
    VaultFullError,
    VaultUnreachableError,
)
from node.hospital.vault.store import deferred_fsync
from node.hospital.vault.vault import SMALL_BYTES_MAX

MESSAGES_MAX = 100_000
"""Limits memory: each message has an entry there."""
CROWDED_SHARE = 0.5
"""The rest of the inbox is kept free for messages that can be carried out."""
TURN_S = 20.0
"""How long a sender that waits for the commit waits for its patient's earlier messages."""
_DISK_FAILURE = "the node cannot use its disk now"
_FILES_FAILURE = "the node cannot store or open large records now"

log = logging.getLogger("caretrace.source")


class InboxFullError(VaultFullError):
    """The inbox has reached one of its limits."""

    code = "source.inbox_full"


class InboxMetrics(NamedTuple):
    """Counts of messages, the age of the oldest waiting one, and the share of the inbox that is used."""

    waiting: int
    parked: int
    delay_s: float
    used: float


def _is_routine_result(entry: InboxEntry) -> bool:
    is_plain = not (entry.restricts_reads or entry.failure or entry.identifiers or entry.people)
    return entry.kind == "ORU" and is_plain and entry.size_bytes <= MESSAGE_BYTES_MAX


def _without_times(notice: Hl7Event) -> Hl7Event:
    untimed = dataclasses.replace(notice, event_s=0, recorded_s=0, sent_s=0, occurred=None, sent=None)
    return dataclasses.replace(untimed, fingerprint="", is_correction=False)


class Hl7Inbox(SingleJobWorker):
    """Carries out the messages in one hospital's inbox. Those of different patients run together, and share blocks.

    Attributes:
        outcomes: counts each message since the start once: when it leaves the inbox, or does not enter it.
        count_at_start: how many messages the node has found in the inbox.
    """

    name = "source_inbox"
    follows_blocks = False
    needs_current_ledger = True
    retry_s = 1.0

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeyStore,
        describer: MessageDescriber,
        handler: AdtHandler,
        partial_handler: PartialMessageHandler,
        registrar: PatientRegistrar,
        feed_log: FeedLog,
        bytes_max: int,
    ) -> None:
        super().__init__(context)
        self.store = InboxStore(data_keys)
        self.discarded = DiscardedMessages(data_keys)
        self.outcomes = Counter[str]()
        self.count_at_start = 0
        self._describer = describer
        self._handler = handler
        self._partial_handler = partial_handler
        self._registrar = registrar
        self._feed_log = feed_log
        self._data_keys = data_keys
        self._bytes_max = bytes_max
        self._queue = InboxQueue()
        self._removals = JointWriter(data_keys.store)
        self._is_loaded = False
        self._serial = 0
        self._changing = WaveLock()
        self._watchers = trio.lowlevel.ParkingLot()

    async def load(self) -> InboxQueue:
        """Return the entries, which only this class changes. The first call reads them."""
        if not self._is_loaded:
            await self._read_entries()
        return self._queue

    async def _read_entries(self) -> None:
        async with self._changing:
            if not self._is_loaded:
                for entry in await in_thread(self._read_and_repair):
                    self._queue.put(entry)
                    self._serial = entry.serial
                self.count_at_start = len(self._queue.entries)
                self._is_loaded = True

    def _read_and_repair(self) -> list[InboxEntry]:
        """Return the stored entries. Rebuild the damaged ones from their messages."""
        entries = self.store.entries()
        for name, serial, message in self.store.orphans(entries):
            try:
                entry = replace(self._describer.describe_stored(message), id=name, serial=serial)
                entries.append(entry)
                self.store.update(entry)
            except (Hl7MessageError, VaultError) as error:
                log.error("the damaged entry of message %s in the inbox cannot be replaced: %s", name, error.code)
        return sorted(entries, key=lambda each: each.serial)

    async def add(self, entry: InboxEntry, message: bytes) -> bool:
        """Sync a message to the disk. Return False for a resend of one that is here, which is tried again.

        Raises:
            Hl7MessageError: it is unusable, and at most its gap is kept.
            VaultError: the message is not kept.
        """
        queue = await self.load()
        async with self._changing:
            if known := queue.entries.get(entry.id):
                if known.is_parked:  # Its row may be damaged.
                    await in_thread(self.store.add, known, message)
                self.retry([entry.id])
                self.outcomes["resent"] += 1
                return False
            if entry.protects:
                entry = replace(entry, failure=None)  # Even an unusable one gets its turn, to set the protection.
            else:
                self._data_keys.require_second_place()
            if entry.failure and (self.is_crowded() or await in_thread(self.is_unwanted, entry)):
                await in_thread(self._leave_gap, entry)
                raise Hl7MessageError(entry.failure.code, entry.failure.detail)
            if len(queue.entries) >= MESSAGES_MAX or queue.size_bytes + entry.size_bytes > self._bytes_max:
                raise InboxFullError("the inbox is full; see: caretrace source inbox")
            if entry.failure and entry.failure.code == ENCODING:
                entry = replace(entry, failure=None)
            self._serial += 1
            entry = replace(entry, serial=self._serial)
            await in_thread(self.store.add, entry, message)
            queue.put(entry)
        self._wake_up()
        return True

    def is_unwanted(self, entry: InboxEntry) -> bool:
        """Tell whether the patient of a message has opted out, or is forgotten. This blocks."""
        return bool(self._registrar.objections.find(entry.mrns)) or self._registrar.is_forgotten(entry.mrns)

    def _leave_gap(self, entry: InboxEntry) -> None:
        mrns = [each for each in entry.mrns if not self._registrar.is_forgotten([each])]
        self.discarded.add(mrns, entry.content, entry.types)

    def retry(self, ids: Iterable[str]) -> None:
        """Have some messages tried again at once."""
        for entry in filter(None, map(self._queue.entries.get, ids)):
            if entry.id not in self._queue.running:
                self._queue.put(replace(entry, failure=None))
                self._wake_up()

    async def discard(self, name: str, *, leaves_gap: bool) -> bool:
        """Remove a message. Return False if it is running, or is not here any more."""
        queue = await self.load()
        async with self._changing:
            if (entry := queue.entries.get(name)) is None or name in queue.running:
                return False
            queue.put(replace(entry, failure=MessageFailure(DISCARDED, "it is being discarded", "refused")))
            queue.running.add(name)  # Nothing retries it meanwhile.
            try:
                if leaves_gap:
                    await in_thread(self._leave_gap, entry)
                await in_thread(self.store.remove, entry)
            except BaseException:
                queue.put(entry)
                raise
            else:
                self._remove(entry, "removed")
            finally:
                queue.running.remove(name)
                self._wake_up()
        return True

    async def carry_out_now(self, name: str) -> MessageFailure | None:
        """Carry out a message, and first those before it, for a caller who waits. Return why it is still here."""
        queue = self._queue
        deadline = trio.current_time() + TURN_S
        while (entry := queue.entries.get(name)) and not entry.lets_others_pass:
            first = queue.first_before(entry)
            if first.id != name and trio.current_time() > deadline:
                return MessageFailure("http.busy", "earlier messages of this patient are still waiting", "transient")
            if first.id not in queue.running:
                queue.start(first)
                await self._run(first)
            while first.id in queue.running:
                await self._watchers.park()
            if (after := queue.entries.get(first.id)) and after.failure and not after.lets_others_pass:
                return after.failure
        return entry.failure if entry else None

    def metrics(self) -> InboxMetrics:
        """Count from memory."""
        queue = self._queue
        return InboxMetrics(queue.waiting_count, len(queue.parked), self.delay_s(), self.used_share())

    def is_crowded(self) -> bool:
        """Tell whether the messages that are unusable, or have no chart, must make room."""
        return self.used_share() > CROWDED_SHARE

    def used_share(self) -> float:
        """Return how much of the nearer limit is used, from 0 to 1."""
        return max(len(self._queue.entries) / MESSAGES_MAX, self._queue.size_bytes / self._bytes_max)

    @override
    def pending_count(self) -> int:
        """Count the waiting messages."""
        return self._queue.waiting_count or super().pending_count()

    @override
    def delay_s(self) -> float:
        """Return how long the oldest message that is not parked has waited."""
        now_ms = self._context.wall_ms()
        entries = self._queue.entries.values() if self._queue.waiting_count else ()
        return max(now_ms - next((each.received_ms for each in entries if not each.is_parked), now_ms), 0) / 1000

    @override
    async def do(self) -> bool:
        """Start each message as soon as it has its turn, until none is running."""
        queue = await self.load()
        # A restored inbox may have messages of patients who have objected since.
        if queue.waiting_count and await self._registrar.lacks_tombstones():
            return False
        async with trio.open_nursery() as nursery:
            while self._start_next(nursery):
                with trio.move_on_after(self.retry_s):
                    await self._watchers.park()
        return not queue.waiting_count

    def _start_next(self, nursery: trio.Nursery) -> bool:
        self._queue.end_pauses(trio.current_time())
        while entry := self._queue.take_next():
            self._queue.start(entry)
            nursery.start_soon(self._run, entry)
        return bool(self._queue.running)

    def _remove(self, entry: InboxEntry, outcome: str) -> None:
        self._queue.remove(entry)
        self.outcomes[outcome] += 1
        self._feed_log.record_departure(entry.id, outcome)

    def _wake_up(self) -> None:
        self._watchers.unpark_all()
        self.enqueue(None)

    async def _run(self, entry: InboxEntry) -> None:
        """Make one attempt at an entry that the caller has started in the queue."""
        try:
            # A large one may wait for the vault's files, and would keep one of the waves' few threads.
            is_small = entry.size_bytes <= SMALL_BYTES_MAX
            with at_priority(Priority.FEED), joining_waves(lambda: is_small and self._queue.others_in_wave(entry) > 0):
                outcome = await self._attempt(entry)
            if isinstance(outcome, MessageFailure):
                await self._record_failure(self._queue.entries[entry.id], outcome)
            else:
                self._remove(entry, outcome)
                if entry.failure:  # The vault's files may be back.
                    self._queue.stop_waiting_for_files(self._queue.waiting_for_files)
        finally:
            self._queue.finish(entry)
            self._wake_up()

    async def _attempt(self, entry: InboxEntry) -> MessageFailure | str:
        try:
            # Such an entry may be an unusable message's. Today's settings and patients may make that usable.
            if entry.identifiers or entry.people or not entry.mrns:
                entry = await self._describe_again(entry)
            found = await in_thread(self._read, entry, reads_only=True)
            outcome = await self._carry_out(entry, *found) if found else "removed"
            with deferred_fsync():  # Carrying it out again changes nothing.
                await self._removals.write(partial(self.store.remove, entry))
        except StayNotStoredError as error:
            # The admission or discharge has taken effect. The message is parked only for its Encounter.
            return MessageFailure(error.code, str(error), "stay")
        except (Hl7MessageError, PatientRegistrationError) as error:
            return MessageFailure(error.code, str(error), "transient" if error.is_transient else "refused")
        except NoSecondPlaceError as error:
            return MessageFailure(error.code, str(error), "transient")
        except (VaultFullError, VaultUnreachableError) as error:
            if error.is_of_files and entry.kind != "ADT":
                return MessageFailure(error.code, _FILES_FAILURE, "files")
            return MessageFailure(error.code, _DISK_FAILURE, "transient")
        except VaultError as error:
            return MessageFailure(error.code, "a row of the store is damaged; see: caretrace vault verify", "refused")
        except Exception:  # Otherwise this message would stop the feed, also after a restart.
            log.exception("message %s of the inbox has caused an internal error", entry.id)
            return MessageFailure("source.failed", "the node has a bug; please report its log", "refused")
        return outcome

    def _read(self, entry: InboxEntry) -> tuple[Hl7Event, bytes] | None:
        if (message := self.message(entry)) is None:
            return None
        if message.fault:  # It was accepted under another setting, or by an earlier release.
            raise encoding_error(message)
        return parse_hl7_event(message, self._describer.forms), message

    def message(self, entry: InboxEntry) -> Hl7File | None:
        """Return the message of an entry in its sender's encoding; None if it was erased. This blocks."""
        stored = self.store.message(entry)
        return self._describer.decode(stored) if stored else None

    async def _describe_again(self, entry: InboxEntry) -> InboxEntry:
        """Find the patients of a message that was unusable. Raise ``Hl7MessageError`` if it still is."""
        if (message := await in_thread(self.store.message, entry, reads_only=True)) is None:
            return entry
        now = await in_thread(self._describer.describe_stored, message, reads_only=True)
        if now.failure:
            if entry.protects:
                await self._set_protections(message)
            now = replace(now, protects=())  # A retry must not set what a later message has ended.
        entry = replace(entry, mrns=now.mrns, people=now.people, protects=now.protects, relates_mrns=now.relates_mrns)
        self._queue.put(entry)
        if now.failure:
            if now.failure.code == ENCODING:
                await self._partial_handler.carry_out(message)
            raise Hl7MessageError(now.failure.code, now.failure.detail)
        return entry

    async def _set_protections(self, unusable: bytes) -> None:
        patients = await in_thread(salvage_patients, unusable, self._describer.forms)
        event_s = await in_thread(salvage_event_s, unusable)
        for mrn, reasons in self._describer.protections_in(patients).items():
            await self._handler.visits.protect(mrn, reasons, event_s)

    async def _carry_out(self, entry: InboxEntry, notice: Hl7Event, message: bytes) -> str:
        behind = self._queue.behind(entry, TOGETHER_MAX - 1) if _is_routine_result(entry) else []
        along = behind if len(behind) > self._queue.others_in_wave(entry) else []
        outcome = await self._handler.carry_out(notice, message, self._read_alike(notice, along))
        # A corrected resend replaces the parked message.
        if self._queue.parked:
            for each in self._queue.of_mrns((*entry.mrns, *self._describer.people_in(notice.subjects))):
                if each.is_parked and (each.content == entry.content or await self._is_mended_by(each, message)):
                    await self.discard(each.id, leaves_gap=False)
        return outcome

    def _read_alike(self, notice: Hl7Event, entries: Iterable[InboxEntry]) -> Iterator[bytes]:
        """Yield messages as long as they are results that say the same of their patient and visit. This blocks."""
        with suppress(Hl7MessageError, VaultError, ValueError):  # That message's own turn reports it.
            for entry in takewhile(_is_routine_result, entries):
                found = self._read(entry)
                if found is None or _without_times(found[0]) != _without_times(notice):
                    return
                yield found[1]

    async def _is_mended_by(self, parked: InboxEntry, message: bytes) -> bool:
        def compare() -> bool:
            with suppress(RowDamagedError, DataKeyDamagedError):  # It stays parked, and a retry names the damage.
                unusable = UnusableMessage.decode(self.store.message(parked) or b"")
                return unusable is not None and unusable.is_repeated_in(message)
            return False

        is_damaged = parked.failure is not None and parked.failure.code == INVALID
        return is_damaged and await in_thread(compare, reads_only=True)

    async def _record_failure(self, entry: InboxEntry, failure: MessageFailure) -> None:
        failed = replace(entry, failure=failure)
        if failed.is_parked:
            try:
                await in_thread(self.store.update, failed)
            except VaultError as error:
                failed = replace(entry, failure=MessageFailure(error.code, _DISK_FAILURE, "transient"))
        if entry.failure is None:
            log.warning("an HL7 message is not carried out yet (%s); see: caretrace source inbox", failure.code)
        self._queue.put(failed, trio.current_time() + RETRY_S)
