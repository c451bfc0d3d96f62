"""Dispenses the packs of manufacturers that are no members, so that a recall finds their patients.

Nothing shows that such a pack is genuine. The node checks only its printed expiry, the recalls, and whether its serial
number was dispensed here before. All methods block on the disk.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, time
from typing import NamedTuple

from msgspec.structs import replace
from nacl.utils import random

from caretrace.protocol import gs1
from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import LOTS
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.local_recalls import UnverifiedRecallFinder
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.hospital.supply_chain.unverified_store import UnverifiedPack, normalise_lot
from node.hospital.supply_chain.verification import is_made_by_a_member
from node.ledger.contracts.product import UNDO_DAYS

_REFUSALS = {
    "recalled": ("product.recalled", "is recalled"),
    "partly-recalled": ("product.recalled", "may be recalled; give its serial number"),
    "given-here": ("product.already_dispensed", "was dispensed here before"),
    "dispensed": ("product.already_dispensed", "was dispensed here before"),
    "expired": ("product.expired", "has expired"),
    "lot-needed": ("request.invalid", "needs its lot, or no recall would find it"),
}


class PackLabel(NamedTuple):
    """What is printed on a pack. ``expiry`` is ``YYMMDD``."""

    gtin: str
    lot: str | None
    serial: str | None = None
    expiry: str | None = None

    def normalised(self) -> "PackLabel":
        """Return the label with valid numbers, or raise ``Gs1Error``."""
        lot = None if self.lot is None else gs1.lot(self.lot)
        serial = None if self.serial is None else gs1.serial(self.serial)
        return PackLabel(gs1.gtin(self.gtin), lot, serial, self.expiry)

    def describe(self) -> str:
        """Name the pack in a message."""
        return f"pack {self.serial} of {self.gtin}" if self.serial else f"this pack of {self.gtin}"


class UnverifiedDispensingService:
    """Records, undoes and takes back unverified packs."""

    def __init__(self, context: MemberContext, stock: StockLocator, recalls: UnverifiedRecallFinder) -> None:
        self._context = context
        self._stock = stock
        self._recalls = recalls
        self._packs = recalls.packs

    def is_unverifiable(self, label: PackLabel) -> bool:
        """Tell whether the ledger cannot know a pack. Under a member's prefix, an unknown pack is suspect instead."""
        state = self._context.state
        if is_made_by_a_member(state, label.gtin) or LOTS.get(state, lot_id(label.gtin, label.lot or "")):
            return False
        return not (label.serial and self._stock.commissioned(Pack(label.gtin, label.serial)))

    def find(self, label: PackLabel) -> UnverifiedPack | None:
        """Return how the pack with this serial number was dispensed here."""
        return self._packs.by_serial(label.gtin, label.serial) if label.serial else None

    def expiry_s(self, label: PackLabel) -> int | None:
        """Return the last second in which a pack may be used, if its label says that."""
        if label.expiry is None:
            return None
        day = gs1.calendar_date(label.expiry, datetime.fromtimestamp(self._context.now_s(), UTC).year)
        return int(datetime.combine(day, time.max, UTC).timestamp())

    def obstacle(self, label: PackLabel, given: UnverifiedPack | None) -> str:
        """Return why a pack must not be dispensed, as the code of a verdict; empty if nothing is known against it."""
        lot = label.lot or (given and given.lot)
        recall = self._recalls.recall_of(label.gtin, lot) if lot else None
        involvement = recall and recall.names(label.serial)
        expiry_s = self.expiry_s(label)
        if involvement == "recalled":
            return "recalled"
        if given:
            return "given-here" if self.may_undo(label, given) else "dispensed"
        if expiry_s is not None and expiry_s < self._context.now_s():
            return "expired"
        if involvement:
            return "partly-recalled"
        return "" if lot else "lot-needed"

    def may_undo(self, label: PackLabel, given: UnverifiedPack) -> bool:
        """Tell whether this very pack was dispensed lately. With another lot, it is a copy of the serial number."""
        is_recent = self._context.wall_ms() - given.time_ms <= UNDO_DAYS * 86_400_000
        return is_recent and not given.is_returned and normalise_lot(label.lot or given.lot) == normalise_lot(given.lot)

    def dispense(
        self, labels: Sequence[PackLabel], *, patient: bytes = b"", ward: str = "", pharmacist: bytes = b""
    ) -> list[UnverifiedPack]:
        """Record that a patient or a ward gets packs.

        Raises:
            SupplyChainError: one of them must not be dispensed. Then none is recorded.
        """
        with self._packs.changing:
            for label in labels:
                if obstacle := self.obstacle(label, self.find(label)):
                    raise _refusal(label, obstacle)
            new = [replace(self._new(each), patient=patient, ward=ward, pharmacist=pharmacist) for each in labels]
            return self._packs.add(new)

    def implant(self, label: PackLabel, patient: bytes, *, is_past: bool = False) -> None:
        """Record that a patient gets a device. A past implantation is a fact, so no recall or expiry prevents it.

        Raises:
            SupplyChainError: the device must not be used, or a patient has got this serial number before.
        """
        # Some devices, such as pacemakers, have no lot. Their recalls list serial numbers in its place.
        with self._packs.changing:
            given = self.find(label)
            label = label._replace(lot=label.lot or (given.lot if given else label.serial))
            if given and not label.expiry:
                label = label._replace(expiry=given.expiry)
            if given and (given.patient or given.is_returned):
                raise _refusal(label, "dispensed")
            if not label.lot:
                raise _refusal(label, "lot-needed")
            if not is_past and (obstacle := self.obstacle(label, None)):
                error = _refusal(label, obstacle)
                error.hint = "do not implant it. If the patient has it already, record that with --past"
                raise error
            implant = replace(self._new(label), patient=patient, is_implant=True)
            # The pharmacy may have issued it to the operating theatre.
            self._packs.add([implant], replacing=[given] if given else [])

    def _new(self, label: PackLabel) -> UnverifiedPack:
        assert label.lot, "the caller has checked it"
        self.expiry_s(label)  # Refuses what is no date.
        return UnverifiedPack(
            id=random(16),
            gtin=label.gtin,
            lot=label.lot,
            serial=label.serial,
            expiry=label.expiry,
            time_ms=self._context.wall_ms(),
        )

    def given_to(self, label: PackLabel, *, patient: bytes = b"", ward: str = "") -> list[UnverifiedPack]:
        """Return the packs of a lot, without serial numbers, that a patient or a ward has. The newest comes first."""
        packs = reversed(self._packs.of_lot(label.gtin, label.lot or ""))
        charts = self._recalls.charts_of(patient) if patient else [b""]
        return [
            each
            for each in packs
            if each.patient in charts and each.ward == ward and not (each.serial or each.is_returned)
        ]

    def undo(self, label: PackLabel, packs: Sequence[UnverifiedPack | None]) -> None:
        """Remove packs that were recorded by mistake.

        Raises:
            SupplyChainError: one is None, or is too old. Then none is removed.
        """
        if not all(pack and self.may_undo(label, pack) for pack in packs):
            detail = f"this member has not dispensed all of these packs in the last {UNDO_DAYS} days"
            raise SupplyChainError("product.not_dispensed", detail, "serial")
        self._packs.remove([*filter(None, packs)])

    def take_back(self, pack: UnverifiedPack) -> None:
        """Record that a pack was brought back, or that a device was taken out."""
        self._packs.update(replace(pack, is_returned=True))


def _refusal(label: PackLabel, obstacle: str) -> SupplyChainError:
    code, why = _REFUSALS[obstacle]
    return SupplyChainError(code, f"{label.describe()} {why}", "serial" if label.lot else "lot")
