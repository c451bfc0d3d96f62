"""The log of the HL7 v2 feed: what each sender has sent, and what became of it. It has nothing about patients."""

import shlex
import sqlite3
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import override
from zoneinfo import ZoneInfo

import msgspec
import trio

from caretrace.answers.source import FeedSender
from caretrace.answers.status import NodeCondition
from caretrace.paths import exists
from node.conditions import CONDITIONS, report_condition
from node.formats.fhir.patient_matching import sanitise_text
from node.formats.hl7v2.events import msh_fields_of
from node.formats.text_extraction import decode_stored
from node.hospital.ehr.hl7.feed_log_file import Arrival, Departure, FeedLogFile
from node.hospital.ehr.hl7.sender_activity import WEEK_HOURS, WEEKS_KEPT, SenderActivity, count_since, local_hour
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.vault.errors import VaultError
from node.ledger.views.rendering import format_time_ms

SENDERS_MAX = 200
UNSAVED_MAX = 100_000
_HEADER_BYTES_MAX = 2048
_CONTROL_ID_CHARS_MAX = 199
_NAME_CHARS_MAX = 40


def describe_arrival(message: bytes, now_ms: int) -> Arrival:
    """Read what the log keeps of a message, also of a damaged one. A sender's name is ``MSH-3@MSH-4``."""
    header = dict(enumerate(msh_fields_of(message[:_HEADER_BYTES_MAX]), start=1))
    separator = header.get(2, "")[:1] or "^"

    def components(field: int) -> list[str]:
        values = _decoded(header.get(field, "")).split(separator, 2)
        return [sanitise_text(value[:_NAME_CHARS_MAX]).upper() for value in values[:2] if value.strip()]

    # An application or a facility has a name, or else only a universal id.
    sender = "@".join(components(3)[:1] + components(4)[:1]) or "UNNAMED"
    control_id = _decoded(header.get(10, "")).strip()[:_CONTROL_ID_CHARS_MAX]
    return Arrival(received_ms=now_ms, sender=sender, control_id=control_id, type="^".join(components(9)))


def _decoded(field: str) -> str:
    """Fields come byte for byte, as Latin-1. Most senders mean UTF-8."""
    return decode_stored(field.encode("latin-1"))


class FeedLogError(Exception):
    """The log's file cannot be used now."""


class FeedLog(SingleJobWorker):
    """Counts in memory, and writes every few seconds. So no message waits for it, and a crash loses those seconds."""

    name = "source_log"
    follows_blocks = False
    gather_s = 3.0
    rescan_s = 3600.0

    def __init__(self, context: MemberContext, file: FeedLogFile, time_zone: str) -> None:
        """Read the senders' counts."""
        super().__init__(context)
        self._file = file
        self._zone = ZoneInfo(time_zone) if time_zone else None
        self._senders: dict[str, SenderActivity] = {}
        self._unsaved = deque[Arrival | Departure](maxlen=UNSAVED_MAX)
        self._using_file = trio.Lock()
        self._problem = ""
        if exists(file.path):
            with self._recording_problem():
                self._senders = file.read_senders()

    def record_arrival(self, arrival: Arrival) -> None:
        """Log a message. With a ``code``, it was refused or is unusable."""
        hour = local_hour(arrival.received_ms, self._zone)
        if arrival.sender not in self._senders:
            if len(self._senders) >= SENDERS_MAX:
                del self._senders[min(self._senders, key=lambda name: len(self._senders[name].received))]
            self._senders[arrival.sender] = SenderActivity(first_hour=hour)
        self._senders[arrival.sender].count_message(arrival.received_ms, hour, is_refused=bool(arrival.code))
        self._unsaved.append(arrival)
        self.enqueue(None)

    def record_departure(self, inbox_id: str, outcome: str) -> None:
        """Log what became of a message in the inbox."""
        self._unsaved.append(Departure(outcome, inbox_id))
        self.enqueue(None)

    def dismiss(self, sender: str) -> None:
        """End the conditions of one of the ``senders``, until its next message."""
        self._senders[sender].is_dismissed = True
        self.enqueue(None)

    def senders(self) -> list[FeedSender]:
        """Describe those that have sent within four weeks, and those that are still missed."""
        now_ms = self._context.wall_ms()
        now_hour = local_hour(now_ms, self._zone)
        described = []
        for name, activity in sorted(self._senders.items()):
            sender = FeedSender(
                sender=name,
                last_message=format_time_ms(activity.last_ms),
                received_24h=count_since(activity.received, now_hour - 23),
                refused_24h=count_since(activity.refused, now_hour - 23),
                received_28d=count_since(activity.received, now_hour - WEEKS_KEPT * WEEK_HOURS + 1),
                state="ok",
            )
            if activity.is_refused(now_ms):
                sender.state = "refused"
            elif activity.is_silent(now_hour):
                sender.state = "silent"
            elif activity.is_dismissed:
                sender.state = "dismissed"
            if sender.received_28d or sender.state == "silent":
                described.append(sender)
        return described

    def conditions(self) -> Iterator[NodeCondition]:
        """Report each sender that is refused or silent."""
        now_ms = self._context.wall_ms()
        now_hour = local_hour(now_ms, self._zone)
        for name, activity in self._senders.items():
            if activity.is_refused(now_ms):
                text = f"the last {activity.refusals_in_a_row} HL7 messages of {name} were all refused or unusable"
                yield report_condition("sender_refused", text, remedy=_remedy("sender_refused", name))
            elif activity.is_silent(now_hour):
                text = (
                    f"{name} has sent no HL7 message since {format_time_ms(activity.last_ms)}, unlike in earlier weeks"
                )
                yield report_condition("sender_silent", text, remedy=_remedy("sender_silent", name))
        if self._problem:
            yield report_condition("feed_log_failed", self._problem)

    async def find(self, control_id: str) -> tuple[list[Arrival], int | None]:
        """Return the newest messages with a control id, and when the log begins.

        Raises:
            FeedLogError: the result could be incomplete.
        """
        if await self.do():
            async with self._using_file:
                with self._recording_problem():
                    return await in_thread(self._file.find, control_id.strip()[:_CONTROL_ID_CHARS_MAX])
        raise FeedLogError(self._problem)

    @override
    async def run(self) -> None:
        try:
            await super().run()
        finally:
            if self.pending:
                with trio.CancelScope(shield=True):
                    await self.do()

    @override
    async def do(self) -> bool:
        """Write what is new. If that fails, it stays in memory."""
        async with self._using_file:
            events = list(self._unsaved)
            self._unsaved.clear()
            senders = {name: msgspec.msgpack.encode(activity) for name, activity in self._senders.items()}
            try:
                with self._recording_problem():
                    await in_thread(self._file.write, events, senders, self._context.wall_ms())
                    events = []
            finally:
                self._unsaved = deque([*events, *self._unsaved], UNSAVED_MAX)
        return not self._problem

    @contextmanager
    def _recording_problem(self) -> Iterator[None]:
        """Turn an error of the file into a condition. The feed continues without its log."""
        try:
            yield
        except (sqlite3.Error, OSError, VaultError) as error:
            self._problem = f"the feed's log {self._file.path} cannot be used: {error}"
        else:
            self._problem = ""


def _remedy(code: str, sender: str) -> str:
    return CONDITIONS[code].remedy.replace("SENDER", shlex.quote(sender))
