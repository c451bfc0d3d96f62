"""Makes the node's own backups, and counts the records that no backup has yet.

Each backup is ``caretrace backup create`` in a process of its own, so it never delays the node. That command records
its result for the operator alerts. Only the journal's sender touches the folder of backups from within the node: a
share may fail or hang.
The ledger is archived by a second process, so that its first run, which may take hours, delays no backup of records.
"""

import logging
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec
import trio

from node.hospital.backup.journal.writer import Journal
from node.hospital.backup.ledger.status import is_archive_scheduled, read_archive_status, write_archive_status
from node.hospital.backup.sets import read_backup_status, write_backup_status
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.hospital.vault.rows import RECORD
from node.hospital.vault.store import CustodyStore
from node.settings.config import Config
from node.settings.home import Home

log = logging.getLogger("caretrace.runtime")

FIRST_S = 30.0
COUNT_EVERY_S = 15.0
_CHAINS_EVERY_S = 0.5


class _ArchiveOutput(msgspec.Struct, frozen=True):
    damaged: tuple[str, ...] = ()


class _CommandOutput(msgspec.Struct):
    """What the node reads of the command's JSON."""

    backup: str = ""
    same_disk: bool = False
    repaired: list[str] = []
    ledger: _ArchiveOutput = _ArchiveOutput()


class BackupScheduler:
    """The backups of one home.

    Attributes:
        journal: the node's journal, whose new chains need a backup.
        unsaved: how many records this node has accepted since the last backup began, scheduled or not.
        is_on_own_disk: whether the last backup went to the store's disk alone, so that both are lost together.
        archiving_since_ms: when the process that archives the ledger has started; None if none runs.
    """

    def __init__(self, home: Home, config: Config, store: CustodyStore, is_in_service: Callable[[], bool]) -> None:
        """Make backups only while the home ``is_in_service``, or continues its journal.

        The backups of a restored copy would replace newer ones.
        """
        self.journal: Journal | None = None
        self._home = home
        self._config = config
        self._folder = home.resolve(config.backup_folder)
        self._store = store
        self._is_in_service = is_in_service
        self._saved_slot = self._counted_slot = -1
        self.unsaved = 0
        self.is_on_own_disk = False
        self.archiving_since_ms: int | None = None

    async def run(self) -> None:
        """Count, and make backups if the settings name a folder, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self._config.backup_folder:
                nursery.start_soon(self._repeat)
            while True:
                with suppress(VaultError):  # Readiness names a store that cannot be used.
                    await in_thread(self.count, reads_only=True)
                await trio.sleep(COUNT_EVERY_S)

    def count(self) -> None:
        """Bring ``unsaved`` up to date. This blocks on the disk."""
        # A slot is the number of a row in the store, and slots only grow. A backup's status names its last one.
        if (saved := read_backup_status(self._home).slot) != self._saved_slot:
            self.unsaved, self._counted_slot = self._store.count_after(RECORD, saved)
            self._saved_slot = saved
        else:
            more, self._counted_slot = self._store.count_after(RECORD, self._counted_slot)
            self.unsaved += more

    async def _repeat(self) -> None:
        await self._pause(trio.current_time() + FIRST_S, after=None)
        async with trio.open_nursery() as nursery:
            while True:
                due = trio.current_time() + 60 * self._config.backup_minutes
                chain = self._chain_without_backup()
                if self._may_back_up():
                    await self.back_up()
                    if is_archive_scheduled(self._config) and self.archiving_since_ms is None:
                        nursery.start_soon(self.archive_ledger)
                # After a slow backup, leave the disk to the node for a moment.
                await self._pause(max(due, trio.current_time() + FIRST_S), after=chain)

    async def _pause(self, due: float, after: str | None) -> None:
        """Wait for the next backup. A new chain of the journal needs one at once, and soon again if that has failed."""
        retry = trio.current_time() + FIRST_S
        with trio.move_on_at(due):
            while self.journal:
                chain = self._chain_without_backup()
                if chain and self._may_back_up() and (chain != after or trio.current_time() >= retry):
                    return
                await trio.sleep(_CHAINS_EVERY_S)
            await trio.sleep_forever()

    def _chain_without_backup(self) -> str | None:
        return self.journal.chain_without_backup if self.journal else None

    def _may_back_up(self) -> bool:
        if self.journal and self.journal.is_old_copy:
            return False
        return self._is_in_service() or bool(self.journal and self.journal.is_sending)

    async def back_up(self) -> None:
        """Make one backup of the records."""
        chain = self._chain_without_backup()
        output = await self._run_command("records", self._report_failure)
        if output is None:
            return
        if self.journal and chain and output.backup:
            await in_thread(self.journal.on_backup, chain)
        self.is_on_own_disk = output.same_disk and not self._config.backup_bucket
        if output.repaired:
            log.warning("check the disk of %s: repaired from the bucket: %s", self._folder, ", ".join(output.repaired))

    async def archive_ledger(self) -> None:
        """Add the new blocks to the archive."""
        self.archiving_since_ms = time.time_ns() // 1_000_000
        try:
            output = await self._run_command("ledger", self._report_archive_failure)
        finally:
            self.archiving_since_ms = None
        if output and output.ledger.damaged:
            log.warning("check the disk of %s: damaged segments: %s", self._folder, ", ".join(output.ledger.damaged))

    async def _run_command(self, half: str, report_failure: Callable[[str], Awaitable[None]]) -> _CommandOutput | None:
        config = self._config
        command = [sys.executable, "-P", "-m", "cli.main", "backup", "create", str(self._folder), "--thin", "--json"]
        command += ["--scheduled", "--only", half, "--keep", f"{config.backup_days}d", "--home", str(self._home.path)]
        command += ["--upload"] if config.backup_bucket else []
        command += [word for recipient in config.backup_to for word in ("--to", recipient)]
        try:
            done = await trio.run_process(
                command, stdin=subprocess.DEVNULL, capture_stdout=True, capture_stderr=True, check=False
            )
        except OSError as error:
            await report_failure(f"its process cannot start: {error}")
            return None
        if done.returncode:
            said = (done.stderr or done.stdout)[-2000:].decode(errors="replace").strip()
            await report_failure(said or f"its process has ended with status {done.returncode}")
        try:
            return msgspec.json.decode(done.stdout, type=_CommandOutput)
        except msgspec.DecodeError:
            return None  # A process that was killed prints nothing.

    async def _report_archive_failure(self, reason: str) -> None:
        """Record a failure for the alerts if the command could not. The alert then appears in the log."""
        status = await in_thread(read_archive_status, self._home, reads_only=True)
        if not status.failure:
            log.error("archiving the ledger has failed: %s", reason)
            failed = msgspec.structs.replace(status, failure="the node's log says why")
            with suppress(OSError):  # Readiness names a home that takes no writes.
                await in_thread(write_archive_status, self._home, failed)

    async def _report_failure(self, reason: str) -> None:
        """Log a failure, and record it for the alerts if the command could not."""
        log.error("the backup has failed, or is incomplete: %s", reason)
        if not (await in_thread(read_backup_status, self._home, reads_only=True)).failure:
            with suppress(OSError):  # Readiness names a home that takes no writes.
                await in_thread(write_backup_status, self._home, None, "system.error")
