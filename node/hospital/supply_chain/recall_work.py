"""Lists what a pharmacy must do about each recall, and records who has done it."""

import logging
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from caretrace.answers.product import DispensedPack, EnteredRecall, RecallNotice, RecallTask
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode, tagged_digest
from caretrace.protocol.product_state import Runs, unit_count
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.inventory import InventoryQueries
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.local_recalls import Involvement, LocalRecall
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recall_rules import LotRecall
from node.hospital.supply_chain.recipient_store import DAMAGED, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.vault.errors import VaultError
from node.ledger.views.rendering import format_time_ms, format_time_s

log = logging.getLogger("caretrace.trade")

# The longest time for which a finished recall is shown from memory.
FINISHED_KEPT_MS = 3_600_000
PatientAndLot = tuple[bytes, str]
"""A patient, and a normalised lot."""


class RecallOverview(NamedTuple):
    """All recalls with their tasks. Unless it ``is_complete``, damage hides some recalls or recipients."""

    recalls: list[RecallNotice]
    entered: list[EnteredRecall]
    misdirected: set[PatientAndLot]
    is_complete: bool


class RecallNews(NamedTuple):
    """The recalls in force, the patients of ``undone`` ones, and those who were recorded for an item by mistake.

    ``undone`` also says how the recalls in force name each of the items that an undone one has named.
    """

    recalls: Sequence[RecallNotice]
    undone: dict[PatientAndLot, set[Involvement]]
    misdirected: set[PatientAndLot]


class _LotWork(NamedTuple):
    notice: RecallNotice
    misdirected: set[PatientAndLot]


class RecallTaskList:
    """The recalls that concern this member, each with its tasks.

    A task's id is a digest of what it is about. So it opens again if its recall gets more serious or names more
    packs, and the shelf's task also if the number of packs in stock changes.

    A patient or a ward is contacted in *rounds*, each with its own task. The next round begins when a pack is assigned
    to them after the contact, or when a callback has told the patient that the recall does not concern her.

    A finished recall stays in memory until one of its inputs changes. No pack is dispensed or returned without a
    change of the held packs, or of its series' entry or trail. An MRN that has moved shows within an hour.
    """

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        inventory: InventoryQueries,
        recipients: RecipientRegister,
        finder: RecallFinder,
        implants: ImplantRegistry,
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._inventory = inventory
        self._recipients = recipients
        self._finder = finder
        self._implants = implants
        self._finished: dict[tuple[str, str], tuple[object, _LotWork]] = {}

    def overview(self) -> RecallOverview:
        """Return the recalls by lot, and those that were entered here."""
        recalls, is_complete = self._finder.all()
        work = list[_LotWork]()
        for recall in recalls:
            try:
                stored = self._finder.candidates(recall.gtin, recall.lot)
            except VaultError as error:
                log.error(
                    "the recipients of the recalled lot %s of %s cannot be read: %s", recall.lot, recall.gtin, error
                )
                stored = []
                is_complete = False
            is_complete &= DAMAGED not in stored
            held = self._inventory.held_of(recall.series, leaving=False)
            if stored or any(held.values()):
                work.append(self._load(recall, held, stored))
        local, _ = self._finder.local.all()
        return RecallOverview(
            # The state has no class for single packs.
            sorted((each.notice for each in work if each.notice.tasks), key=lambda each: each.level or 0),
            [self._show_entered(each) for each in local if not each.undone_ms],
            {patient for each in work for patient in each.misdirected},
            is_complete,
        )

    def _show_entered(self, recall: LocalRecall) -> EnteredRecall:
        return EnteredRecall(
            recall=recall.id,
            gtin=recall.gtin,
            product=self._stock_store.catalog.product(recall.gtin),
            lots=[*recall.lots.values()],
            level=recall.level,
            reasons=[recall.reason] if recall.reason else [],
            reference=recall.reference,
            entered=format_time_ms(recall.time_ms),
            entered_by=encode_did(recall.pharmacist) if recall.pharmacist else None,
            tasks=[self._task(_task_id((recall.id, recall.time_ms)), "shelf", None)],
            all_lots=recall.all_lots,
        )

    def _load(self, recall: LotRecall, held: dict[bytes, Runs], stored: list[GivenItem]) -> _LotWork:
        inputs = (
            (recall, held, stored),
            [list(self._context.ledger.trail(series)) for series in recall.series],
            self._stock_store.catalog.product(recall.gtin),
            self._stock_store.recalls.revision(recall.series),
            self._context.wall_ms() // FINISHED_KEPT_MS,
        )
        finished = self._finished.get((recall.gtin, recall.lot))
        if finished and finished[0] == inputs:
            return finished[1]
        work = self._work(recall, held, self._inventory.concerned(held, stored, recall))
        # A patient with an implant may refuse or permit to be named at any time.
        if all(task.done for task in work.notice.tasks) and not any(each.is_implant for each in stored):
            self._finished[recall.gtin, recall.lot] = inputs, work
        return work

    def _work(self, recall: LotRecall, held: dict[bytes, Runs], items: list[GivenItem]) -> _LotWork:
        here = self._inventory.locate(held, items, recall)
        lot = normalise_lot(recall.lot)
        # Patients compare the lot with their pack, so its spelling counts more than the notice's.
        spellings = (each.lot for each in items if not recall.series and normalise_lot(each.lot) == lot)
        notice = RecallNotice(
            gtin=recall.gtin,
            lot=next(spellings, recall.lot),
            level=recall.level,
            shelf=here.recalled,
            recalled_packs=here.recalled_packs,
            patients=here.patients,
            possibly=here.possibly,
            wards=here.wards,
            returned=here.returned,
            unnamed=here.unnamed,
            product=self._stock_store.catalog.product(recall.gtin),
            reasons=recall.reasons or UNSET,
            packs_level=self._finder.level_of_packs(recall) or UNSET,
        )
        if len(recall.local) == 1 and not (recall.ledger_level or recall.has_recalled_packs):
            notice.entered_as = recall.local[0].id
        # A patient is misdirected if all her entries of this lot are cancelled. Her notice must be retracted.
        wrong = self._charts(each for each in items if each.is_cancelled)
        if wrong:
            wrong -= self._charts(each for each in items if not each.is_cancelled)
        notice.tasks = self._tasks(notice, recall, items, wrong)
        return _LotWork(notice, {(patient, lot) for patient in wrong})

    def _charts(self, items: Iterable[GivenItem]) -> set[bytes]:
        return {self._recipients.current_chart(each.patient) for each in items if each.patient}

    def _by_recipient(self, items: list[GivenItem]) -> dict[str, list[GivenItem]]:
        """Return what each recipient got, by the patient's DID or the ward's name."""
        found = defaultdict[str, list[GivenItem]](list)
        for each in items:
            if each.is_in_recalls and (who := each.ward or self._implants.name_patient(each)):
                found[who].append(each)
        return found

    def _tasks(
        self, notice: RecallNotice, recall: LotRecall, items: list[GivenItem], wrong: set[bytes]
    ) -> list[RecallTask]:
        got = self._by_recipient(items)
        extent = sum(unit_count(each.recalled) for each in recall.series.values())
        # A recall that was undone and entered again needs new calls.
        revision = sum(each.time_ms for each in recall.local)
        now_ms = self._context.wall_ms()

        def name(kind: str, who: str | None, count: int) -> bytes:
            # This is stored. A change of its fields opens all finished tasks again.
            return _task_id((notice.gtin, notice.lot, notice.level, extent + revision, kind, who, count))

        def task(kind: str, who: str | None, count: int) -> RecallTask:
            packs = _show_packs(got[who]) if who in got else UNSET
            return replace(self._task(name(kind, who, count), kind, who), packs=packs)

        def done_s(kind: str, who: str, number: int) -> int | None:
            done = self._stock_store.recalls.task_done(name(kind, who, number))
            return done[1] if done else None

        def last_round(kind: str, who: str) -> int:
            # A time in the future would outdate every contact.
            times_ms = (each.assigned_ms for each in got.get(who, ()) if each.assigned_ms <= now_ms)
            newest_s = max(times_ms, default=0) // 1000
            number = 0
            while (told_s := done_s(kind, who, number)) is not None and (
                newest_s > told_s or done_s("callback", who, number) or done_s(kind, who, number + 1)
            ):
                number += 1
            return number

        def callbacks(did: str) -> list[RecallTask]:
            number = last_round("patient", did)
            # If she has not been contacted in this round, the previous one has ended with its callback.
            told = number if done_s("patient", did, number) else number - 1
            return [task("callback", did, told)] if told >= 0 else []

        return [
            # Take the packs off the shelf, call each patient and ward, and look for those who cannot be named.
            *([task("shelf", None, notice.recalled_packs)] if notice.recalled_packs else []),
            *(task("patient", did, last_round("patient", did)) for did in (*notice.patients, *(notice.returned or ()))),
            *(each for did in sorted(map(encode_did, wrong)) for each in callbacks(did)),
            *(task("ward", ward, last_round("ward", ward)) for ward in notice.wards),
            *([task("unnamed", None, notice.unnamed)] if notice.unnamed else []),
        ]

    def _task(self, name: bytes, kind: str, who: str | None) -> RecallTask:
        pharmacist, time_s = self._stock_store.recalls.task_done(name) or (b"", None)
        return RecallTask(
            task=name.hex(),
            kind=kind,
            who=who,
            done=None if time_s is None else format_time_s(time_s),
            done_by=encode_did(pharmacist) if pharmacist else None,
        )


def _task_id(about: tuple[object, ...]) -> bytes:
    return tagged_digest(b"CARETRACE/recall-task/1", encode(about))


def _show_packs(items: list[GivenItem]) -> list[DispensedPack]:
    packs = list[DispensedPack]()
    for each in items:
        pack = DispensedPack(
            serial=None if each.is_unconfirmed else each.serial,
            given=format_time_ms(each.time_ms),
            given_by=encode_did(each.pharmacist) if each.pharmacist else None,
            is_implant=each.is_implant,
            is_returned=each.is_returned,
        )
        # A pack whose late report was refused has an entry and a handover.
        if not pack.serial or pack not in packs:
            packs.append(pack)
    return packs
