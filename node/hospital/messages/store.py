"""Keeps the messages between this hospital and its patients in the custody store, one row for each patient."""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Annotated
from weakref import WeakValueDictionary

import msgspec
import trio
from msgspec.structs import replace

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.search.delegate_filter import DelegateFilter
from node.hospital.vault.change_feed import ChangeFeed
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.id_set import StoredIdSet
from node.hospital.vault.table_rules import BY_PATIENT, Erase, Import, Merger, Rebuild, Stage
from node.hospital.vault.tables import PlainTable, Table
from node.ledger.contracts.signers import DELEGATES, may_read_as_patient_or_delegate

WORDS_MAX = 4000
DUE_MS = 28 * 86_400_000
"""GDPR Article 12(3) gives a month for the answer to a request. This is the shortest month."""

MessageText = Annotated[str, msgspec.Meta(max_length=WORDS_MAX)]
_Line = Annotated[str, msgspec.Meta(max_length=512)]


class PrivateMessageDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a message that only the hospital and its readers see.

    Attributes:
        about: who accessed the data, a record's title, a product's name, or the member that has another chart.
        time: when the access happened.
        reference: the id of the access, or the recalled lot.
        is_uncertain: a recall names single devices, and the patient's may be one of them.
        level: the class of a recall, 1 the most serious; 0 if it is unknown.
        reasons: the codes that a recall states as its reasons.
    """

    words: MessageText = ""
    about: _Line = ""
    time: _Line = ""
    reference: _Line = ""
    is_uncertain: bool = False
    level: Annotated[int, msgspec.Meta(ge=0, le=3)] = 0
    answer: MessageText = ""

    reasons: Annotated[tuple[Annotated[str, msgspec.Meta(max_length=32)], ...], msgspec.Meta(max_length=16)] = ()


class StoredMessage(msgspec.Struct, frozen=True, kw_only=True):
    """A request of its ``author``, or without one a notice of the hospital.

    Attributes:
        outcome: ``agreed``, ``declined`` or ``withdrawn``; empty for a notice, and while a request is open.
        ended_by: the officer who answered. Patients do not learn the name.
        is_erased: the details are destroyed, as the author or the patient wanted.
        seen_by: who has seen the notice or the answer.
        awaits_twins: it is an agreed correction, and other records still say what is wrong.
    """

    id: bytes
    kind: str
    time_ms: int
    details: PrivateMessageDetails
    author: bytes = b""
    record: bytes = b""
    outcome: str = ""
    ended_ms: int = 0
    ended_by: str = ""
    is_erased: bool = False
    seen_by: tuple[bytes, ...] = ()
    awaits_twins: bool = False

    @property
    def is_open(self) -> bool:
        """Whether it is a request that waits for the hospital's answer."""
        return bool(self.author) and not self.outcome

    def news_ms(self, reader: bytes) -> int:
        """Return the time of the notice or the answer; 0 if there is none, or the reader has seen it."""
        if reader in self.seen_by or self.is_erased:
            return 0
        return self.ended_ms if self.author else self.time_ms


Change = Callable[[list[StoredMessage]], list[StoredMessage]]


class MessageStore:
    """This member's messages.

    Attributes:
        on_change: is called with a patient after their messages have changed.
        feed: the changed rows. Its reader must call ``index_open_requests`` for them.
    """

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, limits: DelegateFilter, chart_holds: ChartHolds
    ) -> None:
        """``limits`` and ``chart_holds`` say who must not get a patient's notices."""
        self.on_change: Callable[[bytes], None] = lambda _: None
        self._context = context
        self._rows = _MESSAGES.open(data_keys)
        self._limits = limits
        self._chart_holds = chart_holds
        self._changing = trio.Lock()
        self._answering = WeakValueDictionary[bytes, trio.Lock]()
        self._with_open_requests = StoredIdSet(data_keys.store, _REQUESTING.name)
        self.feed = ChangeFeed(self._rows.rows, _MESSAGES.name)

    async def of(self, patient: bytes) -> list[StoredMessage]:
        """Return all messages about a patient, the oldest first."""
        return await in_thread(self._rows.get, patient, reads_only=True) or []

    async def open_counts(self) -> dict[bytes, int]:
        """Return each patient who has open requests, with their number."""
        async with self._changing:
            return await in_thread(self._count_open_requests, reads_only=True)

    def _count_open_requests(self) -> dict[bytes, int]:
        rows = chain(self.feed.peek(), self.feed.load(self._with_open_requests))
        return {patient: count for patient, row in rows if (count := _count_open(_MESSAGES.decode(row)))}

    async def index_open_requests(self, patients: Iterable[bytes]) -> None:
        """List those of these patients who have open requests, and remove all who no longer have one."""

        def index() -> None:
            listed = {*self._with_open_requests}
            waiting = {
                patient for patient, row in self.feed.load({*patients, *listed}) if _count_open(_MESSAGES.decode(row))
            }
            self._with_open_requests.update(waiting - listed)
            for patient in listed - waiting:
                self._with_open_requests.discard(patient)

        async with self._changing:
            await in_thread(index)

    async def list_patients(self) -> list[bytes]:
        """Return all patients who have messages. This reads all rows."""
        return await in_thread(lambda: [patient for patient, _ in self._rows.rows.items()], reads_only=True)

    async def sweep(self, limit: int) -> tuple[list[bytes], bool]:
        """Return the next patients of a pass over all who have messages, and whether it has more."""
        return await in_thread(self._rows.rows.sweep_names, limit)

    def answering(self, patient: bytes) -> trio.Lock:
        """Return the lock to hold from reading a patient's request until its answer is submitted and stored."""
        return self._answering.setdefault(patient, trio.Lock())

    async def change(self, patient: bytes, change: Change, *, erases: bool = False) -> None:
        """Replace a patient's messages. With ``erases``, the earlier ones are destroyed at once."""
        async with self._changing:
            old = await self.of(patient)
            if (new := change(old)) == old:
                return
            await in_thread(self._keep, patient, new, erases)
        self.on_change(patient)

    def _keep(self, patient: bytes, messages: list[StoredMessage], erases: bool) -> None:
        with self._rows.transaction():
            if erases:
                self._rows.erase(patient)
            if messages:
                self._rows.put(patient, messages)
            else:
                self._with_open_requests.discard(patient)

    async def add(self, patient: bytes, *new: StoredMessage) -> None:
        """Add those messages whose ids the patient does not have yet."""
        await self.change(patient, lambda old: [*old, *_without(new, old)])

    async def mark_seen(self, patient: bytes, reader: bytes, ids: Sequence[bytes]) -> None:
        """Record that a reader has seen these notices and answers."""

        def seen(each: StoredMessage) -> StoredMessage:
            return replace(each, seen_by=(*each.seen_by, reader)) if each.id in ids and each.news_ms(reader) else each

        await self.change(patient, lambda old: [*map(seen, old)])

    async def forget(self, patient: bytes) -> None:
        """Destroy all messages about a patient."""
        await self.change(patient, lambda _: [], erases=True)

    async def adopt(self, old: DataKeyStore) -> None:
        """Add the messages in a predecessor's store."""
        for patient, row in await in_thread(lambda: [*_MESSAGES.open(old).items()], reads_only=True):
            await self.add(patient, *row)

    # --- Who sees what ------------------------------------------------------------------------------------------------

    def readers(self, patient: bytes) -> list[bytes]:
        """Return the patient, and the people who now read for them."""
        state = self._context.state
        now_s = self._context.now_s()
        people = (patient, *DELEGATES.get(state, patient))
        return [each for each in people if may_read_as_patient_or_delegate(state, patient, each, now_s)]

    async def shown_to(self, reader: bytes, patient: bytes) -> list[StoredMessage]:
        """Return the messages about a patient that a person may see.

        The patient sees all. Others see their own requests, and the notices unless anything is hidden from them:
        the name of a recalled medicine can tell a diagnosis. A frozen chart may be in the wrong hands, so it shows
        only one's own requests.
        """
        messages = await self.of(patient) if reader in self.readers(patient) else []
        if not (messages and await self.shows_notices(reader, patient)):
            return [each for each in messages if each.author == reader]
        return [each for each in messages if reader in (patient, each.author) or not each.author]

    async def shows_notices(self, reader: bytes, patient: bytes) -> bool:
        """Tell whether one of a patient's ``readers`` may see what has no labels, such as the name of a product."""
        if await in_thread(self._chart_holds.group_freezes, patient, reads_only=True):
            return False
        return not (await self._limits.hidden_from(reader, patient)).is_limited


async def _adopt_messages(merger: Merger) -> None:
    await merger.component(MessageStore).adopt(merger.old)


_MESSAGES = Table(
    "messages",
    BY_PATIENT,
    list[StoredMessage],
    content="a patient's messages",
    on_damage="fail",
    at_merger=Import(_adopt_messages, Stage.AFTER_DATA_KEYS),
    at_forget=Erase(),
    after_restore="backup",
)
_REQUESTING = PlainTable(
    "requesting",
    BY_PATIENT,
    bytes,
    content="says that a patient has open requests",
    on_damage="rebuild",
    at_merger=Rebuild("`messages`"),
    at_forget=Erase(),
    after_restore="backup",
)


def _count_open(messages: Iterable[StoredMessage]) -> int:
    return sum(each.is_open or each.awaits_twins for each in messages)


def _without(new: Iterable[StoredMessage], old: Iterable[StoredMessage]) -> list[StoredMessage]:
    known = {each.id for each in old}
    return [each for each in new if each.id not in known]
