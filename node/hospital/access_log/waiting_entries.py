"""Brings the accesses of commands that run without a node into the access log.

``source test`` and ``source export`` read the EHR with the node's credentials, also while it is stopped. They cannot
open the log, so they leave a file in the home. It is encrypted to the member's public key, and the node turns it into
daily entries of the time at which the command ran. A file is removed only after its entries are stored.
"""

import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from secrets import token_hex

import msgspec
from typing_extensions import override

from caretrace.keys.encryption import SealError, open_at_rest, seal_at_rest
from caretrace.keys.private_file import write_private
from node.hospital.access_log.daily_entries import DailyAccessLogger, Viewer
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.vault.errors import VaultError

log = logging.getLogger("caretrace.own_log")

_SUBJECT = b"waiting entries"
_SUFFIX = ".entries"


class WaitingEntries(msgspec.Struct, frozen=True):
    """What one command has shown. A patient is an MRN, or ``|ID`` for a Patient resource whose MRN it did not get."""

    viewer: Viewer
    what: str
    time_ms: int
    patients: Sequence[str]


def leave_waiting_entries(folder: Path, encryption_key: bytes, entries: WaitingEntries) -> None:
    """Leave entries for the node. They are on disk when this returns.

    Raises:
        OSError: they cannot be written.
    """
    folder.mkdir(mode=0o700, exist_ok=True)
    if entries.patients:
        encrypted = seal_at_rest(encryption_key, msgspec.msgpack.encode(entries), _SUBJECT)
        write_private(folder / f"{entries.time_ms:015}-{token_hex(8)}{_SUFFIX}", encrypted, replace=False)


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
        files = await in_thread(lambda: sorted(self._folder.glob(f"*{_SUFFIX}")), reads_only=True)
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
        content = open_at_rest(secrets, await in_thread(path.read_bytes, reads_only=True), _SUBJECT)
        entries = msgspec.msgpack.decode(content, type=WaitingEntries)
        patients = await in_thread(lambda: {*map(self._id_in_log, entries.patients)}, reads_only=True)
        await self._daily.log(entries.viewer, entries.what, patients, entries.time_ms)
        await in_thread(path.unlink)
