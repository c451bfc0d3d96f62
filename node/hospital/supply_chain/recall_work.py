"""Lists what a pharmacy must do about each recall, and records who has done it."""

import logging
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import UNSET

from caretrace.answers.product import DispensedPack, EnteredRecall, RecallNotice, RecallTask
from caretrace.keys.did import encode_did
from caretrace.protocol.product_state import Runs
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.inventory import InventoryQueries
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.local_recalls import Involvement, LocalRecall
from node.hospital.supply_chain.recall_contacts import LotContacts, show_task, task_id
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recall_rules import LotRecall
from node.hospital.supply_chain.recipient_store import DAMAGED, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.vault.errors import VaultError
from node.ledger.views.rendering import format_time_ms

log = logging.getLogger("caretrace.trade")

# The longest time for which a finished recall is shown from memory.
FINISHED_KEPT_MS = 3_600_000
PatientAndLot = tuple[bytes, str]
"""A patient, and a normalised lot."""


class RecallOverview(NamedTuple):
    """All recalls with their tasks. Unless it ``is_complete``, damage hides some recalls or recipients."""

    recalls: list[RecallNotice]
    entered: list[EnteredRecall]
    undone: list[EnteredRecall]
    misdirected: set[PatientAndLot]
    is_complete: bool

    @property
    def with_tasks(self) -> list[RecallNotice | EnteredRecall]:
        """Everything that has tasks."""
        return [*self.recalls, *self.entered, *self.undone]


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
    callbacks: list[RecallTask]
    """For the patients whom only undone recalls have named."""


class RecallTaskList:
    """The recalls that concern this member, each with its tasks.

    A task belongs to a lot. If several entered recalls name its recipient, each of them lists the same task.
    ``recall_contacts`` decides when a contact is needed again. The other tasks open again with each change of the
    recall, and of the number of their packs.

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
        recalls, is_complete = self._finder.with_undone()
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
        callbacks = defaultdict[str, list[RecallTask]](list)
        for task in (task for each in work for task in each.callbacks):
            for name in task.entered_as or ():
                callbacks[name].append(task)
        return RecallOverview(
            # The state has no class for single packs.
            sorted((each.notice for each in work if each.notice.tasks), key=lambda each: each.level or 0),
            [self._show_entered(each, [self._shelf_check(each)]) for each in local if not each.undone_ms],
            [self._show_entered(each, callbacks[each.id]) for each in local if each.id in callbacks],
            {patient for each in work for patient in each.misdirected},
            is_complete,
        )

    def _shelf_check(self, recall: LocalRecall) -> RecallTask:
        return show_task(self._stock_store.recalls, task_id((recall.id, recall.time_ms)), "shelf", None)

    def _show_entered(self, recall: LocalRecall, tasks: list[RecallTask]) -> EnteredRecall:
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
            tasks=tasks,
            all_lots=recall.all_lots,
            undone=format_time_ms(recall.undone_ms) if recall.undone_ms else UNSET,
        )

    def _load(self, recall: LotRecall, held: dict[bytes, Runs], stored: list[GivenItem]) -> _LotWork:
        inputs = (
            (recall, held, stored),
            # The recall of another reading of a scanned lot decides about callbacks.
            self._finder.local.of_product(recall.gtin) if recall.earlier else None,
            [list(self._context.ledger.trail(series)) for series in recall.series],
            self._stock_store.catalog.product(recall.gtin),
            self._stock_store.recalls.revision(recall.series),
            self._context.wall_ms() // FINISHED_KEPT_MS,
        )
        finished = self._finished.get((recall.gtin, recall.lot))
        if finished and finished[0] == inputs:
            return finished[1]
        work = self._work(recall, held, self._inventory.concerned(held, stored, None))
        # A patient with an implant may refuse or permit to be named at any time.
        is_finished = all(task.done for task in (*work.notice.tasks, *work.callbacks))
        if is_finished and not any(each.is_implant for each in stored):
            self._finished[recall.gtin, recall.lot] = inputs, work
        return work

    def _work(self, recall: LotRecall, held: dict[bytes, Runs], items: list[GivenItem]) -> _LotWork:
        named = [each for each in items if self._finder.involvement(recall, each)]
        here = self._inventory.locate(held, named, recall)
        contacts = LotContacts(self._stock_store.recalls, recall, items, self._finder.involvement)
        notice = RecallNotice(
            gtin=recall.gtin,
            lot=contacts.spelling(recall),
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
        if recall.local and not (recall.ledger_level or recall.has_recalled_packs):
            notice.entered_as = recall.local[0].id
        # A patient is misdirected if all her entries of this lot are cancelled. Her notice must be retracted.
        wrong = self._by_chart(each for each in named if each.is_cancelled)
        if wrong:
            right = self._by_chart(each for each in named if not each.is_cancelled)
            wrong = {patient: entries for patient, entries in wrong.items() if patient not in right}
        notice.tasks = self._tasks(notice, recall, contacts, items, wrong)
        misdirected = {(patient, normalise_lot(recall.lot)) for patient in wrong}
        return _LotWork(notice, misdirected, self._callbacks_after_undo(recall, contacts, items))

    def _by_chart(self, items: Iterable[GivenItem]) -> dict[bytes, list[GivenItem]]:
        found = defaultdict[bytes, list[GivenItem]](list)
        for each in items:
            if each.patient:
                found[self._recipients.current_chart(each.patient)].append(each)
        return found

    def _by_recipient(self, items: list[GivenItem]) -> dict[str, list[GivenItem]]:
        """Return what each recipient got, by the patient's DID or the ward's name."""
        found = defaultdict[str, list[GivenItem]](list)
        for each in items:
            if each.is_in_recalls and (who := each.ward or self._implants.name_patient(each)):
                found[who].append(each)
        return found

    def _tasks(
        self,
        notice: RecallNotice,
        recall: LotRecall,
        contacts: LotContacts,
        items: list[GivenItem],
        wrong: dict[bytes, list[GivenItem]],
    ) -> list[RecallTask]:
        got = self._by_recipient(items)
        now_ms = self._context.wall_ms()

        def count(kind: str, packs: int) -> RecallTask:
            task = contacts.task(kind, None, packs)
            task.entered_as = [each.id for each in recall.local] or UNSET
            return task

        def contact(kind: str, who: str) -> RecallTask:
            task = contacts.contact_task(kind, who, got[who], now_ms)
            task.packs = _show_packs([each for each in got[who] if self._finder.involvement(recall, each)]) or UNSET
            task.entered_as = [each.id for each in _naming(recall, got[who])] or UNSET
            return task

        def callbacks() -> Iterable[RecallTask]:
            for did, entries in sorted((encode_did(patient), entries) for patient, entries in wrong.items()):
                if last := contacts.last_contact("patient", did):
                    task = contacts.callback_task(did, last)
                    task.entered_as = [each.id for each in _naming(recall, entries)] or UNSET
                    yield task

        return [
            # Take the packs off the shelf, call each patient and ward, and look for those who cannot be named.
            *([count("shelf", notice.recalled_packs)] if notice.recalled_packs else []),
            *(contact("patient", did) for did in (*notice.patients, *(notice.returned or ()))),
            *callbacks(),
            *(contact("ward", ward) for ward in notice.wards),
            *([count("unnamed", notice.unnamed)] if notice.unnamed else []),
        ]

    def _callbacks_after_undo(
        self, recall: LotRecall, contacts: LotContacts, items: list[GivenItem]
    ) -> list[RecallTask]:
        """Return a task for each patient who was called, and whose packs of this lot no recall names any more."""
        if not any(each.undone_ms for version in recall.earlier for each in version.local):
            return []
        tasks = []
        for patient, entries in self._by_chart(items).items():
            did = encode_did(patient)
            shown = [each for each in entries if self._implants.name_patient(each)]
            last = contacts.last_contact("patient", did) if shown else None
            if last and not any(self._is_named(recall, each) for each in entries):
                task = contacts.callback_task(did, last)
                task.packs = _show_packs([each for each in shown if each.is_in_recalls]) or UNSET
                task.lot = contacts.spelling(last.version)
                task.entered_as = [each.id for each in _naming(last.version, shown)]
                tasks.append(task)
        return tasks

    def _is_named(self, recall: LotRecall, item: GivenItem) -> bool:
        """A scanned lot may have several readings, and each has its own recalls."""
        recalls = (recall, *self._finder.recalls_about(item.gtin, item.lot, item.is_verified))
        return any(self._finder.involvement(each, item) for each in recalls)


def _naming(recall: LotRecall, items: list[GivenItem]) -> list[LocalRecall]:
    return [local for local in recall.local if any(local.names(each.serial) for each in items)]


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
