"""Decides the status of a prescription whose order a later message stops, holds, releases or changes. Pure.

Each order number has a history in the derivation table. Its statements have no content, so they become no record.
"""

from collections.abc import Iterable

import msgspec

from node.formats.analysis.identity_keys import new_content_hasher
from node.formats.conversion.facts import OrderEvent
from node.hospital.records.store.derivation_rules import SourceFactStatement

ORDER_HISTORY = "MedicationRequest/order-"
ENDED_STATUSES = ("stopped", "cancelled", "completed")


def digest_order_numbers(event: OrderEvent, sender: str) -> OrderEvent:
    """Replace an event's numbers and product by digests that differ between senders, and between placer and filler."""
    placer, filler, product = (
        number and new_content_hasher(f"{sender} {role} {number}".encode()).hexdigest()[:32]
        for role, number in (("placer", event.placer), ("filler", event.filler), ("product", event.product))
    )
    return event._replace(placer=placer, filler=filler, product=product)


def encode_order_event(event: OrderEvent) -> str:
    """Return the ``value`` of a statement in an order's history."""
    return msgspec.json.encode(event).decode()


def find_counterparts(
    event: OrderEvent, statements: Iterable[SourceFactStatement]
) -> dict[SourceFactStatement, OrderEvent]:
    """Return the status changes of a prescription, or the prescriptions of a status change, in the sender's order."""
    current = sorted((each for each in statements if each.is_current), key=lambda each: each.rank)
    events = ((each, decode_order_event(each)) for each in current)
    return {each: its for each, its in events if _are_counterparts(event, its)}


def _are_counterparts(one: OrderEvent, other: OrderEvent) -> bool:
    is_same_product = bool(one.product) and one.product == other.product
    return bool(one.status) != bool(other.status) and not is_same_product and _is_same_order(one, other)


def decode_order_event(statement: SourceFactStatement) -> OrderEvent:
    """Return what a statement in an order's history says."""
    return msgspec.json.decode(statement.value, type=OrderEvent)


def _is_same_order(one: OrderEvent, other: OrderEvent) -> bool:
    pairs = (
        (one.placer, other.placer),
        (one.filler, other.filler),
        (one.placer_namespace, other.placer_namespace),
        (one.filler_namespace, other.filler_namespace),
    )
    return all(own == its for own, its in pairs if own and its)


def apply_status_changes(
    status: str, prescription: SourceFactStatement, changes: dict[SourceFactStatement, OrderEvent]
) -> str:
    """Return a prescription's status after the later changes. An ended order stays ended.

    A message that ends an order may also have its replacement under the same number.
    Of two products with the same time, neither replaces the other.
    """
    for each, event in changes.items():
        wins_tie = each.original != prescription.original and not event.product
        is_later = each.rank > prescription.rank or (each.rank == prescription.rank and wins_tie)
        if is_later and status not in ENDED_STATUSES:
            status = event.status
    return status
