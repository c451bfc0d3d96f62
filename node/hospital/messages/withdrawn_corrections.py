"""Finds the requests for a correction that were withdrawn. Only the custodian knows: on the ledger they stay open."""

import logging
from collections.abc import Iterable
from typing import Annotated

import msgspec
import trio

from caretrace.protocol.codec import Bytes32, Form, Value
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.messages.store import MessageStore
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import RECORDS, latest_successor_or_self
from node.ledger.contracts.record import CORRECTIONS

log = logging.getLogger("caretrace.custody")

WITHDRAWN_MAX = 1000


class _Request(Value, frozen=True):
    patient: Bytes32


_Records = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=WITHDRAWN_MAX)] | None
WITHDRAWN_SERVICE: PeerRpcMethod[_Request, _Records] = PeerRpcMethod(
    "custody.withdrawn-corrections", Form(_Request, 64), Form(_Records, WITHDRAWN_MAX * 40), 3.0, lambda _: None
)


class WithdrawnCorrectionLookup:
    """Asks the custodians of disputed records, and responds to such requests."""

    def __init__(self, context: MemberContext, store: MessageStore) -> None:
        """``store`` has the requests that this member got."""
        self._context = context
        self._store = store

    async def find(self, records: Iterable[bytes]) -> set[bytes]:
        """Return those of some records whose dispute is withdrawn. If a custodian does not respond, it stands."""
        context = self._context
        found = set[bytes]()
        disputed = dict[tuple[str, bytes], set[bytes]]()
        for record in records:
            if entry := RECORDS.get(context.state, record):
                custodian = latest_successor_or_self(entry.custodian, context.state)
                disputed.setdefault((custodian, entry.patient), set()).add(record)

        async def ask(member: str, patient: bytes) -> None:
            if member == context.member:
                told = await self._find_own(patient)
            else:
                told = await WITHDRAWN_SERVICE.try_request(context.peers, member, _Request(patient))
            found.update(disputed[member, patient].intersection(told or ()))

        async with trio.open_nursery() as nursery:
            for member, patient in disputed:
                nursery.start_soon(ask, member, patient)
        return found

    @WITHDRAWN_SERVICE.handler
    async def on_request(self, _peer: str, request: _Request) -> _Records:
        """Respond to any member, because all of them see these disputes on the ledger."""
        return await self._find_own(request.patient)

    async def _find_own(self, patient: bytes) -> _Records:
        try:
            messages = await self._store.of(patient)
        except VaultError as error:
            log.error("a patient's requests cannot be read: %s", error)
            return None
        withdrawn = set[bytes]()
        standing = set[bytes]()
        for each in (each for each in messages if each.kind == "correction" and each.record):
            entry = CORRECTIONS.get(self._context.state, each.record)
            # Only the requests of the present dispute count. It stands while one of them is not withdrawn.
            if entry and entry.refusal is None and (each.is_open or each.ended_ms >= entry.time_ms):
                (withdrawn if each.outcome == "withdrawn" else standing).add(each.record)
        return tuple(sorted(withdrawn - standing)[:WITHDRAWN_MAX])
