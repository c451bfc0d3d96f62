"""Lists implanted devices, and decides whether this member may name their patients.

A hospital records every device that it implants, without a consent, as it does a medicine. A recall must find it.
It *names* the patient of such an entry, in recalls, notices and charts, unless one of these holds:

* She has excluded it, or left it out of a consent: the action ``share``, the purpose ``PATSFTY``, devices.
* She once permitted it, and has revoked that. A consent that has only run out is no refusal.
* She has no key, and so cannot refuse, and the setting ``implants_without_key`` is off.

The device is then *unnamed*: a recall counts it. A new entry is stored without a patient, because the hospital has no
ground to keep that link. An earlier entry keeps its patient, and names her again if she changes her mind.

Another hospital's implant, which this one *follows*, is named only while a consent permits it.
"""

import logging
from collections.abc import Sequence
from functools import cache

import msgspec
import trio
from msgspec.structs import replace

from caretrace.answers import product as answers
from caretrace.keys.did import encode_did
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import LotRecalled
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recall_rules import LotRecall
from node.hospital.supply_chain.recipient_store import DAMAGED, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister, current
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.stock_store.catalog import ProductCatalog
from node.hospital.vault.errors import RowDamagedError, VaultError
from node.ledger.contracts.access_decisions import applicable_consents
from node.ledger.contracts.entries import member_and_predecessors
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.policy import PolicyDecision, PolicyRequest, evaluate_consents
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.rendering import format_time_ms, walk_consents

NO_CONSENT = "the patient has not consented to implant tracking by {} (purpose PATSFTY)"

log = logging.getLogger("caretrace.trade")


def _tracking_request(member: str, time_s: int) -> PolicyRequest:
    """Ask whether a member may keep a list of a patient's devices: ``share`` for patient safety."""
    return replace(PolicyRequest.of_member(member, action="share", purpose="PATSFTY", time_s=time_s), category="device")


def _has_revoked(state: StateReader, patient: bytes, members: Sequence[str]) -> bool:
    """Tell whether a patient has revoked her newest consent that let one of some members know her devices."""
    for consent, entry in walk_consents(state, patient):
        as_granted = [(consent, replace(entry, ended_ms=None))]
        first_s = max(entry.time_ms // 1000, entry.provision.period.start or 0)
        if any(evaluate_consents(as_granted, _tracking_request(each, first_s)).is_permitted for each in members):
            return entry.ended_ms is not None
    return False


def _status(item: GivenItem) -> answers.ImplantStatus:
    if item.correction:
        return item.correction.kind
    return "returned" if item.is_returned else "implanted"


class ImplantRegistry:
    """The implants that a member tracks.

    Attributes:
        tracks_without_key: the setting ``implants_without_key``.
    """

    tracks_without_key = True

    def __init__(
        self, context: MemberContext, recipients: RecipientRegister, finder: RecallFinder, catalog: ProductCatalog
    ) -> None:
        self._catalog = catalog
        self._context = context
        self._recipients = recipients
        self._finder = finder

    def require_consent(self, patient: bytes) -> None:
        """Raise ``SupplyChainError`` unless a patient's consent lets this member know her devices."""
        if not self.may_know(patient, self._context.member):
            raise SupplyChainError("product.no_consent", NO_CONSENT.format(self._context.member), "patient")

    def may_know(self, patient: bytes, member: str) -> bool:
        """Tell whether a patient's consent lets a member know her devices."""
        return self._decide(patient, member).is_permitted

    def _decide(self, patient: bytes, member: str) -> PolicyDecision:
        request = _tracking_request(member, self._context.ledger.head.header.time_ms // 1000)
        return evaluate_consents(applicable_consents(self._context.state, patient, request), request)

    def is_excluded(self, patient: bytes) -> bool:
        """Tell whether a patient forbids this member to know her devices, whatever she permits."""
        names = member_and_predecessors(self._context.member, self._context.state)
        return any(self._decide(patient, name).reason == "excluded" for name in names)

    def may_name(self, chart: bytes) -> bool:
        """Tell whether this member may name the patient of its own implants that are recorded in a chart."""
        state = self._context.state
        patient = self._recipients.current_chart(chart)
        if self.is_excluded(patient) or (chart != patient and self.is_excluded(chart)):
            return False
        decision = self._decide(patient, self._context.member)
        if decision.is_permitted:
            return True
        if self.tracks_without_key and was_registered_without_key(state, chart):
            return True  # Claiming a chart must not hide its implants from recalls.
        # ``narrowed``: a consent leaves this out. An unclaimed patient has no key yet.
        if decision.reason == "narrowed" or is_unclaimed_patient(state, patient):
            return False
        return not _has_revoked(state, patient, member_and_predecessors(self._context.member, state))

    def patient_to_store(self, patient: bytes) -> bytes:
        """Return the DID for a new entry about a patient's implant. It is empty if she may not be named."""
        return patient if patient and self.may_name(patient) else b""

    def name_patient(self, item: GivenItem) -> str | None:
        """Return the current DID of an item's patient; None if that is unknown, or this member may not name her."""
        if not item.patient:
            return None
        patient = self._recipients.current_chart(item.patient)
        if not item.is_implant:
            return encode_did(patient)
        if self._recipients.is_own(item):
            return encode_did(patient) if self.may_name(item.patient) else None
        is_permitted = any(self.may_know(each, self._context.member) for each in {patient, item.patient})
        return encode_did(patient) if is_permitted and not self.is_excluded(patient) else None

    def named_entries(self, patient: bytes) -> list[answers.ImplantEntry]:
        """Return those of a patient's ``history`` that may be named."""
        may_name = cache(self.may_name)
        return [self.show_entry(each) for each in self.history(patient) if may_name(each.patient)]

    def history(self, patient: bytes) -> list[GivenItem]:
        """Return this member's own entries of a patient, the newest first: also ended and unnamed ones."""
        items = filter(self._recipients.is_own, self._recipients.implant_history(patient))
        # Earlier releases cancelled without a note, and so does the undo of a correction.
        kept = [each for each in items if each.correction or not each.is_cancelled]
        return sorted(kept, key=lambda each: each.time_ms)[::-1]

    def show_entry(self, item: GivenItem) -> answers.ImplantEntry:
        """Return an entry of the ``history`` with its recalls."""
        recalls = self._finder.recalls_about(item.gtin, item.lot, item.is_verified)
        device = self._show(item, recalls)
        naming = (each for each in recalls if self._finder.involvement(each, item))
        shown = answers.ImplantEntry(
            entry=item.id.hex(),
            status=_status(item),
            gtin=item.gtin,
            lot=item.lot,
            serial=item.serial if device.scanned else None,
            product=self._catalog.product(item.gtin),
            recorded=device.implanted,
            recorded_by=encode_did(item.pharmacist) if item.pharmacist else None,
            moved_here=format_time_ms(item.replaced_ms) if item.replaces else None,
            recalled=device.recalled,
            possibly=device.possibly,
            level=device.level,
            reasons=[*dict.fromkeys(reason for each in naming for reason in each.reasons)],
        )
        if correction := item.correction:
            shown.corrected = format_time_ms(correction.time_ms)
            shown.corrected_by = encode_did(correction.by) if correction.by else None
            shown.removed_on = correction.removed_on or None
            shown.is_out_of_stock = correction.kind == "not-used" and correction.keeps_dispensing
        return shown

    def listed(self, patient: bytes | None = None, *, recalled: bool = False) -> list[answers.ImplantedDevice]:
        """Return the implants that this member tracks: all of them, those of one patient, or only recalled ones."""
        if recalled and patient is None:
            items, is_complete = self._recalled()
            if not is_complete:
                raise RowDamagedError("damage hides recalled implants; run caretrace vault verify --backup FOLDER")
        else:
            items = self._recipients.implants_of(patient)
        recalls_about = cache(self._finder.recalls_about)
        items.sort(key=lambda each: (each.time_ms, each.gtin, each.lot, each.serial or ""))
        lines = (self._show(each, recalls_about(each.gtin, each.lot, each.is_verified)) for each in items)
        return [line for line in lines if line.recalled or not recalled]

    def _recalled(self) -> tuple[list[GivenItem], bool]:
        """Return the implants that a recall names or may name, and whether no damage hides any."""
        recalls, is_complete = self._finder.all()
        found = set[GivenItem]()
        for recall in recalls:
            try:
                stored = self._finder.candidates(recall.gtin, recall.lot)
            except VaultError as error:
                log.error("the implants of the recalled lot %s cannot be read: %s", recall.lot, error)
                stored = [DAMAGED]
            is_complete &= DAMAGED not in stored
            implants = current(self._recipients.resolved(each for each in stored if each.is_implant))
            found.update(each for each in implants if self._finder.involvement(recall, each))
        return [*found], is_complete

    def _show(self, item: GivenItem, recalls: list[LotRecall]) -> answers.ImplantedDevice:
        naming = [each for each in recalls if self._finder.involvement(each, item)]
        is_certain = any(self._finder.involvement(each, item) == "recalled" for each in naming)
        return answers.ImplantedDevice(
            patient=self.name_patient(item),
            gtin=item.gtin,
            lot=item.lot,
            serial=item.serial,
            scanned=bool(item.serial) and not item.is_unconfirmed,
            recalled=bool(naming),
            possibly=bool(naming) and not is_certain,
            level=min((each.level for each in naming if each.level), default=None),
            hospital=item.followed_from or self._context.member,
            implanted=format_time_ms(item.time_ms),
            unverified=msgspec.UNSET if item.is_verified else True,
        )

    def count_recalled(self) -> int:
        """Return how many of the implants that this member tracks are recalled, or possibly recalled."""
        return len(self._recalled()[0])

    async def on_recall(self, event: LotRecalled) -> None:
        """Log that patients of this member have a recalled device."""
        items, _ = await trio.to_thread.run_sync(self._recalled)
        if count := sum((each.gtin, each.lot) == (event.gtin, event.lot) for each in items):
            log.warning("%d recalled implants of lot %s: caretrace product implants --recalled", count, event.lot)
