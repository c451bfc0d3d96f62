"""The rules of PBFT: voting on a block, changing the view, timeouts, catching up and restarting (docs/spec/pbft.md).

Validators agree on one block at a time, although up to f of 3f + 1 may lie. The *head* is the last committed block.
Only the height above it is voted on, and ``state.slot`` has what is known about that height. The *host* is the node
around the replica, and does all I/O. ``PbftReplica`` passes each event to its rule, so start there to follow one. The
rules change the ``PbftState`` of ``consensus.pbft.state``, and add effects for the host to it.

The primary proposes a block. Each backup has its host check the block, and votes PREPARE. With a quorum of these votes
the block is *prepared*. A replica that has also executed it votes COMMIT, and a quorum of COMMITs commits it. Proposals
name transactions by their hashes (*leaves*); the transactions themselves are the *bodies*.

* A vote or a VIEW-CHANGE is a *promise*. It is synced to the vote log before it is sent, because a replica that forgot
  it in a crash could contradict itself. ``persist`` returns a *token*, which the message names in ``after``.
* A COMMIT also signs the result of execution. So the commit certificate proves the state too.
* A replica that has left a view never votes in it again. It votes in a later view once it has *entered* it.
* A new view opens on the highest head (``base``) in a quorum's VIEW-CHANGEs. If they show a prepared block above that,
  the view must propose the one of the highest view again (``selected``): somebody may have committed it.
* A replica *halts* if it may have forgotten a promise. It then follows the others without voting.

Example: of A, B, C and D, the primary A proposes block X at height 8, and then crashes. B has seen a quorum prepare X.
B, C and D time out and ask for view 1, and B's VIEW-CHANGE contains that certificate. So view 1 opens with base 7, and
its primary must propose X again.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import pairwise

from typing import override

from caretrace.protocol.block import ZERO_DIGEST, Certificate, ValidatorSet, VoteType, transactions_root
from caretrace.protocol.codec import DecodeError, encode
from consensus.engine import (
    BlockChecked,
    BlockDrafted,
    BlockExecuted,
    CaughtUp,
    CheckBlock,
    DraftBlock,
    Event,
    MessageReceived,
    PeerConnected,
    PeerFault,
    PersistedState,
    ReportEquivocation,
    Signer,
    TimerFired,
    TransactionsCensored,
    TransactionsPending,
    ViewEntered,
    ViewLeft,
)
from consensus.pbft.state import (
    AHEAD_MAX,
    MESSAGE,
    NO_SIGNATURE,
    RECORD,
    Complaint,
    HelloResponse,
    Message,
    NewView,
    PbftState,
    PreparedBlock,
    PreparedRecord,
    Record,
    SignedViewChange,
    Status,
    ViewChange,
    ViewChangeBody,
    ViewRecord,
    epoch_of,
    make_status,
    own_votes_to_resend,
    request_retransmission,
    send_view_catch_up_messages,
    view_and_height_of,
)
from consensus.replica import (
    BLOCK,
    HELLO,
    LOG_AHEAD,
    NEW_VIEW,
    RESEND,
    STATUS,
    STATUS_BUSY_MS,
    STATUS_IDLE_MS,
    VOTE_MISSING,
    CommittedBlock,
    PendingBlockCheck,
    ProposedBlock,
    Replica,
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


class PbftReplica(Replica[PbftState]):
    """One replica of PBFT, or an observer. See :class:`consensus.engine.Engine`."""

    def __init__(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        signer: Signer,
        *,
        rotation_blocks: int = 64,
        handover_height: int = 0,
        is_seated: bool = True,
    ) -> None:
        """Create the replica of a validator, or an observer if ``name`` is not among the validators.

        ``rotation_blocks`` is the chain's parameter of that name. ``handover_height`` is the height at which these
        validators took over. ``is_seated`` is False if the set contains this member with another key than the signer's.
        """
        super().__init__(
            Membership(name, chain_id, validators, signer, rotation_blocks, handover_height, is_seated=is_seated)
        )

    @override
    def _restore(self, head: CommittedBlock, now_ms: int, on_disk: PersistedState) -> PbftState:
        state = PbftState(self._members, head, now_ms)
        restore_from_vote_log(state, on_disk)
        return state

    @override
    def _on_event(self, event: Event) -> None:
        match event:
            case MessageReceived(peer, data):
                self._on_received(peer, data)
            case TimerFired(name):
                on_timer(self.state, name)
            case TransactionsPending(waiting):
                self.state.work_waiting = waiting
            case TransactionsCensored(primary):
                if primary == self.primary:
                    complain_about_primary(self.state)
            case BlockDrafted():
                on_block_drafted(self.state, event)
            case BlockChecked(digest, refusal):
                on_block_checked(self.state, digest, refusal)
            case BlockExecuted(digest, result):
                on_block_executed(self.state, digest, result)
            case CaughtUp():
                on_caught_up(self.state, event)
            case PeerConnected(peer):
                validator = self._members.positions.get(peer)
                if validator is not None and validator != self._members.position:
                    on_peer_connected(self.state, validator)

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
        epoch = epoch_of(message)
        view, height = view_and_height_of(message)
        ahead = max((epoch or 0) - self._members.epoch, view - self.state.view, height - self.state.height)
        if ahead > AHEAD_MAX:
            self.state.effects.append(
                PeerFault(peer, "a message of an epoch, a view or a height that nobody can have reached")
            )
            return
        validator = self._sender(peer, epoch)
        if validator is None:
            return
        # A busy primary may still be storing our head. One that is further behind cannot propose soon.
        if validator == self.state.primary and view == self.state.view and height >= self.state.head.height - 1:
            self.state.primary_heard_ms = self.state.now_ms
        self._dispatch(validator, message)

    def _dispatch(self, validator: int, message: Message) -> None:
        state = self.state
        match message:
            case Vote():
                state.record_height(validator, message.height - 1)
                self._on_vote(validator, message)
            case Proposal():
                self._on_proposal(validator, message)
            case Status():
                state.record_height(validator, message.height)
                on_status(state, validator, message)
            case ViewChange():
                on_view_change(state, validator, message)
            case NewView():
                on_new_view(state, validator, message)
            case Hello():
                answer_with_peers_last_votes(state, validator, message)
            case HelloResponse():
                on_hello_response(state, validator, message)
            case Complaint():
                on_complaint(state, validator, message)

    def _on_vote(self, validator: int, vote: Vote) -> None:
        is_commit = vote.kind is VoteType.COMMIT
        primary = self._members.primary(vote.view, vote.height)
        if vote.signer != validator or (vote.result != ZERO_DIGEST) != is_commit:
            self.state.fault(validator, "a vote of another member, or a result in the wrong kind of vote")
        elif not is_commit and (vote.kind is VoteType.PROPOSAL or validator == primary):
            self.state.fault(validator, "a PREPARE of the primary, or a PROPOSAL without its block")
        else:
            self._hold(vote)

    def _hold(self, vote: Vote) -> None:
        self.state.absent_since_ms.pop(vote.signer, None)
        contradicted = self.state.ballots.add(vote)
        if contradicted is not None:
            report_equivocation(self.state, contradicted, vote)
        request_retransmission_if_peer_ahead(self.state, vote.signer, vote.view, vote.height)

    def _on_proposal(self, validator: int, proposal: Proposal) -> None:
        state = self.state
        header = proposal.header
        if validator != self._members.primary(proposal.view, header.height):
            state.fault(validator, "a PROPOSAL from a member that is not its primary")
            return
        digest = header.digest()
        key = (header.height, validator)
        held = state.proposals.get(key)
        is_newer = held is None or held[0].view < proposal.view
        if is_newer and proposal.view >= state.view and 0 <= header.height - state.height < HEIGHTS_HELD:
            state.proposals[key] = (proposal, digest)
        self._hold(proposal_vote(proposal, digest, validator))


# --- The normal case: from a proposal to a committed block ------------------------------------------------------------
# Each rule looks at the state and does its step if it is due. All rules run in order after every event, so messages,
# checks and executions may arrive in any order.


def apply_rules(state: PbftState) -> None:
    """Apply the rules until nothing more is due."""
    while True:
        act_on_view_changes(state)
        choose_block(state)
        request_block_check(state)
        prepare(state)
        request_execution(state)
        record_prepared(state)
        commit(state)
        if not decide(state) and not (state.review_due and state.may_vote):
            return


def choose_block(state: PbftState) -> None:
    """Choose the block to vote on: the proposal of this view's primary, or our own if we are the primary."""
    slot = state.slot
    if slot.block is not None or not state.entered or state.head.height < state.base:
        return
    if slot.prepared is not None and slot.prepared.certificate.view == state.view:
        set_block_to_vote_on(state, slot.blocks[slot.prepared.certificate.digest])
    elif state.is_primary:
        choose_block_as_primary(state)
    else:
        held = state.proposals.get((state.height, state.primary))
        if held is not None and held[0].view == state.view:
            accept_proposal(state, *held)


def choose_block_as_primary(state: PbftState) -> None:
    """As the primary: continue with our proposal, repeat the block that the view requires, or ask for a draft."""
    slot = state.slot
    own = state.own_vote(VoteType.PREPARE)
    digest = state.required if own is None else own.digest
    if digest != ZERO_DIGEST:
        block = slot.blocks.get(digest) or _block_from_changes(state, digest)
        if block is not None:
            set_block_to_vote_on(state, block)
    elif state.may_vote and slot.drafting != (state.view, state.height):
        slot.drafting = (state.view, state.height)
        state.effects.append(DraftBlock(state.view, state.height))


def _block_from_changes(state: PbftState, digest: bytes) -> ProposedBlock | None:
    """Return a block that a VIEW-CHANGE contains."""
    for _, message in sorted(state.changes.items()):
        prepared = message.signed.change.prepared
        if prepared is not None and prepared.certificate.digest == digest:
            return ProposedBlock(prepared.header, digest, message.leaves, b"")
    return None


def accept_proposal(state: PbftState, proposal: Proposal, digest: bytes) -> None:
    """As a backup: accept a proposal that this view allows. An invalid proposal makes us leave the view."""
    primary = state.primary
    required = state.required
    header = proposal.header
    if required == ZERO_DIGEST and header.first_view != proposal.view:
        # A block of an earlier view is allowed only by a NEW-VIEW that requires it. That may still arrive.
        return
    ballot = state.ballots.ballot(primary, VoteType.PREPARE)
    if ballot is None or ballot.statement != (state.view, digest, ZERO_DIGEST) or not state.ballots.is_signed(ballot):
        del state.proposals[(state.height, primary)]
        return
    objection = "a proposal of another block than its view requires" if required not in (ZERO_DIGEST, digest) else None
    objection = objection or find_header_error(state, header, len(proposal.leaves))
    if objection is not None:
        state.fault(primary, objection)
        del state.proposals[(state.height, primary)]
        if state.may_vote:
            start_view_change(state, state.view + 1, f"the primary sent {objection}")
        return
    block = state.slot.blocks.get(digest)
    if block is None:
        block = ProposedBlock(header, digest, proposal.leaves, proposal.bodies)
    set_block_to_vote_on(state, block)


def request_block_check(state: PbftState) -> None:
    """Ask the host to check another member's block before we vote for it. Our own draft needs no check."""
    slot = state.slot
    block = state.slot.block
    if block is None or block.checked or block.refused:
        return
    if slot.checking is None or slot.checking.digest != block.digest:
        certified = _is_certified(state, block)
        slot.checking = PendingBlockCheck(block.digest, certified)
        voters = [voter for voter in state.ballots.voters(block.digest) if voter != state.members.position]
        if slot.prepared is not None and slot.prepared.certificate.digest == block.digest:
            voters += slot.prepared.certificate.signers
        holders = dict.fromkeys(state.members.names[voter] for voter in [state.primary, *voters])
        holders.pop(state.members.name, None)
        state.effects.append(CheckBlock(block.header, block.leaves, block.bodies, certified, tuple(holders)))


def _is_certified(state: PbftState, block: ProposedBlock) -> bool:
    prepared = state.slot.prepared
    return block.digest == state.required or (prepared is not None and prepared.certificate.digest == block.digest)


def on_block_checked(state: PbftState, digest: bytes, refusal: str | None) -> None:
    """Store the host's verdict. If it refuses the block, leave the view."""
    slot = state.slot
    asked = slot.checking
    if asked is None or asked.digest != digest:
        return
    slot.checking = None
    block = slot.blocks.get(digest)
    if block is None:
        return
    if refusal is None:
        block.checked = True
        # Attack: a faulty member sends false bodies to replicas that have the real ones, which would pass them on.
        block.bodies = b""
    elif block is slot.block and (asked.certified or not _is_certified(state, block)):
        block.refused = True
        # After each primary was refused once, only the timer ends a view. Otherwise, if clocks differ, views would
        # change at the speed of the network and fill the vote log.
        if state.may_vote and state.timeout.failed_views < len(state.members.names):
            start_view_change(state, state.view + 1, f"this node refused the proposed block: {refusal}")


def prepare(state: PbftState) -> None:
    """Vote once for each view and height: as the primary with the proposal, as a backup with PREPARE."""
    block = state.slot.block
    if block is None or not block.checked or not state.may_vote or state.own_vote(VoteType.PREPARE) is not None:
        return
    kind = VoteType.PROPOSAL if state.is_primary else VoteType.PREPARE
    vote = state.members.vote(kind, state.view, state.height, block.digest)
    state.votes[(False, state.view, state.height)] = vote
    state.ballots.add(vote, verified=True)
    if kind is VoteType.PREPARE:
        state.broadcast(vote, after=state.persist(VoteRecord(vote, None, ())))
        return
    token = state.persist(VoteRecord(vote, block.header, block.leaves), bodies_of=block.digest)
    state.broadcast(Proposal(state.view, block.header, block.leaves, block.bodies, vote.signature), after=token)


def record_prepared(state: PbftState) -> None:
    """Keep the prepared certificate once a quorum has voted for the block in this view."""
    slot = state.slot
    block = state.slot.block
    if block is None or not block.checked:
        return
    if slot.prepared is None or slot.prepared.certificate.view < state.view:
        certificate = state.ballots.prepared(state.view, block.digest)
        if certificate is not None:
            slot.prepared = PreparedBlock(certificate, block.header)
            slot.prepared_logged = False


def commit(state: PbftState) -> None:
    """Vote to commit a block that is prepared in this view and executed. First log its certificate and bodies."""
    slot = state.slot
    if slot.prepared is None or slot.executed is None or not state.may_vote or not state.entered:
        return
    certificate = slot.prepared.certificate
    if certificate.view != state.view or certificate.digest != slot.executed[0]:
        return
    if state.own_vote(VoteType.COMMIT) is not None:
        return
    vote = state.members.vote(VoteType.COMMIT, state.view, state.height, *slot.executed)
    state.votes[(True, state.view, state.height)] = vote
    state.ballots.add(vote, verified=True)
    promise = VoteRecord(vote, None, ())
    slot.commit_token = state.persist(*state.prepared_records(), promise, bodies_of=certificate.digest)
    state.broadcast(vote, after=slot.commit_token)


def decide(state: PbftState) -> bool:
    """Commit the block that a quorum of COMMITs names, if our result is the same. Return True if it was committed."""
    delivered = deliver_decided_block(state)
    if delivered is None:
        return False
    record_absent_validators(state, delivered[0].digest)
    finish_height(state, *delivered)
    complain_if_primary_absent(state)
    return True


def finish_height(state: PbftState, certificate: Certificate, latency_ms: int | None = None) -> None:
    """Make a committed block the head. Either this replica has decided it, or the host has caught up."""
    state.enter_next_height(CommittedBlock(certificate.height, certificate.digest, certificate.result, certificate))
    state.timeout.committed(latency_ms)
    enter_certified_view(state, certificate)
    state.truncate()
    if state.timers.is_set(BLOCK):
        start_block_timer(state)


# --- Changing the view ------------------------------------------------------------------------------------------------
# The view number only grows. After a replica has asked for a later view, it does not vote in an earlier one again, even
# after a restart. It still accepts commit certificates of any view. If it left alone, the others follow it after a
# while.


VIEW_MS_MIN = 10_000


def start_view_change(state: PbftState, view: int, reason: str) -> None:
    """Leave the current view and ask for a later one. The VIEW-CHANGE carries the prepared certificate."""
    assert state.may_vote, "a VIEW-CHANGE is a promise"
    assert view > state.view, "views only grow"
    state.view = view
    state.entered = False
    state.new_view = None
    state.effects.append(ViewLeft(view, reason))
    state.complaints.clear()
    state.timeout.failed_views += 1
    state.slot.forget_proposals()
    prepared = state.slot.prepared
    bodies_of = None if prepared is None else prepared.certificate.digest
    state.persist(*state.prepared_records(), state.view_record(), bodies_of=bodies_of)
    state.timers.clear(BLOCK)
    state.timers.clear(NEW_VIEW)
    send_view_change(state)


def send_view_change(state: PbftState) -> None:
    """Send our current VIEW-CHANGE to everybody. A timer repeats this after half the timeout."""
    state.broadcast(own_view_change(state), after=state.last_token())
    state.timers.set(RESEND, state.now_ms + state.timeout.current_ms() // 2)


def own_view_change(state: PbftState) -> ViewChange:
    """Return our VIEW-CHANGE into the view that we wait for. It is rebuilt if a block was committed since."""
    assert state.may_vote, "a VIEW-CHANGE is a promise"
    assert not state.entered, "no VIEW-CHANGE for a view that was entered"
    members = state.members
    head = state.head
    prepared = state.slot.prepared
    assert members.position is not None, "an observer changes no view"
    change = ViewChangeBody(members.epoch, members.position, state.view, head.height, head.certificate, prepared)
    held = state.changes.get(members.position)
    if held is None or held.signed.change != change:
        preimage = SignedViewChange(change, NO_SIGNATURE).preimage(members.chain_id)
        leaves = () if prepared is None else state.slot.blocks[prepared.certificate.digest].leaves
        held = ViewChange(SignedViewChange(change, members.sign(preimage)), leaves)
        state.changes[members.position] = held
        state.review_due = True
    return held


def enter_view(state: PbftState, view: int, base: int, selected: bytes, new_view: NewView | None) -> None:
    """Enter a view that a NEW-VIEW, or a commit certificate of this view, has opened."""
    state.view = view
    state.entered = True
    state.new_view = new_view
    state.base = base
    state.selected = selected
    state.stays_until_ms = state.now_ms + VIEW_MS_MIN
    state.complaints.clear()
    state.slot.forget_proposals()
    state.review_due = True
    for timer in (BLOCK, NEW_VIEW, RESEND):
        state.timers.clear(timer)
    state.effects.append(ViewEntered(view, state.members.names[state.primary]))


def enter_certified_view(state: PbftState, certificate: Certificate) -> bool:
    """Enter the view of our head's certificate unless we are in it. Return True if entered; then the caller logs it.

    A commit in a view proves that the view allowed this block. If an earlier view had committed a block at the next
    height, every NEW-VIEW of this view would have started above this block.
    """
    assert certificate.height == state.head.height
    if certificate.view < state.view or (certificate.view == state.view and state.entered):
        return False
    # Keep the certificate of the later view: it lets others enter that view too.
    state.head = replace(state.head, certificate=certificate)
    enter_view(state, certificate.view, certificate.height, ZERO_DIGEST, None)
    return True


def cross_check_certificate(state: PbftState, certificate: Certificate, kind: VoteType) -> None:
    """Compare the votes in a valid certificate with those that we know.

    Halt if it contains a vote of ours that our log lacks. Accuse members that have sent us a different vote.
    """
    state.halt_if_vote_missing(certificate, kind)
    for held, shown in state.ballots.contradictions(certificate, kind):
        report_equivocation(state, held, shown)


def use_commit_certificate(state: PbftState, certificate: Certificate, witness: int) -> None:
    """Use a valid commit certificate that a validator has shown: to commit, to catch up, or to enter its view."""
    cross_check_certificate(state, certificate, VoteType.COMMIT)
    state.record_certified(certificate, (witness,))
    if certificate.height > state.head.height:
        if certificate.height == state.height and state.slot.decided is None:
            state.slot.decided = certificate
        elif certificate.height > state.height:
            state.catch_up()
    elif certificate.height == state.head.height and enter_certified_view(state, certificate):
        state.persist(state.view_record())


def on_view_change(state: PbftState, validator: int, message: ViewChange) -> None:
    """Keep the newest valid VIEW-CHANGE of each validator. Nothing in an invalid one is used."""
    change = message.signed.change
    if change.signer != validator:
        state.fault(validator, "a VIEW-CHANGE of another member")
        return
    held = state.changes.get(validator)
    newest = (-1, -1) if held is None else (held.signed.change.view, held.signed.change.height)
    if (change.view, change.height) > newest:
        objection = find_view_change_error(state.members, message.signed) or _leaves_objection(message)
        if objection is not None:
            state.fault(validator, objection)
            return
        state.changes[validator] = message
        state.review_due = True
        _learn_from(state, message.signed)
    # Two replicas that wait for the same view do not answer each other, because that would never end.
    is_behind = change.view < state.view or (change.view == state.view and state.entered)
    if is_behind and change.height == state.head.height:
        send_view_catch_up_messages(state, validator, change.view, False, ZERO_DIGEST)


def _leaves_objection(message: ViewChange) -> str | None:
    prepared = message.signed.change.prepared
    if prepared is None:
        return "a VIEW-CHANGE with leaves of no block" if message.leaves else None
    # Attack: with forged leaves, the new primary would propose a block that nobody can check.
    if len(message.leaves) != prepared.header.tx_count or transactions_root(message.leaves) != prepared.header.tx_root:
        return "a VIEW-CHANGE with leaves that its header does not name"
    return None


def _learn_from(state: PbftState, signed: SignedViewChange) -> None:
    change = signed.change
    if change.prepared is not None:
        cross_check_certificate(state, change.prepared.certificate, VoteType.PREPARE)
    if change.certificate is not None:
        use_commit_certificate(state, change.certificate, change.signer)


def on_new_view(state: PbftState, validator: int, message: NewView) -> None:
    """Enter a view if its primary shows a quorum for it. Any member may pass a NEW-VIEW on."""
    if message.view < state.view or not message.changes:
        return
    base, prepared = select_reproposal(message.changes)
    # A view can be opened by two quorums. The one with the higher base binds us, unless it is below our head.
    if message.view == state.view and state.entered and (base <= state.base or base < state.head.height):
        return
    objection = find_new_view_error(state.members, message, lambda signed: _is_known(state, signed))
    if objection is not None:
        state.fault(validator, objection)
        return
    enter_view(state, message.view, base, digest_to_repropose(prepared), message)
    state.persist(state.view_record())
    for signed in message.changes:
        _learn_from(state, signed)


def _is_known(state: PbftState, signed: SignedViewChange) -> bool:
    held = state.changes.get(signed.change.signer)
    return held is not None and held.signed == signed


def act_on_view_changes(state: PbftState) -> None:
    """Check the VIEW-CHANGEs we hold: follow others to a later view, wait for it, or open it as its primary."""
    if not state.review_due or not state.may_vote:
        return
    state.review_due = False
    ahead = sorted(_views(state, at_least=state.view + 1), reverse=True)
    if len(ahead) > state.members.faults_tolerated:
        # Of f + 1 members one is honest and had a good reason to leave. We go to the highest view that f + 1 of them
        # have reached. Attack: a single Byzantine member names a huge view.
        start_view_change(state, ahead[state.members.faults_tolerated], "enough other members have left")
    if state.entered:
        return
    if len(_views(state, at_least=state.view)) >= state.members.quorum and not state.timers.is_set(NEW_VIEW):
        state.timers.set(NEW_VIEW, state.now_ms + state.timeout.current_ms())
    _open_view(state)


def join_next_view_if_peer_waits(state: PbftState) -> None:
    """Go to the next view if a member waits there. Called before each STATUS.

    That member cannot come back, because its VIEW-CHANGE binds it. It timed out too early, or its clock was wrong.
    Attack: a Byzantine member asks for one view after the other. So each view lasts ``VIEW_MS_MIN``, and first commits
    a block if one is due.
    """
    if not (state.entered and state.may_vote and state.is_awaited) or state.now_ms < state.stays_until_ms:
        return
    if not state.progress_due or state.has_committed_in_view:
        start_view_change(state, state.view + 1, "a member waits alone in the next view")


def _views(state: PbftState, at_least: int) -> list[int]:
    views = [message.signed.change.view for message in state.changes.values()]
    return [view for view in views if view >= at_least]


def _open_view(state: PbftState) -> None:
    """Open the view that we wait for, if a quorum wants it and we are its primary."""
    members = state.members
    assert members.position is not None, "an observer changes no view"
    own_view_change(state)
    held = [message.signed for _, message in sorted(state.changes.items())]
    changes = tuple(signed for signed in held if signed.change.view == state.view)
    if len(changes) < members.quorum:
        return
    base, prepared = select_reproposal(changes)
    if members.primary(state.view, base + 1) != members.position:
        return
    unsigned = NewView(members.epoch, members.position, state.view, changes, NO_SIGNATURE)
    signature = members.sign(unsigned.preimage(members.chain_id))
    new_view = NewView(members.epoch, members.position, state.view, changes, signature)
    enter_view(state, state.view, base, digest_to_repropose(prepared), new_view)
    token = state.persist(state.view_record())
    state.broadcast(new_view, after=token)


def report_equivocation(state: PbftState, first: Vote, second: Vote) -> None:
    """Report two votes that contradict each other. A primary that proposes two blocks loses its view."""
    if second.signer in state.slot.accused:
        return
    state.slot.accused.add(second.signer)
    state.effects.append(ReportEquivocation(state.members.names[second.signer], encode(first), encode(second)))
    in_view = state.entered and (second.view, second.height) == (state.view, state.height)
    if in_view and second.kind is VoteType.PROPOSAL and state.may_vote:
        start_view_change(state, state.view + 1, "the primary proposed two blocks")


def request_retransmission_if_peer_ahead(state: PbftState, validator: int, view: int, height: int) -> None:
    """Ask a validator for help if it votes in a later view or at a later height."""
    if view > state.view or height > state.height + 1:
        request_retransmission(state, validator)


# --- What a new view may propose, and whether it is valid -------------------------------------------------------------
# ``select_reproposal`` computes what a new view may propose from the VIEW-CHANGEs of a quorum. The certificate of the
# highest view wins. If a block was committed in an earlier view, any quorum of changes contains an honest member that
# has prepared it in that view or a later one, or has committed it, and that says so.


def select_reproposal(changes: Iterable[SignedViewChange]) -> tuple[int, PreparedBlock | None]:
    """Return the height on which the view opens, and the block that it must propose again above it, if any.

    Changes of members below that height say nothing about the next one.
    """
    brought = [signed.change for signed in changes]
    base = max(change.height for change in brought)
    prepared = [change.prepared for change in brought if change.height == base and change.prepared is not None]
    if not prepared:
        return base, None
    return base, max(prepared, key=lambda candidate: (candidate.certificate.view, candidate.certificate.digest))


def digest_to_repropose(prepared: PreparedBlock | None) -> bytes:
    """Return the digest of the block that must be proposed again, or zero."""
    return ZERO_DIGEST if prepared is None else prepared.certificate.digest


def find_view_change_error(members: Membership, signed: SignedViewChange) -> str | None:
    """Return what is wrong with a VIEW-CHANGE, or None. Checks its signature and both certificates."""
    change = signed.change
    if change.epoch != members.epoch or change.view == 0:
        return "a VIEW-CHANGE into no view of this epoch"
    if not members.has_signed(change.signer, signed):
        return "a VIEW-CHANGE with a bad signature"
    certificate = change.certificate
    if members.certified_height(certificate) != change.height:
        return "a VIEW-CHANGE without the certificate of its height"
    if certificate is not None and not members.is_certificate(certificate, VoteType.COMMIT):
        return "a VIEW-CHANGE with a bad commit certificate"
    return None if change.prepared is None else _prepared_objection(members, signed, change.prepared)


def _prepared_objection(members: Membership, signed: SignedViewChange, prepared: PreparedBlock) -> str | None:
    certificate = prepared.certificate
    header = prepared.header
    change = signed.change
    if certificate.height != change.height + 1 or certificate.view >= change.view:
        return "a VIEW-CHANGE with a prepared certificate of another height or of no earlier view"
    if header.height != certificate.height or header.digest() != certificate.digest:
        return "a VIEW-CHANGE with a header that its prepared certificate does not name"
    if not members.is_certificate(certificate, VoteType.PREPARE):
        return "a VIEW-CHANGE with a bad prepared certificate"
    return None


def find_new_view_error(
    members: Membership, new_view: NewView, is_known: Callable[[SignedViewChange], bool]
) -> str | None:
    """Return what is wrong with a NEW-VIEW, or None. ``is_known`` tells which changes were already found valid."""
    signers = [signed.change.signer for signed in new_view.changes]
    if len(signers) < members.quorum or any(a >= b for a, b in pairwise(signers)):
        return "a NEW-VIEW without a quorum of distinct changes in order"
    if new_view.view == 0 or any(signed.change.view != new_view.view for signed in new_view.changes):
        return "a NEW-VIEW with changes into another view"
    base, _ = select_reproposal(new_view.changes)
    if new_view.signer != members.primary(new_view.view, base + 1):
        return "a NEW-VIEW from a member that is not its primary"
    if not members.has_signed(new_view.signer, new_view):
        return "a NEW-VIEW with a bad signature"
    for signed in new_view.changes:
        if not is_known(signed):
            objection = find_view_change_error(members, signed)
            if objection is not None:
                return objection
    return None


# --- Complaints -------------------------------------------------------------------------------------------------------
# Complaints are against a primary that proposes blocks but leaves out certain transactions, which the block timer
# cannot notice. Complaints of f members change nothing, so neither f Byzantine members nor one faulty host can end a
# view. Of f + 1 members that complain at least one is honest, so everyone who receives their complaints leaves the
# view.
#
# Complaints also skip the turn of a validator that is down. Otherwise each of its turns would cost a timeout.


def record_absent_validators(state: PbftState, digest: bytes) -> None:
    """Record the validators whose votes have not arrived for the block that is being committed."""
    voters = state.ballots.voters(digest)
    for validator in range(len(state.members.names)):
        if validator not in voters:
            state.absent_since_ms.setdefault(validator, state.now_ms)


def complain_if_primary_absent(state: PbftState) -> None:
    """Complain about the next block's primary if blocks have been committed without it for the timeout."""
    if state.now_ms - state.absent_since_ms.get(state.primary, state.now_ms) >= state.timeout.current_ms():
        complain_about_primary(state)


def complain_about_primary(state: PbftState) -> None:
    """Broadcast that the primary leaves out transactions, or is absent."""
    if state.members.position is None or state.is_primary or not state.entered or not state.may_vote:
        return
    state.broadcast(Complaint(state.members.epoch, state.view, state.height))
    _count_complaint(state, state.members.position)


def on_complaint(state: PbftState, validator: int, message: Complaint) -> None:
    """Count a complaint about the current primary. Members repeat their complaint while the reason lasts."""
    if message.epoch != state.members.epoch:
        return
    if message.view > state.view:
        request_retransmission(state, validator)
    elif message.view == state.view and state.members.primary(message.view, message.height) == state.primary:
        _count_complaint(state, validator)


def _count_complaint(state: PbftState, validator: int) -> None:
    state.complaints.add(validator)
    if len(state.complaints) > state.members.faults_tolerated and state.entered and state.may_vote:
        start_view_change(state, state.view + 1, "the primary keeps leaving out transactions, or has stopped voting")


# --- Timeouts ---------------------------------------------------------------------------------------------------------
# Before a replica gives up a view, it asks whether the others are alive and waits as long again. A replica that is cut
# off, or was suspended, does not hear a quorum and stays in its view. If it left, it could not vote there after it
# reconnects. A replica that learns of a commit fetches it instead of leaving. A primary that answers gets more time
# than a silent one (``wait_ends_ms``).


def update_timers(state: PbftState) -> None:
    """Start the timers that are needed and stop the others. Called after each event."""
    timers = state.timers
    if state.members.position is None:
        return
    if not (state.entered and state.progress_due):
        timers.clear(BLOCK)
    elif not timers.is_set(BLOCK):
        start_block_timer(state)
    timers.set_no_later(STATUS, state.now_ms + status_interval_ms(state))


def start_block_timer(state: PbftState) -> None:
    """Begin to wait for a commit."""
    state.waiting_since_ms = state.now_ms
    state.asked_if_alive = False
    state.timers.set(BLOCK, state.now_ms + state.timeout.current_ms() // 2)


def status_interval_ms(state: PbftState) -> int:
    """Return how often to send a STATUS: seldom while there is no work and no problem."""
    calm = state.entered and state.may_vote and not state.progress_due and not state.is_behind
    return STATUS_IDLE_MS if calm and not state.is_awaited else STATUS_BUSY_MS


def on_timer(state: PbftState, name: str) -> None:
    """Handle a timer that has fired, if it is due and still needed."""
    if not state.timers.is_due(name, state.now_ms):
        return
    if name == STATUS:
        join_next_view_if_peer_waits(state)
        send_status(state)
    elif name == HELLO and not state.started and not state.halted:
        broadcast_hello(state)
    elif name == BLOCK and state.entered and state.progress_due:
        on_block_timeout(state)
    elif name == NEW_VIEW and not state.entered and state.may_vote:
        start_view_change(state, state.view + 1, "the next primary did not open its view in time")
    elif name == RESEND and not state.entered and state.may_vote:
        send_view_change(state)


def on_block_timeout(state: PbftState) -> None:
    """Ask who is alive half a timeout before the wait ends. Then leave, if a quorum answered and we lack no commit."""
    half_ms = state.timeout.current_ms() // 2
    left_ms = state.wait_ends_ms(state.waiting_since_ms) - state.now_ms
    is_connected = state.asked_if_alive and len(state.heard) >= state.members.quorum - 1
    if left_ms > half_ms:
        state.asked_if_alive = False
        state.timers.set(BLOCK, state.now_ms + left_ms - half_ms)
    elif left_ms <= 0 and is_connected and not state.is_behind:
        start_view_change(state, state.view + 1, "no block was committed in time")
    else:
        state.asked_if_alive = True
        state.heard.clear()
        state.broadcast(make_status(state, StatusResponders.EVERYBODY))
        state.timers.set(BLOCK, state.now_ms + half_ms)


def send_status(state: PbftState) -> None:
    """Send our STATUS to everybody unless blocks are being committed, and fetch blocks that we miss."""
    if not state.progressed:
        state.broadcast(make_status(state, StatusResponders.HELPERS))
        if state.is_behind:
            state.catch_up(again=True)
    state.progressed = False


# --- Catching up, and helping replicas that are behind ----------------------------------------------------------------


def on_status(state: PbftState, validator: int, message: Status) -> None:
    """Learn from a sender that is ahead, and help one that is behind."""
    certificate = message.certificate
    if message.signer != validator or not state.members.has_signed(validator, message):
        state.fault(validator, "a STATUS that its sender did not sign")
        return
    if state.members.certified_height(certificate) != message.height:
        state.fault(validator, "a STATUS without the certificate of its height")
        return
    if certificate is not None and _is_news(state, message):
        if not state.members.is_certificate(certificate, VoteType.COMMIT):
            state.fault(validator, "a STATUS with a bad certificate")
            return
        use_commit_certificate(state, certificate, validator)
    if message.view > state.view:
        request_retransmission(state, validator)
    if message.ask is not StatusResponders.NOBODY and state.members.position is not None:
        answer_status(state, validator, message)


def _is_news(state: PbftState, message: Status) -> bool:
    assert message.certificate is not None
    view = message.certificate.view
    is_later_view = view > state.view or (view == state.view and not state.entered)
    return message.height > state.head.height or (message.height == state.head.height and is_later_view)


def answer_status(state: PbftState, validator: int, message: Status) -> None:
    """Send what the sender of a STATUS lacks, or just our STATUS if it asked whether we are alive."""
    if message.height < state.head.height or message.ask is StatusResponders.EVERYBODY:
        state.send(validator, make_status(state, StatusResponders.NOBODY))
    if message.height == state.head.height and message.view <= state.view:
        send_view_catch_up_messages(state, validator, message.view, message.entered, message.proposal)


def on_caught_up(state: PbftState, event: CaughtUp) -> None:
    """Continue from the block up to which the host has caught up."""
    certificate = event.certificate
    assert certificate.height == event.header.height, "the certificate must belong to the block"
    if certificate.height > state.head.height:
        cross_check_certificate(state, certificate, VoteType.COMMIT)
        finish_height(state, certificate)


def on_peer_connected(state: PbftState, validator: int) -> None:
    """Send a member that has reconnected what it may have missed."""
    if state.members.position is None:
        return
    if not state.started and not state.halted and validator not in state.hello_responses:
        state.send(validator, Hello(state.members.epoch, state.hello_nonce))
    state.send(validator, make_status(state, StatusResponders.HELPERS))
    own = state.changes.get(state.members.position)
    if not state.entered and state.may_vote and own is not None:
        state.send(validator, own, after=state.last_token())


# --- Restarting from the vote log -------------------------------------------------------------------------------------
# A disk can be restored from an old copy without anyone noticing. So a replica that starts asks the others for the
# newest statements of its own key. It votes only once the answers, together with itself, make a quorum
# (docs/spec/pbft.md, "Starting").


def restore_from_vote_log(state: PbftState, on_disk: PersistedState) -> None:
    """Read our promises from the vote log. Records about committed heights are ignored."""
    records = read_vote_log(state, on_disk, RECORD)
    if records is None:
        return
    for record in records:
        _restore_record(state, record)
    own = state.own_vote(VoteType.PREPARE)
    state.slot.forget_proposals(None if own is None else own.digest)
    if state.head.certificate is not None:
        enter_certified_view(state, state.head.certificate)


def _restore_record(state: PbftState, record: Record) -> None:
    slot = state.slot
    epoch = _epoch_of(record)
    if epoch is not None and epoch != state.members.epoch:
        # Promises end with their epoch.
        if epoch > state.members.epoch:
            state.halt(LOG_AHEAD)
        return
    if isinstance(record, ViewRecord):
        state.view = record.view
        state.entered = record.entered
        state.base = record.base
        state.selected = record.selected
        state.new_view = record.new_view
        return
    if isinstance(record, HaltRecord):
        state.halt(VOTE_MISSING)
        return
    height = record.vote.height if isinstance(record, VoteRecord) else record.certificate.height
    if height > state.height:
        state.halt(LOG_AHEAD)
    if height != state.height:
        return
    if isinstance(record, VoteRecord):
        vote = record.vote
        state.votes[(vote.kind is VoteType.COMMIT, vote.view, vote.height)] = vote
        state.ballots.add(vote, verified=True)
        if record.header is not None:
            slot.blocks[vote.digest] = ProposedBlock(record.header, vote.digest, record.leaves, b"")
            slot.bodies_logged.add(vote.digest)
    elif isinstance(record, PreparedRecord):
        digest = record.certificate.digest
        slot.prepared = PreparedBlock(record.certificate, record.header)
        slot.prepared_logged = True
        slot.bodies_logged.add(digest)
        slot.blocks.setdefault(digest, ProposedBlock(record.header, digest, record.leaves, b""))


def _epoch_of(record: Record) -> int | None:
    match record:
        case VoteRecord(vote, _, _):
            return vote.epoch
        case PreparedRecord(certificate, _, _):
            return certificate.epoch
        case ViewRecord():
            return record.epoch
    return None


def answer_with_peers_last_votes(state: PbftState, validator: int, message: Hello) -> None:
    """Tell a replica that starts which of its statements we hold, and send our STATUS."""
    change = state.changes.get(validator)
    state.send(
        validator,
        HelloResponse(message.start, state.ballots.newest(validator), None if change is None else change.signed),
    )
    if state.members.position is not None:
        state.send(validator, make_status(state, StatusResponders.NOBODY))


def on_hello_response(state: PbftState, validator: int, message: HelloResponse) -> None:
    """Count an answer to our HELLO. Halt if it shows a statement of ours that our log lacks."""
    if message.start != state.hello_nonce or state.members.position is None:
        return
    if _is_forgotten(state, message):
        state.halt_for_missing_vote()
        return
    state.hello_responses.add(validator)
    if not state.started and not state.halted and len(state.hello_responses) >= state.members.quorum - 1:
        state.started = True
        state.timers.clear(HELLO)
        resend_logged_votes(state)


def _is_forgotten(state: PbftState, message: HelloResponse) -> bool:
    members = state.members
    vote = message.vote
    if vote is not None and vote.signer == members.position and vote.height > state.head.height:
        own = state.votes.get((vote.kind is VoteType.COMMIT, vote.view, vote.height))
        if own != vote and members.has_signed(vote.signer, vote):
            return True
    signed = message.change
    if signed is not None and signed.change.signer == members.position and signed.change.view > state.view:
        return members.has_signed(signed.change.signer, signed)
    return False


def resend_logged_votes(state: PbftState) -> None:
    """Send our votes and our VIEW-CHANGE from before the start again, byte for byte."""
    state.review_due = True
    if not state.entered:
        send_view_change(state)
    for message in own_votes_to_resend(state):
        state.broadcast(message)
    state.broadcast(make_status(state, StatusResponders.HELPERS))
