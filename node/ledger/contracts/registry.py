"""The table with the rule of every transaction method."""

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.transaction import METHODS, Transaction
from node.ledger.contracts import (  # noqa: F401 - they declare the rules
    access,
    consent,
    disclosure,
    emergency,
    log_checkpoints,
    members,
    outage,
    people,
    product,
    record,
    signers,
    study,
    study_export,
    treatment,
)
from node.ledger.contracts.rule import DECLARED, ContractRule, ExecutionContext, StateChanges

RULES: dict[str, ContractRule] = DECLARED
assert RULES.keys() == METHODS.keys(), f"methods without a rule: {sorted(METHODS.keys() - RULES.keys())}"


def execute_contract_rule(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Apply the rule of a transaction, and return its changes. The given state does not change.

    Raises:
        ContractError: the rule refuses the transaction.
    """
    return RULES[context.method].execute(context, state)


def is_emergency_transaction(transaction: Transaction, state: StateReader) -> bool:
    """Tell whether a transaction opens an emergency, agrees to one, or requests or serves a record in one."""
    in_emergency = RULES[transaction.method.name].in_emergency
    return in_emergency is not None and in_emergency(transaction.arguments, state)
