"""Confirms on the ledger what people with a login have received. Nobody waits for that, so they share blocks.

A read has three steps on the ledger: its permit, the custodian's serving, and this confirmation by the reader.
``TransactionOutbox`` stores each signed confirmation in a file, whose path is its job, and signs it again until it is
committed. A *seed* is the reader's secret signing key.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import trio
from typing import override

from caretrace.protocol.access import READS_MAX, ReceiveReads
from caretrace.protocol.transaction import Transaction
from node.hospital.member.context import MemberContext
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.ledger.contracts.entries import ACCESSES, RECORDS


class ReadConfirmationBatcher(TransactionOutbox):
    """Batches received permits for a second, then signs one transaction for each reader and patient.

    The folder's path is the job for the permits that are not signed yet. Only a crash of the node loses these.
    """

    name = "owed_confirmations"
    gather_s = 1.0

    def __init__(self, context: MemberContext, folder: Path, seed_for: Callable[[bytes], bytes | None]) -> None:
        super().__init__(context, folder, seed_for)
        self._received: dict[bytes, bytes] = {}
        self._sent: list[Transaction] = []

    def add(self, access: bytes, seed: bytes) -> None:
        """Confirm a served permit soon, with the seed that signs for its reader."""
        self._received[access] = seed
        self.enqueue(self._folder)

    @override
    async def run(self) -> None:
        """Work until cancelled, and then store what was gathered."""
        try:
            await super().run()
        finally:
            await self._store_gathered()

    @override
    async def work(self, keys: Sequence[Path]) -> list[Path]:
        """Submit the gathered confirmations, and retry the stored ones."""
        if self._received:
            await self._context.submit([signed.envelope for signed in await self._store_gathered()])
        return await super().work([key for key in keys if key != self._folder])

    async def _store_gathered(self) -> list[Transaction]:
        with trio.CancelScope(shield=True):
            signed = await self.store(list(self._calls()))
        self._sent += signed
        return signed

    def _under_way(self) -> set[bytes]:
        """Return the permits in transactions that are still pending."""
        ledger = self._context.ledger
        self._sent = [each for each in self._sent if not ledger.contains(each.id) and not self._has_expired(each)]
        calls = (each.arguments for each in self._sent)
        return {access for call in calls if isinstance(call, ReceiveReads) for access in call.accesses}

    def _calls(self) -> Iterator[tuple[ReceiveReads, bytes]]:
        """Drain the batched permits, and yield their payloads with the signing seeds."""
        # The ledger refuses a whole transaction if one of its permits is confirmed already.
        under_way = self._under_way()
        state = self._context.state
        # One transaction has one reader, patient, purpose and emergency.
        groups = dict[tuple[bytes, bytes, str, bytes | None], list[bytes]]()
        received = self._received
        self._received = {}
        for access, seed in received.items():
            permit = ACCESSES.get(state, access)
            assert permit is not None, "a received record has a permit"
            record = RECORDS.get(state, permit.record)
            assert record is not None, "a permit is for a registered record"
            if permit.received_height is None and access not in under_way:
                groups.setdefault((seed, record.patient, permit.purpose, permit.case), []).append(access)
        for (seed, *_), accesses in groups.items():
            for first in range(0, len(accesses), READS_MAX):
                yield ReceiveReads(tuple(accesses[first : first + READS_MAX])), seed
