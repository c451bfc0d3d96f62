"""Finds the EHR's patients by birth date and name, for an emergency. Blocking.

EHRs differ in how much of the name they require, and some find nobody instead of refusing. So the node asks in every
way that the EHR may take. It sends these searches at once, because a physician is waiting.

A *way* is a form of search that the vendor's preset lists in ``births`` (``presets``). A warning tells the caller that
somebody may be missing, so it stays unless the EHR has accepted all searches of at least one way.
"""

import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import parse_resource
from node.hospital.ehr.fhir.client import EhrClient, EhrRefusedError, EhrSearchResult, escape_search_value
from node.hospital.ehr.fhir.patients import is_replaced
from node.hospital.ehr.fhir.presets import BirthSearch
from node.hospital.ehr.fhir.searches import merge_search_results

# Only the last words of a longer name are used. Each further word adds searches, in each spelling.
WORDS_MAX = 4
SEARCHES_AT_ONCE = 8
_UMLAUTS = {"ä": "ae", "ö": "oe", "ü": "ue", "ß": "ss"}
_WRITTEN_OUT = str.maketrans(_UMLAUTS | {"Ä": "Ae", "Ö": "Oe", "Ü": "Ue"})
_AS_UMLAUT = {letters: umlaut for umlaut, letters in _UMLAUTS.items()}


class BirthDateMatches(NamedTuple):
    """Patient resources with one birth date. ``warning`` says why somebody may be missing.

    ``failure`` says why a later page has failed, so a repetition may find more. A refusal would only come again. It
    stays after a search by name has worked, which does not find somebody whose name has changed.
    """

    patients: list[dict[str, Any]]
    warning: str
    failure: str = ""


def search_ehr_by_birth_date(ehr: EhrClient, day: str, name: str) -> BirthDateMatches:
    """Return the current patients who were born on a day. ``name`` narrows the search only if the EHR requires that.

    Raises:
        EhrError: it does not answer.
    """
    query = f"Patient?birthdate={day}"
    ways = ehr.plan.preset.births
    found = EhrSearchResult({}, "the EHR requires the given name and the family name")
    if "birthdate" in ways:
        result = _search(ehr, query)
        found = result if isinstance(result, EhrSearchResult) else EhrSearchResult({}, str(result))
    failure = _failure_of(found)
    if found.warning or not found.resources:
        found = _search_by_name(ehr, query, name, found)
    try:
        patients = [*map(parse_resource, found.resources.values())]
    except (FhirError, ValueError, RecursionError) as error:
        return BirthDateMatches([], f"a Patient of the EHR cannot be read: {error}")
    born = [each for each in patients if not is_replaced(each) and each.get("birthDate") == day]
    return BirthDateMatches(born, found.warning, failure or _failure_of(found))


def _failure_of(result: EhrSearchResult) -> str:
    return result.warning if result.has_failed else ""


def _search_by_name(ehr: EhrClient, query: str, name: str, before: EhrSearchResult) -> EhrSearchResult:
    """Try each form of name search. If the EHR accepts one, drop the warning of the search ``before``."""
    spellings = [each.replace(",", " ").split()[-WORDS_MAX:] for each in _spellings(name)]
    asked = {
        f"{query}&{parameters}": way
        for way in ehr.plan.preset.births
        for tokens in spellings
        for parameters in _parameters(way, tokens)
    }
    with ThreadPoolExecutor(SEARCHES_AT_ONCE) as threads:
        results = dict(zip(asked, threads.map(lambda each: _search(ehr, each), asked), strict=True))
    refusals = {asked[each]: result for each, result in results.items() if not isinstance(result, EhrSearchResult)}
    found = merge_search_results(
        [
            EhrSearchResult(before.resources, ""),
            *(each for each in results.values() if isinstance(each, EhrSearchResult)),
        ]
    )
    # The result stands if one way had no refusal, or if the search by the date alone has worked.
    if {*asked.values()} - refusals.keys() or not before.warning:
        return found
    return EhrSearchResult(found.resources, str(next(iter(refusals.values()), before.warning)), found.has_failed)


def _search(ehr: EhrClient, query: str) -> EhrSearchResult | EhrRefusedError:
    try:
        return ehr.search(query)
    except EhrRefusedError as error:
        return error


def _spellings(name: str) -> list[str]:
    """Return a name as it was typed, with its umlauts written out, and with umlauts: Müller is also Mueller."""
    with_umlauts = re.sub("|".join(_AS_UMLAUT), lambda found: _AS_UMLAUT[found[0]], name)
    return [*dict.fromkeys((name, name.translate(_WRITTEN_OUT), with_umlauts))]


def _parameters(way: BirthSearch, tokens: Sequence[str]) -> Iterator[str]:
    """Yield the parameters for a name whose order is unknown. Given name and family name may have several words."""
    if way == "given and family":
        # "Ann van Berg" gives (given, family): Ann/van Berg, van/Ann, Ann/Berg and Berg/Ann van.
        for place in range(1, len(tokens)):
            for given, family in ((tokens[0], tokens[place:]), (tokens[place], tokens[:place])):
                yield f"given={escape_search_value(given)}&family={escape_search_value(' '.join(family))}"
    elif way == "family":
        # Each word, and each shorter run at either end: "Ann van Berg" also gives "Ann van" and "van Berg".
        parts = (" ".join(part) for place in range(2, len(tokens)) for part in (tokens[:place], tokens[-place:]))
        yield from (f"family={escape_search_value(each)}" for each in (*tokens, *parts))
    elif way == "name":
        yield from (f"name={escape_search_value(each)}" for each in (*tokens, " ".join(tokens)) if each)
