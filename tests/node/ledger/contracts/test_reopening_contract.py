from collections.abc import Callable

import pytest
from msgspec.structs import replace

from caretrace.protocol.epochs import Reopening, ReopeningError
from caretrace.protocol.members import VoteOn
from node.ledger.contracts.entries import MEMBER_KEYS, MEMBERS, load_validators
from node.ledger.contracts.members import check_members_of_network_reopening
from node.ledger.execution.includable import BlockInvalidError
from tests.support.governance_ledger import Council
from tests.support.recoveries import new_keys, next_set
from tests.support.small_ledger import of_member, service

SOUTH = new_keys("south", "/dns4/south.example/tcp/4001")


def stated(council: Council) -> Reopening:
    """South begins anew, west is gone."""
    head = council.ledger.head
    ended = council.validators
    after = next_set(ended, (SOUTH,), ("west",))
    return Reopening(
        chain_id=council.genesis.chain_id,
        epoch=ended.epoch,
        height=head.height,
        digest=head.digest,
        result=head.result_digest,
        validators=after,
        keys=(SOUTH,),
        allow_fewer=True,
    )


@pytest.fixture
def council() -> Council:
    """A network that a recovery has opened the next epoch of, and that has not gone on yet."""
    made = Council()
    named = stated(made)
    made.ledger.reopenings = (named,)
    made.ledger.validators = named.validators
    return made


def go_on(council: Council) -> None:
    council.ledger.append([], council.ledger.head.header.time_ms + 1)
    council.ledger.reopenings = ()


def test_the_first_block_carries_a_recovery_out(council: Council) -> None:
    go_on(council)

    state = council.ledger.state
    south = MEMBERS.get(state, "south")
    west = MEMBERS.get(state, "west")
    assert load_validators(state) == council.ledger.validators
    assert council.names() == ["east", "north", "south"]
    assert south is not None
    assert (south.node_key, south.service_key, south.addresses) == (SOUTH.node_key, SOUTH.service_key, SOUTH.addresses)
    assert west is not None
    assert west.roles == ("observer",)
    new = MEMBER_KEYS.get(state, SOUTH.service_key)
    old = MEMBER_KEYS.get(state, service("south").key)
    assert new is not None
    assert (new.member, new.retired_ms) == ("south", None)
    assert old is not None
    assert old.retired_ms == council.ledger.head.header.time_ms


def test_it_comes_at_once_and_holds_nothing_else(council: Council) -> None:
    waiting = council.sign(
        "network.vote", VoteOn(bytes(32), approve=True), [of_member("north", "organisation")], "north"
    )

    with pytest.raises(BlockInvalidError, match="applies a recovery"):
        council.ledger.append([waiting], council.time_ms + 1)
    go_on(council)

    with pytest.raises(BlockInvalidError, match="idle_block_s has not passed"):
        council.ledger.append([], council.ledger.head.header.time_ms + 1)


def with_a_used_key(named: Reopening) -> Reopening:
    return replace(named, keys=(replace(SOUTH, service_key=service("north").key),))


def with_a_stranger(named: Reopening) -> Reopening:
    first, *others = named.validators.validators
    return replace(named, validators=replace(named.validators, validators=(replace(first, name="abbey"), *others)))


def with_another_organisation(named: Reopening) -> Reopening:
    first, *others = named.validators.validators
    other = replace(first, organisation_key=bytes(32))
    return replace(named, validators=replace(named.validators, validators=(other, *others)))


def with_another_node_key(named: Reopening) -> Reopening:
    first, *others = named.validators.validators
    return replace(
        named, validators=replace(named.validators, validators=(replace(first, node_key=bytes(32)), *others))
    )


Change = Callable[[Reopening], Reopening]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (with_a_used_key, "cannot be used"),
        (with_a_stranger, "abbey is not a member"),
        (with_another_organisation, "the organisation key of"),
        (with_another_node_key, "the node key of"),
    ],
)
def test_what_the_state_contradicts_is_refused(change: Change, why: str) -> None:
    council = Council()

    check_members_of_network_reopening(stated(council), council.ledger.state)
    with pytest.raises(ReopeningError, match=why):
        check_members_of_network_reopening(change(stated(council)), council.ledger.state)
