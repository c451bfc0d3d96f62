"""Finds the newest backups of a folder if their descriptions are gone, as after an incomplete copy.

A folder lists only the sets that have a description, so it would look intact, and older than it was.
"""

from caretrace.paths import glob
from node.hospital.backup.sets import BackupFolder


def find_lost_sets(backups: BackupFolder) -> dict[str, str]:
    """Return the sets after the newest one that were once complete, each with the reason and advice.

    A set that is being written has no heights yet, and one that is being removed is older than the newest.
    """
    # These files are written after the description, so they are listed before it: a backup may be running.
    sets = backups.folder / "sets"
    completed = {path.stem for suffix in ("ledger", "archived") for path in glob(sets, f"[0-9]*Z.{suffix}")}
    newest = max(backups.names(), default="")
    return {
        name: f"sets/{name}.json is missing, so it cannot be restored; copy that file again, or make a new backup"
        for name in sorted(completed)
        if name > newest
    }
