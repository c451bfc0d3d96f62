"""Tracks implanted devices, so that a recall reaches their patients.

On the ledger, an implant is a pack that was dispensed to a commitment. The implanting hospital has the opening of the
commitment. Other hospitals get it only if the patient permits that. If nobody knows a device's serial number, the
hospital records only its lot, and the ledger has nothing.

In the patient's audit trail, a request for their devices appears as an ordinary listing of their records. A separate
kind of entry would tell all members that the patient has an implant.
"""

import logging
from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Annotated

import msgspec
import trio
from msgspec.structs import replace
from nacl.utils import random

from caretrace.answers import product as answers
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import Bytes16, Bytes32, DecodeError, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import Gtin, LotNumber, LotRecalled, lot_id, unit_id
from caretrace.protocol.product_state import LOTS, SERIES, UNITS, Dispensing, holds
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, PeerRpcMethod, optional_codec
from node.hospital.member.threads import in_thread
from node.hospital.records.search.listing_log import ChartListingLogger, wait_until_listing_logged
from node.hospital.supply_chain.dispensing import DispensingService, patient_commitment
from node.hospital.supply_chain.local_recalls import UnverifiedRecallFinder
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.stock import Pack, SupplyChainError, check_expiry_matches_lot
from node.hospital.supply_chain.stock_store.dispensings import PackRecipient
from node.hospital.supply_chain.stock_store.implants import StoredLotOnlyImplant
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.supply_chain.unverified_store import UnverifiedPack
from node.hospital.vault.errors import RowDamagedError
from node.ledger.contracts.access_decisions import applicable_consents
from node.ledger.contracts.entries import MEMBERS, is_member_or_successor
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.policy import PolicyDecision, PolicyRequest, evaluate_consents
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.index import LedgerIndex
from node.ledger.views.rendering import format_time_ms

IMPLANTS_TIMEOUT_S = 15.0
IMPLANTS_MAX = 1024
NO_CONSENT = "the patient has not consented to implant tracking by {} (purpose PATSFTY)"
_AT_MOST = msgspec.Meta(max_length=IMPLANTS_MAX)

log = logging.getLogger("caretrace.trade")


class ImplantCommitmentOpening(Value, frozen=True):
    """A patient's device, and the salt of the commitment to this patient on the ledger."""

    series: Bytes32
    number: Uint
    salt: Bytes16


class LotOnlyImplant(Value, frozen=True):
    """A device of which only the lot is known, and when that was recorded."""

    gtin: Gtin
    lot: LotNumber
    time_ms: Annotated[int, msgspec.Meta(ge=0, lt=1 << 47)]


class OffLedgerImplantDetails(Value, frozen=True):
    """What the ledger cannot show: the commitments whose serial number was scanned, and devices known by lot."""

    scanned: Annotated[tuple[Bytes32, ...], _AT_MOST]
    by_lot: Annotated[tuple[LotOnlyImplant, ...], _AT_MOST]


OPENINGS: Form[tuple[ImplantCommitmentOpening, ...]] = Form(
    Annotated[tuple[ImplantCommitmentOpening, ...], _AT_MOST], 80 * IMPLANTS_MAX
)
NOTES: Form[OffLedgerImplantDetails] = Form(OffLedgerImplantDetails, 100 * IMPLANTS_MAX)
IMPLANTS_SERVICE = PeerRpcMethod("trade.implants", RAW, optional_codec(OPENINGS), IMPLANTS_TIMEOUT_S, logger=log.name)
NOTES_SERVICE = PeerRpcMethod("trade.implant_notes", RAW, optional_codec(NOTES), IMPLANTS_TIMEOUT_S, logger=log.name)


def _tracking_decision(state: StateReader, patient: bytes, member: str, time_s: int) -> PolicyDecision:
    """Decide whether a patient's consents let a member keep a list of their devices: ``share`` for patient safety."""
    wish = replace(PolicyRequest.of_member(member, action="share", purpose="PATSFTY", time_s=time_s), category="device")
    return evaluate_consents(applicable_consents(state, patient, wish), wish)


class Implant(msgspec.Struct, frozen=True, kw_only=True):
    """A device in a patient.

    ``is_scanned`` says that ``serial`` came from the device. Releases up to 0.5.0 chose one if they got only the lot,
    and did not record that. ``is_named_by_recall`` says that a recall names ``serial``.
    """

    patient: bytes
    gtin: str
    lot: str
    hospital: str
    time_ms: int
    serial: str | None = None
    is_scanned: bool = False
    is_named_by_recall: bool = False


class ImplantRegistry:
    """The implants that a member tracks.

    Attributes:
        tracks_without_key: the setting ``implants_without_key``.
    """

    tracks_without_key = False

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        serials: SerialListStore,
        lots: LotStockLocator,
        dispensing: DispensingService,
        listings: ChartListingLogger,
        unverified: UnverifiedRecallFinder,
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._serials = serials
        self._lots = lots
        self._counter = dispensing
        self._listings = listings
        self._unverified = unverified

    async def implant(self, pack: Pack, patient: bytes) -> Submission:
        """Dispense a device to the patient who gets it, and track it.

        Raises:
            SupplyChainError: the patient does not permit it, or this member does not hold the device.
        """
        self.require_permission_to_record(patient)
        return await self._counter.dispense(pack, patient, implanted_by=self._context.member)

    def record_by_lot(self, gtin: str, lot: str, expiry: str | None, patient: bytes) -> None:
        """Record that a patient has one device of a lot, whose serial number is unknown. Nothing is dispensed.

        Raises:
            SupplyChainError: the patient does not permit it, or the ledger has no such lot or another expiry.
        """
        self.require_permission_to_record(patient)
        entry = self._lots.entry(gtin, lot)
        if expiry is not None:
            check_expiry_matches_lot(entry, expiry)
        # Each entry needs a time of its own: a patient may get two devices of one lot.
        time_ms = max(
            [self._context.wall_ms(), *(each.time_ms + 1 for each in self._stock_store.implants.lot_implants(patient))]
        )
        self._stock_store.implants.change_lot_implants(
            add=[StoredLotOnlyImplant(patient, gtin, lot, self._context.member, time_ms)]
        )

    def remove_by_lot(self, gtin: str, lot: str, patient: bytes) -> bool:
        """Remove the newest entry that a patient has a device of a lot. Return whether there was one."""
        noted = [
            each for each in self._stock_store.implants.lot_implants(patient) if (each.gtin, each.lot) == (gtin, lot)
        ]
        self._stock_store.implants.change_lot_implants(remove=noted[-1:])
        return bool(noted)

    def require_permission_to_record(self, patient: bytes) -> None:
        """Raise ``SupplyChainError`` unless this member may record a device that it has implanted in a patient."""
        if not is_unclaimed_patient(self._context.state, patient):
            self._check_consent(patient)
        elif not self.may_name(patient):
            hint = (
                "a patient without a key cannot consent. If the law lets you keep this list, set implants_without_key"
            )
            raise SupplyChainError("product.no_consent", NO_CONSENT.format(self._context.member), "patient", hint)

    def _check_consent(self, patient: bytes) -> None:
        if not self._may_know(patient, self._context.member):
            raise SupplyChainError("product.no_consent", NO_CONSENT.format(self._context.member), "patient")

    def _may_know(self, patient: bytes, member: str) -> bool:
        return self._decide(patient, member).is_permitted

    def _decide(self, patient: bytes, member: str) -> PolicyDecision:
        return _tracking_decision(
            self._context.state, patient, member, self._context.ledger.head.header.time_ms // 1000
        )

    async def import_from_hospital(self, patient: bytes, hospital: str) -> bool:
        """Ask another hospital which devices it has implanted in a patient, and track them.

        Return whether it also sent its ``OffLedgerImplantDetails``. Releases up to 0.5.0 have none.

        Raises:
            SupplyChainError: the patient does not permit it, the hospital does not answer, or the ledger contradicts
            it.
        """
        self._check_consent(patient)
        await self._listings.log_listing(patient, None)
        try:
            openings = await IMPLANTS_SERVICE.request(self._context.peers, hospital, patient)
        except (PeerUnreachableError, DecodeError) as error:
            raise SupplyChainError("product.not_told", f"{hospital}: {error}", "from") from None
        if openings is None:
            why = "its ledger lacks the consent, or the audit entry for this request. Try again in a minute"
            raise SupplyChainError("product.not_told", f"{hospital}: {why}", "from")
        found = {
            patient_commitment(patient, each.salt): PackRecipient(patient, each.salt, each.series, each.number)
            for each in openings
        }
        # Check each device on the ledger, because the hospital may be wrong or lie.
        if not all(self._dispensing(commitment, given) for commitment, given in found.items()):
            raise SupplyChainError(
                "product.not_told", f"{hospital} reported implants that do not match the ledger", "from"
            )
        self._stock_store.implants.record_implants(hospital, found.items())
        notes = await NOTES_SERVICE.try_request(self._context.peers, hospital, patient)
        if notes is None:
            return False
        self._stock_store.implants.mark_scanned(found.keys() & set(notes.scanned))
        verified = [each for each in notes.by_lot if LOTS.get(self._context.state, lot_id(each.gtin, each.lot))]
        await in_thread(
            self._follow_unverified, patient, hospital, [each for each in notes.by_lot if each not in verified]
        )
        self._stock_store.implants.change_lot_implants(
            remove=[each for each in self._stock_store.implants.lot_implants(patient) if each.hospital == hospital],
            add=[StoredLotOnlyImplant(patient, each.gtin, each.lot, hospital, each.time_ms) for each in verified],
        )
        return True

    def _follow_unverified(self, patient: bytes, hospital: str, implants: list[LotOnlyImplant]) -> None:
        store = self._unverified.packs
        new = [
            UnverifiedPack(
                id=random(16),
                gtin=each.gtin,
                lot=each.lot,
                time_ms=each.time_ms,
                patient=patient,
                is_implant=True,
                followed_from=hospital,
            )
            for each in implants
        ]
        with store.changing:
            store.add(new, replacing=[each for each in store.implants(patient) if each.followed_from == hospital])

    def _dispensing(self, commitment: bytes, given: PackRecipient) -> Dispensing | None:
        """Return how a device was dispensed to a patient; None if this patient does not have it (any more)."""
        dispensed = UNITS.get(self._context.state, unit_id(given.series, given.number)).dispensed
        return dispensed if dispensed is not None and dispensed.patient == commitment else None

    @IMPLANTS_SERVICE.handler
    async def on_request(self, peer: str, patient: bytes) -> tuple[ImplantCommitmentOpening, ...] | None:
        """Tell another hospital which devices a patient got here. Without the patient's permission, tell it nothing."""
        if not await self._may_tell(peer, patient):
            return None
        return tuple(
            ImplantCommitmentOpening(each.series, each.number, each.salt) for each in self._own(patient).values()
        )[:IMPLANTS_MAX]

    @NOTES_SERVICE.handler
    async def on_notes_request(self, peer: str, patient: bytes) -> OffLedgerImplantDetails | None:
        """Tell another hospital which serial numbers were scanned, and which devices are known only by lot."""
        if not await self._may_tell(peer, patient):
            return None
        scanned = tuple(filter(self._stock_store.implants.is_scanned, self._own(patient)))
        by_lot = tuple(
            LotOnlyImplant(each.gtin, each.lot, each.time_ms)
            for each in self._stock_store.implants.lot_implants(patient)
            if self._is_own(each.hospital)
        )
        unverified = await in_thread(self._unverified.implants_of, patient, reads_only=True)
        by_lot += tuple(
            LotOnlyImplant(each.gtin, each.lot, each.time_ms) for each in unverified if not each.followed_from
        )
        return OffLedgerImplantDetails(scanned[:IMPLANTS_MAX], by_lot[:IMPLANTS_MAX])

    def _own(self, patient: bytes) -> dict[bytes, PackRecipient]:
        return {
            commitment: given
            for series in self._stock_store.implants.implanted_series(patient)
            for commitment, given, hospital in self._stock_store.implants.of_series(series, patient)
            if self._is_own(hospital) and self._dispensing(commitment, given)
        }

    def _is_own(self, hospital: str) -> bool:
        return is_member_or_successor(self._context.member, hospital, self._context.state)

    async def _may_tell(self, peer: str, patient: bytes) -> bool:
        if len(patient) != 32 or not self._may_know(patient, peer):
            log.warning("%s requested a patient's implants without their consent", peer)
            return False
        # Releases up to 0.4.0 ask without an audit entry. They cannot run on a network of version 3.
        if version_in_force(self._context.state) >= 3 and not await self._is_noted(patient, peer):
            log.warning("%s requested implants without an entry in the patient's audit trail", peer)
            return False
        return True

    async def _is_noted(self, patient: bytes, peer: str) -> bool:
        """Wait until the patient's trail shows a hospital's access of today, and the patient still permits it."""

        async def reach(height: int) -> bool:
            return await self._context.commits.wait_above(height - 1) >= height

        member = MEMBERS.get(self._context.state, peer)
        is_noted = member is not None and await wait_until_listing_logged(
            self._context.ledger, patient, member.organisation_key, self._context.wall_ms, reach, IMPLANTS_TIMEOUT_S / 2
        )
        return is_noted and self._may_know(patient, peer)

    def listed(self, patient: bytes | None = None, *, recalled: bool = False) -> list[answers.ImplantedDevice]:
        """Return the implants that this member tracks: all of them, those of one patient, or only recalled ones."""
        return [*self.list_verified(patient, recalled=recalled), *self.list_unverified(patient, recalled=recalled)]

    def list_verified(self, patient: bytes | None = None, *, recalled: bool = False) -> list[answers.ImplantedDevice]:
        """Return the implants whose lots were on the ledger when they were recorded.

        If single devices of a lot are recalled, each implant of it without a scanned serial number is ``possibly``
        among them, and counts as recalled. An entry names the patient only while they permit it.
        """
        lines = []
        index = LedgerIndex(self._context.ledger)
        lots = index.find_recalled_lots() if recalled and patient is None else None
        series = None if lots is None else index.find_recalled_series()
        # If all implants are read, so are most lots of their products.
        by_product = cache(self._lots.partly_recalled_lots) if series is None and patient is None else None
        recall_of = cache(partial(self._recall_of, by_product))
        for each in self._implants(patient, series, lots, lambda gtin, lot: not recalled or any(recall_of(gtin, lot))):
            level, has_recalled_packs = recall_of(each.gtin, each.lot)
            is_certain = level is not None or (each.is_scanned and each.is_named_by_recall)
            is_possible = not is_certain and not each.is_scanned and (each.is_named_by_recall or has_recalled_packs)
            if is_certain or is_possible or not recalled:
                lines.append(self._show(each, level, is_certain=is_certain, is_possible=is_possible))
        return lines

    def list_unverified(self, patient: bytes | None, *, recalled: bool) -> Iterator[answers.ImplantedDevice]:
        """Yield the implants that are not on the ledger: this member's, and those that it follows by their lots."""
        if recalled and patient is None:
            lots, is_complete = self._unverified.recalled_packs()
            if not is_complete:
                raise RowDamagedError("damage hides recalls of unverified packs; run caretrace vault verify --backup")
            packs = [pack for lot in lots for pack in lot.packs if pack.is_implant]
        elif patient is None:
            packs = self._unverified.packs.implants(None)
        else:
            packs = self._unverified.implants_of(patient)
        recall_of = cache(self._unverified.recall_of)
        for pack in packs:
            each = self._as_implant(pack)
            recall = recall_of(each.gtin, each.lot)
            named = recall.names(each.serial) if recall else ""
            level = recall.level if recall and named else None
            line = self._show(each, level, is_certain=named == "recalled", is_possible=named == "possibly")
            if named or not recalled:
                yield replace(line, patient=self.name_recipient(pack), unverified=True)

    def name_recipient(self, pack: UnverifiedPack) -> str | None:
        """Return the current DID of the patient with an unverified implant; None if this member may not know it."""
        patient = self._unverified.patient_of(pack)
        decision = self._decide(patient, self._context.member)
        if decision.reason == "excluded":
            return None
        is_permitted = decision.is_permitted or self.may_name(pack.patient, is_own_implant=not pack.followed_from)
        return encode_did(patient) if is_permitted else None

    def _as_implant(self, pack: UnverifiedPack) -> Implant:
        return Implant(
            patient=pack.patient,
            gtin=pack.gtin,
            lot=pack.lot,
            hospital=pack.followed_from or self._context.member,
            time_ms=pack.time_ms,
            serial=pack.serial,
            is_scanned=bool(pack.serial),
        )

    def _show(
        self, implant: Implant, level: int | None, *, is_certain: bool, is_possible: bool
    ) -> answers.ImplantedDevice:
        is_named = self.may_name(implant.patient, is_own_implant=self._is_own(implant.hospital))
        return answers.ImplantedDevice(
            patient=encode_did(implant.patient) if is_named else None,
            gtin=implant.gtin,
            lot=implant.lot,
            serial=implant.serial,
            scanned=implant.is_scanned,
            recalled=is_certain or is_possible,
            possibly=is_possible,
            level=level,
            hospital=implant.hospital,
            implanted=format_time_ms(implant.time_ms),
        )

    def _recall_of(
        self, by_product: Callable[[str], set[bytes]] | None, gtin: str, lot: str
    ) -> tuple[int | None, bool]:
        """Return the class of a recall of the whole lot, if any, and whether single packs of it are recalled."""
        entry = LOTS.get(self._context.state, lot_id(gtin, lot))
        level = None if entry is None else entry.level
        return level, lot_id(gtin, lot) in by_product(gtin) if by_product else self._lots.is_partly_recalled(gtin, lot)

    def _implants(
        self,
        patient: bytes | None,
        among: list[bytes] | None,
        lots: list[str] | None,
        is_wanted: Callable[[str, str], bool],
    ) -> Iterator[Implant]:
        state = self._context.state
        for series in self._stock_store.implants.implanted_series(patient, among):
            entry = SERIES.get(state, series)
            lot = None if entry is None else LOTS.get(state, entry.lot)
            if entry is None or lot is None or not (entry.recalled or is_wanted(lot.gtin, lot.lot)):
                continue
            for commitment, given, hospital in self._stock_store.implants.of_series(series, patient):
                if dispensed := self._dispensing(commitment, given):
                    yield Implant(
                        patient=given.patient,
                        gtin=lot.gtin,
                        lot=lot.lot,
                        hospital=hospital,
                        time_ms=dispensed.time_ms,
                        serial=self._serials.printed(LedgerUnitId(series, given.number)),
                        is_scanned=self._stock_store.implants.is_scanned(commitment),
                        is_named_by_recall=holds(entry.recalled, given.number),
                    )
        yield from (Implant(**each._asdict()) for each in self._stock_store.implants.lot_implants(patient, lots))

    def is_unconfirmed(self, unit: LedgerUnitId) -> bool:
        """Tell whether a unit is in a patient by a serial number that may have been chosen instead of scanned."""
        dispensed = UNITS.get(self._context.state, unit_id(*unit)).dispensed
        if (
            dispensed is None
            or self._stock_store.implants.is_scanned(dispensed.patient)
            or self._serials.printed(unit) is None
        ):
            return False
        return any(
            commitment == dispensed.patient for commitment, *_ in self._stock_store.implants.of_series(unit.series)
        )

    def may_name(self, patient: bytes, *, is_own_implant: bool = True) -> bool:
        """Tell whether this member may know that a patient has a device.

        Claiming a chart must not hide its implants from recalls. So only an exclusion ends ``tracks_without_key``.
        """
        decision = self._decide(patient, self._context.member)
        is_covered = self.tracks_without_key and is_own_implant and decision.reason != "excluded"
        return decision.is_permitted or (is_covered and was_registered_without_key(self._context.state, patient))

    def count_recalled(self) -> int:
        """Return how many of the implants that this member tracks are recalled, or possibly recalled."""
        lots, _ = self._unverified.recalled_packs()
        return len(self.list_verified(recalled=True)) + sum(pack.is_implant for lot in lots for pack in lot.packs)

    async def on_recall(self, event: LotRecalled) -> None:
        """Log that patients of this member have a recalled device."""
        lines = await trio.to_thread.run_sync(lambda: self.list_verified(recalled=True))
        count = sum((line.gtin, line.lot) == (event.gtin, event.lot) for line in lines)
        if count:
            log.warning("%d recalled implants of lot %s: caretrace product implants --recalled", count, event.lot)
