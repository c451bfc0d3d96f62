"""Writes a fetched record into the folder of an export."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.many_reads import Result
from caretrace.client.media_types import BEGINNING_BYTES, choose_suffix
from caretrace.keys.private_file import write_private
from caretrace.paths import exists
from caretrace.protocol.ids import IdKind

NAMES_FILE = "names.txt"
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
            name = record + choose_suffix(file.read(BEGINNING_BYTES), result.media_type, result.name)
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


def list_file_names(folder: Path, files: Iterable[RecordFile]) -> None:
    """Write what the senders have called a folder's documents and photos. Keep the names of earlier exports.

    JSON is left out, so that a program can go on parsing each file of a folder with only FHIR resources.
    """
    path = folder / NAMES_FILE
    named = {each.file: each.name for each in files if each.name and not each.file.endswith(".json")}
    present = {each.name for each in folder.iterdir()}

    def is_kept(line: bytes) -> bool:
        """The user may have a file of this name, or have added notes to ours."""
        file, tab, _ = line.decode(errors="replace").partition("\t")
        is_ours = bool(tab) and file.startswith(IdKind.RECORD.prefix)
        return not is_ours or (file in present and file not in named)

    earlier = path.read_bytes().splitlines() if exists(path) else []
    lines = [*filter(is_kept, earlier), *(f"{file}\t{name}".encode() for file, name in named.items())]
    if lines != earlier:
        write_private(path, b"".join(line + b"\n" for line in lines), replace=True, is_durable=False)
