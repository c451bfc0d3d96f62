"""Finds the EHR's patients by birth date and name, for an emergency. Blocking.

EHRs differ in how much of the name they require, and some find nobody instead of refusing. So the node asks in every
way that the EHR may take. It sends these searches at once, because a physician is waiting.
"""

import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import parse_resource
from node.hospital.ehr.client import EhrClient, EhrRefusedError, EhrSearchResult, escape_search_value
from node.hospital.ehr.patients import is_replaced
from node.hospital.ehr.presets import BirthSearch
from node.hospital.ehr.searches import merge_search_results

WORDS_MAX = 4
SEARCHES_AT_ONCE = 8
_UMLAUTS = {"ä": "ae", "ö": "oe", "ü": "ue", "ß": "ss"}
_WRITTEN_OUT = str.maketrans(_UMLAUTS | {"Ä": "Ae", "Ö": "Oe", "Ü": "Ue"})
_AS_UMLAUT = {letters: umlaut for umlaut, letters in _UMLAUTS.items()}


class BirthDateMatches(NamedTuple):
    """Patient resources with one birth date. ``doubt`` says why somebody may be missing."""

    patients: list[dict[str, Any]]
    doubt: str


def search_by_birth_date(ehr: EhrClient, day: str, name: str) -> BirthDateMatches:
    """Return the current patients who were born on a day. ``name`` narrows the search only if the EHR requires that.

    Raises:
        EhrError: it does not answer.
    """
    query, ways = f"Patient?birthdate={day}", ehr.plan.preset.births
    found = EhrSearchResult({}, "the EHR requires the given name and the family name")
    if "birthdate" in ways:
        answer = _search(ehr, query)
        found = answer if isinstance(answer, EhrSearchResult) else EhrSearchResult({}, str(answer))
    if found.doubt or not found.resources:
        found = _search_by_name(ehr, query, name, found)
    try:
        patients = [*map(parse_resource, found.resources.values())]
    except (FhirError, ValueError, RecursionError) as error:
        return BirthDateMatches([], f"a Patient of the EHR cannot be read: {error}")
    return BirthDateMatches(
        [each for each in patients if not is_replaced(each) and each.get("birthDate") == day], found.doubt
    )


def _search_by_name(ehr: EhrClient, query: str, name: str, before: EhrSearchResult) -> EhrSearchResult:
    """Try each form of name search. If the EHR accepts one, drop the warning of the search ``before``."""
    spellings = [each.replace(",", " ").split()[-WORDS_MAX:] for each in _spellings(name)]
    asked = {
        f"{query}&{parameters}": way
        for way in ehr.plan.preset.births
        for words in spellings
        for parameters in _parameters(way, words)
    }
    with ThreadPoolExecutor(SEARCHES_AT_ONCE) as threads:
        answers = dict(zip(asked, threads.map(lambda each: _search(ehr, each), asked), strict=True))
    refusals = {asked[each]: answer for each, answer in answers.items() if not isinstance(answer, EhrSearchResult)}
    found = merge_search_results(
        [
            EhrSearchResult(before.resources, ""),
            *(each for each in answers.values() if isinstance(each, EhrSearchResult)),
        ]
    )
    if {*asked.values()} - refusals.keys() or not before.doubt:
        return found
    return EhrSearchResult(found.resources, str(next(iter(refusals.values()), before.doubt)))


def _search(ehr: EhrClient, query: str) -> EhrSearchResult | EhrRefusedError:
    try:
        return ehr.search(query)
    except EhrRefusedError as error:
        return error


def _spellings(name: str) -> list[str]:
    """Return a name as it was typed, with its umlauts written out, and with umlauts: Müller is also Mueller."""
    with_umlauts = re.sub("|".join(_AS_UMLAUT), lambda found: _AS_UMLAUT[found[0]], name)
    return [*dict.fromkeys((name, name.translate(_WRITTEN_OUT), with_umlauts))]


def _parameters(way: BirthSearch, words: Sequence[str]) -> Iterator[str]:
    """Yield the parameters for a name whose order is unknown. Given name and family name may have several words."""
    if way == "given and family":
        for place in range(1, len(words)):
            for given, family in ((words[0], words[place:]), (words[place], words[:place])):
                yield f"given={escape_search_value(given)}&family={escape_search_value(' '.join(family))}"
    elif way == "family":
        parts = (" ".join(part) for place in range(2, len(words)) for part in (words[:place], words[-place:]))
        yield from (f"family={escape_search_value(each)}" for each in (*words, *parts))
    elif way == "name":
        yield from (f"name={escape_search_value(each)}" for each in (*words, " ".join(words)) if each)
