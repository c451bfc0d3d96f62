"""The one record of who got an item. It is local, and correctable. All methods block on the disk.

An *item* is a pack or a device. An *entry* (``GivenItem``, whose fields ``recipient_store`` defines) says which patient
or ward got it. Recalls find their patients here, because the ledger has at most a *commitment* for a dispensing: a
salted hash of the recipient. A *unit* is a pack on the ledger, named by its *series* (one commission) and a number.

An entry is *current* until it ends. It ends as *returned* if the item came back or was explanted, and as *cancelled* if
it was a mistake or another entry replaces it. Ended entries stay, so that a wrong recall notice can be retracted.

An entry and its end are stored before their transaction is sent, and the ledger may refuse that. So a *stored* entry
counts only as ``resolved`` returns it:

| the entry's commitment | resolved |
|---|---|
| it has none | as stored |
| is the unit's dispensing on the ledger | current even if stored as ended, unless its correction ``keeps_dispensing`` |
| is not, and the entry has ended | as stored: the ledger has taken the pack back |
| is not, and the entry has not ended | left out: the dispensing is pending, or was refused |

An entry about a unit is also left out if the ledger no longer has its series.

As an argument, ``patient`` is a DID. An empty one means no known patient, and None means all patients.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import islice
from typing import Literal

from msgspec.structs import replace

from caretrace.protocol.product import lot_id, unit_id
from caretrace.protocol.product_state import LOTS, SERIES, UNITS, SeriesEntry
from node.hospital.member.context import MemberContext
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.recipient_store import (
    CorrectionKind,
    GivenItem,
    ImplantCorrection,
    ItemGroup,
    RecipientStore,
    series_group,
)
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.product import lot_of
from node.ledger.views.index import LedgerIndex

log = logging.getLogger("caretrace.trade")


def current(items: Iterable[GivenItem]) -> list[GivenItem]:
    """Return those resolved entries whose recipients still have their items."""
    return [each for each in items if not (each.is_returned or each.is_cancelled)]


def _newest_first(items: Iterable[GivenItem]) -> list[GivenItem]:
    return sorted(items, key=lambda each: each.time_ms)[::-1]


class RecipientRegister:
    """Reads the stored entries together with the ledger, and corrects them."""

    def __init__(
        self,
        context: MemberContext,
        store: RecipientStore,
        stock_store: StockStore,
        serials: SerialListStore,
        stock: StockLocator,
        mrn_index: MrnIndex,
    ) -> None:
        """Take over the entries of older releases. The node also starts if that fails."""
        self._context = context
        self._store = store
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._mrn_index = mrn_index
        try:
            self.migrate()
        except (VaultError, sqlite3.Error) as error:
            log.error("the recipients in trade/book.db cannot be moved to the custody store yet: %s", error)

    def migrate(self) -> None:
        """Take over the entries in the stock store, if it may have any."""
        if self._stock_store.old_recipients.may_have_rows:
            self._stock_store.old_recipients.move_to(self._store, self._context.member)

    @property
    def store(self) -> RecipientStore:
        """The stored entries. It raises an error while some have not been migrated."""
        self.migrate()
        return self._store

    def resolved(self, items: Iterable[GivenItem]) -> Iterator[GivenItem]:
        """Yield stored entries with what the ledger says of them. Pending and refused dispensings are left out."""
        state = self._context.state
        lots = cache(lambda series: (entry := SERIES.get(state, series)) and lot_of(entry, state))
        for item in items:
            if not item.series:
                yield item
            elif lot := lots(item.series):
                labelled = replace(item, gtin=lot.gtin, lot=lot.lot, serial=self._serials.printed(item.unit))
                dispensed = UNITS.get(state, unit_id(*item.unit)).dispensed
                if dispensed and dispensed.patient == item.commitment:
                    labelled = replace(labelled, time_ms=item.time_ms or dispensed.time_ms)
                    if item.correction and item.correction.keeps_dispensing:
                        yield labelled
                    else:
                        yield replace(labelled, is_returned=False, is_cancelled=False, correction=None)
                elif not item.commitment or item.is_returned or item.is_cancelled:
                    yield labelled

    def series(self, among: Sequence[bytes] | None) -> list[bytes]:
        """Return the series whose packs this member has, has used or follows: all, or those ``among`` some."""
        return sorted({*self._stock_store.series(among), *self.store.series(among)})

    def series_of_lot(self, gtin: str, lot: str) -> dict[bytes, SeriesEntry]:
        """Return the series of a lot, even if this node lacks their serial numbers."""
        if LOTS.get(self._context.state, lot_id(gtin, lot)) is None:  # As for most lots of published recalls.
            return {}
        listed = LedgerIndex(self._context.ledger).find_series_of_lot(gtin, lot)
        if listed is None:
            listed = sorted({*self._serials.series(gtin), *self.series(None)})
        entries = ((series, SERIES.get(self._context.state, series)) for series in listed)
        return {series: entry for series, entry in entries if entry and entry.lot == lot_id(gtin, lot)}

    def stored_of_lot(self, gtin: str, lot: str) -> list[GivenItem]:
        """Return a lot's entries, not yet resolved. Only lots that the ledger lacked may be spelled differently."""
        return [item for items in self._by_group(gtin, lot, self.store.of_group) for item in items]

    def _by_group(
        self, gtin: str, lot: str, read: Callable[[ItemGroup], Iterable[GivenItem]]
    ) -> Iterator[Iterable[GivenItem]]:
        for series in self.series_of_lot(gtin, lot):
            yield read(series_group(series))
        yield (each for each in read(ItemGroup(gtin, lot)) if not each.is_verified or each.lot == lot)

    def dispensed_numbers(self, series: bytes) -> set[int]:
        """Return the units of a series that somebody has from this member."""
        items = current(self.resolved(self.store.of_group(series_group(series))))
        return {each.number for each in self._own_packs(items) if each.series}

    def of_unit(self, unit: LedgerUnitId) -> GivenItem | None:
        """Return who has a unit from this member."""
        return next(reversed(self._own_packs(current(self.resolved(self.store.of_unit(unit))))), None)

    def implant_of_unit(self, unit: LedgerUnitId) -> GivenItem | None:
        """Return the entry of a unit that this member has implanted, also if it was removed since."""
        implants = (each for each in self._own_packs(self.resolved(self.store.of_unit(unit))) if each.is_implant)
        return next((each for each in implants if each.is_removed or current([each])), None)

    def keeping_out_of_stock(self, unit: LedgerUnitId) -> GivenItem | None:
        """Return the entry by which somebody has a unit, or had it as an implant until its removal."""
        return self.of_unit(unit) or self.implant_of_unit(unit)

    def with_serial(self, label: PackLabel) -> GivenItem | None:
        """Return who has the item with a serial number from this member, or else has returned an unverified one."""
        if not label.serial:
            return None
        units = self._stock.commissioned(Pack(label.gtin, label.serial))
        stored = self.store.with_serial(label.gtin, label.serial)[::-1]
        unverified = (each for each in stored if not (each.is_cancelled or each.is_part))
        return next(filter(None, (*map(self.of_unit, units), *unverified)), None)

    def without_serial(self, label: PackLabel) -> list[GivenItem]:
        """Return who has items of a lot from this member that no serial number tells apart, the newest first."""
        return _newest_first(self._unserialised(self.stored_of_lot(label.gtin, label.lot or "")))

    def last_on_ward(self, label: PackLabel, ward: str) -> list[GivenItem]:
        """Return the last item of ``without_serial`` that a ward got, if any, without reading the whole lot."""
        with self.store.changing:
            groups = self._by_group(label.gtin, label.lot or "", partial(self.store.of_ward, ward=ward))
            return _newest_first(item for items in groups for item in islice(self._unserialised(items), 1))[:1]

    def _unserialised(self, items: Iterable[GivenItem]) -> Iterator[GivenItem]:
        for item in self.resolved(items):
            # An empty id marks a row that cannot be read (``recipient_store.DAMAGED``).
            if item.id and not item.serial:
                yield from self._own_packs(current([item]))

    def last_given(self, label: PackLabel, quantity: int, patient: bytes, ward: str = "") -> list[GivenItem]:
        """Return the newest items of ``without_serial`` that a patient or else a ward has.

        Raises:
            SupplyChainError: there are too few.
        """
        charts = self.charts_of(patient) if patient else [b""]
        of_lot = self.without_serial(label)
        items = [each for each in of_lot if each.patient in charts and each.ward.casefold() == ward.casefold()]
        if len(items) >= quantity:
            return items[:quantity]
        if any(map(self._stock.has_serials, self.series_of_lot(label.gtin, label.lot or ""))):
            raise SupplyChainError(
                "product.serial_needed", f"the packs of lot {label.lot} have serial numbers", "serial"
            )
        detail = f"this patient or ward has {len(items)} packs of lot {label.lot} from here, not {quantity}"
        raise SupplyChainError("product.not_dispensed", detail, "patient")

    def implants_of(self, patient: bytes | None) -> list[GivenItem]:
        """Return the devices that one patient has, also from before her MRNs have moved, or those of all patients."""
        return current(self.implant_history(patient))

    def implant_history(self, patient: bytes | None) -> list[GivenItem]:
        """Return the same with the entries that have ended. An empty DID means those without a known patient."""
        charts: Sequence[bytes | None] = self.charts_of(patient) if patient else [patient]
        return [*self.resolved(item for chart in charts for item in self.store.implants(chart))]

    def is_own(self, item: GivenItem) -> bool:
        """Tell whether this member, or one that it has taken over, has given an item out."""
        hospital = item.followed_from
        return not hospital or is_member_or_successor(self._context.member, hospital, self._context.state)

    # Leaves out other hospitals' implants, and those who got only a part of a pack.
    def _own_packs(self, items: Iterable[GivenItem]) -> list[GivenItem]:
        return [each for each in items if self.is_own(each) and not each.is_part]

    def charts_of(self, patient: bytes) -> list[bytes]:
        """Return the charts under which a patient's items are stored: her own, and those that her MRNs have left."""
        former = (chart for _, chart in self._mrn_index.former_charts(patient))
        return [*dict.fromkeys((patient, *(each for each in former if self.current_chart(each) == patient)))]

    def current_chart(self, chart: bytes) -> bytes:
        """Return whom to tell about an item. A patient without a key was named by an MRN, which may have moved."""
        if was_registered_without_key(self._context.state, chart):
            try:
                return self._mrn_index.current_chart(chart)
            except VaultError as error:
                log.error("a recall names a chart whose MRNs cannot be read: %s", error)
        return chart

    def add(self, *items: GivenItem) -> list[GivenItem]:
        """Store new entries, by default with the present time."""
        return self.store.change(add=[replace(each, time_ms=each.time_ms or self._context.wall_ms()) for each in items])

    def pass_on(self, item: GivenItem, recipient: GivenItem) -> GivenItem:
        """Replace an item's entry with one for another recipient. It takes over the ledger's dispensing."""
        now_ms = self._context.wall_ms()
        successor = replace(
            item,
            id=GivenItem().id,
            patient=recipient.patient,
            ward=recipient.ward,
            pharmacist=recipient.pharmacist,
            is_implant=recipient.is_implant,
            from_ward="" if recipient.ward else item.ward or item.from_ward,
            # A correction changes who got the item, not when.
            time_ms=now_ms if item.ward else item.time_ms,
            # The commitment names the first recipient, so its salt proves nothing about another patient.
            salt=item.salt if item.patient == recipient.patient else b"",
            replaces=b"",
            replaced_ms=0,
        )
        # With its commitment, the old entry would be resolved as current again.
        ended = replace(item, commitment=b"", is_cancelled=True)
        if item.is_implant:
            # An implant that goes back to a ward was never implanted.
            kind: CorrectionKind = "not-used" if recipient.ward else "wrong-patient"
            ended = replace(ended, correction=ImplantCorrection(kind=kind, by=recipient.pharmacist, time_ms=now_ms))
            successor = replace(successor, replaces=item.id, replaced_ms=now_ms)
        return self.store.change(update=[ended], add=[successor])[0]

    def bind(self, committed: GivenItem) -> None:
        """Give a unit's entry the commitment that the ledger has accepted. It may have been corrected meanwhile."""
        with self.store.changing:
            if item := self.keeping_out_of_stock(committed.unit):
                self.store.change(update=[replace(item, commitment=committed.commitment, salt=committed.salt)])

    def end(self, items: Iterable[GivenItem], how: Literal["returned", "cancelled"], by: bytes = b"") -> None:
        """Record that recipients no longer have their items. With a commitment, it counts once the ledger agrees."""
        not_used = ImplantCorrection(kind="not-used", by=by, time_ms=self._context.wall_ms())
        ended = [
            replace(
                each,
                is_returned=how == "returned",
                is_cancelled=how == "cancelled",
                correction=not_used if each.is_implant and how == "cancelled" else each.correction,
            )
            for each in items
        ]
        self.store.change(update=ended)

    def end_units(self, units: Iterable[LedgerUnitId], how: Literal["returned", "cancelled"], by: bytes = b"") -> None:
        """Do the same for whoever has some units."""
        with self.store.changing:
            self.end(filter(None, map(self.of_unit, units)), how, by)
