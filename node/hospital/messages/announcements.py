"""Tells each reader's own hospital that this one has messages for them, so that it knows whom to ask and can mail.

An announcement says nothing about the message. Sending it again does no harm.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence

import msgspec
import trio
from typing_extensions import override

from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, Worker
from node.hospital.messages.store import MessageStore
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import PEOPLE, latest_successor_or_self

log = logging.getLogger("caretrace.custody")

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


ANNOUNCEMENT_SERVICE: PeerRpcMethod[MessageAnnouncement, bool] = PeerRpcMethod(
    "custody.message-waits", Form(MessageAnnouncement, 256), Form(bool, 8), 10.0, lambda _: False
)


class AnnouncementWorker(Worker[bytes]):
    """Sends this member's announcements, and keeps those of all members for its own people. A job is a patient."""

    name = "message_announcements"
    retry_s = 30.0
    # A merger gives readers another hospital.
    rescan_s = 24 * 3600.0
    needs_current_ledger = True

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, store: MessageStore, send_mail: SendMail
    ) -> None:
        """Announce the messages in ``store``."""
        super().__init__(context)
        self._rows = data_keys.rows("senders")
        self._store = store
        self._send_mail = send_mail
        self._changing = trio.Lock()
        self._patients = set[bytes]()
        # By member, reader and patient: the ``news_ms`` that the member has confirmed.
        self._told = dict[tuple[str, bytes, bytes], int]()
        store.on_change = self.enqueue

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the patients with messages who have a new delegate, or of whom a reader has another hospital."""
        if self._patients:
            for _, event in block.events("identity."):
                people = {getattr(event, name, b"") for name in ("patient", "person")}
                yield from people & self._patients
                yield from (patient for _, reader, patient in self._told if reader in people)

    @override
    async def pending_jobs(self) -> set[bytes]:
        """Return all patients with messages."""
        self._patients |= {*await self._store.open_counts()}
        return {*self._patients}

    def on_connected(self, member: str) -> None:
        """Tell a member again when it is back: it may have been restored from an older backup."""
        told = [each for each in self._told if each[0] == member]
        for each in told:
            del self._told[each]
        self.enqueue(*self.pending, *(patient for _, _, patient in told))

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Announce the messages of these patients. Return those of whom a hospital has not answered."""
        self._patients.update(keys)
        silent, unfinished = set[str](), []
        for patient in keys:
            try:
                if not all([await self._announce(each, patient, silent) for each in self._store.readers(patient)]):
                    unfinished.append(patient)
            except VaultError as error:
                log.error("a patient's messages cannot be announced, and the node retries: %s", error)
                unfinished.append(patient)
        return unfinished

    async def _announce(self, reader: bytes, patient: bytes, silent: set[str]) -> bool:
        context, messages = self._context, await self._store.shown_to(reader, patient)
        person = PEOPLE.get(context.state, reader)
        if person is None or not messages:
            return True
        member, news_ms = (
            latest_successor_or_self(person.member, context.state),
            max(each.news_ms(reader) for each in messages),
        )
        if self._told.get((member, reader, patient), -1) >= news_ms:
            return True
        announcement = MessageAnnouncement(reader, patient, news_ms, context.ledger.head.height)
        if member == context.member:
            await self.record_announcement(member, announcement)
        elif member in silent or not await ANNOUNCEMENT_SERVICE.try_request(context.peers, member, announcement):
            silent.add(member)
            return False
        self._told[member, reader, patient] = news_ms
        return True

    # --- At the reader's hospital -------------------------------------------------------------------------------------

    @ANNOUNCEMENT_SERVICE.handler
    async def on_announcement(self, peer: str, announcement: MessageAnnouncement) -> bool:
        """Store another member's announcement."""
        if not await self._context.catch_up(announcement.height):
            return False
        try:
            if announcement.reader in self._store.readers(announcement.patient):
                await self.record_announcement(peer, announcement)
        except VaultError as error:
            log.error("an announcement of %s cannot be stored: %s", peer, error)
            return False
        return True

    async def record_announcement(self, member: str, announcement: MessageAnnouncement) -> None:
        """Store that a member has messages for a reader, and mail them if one is new."""
        reader, patient = announcement.reader, announcement.patient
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
            await in_thread(self._rows.put, reader, msgspec.msgpack.encode(senders))

    async def senders(self, reader: bytes) -> list[MemberWithMessages]:
        """Return the members that have announced messages for a reader."""
        row = await in_thread(self._rows.get, reader, reads_only=True)
        return msgspec.msgpack.decode(row, type=list[MemberWithMessages]) if row else []

    async def forget(self, reader: bytes) -> None:
        """Destroy a reader's announcements."""
        async with self._changing:
            await in_thread(self._rows.erase, reader)
