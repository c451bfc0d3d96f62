"""Maps the orders of an RDE message to MedicationRequests, and to changes of their status.

An RDE is a pharmacy's order message. Each *order* begins with an ORC segment, whose *control* code (ORC-1) says what
happens, such as ``NW`` for new or ``DC`` for discontinue. The RXO is the prescriber's request, and each RXE is a
product as the pharmacy has encoded it. TQ1 has the schedule, RXR the route, and RXC a mixture's components. An order
has a number from its *placer*, who prescribes (ORC-2), and one from its *filler*, the pharmacy (ORC-3).

* Each RXE becomes a prescription. Its key is the order's number and the product, so later messages can update it.
* A *bare* change has a status, but no product. This module sees only one message, so it returns the change with the gap
  ``UNKNOWN_ORDER``. The ``apply_`` functions are for the caller that finds the order's prescriptions.
* A *halt* has the time and the reason of a stop, a cancellation or a hold. A stop's time is not used if it lies more
  than six hours before the message, because it may be the time of the order itself. A note then gives the day of the
  report.
* A schedule becomes text, because repeat patterns are local codes. The dose is also coded only if it is beyond doubt.
* The total daily dose (RXE-19) is part of the dosage's text, and is not read as a maximum.
* A single dose gets ``timing.repeat.count`` 1, but keeps its status and gets no end.

Example: ``ORC|NW|17`` with an RXE of 500 mg and the pattern ``BID`` gives an active prescription with the dosage "500
mg; twice a day". A later ``ORC|DC|17`` without an RXE gives no fact, but the change of order 17 to ``stopped``.
"""

import re
from collections.abc import Iterator, Sequence
from copy import deepcopy
from datetime import datetime
from functools import partial

from node.formats.conversion.also_sent import UnreadText, keep_unread
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_extension,
    build_notes,
    build_period,
    concept_key,
    concept_name,
    date_by_report,
    drop_empty,
    parse_time,
    require_concept,
    with_medicine_category,
)
from node.formats.conversion.facts import (
    ENDED_STATUSES,
    UNKNOWN_ORDER,
    ClinicalFact,
    Conversion,
    Json,
    OrderEvent,
    OrderHalt,
)
from node.formats.conversion.hl7_supply import describe_uncounted_refills, read_course_duration, read_dispense_request
from node.formats.conversion.hl7_unread import read_order_observations, read_unread_fields
from node.formats.conversion.hl7_values import (
    Hl7Segment,
    find_segment,
    find_segment_topics,
    group_segments,
    read_general_comment,
)
from node.formats.conversion.settings import ConversionSettings
from node.formats.conversion.stays import is_in_hospital, refer_to_stay
from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import STATUS_CHANGED
from node.summary_definition import SINGLE_DOSE_NAMES

# ORC-1 (HL7 table 0119). Most actions have three codes: the request, the filler's own act, and the confirmation. So DC,
# OD and DR discontinue, and RP, RU and RQ replace.
_ORDER_CONTROLS = {
    **dict.fromkeys(("DC", "OD", "DR", "RP", "RQ", "RU"), "stopped"),
    **dict.fromkeys(("CA", "OC", "CR"), "cancelled"),
    **dict.fromkeys(("HD", "OH", "HR"), "on-hold"),
}
_RELEASES = ("RL", "OE", "OR")
_CHANGES = ("XO", "XX", "XR")
# New, accepted, and the replacement of another order.
_NEW_ORDERS = ("NW", "OK", "RO")
_ACTIVE_CONTROLS = (*_NEW_ORDERS, *_CHANGES, *_RELEASES)
# SC says only that the status has changed, and ORC-5 has the new one.
_STATUS_CONTROLS = (*_ORDER_CONTROLS, *_RELEASES, "SC")
# ORC-5 (HL7 table 0038). It counts if ORC-1 does not end or hold the order.
_ORDER_STATUSES = {
    "CM": "completed",
    "DC": "stopped",
    "RP": "stopped",
    "CA": "cancelled",
    "HD": "on-hold",
    "IP": "active",
}
_PRODUCT_FIELDS = {"RXO": 1, "RXE": 2, "RXC": 2, "RXD": 2, "RXG": 4, "RXA": 5, "OBR": 4}
"""Where a segment names what is ordered."""
_ORDER_SEGMENTS = ("ORC", "RXC", "RXE", "RXO", "RXR", "TQ1")
_HALTS = {"stopped": "stop", "cancelled": "cancellation", "on-hold": "hold"}
_REASON = "Reason for the {event}: "
_STOP_DELAY_MAX_S = 6 * 3600
_PATTERNS = {
    "QD": "once a day",
    "BID": "twice a day",
    "TID": "3 times a day",
    "QID": "4 times a day",
    "QOD": "every other day",
    "QAM": "in the morning",
    "QPM": "in the evening",
    "QHS": "at bedtime",
    "PRN": "as needed",
    "ONCE": "once",
}
_INTERVAL = re.compile(r"Q([0-9]{1,3})([HDW])")
_INTERVAL_UNITS = {"H": "hour", "D": "day", "W": "week"}
"""HL7's M is minutes, but senders also use it for months."""
_ON_WEEKDAYS = re.compile(r"Q([1-9][0-9]?)?J([1-7]{1,7})")
_WEEKDAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_AS_NEEDED = re.compile(r"(?<!AND )(?<![+&] )(?<![+])PRN")


def map_prescriptions(segments: Sequence[Hl7Segment], found: Conversion, settings: ConversionSettings) -> None:
    """Add the prescriptions and status changes of a message. Its diagnoses count as their indication."""
    visit = find_segment(segments, "PV1")
    has_private_indication = bool(find_segment_topics(each for each in segments if each.name == "DG1"))
    general_notes = build_notes([read_general_comment(segments)])
    for order in group_segments(segments, "ORC"):
        control = find_segment(order, "ORC")
        ordered, *groups = group_segments(order, "RXE")
        if change := _read_bare_change(order):
            found.status_changes.append(change)
            halt = _read_halt(order, change.status, segments[0].time(7))
            if change.status in _HALTS or any(halt.notes):
                found.halts[change] = halt
            found.gaps.append(UNKNOWN_ORDER)
            continue
        if control.name and not groups:
            found.add_gap("an order has no RXE segment", "MedicationRequest")
        topics = find_segment_topics(each for each in order if each.name.startswith(("ORC", "RX", "TQ", "OBX")))
        requested = [each for each in ordered if each.name in _ORDER_SEGMENTS]
        for group in groups:
            if not (find_segment(group, "TQ1").name or group[0].text(1)) and len(groups) == 1:
                group.extend(each for each in ordered if each.name == "TQ1")
            with found.gap_on_failure("MedicationRequest"):
                fact = _map_prescription(group, control, visit, segments[0].time(7))
                _add_prescribers_words(fact.resource, requested)
                if general_notes:
                    fact.resource.setdefault("note", []).extend(general_notes)
                fact.topics = topics
                fact.may_continue_at_home = not control.code(29)
                fact.is_status_change = control.code(1) in _STATUS_CONTROLS
                fact.inherits_labels = has_private_indication
                found.facts.append(fact)
                keep_unread(fact, (*_read_unread(ordered, group), *read_order_observations(group, settings)), found)
                _add_status_change(fact, control, found)


def _add_prescribers_words(prescription: Json, requested: Sequence[Hl7Segment]) -> None:
    """Add the directions (RXO-7) and the comments of the request, which a pharmacy's RXE often does not repeat."""
    for directions in map(concept_name, find_segment(requested, "RXO").concepts(7)):
        (dosage,) = prescription.setdefault("dosageInstruction", [{}])
        text = dosage.get("text", "")
        if f"; {directions};".casefold() not in f"; {text};".casefold():
            dosage["text"] = f"{text}; prescriber: {directions}".removeprefix("; ")
    if comments := [comment for segment in requested for comment in segment.comments if comment.strip()]:
        prescription["note"] = build_notes((*values_at(prescription, "note.text"), *comments))


def _read_unread(ordered: Sequence[Hl7Segment], group: Sequence[Hl7Segment]) -> Iterator[UnreadText]:
    """Yield the further texts of a request and of one of its RXE."""
    encoded_parts = [segment.concept(2) for segment in group if segment.name == "RXC"]
    for segment in ordered:
        if segment.name == "TQ1":
            yield from (UnreadText("Requested schedule", _describe_pattern(each[0])) for each in segment.repetitions(3))
        elif segment.name == "RXC" and segment.concept(2) not in encoded_parts:
            yield UnreadText("Requested component", _describe_component(segment))
    yield from read_unread_fields(segment for segment in (*ordered, *group) if segment.name in _ORDER_SEGMENTS)


def _describe_component(component: Hl7Segment) -> str:
    return f"{concept_name(component.concept(2))}: {component.value(3)} {component.unit(4)}"


def apply_status(prescription: Json, status: str) -> Json:
    """Return a prescription with the status from a later message. A released one must not read as if it were held."""
    changed = prescription | {"status": status}
    if (prescription["status"], status) == ("on-hold", "active"):
        reason = _REASON.format(event=_HALTS["on-hold"])
        others = (each for each in prescription.get("note", ()) if not each["text"].startswith(reason))
        changed["note"] = [{"text": "The hold has ended."}, *others]
    return changed


def apply_halt(prescription: Json, halt: OrderHalt) -> Json:
    """Return a prescription with the day and the reason from a later message without an RXE."""
    halted = deepcopy(prescription)
    (dosage,) = halted.setdefault("dosageInstruction", [{}])
    period = dosage.setdefault("timing", {"repeat": {}})["repeat"].setdefault("boundsPeriod", {})
    notes = halt.notes
    if halt.end and _is_before(period.get("start", ""), halt.end) and _is_before(halt.end, period.get("end", "9999")):
        period["end"] = halt.end
    else:
        notes = (*notes, halt.report_day)
    halted["note"] = [*build_notes(notes), *halted.get("note", ())]
    return drop_empty(halted)


def apply_order_date(changed: Json, prescribed: Json) -> Json:
    """Return a status change with the date of its prescription. Its own date moves to an extension."""
    own_date = changed.get("authoredOn")
    order_date = prescribed.get("authoredOn")
    if own_date == order_date:
        return changed
    extension = build_extension(STATUS_CHANGED, date=("DateTime", own_date)) if own_date else None
    return drop_empty(changed | {"authoredOn": order_date, "extension": [*changed.get("extension", ()), extension]})


def _is_before(one: str, other: str) -> bool:
    if "T" in one and "T" in other:
        return datetime.fromisoformat(one) < datetime.fromisoformat(other)
    return one[:10] < other[:10]


def _read_halt(order: Sequence[Hl7Segment], status: str, sent: Hl7Time) -> OrderHalt:
    control = find_segment(order, "ORC")
    comments = (comment for each in order if each.name != "OBX" for comment in each.comments)
    return OrderHalt(
        end=_read_stop_time(control, sent).value if status in ("stopped", "cancelled") else "",
        report_day=_describe_report_day(status, sent) if status in _HALTS else "",
        notes=(_describe_reason(control, status), *comments),
    )


def is_converted_order(order: Sequence[Hl7Segment]) -> bool:
    """Tell whether an order of an RDE becomes prescriptions or a change of their status, and leaves no gap."""
    products = [each.concept(2) for each in order if each.name == "RXE"]
    return bool(_read_bare_change(order) or (products and all(products)))


def lacks_its_medicine(order: Sequence[Hl7Segment]) -> bool:
    """Tell whether an order's segments are about a medicine that only an earlier message names."""
    control = find_segment(order, "ORC")
    is_named = any(each.concept(_PRODUCT_FIELDS[each.name]) for each in order if each.name in _PRODUCT_FIELDS)
    return bool(control.name) and control.code(1) != "NW" and not is_named


def _read_bare_change(order: Sequence[Hl7Segment]) -> OrderEvent | None:
    has_product = any(each.name == "RXE" and each.text(2) for each in order)
    return None if has_product else _read_status_change(find_segment(order, "ORC"))


def _add_status_change(fact: ClinicalFact, control: Hl7Segment, found: Conversion) -> None:
    """Note what a message with an RXE does to its order, which may be known under another product."""
    code = control.code(1)
    status = fact.resource["status"]
    if fact.order is None or code in _NEW_ORDERS or _may_name_parent(control):
        return
    if status in ENDED_STATUSES:
        fact.order = fact.order._replace(status=status)
    elif code in _CHANGES:
        found.status_changes.append(fact.order._replace(status="stopped"))
    elif status == "on-hold" or code in _RELEASES:
        found.status_changes.append(fact.order._replace(status=status))


def _read_category(control: Hl7Segment, visit: Hl7Segment) -> str:
    """An outpatient order (ORC-29) during a stay is a discharge prescription."""
    if control.code(29) == "O":
        return "discharge" if is_in_hospital(visit) else "outpatient"
    return "inpatient" if control.code(29) == "I" or is_in_hospital(visit) else ""


def _read_status_change(control: Hl7Segment) -> OrderEvent | None:
    """Return what an ORC says by itself. A new or changed order needs its RXE."""
    code = control.code(1)
    stated = _ORDER_STATUSES.get(control.code(5), "")
    if stated in ("", "active") and code != "SC":
        stated = "active" if code in _RELEASES else ""
    status = _ORDER_CONTROLS.get(code, stated)
    return _read_order_event(control, status) if status and not _may_name_parent(control) else None


def _may_name_parent(control: Hl7Segment) -> bool:
    """A child order, such as one dose, may have its parent's placer number. Its end must not end the parent."""
    parent = control.value(8).partition("&")[0]
    return parent == control.value(2) if parent else control.code(1) == "CH"


def _read_order_event(control: Hl7Segment, status: str = "") -> OrderEvent:
    return OrderEvent(control.value(2), control.value(3), status, control.value(2, 2), control.value(3, 2))


def _map_prescription(
    group: Sequence[Hl7Segment], control: Hl7Segment, visit: Hl7Segment, sent: Hl7Time
) -> ClinicalFact:
    order = group[0]
    drug = require_concept(group[0].concept(2))
    status = _ORDER_CONTROLS.get(control.code(1)) or _ORDER_STATUSES.get(control.code(5), "")
    has_stop_time = status in ("stopped", "cancelled") and bool(control.time(15, 9).value)
    stop = _read_stop_time(control, sent) if has_stop_time else Hl7Time()
    reported = _describe_report_day(status, sent) if has_stop_time and not stop.value else ""
    comments = (comment for each in (control, *group) if each.name != "OBX" for comment in each.comments)
    refills = describe_uncounted_refills(order)
    parts = (f"Contains {_describe_component(each)}" for each in group if each.name == "RXC")
    resource = {
        "resourceType": "MedicationRequest",
        "status": status or ("active" if control.code(1) in _ACTIVE_CONTROLS else "unknown"),
        "intent": "order",
        "identifier": [{"value": control.value(2) or control.value(3)}],
        "medicationCodeableConcept": _name_mixture(drug, group),
        "authoredOn": control.time(15, 9).value,
        "reasonCode": order.concepts(27),
        "dosageInstruction": [_read_dosage(group, control, stop)],
        "dispenseRequest": read_dispense_request(order),
        "extension": [read_course_duration(group, control)],
        "note": build_notes((_describe_reason(control, status), reported, refills, *parts, *comments)),
    }
    # The placer's number comes first here: a new order has no filler's number yet, but its discontinuation has.
    number = control.value(2) or control.value(3)
    placed = with_medicine_category(
        drop_empty(resource), _read_category(control, visit), refer_to_stay(visit.value(19))
    )
    if not any(values_at(placed, "dosageInstruction.timing.repeat.boundsPeriod.start")):
        placed = date_by_report(placed, "authoredOn", sent.value)
    event = _read_order_event(control)._replace(product=concept_key(drug))
    return ClinicalFact(placed, (number, event.product) if number else (), order=event)


def _read_stop_time(control: Hl7Segment, sent: Hl7Time) -> Hl7Time:
    """Return when an order was stopped. A time long before the message may be that of the order itself."""
    times = (control.time(15), control.time(9))
    recent = (each for each in times if each.value and sent.value and _is_recent(each, sent))
    return max(recent, key=lambda each: each.seconds, default=Hl7Time())


def _is_recent(time: Hl7Time, sent: Hl7Time) -> bool:
    # A bare day counts from midnight. It still fits a message of that evening.
    return time.value == sent.value[:10] or sent.seconds - time.seconds <= _STOP_DELAY_MAX_S


def _describe_report_day(status: str, sent: Hl7Time) -> str:
    # Summaries recognise this sentence by ``REPORT_DAY_NOTE`` in ``node.summary_definition``.
    return sent.value and f"The {_HALTS[status]} was reported on {sent.value[:10]}"


def _describe_reason(control: Hl7Segment, status: str) -> str:
    """Return ORC-16 as a note. It names its event, since a later message may change the status again."""
    event = _HALTS.get(status, "change" if control.code(1) in _CHANGES else "")
    reason = concept_name(control.concept(16))
    return _REASON.format(event=event) + reason if event and reason else ""


def _name_mixture(drug: Json, group: Sequence[Hl7Segment]) -> Json:
    """Name an infusion by its additives, if its order names only the base solution."""
    components = [each for each in group if each.name == "RXC" and each.concept(2)]
    is_base = any(each.code(1) == "B" and concept_key(each.concept(2)) == concept_key(drug) for each in components)
    additives = [concept_name(each.concept(2)) for each in components if each.code(1) == "A"]
    if not (is_base and additives):
        return drug
    # With the code of their base, all infusions would count as one medicine.
    return {"text": f"{' + '.join(additives)} in {concept_name(drug)}"}


def _read_dosage(group: Sequence[Hl7Segment], control: Hl7Segment, stop: Hl7Time) -> Json:
    """Return the Dosage of an RXE. Before version 2.5, the schedule was in RXE-1 or ORC-7 instead of TQ1."""
    order = group[0]
    route = find_segment(group, "RXR")
    steps = [each for each in group if each.name == "TQ1"]
    if steps:
        schedule = [_describe_timing(each, has_dates=len(steps) > 1) for each in steps]
        count = steps[0].value(2)
        codes = f"{steps[0].text(3)} {steps[0].text(9)}"
        start = steps[0].time(7)
        end = steps[-1].time(8)
        patterns = [each[0] for each in steps[0].repetitions(3)]
        is_once = _states_one_dose(patterns, steps[0].value(14)) and not (steps[0].value(5) or steps[0].text(10))
    else:
        # The components of the type TQ, from 0: quantity, pattern, duration, start, end, priority, and condition. 11 is
        # the total of occurrences. The duration X3 also means three times.
        old = order.repetitions(1) or control.repetitions(7) or [[""] * 6]
        schedule = [*map(_describe_old_timing, old)]
        count = old[0][0]
        codes = f"{old[0][1]} {old[0][5]}"
        start = parse_time(old[0][3], order.zone)
        end = parse_time(old[-1][4], order.zone)
        total = "".join(old[0][11:12]) or old[0][2].upper().partition("X")[2]
        condition = "".join(old[0][6:7])
        is_once = _states_one_dose([old[0][1]], total) and not condition
    if stop.value and start.seconds < stop.seconds and (not end.value or stop.seconds < end.seconds):
        end = stop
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
        order.value(19) and f"total daily dose {_describe_quantity(order, 19)}",
        *map(concept_name, order.concepts(7)),
    )
    is_simple = len(schedule) == 1 and not order.value(22) and count.partition("&")[0] in ("", "1")
    has_refills = order.value(12) not in ("", "0")
    is_single = is_once and len(schedule) == 1 and not has_refills
    return {
        "text": "; ".join(filter(None, texts)),
        "timing": {"repeat": {"boundsPeriod": build_period(start, end), "count": 1 if is_single else None}},
        "asNeededBoolean": bool(len(schedule) == 1 and _AS_NEEDED.search(codes.upper())) or None,
        **({"route": route.concept(1), "site": route.concept(2)} if len(routes) == 1 else {}),
        "doseAndRate": [dose] if is_simple else None,
    }


def _states_one_dose(patterns: Sequence[str], total: str) -> bool:
    """Tell whether the repeat patterns or the total of occurrences say "once", and neither says more.

    HL7 takes an empty pattern for once too, but senders also leave it empty if the schedule is in a text.
    """
    names = [each.lower().split("&")[:2] for each in patterns if each.upper() not in ("", "STAT", "NOW")]
    if not names:
        return total == "1"
    return len(names) == 1 and total in ("", "1") and any(each in SINGLE_DOSE_NAMES for each in names[0])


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


def _describe_quantity(segment: Hl7Segment, number: int) -> str:
    """Return a field of the type CQ: a number, and a unit with subcomponents."""
    return f"{segment.value(number)} {segment.value(number, 2).strip('&').partition('&')[0]}".strip()


def _describe_timing(timing: Hl7Segment, *, has_dates: bool) -> str:
    """Return a TQ1 as text. Repeat patterns are local codes, which FHIR could only state by a guess."""
    amount = partial(_describe_quantity, timing)
    parts = {
        "quantity {}": "" if amount(2) == "1" else amount(2),
        "{}": " ".join(_describe_pattern(each[0]) for each in timing.repetitions(3)),
        "at {}": timing.text(4).replace("\n", ", "),
        "every {}": amount(5),
        "for {}": amount(6),
        "each over {}": amount(13),
        "{} times in all": timing.value(14),
        "from {}": timing.time(7).value if has_dates else "",
        "until {}": timing.time(8).value if has_dates else "",
    }
    texts = (
        "as needed" if any(each[0].upper() == "PRN" for each in timing.repetitions(9)) else "",
        timing.text(10),
        timing.text(11),
        "then" if timing.code(12) == "S" else "",
    )
    return ", ".join((*(form.format(each) for form, each in parts.items() if each), *filter(None, texts)))


def _describe_old_timing(parts: list[str]) -> str:
    forms = ("quantity {}", "{}", "duration {}", "from {}", "until {}", "priority {}", "{}", "{}")
    pattern, _, times = parts[1].partition("&")
    parts = [parts[0], f"{_describe_pattern(pattern)} {times}".strip(), *parts[2:]]
    return ", ".join(form.format(each.replace("&", " ")) for form, each in zip(forms, parts, strict=False) if each)


def _describe_pattern(pattern: str) -> str:
    """Return a repeat pattern in plain words, with its sender's text if that differs. A local code stays as it is."""
    code, text, *_ = *pattern.split("&"), ""
    # Among other words, C means "with".
    plain = "continuously" if code.upper() == "C" else " ".join(map(_spell_out, code.split()))
    return text if plain.casefold() in text.casefold() else f"{plain} {text and f'({text})'}".strip()


def _spell_out(code: str) -> str:
    if interval := _INTERVAL.fullmatch(code.upper()):
        unit = _INTERVAL_UNITS[interval[2]]
        return f"every {unit}" if interval[1] == "1" else f"every {interval[1]} {unit}s"
    if weekly := _ON_WEEKDAYS.fullmatch(code.upper()):
        days = ", ".join(_WEEKDAYS[int(each) - 1] for each in weekly[2])
        return f"every {days}" if weekly[1] in (None, "1") else f"every {weekly[1]} weeks on {days}"
    return _PATTERNS.get(code.upper(), code)
