"""Which blocks `backup verify` reports as missing (docs/spec/archive.md)."""

import pytest

from node.hospital.backup.ledger.gaps import find_gaps
from node.hospital.backup.ledger.segments import FINAL, Segment

UNKNOWN = range(0)


def blocks(first, last):
    return range(first, last + 1)


def segment(first, last):
    return Segment(first=first, last=last, epoch=0, network="", parent="", digest="", key="", checksum="", kind=FINAL)


@pytest.mark.parametrize(
    ("segments", "archived", "missing"),
    [
        pytest.param([(1, 2), (3, 4)], blocks(1, 4), [], id="complete"),
        pytest.param([(3, 4), (1, 2)], blocks(1, 4), [], id="listed in another order"),
        pytest.param([(1, 2), (4, 5)], UNKNOWN, [blocks(3, 3)], id="one block between two segments"),
        pytest.param([(3, 4)], blocks(1, 4), [blocks(1, 2)], id="the oldest segment was removed"),
        pytest.param([(1, 2)], blocks(1, 4), [blocks(3, 4)], id="the newest segment was removed"),
        pytest.param([], blocks(1, 4), [blocks(1, 4)], id="all were removed"),
        pytest.param([(3, 4)], blocks(3, 4), [], id="the node never had the first blocks"),
        pytest.param([(3, 4)], UNKNOWN, [], id="names alone cannot show that the oldest was removed"),
        pytest.param([(1, 6)], blocks(1, 4), [], id="a backup has added blocks meanwhile"),
        pytest.param([(1, 6), (3, 4), (7, 8)], blocks(1, 8), [], id="a tail that a final segment has replaced"),
        pytest.param([(2, 2), (4, 4)], blocks(1, 5), [blocks(1, 1), blocks(3, 3), blocks(5, 5)], id="several gaps"),
        pytest.param([], UNKNOWN, [], id="nothing was archived"),
    ],
)
def test_which_blocks_are_missing(segments, archived, missing):
    assert find_gaps([segment(*each) for each in segments], archived) == missing
