"""What was done at the counter, the wards, and which packs were taken out of use."""

from typing import Any

import msgspec

from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.product_state import (
    Runs,
)
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.serials import LedgerUnitId
from node.hospital.supply_chain.stock_store.file import StockFile


class PharmacistDispensingAction(msgspec.Struct, frozen=True, kw_only=True):
    """A pharmacist's operation at the counter: ``give`` or ``undo``.

    ``tx_id`` is None while a pack is not reported, and empty if it was undone before that.
    """

    gtin: str
    serial: str
    series: bytes
    number: int
    time_s: int
    act: str
    pharmacist: bytes
    recipient: bytes
    tx_id: bytes | None = None
    refusal: str | None = None


def _handover(row: tuple[Any, ...]) -> PharmacistDispensingAction:
    return PharmacistDispensingAction(**dict(zip(PharmacistDispensingAction.__struct_fields__, row, strict=True)))


class DispensingStore:
    """Reads and writes the dispensed and withdrawn packs in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.dispensings``."""
        self._file = file

    def record_handover(self, handover: PharmacistDispensingAction) -> None:
        """Record an operation at the counter. A pack waits for its report only once."""
        self._file.write(
            "INSERT OR IGNORE INTO handovers VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", [msgspec.structs.astuple(handover)]
        )

    def handovers(self, unit: LedgerUnitId) -> list[PharmacistDispensingAction]:
        """Return the operations at the counter about a unit."""
        return [
            _handover(row) for row in self._file.rows("SELECT * FROM handovers WHERE series = ? AND number = ?", *unit)
        ]

    def last_handovers(self, series: bytes) -> list[PharmacistDispensingAction]:
        """Return the last operation at the counter about each unit of a series."""
        found = map(_handover, self._file.rows("SELECT * FROM handovers WHERE series = ? ORDER BY rowid", series))
        return [*{each.number: each for each in found}.values()]

    def unreported(self, unit: LedgerUnitId | None = None) -> list[PharmacistDispensingAction]:
        """Return the packs that were dispensed while offline and are not on the ledger: all, or only this one."""
        if unit is not None:
            return [each for each in self.handovers(unit) if each.tx_id is None]
        return [_handover(row) for row in self._file.rows("SELECT * FROM handovers WHERE tx_id IS NULL")]

    def close_handover(self, unit: LedgerUnitId, tx_id: bytes | None, refusal: str | None = None) -> None:
        """Record the result of a unit's report: its transaction, or the code of its refusal."""
        statement = "UPDATE OR REPLACE handovers SET tx_id = ?, refusal = ? WHERE series = ? AND number = ?"
        self._file.write(f"{statement} AND tx_id IS NULL", [(tx_id, refusal, *unit)])

    def record_decommissioning(self, ending: bytes, series: bytes, runs: Runs) -> None:
        """Record units that this member takes out of use, and the id of that transaction."""
        rows = [(series, run.first, run.count, ending) for run in runs]
        self._file.write("INSERT OR IGNORE INTO endings VALUES (?, ?, ?, ?)", rows)

    def endings(self, unit: LedgerUnitId) -> list[bytes]:
        """Return the ids of this member's decommissionings of a unit. Some may be pending or refused."""
        query = "SELECT ending FROM endings WHERE series = ? AND first <= ? AND first + count > ?"
        return [row[0] for row in self._file.rows(query, unit.series, unit.number, unit.number)]

    def endings_of(self, series: bytes) -> list[bytes]:
        """Return the ids of this member's decommissionings in a series."""
        return [row[0] for row in self._file.rows("SELECT DISTINCT ending FROM endings WHERE series = ?", series)]

    def ward(self, name: str) -> bytes:
        """Return the 32 bytes that name a ward in place of a patient's DID."""
        ward = tagged_digest(b"CARETRACE/ward/1", name.encode())
        self._file.write("INSERT OR IGNORE INTO wards VALUES (?, ?)", [(ward, name)])
        return ward

    def wards(self) -> list[str]:
        """Return the names of the wards that have got goods."""
        return [row[0] for row in self._file.rows("SELECT name FROM wards ORDER BY name COLLATE NOCASE")]

    def entry_for(self, recipient: bytes) -> GivenItem:
        """Return a new entry for a patient's DID, or for the result of ``ward``."""
        rows = self._file.rows("SELECT name FROM wards WHERE ward = ?", recipient)
        return GivenItem(ward=rows[0][0]) if rows else GivenItem(patient=recipient)

    def entry_of(self, handover: PharmacistDispensingAction) -> GivenItem:
        """Return a new entry that says who got the pack of a handover."""
        item = self.entry_for(handover.recipient).of_unit(LedgerUnitId(handover.series, handover.number))
        return msgspec.structs.replace(item, time_ms=handover.time_s * 1000, pharmacist=handover.pharmacist)
