"""Recognises a single dose that was due some time ago. Its order often stays active, and says nothing of its giving."""

import re

from node.formats.fhir.elements import values_at
from node.formats.summary.entries import Json, StatedDate, SummaryEntry
from node.summary_definition import OPEN_ENDED_PATTERN, SINGLE_DOSE_DAYS, SINGLE_DOSE_NAMES

_DAY_MS = 86_400_000
_NAMES = ("medicationCodeableConcept.text", "medicationCodeableConcept.coding.display", "medicationReference.display")


def is_past_single_dose(entry: SummaryEntry, now_ms: int) -> bool:
    """Tell whether a medicine has one dose, which was due more than ``SINGLE_DOSE_DAYS`` ago."""
    dosages = entry.objects("dosageInstruction", "dosage")
    if len(dosages) != 1 or _is_long_term(entry) or "on-hold" in entry.texts("status"):
        return False
    (dosage,) = dosages
    due = StatedDate.read(dosage, "timing.repeat.boundsPeriod.end", "timing.event", "timing.repeat.boundsPeriod")
    if not due.text:
        due = StatedDate.read(entry.resource, "effectivePeriod.end", "effective[x]", "authoredOn")
    is_past = due.last_ms < now_ms - SINGLE_DOSE_DAYS * _DAY_MS
    return is_past and _is_once(dosage) and not _is_open_ended(entry, dosage)


def _is_long_term(entry: SummaryEntry) -> bool:
    has_refills = any(values_at(entry.resource, "dispenseRequest.numberOfRepeatsAllowed"))
    supplies = entry.objects("dispenseRequest.expectedSupplyDuration")
    has_supply = any(each.get("value") != 1 or each.get("code") != "d" for each in supplies)
    return has_refills or has_supply or "continuous" in entry.texts("courseOfTherapyType.coding.code")


def _values(dosage: Json, *paths: str) -> list[object]:
    return [each for path in paths for each in values_at(dosage, path)]


def _is_once(dosage: Json) -> bool:
    counts = _values(dosage, "timing.repeat.count", "timing.repeat.countMax")
    events = _values(dosage, "timing.event")
    if len(events) > 1 or any(each != 1 for each in (*counts, *_values(dosage, "timing.repeat.frequency"))):
        return False
    # Beside a schedule, "once" or a count may be meant for each day.
    if _values(dosage, "timing.repeat.period", "timing.repeat.dayOfWeek", "timing.repeat.boundsDuration"):
        return False
    if names := _values(dosage, "timing.code.text", "timing.code.coding.code", "timing.code.coding.display"):
        return any(str(each).lower() in SINGLE_DOSE_NAMES for each in names)
    return bool(counts) and not _values(dosage, "timing.repeat.when", "timing.repeat.timeOfDay")


def _is_open_ended(entry: SummaryEntry, dosage: Json) -> bool:
    texts = _values(dosage, "text", "patientInstruction", "additionalInstruction.text", "timing.code.text")
    texts += _values(entry.resource, "note.text", *_NAMES)
    is_as_needed = any(_values(dosage, "asNeededBoolean", "asNeededCodeableConcept"))
    return is_as_needed or bool(re.search(OPEN_ENDED_PATTERN, " ".join(map(str, texts)), re.IGNORECASE))
