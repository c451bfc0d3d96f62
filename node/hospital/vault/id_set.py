"""A set of ids in the custody store, with one row for each. All calls block on a disk."""

from collections.abc import Iterable, Iterator

from node.hospital.vault.change_feed import ChangeFeed
from node.hospital.vault.errors import RowDamagedError
from node.hospital.vault.store import CustodyStore, ErasableRows


class StoredIdSet:
    """An index that says where to look. It writes only what changes."""

    def __init__(self, store: CustodyStore, kind: str) -> None:
        self._rows = ErasableRows(store, kind)

    def __contains__(self, name: bytes) -> bool:
        """Tell whether an id has a row, damaged or not."""
        try:
            return self._rows.get(name) is not None
        except RowDamagedError:
            return True

    def __iter__(self) -> Iterator[bytes]:
        """Yield the ids of the intact rows."""
        return (name for name, _ in self._rows.items())

    def update(self, names: Iterable[bytes]) -> None:
        """Add ids, and replace their damaged rows."""
        with self._rows.store.transaction():
            for name in names:
                if not self._is_intact(name):
                    self._rows.put(name, b"\x01")

    def touch(self, name: bytes) -> None:
        """Write an id's row again if it has one, so that the change feed reports it."""
        if name in self:
            self._rows.put(name, b"\x01")

    def change_feed(self, reader: str) -> ChangeFeed:
        """Return the feed of added and touched ids."""
        return ChangeFeed(self._rows, reader)

    def discard(self, name: bytes) -> None:
        """Remove an id if it is there."""
        if name in self:
            self._rows.remove(name)

    def _is_intact(self, name: bytes) -> bool:
        try:
            return self._rows.get(name) is not None
        except RowDamagedError:
            return False
