"""Clients that hand calls in at any node, again and again, until their node has committed them."""

from collections.abc import Sequence

import trio

from caretrace.protocol.transaction import Transaction
from node.ledger.execution.includable import TransactionRejection
from node.runtime.replica import ReplicaComponents
from tests.simulation.whole.chain_checks import Checks
from tests.simulation.whole.fault_plan import WRONG_MS
from tests.simulation.whole.member import Member, NodeGoneError
from tests.simulation.whole.world import World
from tests.support.chain import START_MS

PATIENCE_S = 3.0
LOOK_EVERY_S = 0.2
PAUSE_S = 0.3


class Client:
    """One client; it goes on to its next calls when it has been told that the last ones are committed."""

    def __init__(self, world: World, members: Sequence[Member], checks: Checks, pause_s_max: float) -> None:
        self._world = world
        self._members = members
        self._checks = checks
        self.pause_s_max = pause_s_max
        self.acknowledged: list[bytes] = []

    async def run(self, batches: Sequence[Sequence[Transaction]]) -> None:
        """See all batches through."""
        for batch in batches:
            await trio.sleep(self._world.random.uniform(0, self.pause_s_max))
            await self._see_through(batch)

    async def _see_through(self, batch: Sequence[Transaction]) -> None:
        open_calls = {transaction.id: transaction for transaction in batch}
        while open_calls:
            member = self._world.random.choice(self._members)
            try:
                await self._hand_in(member, list(open_calls.values()))
                until_s = trio.current_time() + PATIENCE_S
                while open_calls and trio.current_time() < until_s:
                    await trio.sleep(LOOK_EVERY_S)
                    for tx_id in await member.ask(lambda replica: _committed(replica, list(open_calls))):
                        del open_calls[tx_id]
                        self.acknowledged.append(tx_id)
                        told = tx_id in self._checks.places
                        self._checks.demand(told, f"{member.name} holds a transaction that was in no block")
            except NodeGoneError:
                await trio.sleep(PAUSE_S)

    async def _hand_in(self, member: Member, batch: list[Transaction]) -> None:
        envelopes = [transaction.envelope for transaction in batch]
        allowed = {"mempool.full", "tx.replayed"}

        async def submit(replica: ReplicaComponents) -> Sequence[bytes | TransactionRejection]:
            before_ms = replica.clock.now_ms()
            answers = await replica.intake.submit(envelopes)
            # Its clock is right again, and it has no block yet from the clocks that were ahead.
            if min(before_ms, replica.clock.now_ms()) < START_MS - WRONG_MS // 2:
                allowed.add("tx.too_far_future")
            return answers

        answers = await member.ask(submit)
        codes = sorted(answer.code for answer in answers if isinstance(answer, TransactionRejection))
        self._world.note(member.name, f"is handed {len(batch)}{' and refuses ' if codes else ''}{' '.join(codes)}")
        # Full is a pool for now only; and what is committed already is found by looking.
        self._checks.demand({*codes} <= allowed, f"{member.name} refuses good calls: {codes}")
        self._world.seen["pools full"] += "mempool.full" in codes


async def _committed(replica: ReplicaComponents, ids: Sequence[bytes]) -> list[bytes]:
    await trio.lowlevel.checkpoint()
    return [tx_id for tx_id in ids if replica.chain.ledger.contains(tx_id)]
