"""The ledger of a node: all certified blocks, their results and the state, in one database.

The *head* is the last committed block. A block's *result* has the roots of the state and of the outcomes, and its
*certificate* is a quorum's signatures over block and result. ``history`` is a Merkle tree over all blocks, of which
only the peaks are stored. ``history_from`` is the lowest stored block. It is above 1 after a snapshot or pruning, and a
read below it raises ``HistoryIncompleteError``, so that a missing block is not taken for "nothing happened".

A block is committed in one synced batch, so that after a crash the ledger contains either all of the block or nothing
of it. The copies in memory change only after that write. Opening the ledger checks everything that the next block
builds on: the network, the head's certificate, the links of the last 64 headers, the history, and the hashes of the
state against the certified root. The entries of the state are checked before they are used (``storage.state``).
``storage.integrity`` checks everything.

The last section proves that a patient's audit trail is complete (docs/spec/trail.md). There, a *head* is the end of a
hash chain over the patient's outcomes: their count and a digest, kept in the state. A *place* is an outcome's height
and its index in the block. A *mark* is the head before an outcome. It is stored in the trail's index, so that a page
need not hash the trail from its beginning.

Example: a trail has five outcomes, and a client asks for the newest two. The page has outcomes 4 and 5, the mark of
outcome 4, and a certified proof of the head. The client hashes both outcomes onto the mark, and must get the head. The
next older page must in turn end at that mark.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import Any, Self

from caretrace.merkle.list_tree import EMPTY_ROOT, HASH_BYTES, Frontier, leaf_hash
from caretrace.merkle.state_tree import SPLITS_SINCE, StateTree, entry_leaves
from caretrace.paths import exists
from caretrace.protocol.block import (
    OUTCOME,
    Certificate,
    CertificateError,
    Header,
    Outcome,
    Result,
    ValidatorSet,
    VoteType,
    history_leaf,
    verify_certificate,
)
from caretrace.protocol.codec import Bytes32, DecodeError, Form, MemberName, Value, encode
from caretrace.protocol.declaring import StateReader, Writes
from caretrace.protocol.epochs import EpochError, EpochLink, Epochs, ReopenedLink, Reopening
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import STATE_RECEIPT_VERSION, StateProof, StateReceipt
from caretrace.protocol.trail import (
    HEADS_SINCE,
    NO_TRAIL,
    TRAIL_HEAD,
    TRAIL_HEADS,
    TRAIL_PROOF_VERSION,
    TrailEntry,
    TrailHead,
    TrailProof,
    concerned,
    needs_body,
)
from caretrace.protocol.transaction import decode_transaction
from storage.blocks import (
    FROM,
    Block,
    BlockReader,
    LedgerIndexes,
    Marks,
    OutcomePosition,
    ReceiptBuilder,
    height_key,
    load_epochs,
    load_lowest_height,
    stage_block,
    stage_epoch_link,
    trail_key,
)
from storage.database import (
    AREAS,
    CERTIFICATE,
    EPOCH,
    HEADER,
    HISTORY,
    META,
    RESULT,
    STATE,
    TRAIL,
    Database,
    DatabaseCorruptError,
    DatabaseReader,
    HistoryIncompleteError,
)
from storage.files import ledger_created_marker_file, make_folder, mark_created
from storage.index_store import IndexStore
from storage.state import PreparedState, State
from storage.tree_files import BucketHashFile

# --- The ledger -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ChainHead:
    """The last committed block. Only height 0 has no certificate."""

    header: Header
    result: Result
    certificate: Certificate | None
    digest: bytes
    result_digest: bytes

    @property
    def height(self) -> int:
        """The height of the last committed block."""
        return self.header.height


def make_head(header: Header, result: Result, certificate: Certificate | None) -> ChainHead:
    """Create a head and compute its digests."""
    return ChainHead(header, result, certificate, header.digest(), result.digest())


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockCommit:
    """A certified block and everything that the ledger stores with it.

    ``ids`` are the ids of its transactions, in order. ``seen`` contains for each expiry minute the sorted ids that
    expire then. ``expired`` names the lists to delete, by (minute, height), oldest first. ``validators`` decide the
    next height.
    """

    block: Block
    ids: tuple[bytes, ...]
    state: PreparedState
    seen: Mapping[int, tuple[bytes, ...]]
    expired: tuple[tuple[int, int], ...]
    trail: Marks
    validators: ValidatorSet


class _WithEntries:
    """Reads some entries, and all others from a state."""

    def __init__(self, entries: Writes, below: StateReader) -> None:
        self._entries = entries
        self._below = below

    def get(self, key: bytes, /) -> bytes | None:
        return self._entries[key] if key in self._entries else self._below.get(key)


class Ledger:
    """The committed blocks of one node.

    One thread commits; others may read at the same time. Methods accept heights up to the head's. They raise
    ``DatabaseCorruptError`` if stored data is damaged, and ``HistoryIncompleteError`` below ``history_from``: a ledger
    that began with a snapshot gets its older blocks gradually. Height 0 is always stored.

    Attributes:
        provisional: entries that no block has, and by which this node serves emergencies without a quorum. They are
            only in memory, and the next block drops them. Execution and proofs never see them.
    """

    def __init__(self, database: Database, head: ChainHead, epochs: Epochs, history: Frontier, state: State) -> None:
        """Create a ledger from its checked parts."""
        self.database = database
        self._committing = Lock()
        self._blocks = BlockReader(database)
        self._indexes = LedgerIndexes(database)
        self._receipts = ReceiptBuilder(self._blocks.block)
        self._history = history
        self.head = head
        self.epochs = epochs
        self.state = state
        self.provisional: Writes = {}
        self.index_store = IndexStore(database.path)
        self.history_from = load_lowest_height(database)
        self.synced_batch_count = 0
        # Whether a reader needed older blocks that are missing. They are fetched faster then.
        self.is_history_missed = False

    @classmethod
    def open(cls, path: Path, genesis: Genesis, genesis_state: Mapping[bytes, bytes]) -> Self:
        """Open a network's ledger. If none was ever created here, create it with ``genesis_state`` at height 0.

        Raises:
            OtherNetworkError: the folder contains another network's ledger.
            LedgerFormatError: another version of this program wrote it.
            DatabaseError: it is damaged (the message names the area), in use, or lost.
        """
        database = _open_database(path, genesis, genesis_state)
        try:
            _check_beginning(database, genesis, genesis_state)
            head, epochs = _load_head(database, genesis)
            history = load_history_tree(database, head)
            state = resume_or_rebuild_state(database, genesis, head)
            return cls(database, head, epochs, history, state)
        except BaseException:
            database.close()
            raise

    def with_provisional(self, state: StateReader | None = None) -> StateReader:
        """Return the newest state, or one that follows from it, with the ``provisional`` entries."""
        below = self.state if state is None else state
        return _WithEntries(self.provisional, below) if self.provisional else below

    def close(self) -> None:
        """Close the database."""
        self.index_store.close()
        self.state.close()
        self.database.close()

    # ------------------------------------------------------------------------------------------------- committing

    def commit(self, commit: BlockCommit, *, sync: bool = True) -> None:
        """Write a block with everything that belongs to it, and return once it is on the disk.

        May run in its own thread; other threads continue during the write. Use ``sync=False`` only for a ledger that
        can be rebuilt from another one.

        Raises:
            DiskFullError: nothing was written, and the node must stop.
            DatabaseError: the same, for another reason.
        """
        block = commit.block
        header = commit.block.header
        head = make_head(header, block.result, block.certificate)
        self._check(commit, head)
        batch = self.database.batch(sync=sync)
        stage_block(batch, header, block.result, block.envelopes, block.outcomes, block.certificate)
        self._indexes.stage(batch, header.height, commit.ids, commit.seen, commit.expired, commit.trail)
        self.state.stage(commit.state, batch)
        link = self._link(commit)
        if link is not None:
            stage_epoch_link(batch, link)
        batch.put(HISTORY, b"".join(self._history.peaks))
        batch.put(META + b"head", height_key(header.height))
        with self._committing:
            self.database.write(batch)
            self.synced_batch_count += sync
            self.state.apply(commit.state)
            self._indexes.apply(commit.seen, commit.expired)
            self._history.append(history_leaf(head.digest, head.result_digest))
            self.head = head
            if link is not None:
                self.epochs.append(link)

    def _check(self, commit: BlockCommit, head: ChainHead) -> None:
        header = head.header
        certificate = commit.block.certificate
        assert header.height == self.head.height + 1, "blocks are committed one by one"
        assert header.parent == self.head.digest, "a block is built on the head"
        assert header.parent_result == self.head.result_digest, "a block is built on the head's result"
        assert header.history_root == self._history.root(), "a header covers the history below"
        assert certificate.height == header.height, "the certificate is the block's own"
        assert (certificate.digest, certificate.result) == (head.digest, head.result_digest), "and certifies our result"
        assert commit.state.root == head.result.state_root, "the state is the certified one"
        assert header.validators_hash == self.validators.digest(), "the current validators have decided"
        assert commit.validators.digest() == head.result.next_validators_hash, "the result names the next validators"
        assert len(commit.ids) == len(commit.block.envelopes) == header.tx_count, "each transaction has its id"

    def _link(self, commit: BlockCommit) -> EpochLink | None:
        if commit.validators == self.validators:
            return None
        block = commit.block
        return EpochLink(block.header, block.result, block.certificate, commit.validators)

    def reopen(self, link: ReopenedLink) -> None:
        """Write a reopening that builds on the head to the disk. From now on, its validators decide.

        The next block applies the reopening to the state.

        Raises:
            EpochError: the reopening does not follow. Nothing was written.
            DatabaseError: the disk fails. Nothing was written.
        """
        assert link.recovery.height == self.head.height, "a reopening names the head that it builds on"
        batch = self.database.batch()
        stage_epoch_link(batch, link)
        with self._committing:
            self.epochs.extend(link)
            self.database.write(batch)

    def begin_at(self, height: int, batch: Any) -> None:
        """Apply a batch that changes the lowest stored block to this height. See ``storage.snapshot``."""
        if height > 1:
            batch.put(FROM, height_key(height))
        else:
            batch.delete(FROM)
        with self._committing:
            self.database.write(batch)
            self.history_from = height

    def add_trail_marks(self, patient: bytes, marks: Mapping[OutcomePosition, bytes]) -> None:
        """Store marks that were computed for fetched blocks. Not synced, because they can be computed again."""
        batch = self.database.batch(sync=False)
        with self._committing:
            for place, mark in marks.items():
                if place[0] >= self.history_from:
                    batch.put(trail_key(patient, place), mark)
            self.database.write(batch)

    @property
    def link_below(self) -> tuple[bytes, bytes]:
        """The digests of header and result of the block below the lowest stored one."""
        head = self.head
        lowest = self.history_from
        if lowest > head.height:
            return head.digest, head.result_digest
        above = self.header(lowest)
        return above.parent, above.parent_result

    @property
    def vote_log_key(self) -> bytes | None:
        """The node key of the newest vote log that belongs to this ledger."""
        return self.database.get(VOTES)

    def has_vote_log(self, node_key: bytes) -> bool:
        """Whether the newest vote log that belongs to this ledger is the one of this key."""
        return self.vote_log_key == node_key

    def record_vote_log(self, node_key: bytes) -> None:
        """Record that the vote log of a key was created, so that its loss is noticed."""
        if not self.has_vote_log(node_key):
            batch = self.database.batch()
            batch.put(VOTES, node_key)
            self.database.write(batch)

    # ---------------------------------------------------------------------------------------------------- reading

    @property
    def validators(self) -> ValidatorSet:
        """The validators that decide the next height."""
        return self.epochs.newest

    @property
    def reopenings(self) -> tuple[Reopening, ...]:
        """The reopenings that build on the head, in order. The next block applies only these."""
        return tuple(link.recovery for link in self.epochs.reopenings(self.head.height))

    @property
    def history(self) -> Frontier:
        """The tree over digest and result of all blocks up to the head. Copy it before you append."""
        return self._history

    def header(self, height: int) -> Header:
        """Return a block's header."""
        return self._held(height).header(height)

    def certificate(self, height: int) -> Certificate:
        """Return the commit certificate of a height above 0."""
        return self._held(height).certificate(height)

    def result(self, height: int) -> Result:
        """Return the result of executing a block."""
        return self._held(height).result(height)

    def block(self, height: int) -> Block:
        """Return all parts of a block above height 0."""
        return self._held(height).block(height)

    def encoded_block(self, height: int) -> bytes:
        """Return a block above height 0 as an encoded ``CertifiedBlock``, for a node that catches up."""
        return self._held(height).encoded_block(height)

    def encoded_whole_block(self, height: int) -> bytes:
        """Return a block above height 0 as an encoded ``BackfillBlock``, for a node that lacks its history."""
        return self._held(height).encoded_whole_block(height)

    def outcome(self, height: int, index: int) -> Outcome:
        """Return one outcome."""
        return self._held(height).outcome(height, index)

    def outcomes(self, height: int) -> tuple[bytes, ...]:
        """Return a block's encoded outcomes, in the order of execution."""
        return self._held(height).outcomes(height)

    def check_history(self, height: int = 1) -> None:
        """Check that all blocks from a height on are stored, so that a search in them is complete.

        Raises:
            HistoryIncompleteError: some are missing. The ledger records this, so that they are fetched sooner.
        """
        if 0 < height < self.history_from:
            self.is_history_missed = True
            raise HistoryIncompleteError(self.history_from)

    def _held(self, height: int) -> BlockReader:
        self.check_history(height)
        return self._blocks

    def contains(self, tx_id: bytes) -> bool:
        """Tell whether a transaction was ever committed."""
        return self._indexes.contains(tx_id)

    def is_replay(self, tx_id: bytes, not_after_s: int) -> bool:
        """Tell whether a transaction with this expiry was committed, faster than ``contains``.

        Call this from the thread that commits.
        """
        return self._indexes.is_replay(tx_id, not_after_s // 60, self.head.header.time_ms // 60_000)

    def locate(self, tx_id: bytes) -> tuple[int, int] | None:
        """Return a transaction's height and its index in the block, or None."""
        place = self._indexes.locate(tx_id)
        if place is None:
            return None
        height, index = place
        self._held(height)
        assert index is not None, "the index is known for each stored block"
        return height, index

    def receipt(self, tx_id: bytes) -> bytes | None:
        """Return the receipt file of a transaction, or None if it is not committed."""
        place = self.locate(tx_id)
        return None if place is None else self._receipts.receipt(tx_id, *place)

    def expired_seen(self, before_minute: int, limit: int) -> tuple[tuple[int, int], ...]:
        """Return the (expiry minute, height) of lists of ids that may be forgotten, oldest first."""
        return self._indexes.expired_seen(before_minute, limit)

    def trail(
        self, subject: bytes, *, from_height: int = 0, from_index: int = 0, limit: int | None = None
    ) -> Iterator[tuple[int, int]]:
        """Yield the (height, outcome index) of the events of a subject, oldest first, at most ``limit``.

        With ``from_height`` 0 it begins with the lowest stored block.
        """
        self.check_history(from_height)
        return self._indexes.trail(subject, from_height=from_height, from_index=from_index, limit=limit)

    def trail_marks(
        self, patient: bytes, start: OutcomePosition, stop: OutcomePosition, *, is_newest_first: bool = False
    ) -> Iterator[tuple[OutcomePosition, bytes]]:
        """Yield the stored positions of a trail from ``start`` to below ``stop``, each with its mark or nothing."""
        return self._indexes.trail_marks(patient, start, stop, is_newest_first=is_newest_first)

    def transactions_matching(self, hex_digits: str, limit: int) -> tuple[bytes, ...]:
        """Return the ids of transactions whose hexadecimal form begins with these digits, in order."""
        return self._indexes.transactions_matching(hex_digits, limit)

    def subjects_matching(self, base32_digits: str, limit: int) -> tuple[bytes, ...]:
        """Return the subjects whose typed id, without its letter, begins with these digits, in order."""
        return self._indexes.subjects_matching(base32_digits, limit)

    def subjects_between(self, low: int, high: int, limit: int) -> tuple[bytes, ...]:
        """Return the subjects from one number to another, both included, in order."""
        return self._indexes.subjects_between(low, high, limit)

    def prove(self, key: bytes) -> tuple[bytes | None, StateProof, ChainHead]:
        """Return the value of a key, or None, its proof, and the head whose certificate covers the root."""
        with self._committing:
            return self.state.get(key), self.state.prove(key), self.head


# --- Creating and opening ---------------------------------------------------------------------------------------------
# Meta entries: ``format`` (the version of this layout), ``network`` (name and chain id), ``head`` (height of the last
# committed block), ``from`` (the lowest stored block, if the ledger began with a snapshot), ``votes`` (the key whose
# vote log belongs to it). If a ledger was created here (``storage.files``) and is missing now, no new one is silently
# created.


FORMAT = b"0"
VOTES = META + b"votes"
CHAIN_CHECKED_BLOCKS = 64


class LedgerError(Exception):
    """This node cannot use the ledger in this folder. The ledger is not changed."""

    code = "ledger.unusable"


class OtherNetworkError(LedgerError):
    """The folder contains the ledger of another network."""

    code = "ledger.other_network"


class LedgerFormatError(LedgerError):
    """The folder was written in a layout that this version cannot read."""

    code = "ledger.format"


class _Network(Value, frozen=True):
    name: MemberName
    chain_id: Bytes32


_NETWORK: Form[_Network] = Form(_Network, 128)


def genesis_result(genesis: Genesis, state_root: bytes) -> Result:
    """Return the result of height 0. It follows from genesis, so nobody votes on it."""
    return Result(state_root, EMPTY_ROOT, 0, genesis.validators.digest())


def _open_database(path: Path, genesis: Genesis, genesis_state: Mapping[bytes, bytes]) -> Database:
    """Open the database of a network's ledger. If no ledger was ever created here, create it with height 0.

    Raises:
        OtherNetworkError: it contains another network's ledger.
        LedgerFormatError: another version of this program wrote it.
        DatabaseError: it is damaged, in use or lost.
    """
    created = ledger_created_marker_file(path)
    make_folder(path.parent)
    database = Database.open(path, create=not exists(created))
    try:
        if not exists(created):
            if database.get(META + b"format") is None:
                _begin(database, genesis, genesis_state)
            mark_created(path, genesis.chain_id.hex())
        check_ledger_format_and_network(database, genesis)
    except BaseException:
        database.close()
        raise
    return database


def _begin(database: Database, genesis: Genesis, genesis_state: Mapping[bytes, bytes]) -> None:
    if next(database.scan(HEADER), None) is not None:
        raise DatabaseCorruptError(AREAS[META], "the format is missing")
    state = State(database, genesis.body.tree_depth, genesis.body.version)
    prepared = state.prepare(genesis_state)
    batch = database.batch()
    state.stage(prepared, batch)
    stage_genesis(batch, genesis, prepared.root)
    batch.put(HISTORY, b"")
    batch.put(META + b"head", height_key(0))
    database.write(batch)


def stage_genesis(batch: Any, genesis: Genesis, state_root: bytes) -> None:
    """Add the entries that every ledger of a network has: format, network and height 0."""
    stage_block(batch, genesis.header, genesis_result(genesis, state_root), (), (), None)
    batch.put(META + b"format", FORMAT)
    batch.put(META + b"network", encode(_Network(genesis.body.name, genesis.chain_id)))


def check_ledger_format_and_network(reader: DatabaseReader, genesis: Genesis) -> None:
    """Check that a ledger has this layout and belongs to this network.

    Raises:
        OtherNetworkError: it belongs to another network, which the message names.
        LedgerFormatError: another version of this program wrote it.
        DatabaseCorruptError: these entries are missing or damaged.
    """
    written = reader.get(META + b"format")
    if written is None:
        raise DatabaseCorruptError(AREAS[META], "the format is missing")
    if written != FORMAT:
        raise LedgerFormatError(f"the ledger has format {written.hex()}, this version reads {FORMAT.hex()}")
    try:
        network = _NETWORK.decode(reader.get(META + b"network") or b"")
    except DecodeError as error:
        raise DatabaseCorruptError(AREAS[META], f"network: {error}") from None
    if network.chain_id != genesis.chain_id:
        raise OtherNetworkError(
            f"the ledger belongs to {network.name} ({network.chain_id.hex()}), "
            f"not to {genesis.body.name} ({genesis.chain_id.hex()})"
        )


def head_height(reader: DatabaseReader) -> int:
    """Return the height of the last committed block.

    Raises:
        DatabaseCorruptError: it is missing, or there are blocks above it.
    """
    stored = reader.get(META + b"head")
    if stored is None or len(stored) != 8:
        raise DatabaseCorruptError(AREAS[META], "the head is missing")
    height = int.from_bytes(stored, "big")
    if reader.get(HEADER + stored) is None:
        raise DatabaseCorruptError(AREAS[META], f"it says that block {height} is the last, but that block is missing")
    if reader.get(HEADER + height_key(height + 1)) is not None:
        raise DatabaseCorruptError(AREAS[META], f"it says that block {height} is the last, but there are more")
    return height


def _check_beginning(reader: DatabaseReader, genesis: Genesis, genesis_state: Mapping[bytes, bytes]) -> None:
    """Check that height 0 follows from genesis by the rules of this version.

    Raises:
        DatabaseCorruptError: it does not. With other rules, this node could not agree with any other.
    """
    blocks = BlockReader(reader)
    if blocks.header(0) != genesis.header:
        raise DatabaseCorruptError(AREAS[HEADER], "not the one that follows from genesis", 0)
    if blocks.result(0) != genesis_result(genesis, genesis_root(genesis, genesis_state)):
        raise DatabaseCorruptError(AREAS[RESULT], "not the one that follows from genesis", 0)


def genesis_root(genesis: Genesis, genesis_state: Mapping[bytes, bytes]) -> bytes:
    """Return the root of the state at height 0."""
    tree = StateTree(genesis.body.tree_depth, splits=genesis.body.version >= SPLITS_SINCE)
    return tree.prepare(entry_leaves(genesis_state)).root


def _load_head(reader: DatabaseReader, genesis: Genesis) -> tuple[ChainHead, Epochs]:
    """Read the head and the chain of epochs. Verify the certificate and the links of the last headers.

    Raises:
        DatabaseCorruptError: names the area and the height of the damage.
    """
    blocks = BlockReader(reader)
    height = head_height(reader)
    epochs = load_epochs(reader, genesis)
    head = load_certified_header(blocks, epochs, height)
    if epochs.named_by(height).digest() != head.result.next_validators_hash:
        raise DatabaseCorruptError(AREAS[EPOCH], "the newest validator set differs from the one in the head")
    above = head.header
    lowest = load_lowest_height(reader)
    if lowest > height + 1:
        raise DatabaseCorruptError(AREAS[META], "the height of the lowest block is invalid")
    floor = lowest if lowest > 1 else 0  # A whole history links down to genesis.
    last_checked = max(floor, height - CHAIN_CHECKED_BLOCKS)
    for below in range(height - 1, last_checked - 1, -1):
        header = blocks.header(below)
        result = blocks.result(below)
        check_parent_link(header, result, above)
        above = header
    return head, epochs


def load_certified_header(blocks: BlockReader, epochs: Epochs, height: int) -> ChainHead:
    """Read a header and its result, and verify that a quorum has certified both. Height 0 has no certificate.

    Raises:
        DatabaseCorruptError: names the damaged area.
    """
    header = blocks.header(height)
    result = blocks.result(height)
    if height == 0:
        return make_head(header, result, None)
    return verify_certified_header(header, result, blocks.certificate(height), epochs, height)


def verify_certified_header(
    header: Header, result: Result, certificate: Certificate, epochs: Epochs, height: int
) -> ChainHead:
    """Verify that a quorum has certified a header and its result for this height.

    Raises:
        DatabaseCorruptError: names the damaged area.
    """
    head = make_head(header, result, certificate)
    try:
        validators = epochs.of(certificate.epoch)
        verify_certificate(certificate, VoteType.COMMIT, epochs.chain_id, validators)
    except (CertificateError, EpochError) as error:
        raise DatabaseCorruptError(AREAS[CERTIFICATE], str(error), height) from None
    if certificate.height != height:
        raise DatabaseCorruptError(AREAS[CERTIFICATE], f"it is about block {certificate.height}", height)
    if certificate.digest != head.digest or header.height != height:
        raise DatabaseCorruptError(AREAS[HEADER], "does not match the commit certificate", height)
    if certificate.result != head.result_digest:
        raise DatabaseCorruptError(AREAS[RESULT], "does not match the commit certificate", height)
    return head


def check_parent_link(header: Header, result: Result, above: Header) -> None:
    """Check that the block above was built on this header and this result.

    Raises:
        DatabaseCorruptError: names the wrong one.
    """
    if header.digest() != above.parent:
        raise DatabaseCorruptError(AREAS[HEADER], "not the parent of the block above", above.height - 1)
    if result.digest() != above.parent_result:
        raise DatabaseCorruptError(AREAS[RESULT], "not what the block above was built on", above.height - 1)


def load_history_tree(reader: DatabaseReader, head: ChainHead) -> Frontier:
    """Read the tree over all blocks, including the head.

    Raises:
        DatabaseCorruptError: it does not match the head's header.
    """
    peaks = reader.get(HISTORY) or b""
    if len(peaks) != head.height.bit_count() * HASH_BYTES:
        raise DatabaseCorruptError(AREAS[HISTORY], "it does not reach the head")
    history = Frontier(head.height, [peaks[at : at + HASH_BYTES] for at in range(0, len(peaks), HASH_BYTES)])
    if history.root() != head.header.history_root:
        raise DatabaseCorruptError(AREAS[HISTORY], "does not match the history root in the newest header")
    history.append(history_leaf(head.digest, head.result_digest))
    return history


def rebuild_and_verify_state(reader: DatabaseReader, genesis: Genesis, head: ChainHead) -> State:
    """Build the tree of the state from all stored entries, and compare it with the certified root.

    Raises:
        DatabaseCorruptError: an entry is damaged, or the roots differ.
    """
    state = State.load(reader, genesis.body.tree_depth, head.header.version)
    if state.root != head.result.state_root:
        raise DatabaseCorruptError(AREAS[STATE], "does not match the certified state root")
    return state


def resume_or_rebuild_state(database: Database, genesis: Genesis, head: ChainHead) -> State:
    """Continue with the saved bucket hashes if the head's certificate covers them. Otherwise read the whole state.

    Raises:
        DatabaseCorruptError: an entry is damaged, or the roots differ.
    """
    kept = BucketHashFile(database.path)
    state = State.resume(database, genesis.body.tree_depth, kept, head.result.state_root, head.header.version)
    if state is None:
        state = rebuild_and_verify_state(database, genesis, head)
        state.keep_hashes(kept)
        if head.height:
            # All of the state was read. Little of that is needed again soon.
            database.reopen()
    return state


# --- The pages that prove a patient's trail ---------------------------------------------------------------------------
# They go from the newest outcome backwards (docs/spec/trail.md).
#
# The index keeps a mark beside each counted outcome: the head before it. So a page reads only its own outcomes. Blocks
# that a node fetched below its snapshot have no marks. They are computed once, when the history is long enough.

# ``next`` names the first outcome of a page as one number. A block has fewer outcomes than this.
_PLACES_PER_BLOCK = 1 << 14


class TrailProofBuilder:
    """Builds pages of one patient's trail. It caches blocks, so use it for one request."""

    def __init__(self, ledger: Ledger, patient: bytes) -> None:
        """Read the trail of a registered patient."""
        self._ledger = ledger
        self._patient = patient
        self._header = lru_cache(1)(ledger.header)
        self._outcomes = lru_cache(1)(ledger.outcomes)
        self._block = lru_cache(1)(ledger.block)

    def newest(self, limit: int, bytes_max: int | None = None) -> TrailProof:
        """Return the newest outcomes with the signed head. The page is shorter if older blocks are missing here.

        It ends with the outcome that takes its entries beyond ``bytes_max``.
        """
        key = TRAIL_HEADS.key(self._patient)
        value, proof, block = self._ledger.prove(key)
        assert block.certificate is not None, "patients are registered above height 0"
        receipt = StateReceipt(
            version=STATE_RECEIPT_VERSION,
            key=key,
            value=value,
            proof=proof,
            result=block.result,
            header=block.header,
            certificate=block.certificate,
        )
        head = NO_TRAIL if value is None else TRAIL_HEADS.decode(value)
        return self._page((block.height + 1, 0), head, limit, encode(receipt), bytes_max)

    def older(self, before: int, limit: int) -> TrailProof | None:
        """Return the page before the one whose ``next`` is given, or None if no page here has that ``next``.

        Raises:
            HistoryIncompleteError: the blocks of the page are missing here.
        """
        place = divmod(before, _PLACES_PER_BLOCK)
        # A page without entries names a place above its head, where the trail may have nothing yet.
        end = self._head_at(place)
        if end is None:
            return None
        page = self._page(place, end, limit, None)
        if page.skipped and not page.entries:
            self._ledger.check_history()
        return page

    def _head_at(self, place: OutcomePosition) -> TrailHead | None:
        """Return the head before a place: the next mark, or else the head in the state."""
        value, _, block = self._ledger.prove(TRAIL_HEADS.key(self._patient))
        if place > (block.height + 1, 0):
            return None
        self._ledger.check_history(place[0])
        for at, mark in self._ledger.trail_marks(self._patient, place, (block.height + 1, 0)):
            if mark:
                return self._decoded(mark, at)
            if self._is_counted(at):
                return None
        return NO_TRAIL if value is None else TRAIL_HEADS.decode(value)

    def _page(
        self, before: OutcomePosition, end: TrailHead, limit: int, head: bytes | None, bytes_max: int | None = None
    ) -> TrailProof:
        first = before
        start = end
        newest_first = list[TrailEntry]()
        size_bytes = 0
        for place, mark in islice(self._marked(before, end), limit):
            first = place
            start = mark
            newest_first.append(self._entry(place))
            size_bytes += len(encode(newest_first[-1]))
            if bytes_max is not None and size_bytes > bytes_max:
                break
        entries = tuple(reversed(newest_first))
        following = first[0] * _PLACES_PER_BLOCK + first[1] if start.count else None
        return TrailProof(
            version=TRAIL_PROOF_VERSION,
            patient=self._patient,
            head=head,
            skipped=start.count,
            digest=start.digest,
            entries=entries,
            next=following,
        )

    def _marked(self, before: OutcomePosition, end: TrailHead) -> Iterator[tuple[OutcomePosition, TrailHead]]:
        """Yield the counted outcomes below a place, the newest first, each with the head before it."""
        for place, mark in self._ledger.trail_marks(self._patient, (0, 0), before, is_newest_first=True):
            if not end.count:
                return
            if mark:
                end = self._decoded(mark, place)
                yield place, end
            elif self._is_counted(place):
                yield from reversed(self._mark_fetched((place[0], place[1] + 1), end))
                return
        if end.count and self._ledger.history_from == 1:
            raise DatabaseCorruptError(AREAS[TRAIL], "an entry is missing")

    def _mark_fetched(self, before: OutcomePosition, end: TrailHead) -> list[tuple[OutcomePosition, TrailHead]]:
        """Compute and store the marks below a place. Return none if the first counted outcome is not stored yet."""
        lowest = self._ledger.history_from
        below = self._ledger.trail_marks(self._patient, (0, 0), before, is_newest_first=True)
        places = list(islice((place for place, _ in below if self._is_counted(place)), end.count))
        if len(places) < end.count and lowest > 1:
            return []
        marked = []
        head = NO_TRAIL
        for height, index in reversed(places):
            marked.append(((height, index), head))
            head = head.after(height, self._header(height).time_ms, leaf_hash(self._outcomes(height)[index]))
        if head != end:
            raise DatabaseCorruptError(
                AREAS[TRAIL], "the audit trail's hash chain does not match its head in the state"
            )
        self._ledger.add_trail_marks(self._patient, {place: encode(mark) for place, mark in marked})
        return marked

    def _is_counted(self, place: OutcomePosition) -> bool:
        """Tell whether the head counts an outcome, unless it is from before the patient's registration."""
        height, index = place
        if self._header(height).version < HEADS_SINCE:
            return False
        return self._patient in concerned(OUTCOME.decode(self._outcomes(height)[index]).events, self._patient)

    def _entry(self, place: OutcomePosition) -> TrailEntry:
        height, index = place
        outcome = self._outcomes(height)[index]
        body = None
        if needs_body(OUTCOME.decode(outcome)):
            body = decode_transaction(self._block(height).envelopes[index]).body_bytes
        return TrailEntry(height, self._header(height).time_ms, outcome, body)

    @staticmethod
    def _decoded(mark: bytes, place: OutcomePosition) -> TrailHead:
        try:
            return TRAIL_HEAD.decode(mark)
        except DecodeError:
            raise DatabaseCorruptError(AREAS[TRAIL], "an entry was changed", place[0]) from None
