"""Reads a hospital's table of LOINC codes for its own codes: a CSV file, or a FHIR ConceptMap."""

import json
import logging
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any

from caretrace.clinical.codes import LOINC, canonical_code_system, normalise_code
from caretrace.tables import NoHeaderError, TableError, find_table, lines_of
from caretrace.text import decode_ascii_values, has_undecoded_bytes
from node.formats.fhir.elements import objects_at
from node.formats.xlsx import WorkbookError, is_workbook, read_single_sheet, visible_files
from node.hospital.research.deidentify import LocalCodes

log = logging.getLogger("caretrace.custody")

FILE_BYTES_MAX = 16 << 20
_SHEET_CHARS_MAX = 16 << 20
_COLUMNS = {
    "loinc": ("loinc", "loinccode", "loincnum", "loincnumber", "targetcode", "target"),
    "code": ("code", "localcode", "local", "owncode", "testcode", "sourcecode", "source"),
    "system": ("system", "localsystem", "codesystem", "sourcesystem"),
}
# A wider or narrower code would say something else than the result does.
_SAME = (None, "equal", "equivalent")

_Mapping = tuple[str, str, str, str]
"""The position in the file, the hospital's system and code, and the LOINC code."""


class LoincMapError(Exception):
    """The table cannot be used. The message names the place."""


class LoincMap:
    """The table in a file, or in the files of a folder. It is read again when it has changed."""

    def __init__(self, path: Path | None) -> None:
        """Without a path, the table is empty."""
        self._path = path
        self._read: tuple[object, LocalCodes] = None, {}

    def codes(self) -> LocalCodes:
        """Return the table. This blocks on the disk.

        Raises:
            LoincMapError: it cannot be read, or has a mistake.
        """
        if self._path is None:
            return {}
        place = self._path
        try:
            files = {each: each.stat() for each in visible_files(place)}
            if not 0 < sum(each.st_size for each in files.values()) <= FILE_BYTES_MAX:
                raise LoincMapError(f"it is empty, or larger than {FILE_BYTES_MAX >> 20} MiB")
            if self._read[0] != (stamp := [(file, each.st_mtime_ns, each.st_size) for file, each in files.items()]):
                codes: LocalCodes = {}
                for place in files:
                    on_hidden = partial(log.warning, "%s: %s", place)
                    codes = parse_loinc_map(place.read_bytes(), codes, on_hidden)
                self._read = stamp, codes
        except (OSError, LoincMapError) as error:
            raise LoincMapError(f"{place}: {getattr(error, 'strerror', error)}") from None
        return self._read[1]


def parse_loinc_map(
    content: bytes, known: LocalCodes | None = None, on_hidden: Callable[[str], None] = lambda _: None
) -> LocalCodes:
    """Return the codes in a file, with the ``known`` ones of other files. ``on_hidden`` is told what is hidden.

    Raises:
        LoincMapError: it has no table, a LOINC code is not valid, or one code has two LOINC codes.
    """
    codes = dict(known or {})
    try:
        if is_workbook(file := BytesIO(content)):
            text = read_single_sheet(file, _SHEET_CHARS_MAX, on_hidden)
        else:
            text = decode_ascii_values(content).lstrip("\ufeff")
        mappings = list(_of_concept_map(json.loads(text)) if text.lstrip().startswith("{") else _of_table(text))
    except (WorkbookError, TableError) as error:
        raise LoincMapError(str(error)) from None
    except (ValueError, RecursionError) as error:
        raise LoincMapError(f"it is neither CSV nor JSON: {error}") from None
    for place, system, code, typed in mappings:
        if has_undecoded_bytes(system + code):
            raise LoincMapError(f"{place}: the code is not in UTF-8; save the file as CSV UTF-8")
        loinc = normalise_code(LOINC, typed)
        if loinc is None or not code:
            raise LoincMapError(f"{place}: {typed!r} is not a valid LOINC code" if code else f"{place} has no code")
        if codes.setdefault((system, code), loinc) != loinc:
            raise LoincMapError(f"{place}: {code!r} already has the LOINC code {codes[system, code]}")
    if not mappings:
        raise LoincMapError("it has no LOINC code")
    return codes


def _places_in(header: Sequence[str]) -> dict[str, int]:
    names = [re.sub("[^a-z]", "", each.lower()) for each in header]
    return {key: names.index(name) for key, known in _COLUMNS.items() for name in known[::-1] if name in names}


def _of_table(text: str) -> Iterator[_Mapping]:
    try:
        table = find_table(lines_of(text), _places_in, {"loinc", "code"}.issubset)
    except NoHeaderError:
        raise LoincMapError('it has no header row with the columns "code" and "loinc"') from None
    places = _places_in(table.header.cells)
    for number, row, _ in table.rows():
        cells = {key: row[place] for key, place in places.items() if place < len(row)}
        # Tables also list the codes that have no LOINC code yet.
        if cells.get("loinc"):
            yield f"row {number}", cells.get("system", ""), cells.get("code", ""), cells["loinc"]


def _of_concept_map(resource: dict[str, Any]) -> Iterator[_Mapping]:
    for group in objects_at(resource, "group"):
        if canonical_code_system(str(group.get("target"))) != LOINC:
            continue
        for element in objects_at(group, "element"):
            code = str(element.get("code", ""))
            for target in objects_at(element, "target"):
                if target.get("equivalence", target.get("relationship")) in _SAME and "dependsOn" not in target:
                    yield f"element {code!r}", str(group.get("source", "")), code, str(target.get("code", ""))
