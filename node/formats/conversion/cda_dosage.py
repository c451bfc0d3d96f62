"""Reads the dosage of a CDA ``substanceAdministration``. What FHIR cannot state exactly stays in the text."""

from decimal import Decimal
from xml.etree.ElementTree import Element

from node.formats.conversion.cda_values import CdaValueReader, read_attribute
from node.formats.conversion.datatypes import is_valid_range
from node.formats.conversion.facts import Json, UnconvertibleError

_PERIOD_UNITS = ("s", "min", "h", "d", "wk", "mo", "a")
_PER_DAY = {"h": 24, "d": 1}
# HL7's timing events, which FHIR has too: bedtime, waking, and with (C), before (AC) or after (PC) a meal. A final M, D
# or V is breakfast, lunch or dinner.
_EVENTS = ("HS", "WAKE", "C", "CM", "CD", "CV", "AC", "ACM", "ACD", "ACV", "PC", "PCM", "PCD", "PCV")
# LOINC's code for directions in free text.
_FREE_TEXT_SIG = "76662-6"
_DOSES = {"doseQuantity": "dose", "doseQuantity/low": "lowest dose", "doseQuantity/high": "highest dose"}
_UNITS = frozenset(("g", "gm", "mg", "mcg", "ug", "ml"))
_ROUNDING = Decimal("0.05")


def read_dosage(values: CdaValueReader, entry: Element) -> Json:
    """Return a Dosage.

    Raises:
        UnconvertibleError: it has several steps, and no text describes them.
    """
    parts = entry.findall("entryRelationship[@typeCode='COMP']/substanceAdministration")
    sigs = [each for each in parts if read_attribute(each, "code", "code") == _FREE_TEXT_SIG]
    instructions = entry.iterfind("entryRelationship[@typeCode='SUBJ']/act[@moodCode='INT']/text")
    text = "; ".join(filter(None, (values.read_text(each.find("text")) for each in sigs)))
    found: Json = {
        "text": _format_fields(text or values.read_text(entry.find("text"))),
        "patientInstruction": "; ".join(filter(None, map(values.read_text, instructions))),
        "route": values.read_concept(entry.find("routeCode")),
        "site": values.read_concept(entry.find("approachSiteCode")),
        **_read_as_needed(values, entry),
    }
    if _has_steps(entry, parts):
        if not found["text"]:
            raise UnconvertibleError("a medicine has a split or tapered dose without a text")
        return found
    repeat = _read_repeat(values, entry)
    dose = _read_dose(values, entry)
    unread = [] if dose else [_as_written(entry, path, name) for path, name in _DOSES.items()]
    unread += [] if "period" in repeat else [_as_written(entry, "effectiveTime/period", "period")]
    unread += [_as_written(entry, "effectiveTime/width", "duration")]
    events = (read_attribute(each, ".", "code") for each in entry.iterfind("effectiveTime/event"))
    unread += [f"time as sent: {each}" for each in events if each not in ("", *_EVENTS)]
    # Some vendors put the interval between doses here.
    rate = _positive(values.read_quantity(entry.find("rateQuantity")))
    limit = {name: values.read_quantity(entry.find(f"maxDoseQuantity/{name}")) for name in ("numerator", "denominator")}
    return found | {
        "text": "; ".join(filter(None, (found["text"], *unread))),
        "timing": {"repeat": repeat},
        "doseAndRate": [dose | {"rateQuantity": rate if "/" in rate.get("unit", "") else None}],
        "maxDosePerPeriod": limit if all(map(_positive, limit.values())) else None,
    }


def _format_fields(text: str) -> str:
    """Write a program's ``dose:5 mg|route:ORAL`` like a row of the narrative. Any other text stays as it is."""
    fields = [each.strip().partition(":") for each in text.strip("|").split("|")]
    if len(fields) < 2 or not all(colon and name.replace(" ", "").isalpha() for name, colon, _ in fields):
        return text
    # One vendor writes the unit in place of the amount. The entry has the dose.
    stated = ((name, value.strip()) for name, _, value in fields if not _UNITS.issuperset(value.lower().split()))
    return "; ".join(f"{name[0].upper()}{name[1:]}: {value}" for name, value in stated)


def has_only_unread_values(text: str) -> bool:
    """Tell whether a dosage's text has no directions, but only the coded values that FHIR cannot state."""
    # ``read_dosage`` and ``_as_written`` write these words.
    return all(" as sent: " in each for each in text.split("; "))


def _has_steps(entry: Element, parts: list[Element]) -> bool:
    """Tell whether one dose and one schedule would misstate the entry."""
    schedules = ("effectiveTime/comp", "effectiveTime[@operator='E']", "effectiveTime/offset//*[@value]")
    return (
        any(each.find("doseQuantity[@value]") is not None or each.find("doseQuantity/*") is not None for each in parts)
        or any(entry.find(path) is not None for path in schedules)
        or len(entry.findall("effectiveTime/period[@value]")) > 1
    )


def _positive(quantity: Json) -> Json:
    """Systems write 0 or -1 for an unknown amount."""
    return quantity if quantity and quantity["value"] > 0 else {}


def _read_dose(values: CdaValueReader, entry: Element) -> Json:
    dose = entry.find("doseQuantity")
    if found := _positive(values.read_quantity(dose) or values.read_quantity(entry.find("doseQuantity/center"))):
        unit = found["unit"] or read_attribute(entry, "administrationUnitCode", "displayName")
        return {"doseQuantity": found | {"unit": unit}}
    ends = values.read_range(dose)
    return {"doseRange": ends} if any(map(_positive, ends.values())) and is_valid_range(ends) else {}


def _as_written(entry: Element, path: str, name: str) -> str:
    value, unit = (read_attribute(entry, path, each) for each in ("value", "unit"))
    is_stated = value or (name == "period" and unit not in ("", *_PERIOD_UNITS))
    return f"{name} as sent: {f'{value} {unit}'.strip()}" if is_stated else ""


def _read_repeat(values: CdaValueReader, entry: Element) -> Json:
    events = {"when": [code for each in entry.iterfind("effectiveTime/event") if (code := each.get("code")) in _EVENTS]}
    period = entry.find("effectiveTime/period")
    exact = values.read_quantity(period)
    ends = values.read_range(period)
    low = ends.get("low", exact)
    high = ends.get("high", exact)
    spread = values.read_quantity(entry.find("effectiveTime/period/standardDeviation")) or low | {"value": 0}
    if not (low and high and low["unit"] == high["unit"] == spread["unit"] and low["unit"] in _PERIOD_UNITS):
        return events
    shortest = low["value"] - spread["value"]
    longest = high["value"] + spread["value"]
    unit = low["unit"]
    if not 0 < shortest <= longest:
        return events
    # C-CDA writes "three times a day" as a period of 8 hours whose exact times the institution chooses.
    times = _PER_DAY.get(unit, 0) / shortest
    is_count = shortest == longest and 1 <= round(times) <= 4 and abs(times - round(times)) < _ROUNDING
    if is_count and read_attribute(entry, "effectiveTime[period]", "institutionSpecified") == "true":
        return events | {"frequency": round(times), "period": 1, "periodUnit": "d"}
    return events | {
        "frequency": 1,
        "period": shortest,
        "periodMax": longest if longest > shortest else None,
        "periodUnit": unit,
    }


def _read_as_needed(values: CdaValueReader, entry: Element) -> Json:
    for criterion in entry.iterfind("precondition/criterion"):
        if reason := values.read_concept(criterion.find("value"), criterion.find("text")):
            is_reason = reason.get("text", "").casefold() not in ("as needed", "prn")
            return {"asNeededCodeableConcept": reason} if is_reason else {"asNeededBoolean": True}
        # HL7 writes "as needed" without a reason so. Some vendors give every medicine an unknown (UNK) precondition.
        if criterion.find("value[@nullFlavor='NI']") is not None:
            return {"asNeededBoolean": True}
    return {}
