"""Reads the data types in the fields of HL7 v2 segments."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from node.formats.analysis.classification import find_context_topics
from node.formats.conversion.datatypes import Hl7Time, build_coding, build_quantity, drop_empty, parse_time
from node.formats.conversion.facts import Json
from node.formats.conversion.settings import ConversionSettings
from node.formats.hl7v2.parser import FieldReader, Hl7Message

PERSONAL_TYPES = ("AD", "XAD", "PN", "XPN", "CN", "XCN", "TN", "XTN", "CK", "CX")
"""The types of an OBX whose value is an address, a name, a telephone number or an identifier."""
_FIELDS_MAX = 50
_TEST_FIELDS = {"OBR": 4, "OBX": 3, "TXA": 2}
_CODED_FIELDS = {"DG1": 3, "OBR": 31, "OBX": 3, "PV2": 3, "RXO": 20}
"""A diagnosis, an indication or a test."""
_GENERAL_SEGMENTS = ("MSH", "PID", "PD1", "PV1", "PV2")
_GENERAL_CHARACTERS_MAX = 10_000
# HL7 writes two quotes for a value that is deleted. It is read as empty.
_NULL = '""'
_POWER = re.compile(r".*(10\^-?[0-9].*|(?<![a-z])[cdmuµ]?m\^[23](/.*)?)", re.IGNORECASE)
# A unit's code that nobody can read: digits alone, or a code of the NCI Thesaurus.
_OPAQUE_CODE = re.compile(r"[0-9]*|C[0-9]{4,}")


@dataclass(slots=True, eq=False)
class Hl7Segment:
    """A segment, with the time zone of its message and the comments (NTE) that follow it.

    ``filler_comments`` are those of them that the laboratory or the pharmacy has written itself (NTE-2).
    """

    name: str
    read_field: FieldReader = lambda _: iter(())
    zone: str = ""
    comments: list[str] = field(default_factory=list)
    filler_comments: list[str] = field(default_factory=list)
    _fields: dict[int, list[list[str]]] = field(default_factory=dict)

    def repetitions(self, field_number: int) -> list[list[str]]:
        """Return the components of each repetition of a field: at least six."""
        if field_number not in self._fields:
            found = self.read_field(field_number)
            self._fields[field_number] = [["" if part == _NULL else part for part in each] for each in found]
        return self._fields[field_number]

    def value(self, field_number: int, component: int = 1) -> str:
        """Return one of the first six components of a field."""
        return next((each[component - 1] for each in self.repetitions(field_number)), "")

    def code(self, field_number: int) -> str:
        """Return the first component in upper case."""
        return self.value(field_number).upper()

    def text(self, field_number: int) -> str:
        """Return a field with one repetition per line. Senders forget to escape a caret, as in ``10^9``."""
        return "\n".join("^".join(each).strip("^") for each in self.repetitions(field_number))

    def all_texts(self) -> list[str]:
        """Return the text of each field, from the first."""
        return [self.text(number) if self.repetitions(number) else "" for number in range(1, _FIELDS_MAX + 1)]

    def time(self, *field_numbers: int) -> Hl7Time:
        """Return the first valid time in some fields."""
        times = (parse_time(self.value(each), self.zone) for each in field_numbers)
        return next((each for each in times if each.value), Hl7Time())

    def concepts(self, field_number: int) -> list[Json]:
        """Return a CodeableConcept for each repetition."""
        return [*filter(None, map(_build_concept, self.repetitions(field_number)))]

    def concept(self, *field_numbers: int) -> Json:
        """Return the first CodeableConcept in some fields."""
        return next((found for each in field_numbers for found in self.concepts(each)), {})

    def unit(self, field_number: int) -> str:
        """Return a unit's code, or the text of a numeric code. The caret in ``mg/m^2`` separates nothing."""
        code, *others = next(iter(self.repetitions(field_number)), ["", ""])
        for each in others[:2]:
            if not _POWER.fullmatch(f"{code.rpartition('^')[2][-8:]}^{each:.20}"):
                break
            code += f"^{each}"
        return others[0] if others[0] and _OPAQUE_CODE.fullmatch(code) else code

    def quantity(self, amount: int, unit: int) -> Json:
        """Return the Quantity in two fields."""
        return build_quantity(self.value(amount), self.unit(unit))


def read_segments(message: Hl7Message, time_zone: str = "") -> list[Hl7Segment]:
    """Return the segments in their order. Each NTE becomes a comment of the segment that it is about."""
    zone = parse_time(message.first("MSH", 7)).zone or time_zone
    found = list[Hl7Segment]()
    for name, read_field in message.segments():
        segment = Hl7Segment(name, read_field, zone)
        if name == "NTE":
            found[-1].comments.append(segment.text(3))
            if segment.value(2).upper() == "L":
                found[-1].filler_comments.append(segment.text(3))
        elif name != "PRT" and not name.startswith("Z"):
            found.append(segment)
    return found


def read_general_comment(segments: Iterable[Hl7Segment]) -> str:
    """Return the filler's comments on a whole message, such as "Not fasting". Each of its orders repeats them.

    Any other may come from the registration desk, such as "Lives in a shelter", and stays in the hospital.
    """
    general = [each for each in segments if each.name in _GENERAL_SEGMENTS]
    text = "\n".join(comment for each in general for comment in each.filler_comments)
    if len(text) > _GENERAL_CHARACTERS_MAX:
        return f"{text[:_GENERAL_CHARACTERS_MAX]} [Shortened. Ask the hospital for the rest.]"
    if any({*each.comments} - {*each.filler_comments, ""} for each in general):
        return f"{text} [A comment on the patient is not shared. Ask the hospital.]".lstrip()
    return text


def find_segment(segments: Iterable[Hl7Segment], name: str) -> Hl7Segment:
    """Return the first segment with a name, or one without a name whose fields are all empty."""
    return next((each for each in segments if each.name == name), Hl7Segment(""))


def group_segments(segments: Sequence[Hl7Segment], name: str) -> list[list[Hl7Segment]]:
    """Split segments before each one with a name. The first group has those before the first one."""
    groups: list[list[Hl7Segment]] = [[]]
    for each in segments:
        groups += [[]] if each.name == name else []
        groups[-1].append(each)
    return groups


def find_segment_topics(segments: Iterable[Hl7Segment]) -> frozenset[str]:
    """Return the sensitive topics in the fields and comments of some segments."""
    texts = list[str]()
    codes = set[tuple[str, str]]()
    for each in segments:
        texts += (" ".join(each.all_texts()), *each.comments)
        if each.name in _CODED_FIELDS:
            for parts in each.repetitions(_CODED_FIELDS[each.name]):
                codes |= {(parts[2], parts[0]), (parts[5], parts[3])}
    return find_context_topics(texts, codes)


def find_test_labels(segments: Iterable[Hl7Segment], settings: ConversionSettings) -> frozenset[str]:
    """Return the labels that the hospital has set for the tests in OBR-4 and OBX-3, and the type in TXA-2."""
    tests = (
        parts for each in segments if each.name in _TEST_FIELDS for parts in each.repetitions(_TEST_FIELDS[each.name])
    )
    return settings.labels_of_tests(code for parts in tests for code in (parts[0], parts[3]))


def _build_concept(components: list[str]) -> Json:
    if not any(components[1:]):
        return drop_empty({"text": components[0]})
    codings = [build_coding(components[first + 2], components[first], components[first + 1]) for first in (0, 3)]
    text = "".join(components[8:9]) or components[1] or components[4]
    # Without a code, the alternate text has no Coding. It may be the only readable name.
    if codings[0] and not codings[1] and components[4].casefold() not in text.casefold():
        text = f"{text} ({components[4]})"
    return drop_empty({"coding": codings, "text": text})
