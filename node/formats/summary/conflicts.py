"""Finds what other entries say against an allergy, a problem, or a denial such as "no known allergy".

A *denial* says that there is nothing. A *finding* is an entry that holds, and is no denial, no "not asked" and no past
allergy. Two entries are about the same thing if they share a name or a specific code. A conflict only adds a warning. A
denial, however, is set aside as soon as anything may contradict it.

The pages have the same rules in ``node/web/pages/summary`` (``allergies.js``, ``denials.js``, ``problems.js``).
"""

import re
from collections import defaultdict
from collections.abc import Sequence

from node.formats.fhir.relevance import forbids_resuscitation
from node.formats.summary.entries import RowGroup, StatedDate, SummaryEntry, SummaryRow
from node.summary_definition import (
    ALLERGEN_AFFIXES,
    ALLERGY_CODE_PATTERN,
    ALLERGY_NAME_PATTERN,
    DENIAL_CODES,
    DENIAL_PATTERN,
    NOT_ASKED_CODES,
    PREGNANCY_CODE_PATTERN,
    SEMANTIC_TAGS,
)

_ALLERGY = "AllergyIntolerance"
_SEMANTIC_TAG = re.compile(rf" \(({'|'.join(SEMANTIC_TAGS)})\)$")


def is_over(entry: SummaryEntry, now_ms: int) -> bool:
    """Tell whether a problem has ended. Without a clinical status, a past abatement ends it, but free text does not."""
    if entry.texts("clinicalStatus.coding.code"):
        return _has_past_status(entry)
    has_abated = entry.texts("abatementDateTime", "abatementPeriod", "abatementAge", "abatementRange")
    return bool(has_abated) and _abated(entry).first_ms <= now_ms


def _has_past_status(entry: SummaryEntry) -> bool:
    statuses = entry.texts("clinicalStatus.coding.code")
    return bool(statuses & {"inactive", "resolved"}) and not statuses & {"active", "recurrence", "relapse"}


def _name_of(entry: SummaryEntry) -> str:
    return _SEMANTIC_TAG.sub("", entry.title).lower()


def _is_denial(entry: SummaryEntry) -> bool:
    codes = entry.texts("code.coding.code", "medicationCodeableConcept.coding.code")
    says_none = not codes.isdisjoint(DENIAL_CODES) or re.match(DENIAL_PATTERN, _name_of(entry))
    return bool(says_none) and not entry.objects("reaction.substance")


def _is_finding(entry: SummaryEntry) -> bool:
    is_not_asked = not entry.texts("code.coding.code").isdisjoint(NOT_ASKED_CODES)
    return entry.holds and not (
        _is_denial(entry) or is_not_asked or (entry.kind == _ALLERGY and _has_past_status(entry))
    )


def _names_allergy(entry: SummaryEntry) -> bool:
    """Many hospitals write "allergy to penicillin" only as a problem or an alert."""
    if entry.kind not in ("Condition", "Flag") or not _is_finding(entry):
        return False
    has_code = any(re.match(ALLERGY_CODE_PATTERN, each) for each in entry.texts("code.coding.code"))
    return has_code or bool(re.search(ALLERGY_NAME_PATTERN, _name_of(entry)))


def is_warning(problem: SummaryEntry) -> bool:
    """Tell whether a problem changes what is done in the next minute: an allergy, a pregnancy, or a DNR order."""
    codes = problem.texts("code.coding.code")
    is_pregnancy = any(re.match(PREGNANCY_CODE_PATTERN, each) for each in codes)
    return is_pregnancy or forbids_resuscitation(problem.resource) or _names_allergy(problem)


def set_denials_aside(rows: Sequence[SummaryRow], chart: Sequence[SummaryEntry], *, has_gap: bool) -> None:
    """Keep a section's denials from being entries while it has a gap, or another entry may contradict them."""
    standing = [row for row in rows if row.group.has_entries]
    unclear = (row.entries[0] for row in rows if row.group is RowGroup.UNCLEAR)
    has_finding = any(_is_finding(row.entries[0]) for row in standing)
    has_finding |= any(each.is_refuted or not _is_denial(each) for each in unclear)
    for row in (row for row in standing if _is_denial(row.entries[0])):
        if row.entries[0].kind == _ALLERGY and (has_finding or any(map(_names_allergy, chart))):
            row.set_aside("Another entry names an allergy")
        elif has_finding:
            row.set_aside("Other entries contradict it")
        elif has_gap:
            row.set_aside("Records are missing, and may contradict it")


def mark_conflicts(rows: Sequence[SummaryRow], chart: Sequence[SummaryEntry], now_ms: int) -> None:
    """Warn at each current allergy or problem that another entry refutes, and at each problem that one ends."""
    opposing = defaultdict[tuple[str, str], list[SummaryEntry]](list)
    for other in (each for each in chart if each.is_refuted or is_over(each, now_ms)):
        for key in _keys_of(other):
            opposing[key].append(other)
    for row in rows:
        newest = max(row.entries, key=lambda each: _recorded(each).first_ms)
        if is_over(newest, now_ms) or not _is_finding(newest):
            continue
        keys = sorted({key for each in row.entries for key in _keys_of(each)})
        for other in (each for key in keys for each in opposing[key]):
            if conflict := _describe_conflict(newest, other):
                row.warnings.append(newest.about(other, conflict))
        if (end := _abated(newest)).last_ms < now_ms and "remission" not in newest.texts("clinicalStatus.coding.code"):
            row.warnings.append(f"Marked active, yet ended {end.day}")


def _keys_of(entry: SummaryEntry) -> set[tuple[str, str]]:
    name = _name_of(entry)
    if entry.kind == _ALLERGY:
        name = re.sub(ALLERGEN_AFFIXES, "", name).removesuffix("s")
    return {(entry.kind, each) for each in (name, *entry.specific_codes("code.coding")) if each != entry.kind.lower()}


def _recorded(entry: SummaryEntry) -> StatedDate:
    return StatedDate.read(entry.resource, "recordedDate", "onset[x]")


def _abated(entry: SummaryEntry) -> StatedDate:
    return StatedDate.read(entry.resource, "abatementDateTime", "abatementPeriod.end")


def _describe_conflict(entry: SummaryEntry, other: SummaryEntry) -> str:
    """A hospital's own end of a problem that came back later is only history."""
    if other.is_refuted:
        return f"Refuted at {other.hospital}"
    end = _abated(other) if _abated(other).text else _recorded(other)
    if entry.kind == _ALLERGY or (other.hospital == entry.hospital and end.is_before(_recorded(entry))):
        return ""
    status = "inactive" if "inactive" in other.texts("clinicalStatus.coding.code") else "resolved"
    return f"Marked {status} at {other.hospital}"
