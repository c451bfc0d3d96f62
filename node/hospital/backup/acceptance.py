"""Keeps backups out of the empty mount point of a share that is not mounted.

There they would be lost with the machine, and the next mount would hide their keys from expiry.
"""

from pathlib import Path

from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from node.hospital.backup.sets import BackupError, BackupFolder, read_backup_status
from node.settings.config import Config
from node.settings.home import Home

_MARKER = "new-disk"


def is_configured_folder(home: Home, config: Config, folder: Path) -> bool:
    """Tell whether a folder is the node's ``backup_folder``. Any other may be new, as for an extra copy."""
    return bool(config.backup_folder) and home.resolve(config.backup_folder).resolve() == folder.resolve()


def is_folder_accepted(home: Home, backups: BackupFolder) -> bool:
    """Tell whether a folder has backups, is the home's first one, or is a new disk that the operator has accepted."""
    status = read_backup_status(home)
    is_first_backup = status.made_ms is None and status.restored_height is None
    return is_first_backup or bool(backups.names()) or exists(backups.folder / _MARKER)


def require_accepted_folder(home: Home, backups: BackupFolder) -> None:
    """Refuse a folder that may be an empty mount point.

    Raises:
        BackupError: it is not accepted.
    """
    if not is_folder_accepted(home, backups):
        detail = f"{backups.folder} has none of this node's backups, so nothing is written there"
        advice = "mount its disk, or accept a new one: caretrace setup backup"
        raise BackupError("backup.not_mounted", f"{detail}; {advice}")


def accept_folder(backups: BackupFolder) -> None:
    """Let backups begin in an empty folder. The marker is on that disk, so it disappears with it."""
    write_private(backups.folder / _MARKER, b"", replace=True)


def end_acceptance(backups: BackupFolder) -> None:
    """Remove the marker after a backup, so that the loss of all sets is noticed."""
    (backups.folder / _MARKER).unlink(missing_ok=True)
