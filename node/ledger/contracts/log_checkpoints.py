"""Records the checkpoints of hospitals' access logs: in order, and at most one in 50 minutes for each member.

A checkpoint is the Merkle root of a batch of log entries. Stored names say "seal" for it.
"""

from caretrace.protocol.codec import Bytes32, Uint, Value
from caretrace.protocol.declaring import Key, StateReader, Table
from caretrace.protocol.own_log import LogSealed, SealLog
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateChanges, rule
from node.ledger.contracts.signers import acting_member

# A node sends one checkpoint in each hour (``node.hospital.access_log.checkpoints``). This is less than an hour, so
# that a late one need not delay all that follow.
PAUSE_MS = 50 * 60 * 1000


class LogCheckpointEntry(Value, frozen=True):
    """A member's newest access log checkpoint: its serial, the time of its block, and its Merkle root."""

    number: Uint
    time_ms: Uint
    root: Bytes32


LOG_CHECKPOINTS = Table(
    Key("log").by_name("member"), LogCheckpointEntry, "The newest checkpoint of a member's access log"
)


@rule(SealLog)
def store_log_checkpoint(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Store the next checkpoint of the member's access log."""
    arguments: SealLog = context.arguments
    acting_member(context, state, position=0, count=1)
    before = LOG_CHECKPOINTS.get(state, context.payer)
    if arguments.number != (0 if before is None else before.number + 1):
        raise ContractError("log.not_next", "number")
    if before is not None and context.time_ms < before.time_ms + PAUSE_MS:
        raise ContractError("log.too_soon", "number")
    entry = LogCheckpointEntry(arguments.number, context.time_ms, arguments.root)
    return StateChanges(
        LOG_CHECKPOINTS.put(entry, context.payer), (LogSealed(context.payer, arguments.number, arguments.root),)
    )
