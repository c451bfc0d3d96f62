"""What a node asks for, and is lied to: it drops who lies, takes the truth from another, and the others go on."""

import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import msgspec
import pytest

from caretrace.protocol.block import CertifiedBlock, decode_certified_block
from caretrace.protocol.codec import encode
from consensus.votes import Hello
from node.ledger.replication.wire import BLOCKS_REQUEST, BLOCKS_SERVICE, BlocksResponse
from testnet.cluster import start_node
from tests.support.hostile_member import HostileMember
from tests.support.hostile_network import BLOCKS_MISSED, GUESTS, HONEST, dropped, frozen, guest
from tests.support.hostile_validator import HostileValidator
from tests.support.raw_transactions import counted
from tests.support.running_network import until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

Blocks = list[CertifiedBlock]
Lie = Callable[[Blocks], bytes]


def changed(block: CertifiedBlock, **fields: object) -> CertifiedBlock:
    return msgspec.structs.replace(block, **fields)


def under(block: CertifiedBlock, **lies: object) -> CertifiedBlock:
    """A block under a certificate that says something else."""
    return changed(block, certificate=msgspec.structs.replace(block.certificate, **lies))


def encoded(*blocks: CertifiedBlock) -> bytes:
    return encode(BlocksResponse(99, (), tuple(map(encode, blocks))))


LIES: dict[str, tuple[Lie, str]] = {
    "garbage": (lambda _: b"\xc1" * 100, "MessagePack data is malformed"),
    "no block": (lambda _: encode(BlocksResponse(99, (), (b"\xc1",))), "MessagePack data is malformed"),
    "an endless answer": (lambda _: encode(BlocksResponse(99, (), (bytes(5 << 20),))), "bytes, at most 4194304"),
    "signatures of nobody": (
        lambda blocks: encoded(under(blocks[0], signatures=(bytes(64),) * 3)),
        "a signature does not verify",
    ),
    "signatures of too few": (
        lambda blocks: encoded(
            under(blocks[0], signers=(0, 1), signatures=blocks[0].certificate.signatures[:2]),
        ),
        "2 signers, a quorum is 3",
    ),
    "one signature three times": (
        lambda blocks: encoded(
            under(blocks[0], signers=(0, 0, 0), signatures=blocks[0].certificate.signatures[:1] * 3),
        ),
        "signers are not distinct",
    ),
    "a certificate without a result": (
        lambda blocks: encoded(under(blocks[0], result=bytes(32))),
        "only a COMMIT has a result",
    ),
    "another block's certificate": (
        lambda blocks: encoded(changed(blocks[0], certificate=blocks[1].certificate)),
        "the certificate is for another block",
    ),
    "a changed header": (
        lambda blocks: encoded(changed(blocks[0], header=msgspec.structs.replace(blocks[0].header, time_ms=1))),
        "the certificate is for another block",
    ),
    "other transactions": (
        lambda blocks: encoded(changed(blocks[0], envelopes=blocks[1].envelopes)),
        "the transactions do not match the header's tx_root",
    ),
    "no transactions": (
        lambda blocks: encoded(changed(blocks[0], envelopes=())),
        "the transactions do not match the header's tx_root",
    ),
    "a block left out": (lambda blocks: encoded(*blocks[1:]), "the block does not extend this node's head"),
}


def test_who_lags_refuses_forged_blocks_and_takes_the_right_ones_from_another(lagging: HostileValidator) -> None:
    network = lagging.network
    head = lagging.chain.head
    first = head.header.height - BLOCKS_MISSED + 1
    with ExitStack() as stack:
        # The command that starts a node would stop it again if all this took too long.
        west = stack.enter_context(start_node(network.place("west")))
        stack.callback(west.kill)
        # Whoever could tell the truth is frozen until all the liars have been asked.
        with frozen(network, "north", "east"):
            ask_liars(lagging, first)
            dawdler = stack.enter_context(guest(network, GUESTS[-1], "west"))
            asked = threading.Event()
            dawdler.answers[BLOCKS_SERVICE] = partial(answer, asked, first, encoded(block_at(lagging, 1)))
            attract(dawdler, asked)
            height_before = network.status("west")["height"]
        until(lambda: network.is_level(*HONEST) and network.is_ready("west"))
        height = network.status("west")["height"]
        caught_up = counted(network, "west", "blocks_caught_up_total")

    assert (height_before, height) == (first - 1, head.header.height)
    assert caught_up == BLOCKS_MISSED


def ask_liars(lagging: HostileValidator, first: int) -> None:
    """Have west ask as many guests for blocks as there are lies; each is dropped for its own."""
    blocks = [block_at(lagging, height) for height in range(first, first + BLOCKS_MISSED)]
    with ExitStack() as stack:
        liars = [
            stack.enter_context(guest(lagging.network, name, "west")) for name, _ in zip(GUESTS, LIES, strict=False)
        ]
        for member, (lie, _) in zip(liars, LIES.values(), strict=True):
            asked = threading.Event()
            member.answers[BLOCKS_SERVICE] = partial(answer, asked, first, lie(blocks))
            attract(member, asked)
        for member, (_, reason) in zip(liars, LIES.values(), strict=True):
            dropped(lagging.network, "west", member.name, reason)


def block_at(lagging: HostileValidator, height: int) -> CertifiedBlock:
    return decode_certified_block(lagging.chain.ledger.encoded_block(height))


def answer(asked: threading.Event, first: int, lie: bytes, _peer: str, payload: bytes) -> bytes:
    """Give one answer to who asks for what it lacks."""
    assert BLOCKS_REQUEST.decode(payload).from_height == first
    asked.set()
    return lie


def attract(member: HostileMember, asked: threading.Event) -> None:
    """Speak as one of a later epoch until west, which cannot know better, asks this member for blocks.

    Said once, it may be in vain: west may just be asking somebody else.
    """
    hello = Hello(1, bytes(16))

    def has_asked() -> bool:
        return member.send("west", hello) and asked.wait(0.5)

    until(has_asked)
