"""Keeps a copy of a folder of backups in a bucket, and fetches that copy again.

Each file is one object with the file's path as its name. A set's description is sent last and removed first, so every
set in the bucket is complete. A journal in the folder has the state of each file when it was sent or fetched.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import msgspec

from caretrace.keys.private_file import private_writer, write_private
from node.hospital.backup.archive import Progress
from node.hospital.backup.sets import BackupError, BackupFolder
from node.hospital.vault.tombstones import FILE as TOMBSTONES
from storage.files import make_folder

if TYPE_CHECKING:
    from node.hospital.vault.bucket import S3Bucket

_JOURNAL = "uploaded.json"
_FOLDERS = ("", "sets/", "log/", "datakeys/", "vault/", "vault/rows/")
_FILE = re.compile(
    r"\A(?:sets/[0-9]{8}T[0-9]{6}Z\.[a-z]+|log/[a-z0-9_.-]+\.[0-9a-f]{32}\.(?:age|json)"
    r"|(?:datakeys|vault/rows)/[0-9a-f]{64}"
    rf"|vault/[0-9a-f]{{32}}|{re.escape(TOMBSTONES)})\Z"
)
"""Matches the files of backups. Other objects are neither removed nor fetched: their names may be any path."""

_State = tuple[int, int]
"""A file's length, and the time of its last change."""


def upload_backups(backups: BackupFolder, bucket: "S3Bucket", progress: Progress) -> int:
    """Send the files that the bucket lacks, and remove those that have expired. Return how many were sent.

    Raises:
        BackupError: the bucket has sets that this folder has never had. Nothing was changed.
        VaultError: the object store refuses, or does not answer. The next call continues.
    """
    with backups.writing(), _transfer_journal(backups) as note:
        here, there = _files(backups), _objects(bucket)
        if foreign := sorted(filter(_is_description, there.keys() - here.keys() - note.keys())):
            detail = f"the bucket has backups that {backups.folder} lacks, such as {foreign[-1]}"
            advice = "stop any other node that uses it, and fetch them into that folder: caretrace backup download"
            raise BackupError("backup.other_folder", f"{detail}; {advice}")
        new = _in_order(name for name, state in here.items() if (there.get(name), note.get(name)) != (state[0], state))
        for count, name in enumerate(new, 1):
            # Recorded first: the object may exist although the request fails.
            note[name] = (0, 0)
            bucket.upload(name, backups.folder / name)
            note[name] = here[name]
            progress(count, len(new))
        expired = there.keys() - here.keys()
        bucket.delete([name for name in expired if _is_description(name)])
        bucket.delete([name for name in expired if not _is_description(name)])
        for name in note.keys() - here.keys():
            del note[name]
    return len(new)


def download_backups(bucket: "S3Bucket", backups: BackupFolder, progress: Progress) -> int:
    """Fetch the files that a folder lacks. Return how many.

    Raises:
        BackupError: the bucket has no backup.
        VaultError: the object store refuses, or does not answer. The next call continues.
    """
    there = _objects(bucket)
    if not any(map(_is_description, there)):
        raise BackupError("backup.not_found", "the bucket has no backup below this prefix")
    make_folder(backups.folder)
    with backups.writing(), _transfer_journal(backups) as note:
        lengths = {name: length for name, (length, _) in _files(backups).items() if name != TOMBSTONES}
        new = _in_order(name for name, length in there.items() if lengths.get(name) != length)
        for count, name in enumerate(new, 1):
            make_folder((path := backups.folder / name).parent)
            with private_writer(path, replace=True) as file:
                file.writelines(bucket.download(name, there[name]))
            note[name] = _state(path.stat())
            progress(count, len(new))
    return len(new)


def _is_description(name: str) -> bool:
    return name.startswith("sets/") and name.endswith(".json")


def _in_order(names: Iterable[str]) -> list[str]:
    return sorted(names, key=lambda name: (_is_description(name), name))


def _objects(bucket: "S3Bucket") -> dict[str, int]:
    return {name: length for name, length in bucket.lengths().items() if _FILE.match(name)}


def _files(backups: BackupFolder) -> dict[str, _State]:
    found: dict[str, _State] = {}
    for folder in _FOLDERS:
        with suppress(FileNotFoundError), os.scandir(backups.folder / folder) as entries:
            found |= {name: _state(each.stat()) for each in entries if _FILE.match(name := folder + each.name)}
    return found


def _state(found: os.stat_result) -> _State:
    return found.st_size, found.st_mtime_ns


@contextmanager
def _transfer_journal(backups: BackupFolder) -> Iterator[dict[str, _State]]:
    """Yield the transfer journal, and save it even after an error. Without it, all files are sent again."""
    path, note = backups.folder / _JOURNAL, dict[str, _State]()
    with suppress(FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError):
        note = msgspec.json.decode(path.read_bytes(), type=dict[str, _State])
    try:
        yield note
    finally:
        write_private(path, msgspec.json.encode(note), replace=True)
