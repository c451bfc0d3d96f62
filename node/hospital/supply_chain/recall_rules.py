"""Decides whether the recalls of a lot name an item that somebody got. All functions are pure.

A recall of a whole lot names all its items. A recall of single packs names an item by its serial number. If that number
is missing or unknown, the item cannot be told from the recalled ones. It is then *possibly* recalled.

Example: one hip of a lot is recalled. A patient whose implant was recorded with only that lot is possibly affected.
"""

from collections.abc import Callable

import msgspec

from caretrace.protocol.product_state import SeriesEntry
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.local_recalls import Involvement, LocalRecall
from node.hospital.supply_chain.recipient_store import GivenItem

UnitLookup = Callable[[GivenItem], list[bool]]
"""Tells for each unit on the ledger that has an item's serial number whether it is recalled."""


class LotRecall(msgspec.Struct, frozen=True, kw_only=True):
    """All recalls of one lot together. The ledger has a class only for a whole lot, and single packs in ``series``.

    ``earlier`` has the same lot under each combination of local recalls that has been in force.
    """

    gtin: str
    lot: str
    ledger_level: int | None
    series: dict[bytes, SeriesEntry]
    reasons: list[str]
    local: list[LocalRecall]
    earlier: tuple[LotRecall, ...] = ()

    @property
    def is_in_force(self) -> bool:
        """Whether any pack is recalled now."""
        return bool(self.level) or self.has_recalled_packs

    @property
    def level(self) -> int | None:
        """The most serious class."""
        return min(filter(None, (self.ledger_level, *(each.level for each in self.local))), default=None)

    @property
    def has_recalled_packs(self) -> bool:
        """Whether the ledger has a recall of single packs."""
        return any(each.recalled for each in self.series.values())


def find_involvement(recall: LotRecall, item: GivenItem, look_up_units: UnitLookup) -> Involvement:
    """Tell whether a recall names an item of its lot, or of a longer lot that may be a faulty scan of it."""
    on_ledger = _named_on_ledger(recall, item, look_up_units)
    found = {on_ledger, *(each.names(item.serial) for each in recall.local)}
    if "recalled" in found and normalise_lot(item.lot) == normalise_lot(recall.lot):
        return "recalled"
    return "possibly" if any(found) else ""


def _named_on_ledger(recall: LotRecall, item: GivenItem, look_up_units: UnitLookup) -> Involvement:
    if recall.ledger_level:
        return "recalled"
    if not recall.has_recalled_packs:
        return ""
    if item.is_unconfirmed or not item.serial:
        # Without serial numbers, a medicine's recall concerns its whole lot. An ``is_unconfirmed`` serial number may
        # have been chosen by the node instead of scanned, so it proves nothing.
        return "recalled" if item.series and not item.is_implant else "possibly"
    are_recalled = look_up_units(item)
    if any(are_recalled):
        return "recalled"
    return "" if are_recalled else "possibly"
