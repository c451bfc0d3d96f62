"""Stores committed blocks, and finds what is in them: transactions by id, trails, and receipts.

A block is five entries under its height: header, certificate, result, *envelopes* (the signed transactions) and
*outcomes* (what each of them did). ``storage.database`` shows the keys. A block that ended its epoch also has a link to
the next validator set. The links form the chain of epochs. To *stage* is to add entries to a batch, which the caller
writes. So a block and its indexes reach the disk together.

There are three indexes:

* The transaction index gives the height and position of an id. Receipts are not stored, but built from that block.
* A *seen* list has the ids of one block that expire in the same minute. An expired transaction cannot be replayed, so
  its list can be deleted. These lists also fill a filter in memory, which spares most new ids a search on disk.
* A *trail* lists the outcomes that concern one *subject*, such as a patient or a record.

Outcomes are stored as they are encoded, with one exception. That of a disclosure repeats the ids in its transaction, so
it is compressed with the envelope as the dictionary. Readers always get the original bytes.

Example: a transaction that expires at 12:07:30 has position 3 in block 90. The index maps its id to (90, 3), and the
list (12:07, 90) has the id. If block 90 is pruned while that list exists, the index keeps the id with only the height.
So a replay is still refused, although no receipt can be built.
"""

import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from mmap import MAP_PRIVATE, mmap
from threading import Lock
from typing import Any

import msgspec

from caretrace.merkle import list_tree
from caretrace.protocol import block as schema
from caretrace.protocol.access import RecordsDisclosed
from caretrace.protocol.block import Certificate, Header, Outcome, Result
from caretrace.protocol.codec import DecodeError, Form, encode
from caretrace.protocol.epochs import LINK, EpochError, Epochs, Link
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import RECEIPT_VERSION
from caretrace.protocol.transaction import envelope_leaf
from storage.database import (
    AREAS,
    BODY,
    CERTIFICATE,
    EPOCH,
    HEADER,
    META,
    OUTCOMES,
    RESULT,
    SEEN,
    TRAIL,
    TX_INDEX,
    DatabaseCorruptError,
    DatabaseReader,
    HistoryIncompleteError,
    add_entries_to_batch,
)

# The size was limited when the block was checked.
_LIST: Form[tuple[bytes, ...]] = Form(tuple[bytes, ...], 1 << 30)
# The lowest stored block, if the ledger began with a snapshot.
FROM = META + b"from"
PAGE_BYTES = 1 << 20
# The first byte of a MessagePack array with four or five elements.
_ARRAY_OF_FOUR = b"\x94"
_ARRAY_OF_FIVE = b"\x95"
# No MessagePack value begins with this byte. Only blocks of protocol version 6 have it.
_DEFLATED = b"\xc1"
_DISCLOSED = encode(RecordsDisclosed.__struct_config__.tag)
# Where the tag of the first event begins in an encoded outcome with the code "ok".
_FIRST_KIND_AT = len(encode(Outcome("transaction", bytes(32), "ok", ()))) + 1


@dataclass(frozen=True, slots=True)
class Block:
    """A committed block with the result of executing it. Outcomes are encoded, in the order of execution."""

    header: Header
    envelopes: tuple[bytes, ...]
    certificate: Certificate
    result: Result
    outcomes: tuple[bytes, ...]


def height_key(height: int) -> bytes:
    """Return a height as it is encoded in keys."""
    return height.to_bytes(8, "big")


class BlockReader:
    """Reads stored blocks up to the head."""

    def __init__(self, reader: DatabaseReader) -> None:
        """Read from the database or from a snapshot of it."""
        self._reader = reader

    def header(self, height: int) -> Header:
        """Return a header.

        Raises:
            DatabaseCorruptError: it is missing or damaged. This applies to every method here.
        """
        return self._decoded(HEADER, height, schema.HEADER.decode)

    def certificate(self, height: int) -> Certificate:
        """Return the commit certificate of a height above 0."""
        return self._decoded(CERTIFICATE, height, schema.CERTIFICATE.decode)

    def result(self, height: int) -> Result:
        """Return the result of executing a block."""
        return self._decoded(RESULT, height, schema.RESULT.decode)

    def envelopes(self, height: int) -> tuple[bytes, ...]:
        """Return a block's transactions, in order."""
        return self._decoded(BODY, height, _LIST.decode)

    def outcomes(self, height: int) -> tuple[bytes, ...]:
        """Return a block's encoded outcomes, in the order of execution."""
        return self._decoded(OUTCOMES, height, partial(self._unpack_outcomes, height))

    def _unpack_outcomes(self, height: int, stored: bytes) -> tuple[bytes, ...]:
        if not stored.startswith(_DEFLATED):
            return _LIST.decode(stored)
        outcomes = _LIST.decode(stored[1:])
        envelopes = self.envelopes(height)
        try:
            return tuple(
                zlib.decompressobj(zdict=envelope).decompress(each[1:]) if each.startswith(_DEFLATED) else each
                for each, envelope in zip(outcomes, envelopes, strict=True)
            )
        except (zlib.error, ValueError) as error:
            raise DatabaseCorruptError(AREAS[OUTCOMES], str(error), height) from None

    def outcome(self, height: int, index: int) -> Outcome:
        """Return one decoded outcome."""
        try:
            return schema.OUTCOME.decode(self.outcomes(height)[index])
        except (DecodeError, IndexError) as error:
            raise DatabaseCorruptError(AREAS[OUTCOMES], str(error), height) from None

    def block(self, height: int) -> Block:
        """Return all parts of a block above height 0."""
        return Block(
            self.header(height),
            self.envelopes(height),
            self.certificate(height),
            self.result(height),
            self.outcomes(height),
        )

    def encoded_block(self, height: int) -> bytes:
        """Return a block above height 0 as an encoded ``CertifiedBlock``, for a node that catches up."""
        # Each part is stored in its canonical form, so we can join them after the first byte of an array.
        parts = (self._stored(area, height) for area in (HEADER, CERTIFICATE, RESULT, BODY))
        return _ARRAY_OF_FOUR + b"".join(parts)

    def encoded_whole_block(self, height: int) -> bytes:
        """Return a block above height 0 as an encoded ``BackfillBlock``, for a node that lacks its history."""
        parts = (self._stored(area, height) for area in (HEADER, CERTIFICATE, RESULT, BODY))
        return _ARRAY_OF_FIVE + b"".join(parts) + encode(self.outcomes(height))

    def encoded_page(self, first: int, last: int) -> tuple[bytes, ...]:
        """Return the first whole blocks of a range: up to the one that takes them beyond ``PAGE_BYTES``."""
        page = []
        size_bytes = 0
        for height in range(first, last + 1):
            page.append(self.encoded_whole_block(height))
            size_bytes += len(page[-1])
            if size_bytes > PAGE_BYTES:
                break
        return tuple(page)

    def _decoded[T](self, area: bytes, height: int, decode: Callable[[bytes], T]) -> T:
        try:
            return decode(self._stored(area, height))
        except DecodeError as error:
            raise DatabaseCorruptError(AREAS[area], str(error), height) from None

    def _stored(self, area: bytes, height: int) -> bytes:
        stored = self._reader.get(area + height_key(height))
        if stored is None:
            # Pruning may have removed it after the reader was created.
            if 0 < height < (lowest := load_lowest_height(self._reader)):
                raise HistoryIncompleteError(lowest)
            raise DatabaseCorruptError(AREAS[area], "missing", height)
        return stored


def stage_block(
    batch: Any,
    header: Header,
    result: Result,
    envelopes: tuple[bytes, ...],
    outcomes: tuple[bytes, ...],
    certificate: Certificate | None,
) -> None:
    """Add a block to the batch that commits it. Only height 0 has no certificate."""
    key = height_key(header.height)
    batch.put(HEADER + key, encode(header))
    batch.put(RESULT + key, encode(result))
    batch.put(BODY + key, encode(envelopes))
    batch.put(OUTCOMES + key, _pack_outcomes(outcomes, envelopes))
    if certificate is not None:
        batch.put(CERTIFICATE + key, encode(certificate))


def _pack_outcomes(outcomes: tuple[bytes, ...], envelopes: tuple[bytes, ...]) -> bytes:
    """Encode a block's outcomes. That of a disclosure repeats its transaction's ids, so deflate it against them."""
    if not any(each.startswith(_DISCLOSED, _FIRST_KIND_AT) for each in outcomes):
        return encode(outcomes)
    return _DEFLATED + encode(tuple(map(_deflate_disclosure, outcomes, envelopes, strict=True)))


def _deflate_disclosure(outcome: bytes, envelope: bytes) -> bytes:
    if not outcome.startswith(_DISCLOSED, _FIRST_KIND_AT):
        return outcome
    deflater = zlib.compressobj(zdict=envelope)
    return _DEFLATED + deflater.compress(outcome) + deflater.flush()


def stage_block_deletion(batch: Any, height: int) -> None:
    """Remove a block with this batch."""
    for area in (HEADER, RESULT, BODY, OUTCOMES, CERTIFICATE):
        batch.delete(area + height_key(height))


def load_lowest_height(reader: DatabaseReader) -> int:
    """Return the lowest height from which all blocks are stored: 1, or the one above the ledger's snapshot.

    Raises:
        DatabaseCorruptError: the stored height is invalid.
    """
    stored = reader.get(FROM)
    if stored is None:
        return 1
    height = int.from_bytes(stored, "big")
    if len(stored) != 8 or height <= 1:
        raise DatabaseCorruptError(AREAS[META], "the height of the lowest block is invalid")
    return height


def load_epochs(reader: DatabaseReader, genesis: Genesis) -> Epochs:
    """Read the chain of epochs and verify it from genesis on. This checks a few signatures for each epoch.

    Raises:
        DatabaseCorruptError: a link is missing or invalid.
    """
    epochs = Epochs(genesis)
    for key, stored in reader.scan(EPOCH):
        if key[1:] != _epoch_key(epochs.newest.epoch + 1):
            raise DatabaseCorruptError(AREAS[EPOCH], f"the link to epoch {epochs.newest.epoch + 1} is missing")
        try:
            epochs.extend(LINK.decode(stored))
        except (DecodeError, EpochError) as error:
            raise DatabaseCorruptError(AREAS[EPOCH], str(error)) from None
    return epochs


def stage_epoch_link(batch: Any, link: Link) -> None:
    """Add a link to a batch: the one of the block that ended its epoch, or one of a reopening."""
    batch.put(EPOCH + _epoch_key(link.validators.epoch), encode(link))


def _epoch_key(epoch: int) -> bytes:
    return epoch.to_bytes(8, "big")


# --- Indexes ----------------------------------------------------------------------------------------------------------
# Transactions by id, the ids that must be remembered, and the trail of each subject.
#
# All entries follow from the blocks and are written in the same batches. ``storage.integrity`` compares them with the
# blocks. The value of an entry in a patient's trail is its mark: the head of the trail before that outcome. Other
# entries of trails are empty, and so are those of blocks that this node did not execute (``storage.ledger``).


OutcomePosition = tuple[int, int]
"""The height of a block, and the index of an outcome in it."""

ID_BYTES = 32
_BASE32 = "abcdefghijklmnopqrstuvwxyz234567"
_HEX = "0123456789abcdef"
Marks = Sequence[Mapping[bytes, bytes]]
"""A block's entries of trails: for each outcome, the subjects that it concerns, each with its mark or nothing."""

_SLOTS = 1 << 20


class _Expiries:
    """A filter of 4 MiB for committed ids. Each id has a slot, which holds the latest expiry minute of its ids.

    New transactions expire later than most committed ones. So the filter never fills up, and nothing must be removed.
    """

    def __init__(self, from_minute: int) -> None:
        self._from_minute = from_minute
        self._minutes = memoryview(mmap(-1, 4 * _SLOTS, MAP_PRIVATE)).cast("I")

    def add(self, ids: Iterable[bytes], minute: int) -> None:
        minutes = self._minutes
        minute = min(minute, 0xFFFF_FFFF)
        for tx_id in ids:
            slot = hash(tx_id) % _SLOTS
            if minutes[slot] < minute:
                minutes[slot] = minute

    def may_have(self, tx_id: bytes, minute: int) -> bool:
        return not self._from_minute <= minute <= 0xFFFF_FFFF or self._minutes[hash(tx_id) % _SLOTS] >= minute


class LedgerIndexes:
    """Reads the indexes, and adds a block's entries to its batch."""

    def __init__(self, reader: DatabaseReader) -> None:
        """Read from the database or from a snapshot of it."""
        self._reader = reader
        # The oldest lists are deleted first. Starting after them skips deleted entries that LevelDB still stores.
        self._seen_from = b""
        self._expiries: _Expiries | None = None

    def contains(self, tx_id: bytes) -> bool:
        """Tell whether a transaction was ever committed. For most unknown ids, filters in memory answer this."""
        return self._reader.get(TX_INDEX + tx_id) is not None

    def is_replay(self, tx_id: bytes, minute: int, head_minute: int) -> bool:
        """Tell whether a transaction that expires in this minute was committed. New ones rarely need the disk.

        A search for a missing key is expensive in LevelDB: it visits each level, and causes earlier compactions.
        So its cost would grow with the history. Call this from the thread that commits.
        """
        expiries = self._expiries
        if expiries is None:
            # No block has removed a list of the head's minute or a later one.
            expiries = _Expiries(head_minute)
            for key, ids in self._reader.scan(SEEN, head_minute.to_bytes(8, "big")):
                listed = (ids[at : at + ID_BYTES] for at in range(0, len(ids), ID_BYTES))
                expiries.add(listed, int.from_bytes(key[1:9], "big"))
            self._expiries = expiries
        return expiries.may_have(tx_id, minute) and self.contains(tx_id)

    def locate(self, tx_id: bytes) -> tuple[int, int | None] | None:
        """Return a transaction's height and its index in the block, or None.

        The index is None if the block is not stored.
        """
        place = self._reader.get(TX_INDEX + tx_id)
        if place is None:
            return None
        if len(place) not in (8, 12):
            raise DatabaseCorruptError(AREAS[TX_INDEX], "an entry has the wrong length")
        return int.from_bytes(place[:8], "big"), int.from_bytes(place[8:], "big") if place[8:] else None

    def expired_seen(self, before_minute: int, limit: int) -> tuple[tuple[int, int], ...]:
        """Return the (expiry minute, height) of lists of ids that may be forgotten, oldest first."""
        expired: list[tuple[int, int]] = []
        for key, _ in self._reader.scan(SEEN, self._seen_from, before_minute.to_bytes(8, "big")):
            if len(expired) == limit:
                break
            expired.append((int.from_bytes(key[1:9], "big"), int.from_bytes(key[9:], "big")))
        return tuple(expired)

    def seen(self, minute: int, height: int) -> tuple[bytes, ...]:
        """Return a list of ids, sorted, or an empty one."""
        stored = self._reader.get(SEEN + minute.to_bytes(8, "big") + height.to_bytes(8, "big")) or b""
        return tuple(stored[at : at + ID_BYTES] for at in range(0, len(stored), ID_BYTES))

    def trail(
        self, subject: bytes, *, from_height: int = 0, from_index: int = 0, limit: int | None = None
    ) -> Iterator[tuple[int, int]]:
        """Yield the (height, outcome index) of the events of a subject, oldest first, at most ``limit``."""
        start = subject + from_height.to_bytes(8, "big") + from_index.to_bytes(4, "big")
        # No entry of a subject sorts after the subject followed by thirteen 0xff bytes.
        for count, (key, _) in enumerate(self._reader.scan(TRAIL, start, subject + b"\xff" * 13)):
            if count == limit:
                return
            yield int.from_bytes(key[33:41], "big"), int.from_bytes(key[41:], "big")

    def trail_marks(
        self, subject: bytes, start: OutcomePosition, stop: OutcomePosition, *, is_newest_first: bool = False
    ) -> Iterator[tuple[OutcomePosition, bytes]]:
        """Yield the positions of a subject's trail from ``start`` to below ``stop``, each with its mark or nothing."""
        bounds = (trail_key(subject, place)[1:] for place in (start, stop))
        for key, mark in self._reader.scan(TRAIL, *bounds, reverse=is_newest_first):
            yield (int.from_bytes(key[33:41], "big"), int.from_bytes(key[41:], "big")), mark

    def transactions_matching(self, hex_digits: str, limit: int) -> tuple[bytes, ...]:
        """Return the ids that begin with these hexadecimal digits, in order, at most ``limit``."""
        return self._matching(TX_INDEX, _range(hex_digits, _HEX), limit)

    def subjects_matching(self, base32_digits: str, limit: int) -> tuple[bytes, ...]:
        """Return the subjects whose typed id, without its letter, begins with these digits, in order."""
        return self._matching(TRAIL, _range(base32_digits, _BASE32), limit)

    def subjects_between(self, low: int, high: int, limit: int) -> tuple[bytes, ...]:
        """Return the subjects from one number to another, both included, in order."""
        return self._matching(TRAIL, (low, high), limit)

    def _matching(self, area: bytes, bounds: tuple[int, int], limit: int) -> tuple[bytes, ...]:
        found: list[bytes] = []
        low, high = bounds
        while low <= high and len(found) < limit:
            key = next((key for key, _ in self._reader.scan(area, low.to_bytes(ID_BYTES, "big"))), None)
            if key is None or int.from_bytes(key[1:33], "big") > high:
                break
            found.append(key[1:33])
            low = int.from_bytes(key[1:33], "big") + 1
        return tuple(found)

    def stage(
        self,
        batch: Any,
        height: int,
        ids: Sequence[bytes],
        seen: Mapping[int, Sequence[bytes]],
        expired: Sequence[tuple[int, int]],
        trail: Marks,
    ) -> None:
        """Add a block's entries to the batch that commits it."""
        place = height.to_bytes(8, "big")
        places = [place + index.to_bytes(4, "big") for index in range(len(ids))]
        add_entries_to_batch(batch, TX_INDEX, [dict(zip(ids, places, strict=True))])
        add_entries_to_batch(batch, TRAIL, trail, places)
        for minute, minute_ids in seen.items():
            batch.put(SEEN + minute.to_bytes(8, "big") + place, b"".join(minute_ids))
            if self._expiries is not None:
                self._expiries.add(minute_ids, minute)
        for minute, seen_height in expired:
            batch.delete(SEEN + minute.to_bytes(8, "big") + seen_height.to_bytes(8, "big"))

    def unstage(
        self, batch: Any, height: int, expiries: Sequence[tuple[bytes, int]], trail: Sequence[tuple[bytes, int]]
    ) -> None:
        """Remove a block's entries with this batch. ``expiries`` has each transaction id with its expiry minute.

        An id that must still be remembered stays, without its index in the block.
        """
        place = height.to_bytes(8, "big")
        listed = {minute: bool(self.seen(minute, height)) for _, minute in expiries}
        for tx_id, minute in expiries:
            if listed[minute]:
                batch.put(TX_INDEX + tx_id, place)
            else:
                batch.delete(TX_INDEX + tx_id)
        for subject, outcome_index in trail:
            batch.delete(trail_key(subject, (height, outcome_index)))

    def apply(self, seen: Mapping[int, Sequence[bytes]], expired: Sequence[tuple[int, int]]) -> None:
        """Update the position of the oldest list after the batch was written."""
        oldest = [expired[-1][0].to_bytes(8, "big")] if expired else [self._seen_from]
        self._seen_from = min(oldest + [minute.to_bytes(8, "big") for minute in seen])


def trail_index_with_empty_values(trail: Iterable[tuple[bytes, int]], outcome_count: int) -> Marks:
    """Return a block's entries of trails, given by subject and index of the outcome, all with empty marks."""
    marks: list[dict[bytes, bytes]] = [{} for _ in range(outcome_count)]
    for subject, index in trail:
        marks[index][subject] = b""
    return marks


def trail_key(subject: bytes, place: OutcomePosition) -> bytes:
    """Return the key of an entry of a trail."""
    return TRAIL + subject + place[0].to_bytes(8, "big") + place[1].to_bytes(4, "big")


# Returns the lowest and the highest id, as numbers, that begin with these digits. (1, 0) is the empty range.
def _range(digits: str, alphabet: str) -> tuple[int, int]:
    width = len(alphabet).bit_length() - 1
    value = 0
    for digit in digits:
        position = alphabet.find(digit)
        if position < 0:
            return 1, 0
        value = value * len(alphabet) + position
    missing = 8 * ID_BYTES - width * len(digits)
    if missing < 0:
        # The last of the 52 base32 digits contains one bit of the id and four zeros.
        is_whole = -missing < width and value % (1 << -missing) == 0
        return (value >> -missing, value >> -missing) if is_whole else (1, 0)
    return value << missing, ((value + 1) << missing) - 1


# --- Receipts ---------------------------------------------------------------------------------------------------------


BLOCKS_KEPT_MAX = 8


@dataclass(frozen=True, slots=True)
class _Proofs:
    """The parts of a block that its receipts share, and all levels of both its trees."""

    envelopes: tuple[bytes, ...]
    outcomes: tuple[bytes, ...]
    outcome_index: dict[bytes, int]
    tx_levels: tuple[Sequence[bytes], ...]
    outcome_levels: tuple[Sequence[bytes], ...]
    shared: tuple[msgspec.Raw, msgspec.Raw, msgspec.Raw]


class ReceiptBuilder:
    """Builds receipts from complete blocks. Keeps the trees of recently used blocks, so that this is fast."""

    def __init__(self, block_at: Callable[[int], Block]) -> None:
        """Build receipts from the blocks that ``block_at`` returns by height."""
        self._block_at = block_at
        self._kept: OrderedDict[int, _Proofs] = OrderedDict()
        self._lock = Lock()

    def receipt(self, tx_id: bytes, height: int, index: int) -> bytes:
        """Return the receipt file of the transaction at this height and index.

        Raises:
            DatabaseCorruptError: the stored data is inconsistent.
        """
        with self._lock:
            proofs = self._proofs(height)
        outcome_index = proofs.outcome_index.get(tx_id)
        if index >= len(proofs.envelopes) or outcome_index is None:
            raise DatabaseCorruptError(AREAS[TX_INDEX], "an entry names a block without that transaction", height)
        result, header, certificate = proofs.shared
        return encode(
            (
                RECEIPT_VERSION,
                proofs.envelopes[index],
                index,
                list_tree.path_in(proofs.tx_levels, index),
                msgspec.Raw(proofs.outcomes[outcome_index]),
                outcome_index,
                list_tree.path_in(proofs.outcome_levels, outcome_index),
                result,
                header,
                certificate,
            )
        )

    def _proofs(self, height: int) -> _Proofs:
        kept = self._kept.get(height)
        if kept is None:
            kept = self._kept[height] = self._taken_apart(height)
            if len(self._kept) > BLOCKS_KEPT_MAX:
                self._kept.popitem(last=False)
        else:
            self._kept.move_to_end(height)
        return kept

    def _taken_apart(self, height: int) -> _Proofs:
        block = self._block_at(height)
        try:
            outcomes = [schema.OUTCOME.decode(outcome) for outcome in block.outcomes]
        except DecodeError as error:
            raise DatabaseCorruptError(AREAS[OUTCOMES], str(error), height) from None
        return _Proofs(
            envelopes=block.envelopes,
            outcomes=block.outcomes,
            outcome_index={o.id: index for index, o in enumerate(outcomes) if o.source == "transaction"},
            tx_levels=list_tree.levels([envelope_leaf(envelope) for envelope in block.envelopes]),
            outcome_levels=list_tree.levels([list_tree.leaf_hash(outcome) for outcome in block.outcomes]),
            shared=(
                msgspec.Raw(encode(block.result)),
                msgspec.Raw(encode(block.header)),
                msgspec.Raw(encode(block.certificate)),
            ),
        )
