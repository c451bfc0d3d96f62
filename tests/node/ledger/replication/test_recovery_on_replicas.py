"""Whole replicas on loopback of which too few are left, and what becomes of a recovery that one of them takes."""

import pytest

from caretrace.protocol.epochs import EpochError
from caretrace.protocol.genesis import Genesis
from node.ledger.replication.chain import Blockchain
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.libp2p_members import until
from tests.support.recoveries import new_keys, recovery
from tests.support.wired_nodes import WiredNode, are_level, is_registered, registration, running

pytestmark = pytest.mark.network


async def order(genesis: Genesis, number: int, *nodes: WiredNode) -> None:
    assert await nodes[0].submit(registration(genesis, number)) == [""]
    await until(lambda: all(is_registered(node, number) for node in nodes) and are_level(nodes))


async def test_one_node_hands_it_on_and_a_lost_one_votes_with_new_keys_while_a_dropped_one_follows(
    genesis: Genesis, make: Make
) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        await order(genesis, 1, *nodes)
    east = genesis.member("east")
    assert east is not None

    north = make("north")
    south = make("south")
    async with north.run(), south.run():
        link = recovery(north.ledger, (new_keys("east", *east.addresses),), without=("west",))
        north.driver.reopen(link)
        await until(lambda: south.ledger.validators.epoch == 1)
        await until(lambda: are_level((north, south), link.recovery.height + 1))

        reborn = make("east", node_key="new node")
        west = make("west")
        async with reborn.run(), west.run():
            await order(genesis, 2, north, south, reborn, west)
            await until(lambda: reborn.may_vote)
            assert not west.may_vote
            assert west.engine.may_vote is False
        for node in (reborn, west):
            assert node.ledger.epochs.render() == north.ledger.epochs.render()


async def test_a_node_that_holds_a_later_certified_block_refuses_it_and_says_so(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        await order(genesis, 1, *nodes)
        early = recovery(nodes[0].ledger)
        await order(genesis, 2, *nodes)
    west = nodes[3]

    assert not west.chain.reopen(early)

    assert west.chain.left_out is not None
    assert f"certified blocks up to {west.height}" in west.chain.left_out
    assert west.ledger.validators.epoch == 0


async def test_too_few_signatures_change_nothing_and_a_copy_in_the_home_takes_the_vote(
    genesis: Genesis, make: Make
) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        await order(genesis, 1, *nodes)
    link = recovery(nodes[0].ledger, signers=("east", "north"))

    with pytest.raises(EpochError, match="signatures of 1 more"):
        nodes[0].chain.reopen(link)

    assert nodes[0].ledger.validators.epoch == 0
    sealed = make("north", home_recovery=link)
    assert isinstance(sealed.chain, Blockchain)
    assert sealed.is_sealed
    async with sealed.run():
        assert not sealed.may_vote
