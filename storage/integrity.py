"""Verifies that a ledger follows from its genesis, byte for byte: nothing was changed, removed or added.

It first checks the files and their checksums. Then it checks each block from genesis on: the certificate of a quorum,
the header and the result that it certifies, their links to the block below, every transaction with its signatures, the
outcomes, and the history.

It also executes each block again, in a second ledger that begins with genesis, and compares the result with the
certified one. At the end, both ledgers must have the same entries. This verifies the state, the indexes, the trail and
the lists of seen ids. So no data is trusted only because the checked ledger contains it.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from msgspec import structs

from caretrace.merkle import list_tree
from caretrace.paths import exists, glob
from caretrace.protocol.block import OUTCOME, Header, Outcome
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.epochs import LINK
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.trail import TRAIL_HEAD, TRAIL_HEADS, TrailHead
from caretrace.protocol.transaction import SEEN_LIST_COUNT, Transaction, seen_digest, seen_key
from storage.blocks import ID_BYTES, BlockReader, load_epochs, load_lowest_height, trail_key
from storage.database import (
    AREAS,
    BODY,
    CERTIFICATE,
    EPOCH,
    FILES_AREA,
    HEADER,
    HISTORY,
    META,
    OUTCOMES,
    RESULT,
    SEEN,
    STATE,
    TRAIL,
    TX_INDEX,
    Database,
    DatabaseCorruptError,
    DatabaseReader,
    LevelDbFileDamagedError,
    check_sstables,
    check_wal_and_manifest,
)
from storage.files import ledger_created_marker_file
from storage.ledger import (
    VOTES,
    ChainHead,
    Ledger,
    LedgerError,
    check_ledger_format_and_network,
    check_parent_link,
    head_height,
    load_certified_header,
    load_history_tree,
    rebuild_and_verify_state,
)
from storage.replay import (
    Execute,
    check_block_outcomes,
    decode_block_transactions,
    replay_block,
    replay_reopenings,
    verify_transaction_signatures,
)
from storage.vote_log import VoteLog, VoteLogError

VOTES_AREA = "vote log"
REPLAY_PREFIX = "verify-"
"""The prefix of the second ledger's folder. A verification that was killed leaves this folder behind."""


TrailOf = Callable[[Sequence[Transaction], Sequence[Outcome]], Sequence[tuple[bytes, int]]]
Progress = Callable[[int, int], None]


@dataclass(frozen=True, slots=True)
class IntegrityFinding:
    """The first damage that was found. ``height`` is None if it belongs to no block."""

    height: int | None
    area: str
    why: str


@dataclass(frozen=True, slots=True)
class LedgerIntegrityReport:
    """The result of a verification: the checked heights, the number of valid blocks, and the first damage."""

    from_height: int
    to_height: int
    blocks: int
    first_bad: IntegrityFinding | None

    @property
    def ok(self) -> bool:
        """Whether no damage was found."""
        return self.first_bad is None


def verify_folder(
    path: Path,
    genesis: Genesis,
    genesis_state: Mapping[bytes, bytes],
    execute: Execute,
    progress: Progress,
    *,
    trail_of: TrailOf,
) -> LedgerIntegrityReport:
    """Verify a ledger that no process has open, and compare its end with the vote logs beside it. See ``verify``.

    Raises:
        DatabaseError: there is no ledger, or it is in use.
    """
    try:
        _check_logs(path)  # Must happen before the database is opened, because that empties the log.
        database = Database.open(path)
    except DatabaseCorruptError as error:
        return LedgerIntegrityReport(0, 0, 0, _finding(error))
    with closing(database):
        report = verify_ledger(database, genesis, genesis_state, execute, progress, trail_of=trail_of)
    return _compared_with_votes(report, path.parent) if report.ok else report


def _compared_with_votes(report: LedgerIntegrityReport, data: Path) -> LedgerIntegrityReport:
    """Check whether the last blocks were lost. No block shows this, but a vote log beside the ledger does."""
    for votes in sorted(glob(data, "votes*.log")):
        file = os.open(votes, os.O_RDONLY | os.O_CLOEXEC)
        try:
            VoteLog(votes, None, file, report.to_height)
        except VoteLogError as error:
            return replace(report, first_bad=IntegrityFinding(None, VOTES_AREA, str(error)))
        finally:
            os.close(file)
    return report


def verify_ledger(
    database: Database,
    genesis: Genesis,
    genesis_state: Mapping[bytes, bytes],
    execute: Execute,
    progress: Progress,
    *,
    trail_of: TrailOf,
) -> LedgerIntegrityReport:
    """Verify the files of a ledger's database, and all its data from genesis to the head.

    If the older blocks are missing, begin with the lowest stored one. See ``SnapshotLedgerVerifier``.

    A running node calls this in its own thread and continues to work. It takes about as long as executing every block
    did, and needs space for a second ledger beside the folder. ``execute`` and ``trail_of`` must follow the
    rules of the network. ``progress`` is called with each height and the height of the head. It can stop the
    verification by raising an exception.
    """
    first = height = verified = 0
    try:
        verify_checksums(database)
        reader = database.snapshot()
        check_ledger_format_and_network(reader, genesis)
        _check_mark(database.path, genesis)
        height = head_height(reader)
        lowest = load_lowest_height(reader)
        if lowest > 1:
            first = lowest
            partial = SnapshotLedgerVerifier(reader, genesis, lowest, trail_of)
            for above in range(lowest, height + 1):
                partial.verify_block(above)
                verified += 1
                progress(above, height)
            partial.verify_state_and_indexes(height)
            return LedgerIntegrityReport(first, height, verified, None)
        with (
            TemporaryDirectory(prefix=REPLAY_PREFIX, dir=database.path.parent) as folder,
            closing(Ledger.open(Path(folder) / "ledger", genesis, genesis_state)) as replay,
        ):
            chain = load_epochs(reader, genesis)
            while verified < height:
                replay_reopenings(chain, replay)
                replay_block(BlockReader(reader).block(verified + 1), genesis, replay, execute)
                verified += 1
                progress(verified, height)
            replay_reopenings(chain, replay)
            _compare(reader, replay.database.snapshot(), height)
    except DatabaseCorruptError as error:
        return LedgerIntegrityReport(first, height, verified, _finding(error))
    except LedgerError as error:
        return LedgerIntegrityReport(first, height, verified, IntegrityFinding(None, AREAS[META], str(error)))
    return LedgerIntegrityReport(0, height, verified, None)


def verify_checksums(database: Database) -> None:
    """Read every file of a database.

    Raises:
        DatabaseCorruptError: one is damaged.
    """
    _check_logs(database.path)
    _check_tables(database)
    _read_everything(database.snapshot())


def _finding(error: DatabaseCorruptError) -> IntegrityFinding:
    return IntegrityFinding(error.height, error.area, error.detail)


def _check_logs(path: Path) -> None:
    try:
        check_wal_and_manifest(path)
    except LevelDbFileDamagedError as error:
        raise DatabaseCorruptError(FILES_AREA, str(error)) from None


def _check_mark(path: Path, genesis: Genesis) -> None:
    created = ledger_created_marker_file(path)  # A copy of the ledger folder alone has no such file.
    if exists(created) and created.read_bytes() != genesis.chain_id.hex().encode() + b"\n":
        raise DatabaseCorruptError(created.name, "it does not name the network of the ledger")


def _check_tables(database: Database) -> None:
    try:
        check_sstables(database.path, database.table_names())
    except LevelDbFileDamagedError as error:
        raise DatabaseCorruptError(FILES_AREA, str(error)) from None


def _read_everything(reader: DatabaseReader) -> None:
    for area in AREAS:
        for _ in reader.scan(area):
            pass
    if reader.first_key_outside() is not None:
        raise DatabaseCorruptError(FILES_AREA, "there is an entry that belongs to no area")


def _compare(checked: DatabaseReader, replayed: DatabaseReader, head_height: int) -> None:
    for area, name in AREAS.items():
        # One entry does not follow from the blocks: the key of the vote log.
        entries = (entry for entry in checked.scan(area) if entry[0] != VOTES)
        for found, due in zip_longest(entries, replayed.scan(area)):
            if found == due or (area == EPOCH and found and due and _are_one_link(found[1], due[1])):
                continue
            if area == TRAIL and due and found == (due[0], b""):
                continue  # A block that was fetched below a snapshot gets its marks only when they are needed.
            entry = due
            why = "an entry was changed"
            if found is None or (due is not None and due[0] < found[0]):
                why = "an entry is missing"
            elif due is None or due[0] > found[0]:
                entry = found
                why = "an entry was added"
            assert entry is not None, "if two entries differ, at least one exists"
            raise DatabaseCorruptError(name, why, _height_of(area, entry, head_height))


def _are_one_link(stored: bytes, replayed: bytes) -> bool:
    """Tell whether two verified links differ only in the quorum that has certified their block.

    A node that fetches a state may get a link from one member, and later its block from another.
    """
    first = LINK.decode(stored)
    second = LINK.decode(replayed)
    return structs.replace(first, certificate=second.certificate) == second


def _height_of(area: bytes, entry: tuple[bytes, bytes], head_height: int) -> int:
    key, value = entry
    if area == TX_INDEX:
        place = value[:8]
    else:
        # Where each area's key has the height (see the table in ``storage.database``). State, meta and history have
        # none.
        place = {SEEN: key[9:17], TRAIL: key[33:41], STATE: b"", META: b"", HISTORY: b""}.get(area, key[1:9])
    return min(int.from_bytes(place, "big"), head_height) if place else head_height


# --- A ledger without its old blocks ----------------------------------------------------------------------------------


_decode_count = msgspec.msgpack.Decoder(int).decode


class SnapshotLedgerVerifier:
    """Verifies a ledger that began with a snapshot and does not have its older blocks yet.

    The blocks cannot be executed again, because the state below them is missing. Instead this checks every stored block
    with its certificate, links, signatures and roots, and every entry of the index and the trail. It compares the whole
    state, the lists of seen ids and the history with the head's certificate. One thing cannot be checked: whether an
    older id was seen, once its list was deleted.
    """

    def __init__(self, reader: DatabaseReader, genesis: Genesis, from_height: int, trail_of: TrailOf) -> None:
        """Verify the data that ``reader`` sees, from the lowest stored block on."""
        self._reader = reader
        self._blocks = BlockReader(reader)
        self._genesis = genesis
        self._epochs = load_epochs(reader, genesis)
        self._from_height = from_height
        self._trail_of = trail_of
        self._below: ChainHead | None = None
        self._tx_count = self._trail_count = 0
        self._heads: dict[bytes, TrailHead] = {}

    def verify_block(self, height: int) -> None:
        """Verify the next block.

        Raises:
            DatabaseCorruptError: names the first damage.
        """
        head = load_certified_header(self._blocks, self._epochs, height)
        if self._below is not None:
            check_parent_link(self._below.header, self._below.result, head.header)
        transactions = decode_block_transactions(head.header, self._blocks.envelopes(height))
        verify_transaction_signatures(transactions, height)
        encoded = self._blocks.outcomes(height)
        check_block_outcomes(head, encoded)
        outcomes = [OUTCOME.decode(outcome) for outcome in encoded]
        place = height.to_bytes(8, "big")
        for index, transaction in enumerate(transactions):
            if self._reader.get(TX_INDEX + transaction.id) != place + index.to_bytes(4, "big"):
                raise DatabaseCorruptError(AREAS[TX_INDEX], "an entry is missing or was changed", height)
        trail = self._trail_of(transactions, outcomes)
        for subject, outcome_index in trail:
            mark = self._reader.get(trail_key(subject, (height, outcome_index)))
            if mark is None or (mark and not self._follows(subject, mark, head.header, encoded[outcome_index])):
                raise DatabaseCorruptError(AREAS[TRAIL], "an entry is missing or was changed", height)
        self._tx_count += len(transactions)
        self._trail_count += len(trail)
        self._below = head

    def _follows(self, patient: bytes, mark: bytes, header: Header, outcome: bytes) -> bool:
        """Tell whether a mark is the head after the patient's previous mark, and advance that head."""
        try:
            before = TRAIL_HEAD.decode(mark)
        except DecodeError:
            return False
        due = self._heads.get(patient, before)
        self._heads[patient] = before.after(header.height, header.time_ms, list_tree.leaf_hash(outcome))
        return before == due

    def verify_state_and_indexes(self, height: int) -> None:
        """Verify everything that does not belong to a single block. ``height`` is the height of the head.

        Raises:
            DatabaseCorruptError: names the first damage.
        """
        head = load_certified_header(self._blocks, self._epochs, height)
        if self._epochs.named_by(height).digest() != head.result.next_validators_hash:
            raise DatabaseCorruptError(AREAS[EPOCH], "the newest validator set differs from the one in the head")
        load_history_tree(self._reader, head)
        state = rebuild_and_verify_state(self._reader, self._genesis, head)
        if any(state.get(TRAIL_HEADS.key(patient)) != encode(reached) for patient, reached in self._heads.items()):
            raise DatabaseCorruptError(
                AREAS[TRAIL], "the audit trail's hash chain does not match its head in the state"
            )
        listed: set[bytes] = set()
        list_count = 0
        for key, stored in self._reader.scan(SEEN):
            minute = int.from_bytes(key[1:9], "big")
            block = int.from_bytes(key[9:], "big")
            ids = [stored[at : at + ID_BYTES] for at in range(0, len(stored), ID_BYTES)]
            if state.get(seen_key(minute, block)) != seen_digest(ids):
                raise DatabaseCorruptError(AREAS[SEEN], "a list does not match its digest in the state", block)
            listed.update(ids if block < self._from_height else ())
            list_count += 1
        counted = state.get(SEEN_LIST_COUNT.key())
        if list_count != (0 if counted is None else _decode_count(counted)):
            raise DatabaseCorruptError(AREAS[SEEN], "there are not as many lists as the state counts")
        self._check_counts(listed, height)

    def _check_counts(self, listed: set[bytes], height: int) -> None:
        """Check that the indexes contain no other entries, and that all older ids that must be remembered are there."""
        here = 0
        for key, place in self._reader.scan(TX_INDEX):
            is_below = int.from_bytes(place[:8], "big") < self._from_height
            if len(place) != (8 if is_below else 12):
                raise DatabaseCorruptError(AREAS[TX_INDEX], "an entry has the wrong length")
            here += not is_below
            listed.discard(key[1:] if is_below else b"")
        if here != self._tx_count or listed:
            raise DatabaseCorruptError(AREAS[TX_INDEX], "an entry was added or is missing", height)
        if sum(1 for _ in self._reader.scan(TRAIL)) != self._trail_count:
            raise DatabaseCorruptError(AREAS[TRAIL], "an entry was added", height)
        blocks = height + 1 - self._from_height
        alone = int(self._is_base_alone())
        # Beside the whole blocks there is height 0, which has no certificate, and perhaps the block of the snapshot,
        # which has no transactions and outcomes.
        due = {
            HEADER: 1 + blocks + alone,
            RESULT: 1 + blocks + alone,
            CERTIFICATE: blocks + alone,
            BODY: 1 + blocks,
            OUTCOMES: 1 + blocks,
        }
        for area, count in due.items():
            if sum(1 for _ in self._reader.scan(area)) != count:
                raise DatabaseCorruptError(AREAS[area], "there are more blocks than were verified", height)

    def _is_base_alone(self) -> bool:
        """Whether the block of the snapshot is stored without its transactions. If so, verify it."""
        base = self._from_height - 1
        if self._reader.get(HEADER + base.to_bytes(8, "big")) is None:
            return False
        head = load_certified_header(self._blocks, self._epochs, base)
        if self._below is not None:
            check_parent_link(head.header, head.result, self._blocks.header(self._from_height))
        return True
