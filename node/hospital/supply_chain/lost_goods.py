"""Recovers packs that this member has commissioned but its stock store lacks, such as after a restore.

``lost_arrivals`` recovers the goods that have arrived since.
"""

from collections.abc import Container

from caretrace.protocol.product_state import HOLDINGS, SERIES
from caretrace.protocol.transaction import derived_id
from node.hospital.supply_chain.serials import SerialListStore
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.vault.inventory import ACCEPTED, MISSING, DataLoss
from node.ledger.contracts.product import lot_of
from node.ledger.views.index import LedgerIndex
from storage.ledger import Ledger

_ADVICE = "they cannot be shipped or dispensed without their key: restore a newer trade/book.db, if you have one"
_ADVICE_FOR_REST = (
    "some were packed, shipped or dispensed since: restore a newer trade/book.db, or give those up and get the "
    f"others back with: cat {MISSING} >> {ACCEPTED}"
)


class LostStockRecovery:
    """Compares one member's stock store with the ledger."""

    def __init__(self, member: str, stock_store: StockStore, serials: SerialListStore) -> None:
        self._member = member
        self._stock_store = stock_store
        self._serials = serials
        # Series that need no further check: another member's, or known to the stock store.
        self._settled: set[bytes] = set()
        self._unchecked: set[bytes] = set()
        self._listed_height = 0

    def recover(self, ledger: Ledger, accepted: Container[str] = ()) -> list[DataLoss]:
        """Put lost commissions back into the stock store, and return those that stay lost. This blocks on the disk.

        If some packs have left a commission, the others return once that loss is ``accepted``. Until then it is
        reported.
        """
        state = ledger.state
        found = []
        for series in self._list_unchecked(ledger):
            if (entry := SERIES.get(state, series)) is None:
                continue
            lot = lot_of(entry, state)
            holding = derived_id(entry.transaction)
            line = f"series {series.hex()}"
            if lot.member != self._member or self._stock_store.holdings.knows(holding):
                self._settled.add(series)
                continue
            held = HOLDINGS.get(state, holding)
            advice = _ADVICE
            if held and self._stock_store.keys.regain_key(series, held.holder):
                # If the commission is still the holding's last transaction, no pack has left it. ``accepted`` has the
                # losses that the operator has given up.
                if held.transaction == entry.transaction or line in accepted:
                    self._stock_store.holdings.record_holding(holding, [series])
                    continue
                advice = _ADVICE_FOR_REST
            what = f"trade/book.db lacks {entry.count} packs of {lot.gtin}, lot {lot.lot}, that were commissioned here"
            found.append(DataLoss(line, what, advice))
        return found

    def _list_unchecked(self, ledger: Ledger) -> list[bytes]:
        """Return the series that may be this member's, and whose lists are here, unless they are settled."""
        height = ledger.head.height
        if (new := LedgerIndex(ledger).find_commissions(self._member, self._listed_height + 1)) is None:
            return sorted({*self._serials.series()} - self._settled)
        known = self._stock_store.holdings.known_holdings([*new.values()])
        lacking = {series for series, holding in new.items() if holding not in known}
        self._unchecked = (self._unchecked | lacking) - self._settled
        self._listed_height = height
        return sorted(filter(self._serials.has, self._unchecked))
