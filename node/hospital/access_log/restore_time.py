"""Records when the access log last came from a backup.

Entries that had no checkpoint yet leave no trace when they are lost, so any restore may have lost some.
Backups need not have this file, because each restore writes a later time.
"""

from pathlib import Path

from caretrace.keys.private_file import write_private
from node.hospital.vault.inventory import RESTORED_SUFFIX


def write_restore_time(log_folder: Path, now_ms: int) -> None:
    """Record that the log in a folder was just restored."""
    write_private(log_folder.with_suffix(RESTORED_SUFFIX), b"%d" % now_ms, replace=True)


def read_restore_time(log_folder: Path) -> int | None:
    """Return the time of the last restore in milliseconds; None if there was none."""
    path = log_folder.with_suffix(RESTORED_SUFFIX)
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        # The file was damaged after the restore, so this time is not too early.
        return int(path.stat().st_mtime * 1000)
