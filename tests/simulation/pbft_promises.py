"""What PBFT's honest replicas must keep to in what they say: their promises are on the disk first, and stand."""

from caretrace.protocol.block import ZERO_DIGEST, VoteType, quorum
from caretrace.protocol.codec import DecodeError
from consensus.engine import Effect, Event, MessageReceived, ViewEntered
from consensus.pbft.replica import PbftReplica
from consensus.pbft.state import (
    MESSAGE,
    RECORD,
    HelloResponse,
    Message,
    NewView,
    PbftState,
    PreparedRecord,
    ViewChange,
    ViewRecord,
)
from consensus.votes import Proposal, Vote, VoteRecord, proposal_vote
from tests.simulation.ledger_checks import Checks
from tests.simulation.virtual_host import Host

BLOCKS_HELD_MAX = 5

Place = tuple[int, int]
"""Epoch and view; it only grows."""


def state_of(host: Host) -> PbftState:
    """Look into a host's engine."""
    assert isinstance(host.engine, PbftReplica)
    return host.engine.state


def read_message(data: bytes) -> Message | None:
    """Return what one replica says to another, if it can be read."""
    try:
        return MESSAGE.decode(data)
    except DecodeError:
        return None


class PbftPromises:
    """Watches what honest replicas say; see :class:`tests.simulation.ledger_checks.Promises`."""

    def __init__(self, checks: Checks) -> None:
        self._checks = checks
        self._votes: dict[tuple[str, int, int, int, bool], tuple[bytes, bytes]] = {}
        self._promised: dict[str, Place] = {}
        self._unbound: set[str] = set()
        self._answers: dict[str, set[str]] = {}

    def excuse(self, name: str) -> None:
        """The vote log of this host is not what it was."""
        self._unbound.add(name)

    def on_start(self, host: Host) -> None:
        """The view that a replica was in before a crash is where it begins."""
        self._answers[host.name] = set()
        if host.name not in self._unbound and not host.disk.log_height:
            place = (host.validators.epoch, host.engine.view)
            promised = self._promised.get(host.name, (0, 0))
            self._demand(place >= promised, f"{host.name} falls behind view {promised}, which it was in")

    def on_step(self, host: Host, event: Event | None, effects: tuple[Effect, ...]) -> None:
        """What is held of others stays bounded, and each view is one that what was committed allows."""
        state = state_of(host)
        certificate = state.head.certificate
        in_view = state.halted or certificate is None or certificate.view <= state.view
        self._demand(in_view, f"{host.name} stays in view {state.view}, having committed in a later one")
        if type(event) is MessageReceived:
            count = len(state.members.names)
            bounded = (
                len(state.proposals) <= 2 * count
                and len(state.changes) <= count
                and len(state.slot.blocks) <= BLOCKS_HELD_MAX
                and len(state.ballots.forgers) <= count
                and len(state.known_heights) <= count
                and len(state.complaints) <= count
            )
            self._demand(bounded, f"{host.name} holds too much of others")
            if len(self._answers[host.name]) < count - 1:
                self._note_answer(host, event)
        if any(isinstance(effect, ViewEntered) for effect in effects):
            self._checks.seen["certificates carried"] += event is not None and state.selected != ZERO_DIGEST
            self._check_opened(host, state)

    def _check_opened(self, host: Host, state: PbftState) -> None:
        """A view allows no other block than one that an earlier view may have committed, and requires none below."""
        if state.new_view is not None:
            committed = self._checks.committed_before(state.base + 1, state.view)
            is_safe = committed in (None, state.selected)
            self._demand(is_safe, f"{host.name} enters view {state.view}, which passes over a committed block")
            heights = {
                signed.change.prepared.header.height
                for signed in state.new_view.changes
                if signed.change.prepared is not None and signed.change.prepared.certificate.digest == state.selected
            }
            is_next = heights <= {state.base + 1}
            self._demand(is_next, f"{host.name} enters view {state.view}, which requires a block of another height")

    def on_send(self, host: Host, data: bytes) -> None:
        """A promise is on the disk before anyone hears it, and contradicts no other."""
        message: Message = MESSAGE.decode(data)
        match message:
            case Vote():
                self._check_vote(host, message)
            case Proposal():
                position = state_of(host).members.position
                assert position is not None, "an observer proposes nothing"
                self._check_vote(host, proposal_vote(message, message.header.digest(), position))
            case ViewChange():
                change = message.signed.change
                self._check_answered(host, "a VIEW-CHANGE")
                self._check_view(host, (change.epoch, change.view))
            case NewView():
                self._checks.world.note(host.name, f"sends the NEW-VIEW of {message.view}")
            case _:
                pass

    def _note_answer(self, host: Host, received: MessageReceived) -> None:
        message = read_message(received.data)
        state = state_of(host)
        is_answer = isinstance(message, HelloResponse) and message.start == state.hello_nonce
        if is_answer and received.peer in state.members.positions:
            self._answers[host.name].add(received.peer)

    def _check_answered(self, host: Host, what: str) -> None:
        self._demand(host.disk.log_whole, f"{host.name} sends {what} although its log was lost")
        enough = quorum(len(host.validators.validators)) - 1
        self._demand(len(self._answers[host.name]) >= enough, f"{host.name} sends {what} before it was answered")

    def _check_vote(self, host: Host, vote: Vote) -> None:
        is_commit = vote.kind is VoteType.COMMIT
        self._check_answered(host, "a vote")
        if host.name not in self._unbound:
            key = (host.name, vote.epoch, vote.height, vote.view, is_commit)
            value = (vote.digest, vote.result)
            self._demand(self._votes.setdefault(key, value) == value, f"{host.name} votes twice at {key[1:]}")
            place = (vote.epoch, vote.view)
            promised = self._promised.get(host.name, (0, 0))
            self._demand(place >= promised, f"{host.name} votes in {place}, having promised {promised}")
        self._note_place(host, (vote.epoch, vote.view))
        if vote.height < len(host.disk.ledger):
            return
        records = [RECORD.decode(record) for record in host.disk.log]
        durable = any(isinstance(record, VoteRecord) and record.vote == vote for record in records)
        self._demand(durable, f"{host.name} sends a vote before its persist")
        if is_commit:
            prepared = any(
                isinstance(record, PreparedRecord)
                and (record.certificate.view, record.certificate.digest) == (vote.view, vote.digest)
                for record in records
            )
            self._demand(prepared, f"{host.name} sends a COMMIT before its prepared certificate is kept")
            self._demand(vote.digest in host.disk.bodies, f"{host.name} sends a COMMIT before its bodies are kept")

    def _check_view(self, host: Host, place: Place) -> None:
        self._note_place(host, place)
        records = [RECORD.decode(record) for record in host.disk.log]
        durable = any(isinstance(record, ViewRecord) and (record.epoch, record.view) >= place for record in records)
        self._demand(durable, f"{host.name} sends a VIEW-CHANGE before its persist")

    def _note_place(self, host: Host, place: Place) -> None:
        if place > self._promised.get(host.name, (0, 0)):
            self._promised[host.name] = place

    def _demand(self, holds: bool, what: str) -> None:
        self._checks.demand(holds, what)
