"""Stores the published recalls that this hospital has entered, and tells which recalls concern unverified packs.

Such a *local* recall is not on the ledger, and binds no other member. All methods block on the disk.
"""

import logging
from collections.abc import Callable
from threading import Lock
from typing import Literal, NamedTuple

import msgspec

from caretrace.protocol.product import Run, lot_id
from caretrace.protocol.product_state import LOTS, Runs, unit_count
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.serials import is_placeholder_serial
from node.hospital.supply_chain.stock import Pack, StockLocator
from node.hospital.supply_chain.unverified_store import UnverifiedPack, UnverifiedPackStore, normalise_lot
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError
from node.hospital.vault.table_rules import NO_NAMES, Key, Merge, Stage
from node.hospital.vault.tables import Table
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.views.index import LedgerIndex
from node.ledger.views.product import show_recall_reasons
from storage.ledger import Ledger

log = logging.getLogger("caretrace.trade")

_GTIN_DIGITS = 14

Involvement = Literal["", "possibly", "recalled"]
"""Whether a recall names a pack. ``possibly``: it names single packs, and this one cannot be told from them."""


class LocalRecall(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A recall of some lots, or only of these ``serials`` in them.

    Attributes:
        lots: as the notice writes them, by their normalised form.
        undone_ms: when it was found to be a mistake. It stays stored, so that its notices are retracted.
    """

    id: str
    gtin: str
    lots: dict[str, str]
    level: int
    reference: str
    time_ms: int
    serials: frozenset[str] = frozenset()
    reason: str | None = None
    pharmacist: bytes = b""
    undone_ms: int = 0

    def names(self, serial: str | None) -> Involvement:
        """Tell whether it names a pack of its lots."""
        if not self.serials or (serial and serial.upper() in self.serials):
            return "recalled"
        return "" if serial else "possibly"


class LocalRecallStore:
    """The local recalls, in one row for each product. So a damaged row stops only that product."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _RECALLS.open(data_keys)
        self._changing = Lock()

    def of_product(self, gtin: str) -> list[LocalRecall]:
        """Return a product's recalls that are in force."""
        return [each for each in self._rows.get(gtin.encode()) or () if not each.undone_ms]

    def names(self, gtin: str, lot: str, serial: str | None) -> Involvement:
        """Tell whether a recall in force names a pack. Its manufacturer may have commissioned it since."""
        printed = None if is_placeholder_serial(serial or "") else serial
        found = {each.names(printed) for each in self.of_product(gtin) if normalise_lot(lot) in each.lots}
        if "recalled" in found:
            return "recalled"
        return "possibly" if "possibly" in found else ""

    def all(self) -> tuple[list[LocalRecall], bool]:
        """Return all recalls that can be read, also undone ones, the newest first; and whether none is missing."""
        try:
            with self._changing:
                rows = [*self._rows.values()]
                count, _ = self._rows.rows.store.count_after(_RECALLS.name, 0)
        except VaultError as error:
            log.error("the recalls that were entered here cannot be read: %s", error)
            return [], False
        return sorted((each for row in rows for each in row), key=lambda each: -each.time_ms), len(rows) == count

    def put(self, recall: LocalRecall) -> None:
        """Store a recall, in place of the one with its id."""
        key = recall.gtin.encode()
        with self._changing:
            self._rows.put(key, _with_other_ids([recall], self._rows.get(key) or []))


def count_recalled(stock: StockLocator, local: LocalRecallStore, series: bytes, runs: Runs) -> int:
    """Count the units that are recalled on the ledger, or here with their whole lot."""
    _, lot = stock.series_and_lot(series)
    try:
        if local.names(lot.gtin, lot.lot, None) == "recalled":
            return unit_count(runs)
    except VaultError as error:
        # The pharmacy's page reports the damage, and the counter refuses this product.
        log.error("the packs of %s are counted without its local recalls: %s", lot.gtin, error)
    return unit_count(stock.recalled(series, runs))


class LotRecall(NamedTuple):
    """All recalls of one lot together: the ``local`` ones, and those of a manufacturer that has joined since.

    ``level`` is the most serious class. The ledger has none for single packs.
    """

    gtin: str
    lot: str
    level: int | None
    reasons: list[str]
    local: list[LocalRecall]
    names: Callable[[str | None], Involvement]


class RecalledPacks(NamedTuple):
    """A lot's recall, and the unverified packs that it names, or may name."""

    recall: LotRecall
    packs: list[UnverifiedPack]


class UnverifiedRecallFinder:
    """Compares unverified packs with the local recalls, and with those on the ledger."""

    def __init__(
        self,
        ledger: Ledger,
        packs: UnverifiedPackStore,
        recalls: LocalRecallStore,
        stock: StockLocator,
        lots: LotStockLocator,
        mrn_index: MrnIndex,
    ) -> None:
        self._ledger = ledger
        self.packs = packs
        self.local = recalls
        self._stock = stock
        self._lots = lots
        self._mrn_index = mrn_index

    def patient_of(self, pack: UnverifiedPack) -> bytes:
        """Return whom to tell about a pack. A patient without a key was named by an MRN, which may have moved."""
        return self._current_chart(pack.patient)

    def charts_of(self, patient: bytes) -> list[bytes]:
        """Return the charts under which a patient's packs are stored: her own, and those that her MRNs have left."""
        former = (chart for _, chart in self._mrn_index.former_charts(patient))
        return [*dict.fromkeys((patient, *(each for each in former if self._current_chart(each) == patient)))]

    def implants_of(self, patient: bytes) -> list[UnverifiedPack]:
        """Return a patient's unverified implants, also from before her MRNs have moved."""
        return [pack for chart in self.charts_of(patient) for pack in self.packs.implants(chart)]

    def _current_chart(self, chart: bytes) -> bytes:
        if was_registered_without_key(self._ledger.state, chart):
            try:
                return self._mrn_index.current_chart(chart)
            except VaultError as error:
                log.error("a recall names a chart whose MRNs cannot be read: %s", error)
        return chart

    def recall_of(self, gtin: str, lot: str) -> LotRecall | None:
        """Return how a lot is recalled; None if no pack of it is."""
        local = [each for each in self.local.of_product(gtin) if normalise_lot(lot) in each.lots]
        state = self._ledger.state
        entry = LOTS.get(state, lot_id(gtin, lot))
        ledger_level = entry.level if entry else None
        is_in_part = entry is not None and self._lots.is_partly_recalled(gtin, lot)
        if not (local or ledger_level or is_in_part):
            return None

        def names(serial: str | None) -> Involvement:
            found = {each.names(serial) for each in local}
            if is_in_part:
                found.add(self._named_on_ledger(gtin, serial))
            if ledger_level or "recalled" in found:
                return "recalled"
            return "possibly" if "possibly" in found else ""

        level = min(filter(None, (ledger_level, *(each.level for each in local))), default=None)
        reasons = (*show_recall_reasons(state, lot_id(gtin, lot)), *sorted(each.reason or "" for each in local))
        return LotRecall(gtin, lot, level, [*dict.fromkeys(filter(None, reasons))], local, names)

    def _named_on_ledger(self, gtin: str, serial: str | None) -> Involvement:
        units = self._stock.commissioned(Pack(gtin, serial)) if serial else []
        if any(self._stock.recalled(unit.series, (Run(unit.number, 1),)) for unit in units):
            return "recalled"
        return "" if units else "possibly"

    def recalled_packs(self) -> tuple[list[RecalledPacks], bool]:
        """Return the recalled packs that patients and wards have, by lot; and whether no damage hides any."""
        recalls, is_complete = self.local.all()
        lots = {(each.gtin, key): lot for each in recalls if not each.undone_ms for key, lot in each.lots.items()}
        found = list[RecalledPacks]()
        try:
            lots |= {(gtin, normalise_lot(lot)): lot for gtin, lot in self._lots_recalled_on_ledger()}
        except VaultError as error:
            log.error("the lots of unverified packs cannot be read: %s", error)
            is_complete = False
        for (gtin, _), lot in lots.items():
            try:
                found += filter(None, [self._recalled_in(gtin, lot)])
            except VaultError as error:
                log.error("the unverified packs of the recalled lot %s of %s cannot be read: %s", lot, gtin, error)
                is_complete = False
        return found, is_complete

    def _lots_recalled_on_ledger(self) -> list[tuple[str, str]]:
        """Return all lots with unverified packs while the ledger's index is not ready."""
        if (recalled := LedgerIndex(self._ledger).find_recalled_lots()) is None:
            return [(each.gtin, each.lot) for each in self.packs.lots()]
        return [(each[:_GTIN_DIGITS], each[_GTIN_DIGITS:]) for each in recalled]

    def _recalled_in(self, gtin: str, lot: str) -> RecalledPacks | None:
        if not (packs := self.packs.of_lot(gtin, lot)):
            return None
        # Patients compare the lot with their pack, so its spelling counts more than the notice's.
        spelling = lot if LOTS.get(self._ledger.state, lot_id(gtin, lot)) else packs[0].lot
        if (recall := self.recall_of(gtin, spelling)) is None:
            return None
        named = [pack for pack in packs if not pack.is_returned and recall.names(pack.serial)]
        return RecalledPacks(recall, named) if named else None


def _with_other_ids(recalls: list[LocalRecall], others: list[LocalRecall]) -> list[LocalRecall]:
    ids = {each.id for each in recalls}
    return [*(each for each in others if each.id not in ids), *recalls]


_RECALLS = Table(
    "recalls",
    Key[bytes]("GTIN"),
    list[LocalRecall],
    content="the published recalls of a product that were entered here",
    on_damage="fail",
    at_merger=Merge(_with_other_ids, Stage.RESTRICTIONS),
    at_forget=NO_NAMES,
    after_restore="backup",
)
