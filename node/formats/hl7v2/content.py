"""Tells from its segments what a message may contain. This is much quicker than its conversion."""

from collections.abc import Iterator

_RESULTS = ("DiagnosticReport", "DocumentReference", "Observation")
_TYPES_BY_SEGMENT: dict[bytes, tuple[str, ...]] = {
    **dict.fromkeys((b"AL1", b"IAM"), ("AllergyIntolerance",)),
    **dict.fromkeys((b"DG1", b"PRB"), ("Condition",)),
    **dict.fromkeys((b"OBR", b"OBX"), _RESULTS),
    **dict.fromkeys((b"RXE", b"RXG", b"RXO"), ("MedicationRequest",)),
    b"PR1": ("Procedure",),
    b"RXA": ("Immunization", "MedicationAdministration"),
    b"RXD": ("MedicationDispense",),
    b"TXA": ("DocumentReference",),
}
_TYPES_IN_KIND: dict[str, dict[bytes, tuple[str, ...]]] = {
    "ADT": {b"PV1": ("Encounter",)},
    "MDM": dict.fromkeys((b"OBR", b"OBX"), ("DocumentReference",)),
    "RDE": dict.fromkeys((b"ORC", b"OBX"), ("MedicationRequest",)),
    "VXU": dict.fromkeys((b"RXA", b"OBX"), ("Immunization",)),
}
_STATUS_FIELDS = {b"OBR": 25, b"OBX": 11}
_COMMENTS = (b"NTE", b"IAR")


def possible_types(message: bytes, kind: str) -> set[str]:
    """Return the FHIR types that a message of a ``kind``, such as ORU, may state."""
    types = _TYPES_BY_SEGMENT | _TYPES_IN_KIND.get(kind, {})
    return {each for segment in _segments(message) for each in types.get(segment[:3], ())}


def clinical_segments(message: bytes) -> dict[str, list[bytes]]:
    """Return the clinical segments with their comments, grouped by FHIR type."""
    groups = dict[str, list[bytes]]()
    types = tuple[str, ...]()
    for segment in _segments(message):
        if not segment.startswith(_COMMENTS):
            types = _TYPES_BY_SEGMENT.get(segment[:3], ())
        if types:
            groups.setdefault(types[0], []).append(segment)
    return groups


def reports_wrong_patient(message: bytes) -> bool:
    """Tell whether a result has the status W: it was sent for the wrong patient."""
    for segment in _segments(message):
        if (place := _STATUS_FIELDS.get(segment[:3])) and len(segment) > 3:
            status = b"".join(segment.split(segment[3:4], place + 1)[place : place + 1])
            if status.strip().upper().startswith(b"W"):
                return True
    return False


def _segments(message: bytes) -> Iterator[bytes]:
    """Yield the segments. Some senders break a long field into lines."""
    separator = message.lstrip()[3:4]
    lines = list[bytes]()
    for line in filter(None, map(bytes.strip, message.splitlines())):
        if lines and (line[3:4] == separator or len(line) == 3):
            yield b"\n".join(lines)
            lines = []
        lines.append(line)
    yield b"\n".join(lines)
