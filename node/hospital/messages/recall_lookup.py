"""Tells a treating clinician which recalled products a patient got. Only the dispensing hospital knows that.

A product's name can reveal a diagnosis, and has no labels. So a reader whom anything limits gets a recall only if they
may read a record that names the product. What the closed records say never changes that response.
"""

import logging
from typing import Annotated

import msgspec

from caretrace.answers.messages import RecalledProduct, RecalledProducts
from caretrace.protocol.codec import Form
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import run_jobs_concurrently
from node.hospital.messages.product_mentions import mentions_product
from node.hospital.messages.store import MessageStore, PrivateMessageDetails
from node.hospital.records.search.record_search import RecordRelevanceRequest, RecordSearchService
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE
from node.ledger.contracts.signers import active_members_or_successors

log = logging.getLogger("caretrace.custody")

RECALLS_MAX = 100
_Text = Annotated[str, msgspec.Meta(max_length=512)]
_Recalls = Annotated[tuple[tuple[_Text, _Text, bool], ...], msgspec.Meta(max_length=RECALLS_MAX)] | None
RECALLS_SERVICE: PeerRpcMethod[RecordRelevanceRequest, _Recalls] = PeerRpcMethod(
    "custody.recalls", Form(RecordRelevanceRequest, 1024), Form(_Recalls, RECALLS_MAX * 4200), 8.0, lambda _: None
)
_Reasons = Annotated[tuple[Annotated[str, msgspec.Meta(max_length=32)], ...], msgspec.Meta(max_length=32)]
_Explained = Annotated[tuple[tuple[_Text, _Text, bool, _Reasons], ...], msgspec.Meta(max_length=RECALLS_MAX)] | None
REASONS_SERVICE: PeerRpcMethod[RecordRelevanceRequest, _Explained] = PeerRpcMethod(
    "custody.recalls_with_reasons",
    Form(RecordRelevanceRequest, 1024),
    Form(_Explained, RECALLS_MAX * 5400),
    8.0,
    lambda _: None,
)


class PatientRecallNoticeLookup:
    """Asks a patient's hospitals for their recall notices, and responds to such requests."""

    def __init__(self, context: MemberContext, store: MessageStore, records: RecordSearchService) -> None:
        """``records`` decides what a reader may learn."""
        self._context = context
        self._store = store
        self._records = records

    async def find(self, patient: bytes, reader: bytes) -> RecalledProducts:
        """Return what the patient's hospitals tell a practitioner of this member."""
        context = self._context
        found = list[RecalledProduct]()
        request = RecordRelevanceRequest(patient, reader, context.ledger.head.height, ())

        async def ask(member: str) -> bool:
            told = await (self._own_recalls if member == context.member else self._fetch)(member, request)
            for product, lot, is_uncertain, reasons in told or ():
                found.append(
                    RecalledProduct(
                        hospital=member, product=product, lot=lot, is_uncertain=is_uncertain, reasons=[*reasons]
                    )
                )
            return told is not None

        # A pack or an implant is no record, so the hospital that gave it out need not be a custodian.
        members = [*CUSTODIANS.get(context.state, patient), context.member]
        if registered := PEOPLE.get(context.state, patient):
            members.append(registered.member)
        silent = await run_jobs_concurrently(active_members_or_successors(members, context.state), ask)
        return RecalledProducts(recalls=sorted(found, key=msgspec.structs.astuple), unanswered=sorted(silent))

    async def _fetch(self, member: str, request: RecordRelevanceRequest) -> _Explained:
        """Ask for reasons only if there is a recall. An older release tells none."""
        if (told := await RECALLS_SERVICE.try_request(self._context.peers, member, request)) is None:
            return None
        explained = await REASONS_SERVICE.try_request(self._context.peers, member, request) if told else None
        return tuple((*each, ()) for each in told) if explained is None else explained

    @RECALLS_SERVICE.handler
    async def on_request(self, peer: str, request: RecordRelevanceRequest) -> _Recalls:
        """Respond to the member of the reader, without reasons."""
        told = await self._own_recalls(peer, request)
        return None if told is None else tuple(each[:3] for each in told)

    @REASONS_SERVICE.handler
    async def on_reasons_request(self, peer: str, request: RecordRelevanceRequest) -> _Explained:
        """Respond with the reasons."""
        return await self._own_recalls(peer, request)

    async def _own_recalls(self, peer: str, request: RecordRelevanceRequest) -> _Explained:
        """Return the newest notice about each lot; None if this node cannot tell."""
        try:
            offers_all = await self._records.offers_all(peer, request, {"medication", "device"})
            if offers_all is None:
                return None
            notices = [each.details for each in await self._store.of(request.patient) if each.kind == "recall"]
            if notices and not offers_all:
                notices = await in_thread(self._about_readable_products, request, notices, reads_only=True)
        except VaultError as error:
            log.error("a patient's recalls cannot be read: %s", error)
            return None
        lots = {(each.about, each.reference): (each.is_uncertain, each.reasons) for each in notices}
        return tuple((*lot, *rest) for lot, rest in lots.items())[-RECALLS_MAX:]

    def _about_readable_products(
        self, request: RecordRelevanceRequest, notices: list[PrivateMessageDetails]
    ) -> list[PrivateMessageDetails]:
        unnamed = set(notices)
        for resource in self._records.offered_resources(request, {"medication", "device", "immunization"}):
            unnamed = {each for each in unnamed if not mentions_product(resource, each.about, each.reference)}
            if not unnamed:
                break
        return [each for each in notices if each not in unnamed]
