"""Gives a study each converted fact once, although a summary repeats a laboratory's message. This does no I/O."""

from collections import Counter, defaultdict
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from node.formats.fhir.elements import FhirError, parse_span_ms
from node.hospital.research.deidentify import Resource, codes_at_paths, codes_of, values_at_paths

_TIMES = (
    *("effectiveDateTime", "effectiveInstant", "effectivePeriod.start", "onsetDateTime", "onsetPeriod.start"),
    *("performedDateTime", "performedPeriod.start", "occurrenceDateTime", "authoredOn", "recordedDate"),
)
_REPORTED = ("final", "corrected", "amended")
"""A summary calls each of these final."""


class StatedFact(NamedTuple):
    """An extract, with its record's exact ``time``. ``original`` is empty unless it was converted from one."""

    extract: Resource
    time: int | str
    original: bytes


def exact_time(source: Resource) -> int | str:
    """Return when a fact happened or began, in a form that does not depend on the time zone; empty if unknown."""
    text = str(next(values_at_paths(source, *_TIMES), ""))
    try:
        return parse_span_ms(text, "")[0] if "T" in text else text
    except FhirError:
        return text


def without_repeats(facts: Sequence[StatedFact]) -> list[Resource]:
    """Return the extracts in their order, without the converted ones that another record states too.

    Equal facts of one original are no repeats: two organisms may have the same susceptibility.
    """
    if not any(each.original for each in facts):
        return [each.extract for each in facts]
    groups = defaultdict[Hashable, list[StatedFact]](list)
    for fact in facts:
        groups[_identity(fact)].append(fact)
    kept = set[int]()
    for same in groups.values():
        count = max(Counter(each.original for each in same).values())
        kept.update(map(id, sorted(same, key=_preference, reverse=True)[:count]))
    reports = {_subject(each) for each in facts if each.extract["resourceType"] == "DiagnosticReport"}
    return [each.extract for each in facts if id(each) in kept and not _is_text_of_report(each, reports)]


def _identity(fact: StatedFact) -> Hashable:
    extract = fact.extract
    kind = extract["resourceType"]
    if kind == "Encounter":
        return kind, extract["id"]
    status = "final" if extract.get("status") in _REPORTED else extract.get("status")
    statuses = (status, extract.get("doNotPerform"), *codes_at_paths(extract, "clinicalStatus", "verificationStatus"))
    if kind == "AllergyIntolerance":
        # An admission message states no onset.
        return kind, frozenset(codes_of(extract)), statuses
    visit = None if fact.time else _frozen(extract.get("encounter") or extract.get("context"))
    return kind, _subject(fact), visit, statuses, _frozen(_results(extract))


def _subject(fact: StatedFact) -> Hashable:
    return frozenset(codes_of(fact.extract)), fact.time


def _results(extract: Resource) -> Resource:
    """A summary may omit a value's flag. But without a value, the flag is the result, such as "resistant"."""
    values = {name: each for name, each in extract.items() if name.startswith(("value", "component", "conclusion"))}
    return values or {name: each for name, each in extract.items() if name == "interpretation"}


def _frozen(value: object) -> Hashable:
    if isinstance(value, dict):
        return frozenset((name, _frozen(each)) for name, each in value.items())
    return tuple(map(_frozen, value)) if isinstance(value, list) else value


def _preference(fact: StatedFact) -> tuple[bool, bool, int]:
    """Prefer what came as FHIR, then a correction, then what says most."""
    return not fact.original, fact.extract.get("status") in _REPORTED[1:], len(fact.extract)


def _is_text_of_report(fact: StatedFact, reports: set[Hashable]) -> bool:
    """HL7 v2 sends a report's text as a result. Without the text, that only repeats the report."""
    extract = fact.extract
    is_empty = extract["resourceType"] == "Observation" and not _results(extract)
    return bool(fact.original) and is_empty and _subject(fact) in reports
