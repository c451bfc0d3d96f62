"""Maintains the database of the custody store: empties its write-ahead log, and checks all of it each day."""

import logging
from contextlib import suppress

import trio

from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.hospital.vault.store import CustodyStore

log = logging.getLogger("caretrace.custody")

PAUSE_S = 0.25
"""The write-ahead log is emptied after such a pause between writes."""
BUSY_S_MAX = 30.0
"""The write-ahead log is emptied after this time even without a pause."""
CHECK_EVERY_S = 86_400.0
RETRY_S = 60.0


class StoreWatch:
    """Limits how many rows small damage can destroy. ``VaultWatch`` reports a store that cannot be used."""

    def __init__(self, store: CustodyStore) -> None:
        """Check nothing yet."""
        self._store = store

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._empty_log)
            nursery.start_soon(self._check)

    async def _empty_log(self) -> None:
        store, emptied = self._store, -1
        due = trio.current_time() + BUSY_S_MAX
        while True:
            writes = store.writes
            await trio.sleep(PAUSE_S)
            if store.writes != emptied and (store.writes == writes or trio.current_time() >= due):
                writes, due = store.writes, trio.current_time() + BUSY_S_MAX
                with suppress(VaultError):
                    if await in_thread(store.checkpoint):
                        emptied = writes

    async def _check(self) -> None:
        while True:
            try:
                await in_thread(self._store.check_database, reads_only=True)
            except VaultError as error:
                log.debug("the store is not checked yet: %s", error)
                await trio.sleep(RETRY_S)
            else:
                await trio.sleep(CHECK_EVERY_S)
