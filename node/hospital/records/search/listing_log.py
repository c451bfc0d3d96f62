"""Logs on the ledger who has listed a chart. It has these entries since protocol version 1."""

import logging
from collections.abc import Awaitable, Callable

import trio

from caretrace.protocol.access import NoteListing
from node.hospital.member.context import MemberContext
from node.ledger.contracts.access import is_listing_logged
from node.ledger.contracts.entries import (
    MEMBERS,
    PEOPLE,
    Patient,
)
from node.ledger.contracts.protocol import version_in_force
from storage.ledger import Ledger

log = logging.getLogger("caretrace.custody")

NOTE_LIFETIME_S = 600
NOTED_WITHIN_MS = 600_000
"""A listing of the previous day still counts for this long, because members' clocks differ."""


async def wait_until_listing_logged(
    ledger: Ledger,
    patient: bytes,
    reader: bytes,
    wall_ms: Callable[[], int],
    wait_for_height: Callable[[int], Awaitable[bool]],
    timeout_s: float,
) -> bool:
    """Wait until the ledger says that a reader has listed a patient's records today. Return whether it does.

    ``wait_for_height`` waits for a height. If it returns False, the waiting ends early.
    """
    with trio.move_on_after(timeout_s):
        while True:
            height = ledger.head.header.height
            now_ms = wall_ms()
            times = (now_ms, now_ms - NOTED_WITHIN_MS, now_ms + NOTED_WITHIN_MS)
            if any(is_listing_logged(ledger.state, patient, reader, each) for each in times):
                return True
            if not await wait_for_height(height + 1):
                break
    return False


class ChartListingLogger:
    """Logs on the ledger who has listed a patient's records, at most once a day per reader and patient."""

    def __init__(self, context: MemberContext) -> None:
        self._context = context
        self._pending_until_ms: dict[tuple[bytes, bytes], int] = {}

    async def log_listing(self, patient: bytes, practitioner: bytes | None) -> None:
        """Log that a practitioner, or the operator of this node, was shown the list of a patient's records."""
        state = self._context.state
        now_ms = self._context.wall_ms()
        if version_in_force(state) < 1 or not isinstance(PEOPLE.get(state, patient), Patient):
            return
        member = MEMBERS.get(state, self._context.member)
        if member is None or not member.roles:
            return
        reader = practitioner or member.organisation_key
        pending = {key: until_ms for key, until_ms in self._pending_until_ms.items() if until_ms > now_ms}
        if is_listing_logged(state, patient, reader, now_ms) or (patient, reader) in pending:
            return
        self._pending_until_ms = pending | {(patient, reader): now_ms + NOTE_LIFETIME_S * 1000}
        response = await self._context.send(NoteListing(patient, practitioner), now_ms // 1000 + NOTE_LIFETIME_S)
        if not isinstance(response, bytes):
            del self._pending_until_ms[patient, reader]
            log.warning("a listing of a patient's records was not logged on the ledger: %s", response.code)
