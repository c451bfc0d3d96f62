"""Deletes the months of the access log that are older than the hospital keeps them."""

import logging

import trio
from typing import override

from node.hospital.access_log.store import AccessLogStorageError, LogEntryStore
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker

log = logging.getLogger("caretrace.own_log")

EVERY_S = 3600.0


class LogRetentionWorker(SingleJobWorker):
    """Deletes months past the retention period, once an hour."""

    name = "log_expiry"
    follows_blocks = False
    rescan_s = retry_s = EVERY_S

    def __init__(self, context: MemberContext, entry_store: LogEntryStore, years: int) -> None:
        """Keep ``entry_store`` for so many years."""
        super().__init__(context)
        self._entry_store = entry_store
        self._years = years

    @override
    async def run(self) -> None:
        """Let the first hour pass idle, so that an operator can correct a wrong setting."""
        await trio.sleep(EVERY_S)
        await super().run()

    @override
    async def do(self) -> bool:
        """Delete old months. Return False if the log cannot be used."""
        # If only this machine's clock jumps ahead, nothing is deleted.
        now_ms = min(self._context.wall_ms(), self._context.ledger.head.header.time_ms)
        try:
            for name in await in_thread(self._entry_store.expire, now_ms, self._years):
                log.info("%s of the access log is deleted, because it is older than %d years", name, self._years)
        except AccessLogStorageError as error:
            log.error("old months are not deleted, because %s; see docs/operating/repair.md", error)
            return False
        return True
