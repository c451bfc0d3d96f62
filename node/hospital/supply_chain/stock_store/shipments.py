"""The terms of shipments, and when they arrived."""

import logging
from collections.abc import Iterable, Iterator

from caretrace.protocol.codec import encode
from node.hospital.supply_chain.shipment_terms import LINEAGE_MAX, TERMS, EarlierShipment, ShipmentTerms
from node.hospital.supply_chain.stock_store.file import StockFile

log = logging.getLogger("caretrace.trade")


class ShipmentStore:
    """Reads and writes the shipments in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.shipments``."""
        self._file = file

    def record_terms(self, shipments: Iterable[EarlierShipment]) -> None:
        """Record the terms of shipments. Terms that are already stored stay, because they may include the price."""
        rows = [(each.shipment, encode(each.terms)) for each in shipments]
        self._file.write("INSERT OR IGNORE INTO shipments VALUES (?, ?)", rows)

    def terms_of(self, shipment: bytes) -> ShipmentTerms | None:
        """Return the terms of a shipment, if this member knows them."""
        rows = self._file.rows("SELECT terms FROM shipments WHERE shipment = ?", shipment)
        return TERMS.decode(rows[0][0]) if rows else None

    def without_prices(self, shipments: Iterable[bytes]) -> tuple[EarlierShipment, ...]:
        """Return the terms of earlier shipments, as the next receiver of their goods may see them."""
        known = ((shipment, self.terms_of(shipment)) for shipment in sorted(shipments))
        found = [EarlierShipment(shipment, terms.without_price()) for shipment, terms in known if terms is not None]
        if len(found) > LINEAGE_MAX:
            log.warning(
                "a receiver gets the terms of only %d of %d earlier shipments; ship such goods in smaller parts",
                LINEAGE_MAX,
                len(found),
            )
        return tuple(found[:LINEAGE_MAX])

    @property
    def compared_ms(self) -> int | None:
        """The block time up to which this file has been compared with the ledger."""
        return self.arrived_ms(b"")

    def mark_compared(self, time_ms: int) -> None:
        """Store ``compared_ms`` as the arrival of the empty id."""
        self._file.write("REPLACE INTO arrivals VALUES (x'', ?)", [(time_ms,)])

    def record_arrival(self, shipment: bytes, time_ms: int) -> None:
        """Record when a shipment, or the first part of it, arrived here."""
        statement = (
            "INSERT INTO arrivals VALUES (?, ?) ON CONFLICT DO UPDATE SET time_ms = min(time_ms, excluded.time_ms)"
        )
        self._file.write(statement, [(shipment, time_ms)])

    def arrived_ms(self, shipment: bytes) -> int | None:
        """Return when a shipment arrived here, if that is known."""
        rows = self._file.rows("SELECT time_ms FROM arrivals WHERE shipment = ?", shipment)
        return rows[0][0] if rows else None

    def all(self) -> list[bytes]:
        """Return all shipments that were recorded."""
        return [row[0] for row in self._file.rows("SELECT shipment FROM shipments")]

    def mentioning(self, texts: Iterable[str]) -> Iterator[bytes]:
        """Yield the shipments whose terms contain one of these strings in any field, without decoding the others."""
        for text in texts:
            yield from (
                row[0] for row in self._file.rows("SELECT shipment FROM shipments WHERE instr(terms, ?)", encode(text))
            )
