"""The two forms of a file in a backup: an entry of a tar file, or the pages that have changed since an earlier copy.

Changes are the file's new length, and then the offset and the bytes of each page. Both numbers have 8 bytes.
"""

import os
import shutil
import tarfile
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from typing import IO

from node.hospital.backup.sets import BackupError

PAGE_BYTES = 4096
DIGEST_BYTES = 16
_NUMBER_BYTES = 8


def file_length(file: IO[bytes]) -> int:
    """Return the length that an open file has now."""
    return file.seek(0, os.SEEK_END)


def add_tar_entry(archive: tarfile.TarFile, name: str, content: IO[bytes], size_bytes: int | None = None) -> None:
    """Add a private file to an archive: all of ``content``, or its first ``size_bytes``."""
    entry = tarfile.TarInfo(name)
    entry.size = file_length(content) if size_bytes is None else size_bytes
    entry.mode = 0o600
    content.seek(0)
    archive.addfile(entry, content)


def extract_private_file(path: Path, source: IO[bytes]) -> None:
    """Write a private file from an archive."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.touch(mode=0o600)
    with path.open("wb") as file:
        shutil.copyfileobj(source, file)


def page_digests(file: IO[bytes], size_bytes: int, salt: bytes) -> list[bytes]:
    """Return a digest of each page. Without the ``salt``, they confirm no guess about a page."""
    file.seek(0)
    pages = (file.read(min(PAGE_BYTES, rest)) for rest in range(size_bytes, 0, -PAGE_BYTES))
    return [sha256(salt + page).digest()[:DIGEST_BYTES] for page in pages]


def changed_page_offsets(before: bytes, digests: Sequence[bytes]) -> list[int]:
    """Return where the pages begin whose digests differ from the joined ones of ``before``."""
    return [at * PAGE_BYTES for at, each in enumerate(digests) if not before.startswith(each, at * DIGEST_BYTES)]


def write_changed_pages(file: IO[bytes], size_bytes: int, offsets: Iterable[int], changes: IO[bytes]) -> None:
    """Write some pages of a file to ``changes``, in rising order."""
    changes.write(size_bytes.to_bytes(_NUMBER_BYTES))
    for offset in offsets:
        file.seek(offset)
        changes.write(offset.to_bytes(_NUMBER_BYTES) + file.read(min(PAGE_BYTES, size_bytes - offset)))


def apply_changed_pages(changes: IO[bytes], file: IO[bytes]) -> None:
    """Bring the earlier copy of a file up to date.

    Raises:
        BackupError: the changes would leave a hole. So small ones cannot make a huge file.
    """

    def within(number: bytes) -> int:
        if len(number) != _NUMBER_BYTES or int.from_bytes(number) > file_length(file):
            raise BackupError("backup.damaged", "the incremental changes do not fit the earlier copy")
        return int.from_bytes(number)

    size = changes.read(_NUMBER_BYTES)
    while offset := changes.read(_NUMBER_BYTES):
        file.seek(within(offset))
        file.write(changes.read(PAGE_BYTES))
    file.truncate(within(size))
