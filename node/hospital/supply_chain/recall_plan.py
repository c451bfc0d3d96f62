"""Works out which packs a recall on the ledger names. The preview and the recall both use this plan."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from caretrace.answers.product import PacksOfLot, ProductLot, ProductLots, RecallPreview
from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import DERIVED_LOTS, LOTS, REGULATORS, SERIES, LotEntry, SeriesEntry, unit_count
from caretrace.protocol.refusals import REFUSALS
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.packaging import PackagingHierarchy
from node.hospital.supply_chain.serials import SerialListStore, is_placeholder_serial
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import format_time_s


class RecallScope(NamedTuple):
    """Some packs of a lot. No packs means the whole lot."""

    lot: LotEntry
    packs: Sequence[Pack]


class RecallPlan(NamedTuple):
    """The ``named`` goods, and what is packed in them and is not recalled yet."""

    named: RecallScope
    contents: list[RecallScope]


class RecallPlanner:
    """Plans and counts recalls. All methods block on the disk."""

    def __init__(
        self,
        context: MemberContext,
        serials: SerialListStore,
        stock: StockLocator,
        lots: LotStockLocator,
        packaging: PackagingHierarchy,
    ) -> None:
        self._context = context
        self._serials = serials
        self._stock = stock
        self._lots = lots
        self._packaging = packaging

    def plan(self, gtin: str, lot: str, packs: Sequence[Pack]) -> RecallPlan:
        """Return what a recall of a lot, or of some packs of it, concerns.

        Raises:
            SupplyChainError: the ledger lacks the lot or a pack, or this member may not recall it.
        """
        entry = self._lots.entry(gtin, lot)
        state = self._context.state
        member = self._context.member
        if not is_member_or_successor(member, entry.member, state) and member not in REGULATORS.get(state):
            raise SupplyChainError("product.not_authority", REFUSALS["product.not_authority"].words, "gtin")
        by_unit = {self._stock.unit(pack): pack for pack in packs if not is_placeholder_serial(pack.serial)}
        named = RecallScope(entry, [*by_unit.values()])
        return RecallPlan(named, self._contents(named))

    def lots_of(self, gtin: str) -> ProductLots:
        """Return all lots that a recall of a product could name."""
        state = self._context.state
        indexed = LedgerIndex(self._context.ledger).find_series_of_product(gtin)
        by_lot = defaultdict[bytes, list[SeriesEntry]](list)
        for series in self._serials.series(gtin) if indexed is None else indexed:
            if entry := SERIES.get(state, series):
                by_lot[entry.lot].append(entry)
        lots = [_show_lot(lot, entries) for name, entries in by_lot.items() if (lot := LOTS.get(state, name))]
        return ProductLots(gtin=gtin, lots=sorted(lots, key=lambda each: each.lot), complete=indexed is not None)

    def is_recalled(self, scope: RecallScope, level: int) -> bool:
        """Tell whether a recall of this class would change nothing."""
        if scope.packs:
            return all(self._stock.is_recalled(self._stock.unit(pack)) for pack in scope.packs)
        return scope.lot.level is not None and scope.lot.level <= level

    def preview(self, plan: RecallPlan) -> RecallPreview:
        """Count the packs of a plan."""
        derived = [] if plan.named.packs else self._derived_lots(plan.named.lot)
        return RecallPreview(
            packs=self._count(plan.named).packs,
            contents=[*map(self._count, plan.contents)],
            derived=[self._count(RecallScope(lot, ())) for lot in derived],
        )

    def _contents(self, scope: RecallScope) -> list[RecallScope]:
        gtin = scope.lot.gtin
        all_series = self._lots.series(gtin, scope.lot.lot)
        packs = scope.packs or [Pack(gtin, each) for series in all_series for each in self._serials.serials_of(series)]
        by_lot = defaultdict[LotEntry, list[Pack]](list)
        whole = dict[LotEntry, list[Pack]]()
        for case in self._packaging.cases_among(packs):
            contents = self._packaging.contents(case)
            # Packs that were packed by quantity cannot be told from the rest of their lot.
            whole |= {lot: [] for lot in contents.lots if lot.level is None}
            for pack, unit in contents.packs.items():
                if not self._stock.is_recalled(unit):
                    _, lot = self._stock.series_and_lot(unit.series)
                    by_lot[lot].append(pack)
        return [RecallScope(lot, inside) for lot, inside in (by_lot | whole).items()]

    def _derived_lots(self, lot: LotEntry) -> list[LotEntry]:
        state = self._context.state
        reached = [lot_id(lot.gtin, lot.lot)]
        for name in reached:
            reached.extend([each for each in DERIVED_LOTS.get(state, name) if each not in reached])
        return [entry for name in reached[1:] if (entry := LOTS.get(state, name))]

    def _count(self, scope: RecallScope) -> PacksOfLot:
        gtin = scope.lot.gtin
        lot = scope.lot.lot
        # The index also has the series whose serial numbers this node has not fetched yet.
        all_series = LedgerIndex(self._context.ledger).find_series_of_lot(gtin, lot) or self._lots.series(gtin, lot)
        entries = (SERIES.get(self._context.state, series) for series in all_series)
        count = len(scope.packs) or sum(each.count for each in entries if each and each.lot == lot_id(gtin, lot))
        return PacksOfLot(gtin=gtin, lot=lot, packs=count)


def _show_lot(lot: LotEntry, all_series: list[SeriesEntry]) -> ProductLot:
    packs = sum(each.count for each in all_series)
    recalled = packs if lot.level else sum(unit_count(each.recalled) for each in all_series)
    return ProductLot(
        lot=lot.lot, expiry=format_time_s(lot.expiry_s), packs=packs, recalled_packs=recalled, level=lot.level
    )
