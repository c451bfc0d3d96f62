"""Removes patients from the tables of a study's export, also after the researcher has saved them again.

A spreadsheet or an editor may have changed a table's encoding, line ends and separator, and added or moved columns. The
rows that stay keep their bytes. A table is *clean* only if each row names its patient: a row that does not may be that
of somebody who has withdrawn, so the caller must name the table.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

import msgspec

from caretrace.tables import NoHeaderError, Table, TableError, find_table
from caretrace.text import encoding_of

_PSEUDONYM = re.compile(r"p[0-9a-f]{16}")
_BYTES_AS_THEY_ARE = "surrogateescape"
"""Reads every encoding that extends ASCII well enough to find pseudonyms, and writes the same bytes back."""

_Row = tuple[str, str | None]
"""A row's text, and its patient: empty for a heading or a blank row, and None if it is unknown."""


def _encoding_of(path: Path) -> str:
    """Return the file's encoding in the form that keeps a byte order mark as a character, and adds none."""
    with path.open("rb") as file:
        start = file.read(4)
    encoding = encoding_of(start).removesuffix("-sig")
    return encoding + ("-le" if start[0] == 0xFF else "-be") if encoding in ("utf-16", "utf-32") else encoding


def count_lines(path: Path) -> int:
    """Count the lines of a file that are not blank."""
    with path.open(encoding=_encoding_of(path), errors="replace") as text:
        return sum(1 for line in text if line.removeprefix("\ufeff").strip())


def read_rows(path: Path, column: str) -> list[list[str]]:
    """Return the rows below the header of a small CSV file; none if it is no table with that column."""
    with path.open(encoding=_encoding_of(path), errors="replace", newline="") as text:
        try:
            return [row.cells for row in _table_with(column, text).rows() if any(row.cells)]
        except NoHeaderError, TableError:
            return []


def copy_only_patients(path: Path, patients: Collection[str], target: IO[bytes]) -> bool:
    """Copy a CSV or NDJSON table without the rows of other patients. Tell whether the copy is clean.

    A file that cannot be parsed is copied as it is.
    """
    encoding = _encoding_of(path)
    is_clean = True
    try:
        with path.open(encoding=encoding, errors=_BYTES_AS_THEY_ARE, newline="") as lines:
            for text, patient in _csv_rows(lines) if path.suffix == ".csv" else _ndjson_rows(lines):
                is_clean &= patient is not None
                if not patient or patient in patients:
                    target.write(text.encode(encoding, _BYTES_AS_THEY_ARE))
    except NoHeaderError, TableError, UnicodeError:
        target.seek(0)
        target.truncate()
        with path.open("rb") as file:
            target.writelines(file)
        return not count_lines(path)
    return is_clean


def _table_with(column: str, lines: Iterable[str]) -> Table:
    def columns_in(cells: Sequence[str]) -> set[str]:
        return {cell.lower() for cell in cells} & {column}

    return find_table(lines, columns_in, bool)


def _csv_rows(file: IO[str]) -> Iterator[_Row]:
    table = _table_with("patient", file)
    for line in table.above:
        yield line, None if _PSEUDONYM.search(line.lower()) else ""
    yield table.header.text, ""
    place = [cell.lower() for cell in table.header.cells].index("patient")
    for _, cells, text in table.rows():
        yield text, _pseudonym_in("".join(cells[place : place + 1])) if any(cells) else ""


def _ndjson_rows(lines: Iterable[str]) -> Iterator[_Row]:
    for number, line in enumerate(lines):
        text = line if number else line.removeprefix("\ufeff")
        yield line.removesuffix(text), ""
        yield text, _patient_of_resource(text) if text.strip() else ""


def _patient_of_resource(text: str) -> str | None:
    try:
        resource = msgspec.json.decode(text.encode(errors="replace"), type=dict[str, Any])
    except msgspec.DecodeError:
        return None
    if resource.get("resourceType") == "Patient":
        return _pseudonym_in(str(resource.get("id")))
    subject = resource.get("subject") or resource.get("patient")
    return _pseudonym_in(str(subject.get("reference")).removeprefix("Patient/")) if isinstance(subject, dict) else None


def _pseudonym_in(cell: str) -> str | None:
    text = cell.strip().lower()
    return text if _PSEUDONYM.fullmatch(text) else None
