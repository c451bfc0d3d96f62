"""A study's criteria: how people type them, and whether a patient meets them.

A criterion only sees extracts, so it cannot ask about anything that the study would not get. This module does no I/O.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from datetime import date

from caretrace.clinical.codes import NOT_IN_CRITERIA, SYSTEMS, normalise_code
from caretrace.clinical.extracts import Resource, codes_at_paths, codes_of
from node.formats.fhir.patient_matching import SEXES
from node.hospital.research.deidentify import AGE_MAX

AGE_BANDS = (0, 1, 5, 10, 15, 18, *range(25, AGE_MAX + 2, 5))
"""The first age of each band."""
CATEGORY_OF = {"icd10": "condition", "atc": "medication", "rxnorm": "medication", "cvx": "immunization"}
"""The category that a study must read to find the codes of a system."""

_SYSTEM_OF = {
    prefix.removesuffix(":"): system
    for system, (prefix, _) in SYSTEMS.items()
    if prefix and system not in NOT_IN_CRITERIA
}
_OTHER_NAMES = {"snomed": "sct", "snomedct": "sct", "icd": "icd10", "gender": "sex"}
_NOT_FACTS = frozenset({"refuted", "not-done", "not-taken", "cancelled"})


def parse_criterion(text: str) -> tuple[str, ...]:
    """Return the terms of a criterion such as ``icd10:E11*,sct:44054006``, as the ledger stores them.

    Raises:
        ValueError: a term is not valid. The message names it.
    """
    terms = [_term(each.strip()) for each in re.split("[,;]", text) if each.strip()]
    if not terms:
        raise ValueError("a criterion is empty")
    return tuple(dict.fromkeys(terms))


def _term(typed: str) -> str:
    kind, _, value = (each.strip() for each in typed.partition(":"))
    kind = kind.lower().replace("-", "")
    kind = _OTHER_NAMES.get(kind, kind)
    if kind == "age":
        return f"age:{_ages(value)}"
    if kind == "sex" and value.lower() in SEXES:
        return f"sex:{value.lower()}"
    star = "*" if kind in ("icd10", "atc") and value.endswith("*") else ""
    code = normalise_code(_SYSTEM_OF[kind], value.removesuffix(star)) if kind in _SYSTEM_OF else None
    if code is None:
        raise ValueError(f"{typed} is not a valid code of a known system, an age or a sex")
    return f"{kind}:{code}{star}"


def _ages(typed: str) -> str:
    found = re.fullmatch(r"([0-9]{1,2}) *(?:[-\u2013] *([0-9]{1,2})|\+)", typed)
    low, high = (int(found[1]), int(found[2] or AGE_MAX)) if found else (-1, -1)
    if not found or low not in AGE_BANDS or high + 1 not in AGE_BANDS or (found[2] and low > high):
        raise ValueError(f"age:{typed} is not made of whole bands, which begin at {', '.join(map(str, AGE_BANDS))}")
    return f"{low}-{high}" if found[2] else f"{low}+"


def age_band(birth_date: str, day: date) -> str:
    """Return the band of somebody's age on a day, such as ``60-64``; empty if it is unknown.

    A birth date without a month or a day counts as the latest possible one, so that no minor passes as an adult.
    """
    if not birth_date[:4].isdecimal():
        return ""
    birthday = (int(birth_date[5:7] or 12), int(birth_date[8:10] or 31))
    age = day.year - int(birth_date[:4]) - ((day.month, day.day) < birthday)
    low = max(each for each in AGE_BANDS if each <= max(0, age))
    return f"{low}+" if low > AGE_MAX else f"{low}-{AGE_BANDS[AGE_BANDS.index(low) + 1] - 1}"


def eligibility_facts(sex: str, extracts: Iterable[Resource]) -> set[str]:
    """Return the terms that are true of a patient, apart from their age."""
    return {f"sex:{sex}", *(code for view in extracts if _is_fact(view) for code in codes_of(view))}


def _is_fact(view: Resource) -> bool:
    statuses = (view.get("status", ""), *codes_at_paths(view, "verificationStatus"))
    return not view.get("doNotPerform") and _NOT_FACTS.isdisjoint(statuses)


def meets_criterion(criterion: Sequence[str], band: str, facts: Collection[str]) -> bool:
    """Tell whether one term of a criterion is true of a patient with this age band and these facts."""

    def is_true(term: str) -> bool:
        if ages := re.fullmatch(r"age:([0-9]+)(?:-([0-9]+)|\+)", term):
            return bool(band) and int(ages[1]) <= int(re.split("[-+]", band)[0]) <= int(ages[2] or AGE_MAX + 1)
        return any(fact.startswith(term[:-1]) for fact in facts) if term.endswith("*") else term in facts

    return any(map(is_true, criterion))
