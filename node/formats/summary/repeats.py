"""Finds the entries that state one fact, such as a result that came by message, in a letter, and from the EHR.

Only a row's first entry is shown, so a merge must lose nothing. Entries are taken in the order of ``_detail``, the most
detailed first. One joins a row if it has the same content, and if the first entry also has its flags and notes. An
*event*, such as a result, must have the same date too. A *lasting* fact, such as an allergy, repeats at any date. Other
types, events without a date, and entries without a name never merge.
``regimen_of`` compares dosages for the rows of medicines.

The pages have the same rules in ``node/web/pages/summary`` (``repeats.js``, ``dosage.js``). Change both.
"""

import re
from collections.abc import Hashable, Iterator, Sequence
from math import inf
from typing import Any

from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import ALSO_SENT, CHANGED, ISOLATE
from node.formats.fhir.modifiers import unknown_modifiers
from node.formats.fhir.narrative_names import is_unnamed
from node.formats.summary.entries import Json, StatedDate, SummaryEntry, SummaryRow
from node.formats.summary.ranges import shows_deviation_of
from node.formats.summary.reports import locate_report_lines
from node.summary_definition import DAILY_FREQUENCIES, WRITTEN_DOSE_PATTERN

LOINC = "http://loinc.org"
# These say who recorded a fact, when and where. All other elements must agree, also unknown ones.
_PROVENANCE = re.compile(
    "id|meta|identifier|text|subject|patient|encounter|category|recorder|asserter|performer|basedOn|issued|recordedDate"
    "|primarySource|(effective|onset|performed|occurrence)(DateTime|Instant|Period)"
)
_LASTING_TYPES = ("AllergyIntolerance", "Condition", "Flag")
_EVENT_TYPES = ("Observation", "DiagnosticReport", "Procedure", "Immunization")
# Units that only count pieces, and the empty one: "1 tablet" is the dose "1".
_COUNTED_UNIT = re.compile(r"\{?(tab(lets?|letten?)?|tbl|cap(sules?)?)\}?|", re.IGNORECASE)
# An instruction that is by mouth equals one without a route. C38288 is the NCI's code for oral.
_BY_MOUTH = re.compile(r"oral( route( of administration)?)?|by mouth|po|c38288", re.IGNORECASE)
_TRAILING_ZEROS = re.compile(r"(\.[0-9]{0,9}?)0+$")
_DEPTH_MAX = 12


def merge_repeats(entries: Sequence[SummaryEntry]) -> list[SummaryRow]:
    """Return a row for each fact, the newest first. A date without a time fits each time of its day."""
    rows: list[SummaryRow] = []
    known: dict[Hashable, SummaryRow] = {}
    places = locate_report_lines(entries)
    for entry in sorted(entries, key=_detail, reverse=True):
        content = _content_of(entry), places.get(entry.reference), entry.visit_cancellation
        date = entry.date if entry.kind in _EVENT_TYPES else StatedDate()
        may_repeat = entry.kind in _LASTING_TYPES or bool(date.text)
        row = known.get((content, date.first_ms if "T" in date.text else date.day))
        if may_repeat and row and _adds_nothing(entry, row.entries[0]):
            row.entries.append(entry)
        else:
            rows.append(SummaryRow(entries=[entry]))
            known[content, date.first_ms] = known[content, date.day] = rows[-1]
    return sorted(rows, key=lambda row: -row.entries[0].date.first_ms)


def redirect_reports(entries: Sequence[SummaryEntry]) -> Iterator[SummaryEntry]:
    """Yield the entries. A report or a panel with a repeated result refers to the one that the summary has instead."""
    rows = merge_repeats([each for each in entries if each.kind in ("Observation", "DiagnosticReport")])
    kept = {each.reference: {"reference": row.entries[0].reference} for row in rows for each in row.entries[1:]}
    for entry in entries:
        redirected = {
            name: [kept.get(str(each.get("reference")), each) for each in members]
            for name in ("result", "hasMember")
            if (members := entry.objects(name))
        }
        yield entry._replace(resource=entry.resource | redirected)


def _detail(entry: SummaryEntry) -> tuple[float, ...]:
    has = entry.resource.__contains__
    is_corrected = entry.resource.get("status") in ("corrected", "amended")
    return (
        entry.kind == "Condition" and has("clinicalStatus"),
        -onset.first_ms if (onset := _onset_of(entry)).text else -inf,
        has("interpretation"),
        "T" in entry.date.text,
        has("note"),
        is_corrected,
        has("referenceRange"),
        has("extension"),
    )


def _onset_of(entry: SummaryEntry) -> StatedDate:
    return StatedDate.read(entry.resource, "onset[x]") if entry.kind == "Condition" else StatedDate()


def _adds_nothing(entry: SummaryEntry, first: SummaryEntry) -> bool:
    if _onset_of(entry).text and not _onset_of(first).text:
        return False
    if not shows_deviation_of(first, entry):
        return False
    flags = ("interpretation.coding.code",) if entry.texts("interpretation.coding.code") else ("interpretation.text",)
    return entry.texts(*flags, "note.text") <= first.texts(*flags, "note.text")


def _content_of(entry: SummaryEntry) -> Hashable:
    content = {name: value for name, value in entry.resource.items() if not _PROVENANCE.fullmatch(name)}
    for name in ("interpretation", "referenceRange", "note"):
        content.pop(name, None)
    # A letter repeats only the corrected value. A note has the earlier one too. A row has all that was also sent.
    content["extension"] = [each for each in entry.objects("extension") if each.get("url") not in (CHANGED, ALSO_SENT)]
    # The usual values are left out, so that an entry which states them equals one which says nothing.
    content["status"] = sorted(entry.texts("status") - {"final", "corrected", "amended"})
    content["clinicalStatus"] = sorted(entry.texts("clinicalStatus.coding.code") - {"active"})
    content["verificationStatus"] = sorted(entry.texts("verificationStatus.coding.code") - {"confirmed"})
    content["result"] = frozenset(entry.texts("result.reference"))
    content["modifiers"] = unknown_modifiers(entry.resource)
    content["type"] = sorted(entry.texts("type") - {"allergy"})
    loinc = [each.get("code") for each in entry.objects("code.coding") if each.get("system") == LOINC]
    if entry.extension(ISOLATE) or entry.is_susceptibility or entry.title == entry.kind or is_unnamed(entry.resource):
        content["id"] = entry.resource["id"]  # It may be about another organism, or another thing without a name.
    elif loinc and "valueQuantity" in content:
        content["code"] = loinc
    return comparable(content)


def comparable(value: Any, depth: int = 0) -> Hashable:
    """Return what a FHIR value says to a reader: a concept's names, and a quantity's number and unit."""
    if depth > _DEPTH_MAX:
        return id(value)
    if isinstance(value, list):
        return tuple(comparable(each, depth + 1) for each in value)
    if not isinstance(value, dict):
        return value if isinstance(value, Hashable) else id(value)
    if value.keys() <= {"coding", "text"} and not any(values_at(value, "coding.extension")):
        return _names_of(value)
    if "value" in value:
        value = value | {"unit": value.get("unit") or value.get("code"), "code": None, "system": None}
    return frozenset((name, comparable(each, depth + 1)) for name, each in value.items() if each is not None)


def _names_of(concept: Json) -> frozenset[str]:
    names = [*values_at(concept, "text"), *[*values_at(concept, "coding.display")][:1]]
    return frozenset(str(each).lower() for each in names or values_at(concept, "coding.code"))


def regimen_of(dosage: Json) -> Hashable:
    """Return what two instructions with the same dose have in common, however their systems write it."""
    dosage = _structure_text(dosage)
    plain = dosage | {"sequence": None, "asNeededBoolean": dosage.get("asNeededBoolean") or None}
    if isinstance(route := dosage.get("route"), dict) and any(map(_BY_MOUTH.fullmatch, _names_of(route))):
        del plain["route"]
    match dosage:
        case {"doseAndRate": [{"doseQuantity": dict(quantity)} as dose], "timing": {"repeat": {"period": _}}}:
            value, unit = _amount_of(quantity)
            quantity = quantity | {"value": value, "unit": "" if _COUNTED_UNIT.fullmatch(unit) else unit, "code": None}
            plain |= {"text": None, "doseAndRate": dose | {"doseQuantity": quantity, "type": None}}
    match dosage:
        case {"timing": {"repeat": dict(repeat)} as timing}:
            plain["timing"] = timing | {"repeat": _as_daily(repeat) | {"boundsPeriod": None}}
    return comparable(plain)


def _amount_of(quantity: Json) -> tuple[str, str]:
    number = str(quantity.get("value"))
    unit = str(quantity.get("unit") or quantity.get("code", ""))
    return _TRAILING_ZEROS.sub(r"\1", number).removesuffix("."), unit.lower()


def _structure_text(dosage: Json) -> Json:
    """Read the dose and a plain schedule from the text, where HL7 v2 has them. All other words stay, and must agree."""
    written = re.fullmatch(WRITTEN_DOSE_PATTERN, str(dosage.get("text")).lower())
    timing = dosage.get("timing", {})
    repeat = timing.get("repeat", {}) if isinstance(timing, dict) else None
    if not written or not isinstance(repeat, dict) or repeat.keys() & {"period", "frequency"}:
        return dosage
    value, unit = _amount_of({"value": written[1], "unit": written[2]})
    rest = written[3]
    match dosage.get("doseAndRate", [{"doseQuantity": {"value": value, "unit": unit}}]):
        case [{"doseQuantity": dict(quantity)} as dose] if _amount_of(quantity) == (value, unit):
            doses = [dose | {"doseQuantity": quantity | {"value": value, "unit": unit}}]
        case _:
            return dosage
    if frequency := DAILY_FREQUENCIES.get(rest):
        repeat = repeat | {"frequency": frequency, "period": 1, "periodUnit": "d"}
    return dosage | {"text": rest, "doseAndRate": doses, "timing": timing | {"repeat": repeat}}


def _as_daily(repeat: Json) -> Json:
    """Return "every 12 hours" as "twice a day"."""
    repeat = repeat | {"frequency": repeat.get("frequency", 1)}
    is_hourly = repeat["frequency"] == 1 and repeat.get("periodUnit") == "h"
    if is_hourly and repeat.get("period") in (6, 8, 12, 24) and not repeat.keys() & {"periodMax", "frequencyMax"}:
        return repeat | {"frequency": 24 // repeat["period"], "period": 1, "periodUnit": "d"}
    return repeat
