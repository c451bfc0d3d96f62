"""Puts each HL7 v2 message into the inbox, and acknowledges it as ``source.mllp_ack`` says.

With ``received``, the acknowledgement follows as soon as the message is on the disk. With ``committed``, it waits until
the message is carried out. AA accepts a message. A rejection that ``is_transient`` asks for a resend.
"""

from contextlib import nullcontext

from msgspec.structs import replace

from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.hl7v2.ack import Hl7Rejection, build_ack
from node.formats.hl7v2.events import control_id
from node.formats.hl7v2.segments import split_frame
from node.hospital.ehr.hl7.describer import MessageDescriber
from node.hospital.ehr.hl7.encodings import SenderEncodingWorker
from node.hospital.ehr.hl7.errors import (
    ENCODING,
    DisconnectError,
    Hl7MessageError,
    clear_feed_problem,
    report_feed_problem,
)
from node.hospital.ehr.hl7.feed_log import FeedLog, describe_arrival
from node.hospital.ehr.hl7.inbox import Hl7Inbox, InboxFullError
from node.hospital.ehr.hl7.inbox_store import InboxEntry
from node.hospital.ehr.hl7.mllp import START
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.sync_problems import make_sync_problem
from node.hospital.member.context import MemberContext
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import NoSecondPlaceError, VaultError
from node.settings.config import EhrSettings
from storage.journal import feeding


class Hl7Receiver:
    """Answers one hospital's HL7 v2 senders.

    Attributes:
        received_count: how many messages have arrived since ``started_ms``.
        received_ms: when the last message arrived; None if none has since the start.
    """

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        describer: MessageDescriber,
        inbox: Hl7Inbox,
        progress: SyncStateStore,
        feed_log: FeedLog,
        encodings: SenderEncodingWorker,
    ) -> None:
        self._wall_ms = context.wall_ms
        self._settings = settings
        self._describe = describer.describe
        self._inbox = inbox
        self._progress = progress
        self._feed_log = feed_log
        self._encodings = encodings
        self.started_ms = context.wall_ms()
        self.received_count = 0
        self.received_ms: int | None = None

    def silence_s(self) -> float:
        """Return the time since the last message, or since the start; 0 without a feed."""
        since_ms = self.received_ms or self.started_ms
        return 0 if self._settings.mllp == "off" else max(self._wall_ms() - since_ms, 0) / 1000

    async def handle_message(self, frame: bytes, fault: str = "") -> bytes:
        """Take the messages of a frame, which has not arrived whole if it has a ``fault``.

        Return one acknowledgement, which is an error if any message has one. It is empty if none is wanted.

        Raises:
            DisconnectError: the message cannot be kept. Engines repeat it after a lost connection, but not after AR.
        """
        self.received_ms = self._wall_ms()
        if not starts_like_hl7v2(frame):
            fault = fault or "the message does not begin with a whole MSH segment"
        messages = await in_thread(split_frame, frame) if frame.count(b"MSH") > 1 else [frame]
        if len(messages) > 1 and START + b"MSH" in frame:
            fault = fault or "a message may be incomplete: the next one began before its MLLP end byte"
        rejections = [await self._receive(each, fault) for each in messages]
        # "Send it again" comes first: a resend of the others adds nothing.
        rejection = max(filter(None, rejections), key=lambda each: each.is_transient, default=None)
        return build_ack(frame, rejection, self._wall_ms())

    async def _receive(self, message: bytes, fault: str) -> Hl7Rejection | None:
        self.received_count += 1
        name = f"Message/{control_id(message)}"
        try:
            rejection = await self._take(message, fault)
            await clear_feed_problem(self._progress, name)
        except Hl7MessageError as error:
            rejection = Hl7Rejection(error.code, str(error))
            await report_feed_problem(self._progress, make_sync_problem(name, error.code, error, self._wall_ms()))
        except NoSecondPlaceError as error:
            # A lost connection would not tell the sender's operator what is missing.
            rejection = Hl7Rejection(error.code, str(error), is_transient=True)
        except VaultError as error:
            why = str(error) if isinstance(error, InboxFullError) else "the node cannot use its disk now"
            if self._settings.mllp_ack == "received":
                raise DisconnectError(why) from error
            rejection = Hl7Rejection(error.code, f"{why}; send it again", is_transient=True)
            await report_feed_problem(self._progress, make_sync_problem(name, error.code, why, self._wall_ms()))
        return rejection

    async def _add_to_inbox(self, message: bytes, fault: str) -> InboxEntry:
        arrival = describe_arrival(message, self._wall_ms())
        try:
            # This is little work, and the whole feed waits for it. So it goes before the messages in the inbox.
            with at_priority(Priority.READER):
                entry, kept = await in_thread(self._describe, message, fault)
                if entry.failure and entry.failure.code == ENCODING and await self._encodings.wait_for_upgrade():
                    entry, kept = await in_thread(self._describe, message, fault)
                with feeding() if self._settings.mllp_ack == "received" else nullcontext():
                    is_new = await self._inbox.add(entry, kept)
        except BaseException as error:
            self._inbox.outcomes["refused"] += 1
            code = error.code if isinstance(error, Hl7MessageError | VaultError) else "source.failed"
            self._feed_log.record_arrival(replace(arrival, outcome="refused", code=code))
            raise
        arrival = replace(arrival, inbox_id=entry.id) if is_new else replace(arrival, outcome="resent")
        if entry.failure:
            arrival = replace(arrival, code=entry.failure.code)
        self._feed_log.record_arrival(arrival)
        return entry

    async def _take(self, message: bytes, fault: str) -> Hl7Rejection | None:
        entry = await self._add_to_inbox(message, fault)
        is_waiting = self._settings.mllp_ack == "committed"
        failure = await self._inbox.carry_out_now(entry.id) if is_waiting else entry.failure
        # After ``stay``, the event has taken effect, and only its Encounter is not stored.
        if failure is None or failure.kind == "stay":
            return None
        return Hl7Rejection(failure.code, failure.detail, failure.is_transient)
