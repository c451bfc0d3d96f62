"""Stores the published recalls that this hospital has entered.

Such a *local* recall is not on the ledger, and binds no other member. All methods block on the disk.
"""

import logging
from collections.abc import Iterable
from threading import Lock
from typing import Literal

import msgspec
from msgspec.structs import replace

from caretrace.protocol.product_state import Runs, unit_count
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.serials import is_placeholder_serial
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError
from node.hospital.vault.table_rules import NO_NAMES, Key, Merge, Stage
from node.hospital.vault.tables import Table

log = logging.getLogger("caretrace.trade")


Involvement = Literal["", "possibly", "recalled"]
"""Whether a recall names a pack. ``possibly``: it names single packs, and this one cannot be told from them."""


class LocalRecall(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A recall of some lots or of all, or only of these ``serials`` in them.

    Attributes:
        lots: as the notice writes them, by their normalised form.
        all_lots: it names every lot of the product, also those that this hospital records later.
        undone_ms: when it was found to be a mistake. It stays stored, so that its notices are retracted.
        earlier: ``time_ms`` and ``undone_ms`` of each earlier time that it was entered.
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
    all_lots: bool = False
    earlier: tuple[tuple[int, int], ...] = ()

    def has_lot(self, lot: str) -> bool:
        """Tell whether it is about a lot, however that is spelled."""
        return self.all_lots or normalise_lot(lot) in self.lots

    def names(self, serial: str | None) -> Involvement:
        """Tell whether it names a pack of its lots."""
        if not self.serials or (serial and serial.upper() in self.serials):
            return "recalled"
        return "" if serial else "possibly"


def past_combinations(recalls: Iterable[LocalRecall]) -> list[list[LocalRecall]]:
    """Return each combination of these recalls that has been in force, with the times that they had then."""
    entries = [
        replace(recall, time_ms=time_ms, undone_ms=undone_ms)
        for recall in recalls
        for time_ms, undone_ms in (*recall.earlier, (recall.time_ms, recall.undone_ms))
    ]
    changes_ms = sorted({0, *(time_ms for each in entries for time_ms in (each.time_ms, each.undone_ms))})
    in_force = (
        tuple(each for each in entries if each.time_ms <= then_ms and not 0 < each.undone_ms <= then_ms)
        for then_ms in changes_ms
    )
    return [*{tuple((each.id, each.time_ms) for each in some): [*some] for some in in_force}.values()]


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
        found = {each.names(printed) for each in self.of_product(gtin) if each.has_lot(lot)}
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

    def enter(self, recall: LocalRecall) -> None:
        """Store a recall, unless it is in force already."""
        key = recall.gtin.encode()
        with self._changing:
            stored = self._rows.get(key) or []
            if same := next((each for each in stored if each.id == recall.id), None):
                if not same.undone_ms:
                    return
                recall = replace(recall, earlier=(*same.earlier, (same.time_ms, same.undone_ms)))
            recall = replace(recall, time_ms=_after_all(stored, recall.time_ms))
            self._rows.put(key, _with_other_ids([recall], stored))

    def undo(self, recall: LocalRecall, now_ms: int) -> None:
        """End a recall."""
        key = recall.gtin.encode()
        with self._changing:
            stored = self._rows.get(key) or []
            self._rows.put(key, _with_other_ids([replace(recall, undone_ms=_after_all(stored, now_ms))], stored))


def _after_all(recalls: list[LocalRecall], now_ms: int) -> int:
    """The times order a product's changes, also if the clock was set back."""
    return max([now_ms, *(max(each.time_ms, each.undone_ms) + 1 for each in recalls)])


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
