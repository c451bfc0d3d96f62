"""Observers get no proposals and votes, and still have each block promptly. Whole nodes, in virtual time."""

from collections.abc import Callable
from functools import partial

import pytest
import trio

from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Revoke
from caretrace.protocol.members import Propose, SetRole, VoteOn
from caretrace.protocol.transaction import derived_id
from consensus.pbft import state as pbft
from consensus.raft import state as raft
from consensus.votes import Proposal, Vote
from node.ledger.replication.catch_up import AVOID_S, SURVEY_EVERY_S
from node.ledger.replication.driver import BLOCK_CHANNEL, VOTE_CHANNEL
from node.ledger.replication.wire import NEXT_BLOCKS_SERVICE, NEXT_HEIGHT_SERVICE, TRANSACTIONS_TOPIC, BlocksResponse
from tests.simulation.whole.forged_blocks import forge_blocks
from tests.simulation.whole.many_members import ManyMembers
from tests.support.small_ledger import of_member, service

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

# A message takes up to 5 ms here.
PROMPT_S = 0.05
AFTER_A_FAULT_S = 0.4


def got_votes(network: ManyMembers) -> set[str]:
    form = raft.MESSAGE if network.genesis.body.engine == "raft" else pbft.MESSAGE
    return {
        receiver
        for _, receiver, channel, data in network.sent
        if channel in (VOTE_CHANNEL, BLOCK_CHANNEL) and isinstance(form.decode(data), Proposal | Vote)
    }


@pytest.mark.parametrize(
    ("validators", "observers", "engine", "copies_max"),
    [(4, 6, "pbft", 5), (4, 4, "raft", 4), pytest.param(30, 70, "pbft", 35, marks=pytest.mark.long)],
)
def test_the_primary_sends_a_transaction_to_the_validators_and_a_few_observers(
    validators: int, observers: int, engine: str, copies_max: int
) -> None:
    async def story(network: ManyMembers) -> None:
        await network.order("v00")
        network.sent.clear()
        primary = network.replica("v00").driver.engine.primary
        calls = [(name, network.registration(name)) for name in (primary, "v01", "o00", "o01") * 2]
        for name, transaction in calls:
            await network.submit(name, transaction)
            await trio.sleep(0.02)
        delays = [await network.everywhere(transaction) for _, transaction in calls]
        await trio.sleep(1.1)  # The block is announced, and pending transactions would be gossiped.

        assert got_votes(network) == set(network.validators)
        assert max(max(each.values()) for each in delays) < PROMPT_S
        for _, transaction in calls:
            assert validators - 1 <= network.copies(transaction)[network.proposers[transaction.id]] <= copies_max

    ManyMembers(validators, observers, engine).run(story)


def replace_service(network: ManyMembers, peer: str, name: str, answer: bytes | None) -> None:
    """Let a peer always give one answer, or never answer. It also drops the requests that it holds."""

    async def serve(_asker: str, _payload: bytes) -> bytes:
        await trio.sleep(3600 if answer is None else 0)
        return answer

    network.wires.ports[peer]._services[name] = serve


def forge(network: ManyMembers, peer: str) -> None:
    network.checks.liars.add(peer)
    network.wires.forge = partial(forge_blocks, network.world, peer)


FAULTS: dict[str, Callable[[ManyMembers, str], None]] = {
    "is killed": lambda network, peer: network.members[peer].stop(loses_power=False),
    "loses its power": lambda network, peer: network.members[peer].stop(loses_power=True),
    "never answers": lambda network, peer: replace_service(network, peer, NEXT_BLOCKS_SERVICE, None),
    "denies blocks": lambda network, peer: replace_service(
        network, peer, NEXT_BLOCKS_SERVICE, encode(BlocksResponse(0, (), ()))
    ),
    "forges blocks": forge,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_an_observer_replaces_a_feeder_that_fails(fault: str) -> None:
    async def story(network: ManyMembers) -> None:
        following = network.replica("o01").following
        assert following.neighbours[0] == "v01"

        FAULTS[fault](network, "v01")
        delays = [(await network.order("o01"))["o01"] for _ in range(4)]

        assert max(delays) < AFTER_A_FAULT_S
        assert delays[-1] < PROMPT_S
        assert "v01" not in following.neighbours

    ManyMembers(4, 2).run(story)


def test_a_neighbour_that_reports_blocks_which_do_not_exist_is_replaced_and_the_feeder_stays() -> None:
    async def story(network: ManyMembers) -> None:
        following = network.replica("o00").following
        feeder, liar, _ = following.neighbours
        replace_service(network, liar, NEXT_HEIGHT_SERVICE, encode(2**40))
        replace_service(network, liar, NEXT_BLOCKS_SERVICE, encode(BlocksResponse(2**40, (), ())))

        delays = [(await network.order("o00"))["o00"] for _ in range(12)]

        assert max(delays) < PROMPT_S
        assert following.neighbours[0] == feeder
        assert liar not in following.neighbours

    ManyMembers(4, 1).run(story)


def test_an_observer_leaves_three_neighbours_that_all_hold_blocks_back_and_tries_them_again_later() -> None:
    async def story(network: ManyMembers) -> None:
        following = network.replica("o01").following
        silent = list(following.neighbours)
        for peer in silent:
            replace_service(network, peer, NEXT_BLOCKS_SERVICE, None)
            replace_service(network, peer, NEXT_HEIGHT_SERVICE, None)

        delays = [(await network.order("v00"))["o01"] for _ in range(3)]

        assert max(delays) < 1.6
        assert delays[-1] < PROMPT_S
        assert following.neighbours[0] not in silent
        await trio.sleep(AVOID_S + SURVEY_EVERY_S + 1)
        assert silent[0] in following._attended

    ManyMembers(4, 2).run(story)


@pytest.mark.parametrize("old", [("o00",), ("v00", "v01"), ("v00", "v01", "v02", "v03")])
def test_nodes_without_the_services_for_observers_work_in_either_role(old: tuple[str, ...]) -> None:
    async def story(network: ManyMembers) -> None:
        delays = [await network.order(name) for name in ("o00", "o01", "v02")]

        assert max(max(each.values()) for each in delays) < PROMPT_S
        assert got_votes(network) - set(network.validators) == ({"o00"} if "o00" in old else {"o00", "o01"})

    ManyMembers(4, 2, old=old).run(story)


def test_a_new_validator_gets_votes_at_once_and_a_former_one_fetches_blocks() -> None:
    async def decide(network: ManyMembers, change: SetRole, voters: list[str]) -> None:
        first, *others = voters
        call = network.signed("network.propose", Propose(change, None), first, of_member(first, "organisation"))
        vote = VoteOn(derived_id(call.id), True)
        for each in (call, *(network.signed("network.vote", vote, v, of_member(v, "organisation")) for v in others)):
            await network.submit(first, each)
            assert max((await network.everywhere(each)).values()) < PROMPT_S

    async def story(network: ManyMembers) -> None:
        await decide(network, SetRole("o00", "validator"), ["v00", "v01", "v02"])
        await decide(network, SetRole("v01", "observer"), ["v00", "v02", "v03", "o00"])
        assert max((await network.order("v01")).values()) < PROMPT_S
        await trio.sleep(0.5)
        network.sent.clear()

        assert max((await network.order("o01")).values()) < PROMPT_S
        assert got_votes(network) == {"o00", "v00", "v02", "v03"}
        assert network.replica("o00").following.neighbours == []

    ManyMembers(4, 2).run(story)


def test_while_nothing_is_committed_other_observers_get_urgent_calls_only() -> None:
    async def story(network: ManyMembers) -> None:
        primary = network.replica("o00").driver.engine.primary
        for name in network.validators:
            network.replica(name).proposer.due_ms = lambda _now_ms: None
        ordinary = network.registration("o00")
        urgent = network.signed("consent.revoke", Revoke(bytes(32)), "o00", service("o00"))
        await network.submit("o00", ordinary, urgent)
        await trio.sleep(1.1)
        assert all(ordinary.id in network.replica(name).mempool for name in network.validators)

        network.members[primary].stop(loses_power=False)
        network.wires.end(network.wires.line("o00", "o01"))
        await trio.sleep(11)

        assert urgent.id in network.replica("o01").mempool
        assert not [
            receiver for _, receiver, _, data in network.sent if receiver == "o01" and ordinary.envelope in data
        ]
        assert TRANSACTIONS_TOPIC not in {channel for _, _, channel, _ in network.sent}

    ManyMembers(4, 2).run(story)


def test_an_observer_that_was_down_catches_up_and_knows_the_heights_of_the_validators() -> None:
    async def story(network: ManyMembers) -> None:
        network.members["o00"].stop(loses_power=True)
        for _ in range(3):
            await network.order("v00")
        network.members["o00"].start()
        await trio.sleep(1)

        assert network.replica("o00").chain.head.height == network.replica("v00").chain.head.height
        assert network.replica("o00").heights == dict.fromkeys(
            network.validators, network.replica("v00").chain.head.height
        )

    ManyMembers(4, 1).run(story)
