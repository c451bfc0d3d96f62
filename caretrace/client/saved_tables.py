"""Removes patients from the tables of a study's export, also after the researcher has saved them again.

A spreadsheet or an editor may have changed a table's encoding, line ends and separator, and added or moved columns. The
rows that stay keep their bytes. A table is *clean* only if each row names its patient: a row that does not may be that
of somebody who has withdrawn, so the caller must name the table.
"""

import csv
import re
from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import IO, Any

import msgspec

_PSEUDONYM = re.compile(r"p[0-9a-f]{16}")
_SEPARATORS = ",;\t|"
_BYTES_AS_THEY_ARE = "latin-1"
"""Reads every encoding that extends ASCII well enough to find pseudonyms, and writes the same bytes back."""
_BYTE_ORDER_MARKS = ("\ufeff", "\xef\xbb\xbf")
"""As UTF-16 and UTF-32 decode theirs, and that of UTF-8 in Latin-1."""

_Row = tuple[str, str | None]
"""A row's text, and its patient: empty for a heading or a blank row, and None if it is unknown."""


def _encoding_of(path: Path, otherwise: str = _BYTES_AS_THEY_ARE) -> str:
    """Recognise UTF-16 and UTF-32 by their mark, or by the zeros in the first characters, which are ASCII."""
    with path.open("rb") as file:
        start = file.read(4)
    for encoding in ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be"):
        text = start.decode(encoding, "replace").removeprefix("\ufeff")
        if start and text.isascii() and "\0" not in text:
            return encoding
    return otherwise


def count_lines(path: Path) -> int:
    """Count the lines of a file that are not blank."""
    with path.open(encoding=_encoding_of(path), errors="replace") as text:
        return sum(1 for line in text if _without_mark(line).strip())


def read_rows(path: Path) -> list[list[str]]:
    """Return the rows of a small CSV file; none if it is no table."""
    with path.open(encoding=_encoding_of(path, "utf-8"), errors="replace", newline="") as text:
        heading = _without_mark(text.readline())
        try:
            return [row for row in csv.reader(chain([heading], text), delimiter=_separator_in(heading)) if row]
        except csv.Error:
            return []


def copy_only_patients(path: Path, patients: Collection[str], target: IO[bytes]) -> bool:
    """Copy a CSV or NDJSON table without the rows of other patients. Tell whether the copy is clean.

    A file that cannot be parsed is copied as it is.
    """
    encoding = _encoding_of(path)
    is_clean = True
    try:
        with path.open(encoding=encoding, newline="") as lines:
            for text, patient in _csv_rows(lines) if path.suffix == ".csv" else _ndjson_rows(lines):
                is_clean &= patient is not None
                if not patient or patient in patients:
                    target.write(text.encode(encoding))
    except (csv.Error, UnicodeError):
        target.seek(0)
        target.truncate()
        with path.open("rb") as file:
            target.writelines(file)
        return False
    return is_clean


def _csv_rows(file: IO[str]) -> Iterator[_Row]:
    heading = file.readline()
    yield heading, ""
    separator = _separator_in(heading)
    names = [name.strip().lower() for name in next(csv.reader([_without_mark(heading)], delimiter=separator), [])]
    if heading and "patient" not in names:
        raise csv.Error("no column has the patients")
    # A quoted cell may have several lines.
    taken = list[str]()

    def lines() -> Iterator[str]:
        for line in file:
            taken.append(line)
            yield line

    for cells in csv.reader(lines(), delimiter=separator, strict=True):
        cell = dict(zip(names, cells, strict=False)).get("patient", "")
        yield "".join(taken), _pseudonym_in(cell) if "".join(cells).strip() else ""
        taken.clear()


def _ndjson_rows(lines: Iterable[str]) -> Iterator[_Row]:
    for number, line in enumerate(lines):
        text = line if number else _without_mark(line)
        yield line.removesuffix(text), ""
        yield text, _patient_of_resource(text) if text.strip() else ""


def _patient_of_resource(text: str) -> str | None:
    try:
        resource = msgspec.json.decode(text, type=dict[str, Any])
    except msgspec.DecodeError:
        return None
    if resource.get("resourceType") == "Patient":
        return _pseudonym_in(str(resource.get("id")))
    subject = resource.get("subject") or resource.get("patient")
    return _pseudonym_in(str(subject.get("reference")).removeprefix("Patient/")) if isinstance(subject, dict) else None


def _pseudonym_in(cell: str) -> str | None:
    text = cell.strip().lower()
    return text if _PSEUDONYM.fullmatch(text) else None


def _separator_in(heading: str) -> str:
    return max(_SEPARATORS, key=heading.count)


def _without_mark(line: str) -> str:
    return next((line.removeprefix(mark) for mark in _BYTE_ORDER_MARKS if line.startswith(mark)), line)
