"""Recognises a single dose that was due some time ago. Its order often stays active, and says nothing of its giving."""

import re

from node.formats.fhir.elements import values_at
from node.formats.summary.entries import Json, StatedDate, SummaryEntry
from node.summary_definition import OPEN_ENDED_PATTERN, SINGLE_DOSE_DAYS, SINGLE_DOSE_NAMES

_DAY_MS = 86_400_000


def is_past_single_dose(entry: SummaryEntry, now_ms: int) -> bool:
    """Tell whether a medicine has one dose, which was due more than ``SINGLE_DOSE_DAYS`` ago."""
    dosages = entry.objects("dosageInstruction", "dosage")
    has_refills = any(values_at(entry.resource, "dispenseRequest.numberOfRepeatsAllowed"))
    if len(dosages) != 1 or has_refills or "on-hold" in entry.texts("status"):
        return False
    (dosage,) = dosages
    due = StatedDate.read(dosage, "timing.repeat.boundsPeriod.end", "timing.event", "timing.repeat.boundsPeriod")
    if not due.text:
        due = StatedDate.read(entry.resource, "effectivePeriod.end", "effective[x]", "authoredOn")
    return due.last_ms < now_ms - SINGLE_DOSE_DAYS * _DAY_MS and _is_once(dosage) and not _is_open_ended(dosage)


def _values(dosage: Json, *paths: str) -> list[object]:
    return [each for path in paths for each in values_at(dosage, path)]


def _is_once(dosage: Json) -> bool:
    counts = _values(dosage, "timing.repeat.count", "timing.repeat.countMax")
    events = _values(dosage, "timing.event")
    if len(events) > 1 or any(each != 1 for each in (*counts, *_values(dosage, "timing.repeat.frequency"))):
        return False
    if names := _values(dosage, "timing.code.text", "timing.code.coding.code", "timing.code.coding.display"):
        return any(str(each).lower() in SINGLE_DOSE_NAMES for each in names)
    # Beside a schedule, a count may be meant for each day, and an event as the start.
    if counts:
        return not _values(dosage, "timing.repeat.period", "timing.repeat.dayOfWeek")
    return bool(events) and not _values(dosage, "timing.repeat", "text")


def _is_open_ended(dosage: Json) -> bool:
    directions = " ".join(map(str, _values(dosage, "text", "patientInstruction", "additionalInstruction.text")))
    is_as_needed = any(_values(dosage, "asNeededBoolean", "asNeededCodeableConcept"))
    return is_as_needed or bool(re.search(OPEN_ENDED_PATTERN, directions, re.IGNORECASE))
