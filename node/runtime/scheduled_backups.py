"""Makes the node's own backups, and counts the records that no backup has yet.

Each backup is ``caretrace backup create`` in a process of its own, so it never delays the node. That command records
its result for the operator alerts.
"""

import logging
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio

from node.config import Config
from node.home import Home
from node.hospital.backup.sets import read_backup_status, write_backup_status
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.hospital.vault.rows import RECORD
from node.hospital.vault.store import CustodyStore

log = logging.getLogger("caretrace.runtime")

FIRST_S = 30.0
COUNT_EVERY_S = 15.0


class BackupScheduler:
    """The backups of one home.

    Attributes:
        unsaved: how many records this node has accepted since the last backup began, scheduled or not.
        is_on_own_disk: whether the last backup went to the store's disk alone, so that both are lost together.
    """

    def __init__(self, home: Home, config: Config, store: CustodyStore, is_in_service: Callable[[], bool]) -> None:
        """Make backups only while the home ``is_in_service``: those of a restored copy would replace newer ones."""
        self._home = home
        self._config = config
        self._store = store
        self._is_in_service = is_in_service
        self._saved_slot = self._counted_slot = -1
        self.unsaved = 0
        self.is_on_own_disk = False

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
        if (saved := read_backup_status(self._home).slot) != self._saved_slot:
            self.unsaved, self._counted_slot = self._store.count_after(RECORD, saved)
            self._saved_slot = saved
        else:
            more, self._counted_slot = self._store.count_after(RECORD, self._counted_slot)
            self.unsaved += more

    async def _repeat(self) -> None:
        await trio.sleep(FIRST_S)
        while True:
            due = trio.current_time() + 60 * self._config.backup_minutes
            if self._is_in_service():
                await self.back_up()
            # After a slow backup, leave the disk to the node for a moment.
            await trio.sleep_until(max(due, trio.current_time() + FIRST_S))

    async def back_up(self) -> None:
        """Make one backup."""
        config, folder = self._config, self._home.resolve(self._config.backup_folder)
        # The command would create it, and fill the node's own disk below the mount point.
        if not await in_thread(folder.is_dir, reads_only=True):
            log.error("no backup was made, because %s is missing: mount its disk, or create the folder", folder)
            with suppress(OSError):
                await in_thread(write_backup_status, self._home, None, "backup.not_found")
            return
        self.is_on_own_disk = not config.backup_bucket and await in_thread(self._shares_disk, folder, reads_only=True)
        command = [sys.executable, "-P", "-m", "cli.main", "backup", "create", str(folder), "--thin"]
        command += ["--keep", f"{config.backup_days}d", "--home", str(self._home.path)]
        command += ["--upload"] if config.backup_bucket else []
        command += [word for recipient in config.backup_to for word in ("--to", recipient)]
        done = await trio.run_process(
            command, stdin=subprocess.DEVNULL, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
        if done.returncode:
            log.error("the backup has failed, or is incomplete: %s", done.stdout[-2000:].decode(errors="replace"))

    def _shares_disk(self, folder: Path) -> bool:
        # A mount point exists also while its disk is not mounted.
        try:
            return folder.stat().st_dev == self._store.place.keys.stat().st_dev
        except OSError:
            return False  # The command fails, and says why.
