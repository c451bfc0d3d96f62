"""Sorts a patient's resources into the sections of an International Patient Summary (IPS), and writes their texts."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from html import escape
from typing import Any, NamedTuple

from node.formats.fhir.elements import R4_TYPES, make_codeable_concept, values_at
from node.formats.fhir.relevance import clinical_relevance_of

Json = dict[str, Any]
LOINC = "http://loinc.org"
_EMPTY_REASONS = "http://terminology.hl7.org/CodeSystem/list-empty-reason"
_NOTHING = "Nothing was found in the records that you may read. This does not mean that there is nothing."
_COLUMNS = ("Entry", "Details", "Status", "Date", "Hospital")
_DETAILS = (
    *("valueQuantity", "valueCodeableConcept", "valueString", "valueInteger", "valueBoolean", "valueDateTime"),
    *("valueRange", "valueRatio", "dataAbsentReason", "interpretation", "conclusion", "reaction.manifestation"),
    "note.text",
)
_DOSAGE_GROUPS = ("doseAndRate", "timing", "repeat")
_TYPE_SUFFIX = re.compile("(?<!Per)(Quantity|Range|Ratio|Period|Duration|Boolean|CodeableConcept)$")
_TIME_UNITS = {"s": "second", "min": "minute", "h": "hour", "d": "day", "wk": "week", "mo": "month", "a": "year"}
_STATUSES = ("status", "lifecycleStatus", "clinicalStatus", "verificationStatus")


class SummaryEntry(NamedTuple):
    """A resource with its title, and the hospital that holds it."""

    resource: Json
    title: str
    hospital: str


class SummarySection(NamedTuple):
    """An IPS section: its LOINC code, and the resources that it takes. A required one appears even if it is empty."""

    title: str
    code: str
    kinds: tuple[str, ...]
    takes: Callable[[Json], bool] = lambda _: True
    is_required: bool = False


def _has_code(path: str, *codes: str) -> Callable[[Json], bool]:
    return lambda resource: any(each in codes for each in values_at(resource, f"{path}.coding.code"))


def _is_directive(resource: Json) -> bool:
    return clinical_relevance_of(resource) == "lasting"


_is_past = _has_code("clinicalStatus", "inactive", "resolved")
_is_vital_sign = _has_code("category", "vital-signs")
_is_social = _has_code("category", "social-history")
_is_pregnancy = _has_code("code", "82810-3", "11778-8", "11779-6", "11780-4")


def _is_result(resource: Json) -> bool:
    has_section = _is_vital_sign(resource) or _is_social(resource) or _is_pregnancy(resource)
    return resource["resourceType"] != "Observation" or not has_section


SECTIONS = (
    SummarySection("Alerts", "104605-1", ("Flag",)),
    SummarySection("Allergies and intolerances", "48765-2", ("AllergyIntolerance",), is_required=True),
    SummarySection("Medication summary", "10160-0", ("MedicationRequest", "MedicationStatement"), is_required=True),
    SummarySection("Problem list", "11450-4", ("Condition",), lambda each: not _is_past(each), is_required=True),
    SummarySection("Advance directives", "42348-3", ("Consent", "ServiceRequest"), _is_directive),
    SummarySection("Medical devices", "46264-8", ("DeviceUseStatement", "Device")),
    SummarySection("Immunizations", "11369-6", ("Immunization",)),
    SummarySection("History of procedures", "47519-4", ("Procedure",)),
    SummarySection("Results", "30954-2", ("Observation", "DiagnosticReport"), _is_result),
    SummarySection("Vital signs", "8716-3", ("Observation",), _is_vital_sign),
    SummarySection("History of past problems", "11348-0", ("Condition",), _is_past),
    SummarySection("History of pregnancy", "10162-6", ("Observation",), _is_pregnancy),
    SummarySection("Social history", "29762-2", ("Observation",), _is_social),
    SummarySection("Plan of care", "18776-5", ("CarePlan",)),
)
SUMMARY_TYPES = tuple(dict.fromkeys(kind for section in SECTIONS for kind in section.kinds))


def build_sections(entries: Sequence[SummaryEntry], notices: Mapping[str, str]) -> Iterator[Json]:
    """Yield the sections of the Composition. ``notices`` say, by resource type, what a section may lack.

    An empty section never states "none known": the patient may have excluded records.
    """
    for section in SECTIONS:
        own = [each for each in entries if each.resource["resourceType"] in section.kinds]
        own = [each for each in own if section.takes(each.resource)]
        remarks = list(dict.fromkeys(notices[kind] for kind in section.kinds if kind in notices))
        head = {"title": section.title, "code": make_codeable_concept(LOINC, section.code)}
        if own:
            references = [{"reference": f"{each.resource['resourceType']}/{each.resource['id']}"} for each in own]
            yield head | {"text": build_narrative(remarks, _format_table(own)), "entry": references}
        elif section.is_required or remarks:
            reason = make_codeable_concept(_EMPTY_REASONS, "unavailable")
            yield head | {"text": build_narrative(remarks or [_NOTHING]), "emptyReason": reason}


def build_narrative(paragraphs: Sequence[str], markup: str = "") -> Json:
    """Return a Narrative with plain paragraphs, followed by XHTML."""
    text = "".join(f"<p>{_escape(each)}</p>" for each in paragraphs)
    return {"status": "generated", "div": f'<div xmlns="http://www.w3.org/1999/xhtml">{text}{markup}</div>'}


def _escape(text: str) -> str:
    return escape("".join(each if each.isprintable() else " " for each in text))


def _format_table(entries: Sequence[SummaryEntry]) -> str:
    rows = ["".join(f"<th>{each}</th>" for each in _COLUMNS)]
    rows += ["".join(f"<td>{_escape(cell)}</td>" for cell in _format_cells(each)) for each in entries]
    return f"<table>{''.join(f'<tr>{row}</tr>' for row in rows)}</table>"


def _format_cells(entry: SummaryEntry) -> tuple[str, ...]:
    resource = entry.resource
    elements = R4_TYPES[entry.resource["resourceType"]]
    dosages = (*values_at(resource, "dosageInstruction"), *values_at(resource, "dosage"))
    details = [*map(_format_dosage, dosages), _format_values(resource, *_DETAILS)]
    details += [f"criticality {each}" for each in values_at(resource, "criticality")]
    for part in values_at(resource, "component"):
        details.append(f"{_format_values(part, 'code')}: {_format_values(part, *_DETAILS)}")
    dates = (_format_values(resource, path) for path in (*elements.happened, *elements.written))
    return (
        f"Do not give or perform: {entry.title}" if resource.get("doNotPerform") else entry.title,
        "; ".join(filter(None, details)),
        _format_values(resource, *_STATUSES),
        next(filter(None, dates), ""),
        entry.hospital,
    )


def _format_dosage(element: Any) -> str:
    """Format every element of a Dosage, or of a part of it. Its text alone often lacks the dose or the maximum."""
    if not isinstance(element, dict):
        return str(element)
    parts = [_format_values(element, "text")]
    done = {"id", "text"}
    if "period" in element:
        times, period = (_format_span(element, name) for name in ("frequency", "period"))
        unit = _format_values(element, "periodUnit")
        unit = _TIME_UNITS[unit] + "s" * (period != "1") if unit in _TIME_UNITS else unit
        parts.append(f"{'once' if times in ('', '1') else f'{times} times'} every {period} {unit}")
        done |= {"frequency", "frequencyMax", "period", "periodMax", "periodUnit"}
    for name in (name for name in element if name not in done and element[name] is not False):
        label = re.sub("(?=[A-Z])", " ", _TYPE_SUFFIX.sub("", name)).lower()
        if name in _DOSAGE_GROUPS:
            # Several entries state one dose in several ways. They never add up.
            parts.append(", also stated as ".join(map(_format_dosage, values_at(element, name))))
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
        return str(value)
    if "value" in value:
        return f"{value.get('comparator', '')}{value['value']} {value.get('unit') or value.get('code', '')}".strip()
    for first, between, last in (("start", "to", "end"), ("low", "to", "high"), ("numerator", ":", "denominator")):
        if first in value or last in value:
            return f"{_format_values(value, first) or '…'} {between} {_format_values(value, last) or '…'}"
    return next(
        (str(each) for path in ("text", "coding.display", "coding.code") for each in values_at(value, path)), ""
    )
