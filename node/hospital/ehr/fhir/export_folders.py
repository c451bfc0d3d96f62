"""Finds the files of a Bulk Data export in a folder, and compares them with the export's manifest.

The manifest has three lists of files: ``output``, ``deleted`` and ``error``. Export clients save the first in the
folder, and the others beside it or in subfolders of those names. They rename the files, or name them after their
addresses, which may have no ending. So files are found by their content, and compared by type, not by name.

Example: the manifest counts 40 Conditions in two files. One file with 40 is enough. With 39, the folder is refused,
because the missing one would pass for deleted.
"""

import re
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from caretrace.paths import is_dir

MANIFEST = "manifest.json"
"""It is written last, so a folder with ``JOB`` and without it has only a part of an export."""
JOB = "job.txt"
_SUFFIXES = (".ndjson", ".jsonl")
_POSSIBLE_SUFFIXES = ("", ".json", ".txt")
"""Not any ending: ``Patient.ndjson.bak`` is an older copy, whose lines would replace the newer ones."""
_SUBFOLDERS = ("deleted", "error")
_BEGINNING_BYTES = 65_536


class InvalidExportError(Exception):
    """The files are not a valid Bulk Data export."""


class ManifestFile(msgspec.Struct, omit_defaults=True):
    """A file that a manifest lists. The EHR need not state its ``count`` of resources."""

    url: str
    type: str = ""
    count: int | None = None


class ExportManifest(msgspec.Struct, rename="camel", kw_only=True):
    """The EHR's description of a finished export."""

    transaction_time: str
    request: str = ""
    requires_access_token: bool = True
    output: list[ManifestFile] | None = None
    deleted: list[ManifestFile] | None = None
    error: list[ManifestFile] | None = None
    link: list[dict[str, Any]] | None = None

    @property
    def lists(self) -> dict[str, list[ManifestFile]]:
        """Its three lists by their names."""
        return {"output": self.output or [], "deleted": self.deleted or [], "error": self.error or []}

    @property
    def has_next_page(self) -> bool:
        """Whether another manifest lists further files."""
        return any(each.get("relation") == "next" for each in self.link or ())


class ExportFolder(NamedTuple):
    """The files to read, and the names of all else that may have data."""

    files: list[Path]
    unread: list[str]


def list_export_folder(path: Path) -> ExportFolder:
    """Return the NDJSON files of a folder and of its subfolders for deletions and errors, or else the file itself.

    Raises:
        InvalidExportError: there is none, one is compressed, or the download is not finished.
    """
    if not is_dir(path):
        return ExportFolder([path], [])
    listed = sorted(path.iterdir())
    subfolders = [each for each in listed if each.name.lower() in _SUBFOLDERS and is_dir(each)]
    listed = [each for each in listed if each not in subfolders]
    listed += (each for subfolder in subfolders for each in sorted(subfolder.iterdir()))
    if packed := [each for each in listed if each.suffix.lower() in (".gz", ".zip")]:
        raise InvalidExportError(f"{path} has the compressed file {packed[0].relative_to(path)}; unpack it first")
    if path / JOB in listed:
        raise InvalidExportError(f"{path} has only a part of an export; run caretrace source export again")
    # Export clients write their own log and state into the folder.
    others = [each for each in listed if each != path / MANIFEST and each.stem.lower() != "log" and each.name[0] != "."]
    files = [*filter(_is_ndjson, others)]
    if not files and path / MANIFEST not in listed:
        raise InvalidExportError(f"{path} contains no .ndjson file")
    return ExportFolder(files, sorted(str(each.relative_to(path)) for each in {*others} - {*files}))


def _is_ndjson(path: Path) -> bool:
    if is_dir(path) or path.suffix.lower() not in (*_SUFFIXES, *_POSSIBLE_SUFFIXES):
        return False
    with path.open("rb") as file:
        return path.suffix.lower() in _SUFFIXES or bool(type_in_line(file.readline(_BEGINNING_BYTES)))


def type_in_line(line: bytes) -> str:
    """Return the first resource type that a line names, also if it is cut short; empty if it names none."""
    found = re.search(rb'"resourceType"\s*:\s*"(\w+)"', line[:_BEGINNING_BYTES])
    return found[1].decode() if found else ""


def find_shortfall(manifest: ExportManifest, files: list[Counter[str]]) -> str:
    """Say what the manifest lists and the files lack; empty if nothing.

    Each of ``files`` counts one file's lines by their type. A line without one is a fault already, and may be of any
    type. So may an empty file.
    """
    listed = dict[str, list[ManifestFile]]()
    for name, some in manifest.lists.items():
        for each in some:
            kind = {"deleted": "Bundle", "error": "OperationOutcome"}.get(name, each.type)
            listed.setdefault(kind, []).append(each)
    for kind, some in listed.items():
        line_counts = [each[kind] + each[""] if kind else each.total() for each in files]
        what = {"Bundle": "deletions", "OperationOutcome": "errors", "": "resources"}.get(kind, kind[:64])
        if (found := sum(line_counts)) < (announced := sum(each.count or 0 for each in some)):
            return f"it has {found} of the {announced} lines with {what} that its manifest counts"
        found = sum(bool(count or not each) for count, each in zip(line_counts, files, strict=True))
        if any(each.count is None for each in some) and found < (announced := sum(each.count != 0 for each in some)):
            return f"it has {found} of the {announced} files with {what} that its manifest lists"
    return ""
