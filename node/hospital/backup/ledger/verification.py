"""Checks the files of an archive for ``backup verify``."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from pyrage import x25519

from node.hospital.backup.archive import Progress
from node.hospital.backup.ledger.gaps import find_gaps
from node.hospital.backup.ledger.segments import (
    ARCHIVE_FOLDER,
    Segment,
    SegmentError,
    check_segment,
    list_segments,
    network_tag,
    read_segment,
    restorable_height,
)


class ArchiveVerificationReport(NamedTuple):
    """The height that the intact segments restore, and each damaged file or missing range with the reason."""

    restorable: int
    bad: dict[str, str]


def verify_archive(
    folder: Path, chain_id: bytes, identities: Sequence[x25519.Identity], progress: Progress, archived: range = range(0)
) -> ArchiveVerificationReport:
    """Check all segments and that they have the ``archived`` heights. With ``identities``, decrypt them too."""
    faults: dict[Segment, str] = {}
    segments = list_segments(folder)
    # A backup may merge tails meanwhile.
    while unchecked := [segment for segment in segments if segment not in faults]:
        for segment in unchecked:
            faults[segment] = _find_fault(folder, segment, chain_id, identities)
            progress(len(faults), len(segments))
        segments = list_segments(folder)
    bad = {f"{ARCHIVE_FOLDER}/{segment.name}": faults[segment] for segment in segments if faults[segment]}
    own = (segment for segment in segments if segment.network == network_tag(chain_id))
    for gap in find_gaps(own, archived):
        bad[f"blocks {gap[0]} to {gap[-1]}"] = "the archive has no segment with them"
    return ArchiveVerificationReport(restorable_height(segment for segment in segments if not faults[segment]), bad)


def _find_fault(folder: Path, segment: Segment, chain_id: bytes, identities: Sequence[x25519.Identity]) -> str:
    try:
        if identities:
            read_segment(folder, segment, chain_id, identities)
        else:
            check_segment(folder, segment, chain_id)
    except SegmentError as error:
        return str(error)
    return ""
