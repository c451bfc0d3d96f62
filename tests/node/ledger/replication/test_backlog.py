"""What a node does with transactions that stay pending: whom it sends them to, and when it drops them. Virtual time."""

from collections.abc import AsyncIterator, Container, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.transaction import Transaction
from node.ledger.mempool import Mempool
from node.ledger.network.peers import PeerStatus
from node.ledger.replication.chain import Blockchain
from node.ledger.replication.transaction_relay import (
    CHANNEL,
    GOSSIP_EVERY_S,
    STANDSTILL_S,
    SWEEP_EVERY_S,
    TransactionRelay,
)
from node.ledger.replication.wire import BATCH
from node.metrics import Metrics
from storage.accepted_log import PendingTransactionLog
from storage.database import TooManyFilesError
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

pytestmark = pytest.mark.slow

BLOCK_EVERY_S = 0.4


class East:
    """The intake of one validator. It is also its carrier, and records how each envelope goes to all validators."""

    def __init__(self, folder: Path) -> None:
        self.story = Story(path=folder / "ledger")
        self.mempool = Mempool()
        self.primary = "east"
        self.unreachable = ""
        self.ahead_ms = 0
        self.spread: list[tuple[str, bytes]] = []
        chain = Blockchain(self.story.ledger.ledger, self.story.genesis, Metrics())
        self.accepted = PendingTransactionLog(folder / "accepted.log")
        clock = self._wall_ms
        self.intake = TransactionRelay(
            "east", chain, self.mempool, self.accepted, self, Metrics(), clock, lambda: self.primary
        )
        self._number = 0

    def _wall_ms(self) -> int:
        return self.story.time_ms + self.ahead_ms

    def statuses(self) -> list[PeerStatus]:
        return [PeerStatus(name=name, connected=name != self.unreachable) for name in ("north", "south", "west")]

    def send(self, *_: object) -> bool:
        return True

    def broadcast(self, channel: str, message: bytes, but: Container[str] = ()) -> None:
        if channel == CHANNEL and not but:
            self.spread += [("directly", envelope) for envelope in BATCH.decode(message)]

    async def publish(self, _topic: str, data: bytes) -> None:
        self.spread += [("by gossip", envelope) for envelope in BATCH.decode(data)]

    def newcomer(self) -> Transaction:
        self._number += 1
        patient = Actor(f"newcomer {self._number}")
        call = RegisterPatient(patient.sealing_key)
        return self.story.sign("identity.register_patient", call, [patient, service("north")])

    async def accept(self) -> Transaction:
        transaction = self.newcomer()
        assert await self.intake.submit([transaction.envelope]) == [transaction.id]
        return transaction

    async def make_progress(self, seconds: float) -> None:
        for _ in range(round(seconds / BLOCK_EVERY_S)):
            await trio.sleep(BLOCK_EVERY_S)
            self.story.order(self.newcomer())

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.intake.run)
            await trio.sleep(0.01)
            yield
            nursery.cancel_scope.cancel()


@pytest.fixture
def east(tmp_path: Path) -> Iterator[East]:
    east = East(tmp_path)
    yield east
    east.story.ledger.ledger.close()


async def test_a_primary_keeps_its_backlog_to_itself_until_blocks_stop(east: East, autojump_clock: MockClock) -> None:
    async with east.running():
        waiting = await east.accept()

        await east.make_progress(3 * GOSSIP_EVERY_S)
        during = list(east.spread)
        await trio.sleep(4 * STANDSTILL_S)

    assert (during, east.spread) == ([], [("directly", waiting.envelope)])


async def test_a_primary_that_is_replaced_sends_the_backlog_that_it_has_kept(
    east: East, autojump_clock: MockClock
) -> None:
    async with east.running():
        waiting = await east.accept()
        await east.make_progress(2 * GOSSIP_EVERY_S + 1)

        east.primary = "north"
        await east.make_progress(2 * GOSSIP_EVERY_S)

    assert east.spread == [("directly", waiting.envelope)]


@pytest.mark.parametrize(("unreachable", "how"), [("", "directly"), ("west", "by gossip"), ("north", "by gossip")])
async def test_a_backlog_is_sent_once_and_gossiped_only_if_a_link_is_missing(
    east: East, unreachable: str, how: str, autojump_clock: MockClock
) -> None:
    east.primary = "north"
    east.unreachable = unreachable
    async with east.running():
        waiting = await east.accept()
        committed = await east.accept()
        east.mempool.remove([committed.id])

        await trio.sleep(10 * STANDSTILL_S)

    assert east.spread == [(how, waiting.envelope)]


async def test_the_sweep_waits_while_the_oldest_transactions_leave_and_then_drops_the_expired(
    east: East, autojump_clock: MockClock
) -> None:
    async with east.running():
        first, second, stuck = [await east.accept() for _ in range(3)]
        await trio.sleep(SWEEP_EVERY_S)
        east.ahead_ms = 2 * DAY_S * 1000

        for committed in (first, second):
            east.mempool.remove([committed.id])
            await trio.sleep(SWEEP_EVERY_S)
        while_moving = east.mempool.oldest(3)
        await trio.sleep(SWEEP_EVERY_S)

    assert [each.id for each in while_moving] == [stuck.id]
    assert (east.mempool.why_dropped(stuck.id), stuck.id in east.accepted.envelopes) == ("tx.expired", False)


async def test_the_sweep_goes_on_while_the_process_has_no_free_descriptor(
    east: East, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    tidy = Mock(side_effect=TooManyFilesError("Too many open files"))
    monkeypatch.setattr(east.accepted, "tidy", tidy)

    async with east.running():
        await trio.sleep(2.5 * SWEEP_EVERY_S)

    assert tidy.call_count == 2
