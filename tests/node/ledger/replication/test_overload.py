"""What goes first, what waits, and what is refused when more is pending than a block should take."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.transaction import Transaction, derived_id
from node.ledger.mempool import BACKLOG_MIN, REQUESTS_AHEAD_MAX
from node.ledger.replication.driver import BLOCK_TARGET_MS, BLOCK_TRANSACTIONS_MIN
from node.ledger.replication.transaction_relay import (
    BULK_WAIT_MS_MAX,
    CHANNEL,
    OVERDUE_CHANNEL,
    PENDING_ALWAYS_ALLOWED,
    TransactionRelay,
)
from node.ledger.replication.wire import BATCH
from node.metrics import Metrics
from storage.accepted_log import PendingTransactionLog
from tests.support.fixtures.proposer_fixtures import Primary
from tests.support.provisions import provision
from tests.support.small_ledger import service

GRANT = Grant(provision(members=("south",), actions=("read",), purposes=("TREAT",)), None)


class Node(Primary):
    """A node that takes calls, notes on which channel it passes each on, and drafts blocks."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.channels: dict[bytes, str] = {}
        accepted = PendingTransactionLog(folder / "accepted.log")
        self.intake = TransactionRelay(
            "north", self.chain, self.mempool, accepted, self, Metrics(), lambda: self.wall_ms, lambda: "west"
        )

    def send(self, _peer: str, channel: str, batch: bytes) -> bool:
        self.channels |= dict.fromkeys(BATCH.decode(batch), channel)
        return True

    def broadcast(self, *_: object, **_more: object) -> None:
        pass

    async def take(self, calls: list[Transaction]) -> list[Transaction]:
        assert await self.intake.submit([each.envelope for each in calls]) == [each.id for each in calls]
        return calls

    def grants(self, count: int, payer: str = "north") -> list[Transaction]:
        return [self.story.sign("consent.grant", GRANT, [service(payer)], payer) for _ in range(count)]

    def requests(self, count: int) -> list[Transaction]:
        request = RequestAccess(self.story.record, "TREAT")
        return [self.story.sign("access.request", request, [self.story.ben], "south") for _ in range(count)]

    def draft(self, took_ms: int = 0) -> tuple[Transaction, ...]:
        self.proposer.want(self.wanted)
        _, transactions = self.proposer.draft(1000)
        self.proposer.on_commit(1000 + took_ms)
        return transactions


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.ledger.close()


async def test_blocks_double_while_they_are_quick_and_shrink_at_once(node: Node) -> None:
    await node.take(node.grants(900))

    sizes = [len(node.draft(took_ms)) for took_ms in (10, 10, 2 * BLOCK_TARGET_MS, 60_000, 0)]

    assert sizes == [BLOCK_TRANSACTIONS_MIN, 400, 800, 400, BLOCK_TRANSACTIONS_MIN]


async def test_a_quick_block_with_few_calls_does_not_shrink_the_next(node: Node) -> None:
    await node.take(node.grants(BLOCK_TRANSACTIONS_MIN))
    node.mempool.remove([each.id for each in node.draft(10)])
    await node.take(node.grants(1))
    node.draft(100)

    await node.take(node.grants(500))

    assert len(node.draft()) == 2 * BLOCK_TRANSACTIONS_MIN


async def test_calls_that_cannot_be_included_yet_take_no_place_in_a_block(node: Node) -> None:
    far_s = node.story.time_s + 10 * 24 * 3600
    for _ in range(BLOCK_TRANSACTIONS_MIN):
        node.mempool.add(node.story.sign("consent.grant", GRANT, [service("north")], not_after_s=far_s))
    ready = await node.take(node.grants(BLOCK_TRANSACTIONS_MIN))

    assert list(node.draft()) == ready


async def test_urgent_calls_are_never_cut_and_leave_each_payer_a_turn(node: Node) -> None:
    ordinary = await node.take(node.grants(2) + node.grants(2, "south"))
    revocations = [node.story.sign("consent.revoke", Revoke(bytes(32)), [node.story.pia]) for _ in range(250)]
    await node.take(revocations)

    assert list(node.draft()) == [*revocations, ordinary[0], ordinary[2]]


async def test_a_revocation_waits_for_its_grant_that_was_cut_from_a_block(node: Node) -> None:
    grants = await node.take(node.grants(BLOCK_TRANSACTIONS_MIN + 100))
    (revocation,) = await node.take(
        [node.story.sign("consent.revoke", Revoke(derived_id(grants[-1].id)), [node.story.pia])]
    )

    assert revocation not in node.draft()
    assert revocation.id in node.mempool


async def test_a_few_permitted_requests_of_each_person_pass_a_backlog(node: Node) -> None:
    node.story.grant(GRANT.provision)
    await node.take(node.grants(BACKLOG_MIN, "south"))

    requests = await node.take(node.requests(10))

    first = requests[:REQUESTS_AHEAD_MAX]
    others = requests[REQUESTS_AHEAD_MAX:]
    assert [each for each in node.draft() if each in requests] == first
    assert {node.channels[each.envelope] for each in first} == {OVERDUE_CHANNEL}
    assert {node.channels[each.envelope] for each in others} == {CHANNEL}
    (too_many,) = await node.take(node.requests(1))
    node.mempool.remove([each.id for each in first])
    (later,) = await node.take(node.requests(1))
    assert (node.draft()[0], too_many in node.draft()[:100]) == (later, False)


async def test_a_serving_passes_a_backlog(node: Node) -> None:
    await node.take(node.grants(BACKLOG_MIN))

    (serving,) = await node.take([node.story.sign("access.served", ServeAccess(bytes(32)), [service("north")])])

    assert node.draft()[0] == serving


async def test_a_request_that_needs_a_pending_grant_does_not_overtake_it(node: Node) -> None:
    await node.take(node.grants(BACKLOG_MIN, "south"))

    calls = await node.take(node.grants(1, "south") + node.requests(1))

    assert node.mempool.in_fair_order(1_000)[-2:] == calls


async def test_bulk_work_is_refused_from_a_backlog_on_unless_it_has_an_urgent_call(node: Node) -> None:
    batch = [each.envelope for each in node.grants(20)]
    revocation = node.story.sign("consent.revoke", Revoke(bytes(32)), [node.story.pia])
    await node.take(node.grants(PENDING_ALWAYS_ALLOWED - 1))
    assert node.intake.refusal_of_bulk(batch) is None

    await node.take(node.grants(1))

    assert node.intake.refusal_of_bulk([*batch, b"malformed"]).code == "mempool.full"
    assert node.intake.refusal_of_bulk().code == "mempool.full"
    assert node.intake.refusal_of_bulk([*batch, revocation.envelope]) is None


async def test_a_node_takes_as_much_bulk_work_as_it_has_just_committed(node: Node) -> None:
    committed = await node.take(node.grants(700))
    await node.take(node.grants(600))

    node.intake._on_commit(SimpleNamespace(transactions=committed))

    assert node.intake.refusal_of_bulk() is None
    node.wall_ms += BULK_WAIT_MS_MAX
    assert node.intake.refusal_of_bulk() is not None
