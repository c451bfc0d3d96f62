"""Gives a study each converted fact once, although a summary repeats a laboratory's message. This does no I/O."""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from typing import NamedTuple

from caretrace.clinical.extracts import Resource, codes_at_paths, codes_of, is_disputed, values_at_paths
from node.formats.conversion.same_fact import RESULT, Statement, compare_statements, read_statement
from node.formats.fhir.elements import FhirError, parse_span_ms

_TIMES = (
    *("effectiveDateTime", "effectiveInstant", "effectivePeriod.start", "onsetDateTime", "onsetPeriod.start"),
    *("performedDateTime", "performedPeriod.start", "occurrenceDateTime", "authoredOn", "recordedDate"),
)
_REPORTED = ("final", "corrected", "amended")
"""A summary calls each of these final."""
_ENDED = ("completed", "stopped", "inactive", "remission", "resolved")


class Listing(NamedTuple):
    """Who has last stated an entry in a C-CDA, and when. ``categories`` tell a ward's list from that for home."""

    sender: str
    categories: frozenset[str]
    issued_s: int


class StatedFact(NamedTuple):
    """An extract, with its record's exact ``time``. ``original`` is empty unless it was converted from one.

    ``result`` is what it says, if it is a result.
    """

    extract: Resource
    time: int | str
    original: bytes
    listing: Listing | None = None
    result: Statement | None = None


def exact_time(source: Resource) -> int | str:
    """Return when a fact happened or began, in a form that does not depend on the time zone; empty if unknown."""
    text = str(next(values_at_paths(source, *_TIMES), ""))
    try:
        return parse_span_ms(text, "")[0] if "T" in text else text
    except FhirError:
        return text


def read_result(extract: Resource, source: Resource) -> Statement | None:
    """Return what a result says to a study: the extract's codes and units, with its record's time and sender."""
    if extract["resourceType"] != RESULT:
        return None
    exact = {name: each for name, each in source.items() if name == "meta" or name.startswith("effective")}
    return read_statement({name: each for name, each in extract.items() if not name.startswith("effective")} | exact)


def without_repeats(facts: Sequence[StatedFact]) -> list[Resource]:
    """Return the extracts in their order, without the converted ones that another record repeats or updates.

    Equal facts of one original are no repeats: two organisms may have the same susceptibility.
    """
    if not any(each.original for each in facts):
        return [each.extract for each in facts]
    groups = defaultdict[Hashable, list[StatedFact]](list)
    for fact in _without_earlier_states([each for each in facts if not each.result]):
        groups[_identity(fact)].append(fact)
    kept = set[int]()
    for same in (*groups.values(), *_group_results(facts)):
        # Keep as many as one original has. The records that were not converted count as one original.
        count = max(Counter(each.original for each in same).values())
        kept.update(map(id, sorted(same, key=_preference, reverse=True)[:count]))
    reports = {_subject(each) for each in facts if each.extract["resourceType"] == "DiagnosticReport"}
    return [each.extract for each in facts if id(each) in kept and not _is_text_of_report(each, reports)]


def _group_results(facts: Sequence[StatedFact]) -> Iterator[list[StatedFact]]:
    """Yield the twins among the results. One original states each result once."""
    by_value = defaultdict[Hashable, list[dict[bytes, StatedFact]]](list)
    for fact in facts:
        if not (said := fact.result):
            continue
        groups = by_value[said.codes, said.minute or said.day, said.value, _status(fact.extract)]
        free = (group for group in groups if fact.original not in group)
        fitting = (
            one for one in free if all(each.result and compare_statements(said, each.result) for each in one.values())
        )
        if (group := next(fitting, None)) is None:
            groups.append(group := {})
        group[fact.original] = fact
    return ([*group.values()] for groups in by_value.values() for group in groups)


def _without_earlier_states(facts: Sequence[StatedFact]) -> Iterator[StatedFact]:
    """Keep a sender's last word on each entry. Under a new id, a stop is a second record instead of a version."""
    newest_s = defaultdict[Hashable, int](int)
    for fact in facts:
        if fact.listing:
            key = _entry_key(fact, fact.listing)
            newest_s[key] = max(newest_s[key], fact.listing.issued_s)
    for fact in facts:
        is_earlier = fact.listing and fact.listing.issued_s < newest_s[_entry_key(fact, fact.listing)]
        if not is_earlier or _may_be_earlier_episode(fact):
            yield fact


def _may_be_earlier_episode(fact: StatedFact) -> bool:
    """Without the day of its start, an ended course or problem may be another than the one that is listed later."""
    extract = fact.extract
    has_day = isinstance(fact.time, int) or len(fact.time) >= len("YYYY-MM-DD")
    if has_day or extract["resourceType"] == "AllergyIntolerance":
        return False
    statuses = {extract.get("status"), *codes_at_paths(extract, "clinicalStatus")}
    return not statuses.isdisjoint(_ENDED) or any(values_at_paths(extract, "abatementDateTime", "effectivePeriod.end"))


def _entry_key(fact: StatedFact, listing: Listing) -> Hashable:
    return listing.sender, listing.categories, _occurrence(fact)


def _occurrence(fact: StatedFact) -> Hashable:
    """Return what a fact is about, whatever its status and value."""
    extract = fact.extract
    kind = extract["resourceType"]
    if kind == "AllergyIntolerance":
        # An admission message states no onset.
        return kind, frozenset(codes_of(extract))
    visit = None if fact.time else _frozen(extract.get("encounter") or extract.get("context"))
    return kind, _subject(fact), visit


def _identity(fact: StatedFact) -> Hashable:
    extract = fact.extract
    kind = extract["resourceType"]
    if kind == "Encounter":
        return kind, extract["id"]
    statuses = (
        _status(extract),
        extract.get("doNotPerform"),
        *codes_at_paths(extract, "clinicalStatus", "verificationStatus"),
    )
    return _occurrence(fact), statuses, _frozen(_results(extract))


def _status(extract: Resource) -> Hashable:
    return "final" if extract.get("status") in _REPORTED else extract.get("status")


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


def _preference(fact: StatedFact) -> tuple[bool, bool, bool, int]:
    """Prefer what is marked as disputed, then what came as FHIR, then a correction, then what says most."""
    extract = fact.extract
    return is_disputed(extract), not fact.original, extract.get("status") in _REPORTED[1:], len(extract)


def _is_text_of_report(fact: StatedFact, reports: set[Hashable]) -> bool:
    """HL7 v2 sends a report's text as a result. Without the text, that only repeats the report."""
    extract = fact.extract
    is_empty = extract["resourceType"] == "Observation" and not _results(extract)
    return bool(fact.original) and is_empty and _subject(fact) in reports
