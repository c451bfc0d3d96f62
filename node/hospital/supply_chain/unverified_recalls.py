"""Adds the recipients of unverified packs to the recalls and lots that a pharmacy sees. All methods block."""

from collections.abc import Iterable

from msgspec import UNSET

from caretrace.answers.product import LotHere, LotStatus, RecallNotice
from caretrace.keys.did import encode_did
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.local_recalls import LotRecall, UnverifiedRecallFinder
from node.hospital.supply_chain.unverified_store import UnverifiedPack
from node.ledger.views.rendering import format_time_ms


class UnverifiedRecipients:
    """Says who has the unverified packs of a lot. Patients with an implant are named only if they permit it."""

    def __init__(self, member: str, finder: UnverifiedRecallFinder, implants: ImplantRegistry) -> None:
        self._member = member
        self.finder = finder
        self._implants = implants

    def add_to(self, shown: RecallNotice | LotHere, recall: LotRecall | None, packs: Iterable[UnverifiedPack]) -> None:
        """Add the patients and wards that have got packs. With a recall, only those of the packs that it names."""
        certain = {*shown.patients} - {*shown.possibly}
        possible = {*shown.possibly}
        wards = {*shown.wards}
        for pack in packs:
            involvement = recall.names(pack.serial) if recall else "recalled"
            if pack.is_returned or not involvement:
                continue
            if pack.ward:
                wards.add(pack.ward)
            elif not pack.is_implant or self._implants.name_recipient(pack):
                (certain if involvement == "recalled" else possible).add(encode_did(self.finder.patient_of(pack)))
        shown.patients = sorted(certain | possible)
        shown.possibly = sorted(possible - certain)
        shown.wards = sorted(wards)

    def complete_lot(self, gtin: str, lot: str, shown: LotStatus | None) -> LotStatus | None:
        """Add unverified packs and local recalls to what the ledger says of a lot. None means that nobody knows it."""
        packs = self.finder.packs.of_lot(gtin, lot)
        recall = self.finder.recall_of(gtin, lot)
        if not (packs or (recall and recall.local)):
            return shown
        shown = shown or LotStatus(
            gtin=gtin, lot=lot, maker="", expiry="", recalled=False, level=None, recaller=None, recalled_at=None
        )
        shown.here = shown.here or LotHere(held=0, patients=[])
        shown.unverified_packs = len(packs)
        self.add_to(shown.here, recall, packs)
        if recall and recall.local:
            shown.local_recalls = {each.id: each.reference for each in recall.local}
            shown.reasons = recall.reasons or UNSET
            if whole := [each for each in recall.local if not each.serials]:
                shown.recalled = True
                shown.level = recall.level
                shown.recaller = shown.recaller or self._member
                shown.recalled_at = shown.recalled_at or format_time_ms(min(each.time_ms for each in whole))
        return shown
