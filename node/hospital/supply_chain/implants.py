"""Lists implanted devices, and decides whether this member may know whose they are."""

import logging
from functools import cache

import msgspec
import trio
from msgspec.structs import replace

from caretrace.answers import product as answers
from caretrace.keys.did import encode_did
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import LotRecalled
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.recall_finder import LotRecall, RecallFinder
from node.hospital.supply_chain.recipient_store import DAMAGED, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister, current
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.vault.errors import RowDamagedError, VaultError
from node.ledger.contracts.access_decisions import applicable_consents
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.policy import PolicyDecision, PolicyRequest, evaluate_consents
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.rendering import format_time_ms

NO_CONSENT = "the patient has not consented to implant tracking by {} (purpose PATSFTY)"

log = logging.getLogger("caretrace.trade")


def _tracking_decision(state: StateReader, patient: bytes, member: str, time_s: int) -> PolicyDecision:
    """Decide whether a patient's consents let a member keep a list of their devices: ``share`` for patient safety."""
    wish = replace(PolicyRequest.of_member(member, action="share", purpose="PATSFTY", time_s=time_s), category="device")
    return evaluate_consents(applicable_consents(state, patient, wish), wish)


class ImplantRegistry:
    """The implants that a member tracks.

    Attributes:
        tracks_without_key: the setting ``implants_without_key``.
    """

    tracks_without_key = True

    def __init__(self, context: MemberContext, recipients: RecipientRegister, finder: RecallFinder) -> None:
        self._context = context
        self._recipients = recipients
        self._finder = finder

    def may_record(self, patient: bytes) -> bool:
        """Tell whether this member may record a device that it has implanted in a patient."""
        if is_unclaimed_patient(self._context.state, patient):
            return self._may_name(patient)
        return self.may_know(patient, self._context.member)

    def require_permission_to_record(self, patient: bytes) -> None:
        """Raise ``SupplyChainError`` unless this member ``may_record``."""
        if self.may_record(patient):
            return
        error = SupplyChainError("product.no_consent", NO_CONSENT.format(self._context.member), "patient")
        if not self.tracks_without_key and is_unclaimed_patient(self._context.state, patient):
            error.hint = "a patient without a key cannot consent, and the setting implants_without_key is off"
        raise error

    def require_consent(self, patient: bytes) -> None:
        """Raise ``SupplyChainError`` unless a patient's consent lets this member know her devices."""
        if not self.may_know(patient, self._context.member):
            raise SupplyChainError("product.no_consent", NO_CONSENT.format(self._context.member), "patient")

    def may_know(self, patient: bytes, member: str) -> bool:
        """Tell whether a patient's consent lets a member know her devices."""
        return self._decide(patient, member).is_permitted

    def _decide(self, patient: bytes, member: str) -> PolicyDecision:
        return _tracking_decision(
            self._context.state, patient, member, self._context.ledger.head.header.time_ms // 1000
        )

    def _may_name(self, patient: bytes, *, is_own_implant: bool = True) -> bool:
        """Tell whether this member may know that a patient has a device.

        Claiming a chart must not hide its implants from recalls. So only an exclusion ends ``tracks_without_key``.
        """
        decision = self._decide(patient, self._context.member)
        is_covered = self.tracks_without_key and is_own_implant and decision.reason != "excluded"
        return decision.is_permitted or (is_covered and was_registered_without_key(self._context.state, patient))

    def name_patient(self, item: GivenItem) -> str | None:
        """Return the current DID of an item's patient; None if that is lost, or this member may not know it."""
        if not item.patient:
            return None
        patient = self._recipients.current_chart(item.patient)
        if not item.is_implant:
            return encode_did(patient)
        decision = self._decide(patient, self._context.member)
        if decision.reason == "excluded":
            return None
        is_permitted = decision.is_permitted or self._may_name(
            item.patient, is_own_implant=self._recipients.is_own(item)
        )
        return encode_did(patient) if is_permitted else None

    def listed(self, patient: bytes | None = None, *, recalled: bool = False) -> list[answers.ImplantedDevice]:
        """Return the implants that this member tracks: all of them, those of one patient, or only recalled ones."""
        if recalled and patient is None:
            items, is_complete = self._recalled()
            if not is_complete:
                raise RowDamagedError("damage hides recalled implants; run caretrace vault verify --backup")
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
