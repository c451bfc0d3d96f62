"""Records the recipients for which the ledger has no dispensing of their own.

These got unverified packs, a ward's goods, or an item that the ledger would refuse, or they replace a wrong patient.
Nothing shows that an unverified pack is genuine. The node checks only its printed expiry, the recalls, and whether its
serial number was dispensed here before. All methods block on the disk.

A pack is *unverified* if the ledger cannot know it, usually because no member makes its product. An *obstacle* is the
code of the verdict that forbids giving an item out. The codes are the keys of ``_REFUSALS``.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, time

from msgspec.structs import replace
from nacl.utils import random

from caretrace.protocol import gs1
from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import LOTS, holds
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.labels import PackLabel, normalise_lot
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recipient_store import ID_BYTES, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.hospital.supply_chain.verification import is_made_by_a_member
from node.ledger.contracts.product import UNDO_DAYS

_REFUSALS = {
    "recalled": ("product.recalled", "is recalled"),
    "partly-recalled": ("product.recalled", "may be recalled; give its serial number"),
    "given-here": ("product.already_dispensed", "was dispensed here before"),
    "dispensed": ("product.already_dispensed", "was dispensed here before"),
    "expired": ("product.expired", "has expired"),
    "quarantined": ("product.quarantined", "is in quarantine"),
    "wrong-lot": ("product.wrong_lot", "was issued with another lot"),
    "wrong-expiry": ("product.wrong_expiry", "was issued with another expiry"),
    "lot-needed": ("request.invalid", "needs its lot, or no recall would find it"),
}


class OffLedgerRecorder:
    """Checks, records and undoes such entries. A ``recipient`` is an entry that names no item yet."""

    def __init__(
        self, context: MemberContext, stock: StockLocator, recipients: RecipientRegister, recalls: RecallFinder
    ) -> None:
        self._context = context
        self._stock = stock
        self._recipients = recipients
        self._recalls = recalls

    def is_unverifiable(self, label: PackLabel) -> bool:
        """Tell whether the ledger cannot know a pack. Under a member's prefix, an unknown pack is suspect instead."""
        state = self._context.state
        if not label.gtin.isdigit():
            return True
        if is_made_by_a_member(state, label.gtin) or LOTS.get(state, lot_id(label.gtin, label.lot or "")):
            return False
        return not (label.serial and self._stock.commissioned(Pack(label.gtin, label.serial)))

    def expiry_s(self, label: PackLabel) -> int | None:
        """Return the last second in which a pack may be used, if its label says that."""
        if label.expiry is None:
            return None
        day = gs1.calendar_date(label.expiry, datetime.fromtimestamp(self._context.now_s(), UTC).year)
        return int(datetime.combine(day, time.max, UTC).timestamp())

    def obstacle(self, label: PackLabel, given: GivenItem | None) -> str:
        """Return why a pack must not be dispensed, as the code of a verdict; empty if nothing is known against it."""
        lot = label.lot or (given and given.lot)
        involvement = self._involvement(GivenItem(gtin=label.gtin, lot=lot, serial=label.serial)) if lot else ""
        expiry_s = self.expiry_s(label)
        if involvement == "recalled":
            return "recalled"
        if given:
            # ``given-here`` can still be undone. After any other dispensing, this pack may be a copy.
            return "given-here" if self.may_undo(label, given) else "dispensed"
        if expiry_s is not None and expiry_s < self._context.now_s():
            return "expired"
        if involvement:
            return "partly-recalled"
        return "" if lot else "lot-needed"

    def _involvement(self, item: GivenItem) -> str:
        recalls = self._recalls.recalls_about(item.gtin, item.lot, item.is_verified)
        found = {self._recalls.involvement(recall, item) for recall in recalls}
        return next((each for each in ("recalled", "possibly") if each in found), "")

    def require_no_obstacle(self, label: PackLabel) -> None:
        """Raise ``SupplyChainError`` if there is an ``obstacle``."""
        if obstacle := self.obstacle(label, self._recipients.with_serial(label)):
            raise _refusal(label, obstacle)

    def require_usable(self, label: PackLabel, item: GivenItem) -> None:
        """Raise ``SupplyChainError`` if there is an ``obstacle_on_ward``."""
        if obstacle := self.obstacle_on_ward(label, item):
            raise _refusal(label, obstacle)

    def obstacle_on_ward(self, label: PackLabel, item: GivenItem) -> str:
        """Return why an item that has left the pharmacy must not go on to a patient; empty if it may."""
        if label.lot and normalise_lot(label.lot) != normalise_lot(item.lot):
            return "wrong-lot"
        if not item.series:
            return self.obstacle(label._replace(lot=item.lot, expiry=label.expiry or item.expiry), None)
        series, lot = self._stock.series_and_lot(item.series)
        faults = {
            "wrong-expiry": label.expiry and not gs1.is_expiry(label.expiry, lot.expiry_s),
            "recalled": self._involvement(item),
            "quarantined": holds(series.quarantined, item.number),
            "expired": lot.expiry_s < self._context.now_s(),
        }
        return next(filter(faults.get, faults), "")

    def may_undo(self, label: PackLabel, given: GivenItem) -> bool:
        """Tell whether this very pack is an implant or was dispensed lately. With another lot, it is a copy."""
        is_recent = given.is_implant or self._context.wall_ms() - given.time_ms <= UNDO_DAYS * 86_400_000
        return is_recent and not given.is_returned and normalise_lot(label.lot or given.lot) == normalise_lot(given.lot)

    def dispense(self, labels: Sequence[PackLabel], recipient: GivenItem) -> list[GivenItem]:
        """Record that a patient or a ward gets unverified packs.

        Raises:
            SupplyChainError: one of them must not be dispensed. Then none is recorded.
        """
        with self._recipients.store.changing:
            for label in labels:
                self.require_no_obstacle(label)
            return self._recipients.add(*(self._new(each, recipient) for each in labels))

    def record_fact(self, label: PackLabel, recipient: GivenItem) -> GivenItem:
        """Record that a patient has an item, whatever its verdict.

        Raises:
            SupplyChainError: somebody has this serial number already, or the lot is unknown.
        """
        with self._recipients.store.changing:
            given = self._recipients.with_serial(label)
            if given and not (given.is_returned or recipient.is_part):
                raise _refusal(label, "dispensed")
            for unit in self._stock.commissioned(Pack(label.gtin, label.serial)) if label.serial else ():
                _, lot = self._stock.series_and_lot(unit.series)
                if normalise_lot(label.lot or lot.lot) == normalise_lot(lot.lot):
                    return self._recipients.add(recipient.of_unit(unit))[0]
            item = self._new(label, recipient)
            is_verified = not item.serial and LOTS.get(self._context.state, lot_id(item.gtin, item.lot)) is not None
            return self._recipients.add(replace(item, is_verified=is_verified))[0]

    def _new(self, label: PackLabel, recipient: GivenItem) -> GivenItem:
        if not label.lot:
            raise _refusal(label, "lot-needed")
        self.expiry_s(label)  # Refuses what is no date.
        return replace(
            recipient, id=random(ID_BYTES), gtin=label.gtin, lot=label.lot, serial=label.serial, expiry=label.expiry
        )

    def undo(self, label: PackLabel, items: Sequence[GivenItem | None], by: bytes = b"") -> None:
        """Cancel entries that were a mistake. What came from a ward is that ward's again.

        Raises:
            SupplyChainError: one is None, or is too old. Then none is cancelled.
        """
        undone = [each for each in items if each and self.may_undo(label, each)]
        if len(undone) < len(items):
            detail = f"this member has not dispensed all of these packs in the last {UNDO_DAYS} days"
            raise SupplyChainError("product.not_dispensed", detail, "serial")
        self._recipients.end((each for each in undone if not each.from_ward), "cancelled", by)
        for each in undone:
            if each.from_ward:
                self._recipients.pass_on(each, GivenItem(ward=each.from_ward, pharmacist=by))


def _refusal(label: PackLabel, obstacle: str) -> SupplyChainError:
    """Return the error for an ``obstacle``."""
    code, why = _REFUSALS[obstacle]
    return SupplyChainError(code, f"{label.describe()} {why}", "serial" if label.lot else "lot")
