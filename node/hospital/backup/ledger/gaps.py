"""Finds the blocks that an archive lacks, from the names of its segments alone."""

from collections.abc import Iterable

from node.hospital.backup.ledger.segments import Segment


def find_gaps(segments: Iterable[Segment], archived: range) -> list[range]:
    """Return the heights that no segment has.

    Below and above all segments, only the ``archived`` ones count, because the node may never have had others.
    """
    ordered = sorted(segments)
    gaps = []
    expected = archived.start if archived else min((segment.first for segment in ordered), default=1)
    for segment in ordered:
        gaps.append(range(expected, segment.first))
        expected = max(expected, segment.last + 1)
    gaps.append(range(expected, archived.stop))
    return [gap for gap in gaps if gap]
