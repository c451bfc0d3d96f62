"""Follows a pack from its maker until now, or until it left this member.

The ledger does not record the moves of each pack, because a pallet moves with one transaction. It has a trail for each
*holding*: loose stock, a container or a shipment (``contracts.product``). So the tracer works backwards. It finds the
pack's last holding here, then the transaction that created this holding, and in it the holding that the pack came from,
until it reaches the commission. That chain is the pack's *way*. A closed container's own trail adds its *moves* inside
other holdings, and an *answer* is the receipt or refusal of a shipment.

A step's ``place`` is its block height and index, which order the steps. The ledger does not name the parties of a
shipment. They come from this member's stock store, so only a member that has had a pack can trace it. A regulator
follows the pack forwards to its last holding first, and asks the members for the parties (``regulator_trace``).

Example: a pharmacy has a pack from an opened case. The case's trail shows its shipment, which was received, and its
unpacking. The transaction that packed the case names the maker's first holding, which the commission created.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import takewhile
from typing import Any, NamedTuple

from caretrace.answers.product import CustodyStep, PackStep
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import (
    Goods,
    GoodsPacked,
    GoodsShipped,
    GoodsUnpacked,
    LotRecalled,
    Part,
    QuarantineResolved,
    Recall,
    ShipmentAnswered,
    ShipmentSplit,
    UnitDispensed,
    UnitScanned,
    UnitsCommissioned,
    UnitsEnded,
    UnitsQuarantined,
    UnitsRestored,
    UnitTakenBack,
    unit_id,
)
from caretrace.protocol.product_state import (
    HOLDINGS,
    QUARANTINES,
    UNITS,
    holds,
)
from caretrace.protocol.transaction import decode_transaction, derived_id
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.local_recalls import LocalRecallStore
from node.hospital.supply_chain.sales import SalesHistory
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.shipment_terms import ShipmentParties, ShipmentTerms
from node.hospital.supply_chain.stock import StockLocator, SupplyChainError
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.views.rendering import format_id, format_time_ms

TRACED_EVENTS_MAX = 10_000
# A place after all others.
_END = (1 << 62, 0)
_Position = tuple[int, int]
_ShipmentAnswer = ShipmentAnswered | ShipmentSplit


class _Step(NamedTuple):
    """An event in the history of a pack, and its place on the ledger (height and index)."""

    place: _Position
    event: Any


def chain_of_custody(history: Iterable[PackStep]) -> list[CustodyStep]:
    """Return who had a pack with this history. Shipments that came back changed nothing."""
    steps: list[CustodyStep] = []
    for each in history:
        if each.action == "commissioned":
            steps.append(CustodyStep(member=each.member or None, action="made", time=each.time))
        elif each.action == "shipped" and not each.came_back:
            steps.append(CustodyStep(member=each.to or None, action="on-its-way", time=each.time))
        elif each.action == "received" and steps[-1].action == "on-its-way":
            steps[-1].action = "received"
            steps[-1].time = each.time
    return steps


def opens_commitment(state: StateReader, shipment: bytes, terms: ShipmentTerms) -> bool:
    """Tell whether these are the terms that the ledger has for a shipment."""
    entry = HOLDINGS.get(state, shipment)
    return entry is not None and entry.terms == terms.commitment()


def name_parties(step: PackStep, parties: ShipmentParties) -> None:
    """Add the sender, the receiver and the documents to a shipment's step."""
    step.from_ = parties.sender
    step.to = parties.receiver
    step.documents = list(parties.documents)


class PackTracer:
    """Follows one pack back to its maker, using the ledger's trails and the names in this member's stock store.

    A holding never gains goods after it was created. So the transaction that created it also put the pack into it, and
    names the holding where the pack was before. Only closed containers and unanswered shipments move from place to
    place.
    """

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        stock: StockLocator,
        sales: SalesHistory,
        serials: SerialListStore,
        local_recalls: LocalRecallStore,
    ) -> None:
        """Read events from the ledger, and names from the stock store."""
        self._member = context.member
        self._ledger = context.ledger
        self._serials = serials
        self._local_recalls = local_recalls
        self._stock_store = stock_store
        self._stock = stock
        self._sales = sales

    def of(self, unit: LedgerUnitId) -> list[PackStep]:
        """Return what happened to a pack until now, or until it left this member, oldest first, and all its recalls.

        Raises:
            SupplyChainError: this member has never had it.
            HistoryIncompleteError: this node is still fetching the blocks that are needed.
        """
        if last := self._last(unit):
            found = [*self._own(unit), *self._way(unit, *last)]
        else:
            found = self._until_departure(unit)
        history = []
        for step, shown in self._history(unit, found, is_whole=last is not None):
            if isinstance(step.event, GoodsShipped):
                terms = self._stock_store.shipments.terms_of(step.event.holding)
                # The terms of earlier shipments are only the supplier's word.
                if terms and opens_commitment(self._ledger.state, step.event.holding, terms):
                    name_parties(shown, terms.parties)
            history.append(shown)
        return sorted([*history, *self._entered_recalls(unit)], key=lambda each: each.time)

    def on_ledger(self, unit: LedgerUnitId) -> tuple[list[PackStep], list[bytes]]:
        """Return the whole history of any member's pack, without the parties of its shipments; and these shipments.

        Raises:
            HistoryIncompleteError: this node is still fetching the blocks that are needed.
        """
        series, _ = self._stock.series_and_lot(unit.series)
        self._ledger.check_history(series.height)
        holding, ending = self._last_of_anybody(unit, derived_id(series.transaction))
        found = [*self._own(unit), *self._way(unit, holding, ending.place if ending else _END), *filter(None, [ending])]
        history = self._history(unit, found, is_whole=True)
        shipments = [step.event.holding for step, _ in history if isinstance(step.event, GoodsShipped)]
        return [shown for _, shown in history], shipments

    def _last_of_anybody(self, unit: LedgerUnitId, holding: bytes) -> tuple[bytes, _Step | None]:
        """Follow a pack from its first holding. Return its last one, and the step that has ended its use."""
        own = [*self._own(unit)]
        # A pack that comes back into use gets a new holding, which the trail of its previous one does not name.
        of_series = (step for place in self._ledger.trail(unit.series) for step in self._steps(place))
        restored = (step for step in of_series if isinstance(step.event, UnitsRestored))
        returns = [step for step in restored if holds(self._arguments(step.place).runs, unit.number)]
        returns += (step for step in own if isinstance(step.event, UnitTakenBack))
        if returns:
            holding = max(returns, key=lambda step: step.place).event.holding
        while (leaving := self._leaving(unit, holding)) is not None:
            if isinstance(leaving.event, UnitsEnded | UnitDispensed):
                return holding, leaving
            holding = leaving.event.holding
        return holding, None

    def _leaving(self, unit: LedgerUnitId, holding: bytes) -> _Step | None:
        """Return the step that took a pack out of a holding. There is at most one."""
        for step in (step for place in self._ledger.trail(holding) for step in self._steps(place)):
            if isinstance(step.event, UnitDispensed) and (step.event.series, step.event.number) == unit:
                return step
            if isinstance(step.event, UnitsEnded):
                parts: tuple[Part, ...] = (self._arguments(step.place).part,)
            elif isinstance(step.event, GoodsPacked | GoodsShipped | ShipmentSplit):
                parts = self._goods(step.place).parts
            else:
                continue
            if any(
                (each.holding, each.series) == (holding, unit.series) and holds(each.runs, unit.number)
                for each in parts
            ):
                return step
        return None

    def _history(self, unit: LedgerUnitId, found: list[_Step], *, is_whole: bool) -> list[tuple[_Step, PackStep]]:
        steps = {step.place: step for step in found}
        way = [steps[place] for place in sorted(steps)]
        answers: dict[bytes, _ShipmentAnswer] = {
            step.event.holding: step.event for step in way if isinstance(step.event, ShipmentAnswered)
        }
        splits = (step.event for step in way if isinstance(step.event, ShipmentSplit))
        answers |= {event.sources[0]: event for event in splits}
        way += self._quarantines(unit, _END if is_whole else way[-1].place)
        way += self._recalls(unit)
        return [(step, self._shown(step, answers)) for step in sorted(way, key=lambda step: step.place)]

    def _recalls(self, unit: LedgerUnitId) -> Iterator[_Step]:
        """Yield the ledger's recalls of the unit, also those that have reached its lot from another one."""
        series, _ = self._stock.series_and_lot(unit.series)
        for place in sorted({*self._ledger.trail(series.lot), *self._ledger.trail(unit.series)}):
            for event in self._ledger.outcome(*place).events:
                if not isinstance(event, LotRecalled):
                    continue
                if event.series == unit.series:
                    # Unless it is a recall of single packs, a corrected lot number has brought it to the whole series.
                    payload = self._arguments(place)
                    if not isinstance(payload, Recall) or holds(payload.runs, unit.number):
                        yield _Step(place, event)
                elif event.series is None and event.lot_id == series.lot:
                    yield _Step(place, event)

    def _entered_recalls(self, unit: LedgerUnitId) -> Iterator[PackStep]:
        _, lot = self._stock.series_and_lot(unit.series)
        for each in self._local_recalls.of_product(lot.gtin):
            if each.has_lot(lot.lot) and each.names(self._serials.printed(unit)) == "recalled":
                yield PackStep(
                    time=format_time_ms(each.time_ms),
                    action="recalled",
                    holding=None,
                    transaction="",
                    height=0,
                    member=self._member,
                    documents=[each.reference],
                    level=each.level,
                )

    def _quarantines(self, unit: LedgerUnitId, end: _Position) -> Iterator[_Step]:
        """Yield the unit's quarantines and their findings before ``end``."""
        for place in takewhile(lambda place: place < end, self._ledger.trail(unit.series)):
            for event in self._ledger.outcome(*place).events:
                if isinstance(event, UnitsQuarantined | QuarantineResolved) and event.series == unit.series:
                    entry = QUARANTINES.get(self._ledger.state, event.quarantine)
                    if entry and holds(entry.runs, unit.number):
                        yield _Step(place, event)

    def _own(self, unit: LedgerUnitId) -> Iterator[_Step]:
        """Yield the events about this single unit."""
        for place in self._ledger.trail(unit_id(*unit), limit=TRACED_EVENTS_MAX):
            yield from self._steps(place)

    def _until_departure(self, unit: LedgerUnitId) -> list[_Step]:
        departures = [each for each in self._sales.departures(unit.series) if holds(each.runs, unit.number)]
        if not departures:
            raise SupplyChainError("product.not_holder", "only members that have had a pack know its history", "serial")
        last = departures[-1]
        earlier = [step for step in self._own(unit) if step.place < last.place]
        return [*earlier, *self._way(unit, last.holding, last.place), *self._steps(last.place)]

    def _way(self, unit: LedgerUnitId, holding: bytes, end: _Position) -> Iterator[_Step]:
        while True:
            made = next(self._trail(holding))
            yield from self._moves(holding, made, end)
            yield made
            end = made.place
            if isinstance(made.event, UnitsCommissioned):
                return
            # An undone decommissioning names its holding. After a return or an undone dispensing, the dispensing does.
            if isinstance(made.event, UnitsRestored) and made.event.sources:
                (holding,) = made.event.sources
            elif isinstance(made.event, UnitTakenBack | UnitsRestored):
                before = [
                    step for step in self._own(unit) if isinstance(step.event, UnitDispensed) and step.place < end
                ]
                holding = before[-1].event.holding
                end = before[-1].place
            else:
                goods = self._goods(made.place)
                holding = next(
                    part.holding for part in goods.parts if part.series == unit.series and holds(part.runs, unit.number)
                )

    def _last(self, unit: LedgerUnitId) -> tuple[bytes, _Position] | None:
        held = self._stock.find(unit, arriving=True, leaving=True)
        if held is not None:
            return held.holding, _END
        dispensed = UNITS.get(self._ledger.state, unit_id(*unit)).dispensed
        if dispensed is None or not self._stock_store.keys.is_own(dispensed.holder):
            return None
        place = self._ledger.locate(dispensed.transaction)
        assert place is not None, "a transaction that the state names is in a block"
        return next(self._steps(place)).event.holding, place

    def _moves(self, holding: bytes, made: _Step, end: _Position) -> Iterator[_Step]:
        """Yield how a holding moved, alone or inside others, from its creation until ``end``."""
        if not isinstance(made.event, GoodsPacked):
            answers = (step for step in self._trail(holding) if isinstance(step.event, ShipmentAnswered))
            after = next((step for step in answers if step.place > made.place), None)
            if after is not None and after.place < end:
                yield after
            return
        outer: _Step | None = None
        for step in self._trail(holding):
            if not made.place < step.place < end:
                continue
            if outer is not None:
                yield from self._moves(outer.event.holding, outer, step.place)
            yield step
            outer = step if isinstance(step.event, GoodsPacked | GoodsShipped | ShipmentSplit) else None
            if isinstance(step.event, GoodsUnpacked):
                return
        if outer is not None:
            yield from self._moves(outer.event.holding, outer, end)

    def _trail(self, holding: bytes) -> Iterator[_Step]:
        for place in self._ledger.trail(holding, limit=TRACED_EVENTS_MAX):
            yield from self._steps(place)

    def _steps(self, place: _Position) -> Iterator[_Step]:
        outcome = self._ledger.outcome(*place)
        if outcome.code == "ok":
            yield _Step(place, outcome.events[0])

    def _arguments(self, place: _Position) -> Any:
        height, index = place
        return decode_transaction(self._ledger.block(height).envelopes[index]).arguments

    def _goods(self, place: _Position) -> Goods:
        goods = self._arguments(place).goods
        assert isinstance(goods, Goods), "only packing, shipping and splitting create holdings from others"
        return goods

    def _shown(self, step: _Step, answers: Mapping[bytes, _ShipmentAnswer]) -> PackStep:
        height, index = step.place
        shown = PackStep(
            time=format_time_ms(self._ledger.header(height).time_ms),
            action=str(step.event.__struct_config__.tag).partition(".")[2],
            holding=format_id("holding", getattr(step.event, "holding", None)),
            transaction=self._ledger.outcome(height, index).id.hex(),
            height=height,
        )
        if isinstance(
            step.event, UnitsCommissioned | UnitScanned | UnitsQuarantined | QuarantineResolved | LotRecalled
        ):
            shown.member = step.event.member
        if isinstance(step.event, LotRecalled):
            shown.level = step.event.level
        if isinstance(step.event, QuarantineResolved):
            shown.action = step.event.finding
        if isinstance(step.event, UnitsEnded):
            shown.action = step.event.how
        if isinstance(step.event, ShipmentAnswered):
            shown.action = "received" if step.event.accepted else "refused"
        if isinstance(step.event, ShipmentSplit):
            shown.action = "received" if step.event.accepted else "cancelled"
        holding = getattr(step.event, "holding", None)
        if holding is not None and (sscc := self._stock_store.holdings.label_of(holding)) is not None:
            shown.sscc = sscc
        if isinstance(step.event, GoodsShipped):
            shown.came_back = self._came_back(step.event, answers.get(step.event.holding))
        return shown

    def _came_back(self, shipped: GoodsShipped, answer: _ShipmentAnswer | None) -> bool:
        if answer is None:
            return shipped.until_ms < self._ledger.head.header.time_ms
        return not answer.accepted
