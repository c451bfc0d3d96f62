"""A validator that breaks the protocol is dropped by whoever sees it, with the reason; the others agree without it."""

from collections.abc import Callable, Iterator
from itertools import cycle
from typing import Any, TypeGuard

import msgspec
import pytest

from caretrace.protocol.block import Certificate, VoteType
from caretrace.protocol.codec import UINT_MAX, encode
from consensus.pbft.state import Message, PreparedBlock, SignedViewChange
from consensus.votes import Proposal, Vote
from node.ledger.replication.wire import BODIES_SERVICE
from tests.support.hostile_network import HONEST, HOSTILE, dropped, frozen
from tests.support.hostile_validator import HostileValidator, Made, in_time, reign_of
from tests.support.raw_transactions import committed, counted, harmless, id_of, refusal_of
from tests.support.running_network import COMMAND_TIMEOUT_S, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LAST = UINT_MAX
OUT_OF_REACH = "a message of an epoch, a view or a height that nobody can have reached"


@pytest.fixture(scope="module")
def outcast(lagging: HostileValidator) -> HostileValidator:
    """The hostile member, whom all nodes may drop here, since no other tests need it."""
    forgive(lagging)
    return lagging


@pytest.fixture(scope="module")
def victims() -> Iterator[str]:
    """Honest nodes by turns."""
    return cycle(HONEST)


def forgive(bad: HostileValidator) -> None:
    """Start anew the nodes that have dropped the hostile member: then they know nothing of it."""
    barred = [name for name in HONEST if not bad.member.is_connected(name)]
    bad.network.kill(*(name for name in barred if bad.network.place(name).pid is not None))
    for starting in [bad.network.begin("testnet", "start", name) for name in barred]:
        _, words = starting.communicate(timeout=COMMAND_TIMEOUT_S)
        assert starting.returncode == 0, words
    until(lambda: bad.member.is_connected(*HONEST))


def vote(bad: HostileValidator, view: int, **lies: Any) -> Vote:
    """A PREPARE of this member's for a block of its own, with some fields of another place."""
    return msgspec.structs.replace(bad.vote(VoteType.PREPARE, bad.block(harmless(bad.network), view=view)), **lies)


def certificate(bad: HostileValidator, **lies: Any) -> Certificate:
    """The certificate of the head, with some fields that nobody signed."""
    proof = bad.chain.head.certificate
    assert proof is not None
    return msgspec.structs.replace(proof, **lies)


def prepared(bad: HostileValidator, view: int) -> PreparedBlock:
    """The claim that a quorum has prepared a block of this member's, under signatures of nobody."""
    made = bad.block(view=view)
    place = {"height": made.header.height, "view": view, "digest": made.digest, "result": bytes(32)}
    return PreparedBlock(certificate(bad, **place), made.header)


def changes_of_others(bad: HostileValidator, view: int) -> list[SignedViewChange]:
    """What three members would have to sign for a view, signed by this one."""
    own = bad.change(view).signed
    return [SignedViewChange(msgspec.structs.replace(own.change, signer=signer), own.signature) for signer in range(3)]


def turn(bad: HostileValidator, view: int) -> int:
    """The next view from here on in which this member is primary at the next height."""
    height = bad.chain.head.header.height + 1
    return next(later for later in range(view, view + 4) if bad.is_primary(later, height))


FAULTS: dict[str, tuple[Callable[[HostileValidator, int], Message | bytes], str]] = {
    "a vote of an epoch that nobody can have reached": (lambda bad, view: vote(bad, view, epoch=LAST), OUT_OF_REACH),
    "a vote of a view that nobody can have reached": (lambda bad, _: vote(bad, LAST), OUT_OF_REACH),
    "a vote of a height that nobody can have reached": (lambda bad, view: vote(bad, view, height=LAST), OUT_OF_REACH),
    "a view change into a view that nobody can have reached": (lambda bad, _: bad.change(LAST), OUT_OF_REACH),
    "a status in a view that nobody can have reached": (lambda bad, _: bad.status(LAST), OUT_OF_REACH),
    "a vote of another member": (lambda bad, view: vote(bad, view + 1, signer=0), "a vote of another member"),
    "a proposal where another should": (
        lambda bad, view: bad.proposal(bad.block(harmless(bad.network), view=turn(bad, view) + 1)),
        "a PROPOSAL from a member that is not its primary",
    ),
    "a status with a certificate of nobody's": (
        lambda bad, view: bad.status(view, certificate(bad, height=bad.chain.head.header.height + 5)),
        "a STATUS with a bad certificate",
    ),
    "a view change with a certificate of nobody's": (
        lambda bad, view: bad.change(view + 1, certificate(bad, digest=bytes(32))),
        "a VIEW-CHANGE with a bad commit certificate",
    ),
    "a view change with a block that nobody has prepared": (
        lambda bad, view: bad.change(view + 1, prepared=prepared(bad, view)),
        "a VIEW-CHANGE with a bad prepared certificate",
    ),
    "a new view that others are said to want": (
        lambda bad, view: bad.new_view(turn(bad, view + 1), *changes_of_others(bad, turn(bad, view + 1))),
        "a VIEW-CHANGE with a bad signature",
    ),
}


@pytest.mark.parametrize("what", FAULTS)
def test_a_validator_is_dropped_with_the_reason_that_sends(
    outcast: HostileValidator, victims: Iterator[str], what: str
) -> None:
    say, reason = FAULTS[what]
    network = outcast.network
    member = outcast.member
    victim = next(victims)
    if not member.is_connected(victim):
        forgive(outcast)
    outcast.follow()
    view = network.status(victim)["view"]
    past = len(network.log(victim))

    member.tell(say(outcast, view), victim)

    dropped(network, victim, HOSTILE, reason, past)
    assert network.status(victim)["view"] == view


def voters(bad: HostileValidator, made: Made) -> set[str]:
    return {peer for peer, _ in bad.member.votes_for(made.digest)}


def test_who_gives_bodies_that_nobody_asked_for_is_dropped_and_the_right_ones_come_from_another(
    outcast: HostileValidator,
) -> None:
    network = outcast.network
    member = outcast.member
    unasked = harmless(outcast.network)
    member.answers[BODIES_SERVICE] = lambda _peer, _payload: encode((unasked,))

    def asked_and_dropped() -> tuple[Made, int, int] | None:
        forgive(outcast)
        made = outcast.block(harmless(network), view=outcast.take_turn())
        past = len(network.log("west"))
        fetched = counted(network, "west", "bodies_fetched_total")
        member.tell(outcast.proposal(made), "north", "east")
        until(lambda: voters(outcast, made) >= {"north", "east"} or outcast.is_too_late(made.view))
        member.tell(outcast.proposal(made, b""), "west")
        until(lambda: not member.is_connected("west") or outcast.is_too_late(made.view))
        return None if member.is_connected("west") else (made, past, fetched)

    made, past, fetched = in_time(asked_and_dropped)

    dropped(
        network,
        "west",
        HOSTILE,
        "sent invalid transactions for a proposal: received a transaction that is not in the proposal",
        past,
    )
    until(lambda: {network.status(name)["block_hash"] for name in HONEST} == {made.digest.hex()})
    assert counted(network, "west", "bodies_fetched_total") == fetched + 1


def test_a_forged_vote_that_would_complete_a_quorum_is_found_out(outcast: HostileValidator) -> None:
    network = outcast.network
    member = outcast.member

    def voted() -> dict[str, int] | None:
        # West, which may have dropped it, hears nothing of what follows.
        if not member.is_connected("east", "north"):
            forgive(outcast)
        view, primary = reign_of(network, "east", "north")
        height = network.status(primary)["height"] + 1
        envelope = harmless(network)
        past = {name: len(network.log(name)) for name in ("east", "north")}
        with frozen(network, "west"):
            assert refusal_of(network, primary, envelope) == ""
            until(lambda: any(is_proposal(message, height) for _, message in member.heard))
            digest = next(message.header.digest() for _, message in member.heard if is_proposal(message, height))
            forged = Vote(
                kind=VoteType.PREPARE,
                epoch=0,
                view=view,
                height=height,
                digest=digest,
                result=bytes(32),
                signer=outcast.position,
                signature=bytes(64),
            )
            member.tell(forged, "east", "north")
            until(lambda: not any(map(member.is_connected, past)) or outcast.is_too_late(view, *past))
        proven = committed(network, primary, id_of(envelope))
        is_first_view = proven.header.first_view == view
        assert not is_first_view or proven.header.digest() == digest
        return None if any(map(member.is_connected, past)) else past

    for name, since in in_time(voted).items():
        dropped(network, name, HOSTILE, "sent a vote with a bad signature", since)


def is_proposal(message: Message, height: int) -> TypeGuard[Proposal]:
    return isinstance(message, Proposal) and message.header.height == height
