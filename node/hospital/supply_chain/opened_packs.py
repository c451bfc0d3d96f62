"""Records the patients who got parts of one pack, so that a recall finds them all. All methods block on the disk.

A part is an entry of its own, and no transaction. The pack stays where it is: in the stock until somebody gets the
rest, on a ward, or with the patient for whom it was dispensed first.
"""

from node.hospital.supply_chain.dispensing import DispensingService
from node.hospital.supply_chain.implant_corrections import implant_at_counter_error
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.off_ledger import OffLedgerRecorder
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister, current
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError, check_expiry_matches_lot


class OpenedPackRecorder:
    """Gives, lists and cancels parts of packs."""

    def __init__(
        self,
        recipients: RecipientRegister,
        stock: StockLocator,
        lots: LotStockLocator,
        dispensing: DispensingService,
        off_ledger: OffLedgerRecorder,
    ) -> None:
        self._recipients = recipients
        self._stock = stock
        self._lots = lots
        self._dispensing = dispensing
        self._off_ledger = off_ledger

    def give(self, label: PackLabel, patient: bytes, by: bytes = b"", *, is_past: bool = False) -> None:
        """Record that a patient gets a part of a pack. If that ``is_past``, no verdict refuses it.

        Raises:
            SupplyChainError: the pack is not here, must not be used, or is an implant.
        """
        with self._recipients.store.changing:
            whole = self._recipients.with_serial(label)
            if whole and whole.is_implant:
                raise implant_at_counter_error()
            if not is_past:
                self._require_usable(label, whole)
            part = GivenItem(patient=patient, pharmacist=by, is_part=True)
            self._off_ledger.record_fact(label._replace(lot=whole.lot) if whole and not label.lot else label, part)

    def _require_usable(self, label: PackLabel, whole: GivenItem | None) -> None:
        if whole and not whole.is_returned:
            self._off_ledger.require_usable(label, whole)
        elif self._off_ledger.is_unverifiable(label):
            self._off_ledger.require_no_obstacle(label)
        elif label.serial:
            self._dispensing.check_usable(Pack(label.gtin, label.serial, label.lot, label.expiry))
        else:
            self._lots.choose_for_dispensing(label.gtin, label.lot or "", 1)
            self._off_ledger.require_no_obstacle(label)
            if label.expiry:
                check_expiry_matches_lot(self._lots.entry(label.gtin, label.lot or ""), label.expiry)

    def parts(self, label: PackLabel) -> list[GivenItem]:
        """Return the parts of a pack, the oldest first. Without a serial number, they are those of its lot."""
        store = self._recipients.store
        if label.serial:
            units = self._stock.commissioned(Pack(label.gtin, label.serial))
            stored = [*store.with_serial(label.gtin, label.serial), *(each for u in units for each in store.of_unit(u))]
        else:
            stored = self._recipients.stored_of_lot(label.gtin, label.lot or "")
        parts = current(self._recipients.resolved(each for each in stored if each.is_part))
        return [each for each in parts if label.serial or not each.serial]

    def undo(self, label: PackLabel, patient: bytes) -> None:
        """Cancel the last part that a patient got.

        Raises:
            SupplyChainError: she has got none lately.
        """
        charts = self._recipients.charts_of(patient)
        with self._recipients.store.changing:
            hers = [each for each in self.parts(label) if each.patient in charts]
            if not hers:
                raise SupplyChainError(
                    "product.not_dispensed", f"this patient got no part of {label.describe()}", "patient"
                )
            self._off_ledger.undo(label, hers[-1:])
