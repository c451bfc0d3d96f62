"""Executes what events say about goods without serial numbers, which they name by lot (LGTIN) and quantity.

Such packs are all alike, so the ledger cannot show that an event was already executed. Only the event's hash can.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

import trio

from caretrace.protocol.product import SERIES_UNITS_MAX, lot_id
from caretrace.protocol.product_state import HOLDINGS, LOTS, HoldingEntry, unit_count
from node.hospital.supply_chain.epcis.comparison import (
    ANNOUNCEMENT_PAUSE_S,
    ANNOUNCEMENT_TRIES,
    EventActorResolver,
    UnconfirmedEventError,
)
from node.hospital.supply_chain.epcis.model import AnyEvent, Quantity, gs1_identifiers, parse_timestamp_ms
from node.hospital.supply_chain.epcis.parsing import (
    RECEIVING,
    SHIPPING,
    business_step_of,
    pack_count_of,
    parse_expiry_s,
)
from node.hospital.supply_chain.lot_stock import Preference
from node.hospital.supply_chain.operations import Lot
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.serials import placeholder_serials
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.ledger.contracts.entries import is_member_or_successor
from storage.ledger import Ledger

PackCounts = Counter[Lot]
"""Numbers of packs, by lot."""


def pack_counts_by_lot(quantities: Iterable[Quantity]) -> PackCounts:
    """Return the numbers of packs in a list of quantities. Weights, volumes and classes without a lot are left out."""
    counts = PackCounts()
    for each in quantities:
        elements = gs1_identifiers(each.epc_class) or {}
        if "01" in elements and "10" in elements and (count := pack_count_of(each)):
            counts[elements["01"], elements["10"]] += count
    return counts


class QuantityEventExecutor:
    """Tells which member performed an event about quantities, and chooses the packs for it."""

    def __init__(self, supply_chain: SupplyChainComponents, ledger: Ledger) -> None:
        self._supply_chain = supply_chain
        self._ledger = ledger
        self._origin = EventActorResolver(supply_chain, ledger)

    def of(self, quantities: Iterable[Quantity], containers: Sequence[str] = ()) -> PackCounts:
        """Return the packs of lots that have no serial numbers, without those that are in these closed containers."""
        counts = PackCounts(
            {lot: count for lot, count in pack_counts_by_lot(quantities).items() if self._origin.is_unserialised(*lot)}
        )
        if counts:
            for sscc in filter(self._supply_chain.containers.is_closed, containers):
                for _, entry in self._supply_chain.containers.closed(sscc):
                    counts -= self._directly_in(entry)
        return counts

    def _directly_in(self, entry: HoldingEntry) -> PackCounts:
        counts = PackCounts()
        for stock in entry.stock:
            _, lot = self._supply_chain.stock.series_and_lot(stock.series)
            counts[lot.gtin, lot.lot] += unit_count(stock.runs)
        return counts

    def choose(self, counts: PackCounts, preference: Preference, inside: bytes | None = None) -> list[Pack]:
        """Return packs of these lots; see ``LotStockLocator.choose``."""
        choose = self._supply_chain.lot_stock.choose
        return [pack for lot, count in counts.items() for pack in choose(*lot, count, preference, inside)]

    def to_give(self, counts: PackCounts) -> list[Pack]:
        """Return packs of these lots; see ``LotStockLocator.choose_for_dispensing``."""
        return [
            pack
            for lot, count in counts.items()
            for pack in self._supply_chain.lot_stock.choose_for_dispensing(*lot, count)
        ]

    def is_partners(self, event: AnyEvent, counts: PackCounts) -> bool:
        """Tell whether an event is another member's: by its parties, its place, or a time before the lots came here."""
        step = business_step_of(event)
        if step in RECEIVING:
            return self._origin.is_partners_receiving(event)
        is_move = step in SHIPPING or step == "void_shipping"
        if is_move and self._origin.is_partners_shipping(event, [], []):
            return True
        if is_move and any(self._origin.member_of(each.source) for each in event.source_list):
            return False
        if self._origin.is_elsewhere(event):
            return True
        arrivals = [self._first_arrival_ms(lot, is_shipment_enough=is_move) for lot in counts]
        return any(each is not None and parse_timestamp_ms(event.event_time) < each for each in arrivals)

    def _first_arrival_ms(self, lot: Lot, *, is_shipment_enough: bool) -> int | None:
        """Return when packs of a lot first came here; None if this member made them, or the time is unknown."""
        stock_store = self._supply_chain.stock_store
        state = self._ledger.state
        times = list[int]()
        if is_member_or_successor(self._supply_chain.member, self._supply_chain.lot_stock.entry(*lot).member, state):
            return None
        holdings = (
            holding
            for series in self._supply_chain.lot_stock.series(*lot)
            for holding in stock_store.holdings.holdings_with(series)
        )
        for shipment in {shipment for holding in holdings for shipment in stock_store.holdings.lineage_of(holding)}:
            terms = stock_store.shipments.terms_of(shipment)
            if terms is not None and is_member_or_successor(self._supply_chain.member, terms.parties.receiver, state):
                arrived_ms = stock_store.shipments.arrived_ms(shipment)
                if arrived_ms is None and not is_shipment_enough:
                    return None
                times.append(terms.parties.time_s * 1000 if arrived_ms is None else arrived_ms)
        return min(times, default=None)

    async def commission(self, event: AnyEvent, counts: PackCounts, expiry: object) -> list[Submission] | None:
        """Commission packs of these lots. Return None if they are another member's, and on the ledger.

        Raises:
            SupplyChainError: the ledger would refuse one of the lots. Then none is commissioned.
            UnconfirmedEventError: another member has to commission them, or the event has no expiry.
        """
        new: list[tuple[str, str, int, list[str]]] = []
        for (gtin, lot), count in counts.items():
            entry = LOTS.get(self._ledger.state, lot_id(gtin, lot))
            if not self._origin.is_maker(gtin) or self._origin.is_elsewhere(event):
                if entry is None:
                    raise UnconfirmedEventError("partner")
                continue
            if count > SERIES_UNITS_MAX:
                detail = f"one event can commission at most {SERIES_UNITS_MAX} packs of a lot"
                raise SupplyChainError("product.too_large", detail, "quantityList")
            expiry_s = parse_expiry_s(expiry) if isinstance(expiry, str) else entry and entry.expiry_s
            if not expiry_s:
                raise UnconfirmedEventError("lot")
            new.append((gtin, lot, expiry_s, placeholder_serials(count)))
        if len(new) > 1:
            for each in new:
                await self._supply_chain.shipping.check_commission(*each)
        return [await self._supply_chain.shipping.commission(*each) for each in new] or None

    async def receive_or_cancel(self, event: AnyEvent, counts: PackCounts) -> list[Submission]:
        """Receive packs, or cancel their shipment.

        Raises:
            SupplyChainError: too few loose packs are in transit. Then nothing changes.
        """
        is_arriving = business_step_of(event) in RECEIVING
        divide = partial(self._shares, event, counts, is_arriving=is_arriving)
        shares, missing = await trio.to_thread.run_sync(divide)
        with trio.move_on_after(ANNOUNCEMENT_TRIES * ANNOUNCEMENT_PAUSE_S):
            while missing and is_arriving:  # The sender's node may still be announcing its shipment.
                await trio.sleep(ANNOUNCEMENT_PAUSE_S)
                shares, missing = await trio.to_thread.run_sync(divide)
        for (_, lot), count in missing.items():
            detail = f"{count} of these packs of lot {lot} are not in transit"
            detail += ": their shipment may be received or refused already, or they are in a container: name its SSCC"
            raise SupplyChainError(
                "product.not_receiver" if is_arriving else "product.not_holder", detail, "quantityList"
            )
        answers = self._supply_chain.partial_shipments
        done = list[Submission]()
        for shipment, share in shares.items():
            things = answers.inside(shipment, self.choose(share, "usable first", shipment), [])
            done += await (answers.receive if is_arriving else answers.cancel)(shipment, things)
            if is_arriving:
                self._supply_chain.stock_store.shipments.record_arrival(shipment, parse_timestamp_ms(event.event_time))
        return done

    def _shares(
        self, event: AnyEvent, counts: PackCounts, *, is_arriving: bool
    ) -> tuple[dict[bytes, PackCounts], PackCounts]:
        """Divide packs among the shipments that an event can mean, the oldest first. Also return what is left over.

        If the event's documents are those of some shipments, it means only these.
        """
        stock_store = self._supply_chain.stock_store
        state = self._ledger.state
        documents = {each.biz_transaction[:128] for each in event.biz_transaction_list}
        ends = (
            [each.source for each in event.source_list]
            if is_arriving
            else [each.destination for each in event.destination_list]
        )
        partners = set(filter(None, map(self._origin.member_of, ends)))

        def is_cited(shipment: bytes) -> bool | None:
            """Return None for a shipment between other parties."""
            terms = stock_store.shipments.terms_of(shipment)
            assert terms is not None, "the book lists the shipments whose terms it has"
            sender, receiver = self._origin.parties(terms)
            own, other = (receiver, sender) if is_arriving else (sender, receiver)
            fits = own == self._supply_chain.member and (not partners or other in partners)
            return not documents.isdisjoint(terms.parties.documents) if fits and HOLDINGS.get(state, shipment) else None

        in_transit = dict(self._supply_chain.arrivals.shipments_in_transit(leaving=not is_arriving))
        # A finished shipment counts too. So an event about it cannot take the packs of another shipment.
        is_named = bool(documents and in_transit) and (
            any(map(is_cited, in_transit)) or any(map(is_cited, stock_store.shipments.mentioning(documents)))
        )
        shares = dict[bytes, PackCounts]()
        missing = counts.copy()
        for shipment, entry in in_transit.items():
            # None equals neither True nor False, so a shipment between other parties never gets a share.
            if is_cited(shipment) == is_named and (share := missing & self._directly_in(entry)):
                shares[shipment] = share
                missing = missing - share
        return shares, missing
