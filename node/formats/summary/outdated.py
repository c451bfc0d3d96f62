"""Finds the entries that other records have overtaken, although their sender has not taken them back."""

import re
from collections.abc import Iterator, Sequence

from node.formats.summary.entries import StatedDate, SummaryEntry

_DENIED_CATEGORIES = {
    **dict.fromkeys(("716186003", "160244002", "no-known-allergies"), ""),
    **dict.fromkeys(("409137002", "no-known-medication-allergies"), "medication"),
    **dict.fromkeys(("429625007", "no-known-food-allergies"), "food"),
    **dict.fromkeys(("428607008", "no-known-environmental-allergies"), "environment"),
    **dict.fromkeys(("nka", "no known allergies", "no known allergy"), ""),
    **dict.fromkeys(("nkda", "no known drug allergies", "no known drug allergy"), "medication"),
}
"""By the codes of SNOMED CT and of the International Patient Summary, or by name. An empty category means all."""
_NO_FINDING = re.compile(
    r"((culture|results?) )?(pending|in progress|to follow|no growth)"
    r"( (so far|to date|yet|(at|after) [0-9]+ \w+))?\.?",
    re.IGNORECASE,
)
"""Any other text may name a germ that the final message does not repeat."""


def without_outdated_stays(entries: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Omit each open stay that another record ends. After a merge, admission and discharge are in two charts."""
    stays = [each for each in entries if each.is_stay and all(each.sender)]
    ends = {
        _identify_visit(each): StatedDate.read(each.resource, "period.end")
        for each in stays
        if "finished" in each.texts("status") and each.texts("identifier.value")
    }
    outdated = set[str]()
    for stay in (each for each in stays if "finished" not in each.texts("status")):
        end = ends.get(_identify_visit(stay))
        if end and stay.date.is_before(end):
            outdated.add(stay.reference)
    return [each for each in entries if each.reference not in outdated]


def without_repeated_stays(entries: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Omit each entry of a C-CDA's encounters section that repeats a numbered stay and adds no reason."""
    stays = [each for each in entries if each.is_stay and all(each.sender) and each.date.day]
    numbered = {_identify_admission(each) for each in stays if each.objects("identifier")}
    bare = (each for each in stays if not each.objects("identifier", "reasonCode"))
    repeats = {each.reference for each in bare if _identify_admission(each) in numbered}
    return [each for each in entries if each.reference not in repeats]


def _identify_admission(stay: SummaryEntry) -> tuple[str, ...]:
    return stay.hospital, stay.date.day, *stay.texts("class.code")


def _identify_visit(stay: SummaryEntry) -> tuple[str, ...]:
    """One sender has another tag in each chart, so the hospital stands for it."""
    return stay.hospital, *sorted(stay.texts("identifier.value"))


def find_replaced_results(entries: Sequence[SummaryEntry]) -> Iterator[str]:
    """Yield each preliminary "no growth" whose order's final report has other results of its test instead."""
    reports = (each for each in entries if each.texts("status") & {"final", "corrected"})
    reported = {reference for each in reports for reference in each.texts("result.reference")}
    results = [each for each in entries if each.kind == "Observation" and each.texts("identifier.value")]
    answered = {_identify_test(each) for each in results if each.reference in reported}
    for each in results:
        is_empty = any(map(_NO_FINDING.fullmatch, each.texts("valueString", "valueCodeableConcept.text")))
        is_interim = is_empty and "preliminary" in each.texts("status") and not each.objects("interpretation")
        if is_interim and each.reference not in reported and _identify_test(each) in answered:
            yield each.reference


def _identify_test(result: SummaryEntry) -> tuple[str, ...]:
    return *result.sender, result.title, result.date.text, *sorted(result.texts("identifier.value"))


def find_contradicted_denials(entries: Sequence[SummaryEntry]) -> Iterator[str]:
    """Yield each "no known allergy" that may cover a current allergy."""
    denials = dict[str, str]()
    categories = set[str]()
    for entry in (each for each in entries if each.kind == "AllergyIntolerance"):
        codes = entry.texts("code.coding.code") | {entry.title.casefold().rstrip(".")}
        denied = [_DENIED_CATEGORIES[each] for each in codes & _DENIED_CATEGORIES.keys()]
        statuses = entry.texts("clinicalStatus.coding.code", "verificationStatus.coding.code")
        if denied and not entry.objects("reaction"):
            denials[entry.reference] = min(denied)
        elif statuses.isdisjoint(("inactive", "resolved", "refuted")):
            categories |= entry.texts("category") or {""}
    for reference, category in denials.items():
        if categories and (not category or categories & {category, ""}):
            yield reference
