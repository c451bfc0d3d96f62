"""Receipts that the client has verified against the genesis file in its wallet."""

from dataclasses import dataclass, field
from datetime import datetime
from typing import TypeVar

from typing import override

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.session import Session
from caretrace.client.times import datetime_from_ms
from caretrace.operations.ledger import RECEIPT_FILE
from caretrace.protocol.block import single_events
from caretrace.protocol.receipt import Proven

E = TypeVar("E")


@dataclass(frozen=True)
class Receipt:
    """The proof that a quorum of validators has signed a transaction and its outcome.

    Attributes:
        data: the receipt as a file, which anybody can verify with the network's genesis file.
        latency_ms: how long the client has waited for it.
    """

    proven: Proven = field(repr=False, compare=False)
    data: bytes = field(repr=False)
    latency_ms: int = field(default=0, compare=False)

    @override
    def __repr__(self) -> str:
        return f"<Receipt {self.transaction[:16]} {self.method} {self.status} at height {self.height}>"

    @property
    def transaction(self) -> str:
        """The transaction's id, in hexadecimal."""
        return self.proven.transaction.id.hex()

    @property
    def method(self) -> str:
        """The transaction's method, such as ``consent.grant``."""
        return self.proven.transaction.body.method

    @property
    def status(self) -> str:
        """``ok``, or the code with which the ledger has refused the transaction."""
        return self.proven.outcome.code

    @property
    def height(self) -> int:
        """The height of its block."""
        return self.proven.header.height

    @property
    def time(self) -> datetime:
        """The time of its block."""
        return datetime_from_ms(self.proven.header.time_ms)

    @property
    def validators(self) -> tuple[str, ...]:
        """The members whose validators have signed the block."""
        return self.proven.signers

    def events_of(self, kind: type[E]) -> list[E]:
        """Return all events of one kind in the outcome; a transaction for several records has one for each."""
        return [event for event in single_events(self.proven.outcome) if isinstance(event, kind)]

    def event(self, kind: type[E]) -> E:
        """Return the first event of this kind in the outcome.

        Raises:
            CareTraceError: there is none, so the outcome comes from a version that this release does not know.
        """
        for event in self.events_of(kind):
            return event
        detail = f"the outcome has no {kind.__name__} event"
        raise CareTraceError("receipt.unexpected", detail, exit_code=Exit.UNVERIFIED)


def fetch_receipt(session: Session, transaction: str, wait_s: float = 0) -> Receipt:
    """Fetch and verify the receipt of a transaction, whatever its outcome. The node may wait for the commit.

    Raises:
        CareTraceError, ReceiptError: the node gave no valid receipt of this transaction.
    """
    data = session.node.get_bytes(RECEIPT_FILE.path(tx_id=transaction), wait_s)
    receipt = Receipt(session.verify(data), data)
    if receipt.transaction != transaction:
        detail = "the node gave the receipt of another transaction"
        raise CareTraceError("receipt.invalid", detail, transaction=transaction)
    return receipt
