"""Opens what people give to an importer of tables: a file, a gzipped file, a workbook, or a folder of these."""

import gzip
import secrets
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import file_digest
from io import BufferedReader
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.paths import is_file
from cli.options import ENCODING_HINT
from node.formats.xlsx import WorkbookError, is_workbook, sheets_including_hidden_rows, visible_files
from node.hospital.access_log.ingest import (
    TableHeaderError,
    UnreadableInputError,
    WrongEncodingError,
)

_GZIP = b"\x1f\x8b"


class TableInput(NamedTuple):
    """A file, or one ``sheet`` of it. ``read`` returns its bytes, and ``position`` how much of the file is read."""

    sheet: str
    read: Callable[[int], bytes]
    position: Callable[[], int]


def files_in(path: Path) -> list[Path]:
    """Return a file, or the visible ones of a folder.

    Raises:
        CareTraceError: a folder has none.
    """
    if not (files := visible_files(path)):
        raise CareTraceError(UnreadableInputError.code, f"the folder {path} has no file", exit_code=Exit.USAGE)
    return files


def digest_of(file: Path) -> bytes:
    """Return a file's SHA-256. A pipe can be read only once, so it gets random bytes and always counts as new."""
    if not is_file(file):
        return secrets.token_bytes()
    with file.open("rb") as opened:
        return file_digest(opened, "sha256").digest()


def read_file_or_sheets(file: Path, read: Callable[[TableInput], None]) -> list[str]:
    """Pass a file to ``read``, or each sheet of a workbook. Return notes on unread sheets and on hidden rows.

    Raises:
        UnreadableInputError: the file cannot be read to its end, or no sheet has the header.
    """
    skipped = list[tuple[str, UnreadableInputError]]()
    hidden = list[str]()
    count = 0
    with file.open("rb") as opened, _form_errors():
        for part in _parts(opened, hidden.append):
            count += 1
            try:
                read(part)
            except TableHeaderError as error:
                skipped.append((part.sheet, error))
    if len(skipped) == count:
        raise skipped[0][1] if skipped else UnreadableInputError("it is empty")
    unread = [f"the sheet {sheet!r} was not read: {why}" for sheet, why in skipped]
    return [f"{file.name}: {note}" for note in (*unread, *hidden)]


def unreadable_file_error(
    file: Path, error: UnreadableInputError, hint: str = "", facts: dict[str, object] | None = None
) -> CareTraceError:
    """Return the error for a file that cannot be read."""
    return CareTraceError(
        error.code, f"{file.name}: {error}", hint=hint or error.hint, exit_code=Exit.USAGE, facts=facts or {}
    )


@contextmanager
def _form_errors() -> Iterator[None]:
    try:
        yield
    except WrongEncodingError as error:
        raise WrongEncodingError(str(error), ENCODING_HINT) from None
    except (WorkbookError, EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise UnreadableInputError(str(error)) from None


def _parts(file: BufferedReader, note: Callable[[str], None]) -> Iterator[TableInput]:
    position = file.tell if file.seekable() else int
    if is_workbook(file):
        yield from (
            TableInput(title, _reader(lines), position) for title, lines, _ in sheets_including_hidden_rows(file, note)
        )
    else:
        yield TableInput("", (gzip.GzipFile(fileobj=file) if file.peek(2).startswith(_GZIP) else file).read, position)


def _reader(lines: Iterator[str]) -> Callable[[int], bytes]:
    """Return a function that reads some lines as UTF-8. The byte order mark overrides a source's encoding."""
    marked = chain(["\ufeff"], lines)

    def read(size: int) -> bytes:
        data = bytearray()
        while len(data) < size and (line := next(marked, "")):
            data += line.encode()
        return bytes(data)

    return read


def mrn_format_mismatch_warning(shortened: Collection[str]) -> str:
    """Warn of MRNs that the access log also has in another form; empty if there are none."""
    if not shortened:
        return ""
    form = "with leading zeros or without separators"
    found = f"the log also has {len(shortened)} of these MRNs {form}, such as {min(shortened)}"
    return f"{found}. They count as other patients. If a spreadsheet has saved this file, import the original."


def parse_column_options(columns: Sequence[str], fields: Mapping[str, str]) -> dict[str, str]:
    """Read the values of ``--column``.

    Raises:
        CareTraceError: one names no field.
    """
    named = {field.strip().lower(): title for field, _, title in (each.partition("=") for each in columns)}
    if wrong := [field for field, title in named.items() if field not in fields or not title]:
        raise usage_error(f"--column {wrong[0]} is not FIELD=TITLE", f"the fields are {', '.join(fields)}")
    return named
