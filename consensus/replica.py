"""What a replica does under both protocols: its timers, its state, its start, and the steps that a block takes.

``pbft.replica`` and ``raft.replica`` add the rules of their protocol. The *host* is the node around the replica, and
does all I/O (``consensus.engine``). The *head* is the last committed block. Only the height above it, the *height in
flight*, is voted on. A validator is known by its *position* in the validator set. An observer has none.

A block is drafted or proposed, checked, executed, decided by a quorum of COMMITs, and then delivered to the host.

A vote is a *promise*, so it is written to the vote log before it is sent. After each start, a replica sends HELLO, and
the others ANSWER with the newest statements of its key. It votes only once they make a quorum together with itself. If
one shows a statement that its log lacks, it *halts*: it follows the others without voting.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from caretrace.protocol.block import Certificate, Header, VoteType
from caretrace.protocol.codec import DecodeError, Form, Value, encode
from consensus.engine import (
    BlockDrafted,
    Broadcast,
    CancelTimer,
    CatchUp,
    DeliverBlock,
    Effect,
    Event,
    ExecuteBlock,
    Halt,
    PeerFault,
    PeerInLaterEpoch,
    PersistedState,
    PersistVotes,
    Send,
    SetTimer,
    ViewEntered,
    ViewLeft,
)
from consensus.votes import BODIES_BYTES_MAX, HaltRecord, Hello, Leaves, Membership, Proposal, Vote, VoteCollector

# --- Timers -----------------------------------------------------------------------------------------------------------


TIMEOUT_MS_MIN = 1_000
TIMEOUT_MS_MAX = 30_000
LATENCY_FACTOR = 4
LATENCY_WEIGHT = 8
# A primary that answers may only be busy, and its successor would be as busy. It gets this many timeouts for a commit.
PATIENCE = 4

# The names of the timers:
# * BLOCK: the wait for a commit.
# * NEW_VIEW: in PBFT, the wait for the next primary to open its view.
# * QUORUM: in Raft, the leader's check that a majority still hears it.
# * RESEND: repeats a VIEW-CHANGE or a candidacy.
# * STATUS: repeats the STATUS, which tells the others this replica's view and height.
# * HELLO: repeats the HELLO after a start.
BLOCK = "block"
NEW_VIEW = "new-view"
QUORUM = "quorum"
RESEND = "resend"
STATUS = "status"
HELLO = "hello"

STATUS_BUSY_MS = 1_000
STATUS_IDLE_MS = 5_000


class CommitTimeout:
    """How long to wait for a commit. ``failed_views`` counts the views that were given up since the last commit.

    The timeout is four times the usual time to a commit, but at least 1 s. It doubles with each view that was given up
    since the last commit, up to 30 s.
    """

    def __init__(self) -> None:
        self.failed_views = 0
        self._latency_ms = 0

    def committed(self, latency_ms: int | None) -> None:
        """Record a commit, and the time since its proposal if this replica saw the proposal."""
        self.failed_views = 0
        if latency_ms is not None:
            # The average starts at 0, so that a slow first commit counts for only an eighth.
            self._latency_ms = (self._latency_ms * (LATENCY_WEIGHT - 1) + latency_ms) // LATENCY_WEIGHT

    def current_ms(self) -> int:
        """Return how long to wait for the next commit, or for a NEW-VIEW."""
        usual = max(TIMEOUT_MS_MIN, LATENCY_FACTOR * self._latency_ms)
        doublings = min(self.failed_views, TIMEOUT_MS_MAX.bit_length())
        return int(min(usual << doublings, TIMEOUT_MS_MAX))


class Timers:
    """The deadlines of named timers.

    Moving a deadline later causes no effect: the host's timer fires at the old time and is then set again.
    """

    def __init__(self, effects: list[Effect]) -> None:
        self._effects = effects
        self._deadlines: dict[str, int] = {}
        self._armed: dict[str, int] = {}

    def set(self, name: str, at_ms: int) -> None:
        """Set the deadline of a timer, replacing its current one."""
        self._deadlines[name] = at_ms
        armed = self._armed.get(name)
        if armed is None or at_ms < armed:
            self._arm(name, at_ms)

    def set_no_later(self, name: str, at_ms: int) -> None:
        """Set the deadline of a timer unless its current one is earlier."""
        deadline = self._deadlines.get(name)
        if deadline is None or at_ms < deadline:
            self.set(name, at_ms)

    def is_set(self, name: str) -> bool:
        """Tell whether a timer is running."""
        return name in self._deadlines

    def clear(self, name: str) -> None:
        """Stop a timer."""
        if self._deadlines.pop(name, None) is not None and self._armed.pop(name, None) is not None:
            self._effects.append(CancelTimer(name))

    def is_due(self, name: str, now_ms: int) -> bool:
        """Handle a firing of the host's timer. If the deadline has passed, stop the timer and return True."""
        self._armed.pop(name, None)
        deadline = self._deadlines.get(name)
        if deadline is None:
            return False
        if now_ms < deadline:
            self._arm(name, deadline)
            return False
        del self._deadlines[name]
        return True

    def _arm(self, name: str, at_ms: int) -> None:
        self._armed[name] = at_ms
        self._effects.append(SetTimer(name, at_ms))


# --- State ------------------------------------------------------------------------------------------------------------


ASK_INTERVAL_MS = 1_000
HELLO_INTERVAL_MS = 1_000
# The reasons for a halt, which operators see. ``testnet/cluster.py`` searches them for "needs a new node key".
VOTE_MISSING = (
    "others hold a statement signed by this node's key that is missing from its vote log: the log was lost or restored "
    "from a copy, or a second process uses the key. To vote again, it needs a new node key, appointed by the "
    "organisation key"
)
LOG_LOST = (
    "the vote log was lost or damaged, so what this node has promised is unknown. To vote again, it needs a new node "
    "key, appointed by the organisation key"
)
LOG_AHEAD = "the vote log is ahead of the ledger: the ledger was restored from an older copy"


@dataclass(slots=True)
class ProposedBlock:
    """A block for the height in flight. ``checked`` is set once the host has found it valid and has its bodies."""

    header: Header
    digest: bytes
    leaves: Leaves
    bodies: bytes
    checked: bool = False
    refused: bool = False


@dataclass(frozen=True, slots=True)
class PendingBlockCheck:
    """A check that the host was asked for and has not answered."""

    digest: bytes
    certified: bool


@dataclass(slots=True, kw_only=True)
class Slot:
    """What a replica knows about the height in flight. It is discarded when that height is committed.

    Attributes:
        block: the block that the primary of the current view proposes.
        blocks: every block of this height that may still matter, by digest: proposed, promised or executed.
        bodies_logged: digests of the blocks whose bodies are in the vote log.
        decided: the commit certificate, once it is known.
        drafting: view and height of the block that the host was asked to build.
        checking: the outstanding check.
        executing: digest of the block whose execution is outstanding.
        executed: digest of the block that was executed last, and of its result.
        commit_token: the persist that our last COMMIT waits for.
        adopted_ms: when this replica accepted the proposal of the current view.
        accused: members that were already accused of contradicting themselves, so that each is accused once.
    """

    block: ProposedBlock | None = None
    blocks: dict[bytes, ProposedBlock] = field(default_factory=dict)
    bodies_logged: set[bytes] = field(default_factory=set)
    decided: Certificate | None = None
    drafting: tuple[int, int] | None = None
    checking: PendingBlockCheck | None = None
    executing: bytes | None = None
    executed: tuple[bytes, bytes] | None = None
    commit_token: int | None = None
    adopted_ms: int | None = None
    accused: set[int] = field(default_factory=set)

    def forget_proposals(self, *wanted: bytes | None) -> None:
        """Drop the proposals of a view that was left, except blocks that were executed or are ``wanted``."""
        kept = {self.executed[0] if self.executed else None, self.executing, *wanted}
        self.blocks = {digest: block for digest, block in self.blocks.items() if digest in kept}
        self.block = None
        self.drafting = None
        self.adopted_ms = None


@dataclass(frozen=True, slots=True)
class CommittedBlock:
    """The last committed block: its height, its digest, the digest of its result, and the certificate of both.

    ``certificate`` is None at height 0, and for a block that was certified by the validators of another epoch.
    """

    height: int
    digest: bytes
    result: bytes
    certificate: Certificate | None


class ReplicaState[SlotT: Slot]:
    """What a replica remembers under either protocol.

    Attributes:
        view: the view (in Raft: the term) that this replica is bound to.
        entered: whether the primary is known to lead this view.
        hello_nonce, hello_responses: the nonce of this start, and the members that have answered it.
        started, halted: whether the start is finished, and whether this replica must not vote any more.
        proposals: the newest proposal of each primary with its digest, for the heights that are kept.
        votes: our own votes above the head, by (is COMMIT, view, height).
        heights: the height that each other validator has reported as committed.
        known_heights: the highest block that each validator is known to have.
        certified_height: the highest block for which a certificate was seen.
        heard: the members that have sent something since everybody was last asked.
        primary_heard_ms: when the primary last showed that it works in this view.
        patience: how many timeouts a primary gets if it keeps answering.
        progressed: whether a block was committed since the last STATUS was due.
    """

    def __init__(self, members: Membership, head: CommittedBlock, now_ms: int, slot: SlotT) -> None:
        self.members = members
        self.now_ms = now_ms
        self.effects: list[Effect] = []
        self.timers = Timers(self.effects)
        self.timeout = CommitTimeout()
        self.head = head
        self.slot = slot
        self.view = 0
        self.entered = True
        self.hello_nonce = bytes(16)
        self.hello_responses: set[int] = set()
        self.started = False
        self.halted = False
        self.work_waiting = False
        self.ballots = VoteCollector(members, head.height + 1)
        self.proposals: dict[tuple[int, int], tuple[Proposal, bytes]] = {}
        self.votes: dict[tuple[bool, int, int], Vote] = {}
        self.heights: dict[int, int] = {}
        self.known_heights: dict[int, int] = {}
        self.certified_height = head.height
        self.heard: set[int] = set()
        self.primary_heard_ms = now_ms
        self.patience = PATIENCE
        self.progressed = False
        self._asked_ms: dict[int, int] = {}
        self._fetching = 0
        self._token = 0

    @property
    def height(self) -> int:
        """The height in flight."""
        return self.head.height + 1

    @property
    def may_vote(self) -> bool:
        """Whether this replica may vote: it is a validator, has finished its start and has not halted."""
        return self.started and not self.halted

    @property
    def primary(self) -> int:
        """The position of the member that proposes at the height in flight in this view."""
        return self.members.primary(self.view, self.height)

    @property
    def is_primary(self) -> bool:
        """Whether this replica proposes at the height in flight in this view."""
        return self.primary == self.members.position

    @property
    def has_committed_in_view(self) -> bool:
        """Whether the newest block was committed in the current view."""
        certificate = self.head.certificate
        return certificate is not None and certificate.view == self.view

    @property
    def is_behind(self) -> bool:
        """Whether a certificate was seen for a block that is not committed here."""
        return self.certified_height > self.head.height

    def wait_ends_ms(self, since_ms: int) -> int:
        """Return when a wait for a commit ends: after the primary was silent for the timeout, or patience is over."""
        timeout_ms = self.timeout.current_ms()
        block = self.slot.block
        if not self.entered or (block is not None and block.refused):
            return since_ms + timeout_ms
        heard_ms = self.now_ms if self.is_primary else max(since_ms, self.primary_heard_ms)
        return min(heard_ms + timeout_ms, since_ms + min(self.patience * timeout_ms, TIMEOUT_MS_MAX))

    def own_vote(self, kind: VoteType) -> Vote | None:
        """Return our vote at the height in flight in this view. A PROPOSAL counts as a PREPARE."""
        return self.votes.get((kind is VoteType.COMMIT, self.view, self.height))

    def persist(self, *records: Value, bodies_of: bytes | None = None) -> int | None:
        """Persist records, and return the token that messages must wait for if they depend on these records.

        A halted replica promises nothing and may have no log, so nothing is persisted.
        """
        if self.halted:
            return self.last_token()
        self._token += 1
        wanted = bodies_of if bodies_of not in self.slot.bodies_logged else None
        if wanted is not None:
            self.slot.bodies_logged.add(wanted)
        self.effects.append(PersistVotes(self._token, tuple(encode(record) for record in records), wanted))
        return self._token

    def last_token(self) -> int | None:
        """Return the token of the last persist, for a message that depends on everything promised so far."""
        return self._token or None

    def send(self, position: int, message: Value, after: int | None = None) -> None:
        """Send a message to the validator at a position."""
        self.effects.append(Send(self.members.names[position], encode(message), after))

    def broadcast(self, message: Value, after: int | None = None) -> None:
        """Send a message to every other validator."""
        self.effects.append(Broadcast(encode(message), after, is_vote=isinstance(message, Vote | Proposal)))

    def fault(self, position: int, reason: str) -> None:
        """Report a validator that broke the protocol."""
        self.effects.append(PeerFault(self.members.names[position], reason))

    def halt(self, reason: str) -> None:
        """Stop voting until this process ends."""
        if not self.halted:
            self.halted = True
            self.effects.append(Halt(reason))

    def halt_for_missing_vote(self) -> None:
        """Halt for good: others hold a statement that our key has signed and that our vote log lacks."""
        self.persist(HaltRecord())
        self.halt(VOTE_MISSING)

    def halt_if_vote_missing(self, certificate: Certificate, kind: VoteType) -> None:
        """Halt if a valid certificate contains a vote of ours that our vote log lacks."""
        if certificate.height <= self.head.height or self.members.position not in certificate.signers:
            return
        own = self.votes.get((kind is VoteType.COMMIT, certificate.view, certificate.height))
        if own is None or (own.digest, own.result) != (certificate.digest, certificate.result):
            self.halt_for_missing_vote()

    def may_ask(self, position: int) -> bool:
        """Tell whether this validator may be asked for help now, at most once a second. Records the request."""
        last = self._asked_ms.get(position)
        if last is not None and self.now_ms - last < ASK_INTERVAL_MS:
            return False
        self._asked_ms[position] = self.now_ms
        return True

    def record_height(self, position: int, height: int) -> None:
        """Record the height that a validator reports as committed."""
        self.heights[position] = max(height, self.heights.get(position, 0))

    def record_certified(self, certificate: Certificate, holders: Iterable[int]) -> None:
        """Record that a certificate exists, and which members have the block."""
        self.certified_height = max(self.certified_height, certificate.height)
        for position in holders:
            self.known_heights[position] = max(self.known_heights.get(position, 0), certificate.height)

    def catch_up(self, *, again: bool = False) -> None:
        """Ask the host to fetch the certified blocks above ours. With ``again``, repeat an earlier request."""
        height = self.certified_height
        if height > self._fetching or again:
            self._fetching = height
            holders = [position for position, seen in sorted(self.known_heights.items()) if seen >= height]
            self.effects.append(CatchUp(height, tuple(self.members.names[position] for position in holders)))

    def set_head(self, head: CommittedBlock, slot: SlotT) -> None:
        """Make a committed block the head, and discard everything about its height."""
        assert head.height > self.head.height, "heights only grow"
        self.head = head
        self.slot = slot
        self.ballots.advance(head.height + 1)
        self.proposals = {key: value for key, value in self.proposals.items() if key[0] > head.height}
        self.votes = {key: vote for key, vote in self.votes.items() if key[2] > head.height}
        self.certified_height = max(self.certified_height, head.height)
        self.progressed = True


# --- The steps of a block ---------------------------------------------------------------------------------------------


def find_header_error[SlotT: Slot](state: ReplicaState[SlotT], header: Header, leaf_count: int) -> str | None:
    """Return what is wrong with a proposed header, or None. Checks only what needs neither bodies nor state.

    The host checks the header's protocol version, which depends on the state.
    """
    members = state.members
    head = state.head
    if (header.chain_id, header.epoch) != (members.chain_id, members.epoch):
        return "a proposal of another chain or epoch"
    if (header.parent, header.parent_result) != (head.digest, head.result):
        return "a proposal on another parent"
    if header.validators_hash != members.validators_hash or header.tx_count != leaf_count:
        return "a proposal with another validator set or another number of leaves"
    if header.proposer != members.names[members.primary(header.first_view, header.height)]:
        return "a proposal whose proposer was not the primary of its first view"
    return None


def set_block_to_vote_on[SlotT: Slot](state: ReplicaState[SlotT], block: ProposedBlock) -> None:
    """Make a block the one that this view votes on."""
    state.slot.blocks[block.digest] = block
    state.slot.block = block
    state.slot.adopted_ms = state.now_ms
    block.refused = False


def on_block_drafted[SlotT: Slot](state: ReplicaState[SlotT], drafted: BlockDrafted) -> None:
    """As the primary: propose the block that the host has built. It needs no check."""
    header = drafted.header
    if state.slot.drafting != (drafted.view, header.height) or state.slot.block is not None:
        return
    state.slot.drafting = None
    assert drafted.view == state.view, "a draft is outstanding for the current view only"
    assert header.first_view == state.view, "a draft is first proposed in the view that asked for it"
    objection = find_header_error(state, header, len(drafted.leaves))
    assert objection is None, objection
    assert len(drafted.bodies) <= BODIES_BYTES_MAX, "the others would reject a larger proposal"
    set_block_to_vote_on(state, ProposedBlock(header, header.digest(), drafted.leaves, drafted.bodies, checked=True))


def request_execution[SlotT: Slot](state: ReplicaState[SlotT]) -> None:
    """Ask the host to execute the block as soon as it is checked, while votes are still on their way."""
    slot = state.slot
    block = slot.block if slot.decided is None else slot.blocks.get(slot.decided.digest)
    if block is None or not block.checked or slot.executing == block.digest:
        return
    if slot.executed is None or slot.executed[0] != block.digest:
        slot.executing = block.digest
        state.effects.append(ExecuteBlock(block.header, block.leaves))


def on_block_executed[SlotT: Slot](state: ReplicaState[SlotT], digest: bytes, result: bytes) -> None:
    """Store the result of the outstanding execution."""
    if state.slot.executing == digest:
        state.slot.executing = None
        state.slot.executed = (digest, result)


def deliver_decided_block[SlotT: Slot](state: ReplicaState[SlotT]) -> tuple[Certificate, int | None] | None:
    """Deliver the block that a quorum of COMMITs has decided, once it was executed here with the same result.

    Return its certificate, and the milliseconds since it was adopted. If this replica lacks the block, ask the host to
    catch up.
    """
    slot = state.slot
    if slot.decided is None:
        slot.decided = state.ballots.committed()
        if slot.decided is None:
            return None
        state.record_certified(slot.decided, slot.decided.signers)
        request_execution(state)
    certificate = slot.decided
    block = slot.blocks.get(certificate.digest)
    if block is None or not block.checked:
        if slot.checking is None or slot.checking.digest != certificate.digest:
            state.catch_up()
        return None
    if slot.executed is None or slot.executed[0] != certificate.digest:
        return None
    if slot.executed[1] != certificate.result:
        state.halt(f"executing block {certificate.height} gave another result here than the one a quorum has certified")
        return None
    state.effects.append(DeliverBlock(block.header, block.leaves, certificate, slot.commit_token))
    return certificate, None if slot.adopted_ms is None else state.now_ms - slot.adopted_ms


# --- Starting ---------------------------------------------------------------------------------------------------------


def read_vote_log[SlotT: Slot, RecordT](
    state: ReplicaState[SlotT], on_disk: PersistedState, codec: Form[RecordT]
) -> list[RecordT] | None:
    """Decode the records of the vote log. If they do not show what we have promised, halt and return None."""
    if not on_disk.is_log_intact:
        state.halt(LOG_LOST)
        return None
    if on_disk.log_height > on_disk.header.height:
        state.halt(
            f"the ledger was set back to block {on_disk.header.height}, but the vote log knows of block "
            f"{on_disk.log_height}. This node is non-voting until it reaches that block. Then it votes again"
        )
        return None
    try:
        return [codec.decode(record) for record in on_disk.records]
    except DecodeError as error:
        state.halt(f"the vote log holds a record that this version cannot read: {error}")
        return None


def ask_peers_for_own_last_votes[SlotT: Slot](state: ReplicaState[SlotT], hello_nonce: bytes) -> None:
    """Ask the others before the first vote. A single validator has nobody to ask and may vote at once."""
    state.hello_nonce = hello_nonce
    if state.members.position is None or state.halted:
        return
    if state.members.quorum == 1:
        state.started = True
    else:
        broadcast_hello(state)


def broadcast_hello[SlotT: Slot](state: ReplicaState[SlotT]) -> None:
    """Ask everybody for the newest statements of our key. Repeated until enough have answered."""
    state.broadcast(Hello(state.members.epoch, state.hello_nonce))
    state.timers.set(HELLO, state.now_ms + HELLO_INTERVAL_MS)


# --- The replica ------------------------------------------------------------------------------------------------------


class Replica[StateT: ReplicaState[Any]](ABC):
    """One replica, or an observer. See :class:`consensus.engine.Engine`."""

    patience = PATIENCE
    """The simulator also tries 1, with which more prepared blocks are carried into a new view."""

    def __init__(self, members: Membership) -> None:
        """Create the replica of ``members.name``. It does nothing before its start."""
        self._members = members
        self._state: StateT | None = None

    @property
    def state(self) -> StateT:
        """What the replica knows, for inspection."""
        assert self._state is not None, "start must be called first"
        return self._state

    @property
    def view(self) -> int:
        """The view (in Raft: the term) that this replica is bound to."""
        return self.state.view

    @property
    def primary(self) -> str:
        """The member that proposes the next block in this view. Under Raft it may still have to be elected."""
        return self._members.names[self.state.primary]

    @property
    def may_vote(self) -> bool:
        """Whether this replica has finished its start and has not halted."""
        return self.state.may_vote

    @property
    def commit_vote_height(self) -> int:
        """The highest block that this replica has committed, or has voted to commit. 0 before its start."""
        if self._state is None:
            return 0
        # A COMMIT of an earlier view counts too: it may be part of a certificate that this replica has not seen.
        voted = (height for is_commit, _, height in self._state.votes if is_commit)
        return max(voted, default=self._state.head.height)

    @property
    def heights(self) -> Mapping[str, int]:
        """The last committed height that each other validator has reported. For display only."""
        return {self._members.names[position]: height for position, height in self.state.heights.items()}

    def start(self, now_ms: int, on_disk: PersistedState, hello_nonce: bytes) -> tuple[Effect, ...]:
        """Continue from what was found on disk."""
        assert self._state is None, "a replica starts once"
        header = on_disk.header
        certificate = on_disk.certificate
        is_own = certificate is not None and certificate.epoch == self._members.epoch
        head = CommittedBlock(header.height, header.digest(), on_disk.result, certificate if is_own else None)
        self._state = state = self._restore(head, now_ms, on_disk)
        state.patience = self.patience
        waits = ViewLeft(state.view, "it had left its view before this start")
        state.effects.append(ViewEntered(state.view, self.primary) if state.entered else waits)
        ask_peers_for_own_last_votes(state, hello_nonce)
        return self._settle()

    def step(self, now_ms: int, event: Event) -> tuple[Effect, ...]:
        """Process one event and return what the host must do, in order."""
        self.state.now_ms = now_ms
        self._on_event(event)
        return self._settle()

    def _settle(self) -> tuple[Effect, ...]:
        state = self.state
        self._apply_rules()
        for forger in state.ballots.forgers:
            state.fault(forger, "a vote with a bad signature")
        state.ballots.forgers.clear()
        effects = tuple(state.effects)
        state.effects.clear()
        return effects

    def _sender(self, peer: str, epoch: int | None) -> int | None:
        """Return the validator that sent a message of this epoch, or None if the message does not count."""
        position = self._members.positions.get(peer)
        if epoch is not None and epoch != self._members.epoch:
            # Not a fault: in an earlier epoch, the sender lags or has left the validators. A later one may be real.
            if epoch > self._members.epoch:
                self.state.effects.append(PeerInLaterEpoch(peer))
            return None
        if position is None or position == self._members.position:
            if epoch is not None:  # An ANSWER may come late, from a former validator.
                self.state.effects.append(PeerFault(peer, "a message from a peer that is not another validator"))
            return None
        self.state.heard.add(position)
        return position

    @abstractmethod
    def _restore(self, head: CommittedBlock, now_ms: int, on_disk: PersistedState) -> StateT:
        """Return the state that the vote log describes."""

    @abstractmethod
    def _on_event(self, event: Event) -> None:
        """Pass an event to the rule that handles it."""

    @abstractmethod
    def _apply_rules(self) -> None:
        """Apply the rules of the protocol to the changed state, and set its timers."""
