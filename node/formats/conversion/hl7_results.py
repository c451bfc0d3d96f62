"""Maps the results of an HL7 v2 message: each OBX to an Observation or a document, and each OBR to a report.

An *order* is an OBR with the OBX segments after it. A *result* is those of its OBX segments that have the same test
(OBX-3), *sub-id* (OBX-4) and time, because senders split one text into many *lines*. A result that holds a file becomes
a DocumentReference. One that cannot be converted becomes a gap, and the others are still mapped.

* A result's *key* lets a later message correct it. It is the order's number (the filler's OBR-3, or else the placer's
  OBR-2), the order's test, time and parent, and the result's own test and sub-id. Without a number there is no key, so
  a correction cannot find the earlier result, and adds a gap.
* Its *stage* says how final it is. One corrected line corrects the whole result. Otherwise the least final line counts.
* An addendum has its text in its key, so that it does not replace the report that it adds to.
* An order's *parent* (OBR-26) is an earlier result, usually the organism of a culture. A susceptibility means nothing
  without that organism, so its name includes it.
* Other senders put organisms and susceptibilities into one order, and *group* them only by their sub-ids. Then each
  name includes its sub-id. It does not include the organism, because some senders only count with the sub-id.
* A value becomes a quantity only if it is clearly one number. Otherwise it stays text, with its unit.
* Each result gets the labels of its order. It does not get those of the results beside it, except for genetics.
* *Unread* texts are fields that have no place in FHIR. They are kept as "also sent" (``docs/rules/conversion.md``).

Example: order 17 reports a potassium of 4.1 with ``F`` in OBX-11, and later 5.1 with ``C``. Both facts have the same
key, and the stages ``FINAL`` and ``CORRECTED``. This module sees only one message; its callers compare the two.
"""

import re
from base64 import b64encode
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import Literal

from caretrace.clinical.interpretations import INTERPRETATION_CODES
from node.formats.analysis.classification import category_of_code, find_context_topics, names_imaging_study
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.addenda import ORDER_KEY_LENGTH, begins_with_addendum, build_report_key
from node.formats.conversion.also_sent import UnreadText, keep_unread, name_unreadable_times
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_extension,
    build_hl7_concept,
    build_notes,
    build_quantity,
    concept_key,
    concept_name,
    date_by_report,
    drop_empty,
    require_concept,
    with_decimal_point,
)
from node.formats.conversion.facts import (
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    Json,
    LabOrder,
    UnconvertibleError,
)
from node.formats.conversion.hl7_unread import read_comments, read_unread_fields
from node.formats.conversion.hl7_values import (
    Hl7Segment,
    find_segment,
    find_segment_topics,
    find_test_labels,
    group_segments,
    read_general_comment,
)
from node.formats.conversion.settings import ConversionSettings
from node.formats.conversion.stays import refer_to_stay
from node.formats.fhir.extensions import ISOLATE
from node.formats.hl7v2.parser import decode_encapsulated_data
from node.formats.text_extraction import PDF

TEXT_TYPES = ("TX", "FT")
# OBX-2 has the value's type. Beside these, ED is a file, and RP only points to one. NM and SN are numbers.
_CODED_TYPES = ("CE", "CWE", "CNE", "CF")
_PLAIN_TYPES = (*TEXT_TYPES, "", "ST", "NM", "SN", "ID", "IS", "DT", "DTM", "TS", "TM")
# OBX-11 (HL7 table 0085), with the status in FHIR and the stage. U makes an earlier value final. X: no result can be
# obtained. D: deleted. W: wrong, such as another patient's.
_STATUSES = {
    **dict.fromkeys("IO", ("registered", ClinicalFactStatus.PRELIMINARY)),
    **dict.fromkeys("PRS", ("preliminary", ClinicalFactStatus.PRELIMINARY)),
    **dict.fromkeys("FUV", ("final", ClinicalFactStatus.FINAL)),
    **dict.fromkeys("AB", ("amended", ClinicalFactStatus.CORRECTED)),
    "C": ("corrected", ClinicalFactStatus.CORRECTED),
    "X": ("cancelled", ClinicalFactStatus.CORRECTED),
    "D": ("entered-in-error", ClinicalFactStatus.WITHDRAWN),
    "W": ("entered-in-error", ClinicalFactStatus.WRONG_PATIENT),
}
# OBR-25 (table 0123) has other meanings for two codes: some results are available, and scheduled.
_REPORT_STATUSES = _STATUSES | {
    "A": ("partial", ClinicalFactStatus.PRELIMINARY),
    "S": ("registered", ClinicalFactStatus.PRELIMINARY),
}
_INHERITED_STATUSES = ("P", "R", "C", "X")
"""What OBR-25 says for a result without OBX-11. Not F: such a sender may correct a value by sending it again."""
_CANCELLING_CONTROLS = ("CA", "CR", "OC")
"""In ORC-1: a request to cancel, its confirmation, and the filler's own cancellation."""
_SUSCEPTIBILITIES = frozenset(("S", "I", "R", "MS", "VS", "NS", "SDD"))
"""From HL7 table 0078. Senders write them into OBX-8, or as the value."""
_UNKNOWN = ("unknown", ClinicalFactStatus.STATED)
_UNNAMED_REPORT = {"text": "Report"}
_GENERAL_SECTIONS = {"laboratory": "LAB", "imaging": "RAD"}
_OBSERVATION_CATEGORIES = ("laboratory", "vital-signs", "imaging", "procedure")
_MODALITIES = ("BMD", "CR", "DX", "MG", "MR", "MRI", "NM", "PET", "RF", "RG", "US", "XA", "XR")
"""Radiology systems write these into OBR-24, in place of HL7's service sections."""
_REPORT_PARTS = {"GDT": "description", "IMP": "impression", "REC": "recommendation", "ADT": "addendum"}
"""The suffixes of OBX-3 for the parts of a written report."""
_COMPARED = re.compile(r"(<=|>=|<|>|)=?(.*)", re.DOTALL)
_RANGE = re.compile(r"(-?[0-9.,]{1,30}) ?(?:-|to) ?(-?[0-9.,]{1,30})")
_MEDIA_TYPES = {
    PDF: "application/pdf",
    b"{\\rtf": "application/rtf",
    **dict.fromkeys((b"<html", b"<HTML"), "text/html"),
    b"\x89PNG": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
}


def map_results(segments: Sequence[Hl7Segment], conversion: Conversion, settings: ConversionSettings) -> None:
    """Add the results of all orders, and those that belong to none."""
    message = _MessageContext(
        sent=segments[0].time(7),
        visit=find_segment(segments, "PV1").value(19),
        comment=read_general_comment(segments),
        sender_category=settings.category_of_sender(segments[0].value(3) or segments[0].value(3, 2)),
    )
    groups = group_segments(segments, "OBR")
    for before, group in pairwise(groups):
        # An ORC precedes the OBR of its order. Some senders put the timing between them.
        control = group_segments(before, "ORC")[-1]
        if [segment.name for segment in control if segment.name not in ("TQ1", "TQ2")] == ["ORC"]:
            del before[-len(control) :]
            group[:0] = control
    for group in groups:
        _OrderMapper(group, conversion, settings, message).map()


def build_pending_report(report: ClinicalFact) -> ClinicalFact:
    """Return a fact with the key that a report's order has in a message without results."""
    return ClinicalFact({"resourceType": report.type}, report.key[:ORDER_KEY_LENGTH])


def build_attachments(segments: Sequence[Hl7Segment]) -> list[Json]:
    """Return the ``content`` of a DocumentReference for some OBX segments: their text, and their files.

    Raises:
        UnconvertibleError: one only points to a file.
    """
    files = list[bytearray]()
    lines = list[str]()
    for each in segments:
        if each.code(2) == "RP":
            raise UnconvertibleError("a segment only points to a file")
        if each.code(2) != "ED":
            is_text = each.code(2) in (*TEXT_TYPES, "ST", "")
            lines.append(each.text(5) if is_text else f"{concept_name(each.concept(3))}: {each.text(5)} {each.unit(6)}")
        if each.code(2) == "ED":
            for piece in map(decode_encapsulated_data, each.repetitions(5)):
                files += [bytearray()] if not files or piece.startswith(tuple(_MEDIA_TYPES)) else []
                files[-1] += piece
        lines += each.comments
    contents = [("\n".join(lines).strip().encode(errors="replace"), "text/plain; charset=utf-8")]
    contents += [(bytes(each), "application/octet-stream") for each in files]
    return [
        {"attachment": {"contentType": _media_type(data) or otherwise, "data": b64encode(data).decode()}}
        for data, otherwise in contents
        if data
    ]


def _media_type(data: bytes) -> str:
    return next((name for beginning, name in _MEDIA_TYPES.items() if data.startswith(beginning)), "")


@dataclass(kw_only=True)
class _MessageContext:
    """What the orders of one message share. ``organisms`` has the values mapped so far, by test and sub-id."""

    sent: Hl7Time
    visit: str
    comment: str
    sender_category: str
    organisms: dict[tuple[str, str], str] = field(default_factory=dict)


class _OrderMapper:
    """Maps one OBR with its OBX segments."""

    def __init__(
        self, group: Sequence[Hl7Segment], found: Conversion, settings: ConversionSettings, message: _MessageContext
    ) -> None:
        self._settings = settings
        self._message = message
        self._group = group
        self._found = found
        self._order = order = find_segment(group, "OBR")
        self._number = order.value(3) or order.value(2)
        self._test = order.concept(4)
        self._time = order.time(7)
        parent = order.value(26).partition("&")[0], order.value(26, 2).replace("&", "^").strip("^")
        self._parent = order.value(26, 3) or (message.organisms.get(parent, " ".join(parent)) if any(parent) else "")
        # ``addenda.ORDER_KEY_LENGTH`` is the length of this key. Ids of stored records depend on its parts.
        self._key: tuple[str, ...] = (
            (self._number, concept_key(self._test), self._time.key, *parent) if self._number else ()
        )
        specimens = [each for each in group if each.name == "SPM"]
        self._specimen, self._specimen_state = _describe_specimens(order, specimens)
        self._unread_of_specimens = [*read_unread_fields(specimens)]
        self._issued_s = order.time(22).seconds
        self._reported = order.time(22).value or message.sent.value
        self._default_status = order.code(25) if order.code(25) in _INHERITED_STATUSES else ""

    def map(self) -> None:
        facts = dict[ClinicalFact, Sequence[Hl7Segment]]()
        for lines in self._results():
            is_file = lines[0].code(2) in ("ED", "RP")
            with self._found.gap_on_failure("DiagnosticReport" if is_file else "Observation"):
                fact = self._map_result(lines, is_file=is_file)
                fact.topics = find_test_labels(lines, self._settings)
                fact.reported = self._reported
                fact.is_in_corrected_report = self._order.code(25) == "C"
                facts[fact] = lines
        if self._order.name:
            with self._found.gap_on_failure("DiagnosticReport"):
                report = self._map_report(tuple(each for each in facts if each.type == "Observation"))
                facts[report] = [each for each in self._group if each.name in ("ORC", "OBR", "TQ1")]
            topics = self._find_order_topics()
            for each in facts:
                each.topics |= topics
        self._found.facts += facts
        if self._key:
            self._found.lab_orders.append(self._describe_order((*facts,)))
        for fact, segments in facts.items():
            self._keep_unread(fact, segments)

    def _describe_order(self, facts: tuple[ClinicalFact, ...]) -> LabOrder:
        number, test, _, *parent = self._key
        return LabOrder(
            key=(number, test, *parent),
            specimen=self._time.instant_key if self._time.value else "",
            issued_s=self._issued_s,
            has_filler_number=bool(self._order.value(3)),
            facts=facts,
            cancellation=self._read_cancellation(),
        )

    def _read_cancellation(self) -> Literal["", "order", "report"]:
        if self._order.code(25) == "X":
            return "report"
        control = find_segment(self._group, "ORC")
        is_cancelled = control.code(1) in _CANCELLING_CONTROLS or control.code(5) == "CA"
        return "order" if is_cancelled and not find_segment(self._group, "OBX").name else ""

    def _keep_unread(self, fact: ClinicalFact, segments: Sequence[Hl7Segment]) -> None:
        """Each result gets the words about its specimen. A report gets them only if it has no result."""
        unread = [*read_unread_fields(segments)]
        if not fact.results:
            unread += (*self._unread_of_specimens, *name_unreadable_times([self._order.value(7)]))
        if fact.type == "DiagnosticReport":
            unread += read_comments(segment for segment in segments if segment is not self._order)
            if fact.results:
                unread = [item for item in unread if item.text != self._specimen]
            else:
                unread += (UnreadText("Specimen", text) for text in (self._specimen, self._specimen_state))
        keep_unread(fact, unread, self._found)

    def _find_order_topics(self) -> frozenset[str]:
        """One HIV test says nothing about the potassium beside it. But "Finding: positive" is genetic by its panel."""
        topics = find_segment_topics(each for each in self._group if each.name in ("OBR", "SPM", "DG1"))
        results = [each for each in self._group if each.name == "OBX" and each.code(2) != "ED"]
        texts = (text for each in results for text in (each.text(3), each.text(5), *each.comments))
        topics |= find_context_topics(texts, [("", each.value(3)) for each in results]) & {GENETICS}
        topics |= {self._message.sender_category, category_of_code(self._order.code(24))} & {GENETICS}
        return topics | find_test_labels([self._order], self._settings)

    def _results(self) -> list[list[Hl7Segment]]:
        """Return the segments of each result: those with the same test, sub-id and time, in their order."""
        results = dict[tuple[object, ...], list[Hl7Segment]]()
        is_written_report = concept_key(self._category(self._test)) in ("imaging", "procedure")
        for each in (each for each in self._group if each.name == "OBX"):
            # Some senders count the lines of a text in OBX-4. A laboratory's stay apart, and their report keeps their
            # order: it numbers its organisms there too, and may correct or withdraw one alone.
            is_line = is_written_report and each.code(2) in (*TEXT_TYPES, "ST")
            form = "value" if each.code(2) in (*_PLAIN_TYPES, *_CODED_TYPES) else each.code(2)
            status = each.code(11) or self._default_status
            removal = status if status in ("D", "W", "X") else ""
            key = (each.text(3), None if is_line else each.text(4), each.time(14).key, form, removal)
            results.setdefault(key, []).append(each)
        return [*results.values()]

    def _read_status(self, lines: Sequence[Hl7Segment]) -> tuple[str, ClinicalFactStatus]:
        """One corrected line corrects the whole result. Otherwise it is as final as its least final line."""
        codes = (each.code(11) or self._default_status for each in lines)
        stated = sorted((_STATUSES.get(each, _UNKNOWN) for each in codes), key=lambda each: each[1])
        return stated[-1] if stated[-1][1] >= ClinicalFactStatus.CORRECTED else stated[0]

    def _map_result(self, lines: Sequence[Hl7Segment], *, is_file: bool) -> ClinicalFact:
        first = lines[0]
        code = require_concept(first.concept(3) or self._test)
        status, stage = self._read_status(lines)
        key = self._key and (*self._key, concept_key(code), first.text(4))
        amended_key: tuple[str, ...] = ()
        if key and first.code(2) in (*TEXT_TYPES, "ST") and begins_with_addendum(first.text(5)):
            # It adds to the report and to earlier addenda, whose key it may have.
            amended_key = key
            key = (*key[:-1], "\n".join(each.text(5) for each in lines))
            stage = ClinicalFactStatus.FINAL if stage == ClinicalFactStatus.CORRECTED else stage
        code = self._name_report_part(code)
        if first.code(11) == "U" and not first.text(5):
            stage = ClinicalFactStatus.CONFIRMED
        if not key and stage >= ClinicalFactStatus.CORRECTED:
            self._found.add_gap("a correction names no order, so the earlier result stays", "Observation")
        if not is_file:
            observation = drop_empty(self._observation(lines, code, status))
            dated = date_by_report(observation, "effectiveDateTime", self._reported)
            return ClinicalFact(dated, key, stage, self._issued_s, amended_key=amended_key)
        resource = {
            "resourceType": "DocumentReference",
            "status": "current",
            "docStatus": {"preliminary": status, "final": status, "amended": status, "corrected": "amended"}.get(
                status
            ),
            "type": code,
            "category": [self._category(code)],
            "context": {"period": {"start": self._time.value, "end": self._time.value}},
            "content": build_attachments(lines),
        }
        fact = ClinicalFact(drop_empty(resource), key, stage, self._issued_s)
        if fact.has_content and not resource["content"]:
            raise UnconvertibleError("an attached file is empty")
        return fact

    def _name_report_part(self, code: Json) -> Json:
        """Give a bare suffix, such as ``&IMP``, the name of the ordered examination."""
        test, _, suffix = concept_name(code).partition("&")
        if suffix in _REPORT_PARTS and self._test and test in ("", self._order.value(4)):
            return code | {"text": f"{concept_name(self._test):.300}: {_REPORT_PARTS[suffix]}"}
        return code

    def _observation(self, lines: Sequence[Hl7Segment], code: Json, status: str) -> Json:
        first = lines[0]
        time = first.time(14) if first.time(14).value else self._time
        value = {} if status in ("cancelled", "entered-in-error") else _read_value(lines)
        naming = next((each for each in lines if each.code(2) in _CODED_TYPES), first)
        self._message.organisms[first.value(3), first.text(4)] = concept_name(naming.concept(5))[:200]
        measured = _find_measurement(lines)
        remarks = [each.text(5) for each in lines if measured and each is not measured]
        comments = "\n".join(comment for each in lines for comment in each.comments)
        flags = [each[0] for line in lines for each in line.repetitions(8)]
        return {
            "resourceType": "Observation",
            "extension": [self._describe_isolate(code)] if self._parent else None,
            "identifier": [{"value": self._number}],
            "status": status,
            "category": [self._category(code)],
            "code": self._name_with_context(code, first.text(4)),
            "effectiveDateTime": time.value,
            **(value or {"dataAbsentReason": build_hl7_concept("data-absent-reason", "unknown")}),
            "interpretation": [*map(_build_flag, dict.fromkeys(flags))],
            "bodySite": first.concept(20),
            "specimen": {"display": self._specimen},
            "referenceRange": [_read_range(measured or first)],
            "note": build_notes(
                (
                    time.note,
                    "\n".join(remarks),
                    comments,
                    self._specimen_state and f"Specimen: {self._specimen_state}",
                    first.text(5) if status == "cancelled" else "",
                )
            ),
        }

    def _name_with_context(self, code: Json, sub_id: str) -> Json:
        """A susceptibility means nothing without its organism."""
        if self._parent:
            return code | {"text": f"{concept_name(code):.300} (for: {self._parent:.300})"}
        if sub_id and self._is_grouped:
            return code | {"text": f"{concept_name(code):.300} (no. {sub_id:.20})"}
        return code

    @cached_property
    def _is_grouped(self) -> bool:
        """Tell whether sub-ids say which results belong together. A correction may bring one susceptibility alone."""
        lines = [each for each in self._group if each.name == "OBX" and each.text(4)]
        if any(_SUSCEPTIBILITIES & {each.code(8), each.text(5)} for each in lines):
            return True
        tests = {(each.text(4), each.text(3)) for each in lines}
        test_counts = Counter(sub_id for sub_id, _ in tests)
        values = (each for each in lines if each.code(2) in (*_CODED_TYPES, "NM", "SN"))
        return len(test_counts) > 1 and any(test_counts[each.text(4)] > 1 for each in values)

    def _describe_isolate(self, test: Json) -> Json:
        parent_order = self._order.value(29, 2) or self._order.value(29)
        return build_extension(
            ISOLATE,
            organism=("String", self._parent[:300]),
            test=("String", concept_name(test)[:300]),
            order=("String", parent_order.partition("&")[0] or self._number),
        )

    def _category(self, code: Json) -> Json:
        """Return the category that the codes state. Without one, only a laboratory's own fields show one."""
        translations = (each["code"] for each in code.get("coding", ()))
        codes = (concept_key(code), *translations, self._order.code(24), concept_key(self._test))
        stated = next(filter(None, map(category_of_code, codes)), self._default_category)
        return build_hl7_concept("observation-category", stated if stated in _OBSERVATION_CATEGORIES else "")

    @cached_property
    def _default_category(self) -> str:
        if self._message.sender_category:
            return self._message.sender_category
        is_named_so = names_imaging_study(concept_name(self._test)) and not self._specimen
        if is_named_so or self._order.code(24) in _MODALITIES:
            return "imaging"
        if "vital" in concept_name(self._test).lower():
            return "vital-signs"
        # A reference range, the time of the analysis, or the performing laboratory.
        is_analysed = any(each.name == "OBX" and any(map(each.value, (7, 19, 23))) for each in self._group)
        has_specimen = self._specimen or self._parent or self._order.text(14) or self._order.text(15)
        return "laboratory" if self._order.name and (has_specimen or is_analysed) else ""

    def _report_categories(self) -> list[Json]:
        """Return the sender's section, and beside it the general one by which clients search."""
        section = self._order.code(24)
        if category := category_of_code(section):
            codes = dict.fromkeys((section, _GENERAL_SECTIONS.get(category, "")))
            return [build_hl7_concept("v2-0074", code) for code in codes]
        own = self._category(self._test)
        general = build_hl7_concept("v2-0074", _GENERAL_SECTIONS.get(concept_key(own), ""))
        return [general] if concept_key(own) == "laboratory" and not section else [own, general]

    def _map_report(self, results: tuple[ClinicalFact, ...]) -> ClinicalFact:
        order = self._order
        status, stage = _REPORT_STATUSES.get(order.code(25), _UNKNOWN)
        if results and not any(each.has_content for each in results):
            stage = min(each.stage for each in results)
        has_results = any(each.name == "OBX" for each in self._group)
        cancellation = self._read_cancellation()
        if cancellation == "order" and stage <= ClinicalFactStatus.STATED:
            status, stage = "cancelled", ClinicalFactStatus.STATED
        if stage >= ClinicalFactStatus.CORRECTED and not (has_results or (cancellation == "report" and self._key)):
            self._found.add_gap("an order is cancelled or corrected without naming its results", "Observation")
        is_pending = status == "registered" and not (results or self._parent)
        resource = {
            "resourceType": "DiagnosticReport",
            # Its results find it by this, whatever their time. A placer's number may cover several specimens.
            "identifier": [{"value": order.value(3)}] if is_pending else None,
            "status": status,
            "category": self._report_categories(),
            "code": self._test or require_concept(_UNNAMED_REPORT if has_results else {}),
            "encounter": refer_to_stay(self._message.visit),
            "effectiveDateTime": self._time.value,
            "issued": order.time(22).instant,
            "conclusion": "\n".join((*order.comments, self._message.comment)).strip(),
        }
        return ClinicalFact(
            drop_empty(resource),
            build_report_key(self._key, results),
            ClinicalFactStatus.STATED if stage == ClinicalFactStatus.FINAL else stage,
            self._issued_s,
            results,
        )


def _describe_specimens(order: Hl7Segment, specimens: Sequence[Hl7Segment]) -> tuple[str, str]:
    """Return the kinds of an order's specimens, and their condition and comments. Old messages have only OBR-15."""
    kinds, conditions = (
        ", ".join(dict.fromkeys(concept_name(one) for each in specimens for at in fields for one in each.concepts(at)))
        for fields in ((4,), (21, 24))
    )
    code, name, *_ = *order.value(15).split("&"), ""
    comments = (comment for specimen in specimens for comment in specimen.comments)
    return kinds or name or code, "\n".join(filter(None, (conditions, *comments)))


def _build_flag(flag: str) -> Json:
    code = flag.upper()
    return build_hl7_concept("v3-ObservationInterpretation", code) if code in INTERPRETATION_CODES else {"text": flag}


def _find_measurement(lines: Sequence[Hl7Segment]) -> Hl7Segment | None:
    """Return a result's only number. Its other lines are remarks."""
    numbers = [each for each in lines if each.code(2) in ("NM", "SN") and each.text(5)]
    has_code = any(each.code(2) in _CODED_TYPES for each in lines)
    return numbers[0] if len(numbers) == 1 and not has_code else None


def _read_value(lines: Sequence[Hl7Segment]) -> Json:
    if (measured := _find_measurement(lines)) or len(lines) == 1:
        return _read_line(measured or lines[0])
    return drop_empty({"valueString": "\n".join(map(_format_line, lines)).strip()})


def _format_line(line: Hl7Segment) -> str:
    value = _read_line(line)
    if quantity := value.get("valueQuantity"):
        return f"{quantity['comparator']}{quantity['value']} {quantity['unit']}".strip()
    return str(
        value.get("valueString") or value.get("valueDateTime") or concept_name(value.get("valueCodeableConcept", {}))
    )


def _read_line(line: Hl7Segment) -> Json:
    kind = line.code(2)
    unit = line.unit(6)
    repetitions = line.repetitions(5)
    if not (text := line.text(5).strip()):
        return {}
    if kind in _CODED_TYPES:
        if len(concepts := line.concepts(5)) == 1 and not unit:
            return {"valueCodeableConcept": concepts[0]}
        text = "; ".join(map(concept_name, concepts))
    elif kind not in _PLAIN_TYPES:
        raise UnconvertibleError("a result has a data type that is not converted")
    elif kind in ("DT", "DTM", "TS") and (time := line.time(5)).value and not time.clock:
        return {"valueDateTime": time.value}
    elif kind == "SN":
        text = "\n".join(map(_format_structured_number, repetitions))
    compared = _COMPARED.fullmatch(text) if kind in ("NM", "SN") or unit else None
    if compared and (quantity := _read_quantity(line, compared[2])):
        return {"valueQuantity": quantity | {"comparator": compared[1]}}
    return {"valueString": f"{text} {unit}".strip()}


def _read_quantity(result: Hl7Segment, number: str) -> Json:
    """Only in a numeric result can a comma be nothing but decimal. In a text, "1,2" may be a list."""
    return build_quantity(with_decimal_point(number) if result.code(2) == "NM" else number, result.unit(6))


def _format_structured_number(parts: list[str]) -> str:
    """Join comparator, number, separator and number. Two numbers must never run together."""
    is_regular = not parts[0].strip("<>=") and (parts[2] in ("-", "+", "/", ".", ":") or not any(parts[2:]))
    return ("" if is_regular and not any(parts[4:]) else " ").join(filter(None, parts))


def _read_range(result: Hl7Segment) -> Json:
    text = result.text(7)
    ends = _RANGE.fullmatch(text)
    numbers = {"low": _read_quantity(result, ends[1]), "high": _read_quantity(result, ends[2])} if ends else {}
    if not all(numbers.values()):
        numbers = {}
    return numbers | {"text": text if text.strip("[] ") else ""}
