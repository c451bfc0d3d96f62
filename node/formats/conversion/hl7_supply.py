"""Reads how much an HL7 v2 prescription supplies, and how long its course lasts."""

from collections.abc import Sequence

from node.formats.conversion.facts import Json
from node.formats.conversion.hl7_values import Hl7Segment
from node.formats.fhir.extensions import COURSE_DURATION
from node.summary_definition import DAYS_PER_UNIT

_DIGITS_MAX = 4


def read_dispense_request(order: Hl7Segment) -> Json:
    """Return the quantity and the refills of an RXE."""
    return {"numberOfRepeatsAllowed": _read_count(order.value(12)), "quantity": order.quantity(10, 11)}


def read_course_duration(group: Sequence[Hl7Segment], control: Hl7Segment) -> Json:
    """Return the extension for a single schedule's days or weeks. A Timing cannot have both a start and a duration."""
    steps = [(each.value(6), each.value(6, 2).partition("&")[0], each.value(8)) for each in group if each.name == "TQ1"]
    # Before version 2.5, "D7" means seven days.
    steps = steps or [(each[2][1:], each[2][:1], each[4]) for each in group[0].repetitions(1) or control.repetitions(7)]
    if len(steps) != 1:
        return {}
    ((count, unit, end),) = steps
    days = (_read_count(count) or 0) * DAYS_PER_UNIT.get(unit.lower(), 0)
    if end or not days:
        return {}
    return {
        "url": COURSE_DURATION,
        "valueDuration": {"value": days, "system": "http://unitsofmeasure.org", "code": "d"},
    }


def _read_count(text: str) -> int | None:
    return int(text) if text.isdecimal() and len(text) <= _DIGITS_MAX else None
