"""The archive removes small segments only while the one that replaces them is intact."""

import os
from contextlib import closing

import pytest

from node.hospital.backup.ledger import writer
from node.hospital.backup.ledger.keys import NO_ENCRYPTION
from node.hospital.backup.ledger.segments import FINAL, list_segments
from node.hospital.backup.sets import BackupError
from node.runtime.block_sources import VerifiedBlockSource
from tests.support.archived_home import ArchivedHome

pytestmark = pytest.mark.smoke


def test_tails_stay_if_their_replacement_has_decayed_since_an_interrupted_merge(tmp_path, monkeypatch):
    folder = tmp_path / "archive"
    monkeypatch.setattr(writer, "TAILS_MAX", 2)
    with closing(ArchivedHome(tmp_path)) as north:
        north.grow_to(4)
        ledger = north.chain.kept
        blocks = [ledger.encoded_whole_block(height) for height in range(1, 5)]

        def extend(head):
            source = VerifiedBlockSource(1, head, ledger.epochs, lambda first, last: blocks[first - 1 : last])
            with writer.locked_archive(folder):
                writer.ArchiveWriter(folder, source, NO_ENCRYPTION).extend(lambda _: None)

        extend(2)
        extend(4)
        tails = list_segments(folder)
        with monkeypatch.context() as interrupted:
            interrupted.setattr(writer.ArchiveWriter, "_remove_replaced", lambda *_: None)
            extend(4)
        (merged,) = [folder / segment.name for segment in list_segments(folder) if segment.kind == FINAL]
        merged.write_bytes(merged.read_bytes()[::-1])
        os.utime(merged, (1, 1))  # A bad sector does not make a file newer.

        with pytest.raises(BackupError):
            extend(4)

    assert set(tails) <= set(list_segments(folder))
