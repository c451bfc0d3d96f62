"""The messages that wait to be sent to other members."""

from typing import NamedTuple

from node.hospital.supply_chain.stock_store.file import StockFile


class OutboxMessage(NamedTuple):
    """A message for another member, to be sent once its subject is on the ledger."""

    number: int
    member: str
    service: str
    subject: bytes
    payload: bytes
    not_after_s: int


class PartnerOutbox:
    """Reads and writes the unsent messages in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.outbox``."""
        self._file = file

    def send_later(self, member: str, service: str, subject: bytes, payload: bytes, not_after_s: int) -> None:
        """Store a message for a member until ``subject`` is on the ledger, which must happen before ``not_after_s``."""
        row = (None, member, service, subject, payload, not_after_s)
        self._file.write("INSERT INTO outbox VALUES (?, ?, ?, ?, ?, ?)", [row])

    def outgoing(self) -> list[OutboxMessage]:
        """Return the pending messages, the oldest first."""
        return [OutboxMessage(*row) for row in self._file.rows("SELECT * FROM outbox ORDER BY number")]

    def remove(self, message: OutboxMessage) -> None:
        """Remove a message that was sent, or can no longer be sent. If it is gone, a new one may have its number."""
        self._file.write("DELETE FROM outbox WHERE (number, member, service, subject) = (?, ?, ?, ?)", [message[:4]])
