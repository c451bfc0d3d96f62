"""Maintains the database of the custody store: empties its write-ahead log, and checks its rows.

One damaged frame of the write-ahead log loses all later ones. So the log is emptied after 0.25 s without a write, and
at least every 30 s.

The check decrypts each row and compares it with the index, in the order of the slots. It has a fixed pace and continues
after a restart. A larger store takes more days, not more of each minute.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

import trio

from caretrace.paths import exists
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import DatabaseDamagedError, VaultError
from node.hospital.vault.rows import BLOB, INDEX, RECORD, lookup_tag_range
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.store_files import translate_store_errors

log = logging.getLogger("caretrace.custody")

PAUSE_S = 0.25
"""The write-ahead log is emptied after such a pause between writes."""
BUSY_S_MAX = 30.0
"""The write-ahead log is emptied after this time even without a pause."""
CHECK_EVERY_S = 86_400.0
RETRY_S = 60.0
ROWS_PER_TURN = 500
TURN_EVERY_S = 5.0
"""That is 8.6 million rows a day."""
SMALL_BYTES_MAX = 32 << 20
"""Up to this size, SQLite's own check begins each pass. It also covers unused pages, but cannot be resumed."""
_CURSOR = "checked up to"
_CHECKED_ELSEWHERE = tuple(lookup_tag_range(kind)[0] for kind in (RECORD, BLOB, INDEX))
"""The scrubber finds damaged records, and the node builds a damaged index of facts again."""


class StoreIntegrityWatch:
    """Limits how many rows small damage can destroy. ``VaultHealthMonitor`` reports a store that cannot be used."""

    def __init__(self, store: CustodyStore, damaged_slots: Iterable[int] = ()) -> None:
        """Begin with the damaged rows that an earlier run has found."""
        self._store = store
        self._suspect_slots = frozenset(damaged_slots)

    async def run(self, on_damage: Callable[[], Awaitable[None]]) -> None:
        """Work until cancelled. Call ``on_damage`` when a further row is found damaged."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._empty_log)
            nursery.start_soon(self._check, on_damage)

    async def _empty_log(self) -> None:
        store = self._store
        emptied = -1
        due = trio.current_time() + BUSY_S_MAX
        while True:
            writes = store.writes
            await trio.sleep(PAUSE_S)
            # There are new writes, and either none came during the pause or the time is up.
            if store.writes != emptied and (store.writes == writes or trio.current_time() >= due):
                writes = store.writes
                due = trio.current_time() + BUSY_S_MAX
                with suppress(VaultError):
                    if await in_thread(store.checkpoint):
                        emptied = writes

    async def _check(self, on_damage: Callable[[], Awaitable[None]]) -> None:
        while True:
            known = self._suspect_slots
            try:
                has_more = await in_thread(self.check_next_rows, reads_only=True)
            except VaultError as error:
                log.debug("the store is not checked yet: %s", error)
                await trio.sleep(RETRY_S)
            else:
                if self._suspect_slots != known:
                    await on_damage()
                await trio.sleep(TURN_EVERY_S if has_more else CHECK_EVERY_S)

    def check_next_rows(self) -> bool:
        """Take one turn, and rebuild a damaged database. Return whether this pass has more rows. This blocks.

        Raises:
            VaultError: the store cannot be read, or cannot be rebuilt now.
        """
        store = self._store
        try:
            store.check()
        except DatabaseDamagedError:
            store.check_database()  # Only this repeats a repair that has failed.
        after = store.get_metadata(_CURSOR) or 0
        if not after and self._is_small():
            store.check_database()
        rows = store.check_rows(after, ROWS_PER_TURN)
        # A row's slot is its number, and the first four bytes of its tag show its kind (``vault.rows``).
        self._suspect_slots |= {slot for slot, tag, opens in rows if not opens and tag[:4] not in _CHECKED_ELSEWHERE}
        cursor = rows[-1][0] if len(rows) == ROWS_PER_TURN else 0
        if cursor != after:
            store.set_metadata(_CURSOR, cursor)
        return bool(cursor)

    def find_damaged_slots(self) -> list[int]:
        """Return the rows that were found damaged and still are, except records. This blocks."""
        return [slot for slot in sorted(self._suspect_slots) if self._is_damaged(slot)]

    def _is_damaged(self, slot: int) -> bool:
        return any(found == slot and not opens for found, _, opens in self._store.check_rows(slot - 1, 1))

    def _is_small(self) -> bool:
        with translate_store_errors():
            database = self._store.place.database
            return not exists(database) or database.stat().st_size <= SMALL_BYTES_MAX
