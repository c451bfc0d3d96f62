"""The names of usual codes, from published tables. ``scripts/generators/make_code_names.py`` writes their file."""

from collections.abc import Collection
from functools import cache
from pathlib import Path

import msgspec

from caretrace.clinical.codes import RESULT_NAMES


class _Table(msgspec.Struct):
    credit: str
    names: dict[str, str]


class _File(msgspec.Struct):
    tables: dict[str, _Table]


@cache
def _tables() -> dict[str, _Table]:
    published = msgspec.json.decode(Path(__file__).with_name("code_names.json").read_bytes(), type=_File).tables
    return published | {"caretrace": _Table("CareTrace's words for results.", RESULT_NAMES)}


def code_display_name(term: str) -> tuple[str, str] | None:
    """Return the name of a code such as ``loinc:4548-4``, and its table; None if no table has it."""
    key = term.partition(".")[0] if term.startswith("icd10:") else term
    return next(((table.names[key], name) for name, table in _tables().items() if key in table.names), None)


def code_table_credits(tables: Collection[str]) -> dict[str, str]:
    """Return the source and the licence of some tables."""
    return {name: table.credit for name, table in _tables().items() if name in tables}
