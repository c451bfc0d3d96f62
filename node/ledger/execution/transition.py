"""Executes a block on its parent: each transaction atomically, by its rule (docs/spec/block.md, Execution).

This is a ledger rule: every node must get the same bytes. The order of a block's work is:

1. Write the protocol version, and carry out pending reopenings (the members' signed restarts of a stuck ledger).
2. Execute the transactions in order. Each gives an *outcome*: "ok" or a refusal's code, with events.
3. Write the heads of the patients' trails, and the counts of refused reads.
4. Remember the transactions' ids in *seen* lists, against replays, and remove lists that have expired.

Nothing is stored here. ``node.ledger.replication.chain`` commits the result once a quorum has certified it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from caretrace.merkle import list_tree
from caretrace.protocol.block import Event, Header, Outcome, Refused, RefusedFor, Result, SignedBy, ValidatorSet
from caretrace.protocol.codec import encode
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.epochs import Reopening
from caretrace.protocol.genesis import Genesis, Parameters
from caretrace.protocol.trail import HEADS_SINCE, TRAIL_HEADS, TrailHead, concerned, named_in, subjects_of
from caretrace.protocol.transaction import SEEN_LIST_COUNT, Transaction, seen_digest, seen_key
from node.ledger.contracts.entries import PEOPLE, Patient, load_validators
from node.ledger.contracts.members import network_reopening_writes
from node.ledger.contracts.protocol import protocol_version_writes, version_in_force
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateOverlay
from node.ledger.contracts.signers import KEY_OWNERS
from node.ledger.execution.details_of_version_0 import detail_of
from node.ledger.execution.quotas import DenialCounts
from storage.state import PreparedState

# --- The parent of a block --------------------------------------------------------------------------------------------


class ParentState(Protocol):
    """The state after the head."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value under an exact key, or None if there is none."""
        ...

    def prepare(self, writes: Mapping[bytes, bytes | None], version: int) -> PreparedState:
        """Compute the state after the writes of a block of this protocol version, without changing it."""
        ...


class ParentHead(Protocol):
    """The newest committed block."""

    @property
    def header(self) -> Header:
        """Its header."""
        ...

    @property
    def digest(self) -> bytes:
        """The digest of its header."""
        ...

    @property
    def result_digest(self) -> bytes:
        """The digest of its result."""
        ...


class BlockHistoryTree(Protocol):
    """The tree over digest and result of every block up to the head."""

    def root(self) -> bytes:
        """The root that the next header states."""
        ...


class LedgerForExecution(Protocol):
    """What executing a block needs: the state, pending reopenings, and expired ids."""

    @property
    def state(self) -> ParentState:
        """The state after the head."""
        ...

    @property
    def reopenings(self) -> tuple[Reopening, ...]:
        """The reopenings that build on the head; the next block carries them out."""
        ...

    def expired_seen(self, before_minute: int, limit: int) -> tuple[tuple[int, int], ...]:
        """Return the oldest lists of seen ids, as (expiry minute, height), that ended before a minute."""
        ...


class LedgerForBlockCheck(LedgerForExecution, Protocol):
    """What checking a block needs in addition: the head, the history, and the ids of all transactions."""

    @property
    def head(self) -> ParentHead:
        """The newest committed block."""
        ...

    @property
    def history(self) -> BlockHistoryTree:
        """The history up to the head."""
        ...

    @property
    def validators(self) -> ValidatorSet:
        """The set that decides the next height."""
        ...

    def is_replay(self, tx_id: bytes, not_after_s: int) -> bool:
        """Return whether any block has the transaction with this id and this expiry."""
        ...


# --- Execution --------------------------------------------------------------------------------------------------------
# Only ``ContractError`` gives a refused outcome. Any other exception is a bug and stops the node before it votes,
# because its result might differ from that of the others.


# A block may remove this many more lists of seen ids than it adds. So a backlog shrinks, and the work stays bounded.
SEEN_EXPIRED_PER_BLOCK = 16
FIELD_CHARACTERS_MAX = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockExecution:
    """The result of executing a block, before it is written.

    ``seen`` holds the block's transaction ids, sorted, by the minute in which they expire, so that no transaction
    is executed twice. ``expired`` names the lists of such ids, by minute and height, that this block removes. ``trail``
    has the subjects of each outcome; a refusal that concerns nobody else concerns its first signer. A patient has a
    mark there: the head before that outcome. ``validators`` decide the next height.
    """

    outcomes: tuple[bytes, ...]
    writes: dict[bytes, bytes | None]
    result: Result
    prepared: PreparedState
    seen: dict[int, tuple[bytes, ...]]
    expired: tuple[tuple[int, int], ...]
    trail: Sequence[Mapping[bytes, bytes]]
    refused_count: int
    validators: ValidatorSet


def execute_block(
    header: Header, transactions: Sequence[Transaction], parent: LedgerForExecution, genesis: Genesis
) -> BlockExecution:
    """Compute what a checked block changes in the state before it, without changing it.

    Transactions are executed in the order of the block. ``check_block`` has checked that urgent transactions come
    first.
    """
    overlay = StateOverlay(parent.state)
    # A header may state an older version than the one in force (``node.ledger.contracts.protocol``).
    version = max(header.version, version_in_force(overlay))
    overlay.apply(protocol_version_writes(overlay, version, header.height))
    for reopening in parent.reopenings:
        overlay.apply(network_reopening_writes(reopening, overlay, header.time_ms))
    in_force = load_validators(overlay)
    outcomes: list[bytes] = []
    leaves: list[bytes] = []
    trails = AuditTrailIndexer(overlay, header)
    denials = DenialCounts(parent.state, genesis.parameters, header.time_ms // 1000, version)
    refused_count = 0
    for transaction in transactions:
        code, happened = _execute_one(header, version, transaction, overlay, genesis.parameters, in_force)
        refused_count += code != "ok"
        signer = transaction.body.signers[0]
        happened = denials.take(transaction, code, happened)
        subjects, people = named_in(happened)
        if not subjects:
            happened = trails.with_signer(happened, signer)
            subjects = subjects_of(happened) or [signer]
            people = concerned(happened, signer)
        outcome = encode(Outcome("transaction", transaction.id, code, happened))
        leaf = list_tree.leaf_hash(outcome)
        outcomes.append(outcome)
        leaves.append(leaf)
        trails.add(subjects, people, leaf)
    overlay.apply(trails.writes())
    overlay.apply(denials.writes())
    seen = _ids_by_minute(transactions)
    expired = parent.expired_seen(header.time_ms // 60_000, SEEN_EXPIRED_PER_BLOCK + len(seen))
    _remember(overlay, header.height, seen, expired)
    writes = overlay.writes()
    prepared = parent.state.prepare(writes, version)
    validators = load_validators(overlay)
    result = Result(prepared.root, list_tree.root(leaves), len(outcomes), validators.digest())
    return BlockExecution(
        outcomes=tuple(outcomes),
        writes=writes,
        result=result,
        prepared=prepared,
        seen=seen,
        expired=expired,
        trail=trails.entries,
        refused_count=refused_count,
        validators=validators,
    )


def _execute_one(
    header: Header,
    version: int,
    transaction: Transaction,
    overlay: StateOverlay,
    parameters: Parameters,
    in_force: ValidatorSet,
) -> tuple[str, tuple[Event, ...]]:
    """Apply one transaction to ``overlay``, unless its rule refuses it. Return its outcome's code and events."""
    body = transaction.body
    context = ExecutionContext(
        tx_id=transaction.id,
        signers=body.signers,
        payer=body.payer,
        method=body.method,
        arguments=transaction.arguments,
        height=header.height,
        time_ms=header.time_ms,
        parameters=parameters,
        validators=in_force,
        chain_id=header.chain_id,
        version=version,
    )
    try:
        changes = RULES[body.method].execute(context, overlay)
    except ContractError as error:
        return error.code, events_of_refusal(error, body.method, version)
    overlay.apply(changes.writes)
    return "ok", changes.events


def events_of_refusal(error: ContractError, method: str, version: int) -> tuple[Event, ...]:
    """Return the events of a refused outcome: with an English text in version 0, with typed data in later versions."""
    field = error.field[:FIELD_CHARACTERS_MAX]
    if version > 0:
        return (*error.events, RefusedFor(field, tuple(error.data.items())))
    # In version 0, a refusal with events has no text unless a rule names an argument.
    if error.events and not field:
        return error.events
    return (*error.events, Refused(field, detail_of(error.code, field, method, error.data)))


def trail_index_entries(
    transactions: Sequence[Transaction], outcomes: Sequence[Outcome]
) -> tuple[tuple[bytes, int], ...]:
    """Return the trail of a block from its outcomes, for a node that has not executed it."""
    return tuple(
        (subject, position)
        for position, (transaction, outcome) in enumerate(zip(transactions, outcomes, strict=True))
        for subject in dict.fromkeys(subjects_of(outcome.events) or transaction.body.signers[:1])
    )


def _remember(
    overlay: StateOverlay, height: int, seen: Mapping[int, tuple[bytes, ...]], expired: Sequence[tuple[int, int]]
) -> None:
    overlay.apply({seen_key(minute, height): seen_digest(ids) for minute, ids in seen.items()})
    overlay.apply({seen_key(*place): None for place in expired})
    if len(seen) != len(expired):
        overlay.apply(SEEN_LIST_COUNT.put(SEEN_LIST_COUNT.get(overlay) + len(seen) - len(expired)))


def _ids_by_minute(transactions: Sequence[Transaction]) -> dict[int, tuple[bytes, ...]]:
    by_minute: dict[int, list[bytes]] = {}
    for transaction in transactions:
        by_minute.setdefault(transaction.body.not_after_s // 60, []).append(transaction.id)
    return {minute: tuple(sorted(ids)) for minute, ids in sorted(by_minute.items())}


# --- Trails -----------------------------------------------------------------------------------------------------------
# An index lists the outcomes of each subject. From protocol version 3 on, the state also has the head of each patient's
# trail (docs/spec/trail.md).


class AuditTrailIndexer:
    """Adds the outcomes of one block to the trails of their subjects, and advances the patients' heads.

    Attributes:
        entries: the new entries of the index, by subject, for each outcome. If a head counts the outcome, the value is
            the encoded head before it, so that a proof can begin at any outcome. Otherwise it is empty.
    """

    def __init__(self, state: StateReader, header: Header) -> None:
        """Follow the state while the block is executed."""
        self._state = state
        self._header = header
        self._is_on = header.version >= HEADS_SINCE
        self._heads: dict[bytes, TrailHead] = {}
        self.entries: list[dict[bytes, bytes]] = []

    def with_signer(self, events: tuple[Event, ...], signer: bytes) -> tuple[Event, ...]:
        """Given events that name nothing, add the signer's DID if the signer has replaced their first key.

        So a person's whole trail is listed under their DID, and the outcome alone shows that it concerns them.
        """
        entry = KEY_OWNERS.get(self._state, signer) if self._is_on else None
        return events if entry is None else (*events, SignedBy(entry.person))

    def add(self, subjects: Iterable[bytes], people: Iterable[bytes], leaf: bytes) -> None:
        """List the block's next outcome under its subjects. It concerns some of them as ``people``."""
        marks = dict.fromkeys(subjects, b"")
        heads = self._heads
        self.entries.append(marks)
        if not self._is_on:
            return
        for did in people:
            before = heads.get(did)
            if before is None and type(PEOPLE.get(self._state, did)) is Patient:
                before = TRAIL_HEADS.get(self._state, did)
            if before is not None and not marks[did]:
                marks[did] = encode(before)
                heads[did] = before.after(self._header.height, self._header.time_ms, leaf)

    def writes(self) -> dict[bytes, bytes | None]:
        """Return the state changes that store the heads."""
        return {TRAIL_HEADS.key(did): encode(head) for did, head in self._heads.items()}
