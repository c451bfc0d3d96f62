"""Adds the blocks that an archive lacks. Wherever that is killed, the archive keeps every block that it had.

A run takes the missing blocks from a ``BlockSource``: ``GET /v1/ledger/blocks``, or a stopped node's folder. The source
checks each block against its certificate. Segments never change (docs/spec/archive.md), so the few new blocks of a run
become a small segment, a *tail*. The *chain* is the list of segments that a run keeps or writes, lowest first.

* Once there are 64 tails, a run writes their blocks again as final segments. It reads these back, and only then removes
  the tails. A bucket keeps a tail until its replacement has arrived (``bucket``).
* Only tails and damaged segments are removed, and only while the ledger still has their blocks.
* An old segment is read only if its time of change is later than that of the empty file ``checked``. A damaged one is
  renamed, and its blocks are written again.
* Blocks below the ledger's lowest one stay a gap, until a later run finds them in the ledger.

Example: the archive has the blocks 1 to 900 in a final segment, and 901 to 980 in 64 tails. The ledger is at 983. The
run writes 901 to 983 as one segment. If it is killed before it has removed the tails, the next run removes them.
"""

import fcntl
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from caretrace.keys.private_file import write_private
from caretrace.paths import exists, glob
from caretrace.protocol.block import Header
from caretrace.protocol.epochs import Epochs
from node.hospital.backup.ledger.keys import ArchiveEncryption
from node.hospital.backup.ledger.segments import (
    DAMAGED,
    FINAL,
    TAIL,
    Segment,
    SegmentEncoder,
    block_tag,
    checksum_of,
    is_segment_intact,
    list_segments,
    network_tag,
    restorable_height,
)
from node.hospital.backup.sets import BackupError
from storage.files import make_folder

TAILS_MAX = 64
_CHECKED = "checked"
"""An empty file. Segments that have changed since it was touched are read again."""


class BlockSource(Protocol):
    """A ledger with the blocks ``lowest`` to ``head``."""

    lowest: int
    head: int
    epochs: Epochs

    def digest(self, height: int) -> bytes:
        """Return the digest of one of its blocks, or of the block just below them."""

    def blocks(self, first: int, last: int) -> Iterator[tuple[Header, bytes]]:
        """Yield verified blocks, each as its header and as an encoded ``BackfillBlock``."""


class ArchiveCoverage(NamedTuple):
    """An archive has the blocks ``first`` to ``last``, and 1 to ``restorable``. Without a gap, these are the same."""

    first: int
    last: int
    restorable: int


@contextmanager
def locked_archive(folder: Path) -> Iterator[None]:
    """Create an archive's folder, lock it, and remove the remains of an interrupted run.

    The lock is not that of the sets, because the first run may take hours.

    Raises:
        BackupError: another process writes to it.
    """
    make_folder(folder)
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BackupError("backup.busy", f"another process is adding blocks to {folder}") from None
        for leftover in glob(folder, ".[0-9]*-[0-9]*.part"):
            leftover.unlink()
        yield
    finally:
        os.close(descriptor)


class ArchiveWriter:
    """One run that brings a locked archive up to the head of a ledger.

    Attributes:
        damaged: the segments that this run has found damaged. It writes their blocks again if the ledger has them.
    """

    def __init__(
        self,
        folder: Path,
        source: BlockSource,
        encryption: ArchiveEncryption,
        reserved_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        """Write to ``folder``, and leave ``reserved_bytes`` of its disk free."""
        self._folder = folder
        self._source = source
        self._encryption = encryption
        self._reserved_bytes = reserved_bytes
        self._network = network_tag(source.epochs.chain_id)
        self.damaged: list[Segment] = []

    def extend(self, on_progress: Callable[[ArchiveCoverage], None]) -> ArchiveCoverage:
        """Write the missing segments, lowest first, and then remove those that they replace.

        Raises:
            BackupError: the disk is too full or faulty, or the ledger is damaged.
        """
        self._set_damaged_segments_aside()
        own = self._segments_of_this_ledger()
        tails = {segment for segment in own if segment.kind == TAIL and segment.first >= self._source.lowest}
        is_merge = len(tails) >= TAILS_MAX
        kept = [segment for segment in own if segment.kind != DAMAGED and not (is_merge and segment in tails)]
        longest_from = {segment.first: segment for segment in sorted(kept, key=_preference)}
        chain: list[Segment] = []
        height = 1
        while height <= self._source.head:
            if height in longest_from:
                chain.append(longest_from[height])
            else:
                next_kept = min((first for first in longest_from if first > height), default=self._source.head + 1)
                if height < self._source.lowest:
                    height = min(next_kept, self._source.lowest)
                    continue
                chain.append(self._write_segment(height, next_kept - 1, is_final=is_merge))
                on_progress(_coverage_of(chain))
            height = chain[-1].last + 1
        self._remove_replaced(own, chain)
        return _coverage_of(chain)

    def _set_damaged_segments_aside(self) -> None:
        stamp = self._folder / _CHECKED
        checked_ns = stamp.stat().st_mtime_ns if exists(stamp) else 0
        for segment in list_segments(self._folder):
            if segment.kind != DAMAGED and (self._folder / segment.name).stat().st_mtime_ns > checked_ns:
                self._check(segment)
        stamp.touch(0o600)

    def _check(self, segment: Segment) -> bool:
        """Tell whether a segment is intact, and set it aside if it is not."""
        if is_segment_intact(self._folder, segment):
            return True
        set_segment_aside(self._folder, segment)
        self.damaged.append(segment)
        return False

    def _segments_of_this_ledger(self) -> list[Segment]:
        """Leave out segments above the head, and those that a reopening has cut off. They stay as they are.

        A segment vouches for the one below it, so the ledger is usually asked for one digest only.
        """
        source = self._source
        own = []
        vouched: set[tuple[int, str]] = set()
        for segment in reversed(list_segments(self._folder)):
            is_usable = segment.network == self._network and segment.key in self._encryption.readable_tags
            if not is_usable or segment.last > source.head:
                continue
            is_pruned = source.lowest > source.head or segment.last < source.lowest - 1
            if is_pruned or segment.end in vouched or segment.digest == block_tag(source.digest(segment.last)):
                own.append(segment)
                vouched.add(segment.start)
        return own

    def _write_segment(self, first: int, last: int, *, is_final: bool) -> Segment:
        """Write as many of these blocks as fit into a segment, and read it back."""
        encoder = SegmentEncoder(self._source.epochs.render())
        blocks = self._source.blocks(first, last)
        header, encoded = next(blocks)
        parent = header.parent
        encoder.add(encoded)
        while header.height < last and not encoder.is_full:
            header, encoded = next(blocks)
            encoder.add(encoded)
        is_final = is_final or encoder.is_full
        content = encoder.finish(self._encryption.recipients)
        segment = Segment(
            first=first,
            last=header.height,
            epoch=self._source.epochs.newest.epoch,
            network=self._network,
            parent=block_tag(parent),
            digest=block_tag(header.digest()),
            key=self._encryption.tag,
            checksum=checksum_of(content),
            kind=FINAL if is_final else TAIL,
        )
        self._require_room(len(content))
        write_private(self._folder / segment.name, content, replace=True)
        if not self._check(segment):
            raise BackupError("backup.damaged", f"{self._folder} does not return what was written: check its disk")
        (self._folder / _CHECKED).touch()
        return segment

    def _require_room(self, size_bytes: int) -> None:
        free = shutil.disk_usage(self._folder).free
        reserved = self._reserved_bytes()
        if free - size_bytes < reserved:
            detail = f"the disk of {self._folder} has only {free >> 20} MiB free"
            if reserved:
                detail += f", and {reserved >> 20} MiB are kept for the backups of the records"
            raise BackupError("backup.archive_full", detail)

    def _remove_replaced(self, own: Sequence[Segment], chain: Sequence[Segment]) -> None:
        """Remove tails and damaged segments whose blocks are in the chain, after reading their replacements."""
        unused = {*own} - {*chain}
        spare = [old for old in unused if old.kind != FINAL and old.first >= self._source.lowest]
        replacements = [new for new in chain if any(old.first <= new.last and new.first <= old.last for old in spare)]
        if not all(map(self._check, replacements)):
            raise BackupError("backup.damaged", f"{self._folder / self.damaged[-1].name} is damaged: check its disk")
        for segment in spare:
            (self._folder / segment.name).unlink()


def set_segment_aside(folder: Path, segment: Segment) -> None:
    """Mark a segment as damaged, so that the next run writes its blocks again."""
    (folder / segment.name).replace(folder / replace(segment, kind=DAMAGED).name)


def _preference(segment: Segment) -> tuple[int, int, bool]:
    """Order the segments that begin at one height. In pruned history, only the epoch shows which was cut off."""
    return segment.epoch, segment.last, segment.kind == FINAL


def _coverage_of(chain: Sequence[Segment]) -> ArchiveCoverage:
    if not chain:
        return ArchiveCoverage(1, 0, 0)
    after_gaps = [above.first for below, above in pairwise(chain) if below.end != above.start]
    return ArchiveCoverage(max(after_gaps, default=chain[0].first), chain[-1].last, restorable_height(chain))
