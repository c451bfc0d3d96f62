"""Reads dispositions, business steps, goods, lots and expiries from EPCIS events, without using the ledger."""

import re
from calendar import monthrange
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from caretrace.protocol.gs1 import Gs1Error
from caretrace.protocol.product import Reason
from node.hospital.supply_chain.epcis.document import NO_NAMESPACE
from node.hospital.supply_chain.epcis.model import (
    BUSINESS_STEP,
    DISPOSITION,
    AggregationEvent,
    AnyEvent,
    Gs1Vocabulary,
    Json,
    Quantity,
    canonical_uri,
    expand_compact_uri,
    gs1_identifiers,
    parse_timestamp_ms,
    uris_with_roles,
    vocabulary_uri,
)
from node.hospital.supply_chain.stock import Pack, SupplyChainError

# --- The condition of goods -------------------------------------------------------------------------------------------
# An event's ``disposition`` describes the goods at the time of the event. A ``persistentDisposition`` stays true until
# another event unsets it.


QUARANTINE_REASONS: dict[str, Reason] = {
    "stolen": "missing",
    "damaged": "damaged",
    "needs_replacement": "damaged",
    "no_pedigree_match": "suspect",
    "non_conformant": "suspect",
    "non_sellable_other": "suspect",
    "unavailable": "suspect",
    "unknown": "suspect",
}
"""Dispositions that put packs into quarantine, with the reason: the goods must not be used, or nobody knows."""
_LINE_STEPS = frozenset(("commissioning", "packing", "unpacking"))
"""Packaging lines such as Optel's write the disposition ``unknown`` in these steps when they have nothing to report."""
_SOUND_WORDS = frozenset(("available", "conformant", "sellable_accessible", "sellable_not_accessible"))
DISPENSED_DISPOSITIONS = frozenset(("dispensed", "retail_sold"))
DECOMMISSIONED_DISPOSITIONS = frozenset(("inactive", "disposed"))


class Dispositions(NamedTuple):
    """The dispositions that hold after an event, and those that it ends."""

    current: frozenset[str]
    ended: frozenset[str]

    @property
    def is_recalled(self) -> bool:
        """Whether the event says that the goods are recalled."""
        return "recalled" in self.current

    @property
    def is_destroyed(self) -> bool:
        """Whether the event says that the goods are destroyed."""
        return "destroyed" in self.current

    @property
    def is_given(self) -> bool:
        """Whether the event says that a patient has the whole pack."""
        return bool(self.current & DISPENSED_DISPOSITIONS)

    @property
    def is_sound(self) -> bool:
        """Whether the event says that the goods may be used."""
        return bool(self.current & _SOUND_WORDS)

    @property
    def reason(self) -> Reason | None:
        """Why the goods must go into quarantine; None if they need not."""
        return next((reason for term, reason in QUARANTINE_REASONS.items() if term in self.current), None)


def dispositions_of(event: AnyEvent) -> Dispositions:
    """Return what an event says about the condition of its goods."""
    lasting = event.persistent_disposition
    terms = _bare(filter(None, [event.disposition]))
    if "unknown" in terms and event.biz_step and _short_word(event.biz_step, BUSINESS_STEP) in _LINE_STEPS:
        terms = frozenset()
    return Dispositions(terms | _bare((lasting and lasting.set) or ()), _bare((lasting and lasting.unset) or ()))


def _bare(terms: Iterable[str]) -> frozenset[str]:
    return frozenset(_short_word(term, DISPOSITION) for term in terms)


def _short_word(term: str, vocabulary: Gs1Vocabulary) -> str:
    """Return a CBV term without its URI prefix. Other terms keep their full URI."""
    return vocabulary_uri(term, vocabulary).removeprefix(vocabulary.address)


# --- Business steps ---------------------------------------------------------------------------------------------------
# Goods leave their sender with ``departing``, and change hands with ``accepting``. Systems that do not report these
# moments separately use ``shipping`` or ``consigning``, and ``receiving``.


SHIPPING = frozenset(("shipping", "consigning", "departing"))
RECEIVING = frozenset(("receiving", "accepting"))
DISPENSING = frozenset(("dispensing", "retail_selling"))
"""A patient or a ward gets the goods."""
DECOMMISSIONING = frozenset(("decommissioning", "destroying", "sampling"))
"""The goods cannot be used afterwards. By GS1's definition, ``sampling`` destroys them."""


def decommissions_goods(event: AnyEvent, dispositions: Dispositions) -> bool:
    """Tell whether goods cannot be used any more after an event. ``dispositions`` is the condition that it reports."""
    return (
        getattr(event, "action", None) == "DELETE"
        or business_step_of(event) in DECOMMISSIONING
        or dispositions.is_destroyed
    )


def business_step_of(event: AnyEvent) -> str | None:
    """Return the business step of an event: a CBV term, or the full URI of any other step."""
    return _short_word(event.biz_step, BUSINESS_STEP) if event.biz_step else None


# --- Packs, containers and lots ---------------------------------------------------------------------------------------


QUANTITY_FIELDS = ("quantity_list", "child_quantity_list", "input_quantity_list", "output_quantity_list")
"""The attributes of events that list quantities."""


class PacksAndContainers(NamedTuple):
    """The packs and containers that an event names. The ledger tracks nothing else."""

    packs: list[Pack]
    containers: list[str]


def goods_in_uris(uris: Iterable[str]) -> PacksAndContainers:
    """Find packs and containers in a list of URIs."""
    found = PacksAndContainers([], [])
    for elements in filter(None, map(gs1_identifiers, uris)):
        if "01" in elements and "21" in elements:
            found.packs.append(Pack(elements["01"], elements["21"], elements.get("10"), elements.get("17")))
        elif "00" in elements:
            found.containers.append(elements["00"])
    return found


def goods_in_event(event: AnyEvent) -> PacksAndContainers:
    """Return the packs and containers that an event names. For a transformation, return only those that were used."""
    return goods_in_uris(uri for role, uri in uris_with_roles(event) if role in ("epc", "parent", "input"))


def lots_in(quantities: Iterable[Quantity]) -> list[Mapping[str, str]]:
    """Return the lots in a list of quantities."""
    classes = (gs1_identifiers(each.epc_class) or {} for each in quantities)
    return [elements for elements in classes if "01" in elements and "10" in elements]


def pack_count_of(quantity: Quantity) -> int | None:
    """Return a quantity as a number of packs; None if it is missing, or a measure such as a weight."""
    # One, each, and piece.
    is_counted = quantity.uom in (None, "C62", "EA", "H87")
    number = quantity.quantity
    return int(min(number, 1 << 40)) if is_counted and number and number % 1 == 0 else None


def quantities_of(event: AnyEvent) -> list[Quantity]:
    """Return the quantities in all lists of an event."""
    return [each for field in QUANTITY_FIELDS for each in getattr(event, field, ())]


# --- The lot and the expiry of new packs ------------------------------------------------------------------------------
# They are in GS1's current fields, or where older systems write them.


_GS1_FIELDS = (
    ("urn:epcglobal:cbv:mda:", "lotNumber", "itemExpirationDate"),
    ("https://gs1.org/voc/", "hasBatchLotNumber", "expirationDate"),
    ("https://ref.gs1.org/voc/", "hasBatchLotNumber", "expirationDate"),
)
"""Each namespace with its fields for the lot and the expiry."""
_US_HEALTHCARE_FIELDS = (
    ("http://epcis.gs1us.org/hc/ns", "lotNumber", "itemExpirationDate"),
    ("http://epcis.gs1us.org/hc/ns/", "lotNumber", "itemExpirationDate"),
)
_SAP = NO_NAMESPACE + "SAPExtension"
# Optel's namespace has no closing separator, so the field's name follows it directly.
_OPTEL = "optelvision.extension.epcis" + "extension"
_MONTH = re.compile(r"(\d{4}-\d{2})(?:-00)?", re.ASCII)
_ZONED_DAY = re.compile(r"(\d{4}-\d{2}-\d{2})(?:Z|[+\-]\d{2}:\d{2})", re.ASCII)


class RawLotAndExpiry(NamedTuple):
    """The lot and the expiry as an event has them, not checked yet. A missing value is None."""

    lot: object
    expiry: object


def read_lot_and_expiry(fields: Json, prefixes: Mapping[str, str]) -> RawLotAndExpiry:
    """Return the lot and the expiry among an event's fields, whose names are expanded. The ``ilmd`` takes priority."""
    ilmd = {expand_compact_uri(name, prefixes): value for name, value in fields.get("ilmd", {}).items()}
    lots, expiries = zip(*_candidates(ilmd), *_candidates(fields), strict=True)
    return RawLotAndExpiry(
        *(next((each for each in found if each not in (None, "")), None) for found in (lots, expiries))
    )


def _candidates(fields: Json) -> Iterator[RawLotAndExpiry]:
    for namespace, lot, expiry in (*_GS1_FIELDS, *_US_HEALTHCARE_FIELDS):
        yield RawLotAndExpiry(fields.get(namespace + lot), fields.get(namespace + expiry))
    for extension in _objects(fields.get(_SAP)):
        for attributes in _objects(extension.get("ObjAttributes") or extension.get("objAttributes")):
            yield RawLotAndExpiry(attributes.get("LOTNO"), attributes.get("DATEX"))
    optel = {str(each.get("name")).upper(): each.get("rdf:value") for each in _objects(fields.get(_OPTEL))}
    yield RawLotAndExpiry(optel.get("BATCH"), optel.get("EXPIRY"))


def _objects(value: object) -> list[Json]:
    """Return the objects in a field that may be missing or repeated."""
    return [each for each in (value if isinstance(value, list) else [value]) if isinstance(each, dict)]


def parse_expiry_s(expiry: str) -> int:
    """Return the last second of an expiry date: a day such as ``2029-06-30``, perhaps with a time or zone, or a month.

    Raises:
        SupplyChainError: it is neither.
    """
    zoned = _ZONED_DAY.fullmatch(expiry)
    day = zoned[1] if zoned else expiry.partition("T")[0]
    try:
        if month := _MONTH.fullmatch(day):
            day = f"{month[1]}-{monthrange(int(month[1][:4]), int(month[1][5:]))[1]}"
        return int(datetime.fromisoformat(f"{day}T23:59:59+00:00").timestamp())
    except ValueError, IndexError:
        raise SupplyChainError("epcis.incomplete", "the expiry must be YYYY-MM-DD or YYYY-MM", "ilmd") from None


# --- Later shipments of the same goods --------------------------------------------------------------------------------


class ShippingEvent(NamedTuple):
    """A shipping event with its goods. They are read once, because thousands of events may come before it."""

    event: AnyEvent
    goods: PacksAndContainers


class ShippingEventIndex:
    """Indexes the shipping events of one document by the goods that they name.

    If a partner shipped goods to this member, then all earlier events about these goods are partners' operations too.
    """

    def __init__(self, events: Mapping[int, AnyEvent]) -> None:
        """Index these events, given by their places in the document."""
        self._events = events
        self._shipped: dict[int, ShippingEvent] = {}
        for place, event in events.items():
            if business_step_of(event) in SHIPPING:
                with suppress(Gs1Error):  # A malformed shipment is refused by itself.
                    self._shipped[place] = ShippingEvent(event, goods_in_event(event))
        self._moments: dict[int, tuple[int, int]] = {}
        self._naming: dict[str, list[int]] = defaultdict(list)
        self._around: dict[str, set[str]] = defaultdict(set)
        if not self._shipped:
            return
        times = {place: parse_timestamp_ms(event.event_time) for place, event in events.items()}
        # Events with the same time are ordered as in the document, which may list the newest first.
        direction = -1 if times[min(times)] > times[max(times)] else 1
        self._moments = {place: (time_ms, direction * place) for place, time_ms in times.items()}
        for place, shipment in self._shipped.items():
            for name in _names(shipment.event):
                self._naming[name].append(place)
        for event in events.values():
            if isinstance(event, AggregationEvent) and event.parent_id and event.action != "DELETE":
                for child in event.child_epcs:
                    self._around[canonical_uri(child)].add(canonical_uri(event.parent_id))

    def after(self, place: int) -> list[ShippingEvent]:
        """Return the later shipping events of an event's goods, or of containers around them."""
        if not self._shipped:
            return []
        found = set[int]()
        waiting = _names(self._events[place])
        seen = set(waiting)
        while waiting:
            name = waiting.pop()
            found.update(other for other in self._naming.get(name, ()) if self._moments[other] > self._moments[place])
            outer = self._around.get(name, set()) - seen
            seen |= outer
            waiting |= outer
        return [self._shipped[other] for other in sorted(found)]


def _names(event: AnyEvent) -> set[str]:
    return {canonical_uri(uri) for role, uri in uris_with_roles(event) if role in ("epc", "parent", "input")}
