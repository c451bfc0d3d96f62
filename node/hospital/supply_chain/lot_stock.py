"""Chooses packs for goods without serial numbers, which people name by lot and quantity.

The ledger counts units by their place in a list. For such goods, the list has placeholders (``serials``). All packs of
the lot are alike, so any unit may stand for one. A real serial number is never chosen: only a scan can tell it.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Literal

from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import (
    ENDINGS,
    HOLDINGS,
    LOTS,
    SERIES,
    HoldingEntry,
    LotEntry,
    Runs,
    SeriesEntry,
    holds,
    joined,
    without,
)
from node.hospital.member.context import MemberContext
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore, is_placeholder_serial
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError, consecutive_runs
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.product import UNDO_DAYS
from node.ledger.views.index import LedgerIndex

CHOSEN_MS = 10 * 60_000
"""How long a chosen unit's transaction may be pending. Other transactions prefer other units meanwhile."""

# In the order of preference: ``place`` returns the first that has packs.
_PLACES: Final = ("here", "packed", "arriving")

# Whether packs in quarantine are chosen never, last or first. Here, "usable" means only "not in quarantine".
Preference = Literal["usable only", "usable first", "quarantined first"]


class LotStockLocator:
    """Finds the series of a lot, and this member's units of it."""

    def __init__(
        self, context: MemberContext, stock_store: StockStore, serials: SerialListStore, stock: StockLocator
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._chosen_ms: dict[LedgerUnitId, int] = {}
        self.awaiting_report = set[LedgerUnitId]()
        """The units that ``late_dispensings`` has yet to take out of the stock."""

    def entry(self, gtin: str, lot: str) -> LotEntry:
        """Return what the ledger has about a lot.

        Raises:
            SupplyChainError: it has no such lot.
        """
        entry = LOTS.get(self._context.state, lot_id(gtin, lot))
        if entry is None:
            raise SupplyChainError("product.no_lot", f"the ledger has no lot {lot} of {gtin}", "lot")
        return entry

    def series(self, gtin: str, lot: str) -> dict[bytes, SeriesEntry]:
        """Return the series of a lot whose lists this node has."""
        state = self._context.state
        name = lot_id(gtin, lot)
        indexed = LedgerIndex(self._context.ledger).find_series_of_lot(gtin, lot)
        listed = self._serials.series(gtin) if indexed is None else filter(self._serials.has, indexed)
        entries = ((series, SERIES.get(state, series)) for series in listed)
        return {series: entry for series, entry in entries if entry is not None and entry.lot == name}

    def lot_numbers(self, gtin: str) -> set[str]:
        """Return the lot numbers of a product whose lists this node has."""
        state = self._context.state
        lots = {entry.lot for series in self._serials.series(gtin) if (entry := SERIES.get(state, series))}
        return {found.lot for lot in lots if (found := LOTS.get(state, lot))}

    def has_serials(self, gtin: str, lot: str) -> bool:
        """Tell whether the packs of a lot have serial numbers.

        Raises:
            SupplyChainError: the ledger has no such lot, or its lists are missing here.
        """
        self.entry(gtin, lot)
        if not (found := self.series(gtin, lot)):
            raise SupplyChainError("product.lists_missing", f"this node has no serial number list of lot {lot}", "lot")
        return any(map(self._stock.has_serials, found))

    def check_new(self, gtin: str, lot: str, *, has_serials: bool) -> None:
        """Check that new packs are like the others of their lot.

        Raises:
            SupplyChainError: only some would have serial numbers.
        """
        if self.series(gtin, lot) and self.has_serials(gtin, lot) != has_serials:
            theirs = (
                "no serial numbers: give a quantity"
                if has_serials
                else "serial numbers: give serial numbers for these too"
            )
            raise SupplyChainError("product.serials", f"the other packs of lot {lot} have {theirs}", "serials")

    def _unnumbered(self, gtin: str, lot: str, hint: str = "") -> dict[bytes, SeriesEntry]:
        if self.has_serials(gtin, lot):
            detail = f"the packs of lot {lot} have serial numbers"
            raise SupplyChainError("product.serial_needed", detail, "serial", hint)
        return self.series(gtin, lot)

    def is_partly_recalled(self, gtin: str, lot: str) -> bool:
        """Tell whether single packs of a lot are recalled."""
        return any(entry.recalled for entry in self.series(gtin, lot).values())

    def partly_recalled_lots(self, gtin: str) -> set[bytes]:
        """Return the ids of a product's lots of which single packs are recalled."""
        entries = (SERIES.get(self._context.state, series) for series in self._serials.series(gtin))
        return {entry.lot for entry in entries if entry and entry.recalled}

    def choose_for_dispensing(self, gtin: str, lot: str, quantity: int) -> list[Pack]:
        """Return packs for a patient or a ward.

        Raises:
            SupplyChainError: as for ``choose``; or some packs of the lot are recalled, and nobody can tell which.
        """
        if not self.has_serials(gtin, lot) and self.is_partly_recalled(gtin, lot):
            detail = f"some packs of lot {lot} are recalled, and no serial number tells them from the others"
            raise SupplyChainError("product.recalled", detail, "lot")
        return self.choose(gtin, lot, quantity, "usable only")

    def choose(
        self, gtin: str, lot: str, quantity: int, preference: Preference, inside: bytes | None = None
    ) -> list[Pack]:
        """Return packs that this member has unpacked, or that are directly ``inside`` a container or shipment.

        Raises:
            SupplyChainError: the packs of this lot have serial numbers, or there are too few.
        """
        series = self._unnumbered(gtin, lot)
        now_ms = self._context.wall_ms()
        self._chosen_ms = {unit: ms for unit, ms in self._chosen_ms.items() if now_ms - ms < CHOSEN_MS}
        states = {"usable only": [False], "usable first": [False, True], "quarantined first": [True, False]}[preference]
        found = (
            unit
            for is_quarantined in states
            for unit in self._unchosen_first(
                each
                for each in self._units(series, inside)
                if holds(series[each.series].quarantined, each.number) == is_quarantined
            )
        )
        units = list(islice(found, quantity))
        if len(units) < quantity:
            place = "this member has unpacked" if inside is None else "it directly contains"
            detail = f"{quantity} packs of lot {lot} are needed, and {place} {len(units)} that are available"
            raise SupplyChainError("product.not_holder", detail, "quantity")
        for unit in units:
            self._chosen_ms.pop(unit, None)  # The order of this dictionary is that of the choices.
            self._chosen_ms[unit] = now_ms
        return [self.pack_of(gtin, lot, unit) for unit in units]

    def unpacked(self, gtin: str, lot: str) -> dict[LedgerUnitId, Pack]:
        """Return this member's packs of a lot that have serial numbers, and are in no closed container."""
        units = self._units(self.series(gtin, lot), None)
        return {unit: Pack(gtin, serial, lot) for unit in units if (serial := self._serials.printed(unit))}

    def _unchosen_first(self, units: Iterable[LedgerUnitId]) -> Iterator[LedgerUnitId]:
        """Yield the units that no transaction was chosen for, and then the others, the oldest choice first."""
        chosen = set[LedgerUnitId]()
        for unit in units:
            if unit in self._chosen_ms:
                chosen.add(unit)
            else:
                yield unit
        yield from (unit for unit in self._chosen_ms if unit in chosen)

    def _units(self, of: Iterable[bytes], inside: bytes | None) -> Iterator[LedgerUnitId]:
        state = self._context.state
        gone = self._unreported()
        for series in of:
            for holding in self._stock_store.holdings.holdings_with(series) if inside is None else (inside,):
                entry = HOLDINGS.get(state, holding)
                if entry is None:
                    continue
                if inside is not None or (not self._is_packed(entry) and self._stock.key_of(state, entry)):
                    yield from _units_in(series, without(entry.runs_of(series), gone[series]))

    def _unreported(self) -> defaultdict[bytes, Runs]:
        """Return, by series, the units that were dispensed while offline. The ledger still has them in stock."""
        numbers = defaultdict[bytes, list[int]](list)
        for unit in [*self.awaiting_report]:
            numbers[unit.series].append(unit.number)
        for each in self._stock_store.dispensings.unreported():
            if each.refusal is None:
                numbers[each.series].append(each.number)
        return defaultdict(tuple, {series: consecutive_runs(found) for series, found in numbers.items()})

    def samples(self, gtin: str, lot: str) -> list[Pack]:
        """Return one pack for each route by which a lot came here, or is coming. This reserves no pack.

        Raises:
            SupplyChainError: the packs of this lot have serial numbers.
        """
        state = self._context.state
        ways = dict[frozenset[bytes], LedgerUnitId]()
        for series in self._unnumbered(gtin, lot):
            for holding in self._stock_store.holdings.holdings_with(series):
                entry = HOLDINGS.get(state, holding)
                if entry and (runs := entry.runs_of(series)) and self._stock.key_of(state, entry, arriving=True):
                    ways.setdefault(
                        frozenset(self._stock_store.holdings.lineage_of(holding)), LedgerUnitId(series, runs[0].first)
                    )
        return [self.pack_of(gtin, lot, unit) for unit in ways.values()]

    def place(self, gtin: str, lot: str) -> Literal["here", "packed", "arriving", "elsewhere"]:
        """Tell where this member has usable packs of a lot. ``packed`` means only in closed containers."""
        state = self._context.state
        places = set[str]()
        gone = self._unreported()
        for series, of_series in self.series(gtin, lot).items():
            unusable = joined(of_series.quarantined, gone[series])
            for holding in self._stock_store.holdings.holdings_with(series):
                entry = HOLDINGS.get(state, holding)
                if entry is None or not without(entry.runs_of(series), unusable):
                    continue
                if self._stock.key_of(state, entry):
                    places.add("packed" if self._is_packed(entry) else "here")
                elif self._stock.key_of(state, entry, arriving=True):
                    places.add("arriving")
        return next((place for place in _PLACES if place in places), "elsewhere")

    def _is_packed(self, entry: HoldingEntry) -> bool:
        return entry.is_closed or self._stock.closed_around(entry) is not None

    def ended_last(self, gtin: str, lot: str, quantity: int) -> list[Pack]:
        """Return the packs that this member decommissioned last, as far as it can still undo that.

        Raises:
            SupplyChainError: the packs of this lot have serial numbers, or there are too few.
        """
        state = self._context.state
        since_ms = self._context.ledger.head.header.time_ms - UNDO_DAYS * 86_400_000
        noted = (
            ENDINGS.get(state, each)
            for series in self._unnumbered(gtin, lot)
            for each in self._stock_store.dispensings.endings_of(series)
        )
        endings = sorted((each for each in noted if each and each.time_ms >= since_ms), key=lambda each: -each.time_ms)
        units = list(
            islice((unit for each in endings for unit in _units_in(each.part.series, each.part.runs)), quantity)
        )
        if len(units) < quantity:
            detail = f"only {len(units)} packs of lot {lot} were decommissioned here in the last {UNDO_DAYS} days"
            raise SupplyChainError(
                "product.not_dispensed", f"{detail}; for dispensed packs, name the patient or the ward", "quantity"
            )
        return [self.pack_of(gtin, lot, unit) for unit in units]

    def commissioned_last(self, gtin: str, lot: str) -> Pack:
        """Return a pack of the newest commission of a lot.

        Raises:
            SupplyChainError: the packs of this lot have serial numbers.
        """
        series = self._unnumbered(gtin, lot, "add --serial with any pack of the commission that you mean")
        return self.pack_of(gtin, lot, LedgerUnitId(max(series, key=lambda each: series[each].height), 0))

    def pack_of(self, gtin: str, lot: str, unit: LedgerUnitId) -> Pack:
        """Return the pack that stands for a unit without a serial number."""
        placeholder = self._serials.serial_of(unit)
        if placeholder is None or not is_placeholder_serial(placeholder):
            # Only a maker's changed program can mix both in one list.
            raise SupplyChainError("product.serial_needed", f"some packs of lot {lot} have serial numbers", "serial")
        return Pack(gtin, placeholder, lot)


def _units_in(series: bytes, runs: Runs) -> Iterator[LedgerUnitId]:
    return (LedgerUnitId(series, number) for run in runs for number in range(run.first, run.first + run.count))
