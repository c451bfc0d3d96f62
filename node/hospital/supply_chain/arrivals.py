"""Lists what a pharmacy can receive and unpack, with the lots in each shipment and container."""

from collections import defaultdict
from collections.abc import Iterable

from msgspec import UNSET

from caretrace.answers import product as answers
from caretrace.protocol.product_state import HoldingEntry, LotEntry, Runs, unit_count
from node.hospital.supply_chain.local_recalls import LocalRecallStore, count_recalled
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.views.rendering import format_id, format_time_ms, format_time_s
from storage.ledger import Ledger

SERIALS_LISTED_MAX = 200


class IncomingGoodsQueries:
    """The goods that are in transit to this member, or here in closed containers. Prices are left out."""

    def __init__(
        self,
        ledger: Ledger,
        stock_store: StockStore,
        serials: SerialListStore,
        stock: StockLocator,
        local_recalls: LocalRecallStore,
    ) -> None:
        self._ledger = ledger
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._local_recalls = local_recalls

    def shipments_in_transit(self, *, leaving: bool = False) -> list[tuple[bytes, HoldingEntry]]:
        """Return the shipments to this member that it can still receive, or else those from it, the oldest first."""
        time_ms = self._ledger.head.header.time_ms
        found = []
        for shipment, entry in self._stock.current_holdings():
            transfer = entry.on_its_way(time_ms)
            is_own = transfer and self._stock_store.keys.is_own(entry.holder if leaving else transfer.receiver)
            if is_own and self._stock_store.shipments.terms_of(shipment):
                found.append((shipment, entry))
        return sorted(found, key=lambda each: each[1].since_ms)

    def listed(self) -> answers.Arrivals:
        """Return the shipments, and the closed containers that are in no other closed one."""
        state = self._ledger.state
        containers = [
            self._container(holding)
            for holding, entry in self._stock.current_holdings()
            if entry.is_closed and self._stock.key_of(state, entry) and not self._stock.closed_around(entry)
        ]
        shipments = [self._shipment(*each) for each in self.shipments_in_transit() if each[1].stock or each[1].holdings]
        return answers.Arrivals(shipments=shipments, containers=sorted(containers, key=lambda each: each.sscc or ""))

    def _shipment(self, shipment: bytes, entry: HoldingEntry) -> answers.ArrivingShipment:
        terms = self._stock_store.shipments.terms_of(shipment)
        assert terms is not None, "the book lists the shipments whose terms it has"
        assert entry.transfer is not None, "it is on its way"
        return answers.ArrivingShipment(
            shipment=format_id("holding", shipment),
            sender=terms.parties.sender,
            time=format_time_s(terms.parties.time_s),
            until=format_time_ms(entry.transfer.until_ms),
            documents=list(terms.parties.documents),
            lines=self._lines([entry], SERIALS_LISTED_MAX),
            containers=[self._container(holding) for holding in entry.holdings],
        )

    def _container(self, holding: bytes) -> answers.ClosedContainer:
        lines = self._lines((entry for _, entry in self._stock.inside([holding])), 0)
        return answers.ClosedContainer(sscc=self._stock_store.holdings.label_of(holding), lines=lines)

    def _lines(self, entries: Iterable[HoldingEntry], serials_max: int) -> list[answers.GoodsLine]:
        by_lot = defaultdict[LotEntry, list[tuple[bytes, Runs]]](list)
        for entry in entries:
            for stock in entry.stock:
                by_lot[self._stock.series_and_lot(stock.series)[1]].append((stock.series, stock.runs))
        return [self._line(lot, parts, serials_max) for lot, parts in by_lot.items()]

    def _line(self, lot: LotEntry, parts: list[tuple[bytes, Runs]], serials_max: int) -> answers.GoodsLine:
        count = sum(unit_count(runs) for _, runs in parts)
        listed_parts = parts if count <= serials_max else ()
        units = (
            LedgerUnitId(series, number)
            for series, runs in listed_parts
            for run in runs
            for number in range(run.first, run.first + run.count)
        )
        has_serials = any(self._stock.has_serials(series) for series, _ in parts)
        return answers.GoodsLine(
            gtin=lot.gtin,
            product=self._stock_store.catalog.product(lot.gtin),
            lot=lot.lot,
            expires=format_time_s(lot.expiry_s),
            packs=count,
            recalled_packs=sum(count_recalled(self._stock, self._local_recalls, *each) for each in parts),
            quarantined_packs=sum(self._stock.count_quarantined(*each) for each in parts) or UNSET,
            serials=sorted(filter(None, map(self._serials.printed, units))) if has_serials else None,
        )
