"""Reads units as laboratories write them, and returns them in UCUM.

A unit passes only if all its parts are in a closed list, so it cannot carry a name. This module does no I/O.
"""

import re
from functools import lru_cache

UCUM = "http://unitsofmeasure.org"
PER_YEAR = {"a": 1, "mo": 12, "wk": 53, "d": 366, "h": 8_784}
"""The most that one year has of each unit in which an age can be stated."""

_ATOM = re.compile(
    r"|%|1|10|100|10[*^]-?\d\d?|(24|12)?h|min|d|wk|mo|a|Cel|deg|mm\[Hg\]|cm\[H2O\]"
    r"|\[(degF|lb_av|oz_av|in_i|pH|ppm|HPF|LPF)\]"
    r"|[fpnumcdkM]?(g|[Ll]|m|s|mol|eq|osm|U|\[[iI]U\]|kat|Pa|Hz|V|Gy|Bq|cal|J)-?[123]?",
    re.ASCII,
)
# The only annotations that pass. Any other is removed, because it is free text.
_NOTES = frozenset(
    {"{1.73_m2}", "{score}", "{#}", "{creat}", "{INR}", "{ratio}", "{titer}", "{copies}", "{cells}", "{tbl}"}
)
_NOTE = re.compile(r"\{[^{}]*\}")
_WORDS_OF = {
    "h": "hr|hrs|hour|hours|std",
    "24h": "24hr|24hrs|24 h|24 hr",
    "min": "minute|minutes",
    "s": "sec|secs|second|seconds|sek",
    "d": "day|days|tag|tage",
    "wk": "week|weeks|woche|wochen",
    "mo": "month|months|monat|monate",
    "a": "y|yr|yrs|year|years|jahr|jahre",
    "ug": "mcg",
    "uL": "mcl|cumm|cmm",
    "umol": "mcmol",
    "10*3": "tsd|thou|thous|thousand|1000",
    "10*6": "mio|mil|mill|million",
    "10*9": "gpt",
    "10*12": "tpt",
    "U": "unit|units",
    "[lb_av]": "lb|lbs",
    "[oz_av]": "oz",
    "[in_i]": "in|inch|inches",
    "[HPF]": "hpf",
    "[LPF]": "lpf",
    "[ppm]": "ppm",
    "[pH]": "ph",
    "{copies}": "copies|kopien|cp|cop",
    "{cells}": "cells|zellen",
    "{ratio}": "ratio",
    "{INR}": "inr",
    "{score}": "score|points|punkte",
    "{tbl}": "tab|tabs|tbl|tablet|tablets|tablette|tabletten",
    "%": "percent",
    # Older systems write everything in capitals. ``G`` and ``ML`` alone would be giga and mega, so they are left out.
    "dL": "dl",
    "mmol": "mmol",
    "meq": "meq",
}
_WORDS = {word: ucum for ucum, words in _WORDS_OF.items() for word in words.split("|")}
_SPELLINGS = (
    ("[µμ]", "u"),
    ("²", "2"),
    ("mm³", "mm3"),
    ("mm ?Hg", "mm[Hg]"),
    ("cm ?H2O(?!])", "cm[H2O]"),
    (r"(?<!\[)I[UE]", "[IU]"),
    ("Eq", "eq"),
    ("Osm", "osm"),
    ("°C", "Cel"),
    ("°F", "[degF]"),
    (r"\A(bpm|beats/min(ute)?|breaths/min(ute)?)\Z", "/min"),
    (r"\A[xX\u00d7*] ?(?=10)", ""),
    (r"\A10 ?[eE](?=\d)", "10*"),
    (r"\A10³", "10*3"),
    (r"\A10⁶", "10*6"),
    (r"\A10⁹", "10*9"),
    (r"\A10¹²", "10*12"),
    # Counts of cells. ``G/L`` stays unknown: in capitals it also means grams.
    (r"\AK(?=/(u[Ll]|mcL|cumm|mm3)\Z)", "10*3"),
    (r"\AM(?=/(u[Ll]|mcL|cumm|mm3)\Z)", "10*6"),
    (r"\AG(?=/l\Z)", "10*9"),
    (r"\AT(?=/[lL]\Z)", "10*12"),
    (r"/ ?1[.,]73 ?(m\^?2|qm|sqm)\Z", "/{1.73_m2}"),
    (r"\Amg%\Z", "mg/dL"),
)


@lru_cache(maxsize=1024)
def to_ucum(typed: str) -> str | None:
    """Return a unit in UCUM, without free-text annotations; None if it has a part that is no known unit."""
    unit = _NOTE.sub(lambda note: note[0] if note[0] in _NOTES else "", typed.strip())
    for spelling, ucum in _SPELLINGS:
        unit = re.sub(spelling, ucum, unit)
    unit = "/".join(_part(each.strip()) for each in unit.split("/"))
    atoms = re.split("[./]", strip_ucum_annotations(unit))
    return unit if len(atoms) <= 4 and all(map(_ATOM.fullmatch, atoms)) else None


def _part(typed: str) -> str:
    return typed if _ATOM.fullmatch(typed) else _WORDS.get(typed.lower(), typed)


def strip_ucum_annotations(unit: str) -> str:
    """Return a unit without its annotations in braces."""
    return _NOTE.sub("", unit)
