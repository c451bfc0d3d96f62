"""Lets another hospital follow a patient's implants, if she permits that.

If the ledger has a commitment to her for a device, the other hospital gets its opening, and checks it. Of any other
device it gets only the lot.

In the patient's audit trail, a request for their devices appears as an ordinary listing of their records. A separate
kind of entry would tell all members that the patient has an implant.

The receiver sends two requests. ``trade.implants`` returns the *openings*: each unit, with the salt of its commitment.
``trade.implant_notes`` returns the *notes*, which have all that the ledger cannot show. Their field ``scanned`` also
carries the corrections, as digests that older releases match with nothing (``OffLedgerImplantDetails``). The receiver
cancels an entry that was a mistake, so that its notices are retracted, and deletes one whose device was removed.
"""

import logging
from typing import Annotated

import msgspec
from msgspec.structs import replace

from caretrace.protocol.codec import Bytes16, Bytes32, DecodeError, Form, Uint, Value, encode, tagged_digest
from caretrace.protocol.product import LotNumber, lot_id, unit_id
from caretrace.protocol.product_state import LOTS, UNITS
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, PeerRpcMethod, optional_codec
from node.hospital.member.threads import in_thread
from node.hospital.records.search.listing_log import ChartListingLogger, wait_until_listing_logged
from node.hospital.supply_chain.dispensing import patient_commitment
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.recipient_store import ID_BYTES, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock import SupplyChainError
from node.ledger.contracts.entries import MEMBERS
from node.ledger.contracts.protocol import version_in_force

IMPLANTS_TIMEOUT_S = 15.0
IMPLANTS_MAX = 1024
_AT_MOST = msgspec.Meta(max_length=IMPLANTS_MAX)

log = logging.getLogger("caretrace.trade")


class ImplantCommitmentOpening(Value, frozen=True):
    """A patient's device, and the salt of the commitment to this patient on the ledger."""

    series: Bytes32
    number: Uint
    salt: Bytes16


class LotOnlyImplant(Value, frozen=True):
    """A device of which only the lot is known, and when that was recorded."""

    gtin: Annotated[str, msgspec.Meta(pattern=r"\A[0-9A-Z]{6,23}\Z")]
    lot: LotNumber
    time_ms: Annotated[int, msgspec.Meta(ge=0, lt=1 << 47)]


class OffLedgerImplantDetails(Value, frozen=True):
    """What the ledger cannot show: the commitments whose serial number was scanned, and devices known by lot.

    A ``scanned`` commitment without an opening was recorded for this patient by mistake.
    For such a device that is known by lot, its ``_reference`` takes the place of the commitment.
    A ``_removal`` names a device that is not in ``by_lot`` because it was explanted or has an opening.
    An ``_explantation`` names a removed device whose dispensing the ledger still has.
    """

    scanned: Annotated[tuple[Bytes32, ...], _AT_MOST]
    by_lot: Annotated[tuple[LotOnlyImplant, ...], _AT_MOST]


OPENINGS: Form[tuple[ImplantCommitmentOpening, ...]] = Form(
    Annotated[tuple[ImplantCommitmentOpening, ...], _AT_MOST], 80 * IMPLANTS_MAX
)
NOTES: Form[OffLedgerImplantDetails] = Form(OffLedgerImplantDetails, 100 * IMPLANTS_MAX)
IMPLANTS_SERVICE = PeerRpcMethod("trade.implants", RAW, optional_codec(OPENINGS), IMPLANTS_TIMEOUT_S, logger=log.name)
NOTES_SERVICE = PeerRpcMethod("trade.implant_notes", RAW, optional_codec(NOTES), IMPLANTS_TIMEOUT_S, logger=log.name)


def _reference(patient: bytes, device: GivenItem) -> bytes:
    """Identify a device that is known by lot. The lot is left out, because its manufacturer may correct it."""
    return tagged_digest(b"CARETRACE/implant-by-lot/1", encode((patient, device.gtin, device.time_ms)))


def _removal(patient: bytes, device: GivenItem) -> bytes:
    return tagged_digest(b"CARETRACE/implant-unlisted/1", _reference(patient, device))


def _explantation(commitment: bytes) -> bytes:
    return tagged_digest(b"CARETRACE/implant-removed/1", commitment)


class ImplantSharing:
    """Asks other hospitals for a patient's implants, and responds to them."""

    def __init__(self, context: MemberContext, recipients: RecipientRegister, implants: ImplantRegistry) -> None:
        self._context = context
        self._recipients = recipients
        self._implants = implants
        self._listings = ChartListingLogger(context)

    async def import_from_hospital(self, patient: bytes, hospital: str) -> bool:
        """Ask another hospital which devices it has implanted in a patient, and track them.

        Return whether it also sent its ``OffLedgerImplantDetails``.

        Raises:
            SupplyChainError: the patient does not permit it, the hospital does not answer, or the ledger contradicts
            it.
        """
        self._implants.require_consent(patient)
        await self._listings.log_listing(patient, None)
        try:
            openings = await IMPLANTS_SERVICE.request(self._context.peers, hospital, patient)
        except (PeerUnreachableError, DecodeError) as error:
            raise SupplyChainError("product.not_told", f"{hospital}: {error}", "from") from None
        if openings is None:
            why = "its ledger lacks the consent, or the audit entry for this request. Try again in a minute"
            raise SupplyChainError("product.not_told", f"{hospital}: {why}", "from")
        opened = [self._opened(patient, each, hospital) for each in openings]
        notes = await NOTES_SERVICE.try_request(self._context.peers, hospital, patient)
        await in_thread(self._follow, patient, hospital, opened, notes)
        return notes is not None

    def _opened(self, patient: bytes, opening: ImplantCommitmentOpening, hospital: str) -> GivenItem:
        """Check a device on the ledger, because the hospital may be wrong or lie."""
        commitment = patient_commitment(patient, opening.salt)
        dispensed = UNITS.get(self._context.state, unit_id(opening.series, opening.number)).dispensed
        if dispensed is None or dispensed.patient != commitment:
            raise SupplyChainError(
                "product.not_told", f"{hospital} reported implants that do not match the ledger", "from"
            )
        return GivenItem(
            id=commitment[:ID_BYTES],
            series=opening.series,
            number=opening.number,
            commitment=commitment,
            salt=opening.salt,
            is_verified=True,
            is_unconfirmed=True,
        )

    def _follow(
        self, patient: bytes, hospital: str, opened: list[GivenItem], notes: OffLedgerImplantDetails | None
    ) -> None:
        """Replace what a hospital has told before. Without ``notes`` its list is incomplete, so nothing is removed.

        A device that the hospital no longer mentions stays: it may have lost the entry in a restore.
        """
        told = opened
        if notes:
            told = [replace(each, is_unconfirmed=each.commitment not in notes.scanned) for each in opened]
            for device in notes.by_lot:
                is_verified = LOTS.get(self._context.state, lot_id(device.gtin, device.lot)) is not None
                told.append(
                    GivenItem(gtin=device.gtin, lot=device.lot, time_ms=device.time_ms, is_verified=is_verified)
                )
        store = self._recipients.store
        with store.changing:
            stored = store.implants(patient)
            earlier = [each for each in stored if notes and each.followed_from == hospital]
            told_ids = {each.id for each in told}
            # What is in ``scanned`` without an opening is a correction.
            ended = {*(notes.scanned if notes else ())} - {each.commitment for each in opened}
            wrong = [
                each for each in earlier if (each.commitment if each.series else _reference(patient, each)) in ended
            ]
            removals = ended | {_removal(patient, each) for each in told if not each.series}
            # Entries that are told again are replaced, and those of removed devices are deleted.
            outdated = [
                each
                for each in earlier
                if each.id in told_ids
                or (_explantation(each.commitment) if each.series else _removal(patient, each)) in removals
            ]
            kept = {each.id for each in stored} - {each.id for each in outdated}
            new = [each for each in told if each.id not in kept]
            store.change(
                remove=outdated,
                update=[replace(each, commitment=b"", is_cancelled=True) for each in wrong],
                add=[replace(each, patient=patient, followed_from=hospital, is_implant=True) for each in new],
            )

    @IMPLANTS_SERVICE.handler
    async def on_request(self, peer: str, patient: bytes) -> tuple[ImplantCommitmentOpening, ...] | None:
        """Tell another hospital which devices a patient got here. Without the patient's permission, tell it nothing."""
        if not await self._may_tell(peer, patient):
            return None
        committed, _ = await in_thread(self._own, patient, reads_only=True)
        return tuple(ImplantCommitmentOpening(each.series, each.number, each.salt) for each in committed)

    @NOTES_SERVICE.handler
    async def on_notes_request(self, peer: str, patient: bytes) -> OffLedgerImplantDetails | None:
        """Tell another hospital which serial numbers were scanned, and which devices are known only by lot."""
        if not await self._may_tell(peer, patient):
            return None
        committed, others = await in_thread(self._own, patient, reads_only=True)
        scanned = [each.commitment for each in committed if each.serial and not each.is_unconfirmed]
        cancelled = await in_thread(self._cancelled_commitments, patient, reads_only=True)
        unlisted = await in_thread(self._unlisted, patient, others, reads_only=True)
        mistakes = sorted(cancelled - {each.commitment for each in committed})
        return OffLedgerImplantDetails(
            (*scanned, *mistakes, *unlisted)[:IMPLANTS_MAX],
            tuple(LotOnlyImplant(each.gtin, each.lot, each.time_ms) for each in others),
        )

    def _cancelled_commitments(self, patient: bytes) -> set[bytes]:
        own = [each for each in self._recipients.store.implants(patient) if each.salt and self._recipients.is_own(each)]
        salts = {each.salt for each in own} - {each.salt for each in own if not each.is_cancelled}
        return {patient_commitment(patient, salt) for salt in salts}

    def _unlisted(self, patient: bytes, by_lot: list[GivenItem]) -> list[bytes]:
        """Return the ``_reference`` of each mistake, and the ``_removal`` of each other device not in ``by_lot``."""
        recipients = self._recipients
        stored = (each for chart in recipients.charts_of(patient) for each in recipients.store.implants(chart))
        own = [*filter(recipients.is_own, recipients.resolved(stored))]
        valid = {_reference(patient, each) for each in own if not each.is_cancelled}
        mistakes = {_reference(patient, each) for each in own} - valid
        removals = {_removal(patient, each) for each in own if not (each.is_cancelled or each in by_lot)}
        removals |= {_explantation(patient_commitment(patient, each.salt)) for each in own if each.is_removed}
        return [*sorted(mistakes), *sorted(removals)]

    def _own(self, patient: bytes) -> tuple[list[GivenItem], list[GivenItem]]:
        """Return the devices that a patient got here: those whose commitment is to her, and the others."""
        own = [*filter(self._recipients.is_own, self._recipients.implants_of(patient))]
        committed = [each for each in own if each.commitment == patient_commitment(patient, each.salt)]
        return committed[:IMPLANTS_MAX], [each for each in own if each not in committed][:IMPLANTS_MAX]

    async def _may_tell(self, peer: str, patient: bytes) -> bool:
        if len(patient) != 32 or not self._implants.may_know(patient, peer):
            log.warning("%s requested a patient's implants without their consent", peer)
            return False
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
        return is_noted and self._implants.may_know(patient, peer)
