"""Writes a fetched record into the folder of an export."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.many_reads import Result
from caretrace.client.media_types import suffix_of_media_type

# These first bytes decide a file's extension, before the media type that its sender has stated.
_SUFFIXES = {b"{": ".json", b"%PDF-": ".pdf", b"\x89PNG": ".png", b"\xff\xd8\xff": ".jpg", b"<": ".xml"}
_EXITS_TO_RETRY = {Exit.UNREACHABLE, Exit.NOT_COMMITTED}


class RecordFile(NamedTuple):
    """A record that was written to a ``file``, which has its id. ``name`` is what its sender has called it."""

    file: str
    bytes: int
    sha256: str
    commitment_key: str
    name: str | None
    media_type: str | None
    withdrawn: bool | None


class FailedRecordFetch(NamedTuple):
    """A record that was not read."""

    file: None
    why: str
    try_again: bool


def add_file_extensions(
    folder: Path, results: Iterable[tuple[str, Result]]
) -> Iterator[tuple[str, RecordFile | FailedRecordFetch]]:
    """Add a file extension to each record that was fetched into a folder. Yield its file, or why it is missing."""
    for record, result in results:
        if isinstance(result, CareTraceError):
            try_again = result.exit_code in _EXITS_TO_RETRY or result.code == "record.waits"
            yield record, FailedRecordFetch(None, f"{result.code}: {result.message}", try_again)
            continue
        with (folder / record).open("rb") as file:
            beginning = file.read(8)
        stated = suffix_of_media_type(result.media_type)
        name = record + next((suffix for start, suffix in _SUFFIXES.items() if beginning.startswith(start)), stated)
        (folder / record).rename(folder / name)
        yield (
            record,
            RecordFile(
                name,
                result.size_bytes,
                result.sha256,
                result.commitment_key.hex(),
                result.name,
                result.media_type,
                result.entered_in_error,
            ),
        )
