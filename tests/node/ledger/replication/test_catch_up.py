"""Blocks are taken over from whoever has them, and believed only under their certificates."""

import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import pytest
import trio

from caretrace.protocol.block import CertifiedBlock, decode_certified_block, transactions_root
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.transaction import decode_transaction, envelope_leaf
from node.ledger.contracts.members import genesis_state
from node.ledger.network.host import PeerNetwork
from node.ledger.network.peers import PeerFaultError, PeerRequestRefusedError
from node.ledger.replication import catch_up
from node.ledger.replication.catch_up import BlockSync
from node.ledger.replication.chain import DivergedError
from node.ledger.replication.driver import BLOCK_CHANNEL, VOTE_CHANNEL
from node.ledger.replication.transaction_relay import CHANNEL, OVERDUE_CHANNEL
from node.ledger.replication.wire import (
    BLOCKS_REQUEST,
    BLOCKS_RESPONSE,
    BLOCKS_SERVICE,
    HEADS_TOPIC,
    TRANSACTIONS_TOPIC,
    BlocksRequest,
    BlocksResponse,
    NewHead,
)
from node.runtime.replica import other_members
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import certify
from tests.support.libp2p_members import until
from tests.support.persistent_ledger import KeptLedger
from tests.support.small_ledger import of_member
from tests.support.wired_nodes import WiredNode, registration

pytestmark = pytest.mark.network

Tamper = Callable[[Genesis, CertifiedBlock], CertifiedBlock]


def history(folder: Path, genesis: Genesis, heights: int = 3) -> list[CertifiedBlock]:
    """Blocks that all four members certified, two registrations in each."""
    kept = KeptLedger(folder / "history", genesis)
    for height in range(1, heights + 1):
        transactions = [registration(genesis, 2 * height + number) for number in range(2)]
        kept.append(transactions, time.time_ns() // 1_000_000 + height)
    blocks = [decode_certified_block(kept.encoded_block(height)) for height in range(1, heights + 1)]
    kept.close()
    return blocks


class Holder:
    """A member's bare network that answers requests for blocks from a list, and nothing else."""

    def __init__(self, name: str, genesis: Genesis, blocks: list[CertifiedBlock]) -> None:
        member = genesis.member(name)
        assert member is not None
        self.blocks = [encode(block) for block in blocks]
        self.requests = 0
        self.refuses = 0
        seed = of_member(name, "node").seed
        self.network = PeerNetwork(name, seed, member.addresses, other_members(genesis_state(genesis), name))
        for channel in (VOTE_CHANNEL, BLOCK_CHANNEL, CHANNEL, OVERDUE_CHANNEL):
            is_bulk = channel in (CHANNEL, OVERDUE_CHANNEL)
            self.network.on_message(channel, lambda _peer, _data: None, drop_oldest=not is_bulk)
        for topic in (HEADS_TOPIC, TRANSACTIONS_TOPIC):
            self.network.on_gossip(topic, lambda _publisher, _data: None)
        self.network.on_request(BLOCKS_SERVICE, self._answer)

    async def _answer(self, _peer: str, payload: bytes) -> bytes:
        self.requests += 1
        if self.requests <= self.refuses:
            raise PeerRequestRefusedError("not now")
        first = BLOCKS_REQUEST.decode(payload).from_height
        return encode(BlocksResponse(len(self.blocks), (), tuple(self.blocks[first - 1 :])))


def another_certificate(_: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    header = msgspec.structs.replace(block.header, time_ms=block.header.time_ms + 1)
    return msgspec.structs.replace(block, header=header)


def too_few_signers(genesis: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    certificate = certify(genesis, block.header, block.result, signers=(0, 1))
    return msgspec.structs.replace(block, certificate=certificate)


def one_signer_counted_twice(genesis: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    certificate = certify(genesis, block.header, block.result, signers=(0, 1, 1))
    return msgspec.structs.replace(block, certificate=certificate)


def other_transactions(genesis: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    return msgspec.structs.replace(block, envelopes=(block.envelopes[0], registration(genesis, 99).envelope))


def a_forged_transaction(genesis: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    """A quorum's certificate over a block with a signature that does not verify: even then it is not taken."""
    envelope = bytearray(block.envelopes[0])
    envelope[-1] ^= 1
    envelopes = (bytes(envelope), *block.envelopes[1:])
    return recertified(genesis, block, envelopes)


def recertified(genesis: Genesis, block: CertifiedBlock, envelopes: tuple[bytes, ...]) -> CertifiedBlock:
    header = msgspec.structs.replace(
        block.header,
        tx_root=transactions_root([envelope_leaf(envelope) for envelope in envelopes]),
        tx_bytes=sum(map(len, envelopes)),
    )
    return CertifiedBlock(header, certify(genesis, header, block.result), block.result, envelopes)


def another_parent(genesis: Genesis, block: CertifiedBlock) -> CertifiedBlock:
    header = msgspec.structs.replace(block.header, parent=bytes(32))
    return CertifiedBlock(header, certify(genesis, header, block.result), block.result, block.envelopes)


@pytest.mark.parametrize(
    "tampers",
    [
        (another_certificate, too_few_signers, one_signer_counted_twice),
        (other_transactions, a_forged_transaction, another_parent),
    ],
    ids=lambda tampers: ", ".join(tamper.__name__.replace("_", " ") for tamper in tampers),
)
async def test_no_block_is_taken_from_who_lies_and_all_from_who_does_not(
    genesis: Genesis, make: Make, tmp_path: Path, tampers: tuple[Tamper, ...]
) -> None:
    blocks = history(tmp_path, genesis)
    names = ("east", "north", "south")
    liars = [
        Holder(name, genesis, [tamper(genesis, blocks[0]), *blocks[1:]])
        for name, tamper in zip(names, tampers, strict=True)
    ]
    west = make("west")
    async with AsyncExitStack() as stack:
        for liar in liars:
            await stack.enter_async_context(liar.network.run())
        await stack.enter_async_context(west.run())
        await until(lambda: all(peer.connected for peer in west.network.statuses()))

        west.catch_up.want(3, names)
        await until(lambda: not any(peer.connected for peer in west.network.statuses()))

    assert [liar.requests for liar in liars] == [1, 1, 1]
    assert west.height == 0
    assert west.catch_up.blocks_behind == 3
    reasons = [peer.why for peer in west.network.statuses()]
    assert all("invalid block" in reason for reason in reasons), reasons


async def test_blocks_are_taken_from_the_next_who_has_them_in_as_many_answers_as_it_takes(
    genesis: Genesis, make: Make, tmp_path: Path
) -> None:
    blocks = history(tmp_path, genesis, heights=5)
    # One has nothing, one only the first two.
    holders = [Holder("east", genesis, []), Holder("north", genesis, blocks[:2]), Holder("south", genesis, blocks)]
    west = make("west")
    async with AsyncExitStack() as stack:
        for holder in holders:
            await stack.enter_async_context(holder.network.run())
        await stack.enter_async_context(west.run())
        await until(lambda: all(peer.connected for peer in west.network.statuses()))

        west.catch_up.want(5, ("east", "north", "south"))
        await until(lambda: west.height == 5)
        still_trusted = [peer.connected for peer in west.network.statuses()]

    assert still_trusted == [True, True, True]
    assert west.counted("blocks_caught_up") == 5
    assert west.counted("signatures_verified") == 5 * 2 * 2
    assert west.chain.head.digest == blocks[-1].header.digest()


async def test_who_was_given_nothing_asks_again_though_nobody_announces_anything_any_more(
    genesis: Genesis, make: Make, tmp_path: Path
) -> None:
    holder = Holder("east", genesis, history(tmp_path, genesis))
    holder.refuses = 2
    west = make("west")
    async with holder.network.run(), west.run():
        await until(lambda: any(peer.connected for peer in west.network.statuses()))

        west.catch_up.want(3, ("east",))
        await until(lambda: west.height == 3)

    assert holder.requests == 3


async def test_a_node_gives_its_blocks_from_a_height_on_and_none_that_it_has_not(
    genesis: Genesis, make: Make, tmp_path: Path
) -> None:
    blocks = history(tmp_path, genesis)
    west = holding(make("west"), blocks)

    answers = [await asked(west.catch_up, height) for height in (0, 2, 4, 1 << 62)]

    assert [answer.head_height for answer in answers] == [3, 3, 3, 3]
    given = [[decode_certified_block(encoded) for encoded in answer.blocks] for answer in answers]
    assert given == [blocks, blocks[1:], [], []]


async def test_answers_grow_for_a_peer_that_takes_them_quickly_and_shrink_for_a_slow_one(
    genesis: Genesis, make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    blocks = history(tmp_path, genesis, heights=16)
    monkeypatch.setattr(catch_up, "ANSWER_BYTES_MIN", len(encode(blocks[0])) * 5 // 4)
    west = holding(make("west"), blocks)

    counts = []
    for pause_s in (0, 0.1, 0.1, 0.1, 4, 60):
        await trio.sleep(pause_s)
        counts.append(len((await asked(west.catch_up, 1)).blocks))

    assert counts[0] < counts[1] < counts[2] < counts[3]
    assert counts[3] > counts[4] > counts[5] == 1


async def test_a_peer_that_sends_blocks_slowly_is_left_for_the_next(
    genesis: Genesis, make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    blocks = [encode(block) for block in history(tmp_path, genesis)]
    west = make("west")

    async def request(peer: str, _service: str, payload: bytes, _timeout_s: float) -> bytes:
        await trio.sleep(100 if peer == "east" else 1)
        return encode(BlocksResponse(3, (), (blocks[BLOCKS_REQUEST.decode(payload).from_height - 1],)))

    monkeypatch.setattr(west.network, "request", request)
    monkeypatch.setattr(west.driver, "apply_certified", lambda *block: commit(west, *block))
    west.catch_up.want(3, ("east", "north"))
    with trio.move_on_after(110):
        await west.catch_up._fetch_wanted()

    assert west.catch_up.blocks_from == {"east": 1, "north": 2}


def commit(node: WiredNode, header, transactions, certificate) -> bool:
    node.chain.commit(header, transactions, node.chain.execute(header, transactions), certificate)
    return True


def holding(node: WiredNode, blocks: list[CertifiedBlock]) -> WiredNode:
    """Let a node that does not run commit these blocks."""
    for block in blocks:
        transactions = [decode_transaction(envelope) for envelope in block.envelopes]
        commit(node, block.header, transactions, block.certificate)
    return node


async def asked(catch_up: BlockSync, from_height: int) -> BlocksResponse:
    return BLOCKS_RESPONSE.decode(await catch_up.answer("east", encode(BlocksRequest(from_height, 0))))


async def test_a_malformed_request_is_the_fault_of_who_sent_it(make: Make) -> None:
    west = make("west")

    with pytest.raises(PeerFaultError):
        await west.catch_up.answer("east", b"\xc1")


def test_an_announced_head_is_believed_under_its_certificate_only(genesis: Genesis, make: Make, tmp_path: Path) -> None:
    west = make("west")
    *_, block = history(tmp_path, genesis)
    forged = too_few_signers(genesis, block)

    with pytest.raises(PeerFaultError):
        west.catch_up._on_head("east", b"\xc1")
    with pytest.raises(PeerFaultError):
        west.catch_up._on_head("east", encode(NewHead(forged.header, forged.certificate, ())))
    other = msgspec.structs.replace(block.header, time_ms=1)
    west.catch_up._on_head("east", encode(NewHead(other, block.certificate, ())))
    assert west.catch_up.blocks_behind == 0
    west.catch_up._on_head("east", encode(NewHead(block.header, block.certificate, ())))

    assert west.catch_up.blocks_behind == 3


def test_a_node_that_computes_something_else_than_the_quorum_stops(
    genesis: Genesis, make: Make, tmp_path: Path
) -> None:
    west = make("west")
    block, *_ = history(tmp_path, genesis)
    transactions = [decode_transaction(envelope) for envelope in block.envelopes]
    other = msgspec.structs.replace(block.result, state_root=bytes(32))

    with pytest.raises(DivergedError):
        west.driver.apply_certified(block.header, transactions, certify(genesis, block.header, other))

    assert west.height == 0


async def test_while_work_waits_in_vain_everybody_is_asked_what_follows(
    genesis: Genesis, make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who alone committed the block that ended its part in the ordering has it, and says nothing of it."""
    monkeypatch.setattr(catch_up, "STUCK_S", 0.3)
    silent = Holder("south", genesis, history(tmp_path, genesis))
    west = make("west")
    async with silent.network.run(), west.run():
        await until(lambda: any(peer.connected for peer in west.network.statuses()))
        await trio.sleep(1)
        asked_at_rest = silent.requests

        assert await west.submit(registration(genesis, 99)) == [""]
        await until(lambda: west.height == 3)

    assert asked_at_rest == 0
