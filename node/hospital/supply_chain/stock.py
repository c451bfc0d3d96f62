"""Finds the packs and containers that a member holds. The stock store says where to look, the ledger what is true.

The ledger names a pack as a *unit*: its *series* (one commission) and its number in it. *Runs* are ranges of such
numbers. Units lie in *holdings*: loose stock, containers and shipments, which may be inside each other. An anonymous
key holds the outermost one (``contracts.product``). A container's *label* is its SSCC, which the ledger does not have.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from typing import override

from caretrace.protocol import gs1
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import RUNS_MAX, Goods, Part, Run, lot_id, unit_id
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    SERIES,
    UNITS,
    HoldingEntry,
    LotEntry,
    Runs,
    SeriesEntry,
    holds,
    unit_count,
    without,
)
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore, is_placeholder_serial
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.product import lot_of
from node.ledger.views.rendering import format_time_ms, format_time_s
from storage.ledger import Ledger


class SupplyChainError(Exception):
    """A supply chain operation is not possible.

    Attributes:
        code: stable, one of ``caretrace.protocol.refusals``.
        field: the field of the request that is at fault; empty if none is.
        hint: what to do, if the usual advice for the code would mislead.
    """

    def __init__(self, code: str, detail: str, field: str = "", hint: str = "") -> None:
        super().__init__(detail)
        self.code = code
        self.field = field
        self.hint = hint


# A transaction has at most four signers, and one of them is its payer (``sending``).
KEYS_MAX = 3
ARRIVING = "is on its way to this member, who has to receive it first"


class Pack(NamedTuple):
    """A single pack as people name it: GTIN and serial number, and the lot and expiry (``YYMMDD``) printed on it."""

    gtin: str
    serial: str
    lot: str | None = None
    expiry: str | None = None

    @override
    def __str__(self) -> str:
        if not is_placeholder_serial(self.serial):
            return f"pack {self.serial}"
        return "a pack without a serial number" if self.lot is None else f"a pack of lot {self.lot}"


class OwnHolding(NamedTuple):
    """A holding of this member, and the key that holds it, or that holds the outermost holding around it."""

    holding: bytes
    entry: HoldingEntry
    key: bytes


class SelectedGoods(NamedTuple):
    """Goods that were found, and the keys that hold them."""

    goods: Goods
    keys: tuple[bytes, ...]


class StockLocator:
    """Finds what this member holds."""

    def __init__(self, ledger: Ledger, stock_store: StockStore, serials: SerialListStore) -> None:
        """Look up holdings in the stock store, and check them on the ledger."""
        self._ledger = ledger
        self._stock_store = stock_store
        self._serials = serials

    def unit(self, pack: Pack) -> LedgerUnitId:
        """Return the unit with a pack's data.

        Raises:
            SupplyChainError: no such serial number was commissioned, or for another lot or expiry.
            Gs1Error: its expiry is no date.
        """
        found = self.commissioned(pack)
        if not found:
            raise SupplyChainError(
                "product.no_series", f"this node knows no unit {pack.serial} of {pack.gtin}", "serial"
            )
        if pack.lot is not None:
            found = [unit for unit in found if self._is_of(unit, lot_id(pack.gtin, pack.lot))]
        if not found:
            raise SupplyChainError(
                "product.wrong_lot", f"unit {pack.serial} does not belong to the lot {pack.lot}", "lot"
            )
        if pack.expiry is not None:
            check_expiry_matches_lot(self.series_and_lot(found[0].series)[1], pack.expiry)
        return found[0]

    def commissioned(self, pack: Pack) -> list[LedgerUnitId]:
        """Return the units with this serial number that are on the ledger.

        This node also has the lists of commissions that are pending, or were refused or undone.
        """
        listed = self._serials.find(pack.gtin, pack.serial)
        return [unit for unit in listed if SERIES.get(self._ledger.state, unit.series) is not None]

    def has_serials(self, series: bytes) -> bool:
        """Tell whether the packs of a series have serial numbers. Without its list, this node assumes that."""
        return not is_placeholder_serial(self._serials.serial_of(LedgerUnitId(series, 0)) or "")

    def series_and_lot(self, series: bytes) -> tuple[SeriesEntry, LotEntry]:
        """Return the entries of a series that is on the ledger, and of its lot."""
        state = self._ledger.state
        entry = SERIES.get(state, series)
        assert entry is not None, "units that were found were commissioned"
        return entry, lot_of(entry, state)

    def _is_of(self, unit: LedgerUnitId, lot: bytes) -> bool:
        series = SERIES.get(self._ledger.state, unit.series)
        return series is not None and series.lot == lot

    def recalled(self, series: bytes, runs: Runs) -> Runs:
        """Return which of these units of a series are recalled."""
        entry = SERIES.get(self._ledger.state, series)
        lot = None if entry is None else LOTS.get(self._ledger.state, entry.lot)
        if entry is None or lot is None:
            return ()
        return runs if lot.level is not None else without(runs, without(runs, entry.recalled))

    def count_quarantined(self, series: bytes, runs: Runs) -> int:
        """Return how many of these units of a series are in quarantine."""
        entry, _ = self.series_and_lot(series)
        return unit_count(runs) - unit_count(without(runs, entry.quarantined))

    def is_recalled(self, unit: LedgerUnitId) -> bool:
        """Tell whether a unit is recalled on the ledger, alone or with its lot."""
        return bool(self.recalled(unit.series, (Run(unit.number, 1),)))

    def holding_of(self, unit: LedgerUnitId) -> OwnHolding:
        """Return this member's holding that contains a unit.

        Raises:
            SupplyChainError: none does.
        """
        held = self.find(unit)
        if held is None:
            raise self._elsewhere(unit)
        return held

    def find(self, unit: LedgerUnitId, *, arriving: bool = False, leaving: bool = False) -> OwnHolding | None:
        """Return this member's holding that contains a unit, or None.

        With ``arriving``, also search shipments to this member; with ``leaving``, those from this member.
        """
        state = self._ledger.state
        for holding in reversed(self._stock_store.holdings.holdings_with(unit.series)):
            entry = HOLDINGS.get(state, holding)
            if entry is None:
                continue  # The transaction that creates it is still pending, or was refused.
            runs = entry.runs_of(unit.series)
            if not runs:
                self._stock_store.holdings.forget_place(unit.series, holding)
            elif holds(runs, unit.number) and (key := self.key_of(state, entry, arriving=arriving, leaving=leaving)):
                return OwnHolding(holding, entry, key)
        return None

    def _elsewhere(self, unit: LedgerUnitId) -> SupplyChainError:
        dispensed = UNITS.get(self._ledger.state, unit_id(*unit)).dispensed
        serial = self._serials.printed(unit)
        pack = "the pack" if serial is None else f"pack {serial}"
        if dispensed is not None:
            detail = f"{pack} was dispensed by transaction {dispensed.transaction.hex()}"
            if self._stock_store.keys.is_own(dispensed.holder):
                detail = f"{detail} of this member on {format_time_ms(dispensed.time_ms)}: was it scanned twice?"
            return SupplyChainError("product.already_dispensed", detail, "serial")
        where = ARRIVING if self.find(unit, arriving=True) is not None else "is not here"
        return SupplyChainError("product.not_holder", f"{pack} {where}", "serial")

    def container(self, sscc: str, *, arriving: bool = False, leaving: bool = False) -> OwnHolding:
        """Return this member's container with a label.

        With ``arriving``, also search shipments to this member; with ``leaving``, those from this member.

        Raises:
            SupplyChainError: there is none.
        """
        found = self._labelled(sscc, arriving=arriving, leaving=leaving)
        if not found:
            is_arriving = not arriving and self._labelled(sscc, arriving=True)
            where = ARRIVING if is_arriving else "is not here"
            raise SupplyChainError("product.not_holder", f"the container {sscc} {where}", "sscc")
        # A label may be used again after its container was opened, and the old container may still hold some goods.
        return max(found, key=lambda held: (held.entry.is_closed, held.entry.since_ms))

    def closed_container(self, sscc: str) -> OwnHolding | None:
        """Return this member's closed container with a label; None if there is none."""
        closed = (held for held in self._labelled(sscc, arriving=False) if held.entry.is_closed)
        return max(closed, key=lambda held: held.entry.since_ms, default=None)

    def closed_around(self, entry: HoldingEntry) -> bytes | None:
        """Return the innermost closed container around a holding; None if nothing around it is closed."""
        while (around := entry.inside) is not None:
            outer = HOLDINGS.get(self._ledger.state, around)
            assert outer is not None, "a holding that contains another one exists"
            if outer.is_closed:
                return around
            entry = outer
        return None

    def require_open(self, goods: Goods) -> None:
        """Check that goods are not in a closed container, and that the containers among them are closed themselves.

        Raises:
            SupplyChainError: this is not so, and the ledger would refuse to move them.
        """
        for holding in (*(part.holding for part in goods.parts), *goods.holdings):
            entry = HOLDINGS.get(self._ledger.state, holding)
            assert entry is not None, "a selected holding exists"
            if holding in goods.holdings and not entry.is_closed:
                detail = f"the container {self._stock_store.holdings.label_of(holding)} is open: name the goods in it"
                raise SupplyChainError("product.open", detail, "containers")
            around = holding if entry.is_closed and holding not in goods.holdings else self.closed_around(entry)
            if around is not None:
                label = self._stock_store.holdings.label_of(around) or "around them"
                raise SupplyChainError("product.in_container", f"take them out of the container {label} first", "sscc")

    def _labelled(self, sscc: str, *, arriving: bool, leaving: bool = False) -> list[OwnHolding]:
        state = self._ledger.state
        found = list[OwnHolding]()
        for holding in self._stock_store.holdings.labelled(sscc):
            entry = HOLDINGS.get(state, holding)
            if entry is None or not (entry.stock or entry.holdings):
                continue
            if key := self.key_of(state, entry, arriving=arriving, leaving=leaving):
                found.append(OwnHolding(holding, entry, key))
        return found

    def key_of(
        self, state: StateReader, entry: HoldingEntry, *, arriving: bool = False, leaving: bool = False
    ) -> bytes | None:
        """Return this member's key that holds a holding now; None if it has none.

        For a shipment in transit: with ``arriving``, the key that will hold it; with ``leaving``, the key that held it.
        """
        while entry.inside is not None:
            around = HOLDINGS.get(state, entry.inside)
            assert around is not None, "a holding that contains another one exists"
            entry = around
        transfer = entry.on_its_way(self._ledger.head.header.time_ms)
        if (transfer is None or leaving) and self._stock_store.keys.is_own(entry.holder):
            return entry.holder
        if transfer is None:
            return None
        return transfer.receiver if arriving and self._stock_store.keys.is_own(transfer.receiver) else None

    def select(self, packs: Sequence[Pack], containers: Sequence[str]) -> SelectedGoods:
        """Return packs and containers in the form that a transaction needs, with the keys that must sign it.

        Raises:
            SupplyChainError: this member does not hold some of them, or more keys hold them than may sign one
            transaction.
        """
        parts = self.parts(packs)
        boxes = [self.container(sscc) for sscc in dict.fromkeys(containers)]
        keys = tuple(dict.fromkeys((*(key for _, key in parts), *(box.key for box in boxes))))
        check_signer_count(keys)
        return SelectedGoods(Goods(tuple(part for part, _ in parts), tuple(box.holding for box in boxes)), keys)

    def parts(self, packs: Iterable[Pack]) -> list[tuple[Part, bytes]]:
        """Group packs by holding and series, and return each group with the key that holds it.

        Raises:
            SupplyChainError: this member does not hold one of the packs.
        """
        numbers: dict[tuple[bytes, bytes, bytes], list[int]] = defaultdict(list)
        last: OwnHolding | None = None
        for unit in map(self.unit, packs):
            # Packs that are named together are usually in the same holding.
            if last is None or not holds(last.entry.runs_of(unit.series), unit.number):
                last = self.holding_of(unit)
            numbers[last.holding, unit.series, last.key].append(unit.number)
        return [
            (Part(holding, series, consecutive_runs(found)), key) for (holding, series, key), found in numbers.items()
        ]

    def current_holdings(self) -> list[tuple[bytes, HoldingEntry]]:
        """Return the holdings with goods that are here, arriving or leaving, and all inside them. Call it in a thread.

        A container that was gone comes back only inside a new shipment. So it is found even if a ledger that was
        behind has shown it as gone.
        """
        # The second check sees a block that has moved a container in the middle of the first.
        listed = self._stock_store.holdings.current_holdings(lambda each: self._is_gone(each) and self._is_gone(each))
        return sorted(dict(self.inside(listed)).items())

    def _is_gone(self, holding: bytes) -> bool:
        """Tell whether a holding is another member's, or empty. It never gains goods, and is never closed again."""
        state = self._ledger.state
        if (entry := HOLDINGS.get(state, holding)) is None:
            return False
        is_own = self.key_of(state, entry, arriving=True, leaving=True)
        return not (is_own and any(each.stock or each.is_closed for _, each in self.inside([holding])))

    def inside(self, holdings: Iterable[bytes]) -> Iterator[tuple[bytes, HoldingEntry]]:
        """Yield holdings, and all holdings inside them."""
        waiting = list(holdings)
        while waiting:
            holding = waiting.pop()
            entry = HOLDINGS.get(self._ledger.state, holding)
            if entry is not None:
                yield holding, entry
                waiting += entry.holdings


# --- Goods in the form that transactions need -------------------------------------------------------------------------


def check_expiry_matches_lot(lot: LotEntry, expiry: str) -> None:
    """Compare the expiry on a pack (``YYMMDD``) with that of its lot.

    Raises:
        SupplyChainError: they differ.
    """
    if not gs1.is_expiry(expiry, lot.expiry_s):
        detail = f"lot {lot.lot} expires on {format_time_s(lot.expiry_s)[:10]}, and the pack shows {expiry} (YYMMDD)"
        raise SupplyChainError("product.wrong_expiry", detail, "expiry")


def check_signer_count(keys: Sequence[bytes]) -> None:
    """Check that the keys of some goods may sign one transaction.

    Raises:
        SupplyChainError: there are too many.
    """
    if len(keys) > KEYS_MAX:
        detail = f"these goods came in {len(keys)} deliveries, but one transaction can combine at most {KEYS_MAX}"
        raise SupplyChainError("product.too_many_keys", detail)


def build_transaction_goods(holding: bytes, runs: Mapping[bytes, Runs], holdings: tuple[bytes, ...]) -> Goods:
    """Return units of a holding, by series, and holdings in it, in the form that a transaction needs."""
    return Goods(tuple(Part(holding, series, each) for series, each in sorted(runs.items()) if each), holdings)


def unit_ranges_by_series(units: Iterable[LedgerUnitId]) -> dict[bytes, Runs]:
    """Return the numbers of units as runs, by series."""
    numbers: dict[bytes, list[int]] = defaultdict(list)
    for unit in units:
        numbers[unit.series].append(unit.number)
    return {series: consecutive_runs(each) for series, each in numbers.items()}


def consecutive_runs(numbers: Iterable[int]) -> Runs:
    """Return numbers as runs, each number once."""
    ordered = sorted(set(numbers))
    runs: list[Run] = []
    for number in ordered:
        if runs and runs[-1].first + runs[-1].count == number:
            runs[-1] = Run(runs[-1].first, runs[-1].count + 1)
        else:
            runs.append(Run(number, 1))
    return tuple(runs)


def split_runs_per_transaction(runs: Runs) -> Iterator[Runs]:
    """Split runs into groups that fit into one transaction."""
    return (runs[first : first + RUNS_MAX] for first in range(0, len(runs), RUNS_MAX))
