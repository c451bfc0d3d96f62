"""Reads and rewrites append-only text files: the login journals and the patient search log."""

import os
from collections.abc import Callable, Iterator
from functools import cache, partial
from io import BytesIO
from pathlib import Path
from threading import Lock

from caretrace.keys.private_file import write_private
from storage import journal

APPENDING = Lock()
"""Each thread that appends to such a file holds this lock, so that a rewrite loses no line."""


def read_lines(path: Path) -> Iterator[bytes]:
    """Yield the lines that a file has now, without one that is being appended. This blocks on the disk."""
    with path.open("rb") as file:
        with APPENDING:
            end = os.fstat(file.fileno()).st_size
        while line := file.readline(end - file.tell()):
            if line := line.strip():
                yield line


def rewrite_lines(path: Path, change: Callable[[bytes], bytes]) -> None:
    """Replace a file at once if ``change`` alters a line. This blocks on the disk."""
    changed = cache(change)
    # The slow part comes first, without the lock.
    lines = [*filter(None, path.read_bytes().splitlines())]
    if [*map(changed, lines)] == lines:
        return
    with APPENDING:
        new = [*map(changed, filter(None, path.read_bytes().splitlines()))]
        data = b"".join(line + b"\n" for line in new)
        with journal.recording_file(path, partial(BytesIO, data)):
            write_private(path, data, replace=True)
