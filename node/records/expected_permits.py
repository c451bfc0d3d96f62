"""Tries a reader's request before it is in a block, so that its custodian can put the serving into the same block."""

from typing import NamedTuple

from caretrace.protocol.access import RequestReads
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import derived_id
from node.contracts.access import SHARED_BLOCK_SINCE
from node.contracts.entries import ACCESSES, PEOPLE, AccessEntry, Practitioner
from node.contracts.protocol import version_in_force
from node.contracts.registry import execute
from node.contracts.rule import Call, ContractError, Overlay
from node.execution.includable import AdmissionError, admit, check_method, check_payer
from node.member.context import MemberContext


class ExpectedPermits(NamedTuple):
    """The permits that the next block would give, by their ids, and the state after their request."""

    permits: dict[bytes, AccessEntry]
    draft: StateReader


def can_share_block(state: StateReader, count: int) -> bool:
    """Tell whether a request for so many records and its serving may be in one block."""
    return count == 1 or version_in_force(state) >= SHARED_BLOCK_SINCE


def expect_permits(context: MemberContext, state: StateReader, envelope: bytes) -> ExpectedPermits | None:
    """Try a practitioner's signed request for records. Return None if it is refused, or is any other call.

    Attack: a member sends invented requests, so that the custodian pays for servings that the ledger refuses.
    """
    header, chain_id = context.ledger.head.header, context.custodian.chain_id
    try:
        request = admit(envelope, chain_id, context.now_s(), verify=True)
        check_method(request, state)
        check_payer(request, state)
    except AdmissionError:
        return None
    asked, body = request.arguments, request.body
    if not isinstance(asked, RequestReads) or not can_share_block(state, len(asked.records)):
        return None
    if context.ledger.is_replay(request.id, body.not_after_s):
        return None
    call = Call(
        tx_id=request.id,
        signers=body.signers,
        payer=body.payer,
        method=body.method,
        arguments=asked,
        height=header.height + 1,
        time_ms=max(header.time_ms + 1, context.wall_ms()),
        parameters=Parameters(),  # They only say how long the permit lives.
        validators=context.ledger.validators,
        chain_id=chain_id,
        version=version_in_force(state),
    )
    draft = Overlay(state)
    try:
        draft.apply(execute(call, state).writes)
    except ContractError:
        return None
    accesses = (derived_id(request.id, place) for place in range(len(asked.records)))
    permits = {access: permit for access in accesses if (permit := ACCESSES.get(draft, access))}
    reader = PEOPLE.get(state, next(iter(permits.values())).requester)
    # Patients may have to wait for a conversation.
    return ExpectedPermits(permits, draft) if isinstance(reader, Practitioner) else None
