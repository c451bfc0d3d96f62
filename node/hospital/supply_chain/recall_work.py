"""Lists what a pharmacy must do about each recall, and records who has done it."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from caretrace.answers.product import DispensedPack, EnteredRecall, RecallNotice, RecallTask
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode, tagged_digest
from caretrace.protocol.product import Run, lot_id
from caretrace.protocol.product_state import SERIES, unit_count
from node.hospital.supply_chain.inventory import InventoryQueries, RecalledLot
from node.hospital.supply_chain.local_recalls import LocalRecall, RecalledPacks
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.serials import LedgerUnitId, is_placeholder_serial
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.dispensings import PharmacistDispensingAction
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.supply_chain.unverified_recalls import UnverifiedRecipients
from node.hospital.supply_chain.unverified_store import UnverifiedPack
from node.ledger.views.rendering import format_time_ms, format_time_s
from storage.ledger import Ledger


class RecallOverview(NamedTuple):
    """All recalls with their tasks. Unless it ``is_complete``, damage hides some recalls of unverified packs."""

    recalls: list[RecallNotice]
    entered: list[EnteredRecall]
    is_complete: bool


class RecallNews(NamedTuple):
    """The recalls in force, and each patient of an ``undone`` one with its normalised lot."""

    recalls: Sequence[RecallNotice]
    undone: set[tuple[bytes, str]]


class RecallTaskList:
    """The recalls that concern this member, each with its tasks.

    A task's id is a digest of what it is about. So it opens again if its recall gets more serious or names more
    packs, and the shelf's task also if the number of packs in stock changes.

    A finished recall stays in memory until one of its inputs changes. No pack is dispensed or returned without a
    change of the held packs, or of its series' entry or trail.
    """

    def __init__(
        self,
        ledger: Ledger,
        stock_store: StockStore,
        stock: StockLocator,
        lots: LotStockLocator,
        inventory: InventoryQueries,
        unverified: UnverifiedRecipients,
    ) -> None:
        self._ledger = ledger
        self._stock_store = stock_store
        self._stock = stock
        self._lots = lots
        self._inventory = inventory
        self._unverified = unverified
        self._finished: dict[bytes, tuple[object, RecallNotice | None]] = {}

    def listed(self) -> list[RecallNotice]:
        """Return the recalls, the most serious class first."""
        return self.overview().recalls

    def overview(self) -> RecallOverview:
        """Return the recalls by lot, and those that were entered here."""
        recalls = {name: self._load(name, lot) for name, lot in self._inventory.recalled_lots().items()}
        unverified, is_complete = self._unverified.finder.recalled_packs()
        for each in unverified:
            name = lot_id(each.recall.gtin, each.recall.lot)
            recalls[name] = self._with_unverified(recalls.get(name), each)
        local, _ = self._unverified.finder.local.all()
        # The state has no class for single packs.
        by_class = sorted(filter(None, recalls.values()), key=lambda each: each.level or 0)
        return RecallOverview(by_class, [self._show_entered(each) for each in local if not each.undone_ms], is_complete)

    def _with_unverified(self, verified: RecallNotice | None, unverified: RecalledPacks) -> RecallNotice | None:
        recall, packs = unverified
        empty = RecallNotice(
            gtin=recall.gtin, lot=recall.lot, level=None, shelf=[], recalled_packs=0, patients=[], wards=[]
        )
        product = self._stock_store.catalog.product(recall.gtin)
        notice = replace(verified or empty, level=recall.level, reasons=recall.reasons or UNSET, product=product)
        self._unverified.add_to(notice, recall, packs)
        if verified is None and [each.level for each in recall.local] == [recall.level]:
            notice.entered_as = recall.local[0].id
        # A recall that was undone and entered again needs new calls.
        notice.tasks = self._tasks(notice, packs, sum(each.time_ms for each in recall.local))
        return notice if notice.tasks else None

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
            tasks=[self._task((recall.id, recall.time_ms), "shelf", None)],
        )

    def _load(self, name: bytes, lot: RecalledLot) -> RecallNotice | None:
        store = self._stock_store
        with_lists = self._lots.series(lot.entry.gtin, lot.entry.lot)
        trails = [list(self._ledger.trail(series)) for series in lot.series]
        product = store.catalog.product(lot.entry.gtin)
        inputs = (lot, with_lists, trails, product, store.recalls.revision(lot.series | with_lists))
        earlier_inputs, recall = self._finished.get(name, (None, None))
        if inputs == earlier_inputs:
            return recall
        self._finished.pop(name, None)
        if recall := self._inventory.recall_notice(lot):
            for handover in store.dispensings.unreported():
                self._move(handover, recall)
            recall.product = product
            recall.tasks = self._tasks(recall)
        is_finished = recall is None or all(task.done for task in recall.tasks)
        # A patient with an implant is named only during a consent, which may begin or end at any time.
        if is_finished and not any(map(store.implants.of_series, lot.series)):
            self._finished[name] = inputs, recall
        return recall

    def _move(self, handover: PharmacistDispensingAction, recall: RecallNotice) -> None:
        """Move an unreported pack from a recall's shelf to its recipient. The ledger still has it in stock."""
        series = SERIES.get(self._ledger.state, handover.series)
        is_of_lot = series is not None and series.lot == lot_id(recall.gtin, recall.lot)
        if not is_of_lot or not self._stock.recalled(handover.series, (Run(handover.number, 1),)):
            return
        if self._stock.find(LedgerUnitId(handover.series, handover.number)):
            recall.shelf = [serial for serial in recall.shelf if serial != handover.serial]
            recall.recalled_packs -= 1
        if ward := self._stock_store.dispensings.ward_name(handover.recipient):
            recall.wards = sorted({*recall.wards, ward})
        else:
            recall.patients = sorted({*recall.patients, encode_did(handover.recipient)})

    def _packs_by_recipient(
        self, recall: RecallNotice, unverified: Sequence[UnverifiedPack]
    ) -> dict[str, list[DispensedPack]]:
        """Return the recalled packs that left the counter, by the patient's DID or the ward's name."""
        found = defaultdict[str, list[DispensedPack]](list)
        for series in self._lots.series(recall.gtin, recall.lot):
            for each in self._stock_store.dispensings.last_handovers(series):
                if each.act == "give" and self._stock.recalled(series, (Run(each.number, 1),)):
                    pack = DispensedPack(
                        serial=None if is_placeholder_serial(each.serial) else each.serial,
                        given=format_time_s(each.time_s),
                        given_by=encode_did(each.pharmacist) if each.pharmacist else None,
                    )
                    found[self._stock_store.dispensings.ward_name(each.recipient) or encode_did(each.recipient)].append(
                        pack
                    )
        for other in unverified:
            given_by = encode_did(other.pharmacist) if other.pharmacist else None
            pack = DispensedPack(serial=other.serial, given=format_time_ms(other.time_ms), given_by=given_by)
            if not other.is_implant:
                found[other.ward or encode_did(self._unverified.finder.patient_of(other))].append(pack)
        return found

    def _tasks(
        self, recall: RecallNotice, unverified: Sequence[UnverifiedPack] = (), revision: int = 0
    ) -> list[RecallTask]:
        dispensed = self._packs_by_recipient(recall, unverified)
        extent = sum(unit_count(each.recalled) for each in self._lots.series(recall.gtin, recall.lot).values())

        def task(kind: str, who: str | None, packs: int = 0) -> RecallTask:
            about = (recall.gtin, recall.lot, recall.level, extent + revision, kind, who, packs)
            return replace(self._task(about, kind, who), packs=dispensed.get(who or "", UNSET))

        return [
            *([task("shelf", None, recall.recalled_packs)] if recall.recalled_packs else []),
            *(task("patient", did) for did in recall.patients),
            *(task("ward", name) for name in recall.wards),
        ]

    def _task(self, about: tuple[object, ...], kind: str, who: str | None) -> RecallTask:
        name = tagged_digest(b"CARETRACE/recall-task/1", encode(about))
        pharmacist, time_s = self._stock_store.recalls.task_done(name) or (b"", None)
        return RecallTask(
            task=name.hex(),
            kind=kind,
            who=who,
            done=None if time_s is None else format_time_s(time_s),
            done_by=encode_did(pharmacist) if pharmacist else None,
        )
