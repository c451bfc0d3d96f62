"""Gives a ledger the blocks of an archive: for ``restore --ledger``, and to verify an export.

Nothing is trusted because the archive has it. Blocks above the head are verified and executed again, as in
``ledger verify``. Blocks below a pruned history are verified as if another member had sent them.
A copy of the ledger spares the execution of its blocks.

The archive consists of *segments*: files with a range of blocks (``node.hospital.backup.ledger.segments``). A
*reopening* restarts a stuck ledger in a new *epoch*, and drops the old epoch's blocks above a height. So two segments
may have different blocks of one height. The later epoch is tried first, and dropped blocks are never executed.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pyrage import x25519

from caretrace.client.errors import CareTraceError
from caretrace.protocol.block import Header
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.epochs import EpochError, Epochs, load_epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.versions import NEWEST
from node.hospital.backup.ledger.segments import (
    Segment,
    SegmentContent,
    SegmentError,
    list_segments,
    network_tag,
    read_segment,
)
from node.ledger.execution.transition import trail_index_entries
from node.runtime.ledger import block_executor, open_ledger
from node.runtime.ledger_copy import UnusableCopyError, adopt_ledger_copy
from node.runtime.signature_process import verifying_ahead
from storage.blocks import Block
from storage.database import DatabaseCorruptError, DatabaseError, DatabaseMissingError
from storage.integrity import Progress
from storage.ledger import Ledger, LedgerError
from storage.replay import replay_block, replay_reopenings
from storage.snapshot import PAST_BLOCK, HistoryMismatchError, backfill_block, verify_backfill_block


@dataclass(frozen=True, slots=True)
class RebuiltLedger:
    """A ledger's lowest height and newest header, and each unusable segment or missing range with the reason.

    ``copied_height`` is the last block that came from a copy of the ledger, or 0.
    """

    lowest: int
    head: Header
    bad: dict[str, str]
    copied_height: int


def rebuild_ledger(
    data: Path,
    genesis: Genesis,
    archive: Path,
    identities: Sequence[x25519.Identity],
    progress: Progress,
    epochs: Epochs | None = None,
    copy: Path | None = None,
) -> RebuiltLedger:
    """Add an archive's blocks to the ledger in a data folder, or to a new one. No block is removed.

    After an interruption, the next call continues. ``epochs`` may have a reopening that the archive does not know.
    It begins with the ledger in the folder ``copy``. If that is unusable, it is named, and the archive serves alone.

    Raises:
        CareTraceError: the ledger cannot be opened or written, or the blocks need a newer release.
    """
    reader = _ArchiveReader(genesis, archive, identities)
    copied_height = 0
    try:
        if copy:
            with closing(open_ledger(data, genesis)) as ledger:
                epochs = reader.newest_epochs(epochs or ledger.epochs)
            try:
                copied_height = adopt_ledger_copy(copy, data, genesis, partial(reader.check_copy, epochs))
            except UnusableCopyError as error:
                reader.bad[str(copy)] = f"the archive was used instead of this copy: {error}"
        with closing(open_ledger(data, genesis)) as ledger:
            importer = _ArchiveImporter(ledger, genesis, reader, progress)
            importer.add_newer_blocks(reader.newest_epochs(_later(ledger.epochs, epochs)))
            importer.add_older_blocks()
            ledger.database.flush()
            return RebuiltLedger(ledger.history_from, ledger.head.header, reader.bad, copied_height)
    except (DatabaseCorruptError, DatabaseMissingError) as error:
        hint = f"move {data}/ledger* to another folder, and run the command again"
        raise CareTraceError(error.code, f"the ledger in {data} is damaged or lost: {error}", hint=hint) from None
    except (DatabaseError, LedgerError) as error:
        raise CareTraceError(error.code, f"{data}: {error}") from None


def _later(epochs: Epochs, other: Epochs | None) -> Epochs:
    return other if other and other.newest.epoch >= epochs.newest.epoch else epochs


class _ArchiveReader:
    """The segments of one network in an archive. ``bad`` collects what is unusable."""

    def __init__(self, genesis: Genesis, archive: Path, identities: Sequence[x25519.Identity]) -> None:
        self._genesis = genesis
        self._archive = archive
        self._identities = identities
        self.bad: dict[str, str] = {}
        self.newest_first: list[Segment] = []
        for segment in sorted(list_segments(archive), key=lambda segment: (segment.epoch, segment.last), reverse=True):
            if segment.network == network_tag(genesis.chain_id):
                self.newest_first.append(segment)
            else:
                self.bad[segment.name] = "it belongs to another network"

    def read(self, segment: Segment) -> SegmentContent:
        """Check and unpack a segment."""
        return read_segment(self._archive, segment, self._genesis.chain_id, self._identities)

    def newest_epochs(self, epochs: Epochs) -> Epochs:
        """Return the archive's chain of epochs if it is longer than this one."""
        for segment in self.newest_first:
            if segment.epoch <= epochs.newest.epoch:
                break
            try:
                stated = load_epochs(self.read(segment).epochs_file, self._genesis)
            except (SegmentError, EpochError) as error:
                self.bad[segment.name] = str(error)
                continue
            epochs = _later(stated, epochs)
        return epochs

    def check_copy(self, epochs: Epochs, copy: Ledger) -> None:
        """Check that a ledger, whose certificate and state are verified, lies on the archive's chain.

        Raises:
            UnusableCopyError: it does not.
        """
        if epochs.is_dropped(copy.head.header):
            raise UnusableCopyError(f"a reopening has dropped its block {copy.head.height}")
        if any(known.header != copied.header for known, copied in zip(epochs.links, copy.epochs.links, strict=False)):
            raise UnusableCopyError("it has other epochs than the archive, so a reopening has dropped one of the two")
        # One common block is enough, because each header commits to all blocks below it.
        lowest = min(copy.history_from, copy.head.height)
        for segment in self.newest_first:
            height = min(segment.last, copy.head.height)
            if height < max(segment.first, lowest):
                continue
            try:
                archived = PAST_BLOCK.decode(self.read(segment).blocks[height - segment.first])
            except (SegmentError, DecodeError) as error:
                self.bad[segment.name] = str(error)
                continue
            if _later(epochs, copy.epochs).is_dropped(archived.header):
                continue
            own = copy.head if height == copy.head.height else copy.block(height)
            if (archived.header, archived.result) != (own.header, own.result):
                raise UnusableCopyError(f"its block {height} or its state differs from the archive's")
            return


class _ArchiveImporter:
    """Reads one segment at a time into an open ledger."""

    def __init__(self, ledger: Ledger, genesis: Genesis, archive: _ArchiveReader, progress: Progress) -> None:
        self._ledger = ledger
        self._genesis = genesis
        self._archive = archive
        self._progress = progress
        self._execute = block_executor(genesis)

    def add_newer_blocks(self, epochs: Epochs) -> None:
        """Execute blocks for as long as a segment has the next one. A signed reopening chooses between branches."""
        ledger = self._ledger
        replay_reopenings(epochs, ledger)
        untried = list(self._archive.newest_first)
        while segment := _take_segment_with(ledger.head.height + 1, untried):
            try:
                self._execute_segment(segment, epochs)
            except (SegmentError, DecodeError, DatabaseCorruptError) as error:
                self._archive.bad[segment.name] = str(error)
            ledger.database.flush()
        not_cut_off = (segment for segment in untried if segment.epoch >= ledger.validators.epoch)
        unreached = [segment.first for segment in not_cut_off if segment.first > ledger.head.height]
        if unreached:
            why = "no usable segment has them, so the later blocks cannot be used either"
            self._archive.bad[f"blocks {ledger.head.height + 1} to {min(unreached) - 1}"] = why

    def _execute_segment(self, segment: Segment, epochs: Epochs) -> None:
        ledger = self._ledger
        blocks = self._archive.read(segment).blocks[ledger.head.height + 1 - segment.first :]
        with verifying_ahead(blocks, epochs) as verdicts:
            for past, is_verified in zip(map(PAST_BLOCK.decode, blocks), verdicts, strict=True):
                if epochs.is_dropped(past.header):
                    return
                if past.header.version > NEWEST:
                    raise SegmentError(f"it has protocol version {past.header.version}: install a newer CareTrace")
                block = Block(past.header, past.envelopes, past.certificate, past.result, past.outcomes)
                replay_block(block, self._genesis, ledger, self._execute, has_valid_signatures=is_verified)
                replay_reopenings(epochs, ledger)
                self._progress(ledger.head.height, self._archive.newest_first[0].last)

    def add_older_blocks(self) -> None:
        """Extend a pruned history downwards, for as long as a segment has the next block."""
        ledger = self._ledger
        missing_count = ledger.history_from - 1
        untried = list(self._archive.newest_first)
        while segment := _take_segment_with(ledger.history_from - 1, untried):
            try:
                for encoded in reversed(self._archive.read(segment).blocks[: ledger.history_from - segment.first]):
                    past = verify_backfill_block(encoded, ledger.link_below, ledger.epochs)
                    ids = [transaction.id for transaction in past.transactions]
                    backfill_block(ledger, past.block, ids, trail_index_entries(past.transactions, past.outcomes))
                    self._progress(missing_count - ledger.history_from + 1, missing_count)
            except (SegmentError, HistoryMismatchError) as error:
                self._archive.bad[segment.name] = str(error)


def _take_segment_with(height: int, untried: list[Segment]) -> Segment | None:
    for segment in untried:
        if segment.first <= height <= segment.last:
            untried.remove(segment)
            return segment
    return None
