"""A queue of ids by due time in the custody store, with one row for each hour. All calls block on a disk."""

import logging
from collections.abc import Callable, Iterable

from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.tables import Table

HOUR_S = 3600
HOURS_MAX = 1000
"""After a longer pause, the rows are listed instead of being looked up hour by hour."""

DueEntries = set[tuple[int, bytes]]

log = logging.getLogger("caretrace.custody")


class DueQueue:
    """Ids that wait for a time, in seconds since 1970. Only one task may use it."""

    def __init__(self, data_keys: DataKeyStore, table: Table[bytes, DueEntries], on_loss: Callable[[], None]) -> None:
        """``on_loss`` is called before a damaged row is removed. It must have all ids added again."""
        self._rows = table.open(data_keys)
        self._store = data_keys.store
        self._cursor = f"first hour of {table.name}"
        self._on_loss = on_loss

    def add(self, name: bytes, due_s: int) -> None:
        """Add an id for a time after that of the last ``remove_due``. An id may wait for several times."""
        if (due_s, name) not in (entries := self._load(due_s // HOUR_S)):
            self._save(due_s // HOUR_S, {*entries, (due_s, name)})

    def list_due(self, now_s: int) -> set[bytes]:
        """Return the ids whose time has come."""
        return {name for hour in self._hours_until(now_s) for due_s, name in self._load(hour) if due_s <= now_s}

    def remove_due(self, now_s: int) -> None:
        """Remove what ``list_due`` has returned for the same time."""
        for hour in self._hours_until(now_s):
            entries = self._load(hour)
            if (later := {(due_s, name) for due_s, name in entries if due_s > now_s}) != entries:
                self._save(hour, later)
        if self._store.get_metadata(self._cursor) != now_s // HOUR_S:
            self._store.set_metadata(self._cursor, now_s // HOUR_S)

    def _hours_until(self, now_s: int) -> Iterable[int]:
        first = self._store.get_metadata(self._cursor)
        last = now_s // HOUR_S
        if first is not None and last - first <= HOURS_MAX:
            return range(first, last + 1)
        return [hour for name, _ in self._rows.rows.items() if (hour := int.from_bytes(name)) <= last]

    def _load(self, hour: int) -> DueEntries:
        try:
            return self._rows.get_or_fail(hour.to_bytes(8)) or set()
        except (RowDamagedError, DataKeyDamagedError) as error:
            log.error("a queue in the store is damaged, and the node builds it again; check the disk: %s", error)
            self._on_loss()
            self._save(hour, set())
            return set()

    def _save(self, hour: int, entries: DueEntries) -> None:
        if entries:
            self._rows.put(hour.to_bytes(8), entries)
        else:
            self._rows.remove(hour.to_bytes(8))
