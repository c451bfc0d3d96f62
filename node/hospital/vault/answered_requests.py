"""Stores the requests that had an ``Idempotency-Key``, with their encrypted responses. All calls block on a disk.

``node.servers.api.idempotency`` has the rules.
"""

import msgspec

from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.store import deferred_fsync
from node.hospital.vault.table_rules import Drop, Erase, ForgottenPatient, Key
from node.hospital.vault.tables import Table

KEPT_MS = 86_400_000
_SWEPT_ROWS = 16


class AnsweredRequest(msgspec.Struct, frozen=True):
    """When a request arrived, and its response once that is known."""

    time_ms: int
    response: bytes = b""


def _erase_responses(patient: ForgottenPatient) -> None:
    """Any response may name the patient, so all go. Their rows stay, so that no repeat has a second effect."""
    rows = _ANSWERED.open(patient.data_keys)
    with rows.transaction():
        for name, row in [*rows.items()]:
            if row.response:
                rows.put(name, AnsweredRequest(row.time_ms))


_ANSWERED: Table[bytes, AnsweredRequest] = Table(
    "answered",
    Key[bytes]("digest of a caller and an `Idempotency-Key`"),
    AnsweredRequest,
    content="the response to a changing request, which only its caller's key decrypts",
    on_damage="rebuild",
    at_merger=Drop("callers repeat a request at the node that got it"),
    at_forget=Erase(_erase_responses),
    after_restore="backup",
)


class AnsweredRequestStore:
    """The rows of one member. Only one caller at a time may use a ``name``."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _ANSWERED.open(data_keys)

    def begin(self, name: bytes, now_ms: int, has_room: bool) -> AnsweredRequest | None:
        """Return a request's row. If it has none and ``has_room``, store one, and remove some old or damaged ones."""
        rows = self._rows
        if (earlier := rows.get(name)) or not has_room:
            return earlier
        with rows.transaction():
            for other in rows.rows.sweep_names(_SWEPT_ROWS)[0]:
                if (row := rows.get(other)) is None or row.time_ms < now_ms - KEPT_MS:
                    rows.remove(other)
            rows.put(name, AnsweredRequest(now_ms))
        return None

    def finish(self, name: bytes, response: bytes | None) -> None:
        """Add the response to a request's row. None says that the request had no effect, and removes the row.

        This waits neither for the disk nor for the journal. If it is lost, the row still refuses a repeat.
        """
        begun = self._rows.get(name)
        with deferred_fsync():
            if begun and response:
                self._rows.put(name, AnsweredRequest(begun.time_ms, response))
            elif begun:
                self._rows.remove(name)
