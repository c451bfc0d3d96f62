"""What a client asks a node about single blocks and transactions."""

from msgspec import Struct

from caretrace.answers import ledger as answers
from caretrace.operations.operation import Operation


class OneBlock(Struct, frozen=True):
    """A height in digits, or ``head``."""

    height: str


class OneTransaction(Struct, frozen=True):
    """The whole id of a transaction."""

    tx_id: str


class OneKey(Struct, frozen=True, omit_defaults=True):
    """A key of the state in hexadecimal, and whether to prove its value."""

    key: str
    proof: bool = False


BLOCK = Operation("GET /v1/blocks/{height}", OneBlock, answers.Block)
TRANSACTION = Operation("GET /v1/transactions/{tx_id}", OneTransaction, answers.Transaction)
STATE = Operation("GET /v1/state/{key}", OneKey, answers.StateValue)
