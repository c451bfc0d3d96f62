"""Compares an EPCIS event with the ledger: its goods, its actor, and whether the ledger has it already.

A supplier's file may have the whole history of some goods, and an event need not say who acted. The node must execute
only this member's own operations, and each only once. Nothing here submits a transaction; ``operations`` does.

* The ledger *tracks* (in names: follows) packs of members' products, and containers with an SSCC. A case with a serial
  number of its own also stands for the packs that earlier events put into it.
* A place or a party belongs to the member whose company prefix begins its GLN. A *partner* is any other member.
* Times count too. As a rule, an event from before the goods arrived here is a partner's, whatever place it names. For
  packing and shipping, the shipment's time may stand in for the arrival. For other events it may not, because it is
  worse to overlook damaged or dispensed goods than to act on an old report.
* An event that the ledger does not prove is usually stored as its sender's *observation*, with a reason. But it is
  refused if it reports a condition that it cannot bring about, such as the end of a recall. It is also refused if it
  names a pack of a tracked product that nobody has commissioned, unless it recalls or quarantines known packs too.

A *holding* is a container, a shipment or loose stock on the ledger (``contracts.product``). The *way* of goods is the
shipments that brought them here. To find it, the first pack of an event stands for all its packs.

Example: a pharmacy has reported that some packs arrived on Tuesday. Its supplier's file packs them on Monday. That is a
partner's event, so it is only compared with the ledger, and the pharmacy packs nothing.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple

import msgspec
import trio

from caretrace.protocol import gs1
from caretrace.protocol.gs1 import Gs1Error
from caretrace.protocol.product import Level, Run, lot_id, product_id, unit_id
from caretrace.protocol.product_state import (
    COMPANY_PREFIXES,
    HOLDINGS,
    LOTS,
    REGULATORS,
    SERIES,
    UNITS,
    LotEntry,
    Runs,
    contain,
    holds,
    joined,
    meet,
)
from node.hospital.supply_chain.epcis.model import (
    BUSINESS_STEP,
    AggregationEvent,
    AnyEvent,
    ObjectEvent,
    Quantity,
    TransformationEvent,
    canonical_uri,
    gs1_identifiers,
    parse_timestamp_ms,
    uris_with_roles,
)
from node.hospital.supply_chain.epcis.parsing import (
    DECOMMISSIONED_DISPOSITIONS,
    DECOMMISSIONING,
    DISPENSED_DISPOSITIONS,
    DISPENSING,
    QUANTITY_FIELDS,
    QUARANTINE_REASONS,
    RECEIVING,
    SHIPPING,
    Dispositions,
    PacksAndContainers,
    ShippingEvent,
    business_step_of,
    decommissions_goods,
    dispositions_of,
    goods_in_event,
    goods_in_uris,
    lots_in,
    pack_count_of,
    quantities_of,
)
from node.hospital.supply_chain.shipment_terms import ShipmentTerms
from node.hospital.supply_chain.stock import Pack, SupplyChainError, unit_ranges_by_series
from node.hospital.supply_chain.verification import LEARN_TIMEOUT_S
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.ledger.contracts.entries import is_member_or_successor, latest_successor_or_self
from node.ledger.views.rendering import format_time_s
from storage.ledger import Ledger

# --- What the ledger does not prove -----------------------------------------------------------------------------------
# What the ledger does not prove is stored as an observation of the event's sender, in the field ``observed``.


ObservationReason = Literal["goods", "packs", "container", "receiver", "partner", "lot", "condition", "declared_wrong"]
OBSERVATION_MESSAGES: Mapping[ObservationReason, str] = {
    "goods": "the ledger does not have all goods that the event names",
    "packs": "the event names an amount of a lot: the ledger needs its serial numbers, or a number if it has none",
    "container": "the ledger does not have this case, only the packs in it",
    "receiver": "no destination is a member: the ledger does not have this shipment. "
    "A member needs the company prefix of its GLN: members propose prefix",
    "partner": "it happened at another member's place: the ledger has it once that member reports it",
    "lot": "the event has no lot number or no expiry: the ledger has packs only with both",
    "condition": "on the ledger some of these goods are still recalled, in quarantine or out of use",
    "declared_wrong": "the event had been declared wrong, and was not carried out",
}


class UnconfirmedEventError(Exception):
    """The ledger does not confirm an event, and this member cannot change that. The event is stored as an observation.

    ``transactions`` have executed the rest of the event.
    """

    def __init__(self, observed: ObservationReason, transactions: Sequence[bytes] = ()) -> None:
        super().__init__(OBSERVATION_MESSAGES[observed])
        self.observed: ObservationReason = observed
        self.transactions = transactions


# --- The part that the ledger can prove -------------------------------------------------------------------------------


ContainerContents = Mapping[str, tuple[str, ...]]
"""The contents of containers according to earlier events, as canonical URIs."""
_THINGS = ("epc_list", "child_epcs", "input_epc_list", "output_epc_list")
_OTHER_STEP = BUSINESS_STEP.address + "other"
"""Replaces the step of a shipment that is not on the ledger. An event without any step could start a recall."""


class EventWithTrackedGoods(NamedTuple):
    """An event with only those goods that the ledger tracks; None if it tracks none of them.

    ``observed`` says what the ledger does not prove. ``missing`` are serial numbers and lots that nobody commissioned.
    """

    event: AnyEvent | None
    observed: tuple[ObservationReason, ...] = ()
    missing: tuple[str, ...] = ()


class TrackedGoodsFilter:
    """Tells which goods of an event the ledger tracks.

    The ledger tracks packs of products that a member makes, and containers with an SSCC. A case with an SGTIN is
    replaced by the packs in it, which are known from earlier events.
    """

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger) -> None:
        self._supply_chain = supply_chain
        self._ledger = ledger
        self._origin = EventActorResolver(supply_chain, ledger)
        self._products: set[str] = set()

    def of(self, event: AnyEvent, contents: ContainerContents) -> EventWithTrackedGoods:
        """Return the part of an event that the node must check or put on the ledger."""
        if not COMPANY_PREFIXES.get(self._ledger.state):
            return EventWithTrackedGoods(
                event
            )  # The members have not registered any company prefix yet, so accept all products.
        changes: dict[str, tuple[Any, ...]] = {}
        named_count = missing_count = 0
        new_labels = 0  # The ledger lacks nothing by a new SSCC: it gets the container when that is packed.
        for field in (*_THINGS, *QUANTITY_FIELDS):
            things = getattr(event, field, None) or ()
            found = self._followed_in(event, field, things, contents)
            if things and (contents or [] in found):
                changes[field] = _joined(found)
            named_count += len(things)
            missing_count += found.count([])
            if field == "epc_list" and commissions_packs(event):
                new_labels = sum(map(_is_sscc, things))
        if not named_count and isinstance(event, AggregationEvent) and event.parent_id:
            named_count = 1
            missing_count = not self._followed(event.parent_id, contents, set())
        if named_count and missing_count == named_count:
            return EventWithTrackedGoods(None, ("goods",) if missing_count > new_labels else ())
        part: AnyEvent = msgspec.structs.replace(event, **changes) if changes else event
        observed: tuple[ObservationReason, ...] = ("goods",) if missing_count > new_labels or not named_count else ()
        # The ledger packs only into containers with an SSCC. For any other parent, the contents are only checked.
        if isinstance(part, AggregationEvent) and part.action != "OBSERVE" and not _is_sscc(part.parent_id):
            return EventWithTrackedGoods(msgspec.structs.replace(part, action="OBSERVE"), (*observed, "container"))
        if self._goes_to_others(part):
            return EventWithTrackedGoods(msgspec.structs.replace(part, biz_step=_OTHER_STEP), (*observed, "receiver"))
        return EventWithTrackedGoods(part, tuple(dict.fromkeys((*observed, *self._unproven_quantities(part)))))

    def _unproven_quantities(self, event: AnyEvent) -> Iterator[ObservationReason]:
        """Yield why the ledger cannot move or give out amounts that an event names."""
        step = business_step_of(event)
        is_packing = isinstance(event, AggregationEvent) and event.action != "OBSERVE"
        is_moved = step in SHIPPING | RECEIVING
        if commissions_packs(event) or not (is_moved or is_packing or step in DISPENSING | DECOMMISSIONING):
            return
        for each in getattr(event, "quantity_list", ()) or getattr(event, "child_quantity_list", ()):
            elements = gs1_identifiers(each.epc_class) or {}
            if not self._is_lot(each):
                yield "goods"
            elif self._origin.is_unserialised(elements["01"], elements["10"]):
                if pack_count_of(each) is None:
                    yield "packs"
            elif is_moved and hasattr(event, "quantity_list"):
                yield "packs"

    async def fetch_serial_lists(self, event: AnyEvent) -> None:
        """Fetch the lists that tell whether the lots in an event's quantities have serial numbers."""
        for each in lots_in(quantities_of(event)):
            gtin = each["01"]
            lot = each["10"]
            if LOTS.get(self._ledger.state, lot_id(gtin, lot)) and not self._supply_chain.lot_stock.series(gtin, lot):
                with trio.move_on_after(LEARN_TIMEOUT_S):
                    await self._supply_chain.lists.fetch_missing(gtin)

    async def without_missing(self, part: EventWithTrackedGoods) -> EventWithTrackedGoods:
        """If an event recalls goods or puts them into quarantine, leave out packs and lots that nobody commissioned.

        Otherwise one misprint in a recall would keep the other packs in use. If no pack is known, the event stays as it
        is.
        """
        event = part.event
        if (
            not isinstance(event, ObjectEvent)
            or event.action == "ADD"
            or business_step_of(event) in SHIPPING | RECEIVING
        ):
            return part
        dispositions = dispositions_of(event)
        if not dispositions.is_recalled and dispositions.reason is None:
            return part
        missing: dict[str, str] = {}
        for uri in event.epc_list or ():
            for pack in goods_in_uris([uri]).packs:
                shown = await self._supply_chain.verification.judge(pack, with_proof=False)
                if shown.verdict in ("unknown", "wrong-lot"):
                    missing[uri] = pack.serial
        for quantity in event.quantity_list:
            if (lot := (gs1_identifiers(quantity.epc_class) or {}).get("10")) and not self._is_lot(quantity):
                missing[quantity.epc_class] = f"lot {lot}"
        known = tuple(uri for uri in event.epc_list or () if uri not in missing)
        known_lots = tuple(each for each in event.quantity_list if each.epc_class not in missing)
        if not missing or not (known or known_lots):
            return part
        observed = dict.fromkeys((*part.observed, "goods"))
        event = msgspec.structs.replace(event, epc_list=known, quantity_list=known_lots)
        return EventWithTrackedGoods(event, tuple(observed), tuple(missing.values()))

    def _followed_in(
        self, event: AnyEvent, field: str, things: Sequence[Any], contents: ContainerContents
    ) -> list[list[str]] | list[list[Quantity]]:
        """Return, for each thing in a field of an event, the goods that the ledger tracks."""
        if field in QUANTITY_FIELDS:
            is_new = field == "output_quantity_list" or commissions_packs(event)
            return [[each] if self._is_followed_kind(each, is_new=is_new) else [] for each in things]
        if field == "output_epc_list" or (field == "epc_list" and commissions_packs(event)):
            products = [(gs1_identifiers(uri) or {}).get("01") for uri in things]
            made = {gtin for gtin in set(products) if gtin and self._is_made(gtin)}
            return [[uri] if gtin in made else [] for uri, gtin in zip(things, products, strict=True)]
        return [self._followed(uri, contents, set()) for uri in things]

    def _followed(self, uri: str, contents: ContainerContents, seen: set[str]) -> list[str]:
        """Return a pack or container if the ledger tracks it. For a case with an SGTIN, return its contents."""
        elements = gs1_identifiers(uri) or {}
        inside = list[str]()
        name = canonical_uri(uri) if contents else ""
        if name in contents and name not in seen:
            seen.add(name)
            inside = [each for child in contents[name] for each in self._followed(child, contents, seen)]
        if "00" in elements:
            is_expected = bool(inside) if name in contents else self._origin.member_of(uri) is not None
            return [uri] if is_expected or self._supply_chain.stock_store.holdings.labelled(elements["00"]) else []
        if "01" not in elements or "21" not in elements:
            return []
        return [uri, *inside] if self._is_product(elements["01"]) else inside

    def _is_made(self, gtin: str) -> bool:
        """Tell whether the ledger has packs of a product, or this member makes it."""
        return self._is_product(gtin) or self._origin.is_maker(gtin)

    def _is_followed_kind(self, quantity: Quantity, *, is_new: bool) -> bool:
        elements = gs1_identifiers(quantity.epc_class) or {}
        is_packs = is_new and "10" in elements and pack_count_of(quantity) is not None
        return "01" in elements and (self._is_made if is_packs else self._is_product)(elements["01"])

    def _is_product(self, gtin: str) -> bool:
        """Tell whether packs of a product were ever commissioned on the ledger."""
        if gtin not in self._products:
            trail = self._ledger.trail(product_id(gtin), limit=1)
            if not self._supply_chain.serials.known_until(gtin) and next(trail, None) is None:
                return False
            self._products.add(gtin)
        return True

    def _is_lot(self, quantity: Quantity) -> bool:
        elements = gs1_identifiers(quantity.epc_class) or {}
        return "10" in elements and LOTS.get(self._ledger.state, lot_id(elements["01"], elements["10"])) is not None

    def _goes_to_others(self, event: AnyEvent) -> bool:
        """Tell whether this member ships goods to a receiver that is not a member."""
        if business_step_of(event) not in SHIPPING or getattr(event, "action", None) in (None, "DELETE"):
            return False
        if any(self._origin.member_of(end.destination) for end in event.destination_list):
            return False
        things = goods_in_uris(uri for role, uri in uris_with_roles(event) if role in ("epc", "parent"))
        return not (self._origin.is_shipped(None, *things) or self._origin.is_partners_shipping(event, *things))


def commissions_packs(event: AnyEvent) -> bool:
    """Tell whether the packs in an event's ``epcList`` are new."""
    return isinstance(event, ObjectEvent) and event.action == "ADD"


def _joined(found: Iterable[Iterable[Any]]) -> tuple[Any, ...]:
    """Return all things in order, without duplicates. Different spellings of a URI count as the same thing."""
    things = [thing for each in found for thing in each]
    return tuple({canonical_uri(thing) if isinstance(thing, str) else thing: thing for thing in things}.values())


def _is_sscc(uri: str | None) -> bool:
    return uri is not None and "00" in (gs1_identifiers(uri) or {})


# --- Which member performed an event ----------------------------------------------------------------------------------


ANNOUNCEMENT_TRIES = 50
ANNOUNCEMENT_PAUSE_S = 0.1


class EventActorResolver:
    """Finds out which member did what an event reports, and whether it is already on the ledger.

    A file may contain the whole history of goods. The node only puts this member's own operations on the ledger.
    """

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger) -> None:
        self._supply_chain = supply_chain
        self._ledger = ledger

    def member_of(self, uri: str) -> str | None:
        """Return the member whose company prefix is at the beginning of a GLN or SSCC."""
        elements = gs1_identifiers(uri) or {}
        number = next((elements[ai] for ai in ("417", "414", "00") if ai in elements), None)
        rights = COMPANY_PREFIXES.get(self._ledger.state)
        return next((each.member for each in rights if number and gs1.is_of_company(number, each.prefix)), None)

    def is_maker(self, gtin: str) -> bool:
        """Tell whether this member makes a product."""
        rights = COMPANY_PREFIXES.get(self._ledger.state)
        return any(each.member == self._supply_chain.member and gs1.is_of_company(gtin, each.prefix) for each in rights)

    def is_unserialised(self, gtin: str, lot: str) -> bool:
        """Tell whether the ledger has a lot whose packs have no serial numbers.

        Raises:
            SupplyChainError: it has the lot, but its lists are missing here.
        """
        is_known = LOTS.get(self._ledger.state, lot_id(gtin, lot)) is not None
        return is_known and not self._supply_chain.lot_stock.has_serials(gtin, lot)

    def _is_another(self, member: str | None) -> bool:
        return member not in (None, self._supply_chain.member)

    def is_overseer(self, gtin: str) -> bool:
        """Tell whether this member makes a product, or is a regulator."""
        return self.is_maker(gtin) or self._supply_chain.member in REGULATORS.get(self._ledger.state)

    def is_elsewhere(self, event: AnyEvent) -> bool:
        """Tell whether an event happened at another member's place."""
        # A read point such as "N/A" or "Line 4" is no URI, and does not show whose place it is.
        places = [place.id for place in (event.read_point, event.biz_location) if place and ":" in place.id]
        return bool(places) and self._is_another(self.member_of(places[0]))

    def is_partners_receiving(self, event: AnyEvent) -> bool:
        """Tell whether another member received the goods, according to the event's destination or else its place."""
        receivers = {self.member_of(each.destination) for each in event.destination_list} - {None}
        return self._supply_chain.member not in receivers if receivers else self.is_elsewhere(event)

    async def is_made(self, packs: list[Pack], lot: str, expiry_s: int) -> bool:
        """Tell whether all these packs are on the ledger, with this lot and expiry."""
        entry = LOTS.get(self._ledger.state, lot_id(packs[0].gtin, lot))
        if entry is None or entry.expiry_s // 86_400 != expiry_s // 86_400:
            return False
        if not is_member_or_successor(self._supply_chain.member, entry.member, self._ledger.state):
            await self._supply_chain.verification.judge(packs[0], with_proof=False)  # Fetches the list of its maker.
        try:
            return all(self._supply_chain.stock.unit(Pack(pack.gtin, pack.serial, lot)) for pack in packs)
        except SupplyChainError:
            return False

    def is_packed(self, event: AggregationEvent, sscc: str, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether a container already has these contents, or was packed by the partner that it came from."""
        is_partners = bool(self._supply_chain.stock_store.holdings.labelled(sscc)) and self.is_elsewhere(event)
        return is_partners or self.has_inside(sscc, packs, containers)

    def is_partners_packing(self, event: AggregationEvent, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether another member packed or unpacked goods that never came here, by its place or its label."""
        is_partners = self.is_elsewhere(event) or self._is_another(self.member_of(event.parent_id or ""))
        return is_partners and not any(self._places(packs, containers))

    def has_inside(self, sscc: str, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether a closed container with this label contains all these goods."""
        stock_store = self._supply_chain.stock_store
        stock = self._supply_chain.stock
        for entry in filter(
            None, (HOLDINGS.get(self._ledger.state, holding) for holding in stock_store.holdings.labelled(sscc))
        ):
            inside = {sscc for sscc in containers if set(stock_store.holdings.labelled(sscc)) & set(entry.holdings)}
            units = map(stock.unit, packs)
            is_full = all(holds(entry.runs_of(unit.series), unit.number) for unit in units)
            if entry.is_closed and is_full and len(inside) == len(containers):
                return True
        return False

    def is_before_arrival(
        self, event: AnyEvent, packs: list[Pack], containers: list[str], *, is_shipment_enough: bool = False
    ) -> bool:
        """Tell whether an event happened before the goods last arrived here, so that another member had them.

        The time of arrival comes from this member's own receiving event. Without one, return False. But with
        ``is_shipment_enough``, use the time of the shipment instead, although senders may report shipments late.
        """
        arrived_ms = self._arrived_ms(packs, containers, is_shipment_enough=is_shipment_enough)
        return arrived_ms is not None and parse_timestamp_ms(event.event_time) < arrived_ms

    def is_after_arrival(self, event: AnyEvent, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether an event happened after the goods last arrived here."""
        arrived_ms = self._arrived_ms(packs, containers, is_shipment_enough=True)
        return arrived_ms is not None and parse_timestamp_ms(event.event_time) > arrived_ms

    def _arrived_ms(self, packs: list[Pack], containers: list[str], *, is_shipment_enough: bool) -> int | None:
        """Return when goods last arrived here; None if they never did, or the time is unknown."""
        arrivals = self._arrivals(packs, containers)
        if not arrivals:
            return None
        shipped_s, shipment = max(arrivals)
        arrived_ms = self._supply_chain.stock_store.shipments.arrived_ms(shipment)
        return (shipped_s + 1) * 1000 if arrived_ms is None and is_shipment_enough else arrived_ms

    def record_arrival(self, event: AnyEvent, packs: list[Pack], containers: list[str]) -> None:
        """Store when goods arrived, from this member's own receiving event."""
        if arrivals := self._arrivals(packs, containers):
            self._supply_chain.stock_store.shipments.record_arrival(
                max(arrivals)[1], parse_timestamp_ms(event.event_time)
            )

    def _arrivals(self, packs: list[Pack], containers: list[str]) -> list[tuple[int, bytes]]:
        """Return the shipments that brought goods to this member, each with the time (seconds) at which it was sent."""
        known = (
            (shipment, self._supply_chain.stock_store.shipments.terms_of(shipment))
            for shipment in self._way(packs, containers)
        )
        return [
            (terms.parties.time_s, shipment)
            for shipment, terms in known
            if terms is not None
            and is_member_or_successor(self._supply_chain.member, terms.parties.receiver, self._ledger.state)
        ]

    def had_sender(self, sscc: str) -> bool:
        """Tell whether another member has shipped a container to this one."""
        stock_store = self._supply_chain.stock_store
        outermost = (
            stock_store.shipments.terms_of(self.outermost_holding(holding))
            for holding in stock_store.holdings.labelled(sscc)
        )
        return any(terms and self.parties(terms)[0] != self._supply_chain.member for terms in outermost)

    def had_others(self, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether another member received these goods before they were shipped here."""
        return len(self._way(packs, containers)) > 1

    def is_unpacked(self, event: AggregationEvent, sscc: str) -> bool:
        """Tell whether a container is already open, or was opened by the partner that it came from."""
        is_known = bool(self._supply_chain.stock_store.holdings.labelled(sscc))
        is_partners = self.is_elsewhere(event) and bool(self._way([], [sscc]))
        return is_known and (is_partners or not self._supply_chain.containers.is_closed(sscc))

    def is_taken_out(self, sscc: str, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether these goods are in an opened container with this label, so that they are already taken out."""
        stock_store = self._supply_chain.stock_store
        stock = self._supply_chain.stock
        state = self._ledger.state
        known = [(holding, HOLDINGS.get(state, holding)) for holding in stock_store.holdings.labelled(sscc)]
        opened = {holding: entry for holding, entry in known if entry is not None and not entry.is_closed}
        held = [stock.find(stock.unit(pack)) for pack in packs]
        inside = {holding for entry in opened.values() for holding in entry.holdings}
        return (
            bool(held or containers)
            and all(each is not None and each.holding in opened for each in held)
            and all(set(stock_store.holdings.labelled(label)) & inside for label in containers)
        )

    def is_partners_shipping(self, event: AnyEvent, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether another member shipped these goods.

        This is so if the event names another source, this member as the destination, or another member's place.
        Otherwise compare the event with the shipments that brought the goods here.
        """
        sources = {self.member_of(each.source) for each in event.source_list} - {None}
        if sources:
            return self._supply_chain.member not in sources
        receivers = {self.member_of(each.destination) for each in event.destination_list} - {None}
        # A partner's place proves nothing for goods that never came from a partner: this member may use its warehouse.
        way = self._way(packs, containers)
        if self._supply_chain.member in receivers or (way and self.is_elsewhere(event)):
            return True
        # Cut as in a shipment's terms (``shipment_terms``), so that they compare equal.
        documents = {each.biz_transaction[:128] for each in event.biz_transaction_list}
        for shipment in way:
            terms = self._supply_chain.stock_store.shipments.terms_of(shipment)
            if terms is None:
                continue
            sender, receiver = self.parties(terms)
            if receiver in receivers and sender != self._supply_chain.member:
                is_earlier = parse_timestamp_ms(event.event_time) <= terms.parties.time_s * 1000
                if is_earlier or documents & set(terms.parties.documents):
                    return True
        return False

    def have_arrived(self, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether this member has received these goods from another one, and they are not in transit to it now."""
        entries = (HOLDINGS.get(self._ledger.state, shipment) for shipment in self.shipments_of(packs, containers))
        time_ms = self._ledger.head.header.time_ms
        transfers = (entry.on_its_way(time_ms) for entry in entries if entry is not None)
        is_arriving = any(
            transfer is not None and self._supply_chain.stock_store.keys.is_own(transfer.receiver)
            for transfer in transfers
        )
        return not is_arriving and bool(self._arrivals(packs, containers))

    def shipments_of(self, packs: list[Pack], containers: list[str]) -> set[bytes]:
        """Return the outermost holdings that contain the first pack and the containers."""
        return {self.outermost_holding(place) for place in self._places(packs, containers)}

    def is_known(self, packs: list[Pack]) -> bool:
        """Tell whether this node knows these packs as commissioned. It may still lack their maker's list."""
        try:
            return all(self._supply_chain.stock.unit(pack) for pack in packs)
        except SupplyChainError, Gs1Error:
            return False

    async def wait_until_announced(self, packs: list[Pack], containers: list[str]) -> None:
        """Give the sender's node some time to announce its shipments."""
        stock = self._supply_chain.stock
        stock_store = self._supply_chain.stock_store
        for _ in range(ANNOUNCEMENT_TRIES):
            places = (stock.find(stock.unit(pack), arriving=True) for pack in packs[:1])
            if all(places) and all(map(stock_store.holdings.labelled, containers)):
                break
            await trio.sleep(ANNOUNCEMENT_PAUSE_S)

    def _way(self, packs: list[Pack], containers: list[str]) -> set[bytes]:
        """Return the shipments that brought goods here; none if this member made them."""
        stock_store = self._supply_chain.stock_store
        return {
            shipment for place in self._places(packs, containers) for shipment in stock_store.holdings.lineage_of(place)
        }

    def _places(self, packs: list[Pack], containers: list[str]) -> Iterable[bytes]:
        """Yield the known holdings of the first pack and of the containers."""
        for pack in packs[:1]:
            for unit in self._supply_chain.serials.find(pack.gtin, pack.serial):
                held = self._supply_chain.stock.find(unit, arriving=True, leaving=True)
                if held is not None:
                    yield held.holding
        for sscc in containers:
            yield from self._supply_chain.stock_store.holdings.labelled(sscc)

    def is_shipped(self, receiver: str | None, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether this member has shipped these goods, to ``receiver`` if given, and has not got them back."""
        outermost = self.shipments_of(packs, containers)
        for shipment in outermost:
            terms = self._supply_chain.stock_store.shipments.terms_of(shipment)
            entry = HOLDINGS.get(self._ledger.state, shipment)
            if terms is None or entry is None or self._supply_chain.stock.key_of(self._ledger.state, entry):
                return False
            sender, its_receiver = self.parties(terms)
            if sender != self._supply_chain.member or receiver not in (None, its_receiver):
                return False
        return bool(outermost)

    def parties(self, terms: ShipmentTerms) -> tuple[str, str]:
        """Return the present names of a shipment's sender and receiver, which may have merged into other members."""
        state = self._ledger.state
        return latest_successor_or_self(terms.parties.sender, state), latest_successor_or_self(
            terms.parties.receiver, state
        )

    def outermost_holding(self, holding: bytes) -> bytes:
        """Return the outermost holding that contains a holding."""
        while (entry := HOLDINGS.get(self._ledger.state, holding)) is not None and entry.inside is not None:
            holding = entry.inside
        return holding

    def is_here(self, packs: list[Pack], containers: list[str]) -> bool:
        """Tell whether this member holds all these goods now."""
        stock = self._supply_chain.stock
        try:
            return all(stock.find(stock.unit(pack)) for pack in packs) and all(map(stock.container, containers))
        except SupplyChainError, Gs1Error:
            return False


# --- The condition of goods -------------------------------------------------------------------------------------------


class DispositionChecker:
    """Compares the condition that an event reports with the ledger."""

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger) -> None:
        self._supply_chain = supply_chain
        self._ledger = ledger

    def _units(self, packs: Sequence[Pack], containers: Sequence[str]) -> Mapping[bytes, Runs]:
        """Return packs, and the packs in closed containers, by series."""
        found = unit_ranges_by_series(map(self._supply_chain.stock.unit, packs))
        for sscc in containers:
            for _, holding in self._supply_chain.containers.closed(sscc):
                for stock in holding.stock:
                    found[stock.series] = joined(found.get(stock.series, ()), stock.runs)
        return found

    def _recalled(self, series: bytes) -> Runs:
        entry, lot = self._supply_chain.stock.series_and_lot(series)
        return entry.recalled if lot.level is None else (Run(0, entry.count),)

    def _quarantined(self, series: bytes) -> Runs:
        entry = SERIES.get(self._ledger.state, series)
        return () if entry is None else entry.quarantined

    def _ended(self, series: bytes) -> Runs:
        entry = SERIES.get(self._ledger.state, series)
        return () if entry is None else entry.ended

    def are_recalled(self, packs: Sequence[Pack], containers: Sequence[str]) -> bool:
        """Tell whether all these goods are recalled."""
        units = self._units(packs, containers)
        return all(contain(self._recalled(series), runs) for series, runs in units.items())

    def are_confirmed(self, dispositions: Dispositions, packs: Sequence[Pack], containers: Sequence[str]) -> bool:
        """Tell whether the ledger confirms an event that says goods are recalled or in quarantine."""
        if not dispositions.is_recalled and dispositions.reason is None:
            return True
        return all(
            (not dispositions.is_recalled or contain(self._recalled(series), runs))
            and (dispositions.reason is None or contain(self._quarantined(series), runs))
            for series, runs in self._units(packs, containers).items()
        )

    def are_barred(self, packs: Sequence[Pack], containers: Sequence[str]) -> bool:
        """Tell whether some of these goods are recalled, in quarantine or out of use."""
        closed = [sscc for sscc in containers if self._supply_chain.containers.is_closed(sscc)]
        return any(
            meet(joined(self._recalled(series), joined(self._quarantined(series), self._ended(series))), runs)
            for series, runs in self._units(packs, closed).items()
        )

    def is_lot_recalled(self, gtin: str, lot: str, level: Level = 3) -> bool:
        """Tell whether a whole lot is recalled, at least as severely as ``level``."""
        entry = LOTS.get(self._ledger.state, lot_id(gtin, lot))
        return entry is not None and entry.level is not None and entry.level <= level

    def not_quarantined(self, packs: Sequence[Pack]) -> list[Pack]:
        """Return the packs that are not in quarantine yet."""
        units = ((pack, self._supply_chain.stock.unit(pack)) for pack in packs)
        return [pack for pack, unit in units if not meet(self._quarantined(unit.series), (Run(unit.number, 1),))]

    def is_ended(self, pack: Pack) -> bool:
        """Tell whether a pack was decommissioned."""
        unit = self._supply_chain.stock.unit(pack)
        return holds(self._ended(unit.series), unit.number)

    def is_dispensed(self, pack: Pack) -> bool:
        """Tell whether a patient has a pack."""
        return UNITS.get(self._ledger.state, unit_id(*self._supply_chain.stock.unit(pack))).dispensed is not None

    def lot_of(self, pack: Pack) -> LotEntry:
        """Return the lot that a pack belongs to.

        Raises:
            SupplyChainError: this node knows no such pack.
        """
        _, lot = self._supply_chain.stock.series_and_lot(self._supply_chain.stock.unit(pack).series)
        return lot

    def check_out_of_use(self, dispositions: Dispositions, packs: Sequence[Pack]) -> None:
        """If an event reports packs as expired or out of use, check this on the ledger.

        Raises:
            SupplyChainError: one of the packs may still be dispensed.
        """
        if not dispositions.current & (DECOMMISSIONED_DISPOSITIONS | {"expired"}):
            return
        for pack in packs:
            ends_s = self.lot_of(pack).expiry_s
            if self.is_dispensed(pack) or self.is_ended(pack):
                continue
            if dispositions.current & DECOMMISSIONED_DISPOSITIONS:
                detail = "to decommission a pack, send an event with the action DELETE or the step destroying"
                raise SupplyChainError("epcis.incomplete", detail, "disposition")
            if ends_s >= self._ledger.head.header.time_ms // 1000:
                detail = f"pack {pack.serial} of {pack.gtin} expires on {format_time_s(ends_s)[:10]}"
                hint = "if it shows an earlier day, report it with the disposition no_pedigree_match"
                raise SupplyChainError("product.wrong_expiry", f"{detail}; {hint}", "disposition")

    def check_ended(self, dispositions: Dispositions, packs: Sequence[Pack], containers: Sequence[str]) -> None:
        """If an event says that a condition of goods has ended, check this on the ledger.

        Raises:
            SupplyChainError: the condition still exists, and this event cannot end it.
        """
        units = self._units(packs, containers) if dispositions.ended else {}
        if "recalled" in dispositions.ended and any(
            meet(self._recalled(series), runs) for series, runs in units.items()
        ):
            raise SupplyChainError("product.recalled", "a recall cannot be lifted", "persistentDisposition")
        if dispositions.ended & QUARANTINE_REASONS.keys() and any(
            meet(self._quarantined(series), runs) for series, runs in units.items()
        ):
            detail = "only their maker or a regulator ends a quarantine: caretrace product resolve"
            raise SupplyChainError("product.quarantined", detail, "persistentDisposition")
        if dispositions.ended & DISPENSED_DISPOSITIONS and any(map(self.is_dispensed, packs)):
            detail = (
                "to return a pack from a patient, send an event with the step receiving and the disposition returned"
            )
            raise SupplyChainError("product.already_dispensed", detail, "persistentDisposition")


# --- Partners' operations ---------------------------------------------------------------------------------------------


class PartnerEventChecker:
    """Recognises partners' operations, and checks whether they are on the ledger. It submits nothing."""

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger) -> None:
        self._supply_chain = supply_chain
        self._origin = EventActorResolver(supply_chain, ledger)
        self._conditions = DispositionChecker(supply_chain, ledger)

    def is_earlier(self, event: AnyEvent, later_shipments: Sequence[ShippingEvent]) -> bool:
        """Tell whether an event happened before its goods came here, so that it is a partner's operation.

        ``later_shipments`` are the later shipping events of the same goods in its document.
        """
        if isinstance(event, ObjectEvent) and event.action == "ADD":
            return False  # Only the maker commissions packs.
        if self.came_later(later_shipments):
            return True
        step = business_step_of(event)
        if step in RECEIVING:
            return False  # Goods can be received before their sender has reported the shipment.
        # Be strict with other events: it is worse to miss damaged or dispensed goods than to act on an old report.
        is_packing = isinstance(event, AggregationEvent) and event.action != "OBSERVE"
        is_move = is_packing or step in SHIPPING or step == "void_shipping"
        return self._origin.is_before_arrival(event, *goods_in_event(event), is_shipment_enough=is_move)

    def came_later(self, shipments: Sequence[ShippingEvent]) -> bool:
        """Tell whether a partner sent one of these shipments."""
        for shipment in shipments:
            with suppress(Gs1Error):  # A malformed shipment is refused by itself, and says nothing about other events.
                # After goods arrived here, they only move between this member's own places.
                if self._origin.is_partners_shipping(
                    shipment.event, *shipment.goods
                ) and not self._origin.is_after_arrival(shipment.event, *shipment.goods):
                    return True
        return False

    async def compare(self, event: AnyEvent) -> bool:
        """Check a partner's event against the ledger. Return False if it says nothing that the ledger could confirm.

        Raises:
            SupplyChainError: the event names packs that nobody has commissioned.
            UnconfirmedEventError: the ledger does not confirm the event.
        """
        found = goods_in_event(event)
        dispositions = dispositions_of(event)
        step = business_step_of(event)
        await self.require_commissioned(found)
        if isinstance(event, AggregationEvent) and event.action != "OBSERVE":
            if not self._origin.have_arrived(*found) and not self._is_still_inside(event):
                raise UnconfirmedEventError("partner")
            return True
        if step in SHIPPING | RECEIVING | {"void_shipping"}:
            if not all(map(self._supply_chain.stock_store.holdings.labelled, found.containers)):
                raise UnconfirmedEventError("partner")
            return True
        is_ended = decommissions_goods(event, dispositions) or isinstance(event, TransformationEvent)
        if step not in DISPENSING and not is_ended and dispositions.reason is None and not dispositions.is_recalled:
            return False
        is_complete = all(map(self._supply_chain.containers.is_closed, found.containers))
        if not is_complete or not self._is_so(found, dispositions, step, is_ended=is_ended):
            raise UnconfirmedEventError("partner")
        return True

    def _is_still_inside(self, event: AggregationEvent) -> bool:
        outer = goods_in_uris([event.parent_id] if event.parent_id else []).containers
        inside = goods_in_uris(event.child_epcs)
        return event.action == "ADD" and bool(outer) and self._origin.has_inside(outer[0], *inside)

    def _is_so(
        self, found: PacksAndContainers, dispositions: Dispositions, step: str | None, *, is_ended: bool
    ) -> bool:
        """Tell whether goods are in the condition that an event reports."""
        if step in DISPENSING or is_ended:
            is_so = self._conditions.is_dispensed if step in DISPENSING else self._conditions.is_ended
            return not found.containers and all(map(is_so, found.packs))
        return self._conditions.are_confirmed(dispositions, *found)

    async def is_known(
        self, found: PacksAndContainers, dispositions: Dispositions, step: str | None, *, is_ended: bool
    ) -> bool:
        """Tell whether the ledger confirms what happened to goods at another member's place.

        Raises:
            UnconfirmedEventError: it does not, and the other member has to report it.
        """
        if step not in DISPENSING and not is_ended and dispositions.reason is None:
            return False
        await self.require_commissioned(found)
        is_so = self._is_so(found, dispositions, step, is_ended=is_ended)
        # A maker or regulator acts on problems that others report, unless it has received the goods since.
        is_problem = step not in DISPENSING and not is_ended and not self._origin.is_here(*found)
        if not is_so and not (is_problem and all(self._origin.is_overseer(pack.gtin) for pack in found.packs)):
            raise UnconfirmedEventError("partner")
        return is_so

    async def require_commissioned(self, found: PacksAndContainers) -> None:
        """Check that the packs that an event names exist.

        Raises:
            SupplyChainError: nobody has commissioned one of them, or its lot or expiry is different.
        """
        for pack in found.packs:
            shown = await self._supply_chain.verification.judge(pack, with_proof=False)
            if shown.verdict in ("unknown", "wrong-lot"):
                detail = f"no pack {pack.serial} of {pack.gtin} was commissioned"
                if pack.lot is not None:
                    detail += f" in lot {pack.lot}"
                raise SupplyChainError("product.no_series", detail, "epcList")
            if shown.verdict == "wrong-expiry":
                detail = f"pack {pack.serial} of {pack.gtin} expires on {str(shown.expiry)[:10]}"
                raise SupplyChainError("product.wrong_expiry", detail, "epcList")
