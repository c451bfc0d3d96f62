"""A snapshot: the state at one height, sent in chunks to a node that has none of it (docs/spec/snapshot.md).

The manifest is certified. It contains the header, the result, the history below, and the hash of every chunk under the
state's root. Each chunk is verified by its hash. Each list of seen ids is verified by the state. The blocks below the
snapshot are added later.

The specification, the fields and ``caretrace.merkle`` call the manifest a *foundation*, and a chunk a *part*.
"""

import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Self

import msgspec

from caretrace.merkle import list_tree
from caretrace.merkle.list_tree import HASH_BYTES, PATH_HASHES_MAX, Frontier
from caretrace.merkle.state_tree import SPLITS_SINCE, entry_leaf, part_count, part_digits, part_root, root_of_parts
from caretrace.paths import exists
from caretrace.protocol.block import (
    BLOCK_TX_MAX,
    CERTIFICATE_BYTES_MAX,
    HEADER_BYTES_MAX,
    OUTCOME,
    OUTCOME_BYTES_MAX,
    RESULT_BYTES_MAX,
    Certificate,
    CertificateError,
    Header,
    Outcome,
    Result,
    VoteType,
    certified,
    transactions_root,
    verify_certificate,
)
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value, encode
from caretrace.protocol.epochs import EpochError, Epochs, load_epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.transaction import (
    ENVELOPE_BYTES_MAX,
    SEEN_LIST_COUNT,
    Transaction,
    decode_transaction,
    seen_digest,
    seen_key,
)
from storage.blocks import (
    FROM,
    ID_BYTES,
    Block,
    LedgerIndexes,
    height_key,
    stage_block,
    stage_block_deletion,
    stage_epoch_link,
    trail_index_with_empty_values,
)
from storage.database import (
    CERTIFICATE,
    HEADER,
    HISTORY,
    META,
    RESULT,
    SEEN,
    STATE,
    TX_INDEX,
    Database,
    DatabaseCorruptError,
    DatabaseMissingError,
)
from storage.ledger import VOTES, Ledger, LedgerError, check_ledger_format_and_network, genesis_root, stage_genesis

PARTS_MAX = 4096
VALUE_BYTES_MAX = 1 << 20
# A node must hold a whole chunk in memory before it can verify it. So no peer may send more than this.
PART_BYTES_MAX = 64 << 20
SEEN_BYTES_MAX = 1 << 20
# A link takes about 240 bytes per validator. This is enough for more than a thousand links of ten members.
_EPOCHS_BYTES_MAX = 4 << 20
_FOUNDATION_BYTES_MAX = (
    HEADER_BYTES_MAX + RESULT_BYTES_MAX + CERTIFICATE_BYTES_MAX + 36 * PATH_HASHES_MAX + (1 << 18) + _EPOCHS_BYTES_MAX
)


class SnapshotVerificationError(Exception):
    """Data of a snapshot does not match its certificate."""

    code = "snapshot.invalid"


class SnapshotManifest(Value, frozen=True):
    """The certified data that all chunks of a snapshot are verified with.

    ``peaks`` belong to the history below, and ``parts`` contains the hashes of all chunks, in order. ``epochs`` is the
    chain of epochs from genesis to the validators of the next height, as a file (docs/spec/epochs.md).
    """

    header: Header
    result: Result
    certificate: Certificate
    peaks: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATH_HASHES_MAX)]
    parts: Annotated[bytes, msgspec.Meta(max_length=PARTS_MAX * HASH_BYTES)]
    epochs: Annotated[bytes, msgspec.Meta(max_length=_EPOCHS_BYTES_MAX)]

    def part_hash(self, part: int) -> bytes:
        """Return the expected hash of a chunk."""
        return self.parts[part * HASH_BYTES : (part + 1) * HASH_BYTES]


class SeenTransactionIds(Value, frozen=True):
    """The ids of one block that expire within the same minute, sorted and joined."""

    minute: Uint
    height: Uint
    ids: Annotated[bytes, msgspec.Meta(max_length=SEEN_BYTES_MAX)]


# Key hash and value of each entry, in ascending order.
SnapshotChunk = tuple[tuple[bytes, bytes], ...]

SNAPSHOT_MANIFEST: Form[SnapshotManifest] = Form(SnapshotManifest, _FOUNDATION_BYTES_MAX)


def verify_manifest(manifest: SnapshotManifest, genesis: Genesis) -> Epochs:
    """Verify a manifest by its certificate. Return the chain of epochs, verified from genesis on.

    Raises:
        SnapshotVerificationError: names the wrong part.
    """
    header = manifest.header
    result = manifest.result
    certificate = manifest.certificate
    try:
        epochs = load_epochs(manifest.epochs, genesis)
        verify_certificate(certificate, VoteType.COMMIT, genesis.chain_id, epochs.of(certificate.epoch))
    except (CertificateError, EpochError) as error:
        raise SnapshotVerificationError(str(error)) from None
    if not certified(header, result, certificate):
        raise SnapshotVerificationError("the certificate belongs to another block or result")
    if epochs.newest.digest() != result.next_validators_hash:
        raise SnapshotVerificationError("the chain of epochs does not lead to the next validators")
    if len(manifest.peaks) != header.height.bit_count():
        raise SnapshotVerificationError("the history does not reach the block")
    if Frontier(header.height, manifest.peaks).root() != header.history_root:
        raise SnapshotVerificationError("the history is not what the header covers")
    if len(manifest.parts) != part_count(genesis.body.tree_depth) * HASH_BYTES:
        raise SnapshotVerificationError("the number of chunks is wrong for this network")
    if root_of_parts(manifest.parts) != result.state_root:
        raise SnapshotVerificationError("the chunks are not those of the certified state")
    return epochs


# --- Sending ----------------------------------------------------------------------------------------------------------


class OutgoingSnapshot:
    """The state of a ledger at one height, while the ledger continues. Other threads may read it."""

    def __init__(self, ledger: Ledger, depth: int) -> None:
        """Take the snapshot now, in the thread that commits. The head must be above height 0."""
        head = ledger.head
        self._reader = ledger.database.snapshot()
        assert head.certificate is not None, "a snapshot needs a certified block"
        peaks = self._reader.get(HISTORY) or b""
        self.height = head.height
        self.foundation = SnapshotManifest(
            head.header,
            head.result,
            head.certificate,
            tuple(peaks[at : at + HASH_BYTES] for at in range(0, len(peaks), HASH_BYTES)),
            ledger.state.part_hashes(),
            # A reopening that builds on this block is not part of its state. The receiver gets it afterwards.
            ledger.epochs.render(but_reopenings_at=head.height),
        )
        self._state = ledger.state
        self.part_count = part_count(depth)
        self._digits = part_digits(depth)

    def part(self, part: int) -> SnapshotChunk:
        """Read one chunk."""
        return tuple(self.entries(part))

    def entries(self, part: int, behind: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the entries of a chunk in order. If ``behind`` is given, start after that key hash.

        Raises:
            DatabaseCorruptError: an entry is damaged.
        """
        self._state.check_part(part)
        start, stop = _part_bounds(part, self._digits)
        for stored, value in self._reader.scan(STATE, max(start, behind + b"\x00"), stop):
            yield stored[1:], value

    def seen_after(self, minute: int, height: int) -> Iterator[SeenTransactionIds]:
        """Yield the lists of seen ids after the one with this minute and height, in order."""
        start = minute.to_bytes(8, "big") + height.to_bytes(8, "big") + b"\x00"
        for key, ids in self._reader.scan(SEEN, start):
            yield SeenTransactionIds(int.from_bytes(key[1:9], "big"), int.from_bytes(key[9:], "big"), ids)


def _part_bounds(part: int, digits: int) -> tuple[bytes, bytes | None]:
    """Return the beginning of the first key hash of a chunk and of the first one after it."""
    # A chunk's number is the first ``digits`` hexadecimal digits of its key hashes. Three bytes, or 24 bits, hold them.
    shift = 24 - 4 * digits
    after = (part + 1) << shift
    return (part << shift).to_bytes(3, "big"), after.to_bytes(3, "big") if after < 1 << 24 else None


# --- Receiving --------------------------------------------------------------------------------------------------------


_FOUNDATION_KEY = META + b"arriving"
_PART_PREFIX = META + b"part"
_decode_count = msgspec.msgpack.Decoder(int).decode


class IncomingSnapshot:
    """Collects the state of a snapshot in its own folder, which becomes a ledger with the last batch.

    Every chunk is verified against the certified manifest before it is written. After an interruption, the fetch
    continues: chunks with an unchanged hash are kept, even if the manifest is newer.
    """

    def __init__(self, database: Database, depth: int) -> None:
        """Continue with the data in an open database."""
        self._database = database
        self._depth = depth
        stored = database.get(_FOUNDATION_KEY)
        self.foundation = None if stored is None else SNAPSHOT_MANIFEST.decode(stored)
        self._held = {
            int.from_bytes(key[len(_PART_PREFIX) :], "big"): value
            # "paru" is the first key after all that begin with "part".
            for key, value in database.scan(META, b"part", b"paru")
        }

    @classmethod
    def open(cls, path: Path, depth: int) -> Self:
        """Open the folder. If it is damaged, start again with an empty one, because all of it can be fetched again."""
        try:
            return cls._open(path, depth)
        except DatabaseCorruptError, DecodeError:
            shutil.rmtree(path)
            return cls._open(path, depth)

    @classmethod
    def _open(cls, path: Path, depth: int) -> Self:
        database = Database.open(path, create=True)
        try:
            return cls(database, depth)
        except BaseException:
            database.close()
            raise

    def close(self) -> None:
        """Close the folder. The fetched data stays."""
        self._database.close()

    def begin(self, manifest: SnapshotManifest) -> None:
        """Use a verified manifest. Keep the chunks that are unchanged, and delete the others."""
        batch = self._database.batch()
        if manifest != self.foundation:
            for part in [part for part, held in self._held.items() if held != manifest.part_hash(part)]:
                self._delete_part(part)
            self._delete_seen(batch)
        batch.put(_FOUNDATION_KEY, encode(manifest))
        self._database.write(batch)
        self.foundation = manifest

    def _delete_part(self, part: int) -> None:
        """Delete a chunk in a batch of its own, because the keys of a large state do not fit in memory."""
        batch = self._database.batch(sync=False)
        for key, _ in self._database.scan(STATE, *_part_bounds(part, part_digits(self._depth))):
            batch.delete(key)
        batch.delete(_part_key(part))
        self._database.write(batch)
        del self._held[part]

    @property
    def missing(self) -> list[int]:
        """The chunks that are still missing. Empty chunks are never sent."""
        foundation = self._foundation()
        empty = part_root({}, self._depth)
        count = part_count(self._depth)
        return [part for part in range(count) if part not in self._held and foundation.part_hash(part) != empty]

    def add_chunks(self, parts: Mapping[int, SnapshotChunk]) -> None:
        """Verify chunks by their hashes and write them.

        Raises:
            SnapshotVerificationError: a chunk does not match the manifest. Nothing was written.
        """
        foundation = self._foundation()
        batch = self._database.batch()
        for part, entries in parts.items():
            _check_part(part, entries, foundation, self._depth)
            for key_hash, value in entries:
                batch.put(STATE + key_hash, value)
            batch.put(_part_key(part), foundation.part_hash(part))
        self._database.write(batch)
        self._held.update({part: foundation.part_hash(part) for part in parts})

    @property
    def part_counts(self) -> tuple[int, int]:
        """The number of stored chunks, and the number of all chunks that have entries."""
        return len(self._held), len(self._held) + len(self.missing)

    @property
    def last_seen(self) -> tuple[int, int]:
        """Minute and height of the last stored list of seen ids, or zeros."""
        key = next((key for key, _ in self._database.scan(SEEN, reverse=True)), bytes(17))
        return int.from_bytes(key[1:9], "big"), int.from_bytes(key[9:], "big")

    @property
    def is_every_list_here(self) -> bool:
        """Whether all lists of seen ids are stored. The state, which is complete, says how many exist."""
        stored = self._database.get(STATE + sha256(SEEN_LIST_COUNT.key()).digest())
        return sum(1 for _ in self._database.scan(SEEN)) == (0 if stored is None else _decode_count(stored))

    def add_seen(self, lists: Sequence[SeenTransactionIds]) -> None:
        """Verify lists of seen ids with the complete state, and write them.

        Raises:
            SnapshotVerificationError: a list does not match the state, or lists are out of order. Nothing was written.
        """
        batch = self._database.batch()
        last = self.last_seen
        for each in lists:
            ids = [each.ids[at : at + ID_BYTES] for at in range(0, len(each.ids), ID_BYTES)]
            stated = self._database.get(STATE + sha256(seen_key(each.minute, each.height)).digest())
            if (each.minute, each.height) <= last or stated != seen_digest(ids):
                raise SnapshotVerificationError("a list of seen ids does not match its digest in the state")
            last = (each.minute, each.height)
            batch.put(SEEN + each.minute.to_bytes(8, "big") + height_key(each.height), each.ids)
            for tx_id in ids:
                batch.put(TX_INDEX + tx_id, height_key(each.height))
        self._database.write(batch)

    def drop_seen(self) -> None:
        """Delete all lists of seen ids. One of them is missing, and we cannot tell which."""
        batch = self._database.batch()
        self._delete_seen(batch)
        self._database.write(batch)

    def _delete_seen(self, batch: Any) -> None:
        for area in (SEEN, TX_INDEX):
            for key, _ in self._database.scan(area):
                batch.delete(key)

    def finish(self, genesis: Genesis, genesis_state: Mapping[bytes, bytes], vote_log_key: bytes | None) -> None:
        """Turn the complete state into a ledger, with one batch.

        ``vote_log_key`` is the node key whose vote log belongs to this ledger, so that its loss is noticed.
        """
        assert not self.missing, "a part is missing"
        assert self.is_every_list_here, "a list of seen ids is missing"
        foundation = self._foundation()
        batch = self._database.batch()
        height = foundation.header.height
        stage_genesis(batch, genesis, genesis_root(genesis, genesis_state))
        for area, value in ((HEADER, foundation.header), (RESULT, foundation.result)):
            batch.put(area + height_key(height), encode(value))
        batch.put(CERTIFICATE + height_key(height), encode(foundation.certificate))
        batch.put(HISTORY, b"".join(foundation.peaks))
        batch.put(META + b"head", height_key(height))
        batch.put(FROM, height_key(height + 1))
        for link in load_epochs(foundation.epochs, genesis).links:
            stage_epoch_link(batch, link)
        if vote_log_key is not None:
            batch.put(VOTES, vote_log_key)
        batch.delete(_FOUNDATION_KEY)
        for part in self._held:
            batch.delete(_part_key(part))
        self._database.write(batch)

    def _foundation(self) -> SnapshotManifest:
        assert self.foundation is not None, "begin() comes before the parts"
        return self.foundation


def is_snapshot_complete(path: Path, genesis: Genesis) -> bool:
    """Tell whether the folder contains a complete ledger of this network. A damaged folder is removed."""
    if not exists(path):
        return False
    try:
        with closing(Database.open(path)) as database:
            if database.get(META + b"format") is None:
                return False
            check_ledger_format_and_network(database, genesis)
            return True
    except DatabaseCorruptError, DatabaseMissingError, LedgerError:
        shutil.rmtree(path)
        return False


def _part_key(part: int) -> bytes:
    return _PART_PREFIX + part.to_bytes(2, "big")


def _check_part(part: int, entries: Iterable[tuple[bytes, bytes]], manifest: SnapshotManifest, depth: int) -> None:
    shift = 24 - 4 * part_digits(depth)
    last = b""
    leaves: dict[bytes, bytes] = {}
    for key_hash, value in entries:
        if key_hash <= last or int.from_bytes(key_hash[:3], "big") >> shift != part:
            raise SnapshotVerificationError("the entries of a chunk are not in order, or belong to another chunk")
        leaves[key_hash] = entry_leaf(key_hash, sha256(value).digest())
        last = key_hash
    if part_root(leaves, depth, splits=manifest.header.version >= SPLITS_SINCE) != manifest.part_hash(part):
        raise SnapshotVerificationError("a chunk does not match its certified hash")


# --- Adding and pruning the blocks below a snapshot -------------------------------------------------------------------
# A header names its parent and the parent's result. So a node that has a certified block can verify the block below
# without executing it: header and result by their digests, transactions and outcomes by their roots. The signatures of
# the transactions need no check, because a quorum has checked them.
#
# Adding or pruning a block is one batch that also updates the height of the lowest block. So a concurrent reader finds
# a complete block, or learns that it is not stored.

PAST_BLOCK_BYTES_MAX = 7 << 20

_Envelope = Annotated[bytes, msgspec.Meta(max_length=ENVELOPE_BYTES_MAX)]
_Outcome = Annotated[bytes, msgspec.Meta(max_length=OUTCOME_BYTES_MAX)]


class BackfillBlock(Value, frozen=True):
    """A committed block with its outcomes, as it is sent to a node that cannot execute it."""

    header: Header
    certificate: Certificate
    result: Result
    envelopes: Annotated[tuple[_Envelope, ...], msgspec.Meta(max_length=BLOCK_TX_MAX)]
    outcomes: Annotated[tuple[_Outcome, ...], msgspec.Meta(max_length=2 * BLOCK_TX_MAX)]


PAST_BLOCK: Form[BackfillBlock] = Form(BackfillBlock, PAST_BLOCK_BYTES_MAX)


class HistoryMismatchError(Exception):
    """The data is not the parent of the block above."""

    code = "history.mismatch"


@dataclass(frozen=True, slots=True)
class VerifiedBackfillBlock:
    """A verified past block, with its transactions and outcomes decoded."""

    block: Block
    transactions: tuple[Transaction, ...]
    outcomes: tuple[Outcome, ...]


def verify_backfill_block(data: bytes, link: tuple[bytes, bytes] | None, epochs: Epochs) -> VerifiedBackfillBlock:
    """Verify untrusted bytes. ``link`` contains the digests of header and result that the block above names.

    Without it, any block that a quorum has certified is accepted.

    Raises:
        HistoryMismatchError: the bytes are not that block. The message names the wrong part.
    """
    try:
        past = PAST_BLOCK.decode(data)
        header = past.header
        result = past.result
        certificate = past.certificate
        if link is not None and (header.digest(), result.digest()) != link:
            raise HistoryMismatchError("its header or result is not what the block above was built on")
        if not certified(header, result, certificate):
            raise HistoryMismatchError("its certificate is about another block")
        verify_certificate(certificate, VoteType.COMMIT, epochs.chain_id, epochs.of(certificate.epoch))
        transactions = tuple(decode_transaction(envelope) for envelope in past.envelopes)
        root = transactions_root([transaction.leaf for transaction in transactions])
        if (root, len(transactions)) != (header.tx_root, header.tx_count):
            raise HistoryMismatchError("its transactions are not those of its header")
        root = list_tree.root([list_tree.leaf_hash(outcome) for outcome in past.outcomes])
        if (root, len(past.outcomes)) != (result.outcomes_root, result.outcome_count):
            raise HistoryMismatchError("its outcomes are not those of its result")
        outcomes = tuple(OUTCOME.decode(outcome) for outcome in past.outcomes)
    except (DecodeError, CertificateError, EpochError) as error:
        raise HistoryMismatchError(str(error)) from None
    return VerifiedBackfillBlock(
        Block(header, past.envelopes, certificate, result, past.outcomes), transactions, outcomes
    )


def backfill_block(ledger: Ledger, block: Block, ids: Sequence[bytes], trail: Sequence[tuple[bytes, int]]) -> None:
    """Write a block below the lowest stored one. The caller has verified that it is the next one down.

    Not synced: after a crash, the lowest blocks may be missing again, each as a whole.
    """
    height = block.header.height
    assert height == ledger.history_from - 1, "history grows downwards, block by block"
    batch = ledger.database.batch(sync=False)
    stage_block(batch, block.header, block.result, block.envelopes, block.outcomes, block.certificate)
    LedgerIndexes(ledger.database).stage(batch, height, ids, {}, (), trail_index_with_empty_values(trail, len(ids)))
    ledger.begin_at(height, batch)


def prune_lowest_block(ledger: Ledger, transactions: Sequence[Transaction], trail: Sequence[tuple[bytes, int]]) -> None:
    """Remove the lowest stored block with its transactions and its trail, as ``backfill_block`` would write it.

    Not synced: after a crash, the last removed blocks may be back, each as a whole.
    """
    height = ledger.history_from
    assert height < ledger.head.height, "the head stays"
    batch = ledger.database.batch(sync=False)
    # The block of the snapshot is stored without its transactions, below the lowest complete block.
    if height > 1:
        stage_block_deletion(batch, height - 1)
    stage_block_deletion(batch, height)
    expiries = [(transaction.id, transaction.body.not_after_s // 60) for transaction in transactions]
    LedgerIndexes(ledger.database).unstage(batch, height, expiries, trail)
    ledger.begin_at(height + 1, batch)
