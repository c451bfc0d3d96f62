"""The types of usual clinical files, for commands, the library and the pages.

Another hospital has chosen a file's name and its media type. So the table is fixed: that of the system has programs.
A saved file gets its extension from the first of these that tells a type:

1. a signature that no other format begins with, such as ``%PDF-``
2. the stated media type
3. the extension of the stated name, because earlier releases have stated no type for some
4. a beginning that only hints at a format, such as ``{``

After a change, run ``scripts/generators/make_file_types.py``, which writes the pages' copy of the table.
"""

from pathlib import PurePath
from typing import NamedTuple

BEGINNING_BYTES = 16
_OFFICE = "application/vnd.openxmlformats-officedocument"
_OPEN_DOCUMENT = "application/vnd.oasis.opendocument"


class FileType(NamedTuple):
    """One format. Its usual extension and media type come first.

    Attributes:
        signature, hints: first bytes, as Latin-1. The hints are in lower case.
        may_run: a browser that opens it runs its scripts, so the pages never save a file with its extension.
    """

    extensions: tuple[str, ...]
    media_types: tuple[str, ...]
    signature: str = ""
    hints: tuple[str, ...] = ()
    may_run: bool = False


FILE_TYPES = (
    FileType(("bmp",), ("image/bmp",)),
    FileType(("csv",), ("text/csv",)),
    FileType(("dcm",), ("application/dicom",)),
    FileType(("doc",), ("application/msword",)),
    FileType(("docx",), (f"{_OFFICE}.wordprocessingml.document",)),
    FileType(("gif",), ("image/gif",), hints=("gif87a", "gif89a")),
    FileType(("heic",), ("image/heic",)),
    FileType(("heif",), ("image/heif",)),
    FileType(("hl7",), ("x-application/hl7-v2+er7",)),
    FileType(("html", "htm"), ("text/html", "application/xhtml+xml"), hints=("<!doctype html", "<html"), may_run=True),
    FileType(("jpg", "jpeg"), ("image/jpeg",), signature="\xff\xd8\xff"),
    FileType(("json",), ("application/json", "application/fhir+json"), hints=("{",)),
    FileType(("md",), ("text/markdown",)),
    FileType(("mov",), ("video/quicktime",)),
    FileType(("mp4",), ("video/mp4",)),
    FileType(("ods",), (f"{_OPEN_DOCUMENT}.spreadsheet",)),
    FileType(("odt",), (f"{_OPEN_DOCUMENT}.text",)),
    FileType(("pdf",), ("application/pdf",), signature="%PDF-"),
    FileType(("png",), ("image/png",), signature="\x89PNG"),
    FileType(("rtf",), ("application/rtf", "text/rtf"), signature="{\\rtf"),
    FileType(("tiff", "tif"), ("image/tiff",)),
    FileType(("tsv",), ("text/tab-separated-values",)),
    FileType(("txt",), ("text/plain",)),
    FileType(("webp",), ("image/webp",)),
    FileType(("xls",), ("application/vnd.ms-excel",)),
    FileType(("xlsx",), (f"{_OFFICE}.spreadsheetml.sheet",)),
    FileType(("xml",), ("application/xml", "text/xml", "application/fhir+xml"), hints=("<",), may_run=True),
    FileType(("zip",), ("application/zip",)),
)


def media_type_of_name(name: str) -> str:
    """Return the media type that a file's extension stands for; empty if it is unknown."""
    extension = PurePath(name).suffix.lower().removeprefix(".")
    return next((each.media_types[0] for each in FILE_TYPES if extension in each.extensions), "")


def choose_suffix(beginning: bytes, media_type: str | None, name: str | None) -> str:
    """Return the extension with which a file is saved, with its dot; empty if nothing tells its type."""
    text = beginning.decode("latin-1")
    stated = (media_type, media_type_of_name(name or ""))
    found = [
        *(each for each in FILE_TYPES if each.signature and text.startswith(each.signature)),
        *(each for one in stated for each in FILE_TYPES if one in each.media_types),
        *(each for each in FILE_TYPES if text.lower().startswith(each.hints)),
    ]
    return f".{found[0].extensions[0]}" if found else ""
