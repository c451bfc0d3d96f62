"""Stores the entries that commands have left in the home (``waiting_entries``), and then removes their files."""

import logging
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
from typing import override

from caretrace.keys.encryption import SealError
from node.hospital.access_log.daily_entries import DailyAccessLogger
from node.hospital.access_log.waiting_entries import read_waiting_entries, waiting_files
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.vault.errors import VaultError

log = logging.getLogger("caretrace.own_log")


class WaitingEntryWorker(Worker[Path]):
    """Stores the waiting entries, the oldest first."""

    name = "waiting_entries"
    rescan_s = 2.0
    retry_s = 60.0

    def __init__(
        self, context: MemberContext, folder: Path, daily: DailyAccessLogger, id_in_log: Callable[[str], str]
    ) -> None:
        """``id_in_log`` returns a patient's DID if the node knows it. It may block."""
        super().__init__(context)
        self._folder = folder
        self._daily = daily
        self._id_in_log = id_in_log

    @override
    async def pending_jobs(self) -> list[Path]:
        """Return the new files. One that has failed keeps its time for the next try."""
        files = await in_thread(waiting_files, self._folder, reads_only=True)
        return [each for each in files if each not in self.pending]

    @override
    async def work(self, keys: Sequence[Path]) -> list[Path]:
        """Store the entries of each file, and remove it."""
        unfinished = []
        for path in sorted(keys):
            try:
                await self._store(path)
            except FileNotFoundError:
                continue  # The operator has removed a file that could not be read.
            except (OSError, SealError, msgspec.DecodeError, VaultError) as error:
                log.error("the accesses in %s are not in the access log yet: %s", path, error)
                unfinished.append(path)
        return unfinished

    async def _store(self, path: Path) -> None:
        secrets = self._context.custodian.encryption_secrets
        entries = await in_thread(read_waiting_entries, path, secrets, reads_only=True)
        patients = await in_thread(lambda: {*map(self._id_in_log, entries.patients)}, reads_only=True)
        await self._daily.log(entries.viewer, entries.what, patients, entries.time_ms)
        await in_thread(path.unlink)
