"""Finds the packs that this member has commissioned and its book does not know, as after a restoration.

The ledger does not show who has received a shipment, so goods that have arrived since cannot be found this way.
"""

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product_state import SERIES
from caretrace.protocol.transaction import derived_id
from node.contracts.product import lot_of
from node.supply_chain.serials import Serials
from node.supply_chain.stock import StockStore
from node.vault.inventory import Loss

_ADVICE = "they cannot be shipped or dispensed without their key: put back a newer trade/book.db, if you have one"


class LostGoods:
    """Compares one member's book with the ledger."""

    def __init__(self, member: str, book: StockStore, serials: Serials) -> None:
        """Compare nothing yet."""
        self._member = member
        self._book = book
        self._serials = serials
        self._settled: set[bytes] = set()

    def find(self, state: StateReader) -> list[Loss]:
        """Return the lost commissions. This blocks on the disk."""
        found = []
        for series in sorted({*self._serials.series()} - self._settled):
            if (entry := SERIES.get(state, series)) is None:
                continue
            lot = lot_of(entry, state)
            if lot.member != self._member or self._book.has_holding(derived_id(entry.transaction)):
                self._settled.add(series)
            else:
                what = (
                    f"trade/book.db lacks {entry.count} packs of {lot.gtin}, lot {lot.lot}, that were commissioned here"
                )
                found.append(Loss(f"series {series.hex()}", what, _ADVICE))
        return found
