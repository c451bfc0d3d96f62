"""Writes the text of a summary's sections.

Many viewers show only this XHTML, so a clinical element that it omits is lost to the reader. Therefore the module omits
only the elements in ``_NOT_CLINICAL``, and prints all others, also those that it does not know. A value that it cannot
print, such as an attachment, reads "(see the entry)".

* A *row* has the entries that say the same, and the first stands for all. Each *group* of rows, such as "Not current",
  is a table. ``sections`` decides about rows and groups.
* A row's details begin with its warnings, each after "Check:". The elements that are clear without a name, such as a
  result's value, come before those that need one.
* A dosage is printed with all its elements, because its text alone often lacks the dose or the maximum.
* Different tests with one name also show their codes.
* All text from records is escaped.

Example: the dosage ``{"text": "With food", "asNeededBoolean": true, "maxDosePerAdministration": {"value": 2, "unit":
"tablets"}}`` reads "With food, as needed, max dose per administration 2 tablets".
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from decimal import Decimal
from html import escape
from typing import Any

from caretrace.text import printable
from node.formats.fhir.elements import R4_TYPES, values_at
from node.formats.fhir.narrative_names import narrative_of_unnamed
from node.formats.summary.entries import Json, RowGroup, SummaryEntry, SummaryRow, name_concept
from node.formats.summary.timing import format_events, format_weekdays
from node.formats.text_extraction import from_base64
from node.summary_definition import VISIT_CANCELLATION_NOTES

_COLUMNS = ("Entry", "Details", "Status", "Date", "Hospital")
_DETAILS = (
    *("valueQuantity", "valueCodeableConcept", "valueString", "valueInteger", "valueBoolean", "valueDateTime"),
    *("valueRange", "valueRatio", "dataAbsentReason", "interpretation", "conclusion"),
    *("bodySite", "severity", "note.text", "statusReason", "reasonCode"),
)
"""These are clear without their names, and come first."""
_NOT_CLINICAL = frozenset(
    {"resourceType", "id", "meta", "language", "text", "contained", "extension", "identifier", "groupIdentifier"}
    | {"subject", "patient", "encounter", "context", "basedOn", "partOf", "result", "hasMember", "derivedFrom"}
    | {"recorder", "asserter", "author", "requester", "performer", "participant", "informationSource"}
    | {"resultsInterpreter", "serviceProvider", "location", "account", "insurance", "primarySource", "category"}
    | {"modifierExtension"}  # A row's warning has it, at whatever depth it stands.
)
"""They identify a record, or say who made it and where. All other elements are printed, also unknown ones."""
_PRINTED_APART = frozenset(
    {"code", "vaccineCode", "medicationCodeableConcept", "medicationReference", "doNotPerform", "class", "intent"}
    | {"dosage", "dosageInstruction", "reaction", "component", "note", "hospitalization", *_DETAILS}
)
"""A row's title, group or other details have them."""
_DEPTH_MAX = 6
_DIGITS_MAX = 20
_DOSAGE_GROUPS = ("doseAndRate", "timing", "repeat")
_DOSAGE_LABELS = {"boundsDuration": "for", "asNeededCodeableConcept": "as needed for"}
_TYPE_SUFFIX = re.compile(
    "(?<!Per)(Quantity|Range|Ratio|Period|Duration|Boolean|CodeableConcept|DateTime|String|Reference)$"
)
_TIME_UNITS = {"s": "second", "min": "minute", "h": "hour", "d": "day", "wk": "week", "mo": "month", "a": "year"}
_STATUSES = ("status", "lifecycleStatus", "clinicalStatus", "verificationStatus")


def build_narrative(paragraphs: Sequence[str], markup: str = "") -> Json:
    """Return a Narrative with plain paragraphs, followed by XHTML."""
    text = "".join(f"<p>{_escape(each)}</p>" for each in paragraphs)
    return {"status": "generated", "div": f'<div xmlns="http://www.w3.org/1999/xhtml">{text}{markup}</div>'}


def _escape(text: str) -> str:
    # XML has no U+FFFE and U+FFFF.
    return escape(re.sub("[\n\ufffe\uffff]", " ", printable(text, " ")))


def format_rows(rows: Sequence[SummaryRow]) -> str:
    """Return a table for each group of rows."""
    markup = ""
    for group in RowGroup:
        table = _format_table([each for each in rows if each.group is group])
        markup += f"<p><b>{group.value}</b></p>{table}" if table and group.value else table
    return markup


def format_excerpt(excerpt: SummaryEntry) -> str:
    """Return a sender's own narrative as a quotation."""
    files = values_at(excerpt.resource, "content.attachment.data")
    lines = [line for each in files for line in from_base64(str(each)).decode(errors="replace").splitlines()]
    heading = f"Original text: {excerpt.title} ({excerpt.hospital}, {excerpt.date.day or 'date not stated'})"
    return f"<p><b>{_escape(heading)}</b></p><blockquote><p>{'<br/>'.join(map(_escape, lines))}</p></blockquote>"


def _format_table(rows: Sequence[SummaryRow]) -> str:
    lines = ["".join(f"<th>{each}</th>" for each in _COLUMNS)]
    ambiguous_titles = _find_ambiguous_titles(rows)
    lines += [
        "".join(
            f"<td>{'<br/>'.join(map(_escape, cell.splitlines()))}</td>"
            for cell in _format_cells(each, ambiguous_titles)
        )
        for each in rows
    ]
    return f"<table>{''.join(f'<tr>{line}</tr>' for line in lines)}</table>" if rows else ""


def _find_ambiguous_titles(rows: Sequence[SummaryRow]) -> set[str]:
    """Return the names that several tests have."""
    codes = defaultdict[str, set[str]](set)
    for entry in (row.entries[0] for row in rows):
        if code := _test_code_of(entry):
            codes[entry.title].add(code)
    return {title for title, its_codes in codes.items() if len(its_codes) > 1}


def _test_code_of(entry: SummaryEntry) -> str:
    return str(next(values_at(entry.resource, "code.coding.code"), "")) if entry.kind == "Observation" else ""


def _format_cells(row: SummaryRow, ambiguous_titles: Collection[str]) -> tuple[str, ...]:
    entry = row.entries[0]
    if row.is_blank:
        return (entry.title, *[""] * len(_COLUMNS[1:]))
    resource = entry.resource
    title = entry.title
    if resource.get("doNotPerform") and row.group.has_entries:
        title = f"Do not give or perform: {title}"
    if title in ambiguous_titles and (code := _test_code_of(entry)):
        title = f"{title} ({code})"
    elements = R4_TYPES[entry.kind]
    dates = (_format_values(resource, path) for path in (*elements.happened, *elements.written))
    date = row.date or next(filter(None, dates), "")
    return (
        title,
        "; ".join(dict.fromkeys(filter(None, _format_details(row, date)))),
        _format_values(resource, *_STATUSES),
        date,
        ", ".join(sorted({each.hospital for each in row.entries})),
    )


def _format_details(row: SummaryRow, date: str) -> Iterator[str]:
    entry = row.entries[0]
    yield from (f"Check: {warning}" for warning in row.warnings)
    visit_note = VISIT_CANCELLATION_NOTES.get(entry.visit_cancellation, "")
    yield "" if visit_note in entry.texts("note.text") else visit_note
    yield "" if (narrative := narrative_of_unnamed(entry.resource)) == entry.title else narrative
    yield from row.remarks
    yield "; ".join(map(_format_dosage, entry.objects("dosageInstruction", "dosage")))
    yield from row.supply
    yield from map(_format_reaction, entry.objects("reaction"))
    yield _format_values(entry.resource, *_DETAILS)
    for part in entry.objects("component"):
        value = f"{_format_values(part, 'code')}: {_format_values(part, *_DETAILS)}"
        yield ", ".join((value, *_format_elements(part, _PRINTED_APART)))
    obvious = {date, entry.title, "allergy"} - {""}
    repeated = {name for name in entry.resource if _format_values(entry.resource, name) in obvious}
    yield from _format_elements(entry.resource, {*_PRINTED_APART, *_STATUSES, *repeated})
    for contained in entry.objects("contained"):
        if contained.get("resourceType") in ("Medication", "Observation", "Specimen"):
            is_title = _format_values(contained, "code") == entry.title
            yield ", ".join(_format_elements(contained, ("code", "status") if is_title else ()))
    wordings = ("dosageInstruction.text", "dosage.text")
    for other in row.entries[1:]:
        yield from (f"{other.hospital}: {each}" for each in sorted(other.texts(*wordings) - entry.texts(*wordings)))
    if also_sent := dict.fromkeys(text for each in row.entries for text in each.also_sent):
        yield f"Also sent: {'; '.join(also_sent)}"


def _format_reaction(reaction: Json) -> str:
    signs = _format_values(reaction, "manifestation")
    others = _format_elements(reaction, ("manifestation", "severity"))
    details = ", ".join(filter(None, (_format_values(reaction, "severity"), *others)))
    return f"{signs} ({details})" if signs and details else signs or details


def _format_elements(holder: Json, skipped: Collection[str], depth: int = 0) -> Iterator[str]:
    """Yield each clinical element with its name."""
    for name in holder:
        if name in skipped or name in _NOT_CLINICAL or name.startswith("_"):
            continue
        if text := ", ".join(filter(None, (_format_whole(value, depth) for value in values_at(holder, name)))):
            yield f"{_label_of(name)} {text}"


def _format_whole(value: Any, depth: int) -> str:
    """Format a value of any type, with all its parts."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if not isinstance(value, dict):
        return _format_primitive(value)
    if value.keys() & {"reference", "display"} or ("identifier" in value and value.keys() <= {"identifier", "type"}):
        return _format_values(value, "display")
    if value.keys() & {"data", "url"} or depth == _DEPTH_MAX:
        return "(see the entry)"
    if value.keys() & {"coding", "value"}:
        return _format_value(value)
    ends = ("start", "end", "low", "high", "numerator", "denominator")
    text = _format_values(value, "text")
    own = _format_value(value)
    # A range's text usually repeats its numbers.
    is_in_text = all(
        str(number) in text for number in (*values_at(value, "low.value"), *values_at(value, "high.value"))
    )
    if text:
        own = text if is_in_text else f"{own} ({text})"
    return " ".join(filter(None, (own, *_format_elements(value, (*ends, "system"), depth + 1))))


def _label_of(name: str) -> str:
    stem = name if name == "referenceRange" else _TYPE_SUFFIX.sub("", name)
    return re.sub("(?=[A-Z])", " ", stem).lower()


def _format_dosage(element: Any) -> str:
    """Format every element of a Dosage, or of a part of it. Its text alone often lacks the dose or the maximum."""
    if not isinstance(element, dict):
        return str(element)
    parts = [_format_values(element, "text")]
    done = {"id", "text", "modifierExtension"}
    if "period" in element:
        times, period = (_format_span(element, name) for name in ("frequency", "period"))
        unit = _format_values(element, "periodUnit")
        unit = _TIME_UNITS[unit] + "s" * (period != "1") if unit in _TIME_UNITS else unit
        parts.append(f"{'once' if times in ('', '1') else f'{times} times'} every {period} {unit}")
        done |= {"frequency", "frequencyMax", "period", "periodMax", "periodUnit"}
    if days := format_weekdays([*map(str, values_at(element, "dayOfWeek"))]):
        parts.append(days)
        done.add("dayOfWeek")
    if events := format_events([*map(str, values_at(element, "when"))], _format_values(element, "offset")):
        parts.append(events)
        done |= {"when", "offset"}
    for name in (name for name in element if name not in done and element[name] is not False):
        label = _label_of(name)
        if name in _DOSAGE_GROUPS:
            # Several entries state one dose in several ways. They never add up.
            parts.append(", also stated as ".join(map(_format_dosage, values_at(element, name))))
        elif name in _DOSAGE_LABELS:
            parts.append(f"{_DOSAGE_LABELS[name]} {_format_values(element, name) or '(see the entry)'}")
        elif element[name] is True:
            parts.append(label)
        else:
            parts.append(f"{label} {_format_values(element, name) or '(see the entry)'}")
    return ", ".join(filter(None, parts))


def _format_span(repeat: Json, name: str) -> str:
    least = _format_values(repeat, name)
    most = _format_values(repeat, f"{name}Max")
    return f"{least or 'up'} to {most}" if most else least


def _format_values(element: Json, *paths: str) -> str:
    return ", ".join(filter(None, (_format_value(each) for path in paths for each in values_at(element, path))))


def _format_value(value: Any) -> str:
    """Format a primitive, a Quantity, a Period, a Range, a Ratio or a CodeableConcept."""
    if not isinstance(value, dict):
        return _format_primitive(value)
    if "value" in value:
        amount = _format_primitive(value["value"])
        return f"{value.get('comparator', '')}{amount} {value.get('unit') or value.get('code', '')}".strip()
    for first, between, last in (("start", "to", "end"), ("low", "to", "high"), ("numerator", ":", "denominator")):
        if first in value or last in value:
            return f"{_format_values(value, first) or '…'} {between} {_format_values(value, last) or '…'}"
    return name_concept(value)


def _format_primitive(value: object) -> str:
    """Write a number such as 5E+2 without its exponent. It keeps its digits: 0.040 is more precise than 0.04."""
    if isinstance(value, Decimal | float) and abs((number := Decimal(str(value))).adjusted()) <= _DIGITS_MAX:
        return format(number, "f")
    return str(value)
