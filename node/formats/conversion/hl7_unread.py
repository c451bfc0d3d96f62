"""Finds the text of clinical HL7 v2 segments that has no place in FHIR. ``also_sent`` keeps it with its fact.

docs/rules/conversion.md lists all other fields, each with the reason why it is left out.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from caretrace.clinical.interpretations import INTERPRETATION_CODES
from node.formats.analysis.classification import category_of_code
from node.formats.conversion.also_sent import UnreadText, name_unreadable_times
from node.formats.conversion.datatypes import concept_name
from node.formats.conversion.hl7_values import PERSONAL_TYPES, Hl7Segment, find_test_labels
from node.formats.conversion.settings import ConversionSettings

ALLERGEN_TYPES = {"DA": "medication", "DRUG": "medication", "FA": "food", "FOOD": "food", "EA": "environment"}

_FIELDS = {
    "AL1": {2: "Kind of allergen"},
    "DG1": {4: "Description"},
    "IAM": {
        2: "Kind of allergen",
        8: "Reason for the entry",
        9: "Kind of sensitivity",
        10: "Allergen group",
        12: "Onset",
        16: "Alert device",
        17: "Status",
        27: "Clinician's term",
    },
    "OBR": {
        12: "Hazard",
        13: "Clinical information",
        15: "Specimen",
        27: "Timing",
        31: "Reason for the study",
        39: "Collector's comment",
        44: "Procedure",
        45: "Procedure modifier",
        46: "Ordered as",
        47: "Performed as",
        48: "Reason for the repeat",
        50: "Part of",
    },
    "OBX": {8: "Flag", 17: "Method", 20: "Site", 32: "Reason for no value"},
    "ORC": {7: "Timing", 16: "Reason", 25: "Order status"},
    "PR1": {4: "Description", 9: "Anaesthesia", 15: "Diagnosis", 16: "Modifier", 18: "Tissue"},
    "PRB": {
        10: "Classification",
        11: "Managed by",
        12: "Persistence",
        17: "Onset",
        18: "Ranking",
        19: "Certainty",
        21: "Patient's awareness",
        22: "Prognosis",
        23: "Patient's awareness of the prognosis",
        26: "Severity",
        27: "Perspective",
        28: "Kind of statement",
    },
    "RXA": {8: "Form", 9: "Note", 12: "Given per", 13: "Strength", 17: "Manufacturer", 18: "Refusal", 19: "Indication"},
    "RXC": {5: "Strength of a component", 7: "Component", 8: "Volume for that strength"},
    "RXE": {1: "Timing", 21: "Pharmacy's instructions", 31: "Also called", 35: "Legal schedule", 37: "Alternative"},
    "RXO": {
        1: "Requested medicine",
        5: "Requested form",
        6: "Instructions to the pharmacy",
        17: "Requested per",
        20: "Indication",
        24: "Also called",
    },
    "RXR": {1: "Route", 2: "Site", 3: "Device", 4: "Method", 5: "Routing", 6: "Site modifier"},
    "SPM": {
        5: "Specimen",
        6: "Additive",
        7: "Collection method",
        8: "Source site",
        9: "Site modifier",
        10: "Collection site",
        11: "Role of the specimen",
        14: "Specimen",
        16: "Hazard",
        22: "Specimen quality",
        23: "Specimen suitability",
        28: "Container condition",
    },
    "TQ1": {9: "Priority", 10: "Condition", 11: "Instruction"},
    "TXA": {21: "Reason for the change"},
}
"""The fields that a mapper does not read, or not always, with their names for readers."""
_TIMES = {
    "AL1": (6,),
    "DG1": (5,),
    "IAM": (11, 13),
    "OBR": (7,),
    "OBX": (14,),
    "ORC": (15,),
    "PR1": (5,),
    "PRB": (7, 9, 16),
    "RXA": (3,),
    "TQ1": (7, 8),
    "TXA": (4,),
}
"""The fields that date a fact. They are kept only if they cannot be read."""
_PLAIN_TEXTS = {
    *(("DG1", 4), ("IAM", 8), ("IAM", 12), ("PR1", 4), ("PRB", 17)),
    *(("SPM", 14), ("TQ1", 10), ("TQ1", 11), ("TXA", 21)),
}
# Fields of the type TQ. Only their condition and their text are kept.
_OLD_TIMINGS = {("OBR", 27), ("ORC", 7), ("RXE", 1)}
# Amounts, each with the number of the field that has its unit.
_UNIT_FIELDS = {("RXA", 13): 14, ("RXC", 5): 6, ("RXC", 8): 9}
_OLD_SPECIMEN = ("OBR", 15)
"""Each of its components is a coded value."""
# The values that a mapper has converted. Any other value of these fields is kept as text.
_CONVERTED_CODES: Mapping[tuple[str, int], Collection[str]] = {
    ("AL1", 2): ALLERGEN_TYPES,
    ("IAM", 2): ALLERGEN_TYPES,
    ("IAM", 17): ("C", "I", "U"),
    ("OBX", 8): INTERPRETATION_CODES,
}
_FUNDING_CODES = ("64994-7", "30963-3")
"""An OBX that says who pays for a vaccine."""
_DOSE_NUMBERS = ("30973-2", "59782-3")
"""An OBX that counts the doses of a vaccine series."""
_REASONS = {("OBR", 31), ("PR1", 15), ("RXA", 19), ("RXO", 20)}
"""With a code, these are diagnoses. In words alone, they may be a question or a direction, such as "for pain"."""
_DIAGNOSIS_SYSTEMS = ("I9", "I10", "ICD")
_CATEGORIES_OF_VACCINE_FINDINGS = {"30945-0": "condition", "59784-9": "condition", "75505-8": "laboratory"}
"""A contraindication, a past disease, and a proven immunity."""


def read_unread_fields(segments: Iterable[Hl7Segment]) -> Iterator[UnreadText]:
    """Yield what the listed fields of some segments say."""
    for segment in segments:
        yield from name_unreadable_times(map(segment.value, _TIMES.get(segment.name, ())))
        for number, name in _FIELDS.get(segment.name, {}).items():
            for components in segment.repetitions(number):
                if components[0].upper() not in _CONVERTED_CODES.get((segment.name, number), ()):
                    codes = ((components[2], components[0]), (components[5], components[3]))
                    is_coded = bool(components[0] and (components[1] or components[2]))
                    category = "condition" if is_coded and (segment.name, number) in _REASONS else ""
                    for text in _texts_of(segment, number, components):
                        yield UnreadText(name, text, codes, category=category)


def _texts_of(segment: Hl7Segment, number: int, components: list[str]) -> list[str]:
    field = (segment.name, number)
    if field in _PLAIN_TEXTS:
        return ["^".join(components).strip("^")]
    if field in _OLD_TIMINGS:
        return components[6:8]
    if field in _UNIT_FIELDS:
        return [f"{components[0]} {segment.unit(_UNIT_FIELDS[field])}".strip()]
    if field == _OLD_SPECIMEN:
        return [name for component in components for name in _names_of(component.split("&"))]
    return _names_of(components)


def _names_of(coded: list[str]) -> list[str]:
    """Return the texts of a coded value, or else its code. Senders also put whole sentences in the code's place."""
    code = coded[0]
    text = "".join(coded[1:2]) or "".join(coded[4:5])
    original_text = "".join(coded[8:9])
    names = [*filter(None, (text, original_text))]
    return [code, *names] if " " in code or not names else names


def read_comments(segments: Iterable[Hl7Segment]) -> Iterator[UnreadText]:
    """Yield the comments of some segments."""
    return (UnreadText("Comment", "\n".join(segment.comments).strip()) for segment in segments if segment.comments)


def read_order_observations(segments: Iterable[Hl7Segment], settings: ConversionSettings) -> Iterator[UnreadText]:
    """Yield the OBX segments that describe a prescription or a vaccination, such as the weight for a dose."""
    for segment in (segment for segment in segments if segment.name == "OBX"):
        is_funding = segment.value(3) in _FUNDING_CODES or "funding" in segment.text(3).casefold()
        is_withdrawn = segment.code(11) in ("D", "W")
        if is_funding or is_withdrawn or segment.code(2) in (*PERSONAL_TYPES, "ED", "RP"):
            continue
        is_coded = segment.code(2) in ("CE", "CWE", "CNE")
        value = ", ".join(map(concept_name, segment.concepts(5))) if is_coded else segment.text(5)
        coded = (*segment.repetitions(3), *segment.repetitions(5))
        codes = tuple((parts[first + 2], parts[first]) for parts in coded for first in (0, 3))
        # A comment is as sensitive as its test, so they are one text.
        amount = value and f"{value} {segment.unit(6)}".strip()
        if said := "; ".join(filter(None, (amount, *segment.comments))):
            text = f"{concept_name(segment.concept(3))}: {said}"
            yield UnreadText("Observed", text, codes, find_test_labels([segment], settings), _category_of(segment))


def _category_of(observation: Hl7Segment) -> str:
    """Return the category of an order's OBX; none if it may be a direction, or a detail such as a dose's number."""
    code = observation.value(3)
    category = _CATEGORIES_OF_VACCINE_FINDINGS.get(code) or category_of_code(code)
    if category and code[0].isdecimal():  # A local "PT" is a clotting time, and not the code of physiotherapy.
        return category
    if observation.value(5, 3).upper().startswith(_DIAGNOSIS_SYSTEMS) or "diagnos" in observation.text(3).casefold():
        return "condition"
    is_measured = observation.code(2) in ("NM", "SN") or observation.value(6) or observation.value(7)
    return "laboratory" if is_measured and code not in _DOSE_NUMBERS else ""
