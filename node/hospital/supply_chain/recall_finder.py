"""Tells which recalls name an item: those on the ledger, and the local ones. All methods block on the disk."""

import logging

from msgspec.structs import replace

from caretrace.protocol.product import LotRecalled, lot_id
from caretrace.protocol.product_state import LOTS, SERIES
from node.hospital.supply_chain.labels import normalise_lot, shorter_lots
from node.hospital.supply_chain.local_recalls import Involvement, LocalRecall, LocalRecallStore, past_combinations
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.recall_rules import LotRecall, find_involvement
from node.hospital.supply_chain.recipient_store import GivenItem, ItemGroup
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock import Pack, StockLocator
from node.hospital.vault.errors import VaultError
from node.ledger.views.index import LedgerIndex
from node.ledger.views.product import show_recall_reasons
from storage.ledger import Ledger

log = logging.getLogger("caretrace.trade")

_GTIN_DIGITS = 14


class RecallFinder:
    """Compares the entries about recipients with the recalls."""

    def __init__(
        self,
        ledger: Ledger,
        recipients: RecipientRegister,
        local: LocalRecallStore,
        stock: StockLocator,
        lots: LotStockLocator,
    ) -> None:
        self._ledger = ledger
        self._recipients = recipients
        self.local = local
        self._stock = stock
        self._lots = lots

    def recall_of(self, gtin: str, lot: str) -> LotRecall | None:
        """Return how a lot is recalled; None if no pack of it is."""
        local = [each for each in self.local.of_product(gtin) if each.has_lot(lot)]
        (recall,) = self._with_ledger(gtin, lot, [local])
        return recall if recall.is_in_force else None

    def lots_of(self, recall: LocalRecall) -> list[str]:
        """Return a recall's lots. "All lots" are those that this member has, or gave out."""
        if not recall.all_lots:
            return [*recall.lots.values()]
        state = self._ledger.state
        of_product = LedgerIndex(self._ledger).find_series_of_product(recall.gtin)
        own = self._recipients.series(None if of_product is None else sorted(of_product))
        entries = (LOTS.get(state, entry.lot) for series in own if (entry := SERIES.get(state, series)))
        on_ledger = {entry.lot for entry in entries if entry and entry.gtin == recall.gtin}
        # The ledger finds a lot only by its own spelling, and "A1-23" and "A12-3" are two lots there.
        covered = {*map(normalise_lot, on_ledger)}
        stored = self._recipients.store.lots_of_product(recall.gtin)
        return sorted(on_ledger.union(lot for lot in stored if normalise_lot(lot) not in covered))

    def _with_ledger(self, gtin: str, lot: str, combinations: list[list[LocalRecall]]) -> list[LotRecall]:
        state = self._ledger.state
        entry = LOTS.get(state, lot_id(gtin, lot))
        series = self._recipients.series_of_lot(gtin, lot)
        stated = show_recall_reasons(state, lot_id(gtin, lot))
        level = entry.level if entry else None
        recalls = []
        for local in combinations:
            reasons = (*stated, *sorted(each.reason or "" for each in local))
            codes = [*dict.fromkeys(filter(None, reasons))]
            recalls.append(LotRecall(gtin=gtin, lot=lot, ledger_level=level, series=series, reasons=codes, local=local))
        return recalls

    def level_of_packs(self, recall: LotRecall) -> int | None:
        """Return the most serious class of the ledger's recalls of single packs; None if its block may be missing."""
        recalled = {name for name, series in recall.series.items() if series.recalled}
        if recall.ledger_level or not recalled or self._ledger.history_from > 1:
            return None
        places = self._ledger.trail(lot_id(recall.gtin, recall.lot))
        events = (event for place in places for event in self._ledger.outcome(*place).events)
        recalls = [each for each in events if isinstance(each, LotRecalled) and each.series in recalled]
        # A series may have been recalled under another lot number, which was corrected since.
        return min(each.level for each in recalls) if {each.series for each in recalls} == recalled else None

    def recalls_about(self, gtin: str, lot: str, is_verified: bool) -> list[LotRecall]:
        """Return the recalls of an item's lot. Only the ledger can confirm where a scanned lot ends."""
        readings = [lot, *(() if is_verified else sorted(shorter_lots(lot)))]
        return [recall for each in readings if (recall := self.recall_of(gtin, each))]

    def candidates(self, gtin: str, lot: str) -> list[GivenItem]:
        """Return the stored entries that a recall of a lot may name."""
        store = self._recipients.store
        longer = (item for each in store.longer_lots(gtin, lot) for item in store.of_group(ItemGroup(gtin, each)))
        return [*self._recipients.stored_of_lot(gtin, lot), *(item for item in longer if not item.is_verified)]

    def involvement(self, recall: LotRecall, item: GivenItem) -> Involvement:
        """Tell whether a recall names one of its resolved ``candidates``."""
        return find_involvement(recall, item, self._are_units_recalled)

    def _are_units_recalled(self, item: GivenItem) -> list[bool]:
        units = [item.unit] if item.series else self._stock.commissioned(Pack(item.gtin, item.serial or ""))
        return [*map(self._stock.is_recalled, units)]

    def all(self) -> tuple[list[LotRecall], bool]:
        """Return the recalls in force by lot, and whether no damage hides any."""
        recalls, is_complete = self.with_undone()
        return [each for each in recalls if each.is_in_force], is_complete

    def with_undone(self) -> tuple[list[LotRecall], bool]:
        """Return the same, and the lots whose recalls were all undone."""
        entered, is_complete = self.local.all()
        local = dict[tuple[str, str], list[LocalRecall]]()
        spellings = dict[tuple[str, str], str]()
        try:
            lots = self._lots_recalled_on_ledger()
            for each in reversed(entered):
                named = self.lots_of(each)
                for key, lot in {normalise_lot(lot): lot for lot in named}.items():
                    local.setdefault((each.gtin, key), []).append(each)
                    spellings.setdefault((each.gtin, key), lot)
                if each.all_lots:
                    state = self._ledger.state
                    lots.update((each.gtin, lot) for lot in named if LOTS.get(state, lot_id(each.gtin, lot)))
        except VaultError as error:
            log.error("the lots that were dispensed here cannot be read: %s", error)
            return [], False
        for gtin, key in local.keys() - {(gtin, normalise_lot(lot)) for gtin, lot in lots}:
            lots.add((gtin, spellings[gtin, key]))
        found = (self._with_history(gtin, lot, local.get((gtin, normalise_lot(lot)), [])) for gtin, lot in sorted(lots))
        return [*found], is_complete

    def _with_history(self, gtin: str, lot: str, entered: list[LocalRecall]) -> LotRecall:
        in_force = [each for each in entered if not each.undone_ms]
        past = (each for each in past_combinations(entered) if each != in_force)
        recall, *earlier = self._with_ledger(gtin, lot, [in_force, *past])
        return replace(recall, earlier=tuple(earlier))

    def _lots_recalled_on_ledger(self) -> set[tuple[str, str]]:
        if (recalled := LedgerIndex(self._ledger).find_recalled_lots()) is not None:
            return {(each[:_GTIN_DIGITS], each[_GTIN_DIGITS:]) for each in recalled}
        # The index is not ready, so check all that this member has had.
        state = self._ledger.state
        named = {lot_id(each.gtin, each.lot) for each in self._recipients.store.groups() if each.lot}
        own = [entry for series in self._recipients.series(None) if (entry := SERIES.get(state, series))]
        lots = [lot for name in named.union(each.lot for each in own) if (lot := LOTS.get(state, name))]
        in_part = {each.lot for each in own if each.recalled}
        in_part.update(*map(self._lots.partly_recalled_lots, {lot.gtin for lot in lots}))
        return {(lot.gtin, lot.lot) for lot in lots if lot.level or lot_id(lot.gtin, lot.lot) in in_part}
