"""The routes by which clinicians with keys of their own open an emergency, and read in it, with or without a quorum.

``caretrace.protocol.outage`` explains the signed requests. ``routes`` explains the arguments of ``@route``.
"""

from typing import Annotated

from fastapi import Query, Request
from msgspec import UNSET

from caretrace.answers.access import OutageRead, ReadDetails
from caretrace.answers.emergency import Emergency, EmergencyOpening, WayToRead
from caretrace.answers.status import TELEPHONE_HINT
from caretrace.operations import emergency as operations
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Bytes64, DecodeError, Form
from caretrace.protocol.emergency import OpenEmergency, OpenEmergencyByLogin
from caretrace.protocol.ids import IdKind
from caretrace.protocol.outage import ordinary_body_of
from caretrace.protocol.signatures import SignatureError
from caretrace.protocol.transaction import ENVELOPE_BYTES_MAX, Transaction, decode_transaction, encode_envelope
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release.emergency_opening import SignedTwice
from node.hospital.records.release.fetcher import CustodianUnreachableError
from node.hospital.records.release.outage import NO_OUTAGE
from node.hospital.services import NodeServices
from node.ledger.contracts.rule import ContractError
from node.ledger.contracts.signers import require_key_owner
from node.ledger.views.emergency import show_emergency
from node.servers.api import authorization
from node.servers.api.access import decode_disclosure_request, read_error_to_problem
from node.servers.api.ledger import rejection_to_problem
from node.servers.api.responses import ProblemError, TypedId, hint_for_code, message_for_code, parse_id_param
from node.servers.api.routes import OWN_DATA, PACKED, DisclosureLevel, route

Another = Annotated[bool, Query(description="also if the signer has such an emergency open")]
_SIGNED_TWICE: Form[tuple[bytes, bytes]] = Form(tuple[bytes, Bytes64], ENVELOPE_BYTES_MAX + 128)


class OutageRoutes:
    """The routes for the emergencies that need not wait for a block."""

    def __init__(self, services: NodeServices) -> None:
        self._services = services
        self._opener = services.emergency_opener

    @route(
        operations.OPEN_EMERGENCY,
        reveals=DisclosureLevel.TRAIL,
        people=authorization.allow_signed_body,
        view=OWN_DATA,
        body=PACKED,
    )
    async def open_either_way(self, request: Request, another: Another = False) -> EmergencyOpening:
        """Open an emergency with or without a quorum, unless the signer has one open that waits for its review.

        The body is a pair: the envelope of the emergency's request, and the signature of its ordinary twin.
        """
        context = self._services.context
        try:
            signed = self._decode_twins(await request.body())
            did, _ = require_key_owner(signed.request.body.signers[0], context.state)
            asked: OpenEmergency = signed.request.arguments
            found = None if another else self._opener.find_reusable(did, asked.patient, asked.categories)
            if found and found[1].verdict is None:
                return self._opened(found[0], was_open=True)
            if not context.is_in_outage() and (why := self._services.runtime.why_no_quorum()):
                detail = f"{why}; this request was not sent"
                raise ProblemError(504, "tx.not_committed", detail, hint=TELEPHONE_HINT, facts={"no_quorum": True})
            tried = await self._opener.try_ordinary(signed)
            if isinstance(tried, SignedTwice):
                return self._opened(await self._opener.open_late(tried), was_open=False)
        except ReleaseRefusedError as error:
            raise read_error_to_problem(error) from None
        except ContractError as error:
            raise ProblemError(403, error.code, message_for_code(error.code), hint=hint_for_code(error.code)) from None
        if not isinstance(tried, Outcome | Transaction):
            raise rejection_to_problem(tried)
        return EmergencyOpening(transaction=tried.id.hex())

    def _decode_twins(self, body: bytes) -> SignedTwice:
        """The twin's signature proves who asks. The request is checked only if it is used."""
        try:
            envelope, signature = _SIGNED_TWICE.decode(body)
            late = decode_transaction(envelope)
            if not isinstance(late.arguments, OpenEmergencyByLogin):
                raise ProblemError(400, "request.invalid", "the request is not an emergency", field="method")
            twin = ordinary_body_of(late, self._services.custodian.chain_id)
            ordinary = decode_transaction(encode_envelope(twin, [signature]))
            ordinary.verify_signatures()
            return SignedTwice(late, ordinary)
        except (DecodeError, SignatureError) as error:
            raise ProblemError(400, error.code, str(error), hint=hint_for_code(error.code)) from None

    def _opened(self, case: bytes, *, was_open: bool) -> EmergencyOpening:
        shown = self._shown(self._opener.case_to_cite(case))
        in_outage = self._services.context.is_in_outage()
        if self._services.outage_log.late.is_late(IdKind.CASE.parse(shown.case)):
            return EmergencyOpening(late=shown, was_open=was_open, in_outage=in_outage or not was_open)
        return EmergencyOpening(transaction=shown.transaction, was_open=was_open, in_outage=in_outage)

    def _shown(self, case: bytes) -> Emergency:
        context = self._services.context
        if shown := show_emergency(context.state, case, context.now_ms()):
            return shown
        raise ProblemError(409, "case.over", "this emergency has ended", hint=hint_for_code("case.over"))

    @route(
        operations.OUTAGE_EMERGENCY,
        reveals=DisclosureLevel.TRAIL,
        people=authorization.allow_signed_body,
        view=OWN_DATA,
        body=PACKED,
    )
    async def open(self, request: Request) -> Emergency:
        """Open an emergency without a quorum, such as one with a second signer. With one, the error is `outage.none`.

        The body is the envelope of its request, which may be sent again.
        """
        envelope = await request.body()
        if not await self._services.context.quorum.finds_outage():
            raise ProblemError(409, NO_OUTAGE, message_for_code(NO_OUTAGE), hint=hint_for_code(NO_OUTAGE))
        try:
            return self._shown(await self._services.outage_log.open_emergency(envelope))
        except ReleaseRefusedError as error:
            raise read_error_to_problem(error) from None

    @route(operations.WAY_TO_READ, reveals=DisclosureLevel.NOTHING, people=authorization.allow_anyone_with_id)
    async def way(self, case: TypedId) -> WayToRead:
        """How to read in an emergency now. The node asks the validators for that, which can take two seconds."""
        way = await self._opener.way_to_read(parse_id_param(IdKind.CASE, case, "case"))
        return WayToRead(case=IdKind.CASE.id(way.case), by_request=way.by_request)

    @route(
        operations.OUTAGE_READ,
        reveals=DisclosureLevel.CONTENT,
        people=authorization.allow_signed_body,
        view=OWN_DATA,
        body=PACKED,
    )
    async def read(self, request: Request) -> OutageRead:
        """Get the key of one record in an emergency, by a request. Its ciphertext is then fetched as usual.

        The body is the envelope of the request, with only the reader's signature.
        """
        services = self._services
        asked, question = decode_disclosure_request(await request.body(), services.ledger.head.height)
        payload: DiscloseRecords = asked.arguments
        if len(payload.records) > 1:
            raise ProblemError(400, "request.invalid", "this route requires a request for one record", field="method")
        if asked.body.chain_id != services.outage_log.chain_id:
            raise ProblemError(400, "tx.other_network", "this is no request of an outage here", field="chain_id")
        try:
            response, kept = await services.record_fetcher.disclose_in_outage(
                payload.custodian, question, payload.records
            )
            if kept is None:
                raise ReleaseRefusedError(response.withheld[0].code, response.withheld[0].detail)
        except (ReleaseRefusedError, CustodianUnreachableError) as error:
            if error.code == NO_OUTAGE and payload.case:
                await self._opener.make_ordinary(payload.case)
            raise read_error_to_problem(error) from None
        (access,) = kept.accesses
        found = (await services.served_details.fetch([access])).get(access)
        details = found and ReadDetails(file_name=found.file_name.hex(), entered_in_error=found.is_withdrawn)
        return OutageRead(
            access=IdKind.ACCESS.id(access),
            sealed_key=response.sealed_keys.hex(),
            on_ledger=services.outage_log.is_reported(asked) or UNSET,
            details=details or UNSET,
        )
