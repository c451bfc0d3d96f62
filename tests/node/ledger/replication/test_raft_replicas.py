"""Whole replicas of one organisation on loopback, under Raft."""

import pytest
import trio

from caretrace.protocol.block import VoteType, verify_certificate
from caretrace.protocol.genesis import Genesis, Parameters
from node.ledger.replication.driver import transfer_leadership
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.libp2p_members import until
from tests.support.wired_nodes import are_level, is_registered, killed_in_the_end, make_genesis, registration, running

pytestmark = pytest.mark.network


@pytest.fixture
def genesis() -> Genesis:
    return make_genesis(Parameters(rotation_blocks=0), "raft")


async def test_under_raft_a_block_is_committed_everywhere_by_a_certificate_that_any_verifier_accepts(
    genesis: Genesis, make: Make
) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        assert await nodes[2].submit(registration(genesis, 1)) == [""]
        await until(lambda: all(is_registered(node, 1) for node in nodes))
        await until(lambda: are_level(nodes))

        height = await nodes[3].reads.catch_up()

    assert height == nodes[3].height
    head = nodes[0].chain.head
    assert head.certificate is not None
    assert genesis.validators.engine == "raft"
    verify_certificate(head.certificate, VoteType.COMMIT, genesis.chain_id, genesis.validators)
    assert {node.engine.view for node in nodes} == {0}


async def test_under_raft_the_others_elect_another_when_the_leader_is_gone(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES]
    leader, *others = nodes
    async with killed_in_the_end(leader) as leader_scope, running(*others):
        await others[0].submit(registration(genesis, 1))
        await until(lambda: all(is_registered(node, 1) for node in nodes))
        assert {node.engine.primary for node in nodes} == {leader.name}

        leader_scope.cancel()
        assert await others[1].submit(registration(genesis, 2)) == [""]
        await until(lambda: all(is_registered(node, 2) for node in others))

    assert not is_registered(leader, 2)
    (elected,) = {node.engine.primary for node in others}
    assert elected != leader.name


async def test_under_raft_a_leader_that_stops_hands_over_before_anybody_loses_patience(
    genesis: Genesis, make: Make
) -> None:
    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        await nodes[0].submit(registration(genesis, 1))
        await until(lambda: all(is_registered(node, 1) for node in nodes))

        with trio.fail_after(10):
            await transfer_leadership(nodes[0].driver, NAMES[0])
            await until(lambda: len({node.engine.primary for node in nodes}) == 1)

    assert nodes[0].engine.primary != NAMES[0]
    assert {node.engine.view for node in nodes} <= {1, 2, 3}


async def test_under_raft_a_read_is_not_confirmed_without_a_majority(genesis: Genesis, make: Make) -> None:
    nodes = [make(name) for name in NAMES]
    async with killed_in_the_end(nodes[2]) as third, killed_in_the_end(nodes[3]) as fourth, running(*nodes[:2]):
        assert await nodes[0].reads.catch_up() is not None
        third.cancel()
        fourth.cancel()
        await until(lambda: sum(peer.connected for peer in nodes[0].network.statuses()) == 1)
        with trio.move_on_after(2) as patience:
            await nodes[0].reads.catch_up()

    assert patience.cancelled_caught
