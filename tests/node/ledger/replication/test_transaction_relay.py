"""The door of the mempool: who is let in, who is told why not, and how the others learn of it."""

from pathlib import Path
from typing import cast

import pytest
import trio

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import Genesis, Parameters
from caretrace.protocol.transaction import Transaction, decode_transaction, encode_envelope
from node.ledger.execution.includable import TransactionRejection
from node.ledger.mempool import Mempool
from node.ledger.network.peers import PeerFaultError, PeerMessaging
from node.ledger.replication import transaction_relay
from node.ledger.replication.chain import Blockchain
from node.ledger.replication.transaction_relay import OVERDUE_ENVELOPES_MAX, QUEUED_ENVELOPES_MAX, TransactionRelay
from node.ledger.replication.wire import BATCH_ENVELOPES_MAX
from node.metrics import Metrics
from storage.accepted_log import PendingTransactionLog
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.libp2p_members import until
from tests.support.persistent_ledger import KeptLedger
from tests.support.second_signature import twin_of
from tests.support.story import Story
from tests.support.wired_nodes import WiredNode, is_registered, registration, running

pytestmark = pytest.mark.network


def badly_signed(transaction: Transaction) -> Transaction:
    first, second = transaction.signatures
    return decode_transaction(encode_envelope(transaction.body_bytes, [first, second[:32] + bytes(32)]))


async def test_a_client_learns_of_each_envelope_what_became_of_it(genesis: Genesis, make: Make) -> None:
    east = make("east")
    good = registration(genesis, 1)
    async with east.run():
        answers = await east.intake.submit(
            [
                good.envelope,
                b"\xc1",
                badly_signed(registration(genesis, 2)).envelope,
                registration(genesis, 3, lifetime_s=-5).envelope,
                registration(genesis, 4, lifetime_s=25 * 3600).envelope,
            ]
        )

    assert answers[0] == good.id
    assert [answer.code for answer in answers[1:] if isinstance(answer, TransactionRejection)] == [
        "bytes.malformed",
        "signature.invalid",
        "tx.expired",
        "tx.too_far_future",
    ]
    assert [transaction.id for transaction in east.mempool.oldest(10)] == [good.id]
    assert east.counted("admissions_refused") == 4


async def test_a_second_envelope_of_what_waits_is_answered_with_its_id_and_changes_nothing(
    genesis: Genesis, make: Make
) -> None:
    east = make("east")
    first = registration(genesis, 1)
    twin = twin_of(first)
    async with east.run():
        answers = await east.intake.submit([first.envelope, twin.envelope, badly_signed(first).envelope])

    assert twin.leaf != first.leaf
    assert answers[:2] == [first.id, first.id]
    assert isinstance(answers[2], TransactionRejection)
    assert answers[2].code == "signature.invalid"
    assert east.mempool.by_leaf(first.leaf) is not None
    assert east.mempool.by_leaf(twin.leaf) is None


async def test_what_the_ledger_holds_is_not_taken_again(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES]
    transaction = registration(genesis, 1)
    async with running(*nodes):
        await nodes[0].submit(transaction)
        await until(lambda: all(is_registered(node, 1) for node in nodes))

        answers = [await node.submit(transaction, twin_of(transaction)) for node in nodes]

    assert answers == [["tx.replayed", "tx.replayed"]] * 4
    assert not any(node.mempool for node in nodes)


async def test_a_full_pool_refuses_and_the_payer_whose_share_is_full_too(genesis: Genesis, make: Make) -> None:
    east = make("east", mempool_max=4)
    async with east.run():
        flood = await east.submit(*(registration(genesis, number) for number in range(3)))
        of_others = await east.submit(*(registration(genesis, number, payer="south") for number in (7, 8, 9)))

    assert flood == ["", "", "mempool.full"]
    assert of_others == ["", "", "mempool.full"]


async def test_what_is_handed_in_elsewhere_is_given_to_the_primary(genesis: Genesis, make: Make) -> None:
    # Two of four: no block is committed, so that it waits.
    east = make("east")
    west = make("west")
    transaction = registration(genesis, 1)
    async with east.run(), west.run():
        await until(lambda: sees(west, "east"))
        await west.submit(transaction)

        await until(lambda: transaction.id in east.mempool)

    assert east.mempool.by_leaf(transaction.leaf) is not None
    assert east.counted("signatures_verified") == 2


async def test_the_others_learn_at_once_of_a_transaction_if_the_primary_cannot_be_reached(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_relay, "STANDSTILL_S", 3600.0)
    south = make("south")
    west = make("west")
    transaction = registration(genesis, 1)
    async with south.run(), west.run():
        await until(lambda: sees(west, "south") and sees(south, "west"))
        await west.submit(transaction)

        await until(lambda: transaction.id in south.mempool)

    assert west.engine.primary == "east"


async def test_gossip_brings_the_others_what_a_frozen_primary_does_not_propose(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    south = make("south")
    west = make("west")
    transaction = registration(genesis, 1)
    # The connection to a frozen primary still takes what is sent.
    monkeypatch.setattr(west.network, "send", lambda *_: True)
    async with south.run(), west.run():
        await until(lambda: sees(west, "south") and sees(south, "west"))
        await west.submit(transaction)

        await until(lambda: transaction.id in south.mempool)


def sees(node: WiredNode, peer: str) -> bool:
    return any(status.name == peer and status.connected for status in node.network.statuses())


async def test_whoever_is_connected_hears_of_what_came_in_while_nobody_was(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unheard(topic: str, message: bytes) -> None:
        """What is gossiped is kept for those who come a few seconds later, and for nobody after that."""

    alone = make("west")
    transaction = registration(genesis, 1)
    monkeypatch.setattr(alone.network, "publish", unheard)
    async with alone.run():
        # To whom it believes to propose, it sends at once.
        other = make(next(name for name in NAMES if name not in ("west", alone.engine.primary)))
        assert await alone.submit(transaction) == [""]

        async with other.run():
            await until(lambda: transaction.id in other.mempool)


async def test_a_node_passes_on_what_another_has_accepted_when_a_member_comes_back(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_relay, "REPEAT_EVERY_S", 3600)
    south = make("south")
    north = make("north")
    transaction = registration(genesis, 1)
    south.mempool.add(transaction)

    async with south.run(), north.run():
        await until(lambda: transaction.id in north.mempool)


@pytest.mark.slow
async def test_a_member_that_could_not_take_a_transaction_yet_is_told_again(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_relay, "REPEAT_EVERY_S", 0.2)
    south = make("south")
    north = make("north", clock_ms=3_600_000)
    transaction = registration(genesis, 1)
    south.mempool.add(transaction)
    async with south.run(), north.run():
        await until(lambda: north.counted("admissions_refused") > 0)

        north.clock_ms = 0

        await until(lambda: transaction.id in north.mempool and south.counted("transactions_repeated"))


@pytest.mark.parametrize("had_it_from_a_peer", [False, True])
async def test_an_accepted_call_is_pending_again_after_a_restart(
    genesis: Genesis, make: Make, had_it_from_a_peer: bool
) -> None:
    west = make("west")
    transaction = registration(genesis, 1)
    if had_it_from_a_peer:
        west.mempool.add(transaction)
    async with west.run():
        assert await west.submit(transaction) == [""]

    again = make("west")
    async with again.run():
        await until(lambda: transaction.id in again.mempool)


@pytest.mark.parametrize("off_hours", [-48, 48])
async def test_a_stored_call_outlasts_a_start_with_a_wrong_clock(genesis: Genesis, make: Make, off_hours: int) -> None:
    west = make("west")
    transaction = registration(genesis, 1)
    async with west.run():
        assert await west.submit(transaction) == [""]

    again = make("west", clock_ms=off_hours * 3_600_000)
    async with again.run():
        await until(lambda: again.counted("admissions_refused"))
        again.clock_ms = 0
        await until(lambda: transaction.id in again.mempool)


async def test_a_stored_call_is_forgotten_once_a_block_shows_that_it_has_expired(genesis: Genesis, make: Make) -> None:
    west = make("west")
    async with west.run():
        assert await west.submit(registration(genesis, 1)) == [""]

    nodes = [make(name, clock_ms=3_600_000) for name in NAMES]
    async with running(*nodes):
        await nodes[0].submit(registration(genesis, 2, lifetime_s=7200))
        await until(lambda: is_registered(nodes[-1], 2) and not nodes[-1].accepted.envelopes)

    assert not is_registered(nodes[-1], 1)


async def test_a_call_that_was_taken_while_the_clock_was_days_ahead_is_swept_out(genesis: Genesis, make: Make) -> None:
    east = make("east")
    two_days_s = 48 * 3600
    async with east.run():
        east.clock_ms = two_days_s * 1000
        assert await east.submit(registration(genesis, 1, lifetime_s=two_days_s + 600)) == [""]
        east.clock_ms = 1000
        usual = registration(genesis, 2, lifetime_s=23 * 3600)
        assert await east.submit(usual) == [""]

        await until(lambda: len(east.mempool) == 1)

    assert usual.id in east.mempool


@pytest.mark.parametrize("is_ledger_ahead", [True, False])
async def test_only_a_new_block_decides_about_a_call_that_was_taken_while_the_clock_was_days_ahead(
    genesis: Genesis, make: Make, is_ledger_ahead: bool
) -> None:
    two_days_s = 48 * 3600
    ahead_s = two_days_s if is_ledger_ahead else 0
    *others, west = [make(name, clock_ms=ahead_s * 1000) for name in NAMES]
    early = registration(genesis, 1, lifetime_s=two_days_s + 600)
    async with west.run():
        west.clock_ms = two_days_s * 1000
        assert await west.submit(early) == [""]
        west.clock_ms = 0
        await until(lambda: not west.mempool)
        assert not west.mempool.why_dropped(early.id)

        async with running(*others):
            await others[0].submit(registration(genesis, 2, lifetime_s=ahead_s + 600))
            await until(lambda: not west.accepted.envelopes)

    assert is_registered(west, 1) == is_ledger_ahead
    assert west.mempool.why_dropped(early.id) == ("" if is_ledger_ahead else "tx.too_far_future")


async def test_what_can_no_longer_be_included_is_swept_out(genesis: Genesis, make: Make) -> None:
    east = make("east")
    lasting = registration(genesis, 2, lifetime_s=20 * 3600)
    async with east.run():
        assert await east.submit(registration(genesis, 1), lasting) == ["", ""]

        east.clock_ms = 3600 * 1000
        await until(lambda: len(east.mempool) == 1)
        await trio.sleep(transaction_relay.SWEEP_EVERY_S)  # The sweep writes after it has emptied the pool.

    assert lasting.id in east.mempool
    assert list(make("east").accepted.envelopes) == [lasting.id]


@pytest.mark.parametrize("is_client", [True, False])
async def test_what_no_block_may_hold_never_waits_whoever_brings_it(tmp_path: Path, is_client: bool) -> None:
    """Else a peer that brings it again and again has an idle network change its primary in vain."""
    parameters = Parameters(denials_per_pair_max=1)
    story = Story(parameters, path=tmp_path / "ledger", version=0)
    assert isinstance(story.ledger, KeptLedger)
    chain = Blockchain(story.ledger.ledger, story.genesis, Metrics())
    mempool = Mempool()
    unused = cast(PeerMessaging, None)
    accepted = PendingTransactionLog(tmp_path / "accepted.log")
    intake = TransactionRelay(
        "east", chain, mempool, accepted, unused, Metrics(), lambda: story.time_ms, lambda: "east"
    )
    asking = RequestAccess(story.record, "TREAT")
    assert story.do("access.request", asking, [story.ben], "south").code == "consent.denied"
    again = story.sign("access.request", asking, [story.ben], "south")

    if is_client:
        (refused,) = await intake.submit([again.envelope])
        assert isinstance(refused, TransactionRejection)
        assert refused.code == "access.denied_too_often"
    else:
        intake._on_batch("west", encode([again.envelope]))
        intake._verify_some(("west", False))

    assert len(mempool) == 0
    story.ledger.ledger.close()


async def test_a_malformed_batch_is_the_fault_of_who_sent_it(genesis: Genesis, make: Make) -> None:
    east = make("east")

    for data in (b"", b"\xc1", encode("no batch"), encode([b"x"] * (BATCH_ENVELOPES_MAX + 1))):
        with pytest.raises(PeerFaultError):
            east.intake._on_batch("west", data)


async def test_who_passes_on_what_nobody_signed_is_dropped_and_the_rest_of_it_not_looked_at(
    genesis: Genesis, make: Make
) -> None:
    east = make("east")
    west = make("west")
    good = registration(genesis, 1)
    forged = [badly_signed(registration(genesis, number)).envelope for number in range(2, 100)]
    async with east.run(), west.run():
        await until(lambda: sees(east, "west"))

        east.intake._on_batch("west", encode([good.envelope, *forged]))
        await until(lambda: not sees(east, "west"))

    assert good.id in east.mempool
    assert east.counted("admissions_refused") == 1
    assert east.counted("envelopes_shed") == len(forged) - 1


async def test_more_than_can_be_verified_is_shed_and_counted(genesis: Genesis, make: Make) -> None:
    east = make("east")
    batch = encode([b"x"] * BATCH_ENVELOPES_MAX)

    # Nothing takes from the queue: the node does not run. One peer may take up half of it.
    for _ in range(QUEUED_ENVELOPES_MAX // BATCH_ENVELOPES_MAX // 2):
        east.intake._on_batch("west", batch)
    assert east.counted("envelopes_shed") == 0
    east.intake._on_batch("west", batch)

    assert east.counted("envelopes_shed") == BATCH_ENVELOPES_MAX


async def is_let_in_before_the_flood(node: WiredNode, transaction: Transaction) -> bool:
    """Let a node look at what is queued, until it lets this in or has refused a quarter of what may be queued."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.intake.run)
        while transaction.id not in node.mempool and node.counted("admissions_refused") < QUEUED_ENVELOPES_MAX // 4:
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    return transaction.id in node.mempool


async def test_a_peer_that_floods_a_node_does_not_keep_out_what_others_send(genesis: Genesis, make: Make) -> None:
    east = make("east")
    transaction = registration(genesis, 1)
    for _ in range(QUEUED_ENVELOPES_MAX // BATCH_ENVELOPES_MAX):
        east.intake._on_batch("west", encode([b"x"] * BATCH_ENVELOPES_MAX))
    shed = east.counted("envelopes_shed")

    east.intake._on_batch("south", encode([transaction.envelope]))

    assert east.counted("envelopes_shed") == shed
    assert await is_let_in_before_the_flood(east, transaction)


async def test_what_a_flooding_peer_says_to_be_overdue_does_not_wait_behind_its_flood(
    genesis: Genesis, make: Make
) -> None:
    east = make("east")
    transaction = registration(genesis, 1)
    for _ in range(QUEUED_ENVELOPES_MAX // BATCH_ENVELOPES_MAX):
        east.intake._on_batch("west", encode([b"x"] * BATCH_ENVELOPES_MAX))

    east.intake._on_overdue("west", encode([transaction.envelope]))

    assert await is_let_in_before_the_flood(east, transaction)


async def test_a_peer_that_says_too_much_to_be_overdue_is_not_heard_to_the_end(genesis: Genesis, make: Make) -> None:
    east = make("east")

    east.intake._on_overdue("west", encode([b"x"] * BATCH_ENVELOPES_MAX))
    east.intake._on_overdue("west", encode([b"x"] * BATCH_ENVELOPES_MAX))

    assert east.counted("envelopes_shed") == 2 * BATCH_ENVELOPES_MAX - OVERDUE_ENVELOPES_MAX
    with pytest.raises(PeerFaultError):
        east.intake._on_overdue("west", b"\xc1")
