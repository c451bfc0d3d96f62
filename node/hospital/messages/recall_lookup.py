"""Tells a treating clinician which recalled products a patient got. Only the dispensing hospital knows that.

A product's name can reveal a diagnosis, and has no labels. So it goes only to a reader whom no exclusion limits.
"""

import logging
from typing import Annotated

import msgspec

from caretrace.answers.messages import RecalledProduct, RecalledProducts
from caretrace.protocol.codec import Form
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.workers import run_jobs_concurrently
from node.hospital.messages.store import MessageStore
from node.hospital.records.record_search import RecordRelevanceRequest, RecordSearchService
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import CUSTODIANS
from node.ledger.contracts.signers import active_members_or_successors

log = logging.getLogger("caretrace.custody")

RECALLS_MAX = 100
_Text = Annotated[str, msgspec.Meta(max_length=512)]
_Recalls = Annotated[tuple[tuple[_Text, _Text, bool], ...], msgspec.Meta(max_length=RECALLS_MAX)] | None
RECALLS_SERVICE: PeerRpcMethod[RecordRelevanceRequest, _Recalls] = PeerRpcMethod(
    "custody.recalls", Form(RecordRelevanceRequest, 1024), Form(_Recalls, RECALLS_MAX * 4200), 8.0, lambda _: None
)


class PatientRecallNoticeLookup:
    """Asks a patient's custodians for their recall notices, and responds to such requests."""

    def __init__(self, context: MemberContext, store: MessageStore, records: RecordSearchService) -> None:
        """``records`` decides what a reader may learn."""
        self._context = context
        self._store = store
        self._records = records

    async def find(self, patient: bytes, reader: bytes) -> RecalledProducts:
        """Return what the custodians tell a practitioner of this member."""
        context, found = self._context, list[RecalledProduct]()
        request = RecordRelevanceRequest(patient, reader, context.ledger.head.height, ())

        async def ask(member: str) -> bool:
            if member == context.member:
                told = await self._own_recalls(member, request)
            else:
                told = await RECALLS_SERVICE.try_request(context.peers, member, request)
            for product, lot, is_uncertain in told or ():
                found.append(RecalledProduct(hospital=member, product=product, lot=lot, is_uncertain=is_uncertain))
            return told is not None

        silent = await run_jobs_concurrently(
            active_members_or_successors(CUSTODIANS.get(context.state, patient), context.state), ask
        )
        return RecalledProducts(recalls=sorted(found, key=msgspec.structs.astuple), unanswered=sorted(silent))

    @RECALLS_SERVICE.handler
    async def on_request(self, peer: str, request: RecordRelevanceRequest) -> _Recalls:
        """Respond to the member of the reader."""
        return await self._own_recalls(peer, request)

    async def _own_recalls(self, peer: str, request: RecordRelevanceRequest) -> _Recalls:
        """Return the newest notice about each lot; None if this node cannot tell."""
        try:
            is_permitted = await self._records.offers_all(peer, request, {"medication", "device"})
            messages = await self._store.of(request.patient) if is_permitted else []
        except VaultError as error:
            log.error("a patient's recalls cannot be read: %s", error)
            return None
        notices = (each.details for each in messages if each.kind == "recall")
        lots = {(each.about, each.reference): each.is_uncertain for each in notices}
        return None if is_permitted is None else tuple((*lot, unsure) for lot, unsure in lots.items())[-RECALLS_MAX:]
