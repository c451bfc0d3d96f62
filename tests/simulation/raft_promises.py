"""What honest replicas must keep to under Raft in what they say: their promises are on the disk first, and stand."""

from caretrace.protocol.block import VoteType, majority
from consensus.engine import Effect, Event, MessageReceived
from consensus.raft.replica import RaftReplica
from consensus.raft.state import (
    MESSAGE,
    RECORD,
    HelloResponse,
    Message,
    RaftState,
    RequestVote,
    TermRecord,
    VoteGranted,
)
from consensus.votes import Proposal, Vote, VoteRecord, proposal_vote
from tests.simulation.ledger_checks import Checks
from tests.simulation.virtual_host import Host

BLOCKS_HELD_MAX = 6

Place = tuple[int, int]
"""Epoch and term; it only grows."""


def raft_state_of(host: Host) -> RaftState:
    """Look into a host's engine."""
    assert isinstance(host.engine, RaftReplica)
    return host.engine.state


class RaftPromises:
    """Watches what honest replicas say; see :class:`tests.simulation.ledger_checks.Promises`."""

    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._votes: dict[tuple[str, int, int, int, bool], tuple[bytes, bytes]] = {}
        self._promised: dict[str, Place] = {}
        self._proposed: dict[tuple[int, int, int], bytes] = {}
        self._answers: dict[str, set[str]] = {}

    def excuse(self, name: str) -> None:
        raise AssertionError(f"nobody lies here and no log is lost, {name}'s neither")

    def on_start(self, host: Host) -> None:
        """The term that a replica was bound to before a crash binds it still."""
        self._answers[host.name] = set()
        if not host.disk.log_height:
            place = (host.validators.epoch, host.engine.view)
            promised = self._promised.get(host.name, (0, 0))
            self._demand(place >= promised, f"{host.name} falls behind term {promised}, which it was bound to")

    def on_step(self, host: Host, event: Event | None, _: tuple[Effect, ...]) -> None:
        """What is held of others stays bounded."""
        if type(event) is not MessageReceived:
            return
        state = raft_state_of(host)
        count = len(state.members.names)
        bounded = (
            len(state.proposals) <= 2 * count
            and len(state.slot.blocks) <= BLOCKS_HELD_MAX
            and len(state.prevote_supporters | state.supporters) <= count
            and len(state.known_heights) <= count
        )
        self._demand(bounded, f"{host.name} holds too much of others")
        if len(self._answers[host.name]) < count - 1:
            message: Message = MESSAGE.decode(event.data)
            if isinstance(message, HelloResponse) and message.start == state.hello_nonce:
                self._answers[host.name].add(event.peer)

    def on_send(self, host: Host, data: bytes) -> None:
        """A promise is on the disk before anyone hears it, and contradicts no other."""
        message: Message = MESSAGE.decode(data)
        match message:
            case Vote():
                self._check_vote(host, message)
            case Proposal():
                position = raft_state_of(host).members.position
                assert position is not None, "an observer proposes nothing"
                self._check_vote(host, proposal_vote(message, message.header.digest(), position))
            case RequestVote() | VoteGranted() if message.binding:
                self._check_promise(host, (message.epoch, message.view))
            case _:
                pass

    def _check_answered(self, host: Host, what: str) -> None:
        self._demand(host.disk.log_whole, f"{host.name} sends {what} although its log was lost")
        enough = majority(len(host.validators.validators)) - 1
        self._demand(len(self._answers[host.name]) >= enough, f"{host.name} sends {what} before it was answered")

    def _check_vote(self, host: Host, vote: Vote) -> None:
        self._check_answered(host, "a vote")
        is_commit = vote.kind is VoteType.COMMIT
        key = (host.name, vote.epoch, vote.height, vote.view, is_commit)
        value = (vote.digest, vote.result)
        self._demand(self._votes.setdefault(key, value) == value, f"{host.name} votes twice at {key[1:]}")
        place = (vote.epoch, vote.view)
        promised = self._promised.get(host.name, (0, 0))
        self._demand(place >= promised, f"{host.name} votes in {place}, having promised {promised}")
        one = self._proposed.setdefault((vote.epoch, vote.height, vote.view), vote.digest)
        self._demand(one == vote.digest, f"{host.name} votes for another block than its term proposed")
        records = [RECORD.decode(record) for record in host.disk.log]
        durable = any(isinstance(record, VoteRecord) and record.vote == vote for record in records)
        if vote.height >= len(host.disk.ledger):
            self._demand(durable, f"{host.name} sends a vote before its persist")
            self._demand(vote.digest in host.disk.bodies, f"{host.name} sends a vote before its bodies are kept")

    def _check_promise(self, host: Host, place: Place) -> None:
        self._check_answered(host, "a promise")
        records = [RECORD.decode(record) for record in host.disk.log]
        durable = any(isinstance(record, TermRecord) and (record.epoch, record.view) >= place for record in records)
        self._demand(durable, f"{host.name} sends a promise before its persist")
        self._promised[host.name] = max(place, self._promised.get(host.name, (0, 0)))

    def _demand(self, holds: bool, what: str) -> None:
        self._checks.demand(holds, what)
