"""Writes a fetched record into the folder of an export."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json
from caretrace.client.many_reads import Result

# The ledger does not know the type of a content. From these first bytes, the file gets the right ending.
_SUFFIXES = {b"{": ".json", b"%PDF-": ".pdf", b"\x89PNG": ".png", b"\xff\xd8\xff": ".jpg", b"<": ".xml"}
_EXITS_TO_RETRY = {Exit.UNREACHABLE, Exit.NOT_COMMITTED}


def write_record(folder: Path, results: Iterable[tuple[str, Result]]) -> Iterator[tuple[str, Json]]:
    """Give each record that was read into a folder its ending, and yield its fields.

    ``file`` is the name of the new file, with ``bytes``, ``sha256`` and ``commitment_key``. If the record was not read,
    ``file`` is None, with ``why`` and ``try_again``.
    """
    for record, result in results:
        if isinstance(result, CareTraceError):
            try_again = result.exit_code in _EXITS_TO_RETRY or result.code == "record.waits"
            yield record, {"file": None, "why": f"{result.code}: {result.message}", "try_again": try_again}
            continue
        with (folder / record).open("rb") as file:
            beginning = file.read(8)
        name = record + next((suffix for start, suffix in _SUFFIXES.items() if beginning.startswith(start)), "")
        (folder / record).rename(folder / name)
        written = {"file": name, "bytes": result.size_bytes, "sha256": result.sha256}
        yield record, written | {"commitment_key": result.commitment_key.hex()}
