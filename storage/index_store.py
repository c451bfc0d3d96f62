"""Stores the indexes that a node derives from its ledger, as sorted keys in a LevelDB beside that ledger.

They are not in the ledger's own database, where an older release would take them for damage. Nothing is synced or
backed up: each batch also writes how far the indexes reach, and the rest is derived again.

``node.ledger.views.index`` decides which keys there are, and what the *position* says: how far they reach.
``storage.database`` knows only the ledger's areas. So the keys here use the prefix of its area ``TRAIL``, although they
are no trails, and everything else that of ``META``.
"""

import logging
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from threading import RLock

from storage.database import META, TRAIL, Database, DatabaseCorruptError, DatabaseError, DiskFailedError, DiskFullError
from storage.files import make_folder

log = logging.getLogger("caretrace.state")

_POSITION = META + b"position/3"
_OLDER_POSITIONS = (META + b"position", META + b"position/2")
"""Releases that derive fewer keys read and advance only these. So their blocks are indexed again."""
_CACHED = META + b"cached/"
# Damaged indexes are built again this often in one run of the node. After that, the disk is blamed.
_DAMAGES_MAX = 3


class IndexDamagedError(Exception):
    """The indexes were damaged, and are empty now. The ledger is not affected."""

    code = "database.corrupt"


class IndexUnavailableError(Exception):
    """The indexes cannot be used now, for example for lack of file descriptors. Consensus does not need them."""

    code = "database.failed"


class IndexStore:
    """The indexes of one ledger. Their database is opened when it is first used.

    Reading and writing may raise both errors above, and ``DatabaseError`` if the ledger's disk is full or fails.

    Attributes:
        lock: hold it to keep other threads out between several calls.
    """

    def __init__(self, ledger: Path) -> None:
        """Use the folder beside this ledger's."""
        self.path = ledger.with_name(f"{ledger.name}.index")
        self.lock = RLock()
        self._database: Database | None = None
        self._damage_count = 0
        self._is_closed = False

    def read_position(self) -> bytes | None:
        """Return the position that was written last. An index that only an older release has written is cleared."""
        with self._opened() as database:
            if (position := database.get(_POSITION)) is None and any(map(database.get, _OLDER_POSITIONS)):
                self.clear()
            return position

    def read_keys(self, prefix: bytes, start: bytes, limit: int) -> list[bytes]:
        """Return the rest of the keys with a prefix, in order, from ``start`` on."""
        with self._opened() as database:
            entries = database.scan(TRAIL, prefix + start, prefix + b"\xff" * 33)
            return [key[len(TRAIL + prefix) :] for key, _ in islice(entries, limit)]

    def add_keys(self, keys: Iterable[bytes], position: bytes) -> None:
        """Write keys together with the position that they reach."""
        with self._opened() as database:
            batch = database.batch(sync=False)
            for key in keys:
                batch.put(TRAIL + key, b"")
            for name in (_POSITION, *_OLDER_POSITIONS):
                batch.put(name, position)
            database.write(batch)

    def read_cached(self, name: bytes) -> bytes | None:
        """Return a cached value."""
        with self._opened() as database:
            return database.get(_CACHED + name)

    def write_cached(self, name: bytes, value: bytes) -> None:
        """Cache a value that was derived from the ledger."""
        with self._opened() as database:
            batch = database.batch(sync=False)
            batch.put(_CACHED + name, value)
            database.write(batch)

    def clear(self) -> None:
        """Remove all keys, cached values and the position."""
        with self.lock:
            self._close_database()
            shutil.rmtree(self.path)

    def close(self) -> None:
        """Close the database for good."""
        with self.lock:
            self._is_closed = True
            self._close_database()

    @contextmanager
    def _opened(self) -> Iterator[Database]:
        with self.lock:
            if self._is_closed:
                raise DatabaseError("the database is closed")
            try:
                if self._database is None:
                    make_folder(self.path)
                    self._database = Database.open(self.path, create=True)
                yield self._database
            except DatabaseCorruptError as error:
                log.error("%s is damaged, and the node builds it again; check the disk: %s", self.path, error.detail)
                self.clear()
                self._damage_count += 1
                if self._damage_count > _DAMAGES_MAX:
                    raise IndexUnavailableError(f"{self.path} is damaged again and again; replace the disk") from None
                raise IndexDamagedError from None
            except DatabaseError as error:
                self._close_database()  # After a failed write, only a database that was opened again takes the next.
                if isinstance(error, DiskFullError | DiskFailedError):
                    raise
                raise IndexUnavailableError(f"{self.path} cannot be used: {error}") from None

    def _close_database(self) -> None:
        database = self._database
        self._database = None
        if database is not None:
            database.close()
