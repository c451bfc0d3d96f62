"""Gives a home that comes from an older set the newest keys that the backups and their journal have.

The members accept only a node's current keys, and it recognises them only by theirs. Both may have changed since that
set. The later files also have the set's encryption key, as a retired one.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from pyrage import x25519

from caretrace.keys.keyfile import load_key_file
from caretrace.paths import exists
from node.hospital.backup.archive import unpack_backup_set
from node.hospital.backup.journal.replay import ReplayTarget, replay_journal
from node.hospital.backup.sets import BackupError, BackupFolder
from node.hospital.vault.store_files import StorePaths
from node.settings.home import Home, load_config
from storage.files import mark_votes_lost, rename_durably, why_votes_are_lost


def take_later_keys(backups: BackupFolder, name: str, identities: Sequence[x25519.Identity], home: Home) -> str:
    """Update a home that was restored from a set. Return the set whose node keys it has now; empty if its own."""
    for newer in reversed([each for each in backups.names() if each > name]):
        # A damaged set may be the reason for the older one.
        with TemporaryDirectory(dir=home.path) as scratch, suppress(BackupError):
            later = Home(Path(scratch))
            for pattern in ("keys/*.key", "keys/*.json", "card.json"):
                unpack_backup_set(backups, newer, identities, lambda _: Path(scratch).joinpath, only=pattern)
            if exists(later.key_file):
                # Without the other roots, this leaves out the store and the records.
                target = ReplayTarget(later, {"home": later.path}, StorePaths.unpacked_in(later.path))
                replay_journal(backups, newer, identities, target)
                return newer if _install(later, home) else ""
    return ""


def _install(later: Home, home: Home) -> bool:
    if exists(later.members_file):
        rename_durably(later.members_file, home.members_file)
    old, new = (load_key_file(each.key_file).public for each in (home, later))
    if old == new:
        return False
    # First, so that the node never votes with a key whose votes it has forgotten.
    data = home.resolve(load_config(home, os.environ).data)
    mark_votes_lost(data, new["node"], why_votes_are_lost(data, old["node"]))
    for path in filter(exists, (*later.retired_key_files, later.appointed_file, later.card_file, later.key_file)):
        rename_durably(path, home.path / path.relative_to(later.path))
    home.next_key_file.unlink(missing_ok=True)
    return True
