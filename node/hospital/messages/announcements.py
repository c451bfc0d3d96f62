"""Tells each reader's own hospital that this one has messages for them, so that it knows whom to ask and can mail.

An announcement says nothing about the message. Sending it again does no harm.

A *reader* is a patient, or a delegate who may read for them. ``watermarks`` detects that a hospital has lost
announcements, which are then all repeated to it. ``silent`` has the members that have not answered in this round, so
that each costs only one timeout.
"""

import logging
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence

import msgspec
import trio
from typing import override

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.people import PatientRegistered, PractitionerEnrolled
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.row_worker import RowFollowingWorker
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock
from node.hospital.messages.store import MessageStore
from node.hospital.messages.watermarks import AnnouncementWatermarks
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError
from node.hospital.vault.table_rules import BY_PATIENT, Erase, Rebuild
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import PEOPLE, latest_successor_or_self
from node.ledger.views.index import CATCH_UP_S, LedgerIndex
from storage.index_store import IndexUnavailableError

log = logging.getLogger("caretrace.custody")

REPEATS_PER_TURN = 500
"""New announcements are sent between two turns."""
REPEAT_PAUSE_S = 0.02
"""A member answers 100 requests a second, and consensus needs some of them."""

SendMail = Callable[[bytes, bytes], Awaitable[None]]
"""Queues an e-mail to a reader about a patient."""


class MessageAnnouncement(Value, frozen=True):
    """A member has messages about a patient for a reader. ``news_ms`` is the time of the newest unseen one, or 0."""

    reader: Bytes32
    patient: Bytes32
    news_ms: Uint
    height: Uint


class MemberWithMessages(msgspec.Struct, frozen=True):
    """A member that has messages about a patient, and the time of the newest one that was mailed."""

    member: str
    patient: bytes
    mailed_ms: int


_SENDERS = Table(
    "senders",
    BY_PATIENT,
    list[MemberWithMessages],
    content="the hospitals that have announced messages for a reader",
    on_damage="fail",
    at_merger=Rebuild("the hospitals' next announcements"),
    at_forget=Erase(),
    after_restore="backup",
)
ANNOUNCEMENT_SERVICE: PeerRpcMethod[MessageAnnouncement, bool] = PeerRpcMethod(
    "custody.message-waits", Form(MessageAnnouncement, 256), Form(bool, 8), 10.0, lambda _: False
)


class AnnouncementWorker(RowFollowingWorker):
    """Sends this member's announcements, and keeps those of all members for its own people.

    A job is a person: it covers their own messages, and those of the patients for whom they read.
    """

    name = "message_announcements"
    stored_as = b"people with messages to announce"
    retry_s = 30.0
    # A hidden notice appears when a freeze or a delegate's exclusion ends.
    sweep_every_s = 24 * 3600.0

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, store: MessageStore, send_mail: SendMail
    ) -> None:
        super().__init__(context, data_keys, store.feed)
        self._rows = _SENDERS.open(data_keys)
        self._messages = store
        self._send_mail = send_mail
        self._changing = trio.Lock()
        self.watermarks = AnnouncementWatermarks(context, data_keys.store)
        # The members that have stored an announcement since their watermark was raised.
        self._told = set[str]()
        # By member that has lost announcements: the patients that are left to repeat.
        self._backlogs = dict[str, list[bytes]]()
        self._reconnected = set[str]()
        store.on_change = self.enqueue

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the people who may have a new delegate, a key of their own, or another hospital."""
        for _, event in block.events("identity."):
            if not isinstance(event, PatientRegistered | PractitionerEnrolled):
                yield from filter(None, (getattr(event, name, b"") for name in ("patient", "person", "practitioner")))

    def on_connected(self, member: str) -> None:
        """Check a member's watermark when it is back: it may have been restored from an older backup."""
        self._reconnected.add(member)
        self.rescan()

    @override
    async def pending_jobs(self) -> set[bytes]:
        """Also repeat all announcements to the members that have lost some."""
        await super().pending_jobs()
        for member in [*self._reconnected]:
            if not await self.watermarks.is_complete_at(member):
                self._backlogs[member] = await self._messages.list_patients()
            self._reconnected.remove(member)
        for member in [*self._backlogs]:
            await self._continue_backlog(member)
        await self._advance_watermarks()
        return self._stored

    async def _continue_backlog(self, member: str) -> None:
        patients = self._backlogs[member]
        await self._repeat(patients[-REPEATS_PER_TURN:], {member})
        del patients[-REPEATS_PER_TURN:]
        if patients or member in self._reconnected:
            self.rescan()
            return
        await self._store_jobs(self.pending)  # The failed ones must outlast a kill.
        await self.watermarks.advance(member, has_repeated_all=True)
        del self._backlogs[member]
        self._told.discard(member)

    async def _advance_watermarks(self) -> None:
        for member in self._told - self._backlogs.keys():
            if await self.watermarks.advance(member) is False:
                self.on_connected(member)
            self._told.remove(member)

    @override
    async def index_rows(self, names: Sequence[bytes]) -> Sequence[bytes]:
        """Index the open requests of these patients."""
        await self._messages.index_open_requests(names)
        return names

    @override
    async def sweep(self, limit: int) -> bool:
        """Index and announce the next patients' messages again."""
        patients, has_more = await self._messages.sweep(limit)
        await self._repeat(await self.index_rows(patients))
        return has_more

    async def _repeat(self, patients: Iterable[bytes], members: Container[str] | None = None) -> None:
        """Announce again, to all members or to some. A failure becomes a job."""
        silent = set[str]()
        for patient in patients:
            readers = [*self._readers_at(patient, members)]
            if not await self._announce(patient, readers, silent):
                self.enqueue(patient)
            is_sent = any(member not in (self._context.member, *silent) for _, member in readers)
            await trio.sleep(REPEAT_PAUSE_S if is_sent else 0)

    @override
    async def work_for(self, patients: Sequence[bytes]) -> set[bytes]:
        """Announce the messages of these people. Return those for whom a hospital has not answered."""
        unfinished = await self._announce_people(patients)
        await self._advance_watermarks()
        return unfinished

    async def _announce_people(self, patients: Sequence[bytes]) -> set[bytes]:
        silent = set[str]()
        unfinished = {patient for patient in patients if not await self._announce_news(patient, silent)}
        for place, reader in enumerate(patients):
            if (represented := await self._represented_by(reader)) is None:
                return unfinished | {*patients[place:]}
            if not all([await self._announce_news(patient, silent) for patient in represented]):
                unfinished.add(reader)
        return unfinished

    async def _represented_by(self, reader: bytes) -> list[bytes] | None:
        """Return the patients for whom a person reads; None while the ledger's index cannot tell."""
        with trio.move_on_after(CATCH_UP_S):
            try:
                patients = await LedgerIndex(self._context.ledger).patients_of(reader)
                return [each for each in patients if reader in self._messages.readers(each)]
            except IndexUnavailableError as error:
                log.warning("announcements to delegates wait for the ledger's index: %s", error)
        return None

    async def _announce_news(self, patient: bytes, silent: set[str]) -> bool:
        if not await self._messages.of(patient):
            return True
        return await self._announce(patient, [*self._readers_at(patient)], silent)

    def _readers_at(self, patient: bytes, members: Container[str] | None = None) -> Iterator[tuple[bytes, str]]:
        """Yield a patient's readers at all members or at some, each with their hospital."""
        state = self._context.state
        for reader in self._messages.readers(patient):
            if person := PEOPLE.get(state, reader):
                member = latest_successor_or_self(person.member, state)
                if members is None or member in members:
                    yield reader, member

    async def _announce(self, patient: bytes, readers: Iterable[tuple[bytes, str]], silent: set[str]) -> bool:
        """Return whether the hospitals of all these readers have stored the announcement."""
        try:
            return all([await self._announce_to(member, reader, patient, silent) for reader, member in readers])
        except VaultError as error:
            log.error("a patient's messages cannot be announced, and the node retries: %s", error)
            return False

    async def _announce_to(self, member: str, reader: bytes, patient: bytes, silent: set[str]) -> bool:
        context = self._context
        messages = await self._messages.shown_to(reader, patient)
        if not messages:
            return True
        news_ms = max(each.news_ms(reader) for each in messages)
        announcement = MessageAnnouncement(reader, patient, news_ms, context.ledger.head.height)
        if member == context.member:
            await self.record_announcement(member, announcement)
        elif member in silent or not await ANNOUNCEMENT_SERVICE.try_request(context.peers, member, announcement):
            silent.add(member)
            return False
        else:
            self._told.add(member)
        return True

    # --- At the reader's hospital -------------------------------------------------------------------------------------

    @ANNOUNCEMENT_SERVICE.handler
    async def on_announcement(self, peer: str, announcement: MessageAnnouncement) -> bool:
        """Store another member's announcement."""
        if not await self._context.catch_up(announcement.height):
            return False
        try:
            if announcement.reader in self._messages.readers(announcement.patient):
                await self.record_announcement(peer, announcement)
        except VaultError as error:
            log.error("an announcement of %s cannot be stored: %s", peer, error)
            return False
        return True

    async def record_announcement(self, member: str, announcement: MessageAnnouncement) -> None:
        """Store that a member has messages for a reader, and mail them if one is new."""
        reader = announcement.reader
        patient = announcement.patient
        async with self._changing:
            known = await self.senders(reader)
            old = next((each for each in known if (each.member, each.patient) == (member, patient)), None)
            if announcement.news_ms > (old.mailed_ms if old else 0):
                await self._send_mail(reader, patient)
            elif old:
                return
            senders = [
                *(each for each in known if each != old),
                MemberWithMessages(member, patient, announcement.news_ms),
            ]
            await in_thread(self._rows.put, reader, senders)

    async def senders(self, reader: bytes) -> list[MemberWithMessages]:
        """Return the members that have announced messages for a reader."""
        return await in_thread(self._rows.get, reader, reads_only=True) or []

    async def forget(self, reader: bytes) -> None:
        """Destroy a reader's announcements."""
        async with self._changing:
            await in_thread(self._rows.erase, reader)
