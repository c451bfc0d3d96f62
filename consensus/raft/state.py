"""What a Raft replica sends, logs and remembers (docs/spec/raft.md).

The header of ``consensus.raft.replica`` explains the terms: a Raft term is a ``view`` here, and its leader the primary.
"""

from caretrace.protocol.block import ZERO_DIGEST, Certificate, VoteType
from caretrace.protocol.codec import Bytes16, Bytes32, Form, Uint, Value, encode
from consensus.engine import CompactVoteLog, PeerInLaterEpoch, ViewEntered, ViewLeft
from consensus.replica import RESEND, CommittedBlock, ReplicaState, Slot
from consensus.votes import (
    MESSAGE_BYTES_MAX,
    HaltRecord,
    Hello,
    Membership,
    Proposal,
    StatusResponders,
    Vote,
    VoteRecord,
)

# --- Messages and records ---------------------------------------------------------------------------------------------
# Only the leader's proposal and the COMMITs are signed, because they end up in a block or its certificate, which third
# parties verify. For everything else the authenticated channel between the nodes of one organisation is enough.


# Only elections raise the term, step by step. A replica that is this far behind would have seen a certificate.
TERMS_AHEAD_MAX = 1_000_000


class RequestVote(Value, frozen=True, tag=3):
    """A replica wants to lead the term ``view``. It names its head and the term of the block accepted above it.

    If it is not ``binding``, the replica only asks who would support it (pre-vote).
    """

    epoch: Uint
    view: Uint
    binding: bool
    height: Uint
    accepted: Uint | None


class VoteGranted(Value, frozen=True, tag=4):
    """The sender supports a candidate. With ``binding`` it also promises not to vote in a term below ``view`` again."""

    epoch: Uint
    view: Uint
    binding: bool


class Status(Value, frozen=True, tag=5, kw_only=True):
    """The current term and height of a replica. ``entered`` is True if it knows that the term's leader was elected.

    ``proposal`` is the digest of the block that it has for the next height in this term, or zero.
    """

    epoch: Uint
    view: Uint
    entered: bool
    height: Uint
    certificate: Certificate | None
    proposal: Bytes32
    ask: StatusResponders


class HelloResponse(Value, frozen=True, tag=7):
    """The ANSWER to a HELLO, whose nonce is ``start``: the receiver's newest vote known here, and the sender's term."""

    start: Bytes16
    vote: Vote | None
    view: Uint


class TimeoutNow(Value, frozen=True, tag=8):
    """The leader of ``view`` is about to stop and asks one replica to stand for election at once."""

    epoch: Uint
    view: Uint


class ReadIndexRequest(Value, frozen=True, tag=9):
    """Asks how far the receiver has voted. The read must see every block that was committed before."""

    epoch: Uint
    number: Bytes16


class ReadIndexResponse(Value, frozen=True, tag=10):
    """The height up to which the sender has committed or voted, for the READ with the nonce ``number``."""

    epoch: Uint
    number: Bytes16
    height: Uint


Message = (
    Proposal
    | Vote
    | RequestVote
    | VoteGranted
    | Status
    | Hello
    | HelloResponse
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexResponse
)
MESSAGE: Form[Message] = Form(Message, MESSAGE_BYTES_MAX)


def epoch_of(message: Message) -> int | None:
    """Return the epoch of a message. An ANSWER has none: it belongs to the HELLO that it answers."""
    match message:
        case Proposal():
            return message.header.epoch
        case HelloResponse():
            return None
    return message.epoch


def term_of(message: Message) -> int:
    """Return the term that a message names, or 0 if it names none."""
    return 0 if isinstance(message, Hello | ReadIndexRequest | ReadIndexResponse) else message.view


RECORD_BYTES_MAX = 4 << 20


class TermRecord(Value, frozen=True, tag=5):
    """The term that this replica is bound to. It does not vote in a lower one.

    ``entered`` is set by the term's leader once it was elected, so that it can continue to lead after a restart.
    """

    epoch: Uint
    view: Uint
    entered: bool


Record = VoteRecord | HaltRecord | TermRecord
RECORD: Form[Record] = Form(Record, RECORD_BYTES_MAX)


# --- State ------------------------------------------------------------------------------------------------------------


# The most reads that wait for a majority. Beyond that, the oldest is forgotten, and its host must ask again.
READS_MAX = 1_024


class RaftState(ReplicaState[Slot]):
    """What a replica remembers. A view is a term here, and its primary is the only member that may lead it.

    Attributes:
        highest_term: the highest term that was heard of.
        prevote_term, prevote_supporters: the term that we ask about before an election, and who would support us.
        supporters: who has bound itself to our candidacy in this term.
        waiting_since_ms: when we began to wait for a commit or a leader, or None if neither is due.
        suspects_leader: whether another member asked to lead while nothing was due here, so that we check on the
            leader.
        unanswered_since_ms: since when we, as the leader, ask everybody if they hear us; None before we ask.
        leaving: whether our host is about to stop, so that we must not lead any more.
        reads: for each open read, who has answered, and the highest height in the answers.
    """

    def __init__(self, members: Membership, head: CommittedBlock, now_ms: int) -> None:
        super().__init__(members, head, now_ms, Slot())
        self.highest_term = 0
        self.prevote_term: int | None = None
        self.prevote_supporters: set[int] = set()
        self.supporters: set[int] = set()
        self.waiting_since_ms: int | None = None
        self.suspects_leader = False
        self.unanswered_since_ms: int | None = None
        self.leaving = False
        self.reads: dict[bytes, tuple[set[int], int]] = {}

    @property
    def accepted(self) -> Vote | None:
        """Our vote of the highest term at the height in flight. Its block may already be decided elsewhere.

        A proposal counts too: its leader has the block, and proposed no other in that term.
        """
        held = [vote for vote in self.votes.values() if vote.height == self.height]
        return max(held, key=lambda vote: vote.view, default=None)

    @property
    def log_position(self) -> tuple[int, int]:
        """How far our log goes: the height of the head, and the term of the accepted block above it, or -1."""
        accepted = self.accepted
        return self.head.height, -1 if accepted is None else accepted.view

    @property
    def is_leader(self) -> bool:
        """Whether this replica was elected for its term and still leads it."""
        return self.entered and self.is_primary and self.may_vote

    @property
    def is_awaited(self) -> bool:
        """Whether a member is bound to a later term than ours, and we are not about to stop."""
        return self.highest_term > self.view and not self.leaving

    @property
    def progress_due(self) -> bool:
        """Whether a commit, or a sign that the leader is alive, is due. Only then do the election timers run."""
        in_flight = self.slot.block is not None or self.accepted is not None
        return self.may_vote and (self.work_waiting or in_flight or self.suspects_leader or not self.entered)

    @property
    def is_wait_ending(self) -> bool:
        """Whether our own wait ends within half of the timeout. Then we support another candidate."""
        if not self.progress_due or self.waiting_since_ms is None:
            return False
        return self.wait_ends_ms(self.waiting_since_ms) - self.now_ms <= self.timeout.current_ms() // 2

    def bind(self, view: int, reason: str) -> int | None:
        """Promise not to vote in a lower term, and return the token that messages about it must wait for."""
        self._change_term(view, entered=False)
        self.effects.append(ViewLeft(view, reason))
        return self.persist(self.term_record())

    def lead(self) -> int | None:
        """Start to lead the term for which we were elected."""
        self._change_term(self.view, entered=True)
        self.effects.append(ViewEntered(self.view, self.members.name))
        return self.persist(self.term_record())

    def follow(self, view: int) -> None:
        """Accept that a term is led by its leader: because the leader, another member or a certificate says so.

        This is no promise, so nothing is logged. Only a vote in the term binds us, and the vote itself is logged. We
        never believe others that we lead a term: if we do not know it ourselves, we have forgotten it.
        """
        is_own = self.members.primary(view, self.height) == self.members.position
        if view > self.view or (view == self.view and not self.entered and not is_own):
            self._change_term(view, entered=not is_own)
            waits = ViewLeft(view, "it has forgotten that it led this term")
            self.effects.append(waits if is_own else ViewEntered(view, self.members.names[self.primary]))

    def stop_leading(self, reason: str) -> None:
        """Stop leading. We propose nothing until we are elected again, in a later term."""
        self._change_term(self.view, entered=False)
        self.effects.append(ViewLeft(self.view + 1, reason))

    def _change_term(self, view: int, *, entered: bool) -> None:
        assert view >= self.view, "terms only grow"
        if view > self.view:
            self.supporters.clear()
        self.view = view
        self.entered = entered
        self.highest_term = max(self.highest_term, view)
        self.restart_wait()
        accepted = self.accepted
        self.slot.forget_proposals(None if accepted is None else accepted.digest)

    def restart_wait(self) -> None:
        """Restart the wait for a commit or a leader, and drop an open pre-vote."""
        self.waiting_since_ms = None
        self.suspects_leader = False
        self.unanswered_since_ms = None
        self.prevote_term = None
        self.timers.clear(RESEND)

    def term_record(self) -> TermRecord:
        """Return the log record of our term."""
        return TermRecord(self.members.epoch, self.view, self.entered)

    def truncate(self) -> None:
        """After a commit, reduce the vote log to the current term. Nothing else in it is needed."""
        assert not self.votes, "nobody votes above the height in flight"
        if not self.halted:
            self.effects.append(CompactVoteLog((encode(self.term_record()),)))


# --- Describing the state to others -----------------------------------------------------------------------------------


def make_status(state: RaftState, responders: StatusResponders) -> Status:
    """Return a STATUS of this replica, for ``responders`` to answer. A leader that cannot vote does not lead."""
    assert state.members.position is not None, "an observer sends no STATUS"
    block = state.slot.block
    entered = state.is_leader if state.is_primary else state.entered
    return Status(
        epoch=state.members.epoch,
        view=state.view,
        entered=entered,
        height=state.head.height,
        certificate=state.head.certificate,
        proposal=ZERO_DIGEST if block is None else block.digest,
        ask=responders,
    )


def request_retransmission(state: RaftState, validator: int) -> None:
    """Send our STATUS to a validator that seems to be ahead of us, at most once a second each.

    An observer sends no STATUS. Instead its host asks for the blocks, as it does if an epoch may have ended.
    """
    if not state.may_ask(validator):
        return
    if state.members.position is None:
        state.effects.append(PeerInLaterEpoch(state.members.names[validator]))
    else:
        state.send(validator, make_status(state, StatusResponders.HELPERS))


def votes_in_flight(state: RaftState, proposal_held: bytes = ZERO_DIGEST) -> list[Message]:
    """Return our own votes at the height in flight in this term, to send them again byte for byte.

    The proposal is left out if the receiver already has the block, whose digest is then ``proposal_held``.
    """
    messages: list[Message] = []
    proposal = state.own_vote(VoteType.PROPOSAL)
    commit = state.own_vote(VoteType.COMMIT)
    if proposal is not None and proposal.digest != proposal_held:
        block = state.slot.blocks[proposal.digest]
        messages.append(Proposal(proposal.view, block.header, block.leaves, block.bodies, proposal.signature))
    if commit is not None:
        messages.append(commit)
    return messages
