"""The file in which ``backup create`` tells the node how far its archive reaches. The node never reads the archive."""

from pathlib import Path

import msgspec

from caretrace.keys.private_file import write_private
from node.settings.config import Config
from node.settings.home import Home


class ArchiveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The last known state of the archive in ``folder``, as the setting ``backup_folder`` names it.

    Attributes:
        first, last: the newest blocks that it has without a gap. ``last`` is 0 if it has none.
        restorable: the height up to which it has every block.
        failure: why the last run has failed; empty if it has not.
        progress_ms: when a run has last made progress, or ended.
    """

    folder: str = ""
    first: int = 1
    last: int = 0
    restorable: int = 0
    failure: str = ""
    progress_ms: int = 0


def read_archive_status(home: Home) -> ArchiveStatus:
    """Return the status. A missing or damaged file means that no archive is known."""
    try:
        return msgspec.json.decode(_status_file(home).read_bytes(), type=ArchiveStatus)
    except OSError, ValueError, msgspec.DecodeError:
        return ArchiveStatus()


def write_archive_status(home: Home, status: ArchiveStatus) -> None:
    """Replace the status.

    Raises:
        OSError: the home is not writable.
    """
    write_private(_status_file(home), msgspec.json.encode(status), replace=True)


def is_archive_scheduled(config: Config) -> bool:
    """Tell whether the node's own backups include the ledger."""
    return bool(config.backup_folder) and config.backup_ledger != "off"


def archived_height(home: Home, config: Config, history_from: int) -> int | None:
    """Return the height up to which the node's blocks are in its archive; None if its settings want no archive."""
    if not is_archive_scheduled(config):
        return None
    status = read_archive_status(home)
    if status.folder != config.backup_folder:
        return 0
    return status.last if status.first <= history_from else status.restorable


def _status_file(home: Home) -> Path:
    return home.path / "archive.json"
