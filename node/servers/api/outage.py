"""The routes by which clinicians with keys of their own open an emergency, and read in it, while there is no quorum.

``caretrace.protocol.outage`` explains the signed requests. ``routes`` explains the arguments of ``@route``.
"""

from fastapi import Request
from msgspec import UNSET

from caretrace.answers.access import OutageRead, ReadDetails
from caretrace.answers.emergency import Emergency
from caretrace.operations import emergency as operations
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.ids import IdKind
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release.fetcher import CustodianUnreachableError
from node.hospital.services import NodeServices
from node.ledger.views.emergency import show_emergency
from node.servers.api import authorization
from node.servers.api.access import decode_disclosure_request, read_error_to_problem
from node.servers.api.responses import ProblemError, hint_for_code
from node.servers.api.routes import OWN_DATA, PACKED, DisclosureLevel, route


class OutageRoutes:
    """The routes for emergencies without a quorum. With a quorum, they refuse with ``outage.none``."""

    def __init__(self, services: NodeServices) -> None:
        self._services = services

    @route(
        operations.OUTAGE_EMERGENCY,
        reveals=DisclosureLevel.TRAIL,
        people=authorization.allow_signed_body,
        view=OWN_DATA,
        body=PACKED,
    )
    async def open(self, request: Request) -> Emergency:
        """Open an emergency without a quorum. The body is the envelope of its request, which may be sent again."""
        context = self._services.context
        try:
            case = await self._services.outage_log.open_emergency(await request.body())
        except ReleaseRefusedError as error:
            raise read_error_to_problem(error) from None
        if shown := show_emergency(context.state, case, context.now_ms()):
            return shown
        raise ProblemError(409, "case.over", "this emergency has ended", hint=hint_for_code("case.over"))

    @route(
        operations.OUTAGE_READ,
        reveals=DisclosureLevel.CONTENT,
        people=authorization.allow_signed_body,
        view=OWN_DATA,
        body=PACKED,
    )
    async def read(self, request: Request) -> OutageRead:
        """Get the key of one record in an emergency without a quorum. Its ciphertext is then fetched as usual.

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
            raise read_error_to_problem(error) from None
        (access,) = kept.accesses
        found = (await services.served_details.fetch([access])).get(access)
        details = found and ReadDetails(file_name=found.file_name.hex(), entered_in_error=found.is_withdrawn)
        return OutageRead(
            access=IdKind.ACCESS.id(access), sealed_key=response.sealed_keys.hex(), details=details or UNSET
        )
