"""Recognises an order for one dose. It says neither whether that was given, nor how long it acts.

The pages have the same rules in ``node/web/pages/summary/single_doses.js``. Change both.
"""

from node.formats.fhir.elements import values_at
from node.formats.summary.entries import Json, StatedDate, SummaryEntry
from node.summary_definition import SINGLE_DOSE_NAMES


def is_single_dose(entry: SummaryEntry) -> bool:
    """Tell whether a medicine has one dose, which is neither on hold nor kept ready for a need."""
    dosages = entry.objects("dosageInstruction", "dosage")
    if len(dosages) != 1 or _is_long_term(entry) or "on-hold" in entry.texts("status"):
        return False
    return _is_once(dosages[0]) and not any(_values(dosages[0], "asNeededBoolean", "asNeededCodeableConcept"))


def due_date_of(entry: SummaryEntry) -> StatedDate:
    """Return when a single dose was due, or else ordered."""
    (dosage,) = entry.objects("dosageInstruction", "dosage")
    due = StatedDate.read(dosage, "timing.event", "timing.repeat.boundsPeriod")
    return due if due.text else StatedDate.read(entry.resource, "effective[x]", "authoredOn", "dateAsserted")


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
