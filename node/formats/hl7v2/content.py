"""Tells from its segments what a message may contain. This is much quicker than its conversion."""

from collections.abc import Iterator, Mapping
from datetime import date

from node.formats.hl7v2.charsets import Hl7File
from node.formats.hl7v2.segments import segments_of

_RESULTS = ("DiagnosticReport", "DocumentReference", "Observation")
_TYPES_BY_SEGMENT: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("AL1", "IAM"), ("AllergyIntolerance",)),
    **dict.fromkeys(("DG1", "PRB"), ("Condition",)),
    **dict.fromkeys(("OBR", "OBX"), _RESULTS),
    **dict.fromkeys(("RXE", "RXG", "RXO"), ("MedicationRequest",)),
    "PR1": ("Procedure",),
    "RXA": ("Immunization", "MedicationAdministration"),
    "RXD": ("MedicationDispense",),
    "TXA": ("DocumentReference",),
}
# What a segment holds instead in one type of message.
_TYPES_IN_KIND: dict[str, dict[str, tuple[str, ...]]] = {
    "ADT": {"PV1": ("Encounter",)},
    "MDM": dict.fromkeys(("OBR", "OBX"), ("DocumentReference",)),
    "RDE": dict.fromkeys(("ORC", "OBX"), ("MedicationRequest",)),
    "VXU": dict.fromkeys(("RXA", "OBX"), ("Immunization",)),
}
_STATUS_FIELDS = {"OBR": 25, "OBX": 11}
_TIME_FIELDS = {"OBR": 7, "OBX": 14}
_MESSAGE_TYPE_FIELD = {"MSH": 8}  # MSH-9, because the first separator counts as a field.
_AVAILABILITY_FIELD = {"TXA": 19}
_COMMENTS = (b"NTE", b"IAR")


def possible_types(message: bytes, kind: str) -> set[str]:
    """Return the FHIR types that a message of a ``kind``, such as ORU, may state."""
    types = _TYPES_BY_SEGMENT | _TYPES_IN_KIND.get(kind, {})
    return {each for segment in Hl7File.of(message).segments for each in types.get(segment[:3], ())}


def clinical_segments(message: bytes) -> dict[str, list[bytes]]:
    """Return the clinical segments with their comments, grouped by FHIR type."""
    groups = dict[str, list[bytes]]()
    types = tuple[str, ...]()
    for segment in segments_of(message):
        if not segment.startswith(_COMMENTS):
            types = _TYPES_BY_SEGMENT.get(segment[:3].decode("latin-1"), ())
        if types:
            groups.setdefault(types[0], []).append(segment.rstrip())
    return groups


def reports_wrong_patient(message: bytes) -> bool:
    """Tell whether a result has the status W, or a document is cancelled: it may be another patient's."""
    has_event = any(each.upper()[4:7] == "T11" for each in _fields(message, _MESSAGE_TYPE_FIELD))
    has_status = any(each.upper()[:2] == "CA" for each in _fields(message, _AVAILABILITY_FIELD))
    return has_event or has_status or "W" in result_statuses(message)


def result_statuses(message: bytes) -> set[str]:
    """Return the statuses of a message's orders and results, such as F."""
    return {each[:1].upper() for each in _fields(message, _STATUS_FIELDS)}


def has_corrected_order(message: bytes) -> bool:
    """Tell whether a whole report is corrected."""
    return "C" in map(str.upper, _fields(message, {"OBR": _STATUS_FIELDS["OBR"]}))


def earliest_observation_day(message: bytes) -> date | None:
    """Return the earliest day in OBR-7 and OBX-14; None if there is none, an order has none, or one is invalid."""
    if "" in _fields(message, {"OBR": _TIME_FIELDS["OBR"]}):
        return None
    try:
        return min((date.fromisoformat(each[:8]) for each in _fields(message, _TIME_FIELDS) if each), default=None)
    except ValueError:
        return None


def _fields(message: bytes, places: Mapping[str, int]) -> Iterator[str]:
    for segment in Hl7File.of(message).segments:
        if (place := places.get(segment[:3])) and len(segment) > 3:
            yield "".join(segment.split(segment[3], place + 1)[place : place + 1]).strip()
