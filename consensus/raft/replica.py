"""The rules of Raft: voting on a block, reads, elections, timeouts, catching up and restarting (docs/spec/raft.md).

A majority of validators agrees on one block at a time. Validators may crash, but must not lie. ``RaftReplica`` passes
each event to its rule, so start there to follow one. The rules change the ``RaftState`` of ``consensus.raft.state``,
and add effects for the *host*, the node that does all I/O.

The code shares its names with PBFT: a term is a ``view``, and its leader is the ``primary``. A term is ``entered`` once
its leader is known to be elected. A replica *binds* itself to a term by logging that it will vote in no lower one. A
message with ``after`` waits until such a record is synced.

This differs from the Raft paper:

* The log has at most one entry above the last committed block (the *head*): the ``accepted`` block. So a replica's
  ``log_position`` is the height of its head and the term in which it last voted above it.
* A follower acknowledges a block with a signed COMMIT to all validators, after it has executed and logged the block. A
  majority of COMMITs of one term is the commit certificate, which outsiders can verify.
* Term t belongs to the validator at position t mod n. So candidates never split the votes of a term.
* A new leader writes no empty entry. If it has accepted a block, it proposes that again in its own term.
* An idle network has no election timer. The timer runs only while a commit or a leader is awaited (``progress_due``).

Example: of A, B and C, the leader A proposes block X at height 8 in term 0. B accepts it. A commits it with B's vote,
and crashes before the others learn that. C never got X, so B refuses to support C: (7, -1) is below its own (7, 0). B
wins term 1 with C's support, and proposes X again.
"""

from typing import override

from caretrace.protocol.block import ZERO_DIGEST, Certificate, ValidatorSet, VoteType
from caretrace.protocol.codec import DecodeError, encode
from consensus.engine import (
    BlockChecked,
    BlockDrafted,
    BlockExecuted,
    CaughtUp,
    CheckBlock,
    ConfirmRead,
    DraftBlock,
    Event,
    MessageReceived,
    PeerConnected,
    PeerFault,
    PersistedState,
    ReadConfirmed,
    ReportEquivocation,
    ShuttingDown,
    Signer,
    TimerFired,
    TransactionsPending,
)
from consensus.raft.state import (
    MESSAGE,
    READS_MAX,
    RECORD,
    TERMS_AHEAD_MAX,
    HelloResponse,
    Message,
    RaftState,
    ReadIndexRequest,
    ReadIndexResponse,
    Record,
    RequestVote,
    Status,
    TermRecord,
    TimeoutNow,
    VoteGranted,
    epoch_of,
    make_status,
    request_retransmission,
    term_of,
    votes_in_flight,
)
from consensus.replica import (
    BLOCK,
    HELLO,
    LOG_AHEAD,
    QUORUM,
    RESEND,
    STATUS,
    STATUS_BUSY_MS,
    STATUS_IDLE_MS,
    VOTE_MISSING,
    CommittedBlock,
    PendingBlockCheck,
    ProposedBlock,
    Replica,
    Slot,
    broadcast_hello,
    deliver_decided_block,
    find_header_error,
    on_block_drafted,
    on_block_executed,
    read_vote_log,
    request_execution,
    set_block_to_vote_on,
)
from consensus.votes import (
    HEIGHTS_HELD,
    HaltRecord,
    Hello,
    Membership,
    Proposal,
    StatusResponders,
    Vote,
    VoteRecord,
    proposal_vote,
)

# --- From an event to its rule ----------------------------------------------------------------------------------------


class RaftReplica(Replica[RaftState]):
    """One replica of Raft, or an observer. See :class:`consensus.engine.Engine`. A view is a term here."""

    def __init__(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        signer: Signer,
        *,
        handover_height: int = 0,
        is_seated: bool = True,
    ) -> None:
        """Create the replica of a validator, or an observer if ``name`` is not among the validators.

        ``handover_height`` is the height at which these validators took over. ``is_seated`` is False if the set
        contains this member with another key than the signer's. The leader does not rotate by height: each term has one
        leader.
        """
        super().__init__(Membership(name, chain_id, validators, signer, 0, handover_height, is_seated=is_seated))

    @override
    def _restore(self, head: CommittedBlock, now_ms: int, on_disk: PersistedState) -> RaftState:
        state = RaftState(self._members, head, now_ms)
        restore_from_vote_log(state, on_disk)
        return state

    @override
    def _on_event(self, event: Event) -> None:
        state = self.state
        match event:
            case MessageReceived(peer, data):
                self._on_received(peer, data)
            case TimerFired(name):
                on_timer(state, name)
            case TransactionsPending(waiting):
                state.work_waiting = waiting
            case BlockDrafted():
                on_block_drafted(state, event)
            case BlockChecked(digest, refusal):
                on_block_checked(state, digest, refusal)
            case BlockExecuted(digest, result):
                on_block_executed(state, digest, result)
            case CaughtUp():
                on_caught_up(state, event)
            case PeerConnected(peer):
                validator = self._members.positions.get(peer)
                if validator is not None and validator != self._members.position:
                    on_peer_connected(state, validator)
            case ShuttingDown():
                state.leaving = True
                state.slot.drafting = None  # Ignore the draft that the host may still be building.
            case ConfirmRead(number):
                request_read_index(state, number)
            case _:
                pass  # TransactionsCensored: under Raft nobody lies, so the leader leaves nothing out.

    @override
    def _apply_rules(self) -> None:
        apply_rules(self.state)
        update_timers(self.state)

    def _on_received(self, peer: str, data: bytes) -> None:
        try:
            message = MESSAGE.decode(data)
        except DecodeError as error:
            self.state.effects.append(PeerFault(peer, f"a message that does not decode: {error.code}"))
            return
        if term_of(message) > self.state.view + TERMS_AHEAD_MAX:
            self.state.effects.append(PeerFault(peer, "a term that no election can have reached"))
            return
        validator = self._sender(peer, epoch_of(message))
        if validator is None:
            return
        is_leading = isinstance(message, Proposal | Vote) or (isinstance(message, Status) and message.entered)
        if is_leading and validator == self.state.primary and term_of(message) == self.state.view:
            self.state.primary_heard_ms = self.state.now_ms
        self._dispatch(validator, message)

    def _dispatch(self, validator: int, message: Message) -> None:
        state = self.state
        # A pre-vote only asks about its term. Nobody is bound to it yet.
        if not isinstance(message, RequestVote | VoteGranted) or message.binding:
            state.highest_term = max(state.highest_term, term_of(message))
        match message:
            case Vote():
                state.record_height(validator, message.height - 1)
                self._on_vote(validator, message)
            case Proposal():
                self._on_proposal(validator, message)
            case Status():
                state.record_height(validator, message.height)
                on_status(state, validator, message)
            case RequestVote():
                on_request_vote(state, validator, message)
            case VoteGranted():
                on_vote_granted(state, validator, message)
            case Hello():
                answer_with_peers_last_votes(state, validator, message)
            case HelloResponse():
                on_hello_response(state, validator, message)
            case TimeoutNow():
                on_take_over(state, validator, message)
            case ReadIndexRequest():
                on_read_index_request(state, validator, message)
            case ReadIndexResponse():
                on_read_index_response(state, validator, message)

    def _on_vote(self, validator: int, vote: Vote) -> None:
        if vote.signer != validator or vote.kind is not VoteType.COMMIT or vote.result == ZERO_DIGEST:
            self.state.fault(validator, "a vote of another member, or not to commit, or without a result")
        else:
            self._hold(vote)

    def _hold(self, vote: Vote) -> None:
        state = self.state
        held = state.ballots.add(vote)
        if held is not None and vote.signer not in state.slot.accused:
            # Under Raft nobody lies, but two machines with the same key do this.
            state.slot.accused.add(vote.signer)
            state.effects.append(ReportEquivocation(self._members.names[vote.signer], encode(held), encode(vote)))
        if vote.view > state.view or vote.height > state.height + 1:
            request_retransmission(state, vote.signer)

    def _on_proposal(self, validator: int, proposal: Proposal) -> None:
        state = self.state
        header = proposal.header
        if validator != self._members.primary(proposal.view, header.height):
            state.fault(validator, "a PROPOSAL from a member that does not lead its term")
            return
        if proposal.view < state.view:
            if self._members.position is not None:
                state.send(validator, make_status(state, StatusResponders.NOBODY))
            return
        state.follow(proposal.view)
        digest = header.digest()
        key = (header.height, validator)
        held = state.proposals.get(key)
        is_newer = held is None or held[0].view < proposal.view
        if is_newer and 0 <= header.height - state.height < HEIGHTS_HELD:
            state.proposals[key] = (proposal, digest)
        self._hold(proposal_vote(proposal, digest, validator))


# --- The normal case: a majority accepts and executes the leader's block ----------------------------------------------
# A COMMIT says that its signer has the block, its bodies and its result on disk. Votes of different terms are never
# counted together. So a block of an earlier leader is committed only after it was proposed again in a later term.


def apply_rules(state: RaftState) -> None:
    """Apply the rules until nothing more is due."""
    while True:
        choose_block(state)
        request_block_check(state)
        propose(state)
        request_execution(state)
        send_commit_vote(state)
        if not decide(state):
            break
    transfer_leadership(state)


def choose_block(state: RaftState) -> None:
    """Choose the block to vote on. A leader takes the block that it has accepted before, or else drafts one."""
    slot = state.slot
    if slot.block is not None or not state.entered:
        return
    if not state.is_primary:
        held = state.proposals.get((state.height, state.primary))
        if held is not None and held[0].view == state.view:
            accept_proposal(state, *held)
        return
    accepted = state.accepted
    if accepted is not None:
        # Other members may already have committed this block, so every later leader must propose it again.
        set_block_to_vote_on(state, slot.blocks[accepted.digest])
    elif state.may_vote and not state.leaving and slot.drafting != (state.view, state.height):
        slot.drafting = (state.view, state.height)
        state.effects.append(DraftBlock(state.view, state.height))


def accept_proposal(state: RaftState, proposal: Proposal, digest: bytes) -> None:
    """As a follower: accept the proposal of this term's leader."""
    leader = state.primary
    header = proposal.header
    ballot = state.ballots.ballot(leader, VoteType.PROPOSAL)
    objection = find_header_error(state, header, len(proposal.leaves))
    if header.first_view > proposal.view:
        objection = "a proposal that was first made in a later term"
    is_signed = ballot is not None and ballot.statement == (state.view, digest, ZERO_DIGEST)
    if ballot is None or not is_signed or not state.ballots.is_signed(ballot) or objection is not None:
        del state.proposals[(state.height, leader)]
        if objection is not None:
            state.fault(leader, objection)
        return
    block = state.slot.blocks.get(digest)
    set_block_to_vote_on(state, block or ProposedBlock(header, digest, proposal.leaves, proposal.bodies))


def request_block_check(state: RaftState) -> None:
    """Ask the host to check the block before we vote for it."""
    slot = state.slot
    block = state.slot.block
    if block is None or block.checked or block.refused:
        return
    if slot.checking is None or slot.checking.digest != block.digest:
        # A block of an earlier term, or one that we have voted for, may already be decided. Its time was checked when
        # it first arrived and must not be checked again.
        accepted = state.accepted
        is_known = accepted is not None and accepted.digest == block.digest
        slot.checking = PendingBlockCheck(block.digest, certified=is_known or block.header.first_view != state.view)
        voters = [voter for voter in state.ballots.voters(block.digest) if voter != state.members.position]
        holders = dict.fromkeys(state.members.names[voter] for voter in [state.primary, *voters])
        holders.pop(state.members.name, None)
        state.effects.append(
            CheckBlock(block.header, block.leaves, block.bodies, slot.checking.certified, tuple(holders)),
        )


def on_block_checked(state: RaftState, digest: bytes, refusal: str | None) -> None:
    """Store the host's verdict. If it refuses the block, do not wait any longer for this leader."""
    asked = state.slot.checking
    if asked is None or asked.digest != digest:
        return
    state.slot.checking = None
    block = state.slot.blocks.get(digest)
    if block is None:
        return
    if refusal is None:
        block.checked = True
    elif block is state.slot.block:
        block.refused = True
        # After each member was refused once, for example because clocks differ, only the timer ends a term.
        if state.progress_due and not asked.certified and state.timeout.failed_views < len(state.members.names):
            state.waiting_since_ms = state.now_ms - state.timeout.current_ms()


def propose(state: RaftState) -> None:
    """As the leader: vote for this block in this term, and send it to everybody."""
    block = state.slot.block
    if block is None or not block.checked or not state.is_leader or state.own_vote(VoteType.PROPOSAL) is not None:
        return
    vote = state.members.vote(VoteType.PROPOSAL, state.view, state.height, block.digest)
    token = _promise(state, block, vote.kind)
    state.broadcast(Proposal(state.view, block.header, block.leaves, block.bodies, vote.signature), after=token)


def send_commit_vote(state: RaftState) -> None:
    """Accept the block of this term once it is executed. It is logged with its bodies before the COMMIT is sent."""
    block = state.slot.block
    executed = state.slot.executed
    if block is None or executed is None or executed[0] != block.digest or not state.may_vote or not state.entered:
        return
    if state.own_vote(VoteType.COMMIT) is not None or (state.is_primary and state.own_vote(VoteType.PROPOSAL) is None):
        return
    state.slot.commit_token = _promise(state, block, VoteType.COMMIT, executed[1])
    vote = state.own_vote(VoteType.COMMIT)
    assert vote is not None, "it was just cast"
    state.broadcast(vote, after=state.slot.commit_token)


def _promise(state: RaftState, block: ProposedBlock, kind: VoteType, result: bytes = ZERO_DIGEST) -> int | None:
    vote = state.members.vote(kind, state.view, state.height, block.digest, result)
    state.votes[(kind is VoteType.COMMIT, state.view, state.height)] = vote
    state.ballots.add(vote, verified=True)
    if block.digest in state.slot.bodies_logged:
        return state.persist(VoteRecord(vote, None, ()))
    return state.persist(VoteRecord(vote, block.header, block.leaves), bodies_of=block.digest)


def decide(state: RaftState) -> bool:
    """Commit the block that a majority of COMMITs of one term names. Return True if a height was committed."""
    delivered = deliver_decided_block(state)
    if delivered is not None:
        finish_height(state, *delivered)
    return delivered is not None


def finish_height(state: RaftState, certificate: Certificate, latency_ms: int | None = None) -> None:
    """Make a committed block the head. Either this replica has decided it, or the host has caught up."""
    state.set_head(CommittedBlock(certificate.height, certificate.digest, certificate.result, certificate), Slot())
    state.timeout.committed(latency_ms)
    # A running election continues: the candidate may not know of this commit.
    if state.entered:
        state.restart_wait()
    state.follow(certificate.view)
    state.truncate()
    if state.timers.is_set(QUORUM):
        state.timers.set(QUORUM, state.now_ms + state.timeout.current_ms() // 2)


def transfer_leadership(state: RaftState) -> None:
    """As a leader whose host is about to stop: let another member take over once no block is in flight."""
    if not state.leaving or not state.is_leader or state.slot.block is not None:
        return
    count = len(state.members.names)
    validator = state.primary
    others = [(validator + step) % count for step in range(1, count)]
    level = [other for other in others if state.heights.get(other, 0) >= state.head.height]
    for successor in (level or others)[:1]:
        state.send(successor, make_status(state, StatusResponders.NOBODY))
        state.send(successor, TimeoutNow(state.members.epoch, state.view))
    state.stop_leading("this node is about to stop")


# --- Linearizable reads -----------------------------------------------------------------------------------------------
# A node serves a read once it has committed the highest height that a majority reports. A majority has voted for each
# committed block. So in any majority that is asked afterwards, at least one member answers with that height or a higher
# one. This needs neither a leader nor a clock. A lease would need both.


def request_read_index(state: RaftState, nonce: bytes) -> None:
    """Ask everybody how far they have voted.

    ``nonce`` is a nonce, so late responses to other reads do not count.
    """
    if state.members.position is None:
        return
    state.reads[nonce] = (set(), _voted_height(state))
    while len(state.reads) > READS_MAX:
        del state.reads[next(iter(state.reads))]
    state.broadcast(ReadIndexRequest(state.members.epoch, nonce))
    _finish_if_answered(state, nonce)


def _voted_height(state: RaftState) -> int:
    return state.head.height if state.accepted is None else state.height


def on_read_index_request(state: RaftState, validator: int, message: ReadIndexRequest) -> None:
    """Answer how far we have voted. A replica that may have forgotten its votes does not answer."""
    if state.may_vote:
        state.send(validator, ReadIndexResponse(state.members.epoch, message.number, _voted_height(state)))


def on_read_index_response(state: RaftState, validator: int, message: ReadIndexResponse) -> None:
    """Count a response towards the majority that confirms a read."""
    if message.number in state.reads:
        answered, height = state.reads[message.number]
        state.reads[message.number] = ({*answered, validator}, max(height, message.height))
        _finish_if_answered(state, message.number)


def _finish_if_answered(state: RaftState, nonce: bytes) -> None:
    answered, height = state.reads[nonce]
    if state.may_vote and len(answered) + 1 >= state.members.quorum:
        del state.reads[nonce]
        state.effects.append(ReadConfirmed(nonce, height))


# --- Elections --------------------------------------------------------------------------------------------------------
# A member asks for support (pre-vote), stands for election, and starts to lead.
#
# Each term belongs to one member, so two candidates never share the votes of a term. The member that gets a majority
# for the higher term leads. A member supports only candidates whose log goes at least as far as its own, and does not
# vote in a lower term afterwards.


def next_own_term(state: RaftState) -> int:
    """Return our lowest term above all terms that we have heard of."""
    first = max(state.view, state.highest_term) + 1
    count = len(state.members.names)
    terms = range(first, first + count)
    return next(term for term in terms if state.members.primary(term, state.height) == state.members.position)


def ask_for_prevotes(state: RaftState) -> None:
    """Ask whether a majority would support us. This disturbs nobody, because no term changes yet."""
    assert state.may_vote, "a replica that may not vote cannot lead"
    state.prevote_term = next_own_term(state)
    state.prevote_supporters.clear()
    state.broadcast(_candidacy(state, state.prevote_term, binding=False))
    _count_prevotes(state)


def stand_for_election(state: RaftState, term: int, reason: str) -> None:
    """Bind ourselves to one of our terms, and ask the others for support."""
    assert state.may_vote, "a candidacy is a promise"
    assert term > state.view, "terms only grow"
    state.timeout.failed_views += 1
    state.bind(term, reason)
    send_request_vote(state)
    _count_supporters(state)


def send_request_vote(state: RaftState) -> None:
    """Send our binding candidacy to everybody. A timer repeats this."""
    state.broadcast(_candidacy(state, state.view, binding=True), after=state.last_token())
    state.timers.set(RESEND, state.now_ms + state.timeout.current_ms() // 2)


def is_candidate(state: RaftState) -> bool:
    """Tell whether we stand for election in the current term and were not elected yet."""
    return state.may_vote and not state.entered and state.is_primary


def _candidacy(state: RaftState, term: int, *, binding: bool) -> RequestVote:
    height, accepted = state.log_position
    return RequestVote(state.members.epoch, term, binding, height, None if accepted < 0 else accepted)


def on_request_vote(state: RaftState, validator: int, message: RequestVote) -> None:
    """Support a candidate whose log goes at least as far as ours. Otherwise send it our STATUS."""
    if state.members.primary(message.view, message.height + 1) != validator:
        state.fault(validator, "a candidacy for another member's term")
        return
    if not state.may_vote:
        return
    accepted = -1 if message.accepted is None else message.accepted
    if (message.height, accepted) < state.log_position or message.view < state.view:
        state.send(validator, make_status(state, StatusResponders.NOBODY))
    elif message.binding:
        if message.view == state.view and state.entered:
            return  # The candidate was already elected, with or without our support.
        is_later = message.view > state.view
        token = state.bind(message.view, "another member stands for election") if is_later else state.last_token()
        state.send(validator, VoteGranted(state.members.epoch, message.view, True), after=token)
    elif message.view > state.view and not _trusts_leader(state):
        state.send(validator, VoteGranted(state.members.epoch, message.view, False))


def _trusts_leader(state: RaftState) -> bool:
    """Tell whether the leader of our term seems to work, so that no successor is needed.

    If nothing is due here we cannot know, so we ask the leader for a sign of life.
    """
    if not state.entered:
        return False
    if state.is_primary or state.progress_due:
        return not state.is_wait_ending
    state.suspects_leader = True
    state.send(state.primary, make_status(state, StatusResponders.EVERYBODY))
    return True


def on_vote_granted(state: RaftState, validator: int, message: VoteGranted) -> None:
    """Count a member that supports us, or would do so."""
    if message.binding and message.view == state.view and is_candidate(state):
        state.supporters.add(validator)
        _count_supporters(state)
    elif not message.binding and message.view == state.prevote_term:
        state.prevote_supporters.add(validator)
        _count_prevotes(state)


def _count_prevotes(state: RaftState) -> None:
    if state.prevote_term is not None and len(state.prevote_supporters) + 1 >= state.members.quorum and state.may_vote:
        stand_for_election(state, max(state.prevote_term, next_own_term(state)), "the leader did not answer in time")


def _count_supporters(state: RaftState) -> None:
    if len(state.supporters) + 1 >= state.members.quorum:
        token = state.lead()
        state.broadcast(make_status(state, StatusResponders.HELPERS), after=token)


def start_election_above_peer_term(state: RaftState) -> None:
    """As the leader: stand for election again, above the term that a member is bound to. Called before each STATUS.

    That member lost its election, and cannot come back to our term. Each term first commits a block if one is due.
    """
    if state.is_leader and state.is_awaited and (not state.progress_due or state.has_committed_in_view):
        stand_for_election(state, next_own_term(state), "a member waits alone in a later term")


def on_take_over(state: RaftState, validator: int, message: TimeoutNow) -> None:
    """Stand for election at once, because our leader is about to stop."""
    if message.view == state.view and validator == state.primary and state.may_vote and state.entered:
        stand_for_election(state, next_own_term(state), "the leader is about to stop")


# --- Timeouts ---------------------------------------------------------------------------------------------------------
# Without work only the STATUS timer runs, and seldom. A replica that waits too long for a commit or a leader asks to
# lead. The members whose term comes next ask first, so that one election is usually enough. A leader without a commit
# asks everybody each half timeout. That also shows that it is only busy, and gives it more time (``wait_ends_ms``).


def update_timers(state: RaftState) -> None:
    """Start the timers that are needed and stop the others. Called after each event."""
    timers = state.timers
    if state.members.position is None:
        return
    if not state.progress_due:
        state.waiting_since_ms = None
        timers.clear(BLOCK)
        timers.clear(QUORUM)
    else:
        if state.waiting_since_ms is None:
            state.waiting_since_ms = state.now_ms
            timers.clear(BLOCK)
        if state.prevote_term is None:
            timers.set_no_later(BLOCK, candidacy_at_ms(state))
        if state.is_leader and not timers.is_set(QUORUM):
            timers.set(QUORUM, state.now_ms + state.timeout.current_ms() // 2)
    timers.set_no_later(STATUS, state.now_ms + status_interval_ms(state))


def candidacy_at_ms(state: RaftState) -> int:
    """Return when we ask to lead: when the wait ends, and a quarter timeout later for each member before us."""
    assert state.waiting_since_ms is not None, "called only while a commit or a leader is due"
    assert state.members.position is not None, "an observer does not wait"
    turn = (state.members.position - state.primary - 1) % len(state.members.names)
    return max(state.now_ms, state.wait_ends_ms(state.waiting_since_ms) + turn * state.timeout.current_ms() // 4)


def status_interval_ms(state: RaftState) -> int:
    """Return how often to send a STATUS: seldom while there is no work and no problem."""
    calm = state.may_vote and not state.progress_due and not state.is_behind
    return STATUS_IDLE_MS if calm and not state.is_awaited else STATUS_BUSY_MS


def on_timer(state: RaftState, name: str) -> None:
    """Handle a timer that has fired, if it is due and still needed."""
    if not state.timers.is_due(name, state.now_ms):
        return
    if name == STATUS:
        start_election_above_peer_term(state)
        send_status(state)
    elif name == HELLO and not state.started and not state.halted:
        broadcast_hello(state)
    elif name == BLOCK and state.progress_due:
        on_block_timeout(state)
    elif name == QUORUM and state.is_leader and state.progress_due:
        check_quorum(state)
    elif name == RESEND and is_candidate(state):
        send_request_vote(state)


def on_block_timeout(state: RaftState) -> None:
    """Ask to lead, and repeat this while nothing changes. If blocks are missing here, catch up first."""
    if state.now_ms < candidacy_at_ms(state):
        state.prevote_term = None  # The leader was heard meanwhile.
        return
    if state.is_behind:
        state.catch_up(again=True)
        state.restart_wait()
        return
    ask_for_prevotes(state)
    if state.prevote_term is not None:
        state.timers.set(BLOCK, state.now_ms + state.timeout.current_ms() // 2)


def check_quorum(state: RaftState) -> None:
    """As a leader without a commit: ask whether a majority hears us, and stop leading if not.

    Followers get the patience that a leader gets, because they may be busy with its block.
    """
    timeout_ms = state.timeout.current_ms()
    if state.unanswered_since_ms is None or len(state.heard) + 1 >= state.members.quorum:
        state.unanswered_since_ms = state.now_ms
        state.heard.clear()
    elif state.now_ms - state.unanswered_since_ms >= state.patience * (timeout_ms // 2):
        state.stop_leading("no majority answered its leader")
        return
    state.broadcast(make_status(state, StatusResponders.EVERYBODY))
    state.timers.set(QUORUM, state.now_ms + timeout_ms // 2)


def send_status(state: RaftState) -> None:
    """Send our STATUS to everybody unless blocks are being committed, and fetch blocks that we miss."""
    if not state.progressed:
        state.broadcast(make_status(state, StatusResponders.HELPERS))
        if state.is_behind:
            state.catch_up(again=True)
    state.progressed = False


# --- Catching up, and helping replicas that are behind ----------------------------------------------------------------


def on_status(state: RaftState, validator: int, message: Status) -> None:
    """Learn from a sender that is ahead, and help one that is behind."""
    certificate = message.certificate
    if state.members.certified_height(certificate) != message.height:
        state.fault(validator, "a STATUS without the certificate of its height")
        return
    if certificate is not None and message.height > state.head.height:
        if not state.members.is_certificate(certificate, VoteType.COMMIT):
            state.fault(validator, "a STATUS with a bad certificate")
            return
        use_commit_certificate(state, certificate, validator)
    if message.entered and message.view >= state.view:
        state.follow(message.view)
        if validator == state.primary and message.view == state.view and state.suspects_leader:
            state.restart_wait()
    if message.ask is not StatusResponders.NOBODY and state.members.position is not None:
        send_missing(state, validator, message)


def send_missing(state: RaftState, validator: int, message: Status) -> None:
    """Send what the sender of a STATUS lacks, or just our STATUS if it asked whether we are alive."""
    is_behind = message.height < state.head.height
    own_status = make_status(state, StatusResponders.NOBODY)
    knows_less = (message.view, message.entered) < (own_status.view, own_status.entered)
    if is_behind or knows_less or message.ask is StatusResponders.EVERYBODY:
        state.send(validator, own_status)
    if message.height == state.head.height and message.view <= state.view and state.may_vote:
        for vote in votes_in_flight(state, message.proposal):
            state.send(validator, vote, after=state.last_token())


def use_commit_certificate(state: RaftState, certificate: Certificate, witness: int) -> None:
    """Use a valid commit certificate that a validator has shown: to commit, or to catch up."""
    state.halt_if_vote_missing(certificate, VoteType.COMMIT)
    state.record_certified(certificate, (witness,))
    if certificate.height == state.height and state.slot.decided is None:
        state.slot.decided = certificate
    elif certificate.height > state.height:
        state.catch_up()
    state.follow(certificate.view)


def on_caught_up(state: RaftState, event: CaughtUp) -> None:
    """Continue from the block up to which the host has caught up."""
    certificate = event.certificate
    assert certificate.height == event.header.height, "the certificate must belong to the block"
    if certificate.height > state.head.height:
        state.halt_if_vote_missing(certificate, VoteType.COMMIT)
        finish_height(state, certificate)


def on_peer_connected(state: RaftState, validator: int) -> None:
    """Send a member that has reconnected what it may have missed."""
    if state.members.position is None:
        return
    if not state.started and not state.halted and validator not in state.hello_responses:
        state.send(validator, Hello(state.members.epoch, state.hello_nonce))
    state.send(validator, make_status(state, StatusResponders.HELPERS))


# --- Restarting from the vote log -------------------------------------------------------------------------------------


def restore_from_vote_log(state: RaftState, on_disk: PersistedState) -> None:
    """Read our promises from the vote log. Records about committed heights are ignored."""
    records = read_vote_log(state, on_disk, RECORD)
    if records is None:
        return
    for record in records:
        _restore_record(state, record)
    if state.head.certificate is not None:
        state.follow(state.head.certificate.view)


def _restore_record(state: RaftState, record: Record) -> None:
    if isinstance(record, HaltRecord):
        state.halt(VOTE_MISSING)
        return
    epoch = record.epoch if isinstance(record, TermRecord) else record.vote.epoch
    if epoch != state.members.epoch:
        # Promises end with their epoch.
        if epoch > state.members.epoch:
            state.halt(LOG_AHEAD)
        return
    if isinstance(record, TermRecord):
        if record.view >= state.view:
            state.view = record.view
            state.entered = record.entered
        return
    vote = record.vote
    if vote.height > state.height:
        state.halt(LOG_AHEAD)
    if vote.height == state.height:
        _restore_vote(state, record)


def _restore_vote(state: RaftState, record: VoteRecord) -> None:
    vote = record.vote
    state.follow(vote.view)
    state.votes[(vote.kind is VoteType.COMMIT, vote.view, vote.height)] = vote
    state.ballots.add(vote, verified=True)
    if record.header is not None:
        state.slot.blocks[vote.digest] = ProposedBlock(record.header, vote.digest, record.leaves, b"")
        state.slot.bodies_logged.add(vote.digest)


def answer_with_peers_last_votes(state: RaftState, validator: int, message: Hello) -> None:
    """Tell a replica that starts which of its votes we hold, and send our STATUS."""
    state.send(validator, HelloResponse(message.start, state.ballots.newest(validator), state.view))
    if state.members.position is not None:
        state.send(validator, make_status(state, StatusResponders.NOBODY))


def on_hello_response(state: RaftState, validator: int, message: HelloResponse) -> None:
    """Count an answer to our HELLO. Halt if it shows a vote of ours that our log lacks."""
    if message.start != state.hello_nonce or state.members.position is None:
        return
    if _is_forgotten(state, message):
        state.halt_for_missing_vote()
        return
    state.hello_responses.add(validator)
    if message.view > state.view and not state.started and not state.halted:
        # We may have promised this term and forgotten it. Bind ourselves again before we vote.
        state.bind(message.view, "others are in a later term")
    if not state.started and not state.halted and len(state.hello_responses) >= state.members.quorum - 1:
        state.started = True
        state.timers.clear(HELLO)
        resend_logged_votes(state)


def _is_forgotten(state: RaftState, message: HelloResponse) -> bool:
    vote = message.vote
    if vote is None or vote.signer != state.members.position or vote.height <= state.head.height:
        return False
    own = state.votes.get((vote.kind is VoteType.COMMIT, vote.view, vote.height))
    return own != vote and state.members.has_signed(vote.signer, vote)


def resend_logged_votes(state: RaftState) -> None:
    """Send our votes from before the start again, byte for byte."""
    for message in votes_in_flight(state):
        state.broadcast(message)
    state.broadcast(make_status(state, StatusResponders.HELPERS))
