"""Maps an HL7 v2 message to FHIR R4: allergies, diagnoses, procedures, vaccines, prescriptions and documents."""

import re
from collections.abc import Callable, Sequence

from node.formats.conversion.datatypes import (
    build_coding,
    build_hl7_concept,
    build_notes,
    build_period,
    concept_key,
    concept_name,
    drop_empty,
    parse_time,
    require_concept,
)
from node.formats.conversion.facts import (
    ANY_TYPE,
    UNKNOWN_ORDER,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    Json,
    OrderEvent,
    UnconvertibleError,
)
from node.formats.conversion.hl7_results import build_attachments, map_results
from node.formats.conversion.hl7_values import Hl7Segment, find_segment, group_segments, read_segments
from node.formats.conversion.placeholders import is_placeholder, normalise_no_known_allergy
from node.formats.hl7v2.parser import Hl7Message

_ALLERGEN_TYPES = {"DA": "medication", "DRUG": "medication", "FA": "food", "FOOD": "food", "EA": "environment"}
_SEVERITIES = {"SV": "severe", "MO": "moderate", "MI": "mild"}
_VERIFICATIONS = {"C": "confirmed", "I": "confirmed", **dict.fromkeys("UPSD", "unconfirmed")}
_ORDER_CONTROLS = {
    **dict.fromkeys(("DC", "OD", "DR", "RP", "RQ", "RU"), "stopped"),
    **dict.fromkeys(("CA", "OC", "CR"), "cancelled"),
    **dict.fromkeys(("HD", "OH", "HR"), "on-hold"),
}
_RELEASES = ("RL", "OE", "OR")
_ACTIVE_CONTROLS = ("NW", "OK", "XO", "XX", "XR", "RO", *_RELEASES)
_ORDER_STATUSES = {
    "CM": "completed",
    "DC": "stopped",
    "RP": "stopped",
    "CA": "cancelled",
    "HD": "on-hold",
    "IP": "active",
}
_DOCUMENT_STATUSES = {"AU": "final", "LA": "final", **dict.fromkeys(("DI", "IP", "IN", "PA"), "preliminary")}
_UNKNOWN_AMOUNT = "999"
_NO_VACCINE = "998"
_VACCINE_FINDINGS = ("31044-1", "30945-0", "59784-9", "75505-8")
"""A reaction, a contraindication, and presumed or proven immunity."""
_FREE_TEXT_CODE = re.compile(r"0+|9+|-1|OTH(ER)?|UNK(NOWN)?|MISC|N/?A|FT|(FREE.?)?TEXT", re.IGNORECASE)
_AS_NEEDED = re.compile(r"(?<!AND )(?<![+&] )(?<![+])PRN")
_UNMAPPED = {
    "OBX": "Observation",
    "OBR": "ServiceRequest",
    "RXA": "MedicationAdministration",
    "RXD": "MedicationDispense",
    **dict.fromkeys(("RXE", "RXO", "RXG"), "MedicationRequest"),
}
"""What these segments hold in a message of a type that has no mapper."""


def convert_hl7_message(message: Hl7Message) -> Conversion:
    """Convert one message about one patient."""
    segments = read_segments(message)
    header = segments[0]
    visit = find_segment(segments, "PV1").value(19)
    sent_s = header.time(7).seconds
    sender = "|".join(header.value(each) or header.value(each, 2) for each in (3, 4))
    issued_s = find_segment(segments, "EVN").time(2).seconds or sent_s
    found = Conversion(format="hl7v2", sender=sender, issued_s=issued_s, sent_s=sent_s)
    for segment in segments:
        if segment.name in _SEGMENT_MAPPERS:
            kind, mapper = _SEGMENT_MAPPERS[segment.name]
            with found.gap_on_failure(kind):
                found.facts.append(mapper(segment, visit))
    _MESSAGE_MAPPERS.get(header.code(9), _report_unmapped)(segments, found)
    if (found.facts or found.status_changes) and len({each.text(3) for each in segments if each.name == "PID"}) > 1:
        found.facts.clear()
        found.status_changes.clear()
        found.add_gap("the message is about several patients", ANY_TYPE)
    return found


def _report_unmapped(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    types = {_UNMAPPED[each.name] for each in segments if each.name in _UNMAPPED}
    found.add_gap("messages of this type are not converted", *sorted(types))


def _fact(resource: Json, key: tuple[str, ...], *, is_deleted: bool = False) -> ClinicalFact:
    """A key counts only if its first part, the order or visit, is known."""
    if is_deleted and not key[0]:
        raise UnconvertibleError("a deletion names no order or visit")
    return ClinicalFact(
        drop_empty(resource),
        key if key[0] else (),
        ClinicalFactStatus.WITHDRAWN if is_deleted else ClinicalFactStatus.STATED,
    )


def _identify_concept(concept: Json) -> str:
    """Return a concept's key. Senders give all free texts one code, and kiwi must not overwrite latex."""
    key = concept_key(concept)
    return concept_name(concept).casefold() if _FREE_TEXT_CODE.fullmatch(key) else key


def _map_allergy(segment: Hl7Segment, _visit: str) -> ClinicalFact:
    allergen = normalise_no_known_allergy(require_concept(segment.concept(3)))
    is_iam = segment.name == "IAM"
    severity = _SEVERITIES.get(segment.code(4), "")
    signs = segment.concepts(5)
    if not (signs or severity) and is_placeholder(concept_name(allergen)):
        raise UnconvertibleError("an allergy names no substance")
    degree = "" if severity and signs else severity or concept_name(segment.concept(4))
    resource = {
        "resourceType": "AllergyIntolerance",
        "clinicalStatus": build_hl7_concept(
            "allergyintolerance-clinical", "inactive" if segment.code(17) == "I" else "active"
        ),
        "verificationStatus": build_hl7_concept(
            "allergyintolerance-verification", _VERIFICATIONS.get(segment.code(17), "")
        ),
        "category": [_ALLERGEN_TYPES.get(segment.code(2))],
        "code": allergen,
        "onsetDateTime": segment.time(11).value,
        "recordedDate": segment.time(13 if is_iam else 6).value,
        "reaction": signs and [{"manifestation": signs, "severity": severity}],
        "note": build_notes((degree and f"Severity: {degree}", *segment.comments)),
    }
    return _fact(
        resource,
        (_identify_concept(allergen),),
        is_deleted=is_iam and (segment.code(6) == "D" or segment.code(17) == "E"),
    )


def _described_concept(segment: Hl7Segment) -> Json:
    """Before version 2.3, DG1 and PR1 had the system, the code and the text in three fields."""
    if segment.value(4) and segment.text(3) == segment.value(3):
        return drop_empty({"coding": [build_coding(segment.value(2), segment.value(3))], "text": segment.text(4)})
    return require_concept(segment.concept(4) | segment.concept(3))


def _map_diagnosis(segment: Hl7Segment, visit: str) -> ClinicalFact:
    code = _described_concept(segment)
    is_provisional = segment.code(6) in ("A", "W")
    resource = {
        "resourceType": "Condition",
        "verificationStatus": build_hl7_concept("condition-ver-status", "provisional" if is_provisional else ""),
        "category": [build_hl7_concept("condition-category", "encounter-diagnosis")],
        "code": code,
        "recordedDate": segment.time(5).value,
        "note": build_notes(segment.comments),
    }
    return _fact(resource, (visit, _identify_concept(code)), is_deleted=segment.code(21) == "D")


def _map_problem(segment: Hl7Segment, _visit: str) -> ClinicalFact:
    code = require_concept(segment.concept(3))
    end = segment.time(9).value
    # The tables of these statuses are local, so only plain words count.
    statuses = [concept_name(each) for number in (13, 14) for each in segment.concepts(number)]
    words = {*map(str.casefold, statuses)}
    is_refuted = not words.isdisjoint(("refuted", "ruled out"))
    status = "resolved" if end else min(words & {"active", "inactive", "resolved"}, default="")
    resource = {
        "resourceType": "Condition",
        "clinicalStatus": build_hl7_concept("condition-clinical", status),
        "verificationStatus": build_hl7_concept("condition-ver-status", "refuted" if is_refuted else ""),
        "category": [build_hl7_concept("condition-category", "problem-list-item")],
        "code": code,
        "onsetDateTime": segment.time(16).value,
        "abatementDateTime": end,
        "recordedDate": segment.time(7).value,
        "note": build_notes((*(f"Status: {each}" for each in statuses), *segment.comments)),
    }
    return _fact(resource, (segment.value(4), concept_key(code), "problem"), is_deleted=segment.code(1) == "DE")


def _map_procedure(segment: Hl7Segment, visit: str) -> ClinicalFact:
    code = _described_concept(segment)
    time = segment.time(5)
    resource = {
        "resourceType": "Procedure",
        "status": "unknown",
        "code": code,
        "performedDateTime": time.value,
        "note": build_notes((time.note, *segment.comments)),
    }
    return _fact(resource, (visit, concept_key(code), time.key), is_deleted=segment.code(20) == "D")


def _map_vaccinations(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    if any(each.name == "OBX" and each.value(3) in _VACCINE_FINDINGS for each in segments):
        found.add_gap("a reaction, a contraindication or an immunity is not converted", "Immunization")
    for order in group_segments(segments, "ORC"):
        control = find_segment(order, "ORC")
        for group in group_segments(order, "RXA")[1:]:
            with found.gap_on_failure("Immunization"):
                found.facts.append(_map_vaccination(group[0], find_segment(group, "RXR"), control))


def _map_vaccination(given: Hl7Segment, route: Hl7Segment, control: Hl7Segment) -> ClinicalFact:
    vaccine = require_concept(given.concept(5))
    time = given.time(3)
    if concept_key(vaccine) == _NO_VACCINE or given.code(20) not in ("", "CP", "PA", "RE", "NA"):
        raise UnconvertibleError("a vaccine is neither given nor refused")
    is_refused = given.code(20) in ("RE", "NA") or bool(given.concept(18) and not given.code(20))
    resource = {
        "resourceType": "Immunization",
        "status": "not-done" if is_refused else "completed",
        "statusReason": given.concept(18) if is_refused else None,
        "vaccineCode": vaccine,
        **({"occurrenceDateTime": time.value} if time.value else {"occurrenceString": "unknown"}),
        "lotNumber": given.value(15),
        "site": route.concept(2),
        "route": route.concept(1),
        "doseQuantity": None if given.value(6) in (_UNKNOWN_AMOUNT, "0") else given.quantity(6, 7),
        "isSubpotent": given.code(20) == "PA" or None,
        "note": build_notes(given.comments),
    }
    key = (control.value(3) or control.value(2), concept_key(vaccine), time.key)
    return _fact(resource, key, is_deleted=given.code(21) == "D")


def _map_prescriptions(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    for order in group_segments(segments, "ORC"):
        control = find_segment(order, "ORC")
        ordered, *groups = group_segments(order, "RXE")
        if not any(each[0].text(2) for each in groups) and (change := _read_status_change(control)):
            found.status_changes.append(change)
            found.gaps.append(UNKNOWN_ORDER)
            continue
        if control.name and not groups:
            found.add_gap("an order has no RXE segment", "MedicationRequest")
        for group in groups:
            if not (find_segment(group, "TQ1").name or group[0].text(1)) and len(groups) == 1:
                group.extend(each for each in ordered if each.name == "TQ1")
            with found.gap_on_failure("MedicationRequest"):
                found.facts.append(_map_prescription(group, control))


def _read_status_change(control: Hl7Segment) -> OrderEvent | None:
    """Return what an ORC says by itself. A new or changed order needs its RXE."""
    code = control.code(1)
    stated = _ORDER_STATUSES.get(control.code(5), "")
    if stated in ("", "active") and code != "SC":
        stated = "active" if code in _RELEASES else ""
    status = _ORDER_CONTROLS.get(code, stated)
    # A child order, such as one dose, may have its parent's placer number. Its end must not end the parent.
    parent = control.value(8).partition("&")[0]
    may_name_parent = parent == control.value(2) if parent else code == "CH"
    return _read_order_event(control, status) if status and not may_name_parent else None


def _read_order_event(control: Hl7Segment, status: str = "") -> OrderEvent:
    return OrderEvent(control.value(2), control.value(3), status, control.value(2, 2), control.value(3, 2))


def _map_prescription(group: Sequence[Hl7Segment], control: Hl7Segment) -> ClinicalFact:
    order = group[0]
    drug = require_concept(group[0].concept(2))
    status = _ORDER_CONTROLS.get(control.code(1)) or _ORDER_STATUSES.get(control.code(5))
    comments = (comment for each in (control, *group) if each.name != "OBX" for comment in each.comments)
    parts = (
        f"Contains {concept_name(each.concept(2))}: {each.value(3)} {each.unit(4)}"
        for each in group
        if each.name == "RXC"
    )
    resource = {
        "resourceType": "MedicationRequest",
        "status": status or ("active" if control.code(1) in _ACTIVE_CONTROLS else "unknown"),
        "intent": "order",
        "identifier": [{"value": control.value(2) or control.value(3)}],
        "medicationCodeableConcept": drug,
        "authoredOn": control.time(15, 9).value,
        "reasonCode": order.concepts(27),
        "dosageInstruction": [_read_dosage(group, control)],
        "note": build_notes((*parts, *comments)),
    }
    # The placer's number comes first here: a new order has no filler's number yet, but its discontinuation has.
    fact = _fact(resource, (control.value(2) or control.value(3), concept_key(drug)))
    fact.order = _read_order_event(control)
    return fact


def _read_dosage(group: Sequence[Hl7Segment], control: Hl7Segment) -> Json:
    """Return the Dosage of an RXE. Before version 2.5, the schedule was in RXE-1 or ORC-7 instead of TQ1."""
    order = group[0]
    route = find_segment(group, "RXR")
    steps = [each for each in group if each.name == "TQ1"]
    if steps:
        schedule = [_describe_timing(each, has_dates=len(steps) > 1) for each in steps]
        count = steps[0].value(2)
        codes = f"{steps[0].text(3)} {steps[0].text(9)}"
        period = build_period(steps[0].time(7), steps[-1].time(8))
    else:
        old = order.repetitions(1) or control.repetitions(7) or [[""] * 6]
        schedule = [*map(_describe_old_timing, old)]
        count = old[0][0]
        codes = f"{old[0][1]} {old[0][5]}"
        period = build_period(parse_time(old[0][3], order.zone), parse_time(old[-1][4], order.zone))
    amount, dose = _read_amount(order)
    routes = [concept_name(each.concept(1)) for each in group if each.name == "RXR"]
    texts = (
        amount,
        order.value(22) and f"per {order.value(22)}",
        order.value(25) and f"strength {order.value(25)} {order.unit(26)}{_describe_volume(order)}",
        order.value(6) and f"form {concept_name(order.concept(6))}",
        order.value(23) and f"rate {order.value(23)} {order.unit(24)}",
        f"routes {', '.join(routes)}" if len(routes) > 1 else "",
        *schedule,
        *map(concept_name, order.concepts(7)),
    )
    is_simple = len(schedule) == 1 and not order.value(22) and count.partition("&")[0] in ("", "1")
    return {
        "text": "; ".join(filter(None, texts)),
        "timing": {"repeat": {"boundsPeriod": period}},
        "asNeededBoolean": bool(len(schedule) == 1 and _AS_NEEDED.search(codes.upper())) or None,
        **({"route": route.concept(1), "site": route.concept(2)} if len(routes) == 1 else {}),
        "doseAndRate": [dose] if is_simple else None,
    }


def _read_amount(order: Hl7Segment) -> tuple[str, Json]:
    """Return the amount to give as text, and as a dose if it is beyond doubt. A maximum of zero means none."""
    low = order.quantity(3, 5)
    high = order.quantity(4, 5)
    unit = order.unit(5)
    least = low.get("value", 0)
    most = high.get("value", 0)
    if not order.value(4) or (high and most in (0, least)):
        return order.value(3) and f"{order.value(3)} {unit}", {"doseQuantity": low} if least > 0 else {}
    text = f"{order.value(3)}-{order.value(4)} {unit}" if order.value(3) else f"up to {order.value(4)} {unit}"
    return text, {"doseRange": {"low": low, "high": high}} if 0 < least < most else {}


def _describe_volume(order: Hl7Segment) -> str:
    return order.value(33) and f" in {order.value(33)} {order.unit(34)}"


def _describe_timing(timing: Hl7Segment, *, has_dates: bool) -> str:
    """Return a TQ1 as text. Repeat patterns are local codes, which FHIR could only state by a guess."""

    def amount(number: int) -> str:
        return f"{timing.value(number)} {timing.value(number, 2).strip('&').partition('&')[0]}".strip()

    parts = {
        "quantity {}": "" if amount(2) == "1" else amount(2),
        "{}": " ".join(word for each in timing.repetitions(3) for word in each[0].split("&")[:2]),
        "at {}": timing.text(4).replace("\n", ", "),
        "every {}": amount(5),
        "for {}": amount(6),
        "each over {}": amount(13),
        "{} times in all": timing.value(14),
        "from {}": timing.time(7).value if has_dates else "",
        "until {}": timing.time(8).value if has_dates else "",
    }
    texts = (
        "PRN" if any(each[0].upper() == "PRN" for each in timing.repetitions(9)) else "",
        timing.text(10),
        timing.text(11),
        "then" if timing.code(12) == "S" else "",
    )
    return ", ".join((*(form.format(each) for form, each in parts.items() if each), *filter(None, texts)))


def _describe_old_timing(parts: list[str]) -> str:
    forms = ("quantity {}", "{}", "duration {}", "from {}", "until {}", "priority {}", "{}", "{}")
    return ", ".join(form.format(each.replace("&", " ")) for form, each in zip(forms, parts, strict=False) if each)


def _map_document(segments: Sequence[Hl7Segment], found: Conversion) -> None:
    header = find_segment(segments, "TXA")
    event = segments[0].value(9, 2).upper()
    own = header.text(12)
    parent = header.text(13)
    time = header.time(4, 6, 7)
    is_addendum = event in ("T05", "T06")
    status = _DOCUMENT_STATUSES.get(header.code(17))
    bare: Json = {"resourceType": "DocumentReference"}
    with found.gap_on_failure("DocumentReference"):
        if event == "T11" or header.code(19) == "CA":
            found.facts.append(_fact(bare, (own,), is_deleted=True))
        elif content := build_attachments([each for each in segments if each.name == "OBX"]):
            resource = bare | {
                "status": "superseded" if header.code(19) == "OB" else "current",
                "docStatus": status,
                "type": header.concept(2),
                "date": time.instant,
                "description": " ".join(filter(None, ("Addendum" if is_addendum else "", header.value(25)))),
                "context": {"period": {"start": time.value, "end": time.value}},
                "content": content,
            }
            # An addendum under its document's own number must not replace that document.
            fact = _fact(resource, ("" if is_addendum and parent in ("", own) else own,))
            fact.stage = ClinicalFactStatus.PRELIMINARY if status == "preliminary" else ClinicalFactStatus.STATED
            found.facts.append(fact)
            if event == "T10" and parent not in ("", own):
                found.facts.append(_fact(bare, (parent,), is_deleted=True))
        elif header.code(19) == "OB":
            found.facts.append(_fact(bare, (own,), is_deleted=True))


_SEGMENT_MAPPERS: dict[str, tuple[str, Callable[[Hl7Segment, str], ClinicalFact]]] = {
    "AL1": ("AllergyIntolerance", _map_allergy),
    "IAM": ("AllergyIntolerance", _map_allergy),
    "DG1": ("Condition", _map_diagnosis),
    "PRB": ("Condition", _map_problem),
    "PR1": ("Procedure", _map_procedure),
}
_MESSAGE_MAPPERS: dict[str, Callable[[Sequence[Hl7Segment], Conversion], None]] = {
    "ADT": map_results,
    "ORU": map_results,
    "MDM": _map_document,
    "RDE": _map_prescriptions,
    "VXU": _map_vaccinations,
}
"""An OBX in a VXU or RDE describes the order, and is no result."""
