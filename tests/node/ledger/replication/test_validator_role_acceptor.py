"""Under protocol version 3, a node takes the seat that was offered to it by itself."""

import pytest

from caretrace.protocol.genesis import Genesis
from caretrace.protocol.members import Officers, ProposeAnyChange, Reappoint, SetRole, VoteOn
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.members import OBJECTION_MS
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.fixtures.change_of_validators_fixtures import decide, harbour, order, signed, stand_in_epoch
from tests.support.libp2p_members import until
from tests.support.small_ledger import Actor
from tests.support.wired_nodes import make_genesis, registration, running

pytestmark = pytest.mark.network
VOTERS = ("east", "north", "south")


@pytest.fixture
def genesis() -> Genesis:
    return make_genesis()


async def test_a_vote_for_a_dead_node_stops_nothing_and_it_takes_its_seat_once_it_has_caught_up(
    genesis: Genesis, make: Make
) -> None:
    """West is off too: under earlier versions, the vote would leave three of the four that must agree."""
    nodes = [make(name) for name in VOTERS]
    applicant = harbour()
    async with running(*nodes):
        await decide(nodes[0], applicant, *VOTERS)
        await decide(nodes[0], SetRole("harbour", "validator"), *VOTERS)
        await order(nodes[0], registration(genesis, 1))
        assert nodes[0].ledger.validators.epoch == 0

        newcomer = make("harbour", listen=applicant.addresses)
        async with newcomer.run():
            await until(lambda: stand_in_epoch(1, *nodes, newcomer))
            await order(newcomer, registration(genesis, 2))


@pytest.mark.long
async def test_a_node_puts_its_new_first_officer_into_the_validator_set_after_the_week(
    genesis: Genesis, make: Make
) -> None:
    ann = Actor("ann").key
    nodes = [make(name) for name in NAMES]
    proposal = signed(
        genesis, "east", "network.propose/2", ProposeAnyChange(Reappoint("west", Officers((ann,), 1), False), None)
    )
    async with running(*nodes):
        await order(nodes[0], proposal)
        for name in VOTERS[1:]:
            await order(nodes[0], signed(genesis, name, "network.vote", VoteOn(derived_id(proposal.id), True)))
        await until(lambda: stand_in_epoch(0, *nodes))

    later = [make(name, clock_ms=OBJECTION_MS + 60_000) for name in NAMES]
    async with running(*later):
        await until(lambda: stand_in_epoch(1, *later))

    assert later[0].ledger.validators.validators[-1].organisation_key == ann
