"""Records when the access log last came from a backup with a gap.

Entries that had no checkpoint yet leave no trace when they are lost, so such a restore may have lost some. The file is
in ``keys/``, which backups have: a later restore without a gap must not forget it.
"""

from pathlib import Path

from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from node.hospital.vault.inventory import RESTORED_SUFFIX
from storage.files import make_folder, rename_durably


def write_restore_time(log_folder: Path, now_ms: int) -> None:
    """Record that the log in a folder was just restored."""
    make_folder((path := _file(log_folder)).parent)
    write_private(path, b"%d" % now_ms, replace=True)


def read_restore_time(log_folder: Path) -> int | None:
    """Return the time of the last restore in milliseconds; None if there was none."""
    path = _file(log_folder)
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        # The file was damaged after the restore, so this time is not too early.
        return int(path.stat().st_mtime * 1000)


def migrate_restore_time(log_folder: Path) -> None:
    """Move the file from where releases up to 0.13.2 have written it."""
    if exists(old := log_folder.with_suffix(RESTORED_SUFFIX)) and not exists(_file(log_folder)):
        rename_durably(old, _file(log_folder))


def _file(log_folder: Path) -> Path:
    return log_folder.parent / "keys" / f"{log_folder.name}{RESTORED_SUFFIX}"
