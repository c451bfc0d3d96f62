"""The contract between an ordering engine and its host: the host passes events in, the engine returns effects.

The engine is deterministic and does no I/O. The host passes it one event at a time and carries out the returned effects
**in order**. The host's duties:

1. ``PersistVotes``: append the records to the vote log and sync them. An effect whose ``after`` is set must wait until
   the persist with that token has returned, because a promise that others have heard must survive a crash.
2. ``CompactVoteLog``: keep only the named records in the vote log. The host may delay this and join it to the next
   ``PersistVotes``. Older records may stay in front of the named ones without harm. The change must be atomic: after a
   crash, the disk holds either the old log or the new one.
3. ``Send`` and ``Broadcast``: deliver the message unchanged, or lose it. The sender given to ``MessageReceived`` is the
   identity that the transport has authenticated. ``PeerFault`` names a peer that broke the protocol; the host drops it.
4. ``DraftBlock``: once there is work, build a block on the last delivered one and answer with ``BlockDrafted``.
   ``CheckBlock``: fetch all bodies, check the block against its parent's state and answer with ``BlockChecked``.
   ``ExecuteBlock``: execute a block that was checked, often before it is prepared, and answer with ``BlockExecuted``.
   A new request replaces the outstanding one of its kind; the engine ignores answers about another block.
5. ``DeliverBlock``: commit the state, the block and its certificate in one synced batch before the next effect. The
   host skips a height that it has already committed by catching up.
6. ``CatchUp``: peers have certified blocks above ours. The host fetches, verifies, executes and commits them by itself,
   then passes in ``CaughtUp``. The engine repeats this effect until it has caught up.
7. ``Halt``: the replica stops voting and persisting but still delivers blocks, so the host follows as an observer.

An engine serves one epoch. When a committed block ends the epoch, the host ignores the engine's remaining effects and
creates the next engine. ``PeerInLaterEpoch`` says that other members may already be in an epoch that is not known here.

Both protocols implement ``Engine``. The host passes in a ``Signer`` that signs and checks votes.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from caretrace.protocol.block import Certificate, Header


# An *epoch* is the period of one validator set. Within it, a *view* (in Raft: a term) decides which validator is the
# *primary*, which proposes blocks. A block names its transactions by their hashes, the *leaves*. The transactions
# themselves are its *bodies*. A *certificate* is a quorum's signatures for a block.
@dataclass(frozen=True, slots=True)
class MessageReceived:
    """A message arrived from an authenticated peer. Its content is untrusted."""

    peer: str
    data: bytes


@dataclass(frozen=True, slots=True)
class TimerFired:
    """A timer that ``SetTimer`` has set is due."""

    name: str


@dataclass(frozen=True, slots=True)
class TransactionsPending:
    """Whether the host holds transactions for the primary to order. Without work only the STATUS timer runs."""

    waiting: bool


@dataclass(frozen=True, slots=True)
class TransactionsCensored:
    """This primary's blocks keep leaving out transactions that are pending here. Sent again for each such block."""

    primary: str


@dataclass(frozen=True, slots=True)
class BlockDrafted:
    """The block that ``DraftBlock`` asked for.

    The engine sends ``bodies`` along with the proposal and does not read them.
    """

    view: int
    header: Header
    leaves: tuple[bytes, ...]
    bodies: bytes


@dataclass(frozen=True, slots=True)
class BlockChecked:
    """The host's verdict on a proposed block. ``refusal`` is None if the block is valid and the host has all bodies."""

    digest: bytes
    refusal: str | None


@dataclass(frozen=True, slots=True)
class BlockExecuted:
    """The digest of the result of executing a block on its parent's state."""

    digest: bytes
    result: bytes


@dataclass(frozen=True, slots=True)
class CaughtUp:
    """The host has caught up: it has verified and committed all blocks up to this one."""

    header: Header
    certificate: Certificate


@dataclass(frozen=True, slots=True)
class PeerConnected:
    """A member has connected or reconnected. The engine sends it our status."""

    peer: str


@dataclass(frozen=True, slots=True)
class ShuttingDown:
    """The host is about to stop. A Raft leader drafts nothing more and lets another member take over."""


@dataclass(frozen=True, slots=True)
class ConfirmRead:
    """Ask up to which height a read must wait to see everything committed before now.

    ``number`` is a nonce of 16 bytes.
    """

    number: bytes


# fmt: off
Event = (
    MessageReceived | TimerFired | TransactionsPending | TransactionsCensored | BlockDrafted
    | BlockChecked | BlockExecuted
    | CaughtUp | PeerConnected
    | ShuttingDown | ConfirmRead
)
# fmt: on


@dataclass(frozen=True, slots=True)
class PersistVotes:
    """Append records to the vote log and sync them; with ``bodies_of``, also the bodies of the block with that digest.

    Tokens ascend. A crash may cut off the last records, and may lose the bodies only together with all records of this
    effect. After a restart, the stored bodies must still serve a later ``CheckBlock`` of the block, until a block of
    its height is committed.
    """

    token: int
    records: tuple[bytes, ...]
    bodies_of: bytes | None = None


@dataclass(frozen=True, slots=True)
class CompactVoteLog:
    """The vote log needs only these records from now on. A new, shorter log may begin with them."""

    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message to one member, after the persist with the token ``after`` has returned."""

    peer: str
    data: bytes
    after: int | None = None


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send a message to every other validator, after the persist with the token ``after`` has returned.

    Observers get it too, so that they know the view and the height, unless it is a proposal or a vote (``is_vote``).
    """

    data: bytes
    after: int | None = None
    is_vote: bool = False


@dataclass(frozen=True, slots=True)
class DraftBlock:
    """Build a block at ``height`` as soon as there is work: this replica is the primary and may propose."""

    view: int
    height: int


@dataclass(frozen=True, slots=True)
class CheckBlock:
    """Check a proposed block. ``bodies`` is what its proposer passed in with ``BlockDrafted``, or empty.

    ``certified`` means that the block comes with a prepared certificate: the host skips the check of its time, and no
    other check. The engine may ask again about a block that was refused before it was certified. ``holders`` are
    members that probably have the bodies, the most likely first.
    """

    header: Header
    leaves: tuple[bytes, ...]
    bodies: bytes
    certified: bool
    holders: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ExecuteBlock:
    """Execute a checked block on an overlay of its parent's state. ``DeliverBlock`` commits the newest overlay."""

    header: Header
    leaves: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class DeliverBlock:
    """Commit a block that was executed. The certificate proves its order and its result."""

    header: Header
    leaves: tuple[bytes, ...]
    certificate: Certificate
    after: int | None = None


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Pass in ``TimerFired(name)`` at ``at_ms`` of the host's monotonic clock. Replaces a timer of the same name."""

    name: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class CancelTimer:
    """Cancel a timer."""

    name: str


@dataclass(frozen=True, slots=True)
class CatchUp:
    """Fetch certified blocks up to ``height`` from these peers. This replica cannot commit them by itself."""

    height: int
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PeerInLaterEpoch:
    """A member sent a message of a later epoch.

    Nothing proves that this epoch exists. If it does, the member has the blocks that lead to it.
    """

    peer: str


@dataclass(frozen=True, slots=True)
class ViewEntered:
    """The current view and its primary, for status and logs."""

    view: int
    primary: str


@dataclass(frozen=True, slots=True)
class ViewLeft:
    """This replica waits for ``view`` or a later one, and does not vote until ``ViewEntered``.

    ``reason`` is for the log.
    """

    view: int
    reason: str


@dataclass(frozen=True, slots=True)
class ReadConfirmed:
    """The read with this nonce may be served once this height is committed here.

    Without a majority this effect never comes. Only Raft can confirm reads, because it assumes that no member lies.
    """

    number: bytes
    height: int


@dataclass(frozen=True, slots=True)
class PeerFault:
    """A peer sent something that no correct replica sends.

    ``reason`` is for the log and quotes none of the peer's data.
    """

    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class ReportEquivocation:
    """A member signed two different votes where only one is allowed. Both are given as encoded messages."""

    member: str
    first: bytes
    second: bytes


@dataclass(frozen=True, slots=True)
class Halt:
    """This replica does not vote again in this process. ``reason`` is for the operator."""

    reason: str


# fmt: off
Effect = (
    PersistVotes | CompactVoteLog | Send | Broadcast | DraftBlock | CheckBlock | ExecuteBlock | DeliverBlock
    | SetTimer | CancelTimer | CatchUp | PeerInLaterEpoch | ViewEntered | ViewLeft | ReadConfirmed
    | PeerFault | ReportEquivocation | Halt
)
# fmt: on


@dataclass(frozen=True, slots=True)
class PersistedState:
    """What the host found on disk: the last committed block, the digest of its result, and the records of the vote log.

    ``is_log_intact`` is False if the vote log was lost or damaged. Then the replica does not know what it has promised,
    and must not vote. It must not vote either while its last block is below ``log_height``, the highest block that the
    log knows to be committed.
    """

    header: Header
    certificate: Certificate | None
    result: bytes
    records: tuple[bytes, ...]
    is_log_intact: bool = True
    log_height: int = 0


class Engine(Protocol):
    """An ordering engine of one validator, or of an observer that only follows."""

    def start(self, now_ms: int, on_disk: PersistedState, hello_nonce: bytes) -> tuple[Effect, ...]:
        """Continue from what was found on disk. Called once, before any step.

        ``hello_nonce`` is a nonce of 16 bytes. It tells responses to this start from responses to an earlier one.
        """

    def step(self, now_ms: int, event: Event) -> tuple[Effect, ...]:
        """Process one event and return what the host must do, in order."""

    @property
    def view(self) -> int:
        """The current view."""

    @property
    def primary(self) -> str:
        """The member that proposes the next block in this view."""

    @property
    def heights(self) -> Mapping[str, int]:
        """The last committed height that each other validator has reported. For display only."""

    @property
    def may_vote(self) -> bool:
        """Whether this replica has finished its start and has not halted."""

    @property
    def commit_vote_height(self) -> int:
        """The highest block that this replica has committed, or has voted to commit. 0 before its start."""


class Signer(Protocol):
    """Signs and checks votes. Deterministic."""

    def sign(self, preimage: bytes) -> bytes:
        """Sign with this replica's node key and return 64 bytes."""
        ...

    def verify(self, position: int, preimage: bytes, signature: bytes) -> bool:
        """Tell whether the validator at this position of the set signed the preimage."""
        ...
