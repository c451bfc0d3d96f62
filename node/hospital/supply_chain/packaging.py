"""Finds the contents of cases and bundles that have their own GTIN and serial number.

The ledger has such a case as one more pack. Only the EPCIS events that this node has captured say what is in it.
"""

from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

from caretrace.protocol.barcodes import digital_link
from caretrace.protocol.product import lot_id, unit_id
from caretrace.protocol.product_state import LOTS, UNITS, LotEntry, holds
from node.hospital.supply_chain.epcis.model import gs1_identifiers
from node.hospital.supply_chain.epcis.parsing import goods_in_uris
from node.hospital.supply_chain.epcis.store import EventStore
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.serials import LedgerUnitId
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.hospital.supply_chain.stock_store.store import StockStore
from storage.ledger import Ledger


class CaseContents(NamedTuple):
    """The goods in a case that the ledger knows, at any depth. ``lots`` were packed by quantity."""

    packs: dict[Pack, LedgerUnitId]
    lots: list[LotEntry]


class PackagingHierarchy:
    """Tells what a case contains, and which cases contain a pack. All methods block on the disk."""

    def __init__(
        self,
        ledger: Ledger,
        events: EventStore,
        stock_store: StockStore,
        stock: StockLocator,
        recipients: RecipientRegister,
    ) -> None:
        self._ledger = ledger
        self._events = events
        self._stock_store = stock_store
        self._stock = stock
        self._recipients = recipients

    def contents(self, case: Pack) -> CaseContents:
        """Return what is in a case. A single pack contains nothing."""
        uris = [uri for children in self._events.contents([_uri_of(case)]).values() for uri in children]
        lots = []
        for uri in uris:
            elements = gs1_identifiers(uri) or {}
            if "01" in elements and "10" in elements:
                lots.append(LOTS.get(self._ledger.state, lot_id(elements["01"], elements["10"])))
        return CaseContents(self._commissioned(uris), [lot for lot in lots if lot is not None])

    def cases_among(self, packs: Sequence[Pack]) -> list[Pack]:
        """Return those of some packs that contain others."""
        contents = self._events.contents(map(_uri_of, packs))
        return [pack for pack in packs if contents.get(_uri_of(pack))]

    def cases_around(self, packs: Iterable[Pack], lots: Iterable[LotEntry] = ()) -> list[Pack]:
        """Return the cases that have ever contained these packs, or a quantity of these lots, at any depth."""
        lot_uris = (digital_link({"01": lot.gtin, "10": lot.lot}) for lot in lots)
        return list(self._commissioned(self._events.containers_around([*map(_uri_of, packs), *lot_uris])))

    def recalled_lots(self, contents: CaseContents) -> set[LotEntry]:
        """Return the lots of the recalled goods in a case."""
        recalled = {lot for lot in contents.lots if lot.level is not None}
        for unit in contents.packs.values():
            if self._stock.is_recalled(unit):
                recalled.add(self._stock.series_and_lot(unit.series)[1])
        return recalled

    def with_contents(self, packs: Sequence[Pack]) -> list[Pack]:
        """Add to some packs the contents of those that are cases, so that an operation applies to both.

        Few hospitals report that they open a case. So a pack that has gone its own way no longer counts.
        """
        named = {Pack(pack.gtin, pack.serial) for pack in packs}
        inside = list[Pack]()
        for case in self.cases_among(packs):
            places = {self._place_of(unit) for unit in self._stock.commissioned(case)}
            inside += [pack for pack, unit in self.contents(case).packs.items() if self._place_of(unit) in places]
        return [*packs, *(pack for pack in dict.fromkeys(inside) if pack not in named)]

    def require_no_recalled_contents(self, packs: Sequence[Pack]) -> None:
        """Raise ``SupplyChainError`` for a case of recalled goods, also if the ledger has these at another member."""
        for case in self.cases_among(packs):
            for lot in self.recalled_lots(self.contents(case)):
                detail = f"case {case.serial} of {case.gtin} contains recalled packs of lot {lot.lot} of {lot.gtin}"
                raise SupplyChainError("product.recalled", detail, "serial")

    def _commissioned(self, uris: Iterable[str]) -> dict[Pack, LedgerUnitId]:
        return {pack: unit for pack in goods_in_uris(uris).packs for unit in self._stock.commissioned(pack)[:1]}

    def _place_of(self, unit: LedgerUnitId) -> Hashable:
        """Return a value that is equal for units which are in the same place, as far as this member knows."""
        for offline in self._stock_store.dispensings.unreported(unit):
            entry = self._stock_store.dispensings.entry_of(offline)
            return entry.patient, entry.ward
        held = self._stock.find(unit, arriving=True, leaving=True)
        if held is not None:
            is_loose = not held.entry.is_closed and self._stock.key_of(self._ledger.state, held.entry) is not None
            return "in stock" if is_loose else held.holding
        dispensed = UNITS.get(self._ledger.state, unit_id(*unit)).dispensed
        if dispensed is not None:
            given = self._recipients.of_unit(unit)
            return (given.patient, given.ward) if given else "dispensed elsewhere"
        series, _ = self._stock.series_and_lot(unit.series)
        return "decommissioned" if holds(series.ended, unit.number) else "elsewhere"


def _uri_of(pack: Pack) -> str:
    return digital_link({"01": pack.gtin, "21": pack.serial})
