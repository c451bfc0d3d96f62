"""API operations on single blocks and transactions."""

from msgspec import Struct

from caretrace.answers import ledger as answers
from caretrace.operations.operation import Endpoint, Operation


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


class ShortId(Struct, frozen=True):
    """The beginning of an id."""

    text: str


class PendingQuestion(Struct, frozen=True, omit_defaults=True):
    """How many pending transactions to list."""

    limit: int = 100


BLOCK = Operation("GET /v1/blocks/{height}", OneBlock, answers.Block)
TRANSACTION = Operation("GET /v1/transactions/{tx_id}", OneTransaction, answers.Transaction)
PENDING = Operation("GET /v1/ledger/pending", PendingQuestion, answers.PendingList)
STATE = Operation("GET /v1/state/{key}", OneKey, answers.StateValue)
RESOLVE = Operation("GET /v1/resolve/{text}", ShortId, answers.Matches)
SUBMIT = Endpoint("POST /v1/transactions")
SPONSOR = Endpoint("POST /v1/sponsor")
RECEIPT_FILE = Endpoint("GET /v1/transactions/{tx_id}/receipt")
GENESIS_FILE = Endpoint("GET /v1/genesis")
EPOCHS_FILE = Endpoint("GET /v1/epochs")
BLOCK_PAGE = Endpoint("GET /v1/ledger/blocks")
EVENT_STREAM = Endpoint("GET /v1/events")
PRUNE_LEDGER = Endpoint("POST /v1/ledger/prune")
VERIFY_LEDGER = Endpoint("POST /v1/ledger/verify")
