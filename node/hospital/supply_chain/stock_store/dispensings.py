"""Who got which pack and from whom, and which packs were taken out of use."""

from typing import Any, NamedTuple

import msgspec

from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.product_state import (
    Runs,
)
from node.hospital.supply_chain.serials import LedgerUnitId
from node.hospital.supply_chain.stock_store.file import StockFile


class PackRecipient(NamedTuple):
    """The DID of the person who got a unit, and the salt that hides it on the ledger."""

    patient: bytes
    salt: bytes
    series: bytes
    number: int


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

    def record_recipient(self, commitment: bytes, given: PackRecipient) -> None:
        """Record who gets a unit. This opens the commitment on the ledger."""
        self._file.write("INSERT INTO patients VALUES (?, ?, ?, ?, ?)", [(commitment, *given)])

    def recipient_of(self, commitment: bytes) -> PackRecipient | None:
        """Return who got a unit here; None if nobody did."""
        rows = self._file.rows("SELECT patient, salt, series, number FROM patients WHERE commitment = ?", commitment)
        return PackRecipient(*rows[0]) if rows else None

    def recipients_of_series(self, series: bytes) -> list[tuple[bytes, PackRecipient]]:
        """Return who got units of a series here, by commitment. Some dispensings may be pending or refused."""
        rows = self._file.rows(
            "SELECT commitment, patient, salt, series, number FROM patients WHERE series = ?", series
        )
        return [(row[0], PackRecipient(*row[1:])) for row in rows]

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

    def record_partial_dispensing(self, series: bytes, number: int, patient: bytes) -> None:
        """Record that a patient got a part of a pack, which stays here."""
        self._file.write("INSERT OR IGNORE INTO parts VALUES (?, ?, ?)", [(series, number, patient)])

    def parts_of(self, series: bytes) -> list[tuple[int, bytes]]:
        """Return who got parts of packs of a series, each with the pack's number."""
        return self._file.rows("SELECT number, patient FROM parts WHERE series = ?", series)

    def ward(self, name: str) -> bytes:
        """Return the 32 bytes that name a ward in place of a patient's DID."""
        ward = tagged_digest(b"CARETRACE/ward/1", name.encode())
        self._file.write("INSERT OR IGNORE INTO wards VALUES (?, ?)", [(ward, name)])
        return ward

    def ward_name(self, recipient: bytes) -> str | None:
        """Return the name of a ward; None if the recipient is a patient."""
        rows = self._file.rows("SELECT name FROM wards WHERE ward = ?", recipient)
        return rows[0][0] if rows else None
