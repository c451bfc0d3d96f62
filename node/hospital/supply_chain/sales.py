"""Finds how packs have left this member. The state has only their present holder, so this replays their moves."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from caretrace.protocol.block import Event
from caretrace.protocol.product import (
    GoodsPacked,
    GoodsShipped,
    Part,
    ShipmentAnswered,
    ShipmentSplit,
    UnitsEnded,
    UnitsRestored,
    UnitTakenBack,
)
from caretrace.protocol.product_state import SERIES, Runs, joined, unit_count, without
from caretrace.protocol.transaction import decode_transaction, derived_id
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import is_member_or_successor
from storage.ledger import Ledger

Place = tuple[int, int]
"""The height of a transaction, and its index in the block."""


class Departure(NamedTuple):
    """Packs of one holding that a ``buyer`` has accepted from this member. Without one, they were decommissioned."""

    place: Place
    holding: bytes
    runs: Runs
    buyer: str | None


class LotSales(NamedTuple):
    """Who has bought a lot from this member. Unless it ``is_complete``, this node lacks older blocks."""

    packs_by_buyer: dict[str, int]
    is_complete: bool


def stored_events(ledger: Ledger, subject: bytes) -> Iterator[tuple[Place, Event]]:
    """Yield what has happened to a holding or a series, in the blocks that this node has."""
    for place in ledger.trail(subject, from_height=ledger.history_from):
        outcome = ledger.outcome(*place)
        if outcome.code == "ok":
            yield place, outcome.events[0]


class SalesHistory:
    """Combines the ledger's moves with the terms of this member's shipments. All methods block on the disk."""

    def __init__(self, context: MemberContext, stock_store: StockStore, lots: LotStockLocator) -> None:
        self._context = context
        self._ledger = context.ledger
        self._stock_store = stock_store
        self._lots = lots

    def of_lot(self, gtin: str, lot: str) -> LotSales:
        """Return to whom this member has sold a lot."""
        sold = Counter[str]()
        all_series = self._lots.series(gtin, lot)
        for series in all_series:
            for each in self.departures(series):
                if each.buyer:
                    sold[each.buyer] += unit_count(each.runs)
        is_complete = all(entry.height >= self._ledger.history_from for entry in all_series.values())
        return LotSales(dict(sorted(sold.items())), is_complete)

    def departures(self, series: bytes) -> Iterator[Departure]:
        """Yield each sale and decommissioning of packs of a series by this member, the oldest first."""
        contents = _HoldingContents(series)
        for place, event in sorted(self._moves(series).items()):
            height, index = place
            if isinstance(event, GoodsPacked | GoodsShipped | ShipmentSplit):
                goods = decode_transaction(self._ledger.block(height).envelopes[index]).arguments.goods
                contents.move(goods.parts, goods.holdings, event.holding)
            if isinstance(event, UnitsEnded) and event.series == series:
                transaction = decode_transaction(self._ledger.block(height).envelopes[index])
                if self._stock_store.keys.is_own(transaction.body.signers[0]):
                    yield Departure(place, event.holding, transaction.arguments.part.runs, None)
            if isinstance(event, ShipmentAnswered | ShipmentSplit) and (buyer := self._buyer(event)):
                for holding, runs in contents.inside(event.holding):
                    yield Departure(place, holding, runs, buyer)

    def _buyer(self, answer: ShipmentAnswered | ShipmentSplit) -> str | None:
        shipment = answer.sources[0] if isinstance(answer, ShipmentSplit) else answer.holding
        terms = self._stock_store.shipments.terms_of(shipment) if answer.accepted else None
        if terms is None or not is_member_or_successor(self._context.member, terms.parties.sender, self._context.state):
            return None
        return terms.parties.receiver

    def _moves(self, series: bytes) -> dict[Place, Event]:
        """Return the events of all holdings that have had packs of a series, or containers with such packs."""
        entry = SERIES.get(self._context.state, series)
        assert entry is not None, "the caller has found the series"
        waiting = {derived_id(entry.transaction), *self._stock_store.holdings.holdings_with(series)}
        for _, event in stored_events(self._ledger, series):
            if isinstance(event, UnitsRestored | UnitTakenBack):
                waiting.add(event.holding)
        seen = set[bytes]()
        moves = dict[Place, Event]()
        while waiting:
            holding = waiting.pop()
            seen.add(holding)
            for place, event in stored_events(self._ledger, holding):
                if isinstance(event, GoodsPacked | GoodsShipped | ShipmentSplit | ShipmentAnswered | UnitsEnded):
                    moves[place] = event
                    waiting |= {event.holding} - seen
        return moves


class _HoldingContents:
    """Where the packs of one series are during a replay. It is exact for closed containers and goods in transit."""

    def __init__(self, series: bytes) -> None:
        self._series = series
        self._runs: dict[bytes, Runs] = {}
        self._packed: dict[bytes, tuple[bytes, ...]] = {}
        self._around: dict[bytes, bytes] = {}

    def move(self, parts: tuple[Part, ...], containers: tuple[bytes, ...], target: bytes) -> None:
        for part in parts:
            if part.series == self._series:
                self._runs[part.holding] = without(self._runs.get(part.holding, ()), part.runs)
                self._runs[target] = joined(self._runs.get(target, ()), part.runs)
        self._packed[target] = containers
        self._around |= dict.fromkeys(containers, target)

    def inside(self, holding: bytes) -> Iterator[tuple[bytes, Runs]]:
        if runs := self._runs.get(holding):
            yield holding, runs
        for container in self._packed.get(holding, ()):
            if self._around[container] == holding:
                yield from self.inside(container)
