"""A primary that shows a block and keeps its transactions, and a member that asks for more than there is."""

import threading

import pytest

from caretrace.client.http import Json
from caretrace.protocol.block import VoteType
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Grant
from caretrace.protocol.transaction import envelope_leaf
from consensus.votes import Vote
from node.ledger.network.peers import MIB
from node.ledger.replication.wire import BODIES_SERVICE, LEAVES_MAX
from tests.support.hostile_network import HONEST, frozen
from tests.support.hostile_validator import HostileValidator, Made, in_time
from tests.support.program import PATIENCE_S
from tests.support.raw_transactions import caller, committed, harmless, id_of, provision, refusal_of
from tests.support.running_network import until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def spoilt(bad: HostileValidator, view: int) -> Made:
    """A block for which nobody votes, so that who is given it asks for the next view at once."""
    envelope = bytearray(harmless(bad.network))
    envelope[-1] ^= 1
    return bad.block(bytes(envelope), view=view)


def test_bodies_that_come_when_the_next_views_block_is_voted_on_change_nothing(bad: HostileValidator) -> None:
    network = bad.network
    member = bad.member
    asked = threading.Event()
    released = threading.Event()
    view = bad.take_turn()
    made = bad.block(harmless(network), view=view)
    envelope = harmless(network)

    def answer_late(_peer: str, _payload: bytes) -> bytes:
        asked.set()
        assert released.wait(PATIENCE_S)
        return encode(made.envelopes)

    member.answers[BODIES_SERVICE] = answer_late
    member.tell(bad.proposal(made, b""), "east")
    assert asked.wait(PATIENCE_S)
    member.tell(bad.proposal(spoilt(bad, view)), "north", "west")
    until(lambda: all(network.status(name)["view"] > view for name in HONEST))
    with frozen(network, "north"):
        assert refusal_of(network, "west", envelope) == ""
        until(lambda: any(peer == "east" and is_later_prepare(message, view) for peer, message in member.heard))
        released.set()
        # What is said to a peer comes in order: when this is answered, the bodies are there.
        until(lambda: member.answered[BODIES_SERVICE])
        member.ask("east", BODIES_SERVICE, encode(()))
    # Other tests have a primary that gives none.
    del member.answers[BODIES_SERVICE]

    # Not always in that very block: something that was waiting may have gone before it.
    assert committed(network, "east", id_of(envelope)).header.height >= made.header.height
    until(lambda: network.is_level(*HONEST))
    assert network.node("east").get(f"/v1/blocks/{made.header.height}", Json)["hash"] != made.digest.hex()


def is_later_prepare(message: object, view: int) -> bool:
    return isinstance(message, Vote) and message.kind is VoteType.PREPARE and message.view > view


def large(bad: HostileValidator) -> bytes:
    """A good transaction of almost the greatest size."""
    nested = tuple(provision(records=(bytes(32),) * 64) for _ in range(5))
    return caller(bad.network, "pia", "north").call("consent.grant", Grant(provision(provisions=nested), None))


def test_who_asks_for_one_body_as_often_as_it_may_gets_it_once(bad: HostileValidator) -> None:
    def asked() -> tuple[bytes, bytes] | None:
        bad.take_turn()
        envelope = large(bad)
        assert len(envelope) * LEAVES_MAX > 8 * MIB
        # While it is this member's turn, it waits.
        assert refusal_of(bad.network, "north", envelope) == ""
        answer = bad.member.ask("north", BODIES_SERVICE, encode((envelope_leaf(envelope),) * LEAVES_MAX))
        return None if answer == encode(()) else (envelope, answer)

    envelope, answer = in_time(asked)

    assert answer == encode((envelope,))
    assert committed(bad.network, "north", id_of(envelope)).transaction.envelope == envelope


def test_a_body_that_nobody_holds_is_not_given(bad: HostileValidator) -> None:
    assert bad.member.ask("west", BODIES_SERVICE, encode((bytes(32),))) == encode(())
