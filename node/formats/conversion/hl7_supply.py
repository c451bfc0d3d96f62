"""Reads how much an HL7 v2 prescription supplies, and how long its course lasts."""

import re
from collections.abc import Sequence

from node.formats.conversion.facts import Json
from node.formats.conversion.hl7_values import Hl7Segment
from node.formats.fhir.extensions import COURSE_DURATION
from node.summary_definition import DAYS_PER_UNIT

_WHOLE_NUMBER = re.compile(r"\+?0*([0-9]{1,4})(?:[.,]0*)?")
"""HL7's type NM allows a sign, leading zeros and decimals."""


def read_dispense_request(order: Hl7Segment) -> Json:
    """Return the quantity and the refills of an RXE."""
    return {"numberOfRepeatsAllowed": _read_count(order.value(12)), "quantity": order.quantity(10, 11)}


def describe_uncounted_refills(order: Hl7Segment) -> str:
    """Return a note with the refills of an RXE, if they are no whole number, such as ``PRN``."""
    stated = order.text(12)
    return f"Refills: {stated}" if stated and _read_count(order.value(12)) is None else ""


def read_course_duration(group: Sequence[Hl7Segment], control: Hl7Segment) -> Json:
    """Return the extension for a single schedule's days or weeks. A Timing cannot have both a start and a duration."""
    if describe_uncounted_refills(group[0]):
        return {}  # The summaries would take it for a course without refills, and name its end.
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
    found = _WHOLE_NUMBER.fullmatch(text)
    return int(found[1]) if found else None
