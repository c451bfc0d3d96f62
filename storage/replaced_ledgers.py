"""The ledgers that snapshots have replaced. Each stays until the node's ledger has all of its blocks again.

They may have the only copy of a block, because every other member may have fetched a snapshot too.
"""

import logging
import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from storage.blocks import BlockReader, load_lowest_height
from storage.database import Database, DatabaseError, DiskFailedError, DiskFullError
from storage.files import replaced_ledger_folders
from storage.ledger import Ledger, head_height

log = logging.getLogger("caretrace.history")

READ_BYTES = 2 << 20


@dataclass(slots=True)
class ReplacedLedger:
    """A replaced ledger, and the heights of the blocks that it can still supply."""

    folder: Path
    heights: range

    def read(self, height: int) -> list[bytes]:
        """Return some encoded blocks from a height downwards, up to the first damage. The caller must verify them."""
        blocks = []
        size_bytes = 0
        # Opened each time, because LevelDB keeps every table in memory that it has read.
        try:
            with closing(Database.open(self.folder)) as database:
                reader = BlockReader(database)
                while height in self.heights and size_bytes < READ_BYTES:
                    blocks.append(reader.encoded_whole_block(height))
                    size_bytes += len(blocks[-1])
                    height -= 1
        except (DatabaseError, OSError) as error:
            _report(self.folder, error)
        return blocks

    def skip(self, height: int) -> None:
        """Leave a damaged block to the other members. The blocks below it may still be intact."""
        self.heights = range(self.heights.start, height)

    def remove(self, ledger: Ledger) -> None:
        """Sync the ledger that has these blocks again, and then remove the folder."""
        assert ledger.history_from <= self.heights.start, "the ledger has all of its blocks"
        ledger.database.write(ledger.database.batch(sync=True))
        shutil.rmtree(self.folder)


def find_replaced_ledgers(ledger_folder: Path) -> list[ReplacedLedger]:
    """Return the replaced ledgers beside a ledger, and remove those without any block."""
    found = []
    for folder in replaced_ledger_folders(ledger_folder):
        heights = _stored_heights(folder)
        if heights is None:
            # It supplies nothing, but stays until the ledger has block 1.
            found.append(ReplacedLedger(folder, range(1, 1)))
        elif heights:
            found.append(ReplacedLedger(folder, heights))
        else:
            shutil.rmtree(folder)
    return found


def _stored_heights(folder: Path) -> range | None:
    try:
        with closing(Database.open(folder)) as database:
            return range(load_lowest_height(database), head_height(database) + 1)
    except (DatabaseError, OSError) as error:
        _report(folder, error)
        return None


def _report(folder: Path, error: Exception) -> None:
    """Raise a failure of the disk. Only log damage, or the node would move its intact ledger to quarantine."""
    if isinstance(error, DiskFullError | DiskFailedError):
        raise error
    log.warning("%s cannot be read: %s", folder, error)
