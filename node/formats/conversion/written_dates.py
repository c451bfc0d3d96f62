"""Finds the days that a narrative mentions, in the ways that EHRs write them."""

import re

_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_YEAR = r"(?P<year>\d{4})"
_MONTH = rf"(?P<month>\d\d?|(?:{'|'.join(_MONTHS)})[a-z]{{0,6}})"
_DAY = r"(?P<day>\d\d?)"
_SEPARATOR = "[-/., ]{1,2}"
_FORMS = (
    rf"{_YEAR}(?P<month>\d\d)(?P<day>\d\d)",
    _SEPARATOR.join((_YEAR, _MONTH, _DAY)),
    _SEPARATOR.join((_MONTH, _DAY, _YEAR)),
    _SEPARATOR.join((_DAY, _MONTH, _YEAR)),
)
_PATTERNS = [re.compile(rf"\b{each}(?!\d)", re.ASCII) for each in _FORMS]


def find_possible_days(text: str) -> set[str]:
    """Return each day that a text may mean, as in ISO 8601. For 03/04/2024, these are two."""
    found = (each for pattern in _PATTERNS for each in pattern.finditer(text.lower()))
    return {f"{each['year']}-{_month_number(each['month']):02}-{int(each['day']):02}" for each in found}


def _month_number(written: str) -> int:
    return int(written) if written.isdecimal() else _MONTHS.index(written[:3]) + 1
