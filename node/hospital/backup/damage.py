"""Checks single files of a backup folder, so that no new set builds on a damaged one and no bucket receives it.

A file's name is its path in the folder.
"""

import os
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import PurePath

from node.hospital.backup.sets import BackupError, BackupFolder, file_sha256
from node.hospital.backup.shared_files import chunks_of_sets, is_chunk_intact
from node.hospital.vault.errors import BlobDamagedError
from node.hospital.vault.tombstones import FILE as TOMBSTONES
from storage.sqlite import find_corruption

_FOLDERS = ("", "sets/", "log/", "datakeys/", "vault/", "vault/rows/")
BACKUP_FILE = re.compile(
    r"\A(?:sets/[0-9]{8}T[0-9]{6}Z\.[a-z]+[0-9]*|log/[a-z0-9_.-]+\.[0-9a-f]{32}\.(?:age|json)"
    r"|(?:datakeys|vault/rows)/[0-9a-f]{64}"
    rf"|vault/[0-9a-f]{{32}}|{re.escape(TOMBSTONES)})\Z"
)
"""Matches the names of the files that make up backups."""

FileState = tuple[int, int]
"""A file's length, and the time of its last change."""


def file_change_stamp(found: os.stat_result) -> FileState:
    """Return what changes when a file is written."""
    return found.st_size, found.st_mtime_ns


def backup_file_change_stamps(backups: BackupFolder) -> dict[str, FileState]:
    """Return the state of each file of the backups, by its name."""
    found: dict[str, FileState] = {}
    for folder in _FOLDERS:
        with suppress(FileNotFoundError), os.scandir(backups.folder / folder) as entries:
            named = ((folder + each.name, each) for each in entries)
            found |= {name: file_change_stamp(each.stat()) for name, each in named if BACKUP_FILE.match(name)}
    return found


def is_file_intact(backups: BackupFolder, name: str) -> bool:
    """Read a file, and check it as far as that is possible without a key."""
    path = backups.folder / name
    try:
        match name.rpartition("/")[0], path.suffix:
            case "datakeys" | "vault/rows", _:
                return file_sha256(path) == path.name
            case "vault", _:
                vault = backups.vault
                blob = bytes.fromhex(path.name)
                return sum(map(len, vault.chunks(blob, vault.size_bytes(blob)))) > 0
            case "log", _:
                return is_chunk_intact(path.with_suffix(".age"))
            case "sets", ".age":
                return file_sha256(path) == backups.load(path.stem).sealed_sha256
            case "sets", _:
                backups.load(path.stem)
                _read_lists(backups, path.stem)
                return True
    except BackupError, BlobDamagedError:
        return False
    return not find_corruption(path)


def find_damage_in_recent_files(backups: BackupFolder) -> set[str]:
    """Return the damaged files among those that were written since the last backup. Older ones are not read."""
    if not (names := backups.names()):
        return set()
    files = backup_file_change_stamps(backups)
    _, since_ns = files[f"sets/{names[-1]}.json"]
    changed = (name for name, (_, changed_ns) in files.items() if changed_ns >= since_ns)
    return {name for name in changed if not is_set_manifest(name) and not is_file_intact(backups, name)}


def find_unreadable_sets(backups: BackupFolder) -> dict[str, str]:
    """Return the sets whose lists of files are damaged, each with the reason and advice."""
    found = {}
    for name in backups.names():
        try:
            _read_lists(backups, name)
        except BackupError as error:
            found[name] = f"{error}; replace it from a copy, or give that backup up by removing sets/{name}.json"
    return found


def filter_needed_files(backups: BackupFolder, names: Collection[str]) -> set[str]:
    """Return those of some files that a readable set needs."""
    sets = {*backups.names()}.difference(find_unreadable_sets(backups))
    stems = {*sets, PurePath(TOMBSTONES).stem, *(PurePath(each).stem for each in chunks_of_sets(backups, sets))}
    has_blobs = any(name.rpartition("/")[0] == "vault" for name in names)
    for outline in map(backups.outline, sets):
        stems |= {each.sha256 for each in (*outline.store.segments, *outline.store.keys)}
        stems |= outline.blob_names() if has_blobs else set()
    return {name for name in names if PurePath(name).stem in stems}


def is_set_manifest(name: str) -> bool:
    """Tell whether a file is the one that marks a set as complete."""
    return name.startswith("sets/") and name.endswith(".json")


def _read_lists(backups: BackupFolder, name: str) -> None:
    backups.outline(name)
    backups.missing_files(name)
    backups.missing_rows(name)
    chunks_of_sets(backups, [name])
