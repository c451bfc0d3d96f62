"""Counts the prescriptions that share a row, and says when a course is due to end. Neither hides a medicine.

The pages have the same rules in ``node/web/pages/summary/orders.js``. Change both.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal

from node.formats.fhir.extensions import COURSE_DURATION, LIST
from node.formats.summary.entries import StatedDate, SummaryEntry
from node.summary_definition import DAYS_PER_UNIT, ORDERS_NAMED_MAX

_REFILLS = "dispenseRequest.numberOfRepeatsAllowed"


def describe_orders(same: Sequence[SummaryEntry]) -> Iterator[str]:
    """Yield the remarks for the entries of a current medicine, which come the newest first."""
    ends = [*map(_find_course_end, same)]
    if all(ends):
        yield f"Course due to end on {max(ends)}"
    orders = _find_separate_orders(same)
    if len(orders) > 1:
        named = [*map(_describe_order, orders[:ORDERS_NAMED_MAX]), *["…"] * (len(orders) > ORDERS_NAMED_MAX)]
        yield f"{len(orders)} orders: {'; '.join(named)}"


def _find_course_end(entry: SummaryEntry) -> str:
    """Return the day on which a stated duration is over; empty if refills or further steps may follow."""
    marks = (each for each in entry.objects("extension") if each.get("url") == COURSE_DURATION)
    durations = entry.objects("dosageInstruction.timing.repeat.boundsDuration")
    durations += (each.get("valueDuration", {}) for each in marks)
    if len(entry.objects("dosageInstruction")) != 1 or entry.texts(_REFILLS) - {"0"}:
        return ""
    start = StatedDate.read(entry.resource, "dosageInstruction.timing.repeat.boundsPeriod", "authoredOn")
    match durations[:1]:
        case [{"value": int() | float() | Decimal() as count} as duration] if "comparator" not in duration:
            days = count * DAYS_PER_UNIT.get(str(duration.get("code") or duration.get("unit")).lower(), 0)
            with suppress(ValueError, OverflowError):  # A start without a day, or an absurd duration, gives no end.
                return str(date.fromisoformat(start.day) + timedelta(days=float(days))) if days >= 1 else ""
    return ""


def _find_separate_orders(same: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """One order may come by two feeds, so only one feed counts for each hospital and day. A list orders nothing."""
    feeds = dict[tuple[str, str], tuple[str, str]]()
    orders = list[SummaryEntry]()
    for entry in same:
        is_order = entry.kind == "MedicationRequest" and entry.resource.get("intent") == "order"
        if is_order and entry.extension(LIST) is None:
            feed = feeds.setdefault((entry.hospital, entry.date.day), entry.sender)
            if feed == entry.sender:
                orders.append(entry)
    return orders


def _describe_order(order: SummaryEntry) -> str:
    parts = [f"{order.date.day or 'undated'} ({order.hospital})"]
    for quantity in order.objects("dispenseRequest.quantity"):
        unit = quantity.get("unit") or quantity.get("code", "")
        parts.append(f"quantity {quantity.get('value', '?')} {unit}".strip())
    parts += (f"refills {count}" for count in order.texts(_REFILLS) - {"0"})
    return ", ".join(parts)
