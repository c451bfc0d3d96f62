"""Simulates a transaction before it is committed."""

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import Transaction
from node.hospital.member.context import MemberContext
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.registry import execute_contract_rule
from node.ledger.contracts.rule import ExecutionContext, StateChanges


def simulate_transaction(context: MemberContext, state: StateReader, request: Transaction) -> StateChanges:
    """Return what a disclosure or an enrolment would change in the next block.

    Raises:
        ContractError: the ledger would refuse it.
    """
    header = context.ledger.head.header
    body = request.body
    call = ExecutionContext(
        tx_id=request.id,
        signers=body.signers,
        payer=body.payer,
        method=body.method,
        arguments=request.arguments,
        height=header.height + 1,
        time_ms=context.now_ms(),
        parameters=Parameters(),  # They only say how long the permit lives.
        validators=context.ledger.validators,
        chain_id=context.custodian.chain_id,
        version=version_in_force(state),
    )
    return execute_contract_rule(call, state)
