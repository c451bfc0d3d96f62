"""Writes the notices that need no officer. Each has an id that follows from its subject, so none is written twice.

The pages choose a notice's text by its ``kind`` (node/web/pages/messages.js, node/web/words). A change of a kind or of
a subject changes the ids, so patients would get those notices again.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple, override

import msgspec
from msgspec.structs import replace

from caretrace.answers.product import Product, RecallNotice
from caretrace.keys.did import parse_did
from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.emergency import STRICTER_VERDICT_SINCE, EmergencyReviewed
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product import LotRecalled, UnitDispensed, UnitsRestored, UnusableDispensed
from caretrace.protocol.study import StudyApproved
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, SingleJobWorker, Worker
from node.hospital.messages.store import MessageStore, PrivateMessageDetails, StoredMessage
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.recall_work import RecallNews
from node.ledger.contracts.emergency import CASE_COUNTS, CASE_PLACES, CASES
from node.ledger.contracts.entries import MEMBERS, STUDIES, StudyEntry
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.study import OPEN_STUDIES
from node.ledger.contracts.study_versions import AMENDMENTS
from node.ledger.views.emergency_twins import ordinary_twin_of
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import format_time_ms

ListRecalls = Callable[[], RecallNews]
ListLapsed = Callable[[StateReader, bytes, StudyEntry], Iterable[tuple[bytes, int]]]
_AMENDMENT_NEWS_MS = 30 * 86_400_000
_RETRACTIONS = {
    "recall-undone": "The notice that {}, batch {}, is recalled was a mistake.",
    "recall-misdirected": "The recall notice about {}, batch {}, was not for you. It was recorded for you by mistake.",
}
_RECALL_CORRECTED = (
    "This replaces the earlier notices about this batch, whose details no longer apply. A recall is still in force."
)
_VERDICT_CHANGED = "We have checked the access of {} again, and no longer find that it was not justified."
# An older verdict is no news. The patient still sees it on the emergency's card.
_VERDICT_NEWS_MS = 30 * 86_400_000


def build_notice(kind: str, details: PrivateMessageDetails, time_ms: int, *subject: object) -> StoredMessage:
    """Return a notice. Two of the same kind and ``subject`` are the same one."""
    digest = tagged_digest(b"CARETRACE/notice/1", msgspec.json.encode((kind, *subject)))
    return StoredMessage(id=digest[:16], kind=kind, time_ms=time_ms, details=details)


def officers_notice(time: str, words: str, now_ms: int) -> StoredMessage:
    """Return the notice in which a privacy officer calls the access at a time unjustified."""
    return build_notice("unjustified", PrivateMessageDetails(words=words, time=time), now_ms, time, words)


def told_times(messages: Sequence[StoredMessage]) -> dict[bytes, str]:
    """Return the time of the access in each of the officers' notices, by its id. Emergencies have other ids."""
    notices = (each for each in messages if each.kind == "unjustified")
    return {
        each.id: each.details.time
        for each in notices
        if each.id == officers_notice(each.details.time, each.details.words, 0).id
    }


def with_verdicts_changed(times: set[str], now_ms: int, messages: list[StoredMessage]) -> list[StoredMessage]:
    """Replace the officers' notices about the accesses at some times by a correction for each access."""
    wrong = {name: time for name, time in told_times(messages).items() if time in times}
    corrections = (
        build_notice(
            "verdict-changed",
            PrivateMessageDetails(time=time, words=_VERDICT_CHANGED.format(time)),
            now_ms,
            time,
            now_ms,
        )
        for time in dict.fromkeys(wrong.values())
    )
    return [*(each for each in messages if each.id not in wrong), *corrections]


class UnjustifiedAccessNoticeWorker(Worker[bytes]):
    """Tells a patient that this member has found a break-glass access unjustified. A job is that access's id."""

    name = "verdict_notices"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, store: MessageStore) -> None:
        super().__init__(context)
        self._store = store

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the emergencies that the block reviews."""
        return [event.case for _, event in block.events("access.review") if isinstance(event, EmergencyReviewed)]

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the emergencies whose verdict is still news."""
        return await in_thread(self._with_news, reads_only=True)

    def _with_news(self) -> list[bytes]:
        state = self._context.state
        if (member := MEMBERS.get(state, self._context.member)) is None:
            return []
        index = LedgerIndex(self._context.ledger)
        tables = (CASE_COUNTS, CASE_PLACES)
        cases = index.list_unsettled("verdict notices", member.organisation_key, tables, self._is_settled)
        reviewed = dict.fromkeys([*cases.values(), *self._reviewed_lately(member.organisation_key)])
        return [emergency_id for emergency_id in reviewed if self._news(emergency_id)]

    def _reviewed_lately(self, organisation: bytes) -> list[bytes]:
        """Find verdicts in the member's trail. One that replaces "justified" is about an access that was settled."""
        ledger = self._context.ledger
        if version_in_force(ledger.state) < STRICTER_VERDICT_SINCE:
            return []
        heights = range(ledger.history_from, ledger.head.header.height + 1)
        since_ms = ledger.head.header.time_ms - _VERDICT_NEWS_MS
        start = heights.start + bisect_left(heights, since_ms, key=lambda height: ledger.header(height).time_ms)
        events = (ledger.outcome(*place).events[0] for place in ledger.trail(organisation, from_height=start))
        return [event.case for event in events if isinstance(event, EmergencyReviewed)]

    def _is_settled(self, emergency_id: bytes) -> bool:
        """Tell whether the verdict on an access can never cause a notice again."""
        entry = CASES.get(self._context.state, emergency_id)
        now_ms = self._context.ledger.head.header.time_ms
        if entry is None or entry.reviewed_ms is None:
            return False
        return entry.verdict != "unjustified" or entry.reviewed_ms < now_ms - _VERDICT_NEWS_MS

    def _news(self, emergency_id: bytes) -> tuple[bytes, StoredMessage] | None:
        """Return the patient and the notice, if this member owes one."""
        context = self._context
        entry = CASES.get(self._context.state, emergency_id)
        if entry is None or (entry.verdict, entry.reviewer) != ("unjustified", context.member):
            return None
        if (entry.reviewed_ms or 0) < context.wall_ms() - _VERDICT_NEWS_MS:
            return None
        if ordinary_twin_of(context.ledger, emergency_id):  # That case gets the same verdict, and the notice.
            return None
        return entry.patient, build_notice(
            "unjustified", PrivateMessageDetails(time=format_time_ms(entry.time_ms)), context.wall_ms(), emergency_id
        )

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Write the missing notices."""
        for patient, message in filter(None, map(self._news, keys)):
            await self._store.add(patient, message)
        return []


class StudyChangeNoticeWorker(Worker[bytes]):
    """Tells this member's patients that a study has changed, and needs their agreement again. A job is a study."""

    name = "study_notices"
    needs_current_ledger = True

    def __init__(self, context: MemberContext, store: MessageStore, list_lapsed: ListLapsed) -> None:
        """``list_lapsed`` blocks, and yields these patients with the last version that they took part in."""
        super().__init__(context)
        self._store = store
        self._list_lapsed = list_lapsed

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the studies that the block approves."""
        return [event.study for _, event in block.events("study.approve") if isinstance(event, StudyApproved)]

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the open studies whose amendment is still news."""
        return [line.study for line in OPEN_STUDIES.get(self._context.state) if self._amended_lately(line.study)]

    def _amended_lately(self, study_id: bytes) -> StudyEntry | None:
        state = self._context.state
        study = STUDIES.get(state, study_id)
        if study is None or AMENDMENTS.get(state, study_id).running != study.version:
            return None
        return study if self._context.wall_ms() - _AMENDMENT_NEWS_MS <= study.time_ms else None

    def _lapsed(self, study_id: bytes) -> list[tuple[bytes, int]]:
        study = self._amended_lately(study_id)
        return list(self._list_lapsed(self._context.state, study_id, study)) if study else []

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Write the missing notices."""
        for study_id in keys:
            # Commands show only these words.
            words = "A study that you took part in has changed. It gets nothing more unless you agree again."
            details = PrivateMessageDetails(reference=IdKind.STUDY.id(study_id), words=words)
            for patient, version in await in_thread(self._lapsed, study_id, reads_only=True):
                notice = build_notice("study-changed", details, self._context.wall_ms(), study_id, version)
                await self._store.add(patient, notice)
        return []


def _recall_notice(gtin: str, level: int | None, details: PrivateMessageDetails, time_ms: int) -> StoredMessage:
    subject = (gtin, details.reference, level, details.is_uncertain, *details.reasons)
    return build_notice("recall", details, time_ms, *subject)


class _NoticeInForce(NamedTuple):
    gtin: str
    notice: StoredMessage

    def replaces(self, earlier: StoredMessage) -> bool:
        """Tell whether a notice of the same lot is about this product. Its name may change, but its id has the GTIN."""
        if earlier.details.about in (self.notice.details.about, name_for_patients(self.gtin, None)):
            return True
        levels = (earlier.details.level, None)
        return any(_recall_notice(self.gtin, level, earlier.details, 0).id == earlier.id for level in levels)


class RecallNoticeWorker(SingleJobWorker):
    """Tells each patient who got a recalled pack or device from this member. A new class or reason is a new notice."""

    name = "recall_notices"
    # Implants that are known only by their lot are in no block.
    rescan_s = 3600.0
    needs_current_ledger = True

    def __init__(self, context: MemberContext, store: MessageStore, list_recalls: ListRecalls) -> None:
        """``list_recalls`` blocks, and returns the recalls that concern this member."""
        super().__init__(context)
        self._store = store
        self._list_recalls = list_recalls

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[None]:
        """Schedule a run after a recall or an undo, and after a pack that was dispensed during an outage."""
        return [
            None
            for payload, event in block.events("product.")
            if isinstance(event, LotRecalled | UnitsRestored | UnusableDispensed)
            # "product.dispense/2" reports a pack that was dispensed earlier.
            or (isinstance(event, UnitDispensed) and payload.method.name == "product.dispense/2")
        ]

    @override
    async def do(self) -> bool:
        """Write the missing notices, and correct or retract those whose recall or patient was a mistake."""
        news = await in_thread(self._list_recalls, reads_only=True)
        in_force = defaultdict[tuple[bytes, str], list[_NoticeInForce]](list)
        for recall in news.recalls:
            lot = normalise_lot(recall.lot)
            for did in dict.fromkeys((*recall.patients, *recall.possibly)):
                valid = self._notice_in_force(recall, is_uncertain=did in recall.possibly)
                in_force[parse_did(did), lot].append(valid)
                await self._store.change(parse_did(did), partial(_with_recall, valid.notice))
            # Who has returned her pack gets no first notice, but may have one that needs a correction.
            for patient in map(parse_did, recall.returned or ()):
                if named := news.undone.get((patient, lot)):
                    is_uncertain = "possibly" in named and "recalled" not in named
                    in_force[patient, lot].append(self._notice_in_force(recall, is_uncertain=is_uncertain))
        for patient, lot in news.undone:
            await self._store.change(patient, partial(_with_corrections, lot, in_force[patient, lot]))
        freed = [each for each, named in news.undone.items() if "" in named]
        for kind, patients in (("recall-undone", freed), ("recall-misdirected", news.misdirected)):
            for patient, lot in patients:
                await self._store.change(patient, partial(self._retract, kind, lot, in_force[patient, lot]))
        return True

    def _notice_in_force(self, recall: RecallNotice, *, is_uncertain: bool) -> _NoticeInForce:
        details = PrivateMessageDetails(
            about=name_for_patients(recall.gtin, recall.product),
            reference=recall.lot,
            is_uncertain=is_uncertain,
            level=recall.level or 0,
            reasons=tuple(recall.reasons or ()),
        )
        return _NoticeInForce(recall.gtin, _recall_notice(recall.gtin, recall.level, details, self._context.wall_ms()))

    def _retract(
        self, kind: str, lot: str, in_force: Sequence[_NoticeInForce], messages: list[StoredMessage]
    ) -> list[StoredMessage]:
        """Remove the notices about a lot, except some. If a product keeps none, tell the patient of the mistake."""
        ids = {each.notice.id for each in in_force}
        wrong = [each for each in messages if _is_about(each, "recall", lot) and each.id not in ids]
        kept = [each for each in messages if each not in wrong]
        # Two products may have the same lot number.
        mistaken = [each for each in wrong if not any(valid.replaces(each) for valid in in_force)]
        if not mistaken:
            return kept
        product = mistaken[-1].details.about
        batch = mistaken[-1].details.reference
        words = _RETRACTIONS[kind].format(product, batch)
        details = PrivateMessageDetails(about=product, reference=batch, words=words)
        return [*kept, build_notice(kind, details, self._context.wall_ms(), mistaken[-1].id)]


def name_for_patients(gtin: str, product: Product | None) -> str:
    """Return how notices and charts name a product."""
    return " ".join(filter(None, (product.name, product.strength))) if product else f"GTIN {gtin}"


def _with_recall(notice: StoredMessage, messages: list[StoredMessage]) -> list[StoredMessage]:
    """Add a recall's notice once, in place of one that has called the lot's recall a mistake."""
    if any(each.id == notice.id for each in messages):
        return messages
    lot = normalise_lot(notice.details.reference)
    return [*(each for each in messages if not any(_is_about(each, kind, lot) for kind in _RETRACTIONS)), notice]


def _with_corrections(
    lot: str, in_force: Sequence[_NoticeInForce], messages: list[StoredMessage]
) -> list[StoredMessage]:
    """Replace a product's outdated notices about a lot by the one in force. That is news again, and says why."""
    ids = {each.notice.id for each in in_force}
    for valid in in_force:
        outdated = {each.id for each in messages if _is_about(each, "recall", lot) and valid.replaces(each)} - ids
        if outdated:
            correction = replace(valid.notice, details=replace(valid.notice.details, words=_RECALL_CORRECTED))
            messages = [*(each for each in messages if each.id not in {*outdated, correction.id}), correction]
    return messages


def _is_about(message: StoredMessage, kind: str, lot: str) -> bool:
    return message.kind == kind and normalise_lot(message.details.reference) == lot
