"""Makes a checked copy of a ledger, such as a volume snapshot, the ledger of a data folder.

Only LevelDB's files are taken, and the source is only read. Votes stay behind, because the lost node has voted since.
So do the state's tree and the index: they are computed again from the entries, which also proves the state.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from caretrace.paths import exists, glob
from caretrace.protocol.genesis import Genesis
from node.runtime.ledger import open_ledger, remove_temporary_ledgers
from storage.database import DatabaseError, opened_copy
from storage.files import LEDGER_FOLDER, incoming_snapshot_folder, rename_durably, replace_ledger_with_snapshot
from storage.integrity import REPLAY_PREFIX, verify_checksums
from storage.ledger import Ledger, LedgerError, check_ledger_format_and_network, head_height

_LEVELDB_FILES = ("CURRENT", "MANIFEST-*", "[0-9]*.log", "[0-9]*.ldb")


class UnusableCopyError(Exception):
    """A copy of a ledger cannot be used. The message says why."""


def find_ledger_folder(copy: Path) -> Path | None:
    """Return the ledger in a copy of a home, of its data folder, or of the ledger alone; None if it has none."""
    for folder in (copy / "data" / LEDGER_FOLDER, copy / LEDGER_FOLDER, copy):
        if _leveldb_files(folder):
            return folder
    return None


def _leveldb_files(folder: Path) -> list[Path]:
    return [path for pattern in _LEVELDB_FILES for path in glob(folder, pattern)]


def adopt_ledger_copy(source: Path, data: Path, genesis: Genesis, check: Callable[[Ledger], None]) -> int:
    """Replace a data folder's ledger by a higher one that passes ``check``. Return its height; 0 if it is not higher.

    Raises:
        UnusableCopyError: it is damaged or foreign, or ``check`` says so. The data folder keeps its ledger.
    """
    with closing(open_ledger(data, genesis)) as own:
        own_height = own.head.height
        vote_log_key = own.vote_log_key
    remove_temporary_ledgers(data)
    with TemporaryDirectory(prefix=REPLAY_PREFIX, dir=data) as scratch:
        staged = Path(scratch, LEDGER_FOLDER)
        try:
            height = _height_of(source, genesis)
            if height <= own_height:
                return 0
            _copy_files(source, staged)
            with closing(open_ledger(staged.parent, genesis)) as ledger:
                verify_checksums(ledger.database)
                check(ledger)
                if vote_log_key:
                    # The home must still notice if it loses its own vote log.
                    ledger.record_vote_log(vote_log_key)
        except (DatabaseError, LedgerError, OSError) as error:
            raise UnusableCopyError(str(error)) from None
        arriving = incoming_snapshot_folder(data / LEDGER_FOLDER)
        if exists(arriving):
            shutil.rmtree(arriving)
        rename_durably(staged, arriving)
        replace_ledger_with_snapshot(data / LEDGER_FOLDER)
    return height


def _height_of(source: Path, genesis: Genesis) -> int:
    """Read a ledger's height without copying its tables, so that an interrupted restore continues at once."""
    with opened_copy(source) as database:
        check_ledger_format_and_network(database, genesis)
        return head_height(database)


def _copy_files(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700)
    for path in _leveldb_files(source):
        shutil.copyfile(path, target / path.name)
        with (target / path.name).open("rb") as file:
            os.fsync(file.fileno())
