"""The implants that this member tracks."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from node.hospital.supply_chain.stock_store.dispensings import (
    PackRecipient,
)
from node.hospital.supply_chain.stock_store.file import StockFile


class StoredLotOnlyImplant(NamedTuple):
    """A patient's device whose serial number is unknown, the hospital that implanted it, and when it recorded that."""

    patient: bytes
    gtin: str
    lot: str
    hospital: str
    time_ms: int


class ImplantStore:
    """Reads and writes the tracked implants in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.implants``."""
        self._file = file

    def record_implants(self, hospital: str, implants: Iterable[tuple[bytes, PackRecipient]]) -> None:
        """Record devices that a hospital has implanted, by their commitments."""
        rows = [(commitment, *given, hospital) for commitment, given in implants]
        self._file.write("INSERT OR IGNORE INTO implants VALUES (?, ?, ?, ?, ?, ?)", rows)

    def implanted_series(self, patient: bytes | None, among: Sequence[bytes] | None = None) -> list[bytes]:
        """Return the series that have implants which this member tracks: of one patient, or else ``among`` some."""
        if patient is None:
            return self._file.series_in(("implants",), among)
        query = "SELECT DISTINCT series FROM implants WHERE patient = ? ORDER BY series"
        return [row[0] for row in self._file.rows(query, patient)]

    def of_series(self, series: bytes, patient: bytes | None = None) -> list[tuple[bytes, PackRecipient, str]]:
        """Return the implants of a series that this member tracks, each with its commitment and its hospital."""
        query = "SELECT * FROM implants WHERE series = ? AND patient = ifnull(?, patient) ORDER BY number"
        return [(row[0], PackRecipient(*row[1:5]), row[5]) for row in self._file.rows(query, series, patient)]

    def mark_scanned(self, commitments: Iterable[bytes]) -> None:
        """Record that the serial numbers of implants came from the devices themselves."""
        self._file.write("INSERT OR IGNORE INTO scanned VALUES (?)", [(each,) for each in commitments])

    def is_scanned(self, commitment: bytes) -> bool:
        """Tell whether an implant's serial number was scanned from the device."""
        return bool(self._file.rows("SELECT 1 FROM scanned WHERE commitment = ?", commitment))

    def lot_implants(self, patient: bytes | None, among: Sequence[str] | None = None) -> list[StoredLotOnlyImplant]:
        """Return the implants of which only the lot is known, the oldest first: of one patient, or else of some lots.

        A lot is its GTIN followed by its number.
        """
        if patient is not None:
            rows = self._file.rows("SELECT * FROM lot_implants WHERE patient = ?", patient)
        elif among is not None:
            rows = self._file.rows_among("SELECT * FROM lot_implants WHERE gtin || lot", among)
        else:
            rows = self._file.rows("SELECT * FROM lot_implants")
        return sorted((StoredLotOnlyImplant(*row) for row in rows), key=lambda each: (each.time_ms, each))

    def change_lot_implants(
        self, *, add: Iterable[StoredLotOnlyImplant] = (), remove: Iterable[StoredLotOnlyImplant] = ()
    ) -> None:
        """Remove implants of which only the lot is known, and add others, in one transaction."""
        with self._file.transaction() as connection:
            named = "(patient, gtin, lot, hospital, time_ms) = (?, ?, ?, ?, ?)"
            connection.executemany(f"DELETE FROM lot_implants WHERE {named}", remove)  # noqa: S608
            connection.executemany("INSERT OR IGNORE INTO lot_implants VALUES (?, ?, ?, ?, ?)", add)
