"""Tells a reader which rows of one kind were written since it last read them. All calls block on a disk.

The cursor is a slot in the store's metadata. So it also finds the writes of an older release, goes back with a
rolled-back store, and is gone after a restore or a repair. The reader then gets all rows.
"""

import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError, VaultFullError, VaultUnreachableError
from node.hospital.vault.store import ErasableRows

BATCH_ROWS = 2000

NamedRow = tuple[bytes, bytes]

log = logging.getLogger("caretrace.custody")


class ChangeFeed:
    """New and changed rows, each at least once. Removed rows are not reported, and damaged ones only logged."""

    def __init__(self, rows: ErasableRows, reader: str) -> None:
        """The cursor is stored under the name ``reader``."""
        self._rows = rows
        self._store = rows.store
        self._cursor = f"feed of {reader}"
        self._rewinds = 0

    def peek(self) -> Iterator[NamedRow]:
        """Yield the unread rows, and leave them unread."""
        if after := self._store.get_metadata(self._cursor):
            return self.load(name for _, name in self._rows.names_written_after(after))
        return self._rows.items()

    def batches(self) -> Iterator[list[NamedRow]]:
        """Yield the unread rows. They count as read once the caller asks for a batch after the last one."""
        rewinds = self._rewinds
        last = self._store.last_slot()
        rows = self.peek()
        while batch := list(islice(rows, BATCH_ROWS)):
            yield batch
        if rewinds == self._rewinds and last > (self._store.get_metadata(self._cursor) or 0):
            # On a full or read-only disk, the same rows come again.
            with suppress(VaultFullError, VaultUnreachableError):
                self._store.set_metadata(self._cursor, last)

    def rewind(self) -> None:
        """Make all rows unread, also if ``batches`` is under way."""
        self._rewinds += 1
        self._store.set_metadata(self._cursor, None)

    def sweep(self, limit: int) -> list[NamedRow]:
        """Return the next rows of an endless pass over all of them, which the readers of a kind share."""
        return [*self.load(self._rows.sweep_names(limit)[0])]

    def load(self, names: Iterable[bytes]) -> Iterator[NamedRow]:
        """Yield the intact rows with these names."""
        for name in names:
            try:
                if content := self._rows.get(name):
                    yield name, content
            except (RowDamagedError, DataKeyDamagedError) as error:
                log.error("a row of the store cannot be decrypted: %s", error)
