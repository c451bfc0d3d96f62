"""Writes a fetched record into the folder of an export."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.many_reads import Result
from caretrace.client.media_types import suffix_of_media_type

# These first bytes decide a file's extension, before the media type that its sender has stated.
_SUFFIXES = {b"{": ".json", b"%PDF-": ".pdf", b"\x89PNG": ".png", b"\xff\xd8\xff": ".jpg", b"<": ".xml"}
_EXITS_TO_RETRY = {Exit.UNREACHABLE, Exit.NOT_COMMITTED}


@dataclass(frozen=True, kw_only=True)
class RecordFile:
    """A record that was written to a ``file``, which has its id. ``name`` is what its sender has called it."""

    file: str
    bytes: int
    sha256: str
    commitment_key: str
    name: str | None
    media_type: str | None
    withdrawn: bool | None


@dataclass(frozen=True)
class FailedRecordFetch:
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
        written = RecordFile(
            file=name,
            bytes=result.size_bytes,
            sha256=result.sha256,
            commitment_key=result.commitment_key.hex(),
            name=result.name,
            media_type=result.media_type,
            withdrawn=result.entered_in_error,
        )
        yield record, written
