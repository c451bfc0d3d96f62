"""Finds the entries that other records have overtaken, although their sender has not taken them back."""

import re
from collections.abc import Iterator, Sequence

from node.formats.summary.entries import SummaryEntry
from node.summary_definition import NO_FINDING_PATTERN

_NO_FINDING = re.compile(NO_FINDING_PATTERN, re.IGNORECASE)


def without_outdated_stays(entries: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Omit each open stay that another record ends. After a merge, admission and discharge are in two charts."""
    # Only a converted record has both parts of a sender, so stays that came as FHIR are never omitted.
    stays = [each for each in entries if each.is_stay and all(each.sender)]
    ends = {
        _identify_visit(each): each.end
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
