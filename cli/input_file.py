"""Reads the files that people give to a command."""

import codecs
from pathlib import Path

from cli.command import CliError

# UTF-32 first: its little-endian mark begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_PROGRAMS = {
    b"PK\x03\x04": "a workbook (xlsx, ods) or another archive",
    b"\xd0\xcf\x11\xe0": "a workbook of an old Excel (xls)",
    b"%PDF": "a PDF",
}


def read_input(path: Path, size_bytes_max: int) -> bytes:
    """Read a file, at most one byte more than its limit, so that the caller notices that it is too long.

    Raises:
        OSError: it cannot be read.
    """
    with path.open("rb") as file:
        return file.read(size_bytes_max + 1)


def read_text(path: Path, size_bytes_max: int) -> str:
    """Read a text file in the encoding in which it was saved: UTF-8, UTF-16, or the code page of an old program.

    A code page is read as Latin-1: ASCII is correct then, and no byte of other characters is lost.

    Raises:
        CliError: it is too large, or not a text.
        OSError: it cannot be read.
    """
    data = read_input(path, size_bytes_max)
    if len(data) > size_bytes_max:
        raise _unreadable(path, f"larger than {size_bytes_max >> 20} MiB", "split it into several files")
    for start, what in _PROGRAMS.items():
        if data.startswith(start):
            raise _unreadable(path, what, "in Excel or LibreOffice choose Save As, then CSV UTF-8 or Unicode text")
    try:
        return data.decode(_encoding(data))
    except UnicodeDecodeError:
        if b"\0" in data:
            raise _unreadable(path, "not a text", "save it as CSV UTF-8") from None
        return data.decode("latin-1")


def _encoding(data: bytes) -> str:
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    # UTF-16 without a mark is recognised by the zeros beside its ASCII characters.
    for encoding, zeros in (("utf-16-le", data[1::2]), ("utf-16-be", data[::2])):
        if len(zeros) < 2 * zeros.count(0):
            return encoding
    return "utf-8"


def _unreadable(path: Path, what: str, hint: str) -> CliError:
    return CliError("list.unreadable", f"{path.name} is {what}", hint=hint)
