"""Where goods were put, with the labels of containers and the shipments that brought them."""

import logging
import sqlite3
from collections.abc import Callable, Iterable, Sequence

from node.hospital.supply_chain.shipment_terms import (
    ContainerLabel,
)
from node.hospital.supply_chain.stock_store.file import StockFile

log = logging.getLogger("caretrace.trade")


class HoldingStore:
    """Reads and writes the places of goods in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.holdings``."""
        self._file = file

    def record_holding(
        self, holding: bytes, series: Iterable[bytes], lineage: Iterable[bytes] = (), sscc: str | None = None
    ) -> None:
        """Record a holding, with the series directly in it, the shipments that brought them, and a label."""
        with self._file.transaction() as connection:
            connection.execute(
                "INSERT INTO holdings VALUES (?, ?) ON CONFLICT DO UPDATE SET sscc = coalesce(excluded.sscc, sscc)",
                (holding, sscc),
            )
            connection.executemany("INSERT OR IGNORE INTO places VALUES (?, ?)", [(each, holding) for each in series])
            connection.executemany("INSERT OR IGNORE INTO lineage VALUES (?, ?)", [(holding, each) for each in lineage])

    def current_holdings(self, is_gone: Callable[[bytes], bool]) -> list[bytes]:
        """Return the holdings that are not gone. One that is gone is not checked again until it is recorded again."""
        with self._file.adopting:  # A predecessor's keys bring goods back.
            listed = self.lineage_of(b"")
            gone = {*filter(is_gone, listed)}
            try:
                self._file.write("DELETE FROM lineage WHERE holding = x'' AND shipment = ?", [(each,) for each in gone])
            except sqlite3.OperationalError as error:
                log.warning("book.db takes no writes, so lists of goods stay slow: %s", error)
        return [each for each in listed if each not in gone]

    def knows(self, holding: bytes) -> bool:
        """Return whether a holding was ever recorded."""
        return bool(self._file.rows("SELECT 1 FROM holdings WHERE holding = ?", holding))

    def known_holdings(self, among: Sequence[bytes]) -> set[bytes]:
        """Return those of some holdings that were ever recorded."""
        return {row[0] for row in self._file.rows_among("SELECT holding FROM holdings WHERE holding", among)}

    def holdings_with(self, series: bytes) -> list[bytes]:
        """Return the holdings that had units of a series directly in them when they were recorded."""
        return [row[0] for row in self._file.rows("SELECT holding FROM places WHERE series = ?", series)]

    def forget_place(self, series: bytes, holding: bytes) -> None:
        """Record that a holding has no unit of a series any more. A holding never gains units."""
        self._file.write("DELETE FROM places WHERE series = ? AND holding = ?", [(series, holding)])

    def labelled(self, sscc: str) -> list[bytes]:
        """Return the containers that have or had a label."""
        return [row[0] for row in self._file.rows("SELECT holding FROM holdings WHERE sscc = ?", sscc)]

    def label_of(self, holding: bytes) -> str | None:
        """Return the label of a container, if it has one."""
        rows = self._file.rows("SELECT sscc FROM holdings WHERE holding = ?", holding)
        return rows[0][0] if rows else None

    def labels(self, holdings: Iterable[bytes]) -> tuple[ContainerLabel, ...]:
        """Return the labels of these holdings, without those that have none."""
        found = ((holding, self.label_of(holding)) for holding in holdings)
        return tuple(ContainerLabel(holding, sscc) for holding, sscc in found if sscc is not None)

    def lineage_of(self, holding: bytes) -> list[bytes]:
        """Return the shipments that brought the contents of a holding."""
        return [row[0] for row in self._file.rows("SELECT shipment FROM lineage WHERE holding = ?", holding)]
