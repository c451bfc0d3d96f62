"""Lists for a member's operator: stock, shipments, reports about recalled lots, and open quarantines.

The ledger knows where units are, but not whose keys hold them (``contracts.product``). The stock store knows this
member's keys, labels and terms, but not what is current. Each list joins the two, and changes neither.

For a recall, ``locate`` tells where a lot's packs are at this member. A *given item* is an entry of who got a pack: a
patient or a ward. The ledger may still have such a pack in stock, as after a dispensing offline, so it is taken off the
*shelf*. A patient who cannot be named is counted in ``unnamed``, so that nobody takes the list for complete.
``possibly`` has the patients of whom it is not certain that the recall names their pack.

Example: the ledger has ten packs of a recalled lot here, and one of them was dispensed offline. ``held`` is 10,
``recalled_packs`` is 9, and ``patients`` names the one who got the tenth.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice

import msgspec

from caretrace.answers import product as answers
from caretrace.protocol.product import ShipmentAnswered, ShipmentSplit, UnitsQuarantined, UnusableDispensed, lot_id
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    QUARANTINES,
    SERIES,
    HoldingEntry,
    Runs,
    holds,
    unit_count,
    without,
)
from node.hospital.supply_chain.deliveries import REPORT
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.local_recalls import count_recalled
from node.hospital.supply_chain.recall_finder import RecallFinder
from node.hospital.supply_chain.recall_rules import LotRecall
from node.hospital.supply_chain.recalls import RecallReportWorker, report_receivers
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister, current
from node.hospital.supply_chain.sales import stored_events
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.shipment_terms import ShipmentPrice, ShipmentTerms
from node.hospital.supply_chain.stock import StockLocator, unit_ranges_by_series
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.views.index import LedgerIndex
from node.ledger.views.product import show_lot, show_quarantine
from node.ledger.views.rendering import format_id, format_time_ms, format_time_s
from storage.ledger import Ledger

SERIALS_SHOWN_MAX = 100


class LotDistribution(msgspec.Struct):
    """Where the packs of a lot are: by the reports of the members, and at this one."""

    holders: list[answers.RecallReport]
    here: answers.LotHere


class InventoryQueries:
    """Lists the entries of the stock store, each with its current status on the ledger."""

    def __init__(
        self,
        member: str,
        ledger: Ledger,
        stock_store: StockStore,
        serials: SerialListStore,
        stock: StockLocator,
        reports: RecallReportWorker,
        implants: ImplantRegistry,
        recipients: RecipientRegister,
        finder: RecallFinder,
    ) -> None:
        self._member = member
        self._ledger = ledger
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._reports = reports
        self._implants = implants
        self._recipients = recipients
        self._finder = finder

    def held(self) -> answers.StockList:
        """Return how many packs of each lot this member holds, the first to expire first, and its closed containers."""
        state = self._ledger.state
        lots = Counter[bytes]()
        recalled = Counter[bytes]()
        quarantined = Counter[bytes]()
        containers = []
        for holding, entry in self._stock.current_holdings():
            if not (entry.stock or entry.holdings) or not self._stock.key_of(state, entry):
                continue
            for stock in entry.stock:
                series = SERIES.get(state, stock.series)
                assert series is not None, "units in a holding were commissioned"
                lots[series.lot] += unit_count(stock.runs)
                recalled[series.lot] += count_recalled(self._stock, self._finder.local, stock.series, stock.runs)
                quarantined[series.lot] += self._stock.count_quarantined(stock.series, stock.runs)
            if entry.is_closed:
                sscc = self._stock_store.holdings.label_of(holding)
                units = sum(unit_count(stock.runs) for stock in entry.stock)
                containers.append(answers.ContainerInStock(sscc=sscc, packs=units, containers=len(entry.holdings)))
        listed = [self._lot(lot, count, recalled[lot], quarantined[lot]) for lot, count in lots.items()]
        listed.sort(key=lambda each: (each.expiry, each.gtin, each.lot))
        return answers.StockList(lots=listed, containers=containers)

    def _lot(self, lot: bytes, packs: int, recalled_packs: int, quarantined_packs: int) -> answers.LotInStock:
        entry = LOTS.get(self._ledger.state, lot)
        assert entry is not None, "every series belongs to a lot"
        return answers.LotInStock(
            gtin=entry.gtin,
            lot=entry.lot,
            expiry=format_time_s(entry.expiry_s),
            recalled=entry.level is not None,
            packs=packs,
            recalled_packs=recalled_packs,
            quarantined_packs=quarantined_packs or msgspec.UNSET,
            product=self._stock_store.catalog.product(entry.gtin) or msgspec.UNSET,
        )

    def shipments(self, *, in_transit: bool = False) -> list[answers.Shipment]:
        """Return the shipments from and to this member, the newest first: all, or those with goods on their way."""
        if in_transit:
            time_ms = self._ledger.head.header.time_ms
            listed = [holding for holding, entry in self._stock.current_holdings() if entry.on_its_way(time_ms)]
        else:
            listed = self._stock_store.shipments.all()
        found = [(shipment, self._stock_store.shipments.terms_of(shipment)) for shipment in listed]
        shown = (self._shipment(shipment, terms) for shipment, terms in found if terms is not None)
        return sorted(filter(None, shown), key=lambda each: each.time, reverse=True)

    def _shipment(self, shipment: bytes, terms: ShipmentTerms) -> answers.Shipment | None:
        entry = HOLDINGS.get(self._ledger.state, shipment)
        if entry is None or not isinstance(terms.price, ShipmentPrice):
            return None
        parties = terms.parties
        transfer = entry.on_its_way(self._ledger.head.header.time_ms)
        status = "on-its-way" if transfer else self._final_status(shipment, entry, parties.receiver)
        until = None if transfer is None else format_time_ms(transfer.until_ms)
        inside = [self._stock_store.holdings.label_of(holding) for holding in entry.holdings]
        arriving = self._stock.inside([shipment]) if transfer else ()
        stocks = [stock for _, each in arriving for stock in each.stock]
        quarantined = sum(self._stock.count_quarantined(stock.series, stock.runs) for stock in stocks)
        return answers.Shipment(
            shipment=format_id("holding", shipment),
            status=status,
            until=until,
            containers=inside,
            recalled_packs=sum(unit_count(self._stock.recalled(stock.series, stock.runs)) for stock in stocks),
            from_=parties.sender,
            to=parties.receiver,
            time=format_time_s(parties.time_s),
            documents=list(parties.documents),
            price=terms.price.price or None,
            packs_in_transit=sum(unit_count(stock.runs) for stock in stocks) or msgspec.UNSET,
            quarantined_packs=quarantined or msgspec.UNSET,
        )

    def _final_status(self, shipment: bytes, entry: HoldingEntry, receiver: str) -> str:
        """Tell how a shipment has ended. The state has its last answer, and only the blocks have earlier ones."""
        # A key of the receiver holds the shipment if its last goods were accepted, else a key of the sender.
        is_receiver = is_member_or_successor(self._member, receiver, self._ledger.state)
        is_taken = not entry.transfer and self._stock_store.keys.is_own(entry.holder) == is_receiver
        parts_taken = set[bool]()
        is_answered = False
        for _, event in stored_events(self._ledger, shipment):
            if is_answered := isinstance(event, ShipmentAnswered):
                break
            if isinstance(event, ShipmentSplit):
                parts_taken.add(event.accepted)
        # Some part was accepted and the rest was not, or the other way round.
        if parts_taken - {is_taken}:
            return "partly-received"
        if is_taken:
            return "received"
        if entry.transfer:
            # Nobody answered in time, so the goods are the sender's again.
            return "returned"
        return "cancelled" if parts_taken and not is_answered else "refused"

    def of_lot(self, lot: bytes) -> LotDistribution:
        """Return what each member has reported of a lot on the ledger, and who got packs of it here."""
        holders = []
        for member, report in self._stock_store.recalls.reports(lot):
            shares = REPORT.decode(report).shares
            held = sum(share.held for share in shares)
            dispensed = sum(share.dispensed for share in shares)
            holders.append(answers.RecallReport(member=member, held=held, dispensed=dispensed))
        entry = LOTS.get(self._ledger.state, lot)
        here = self._here(entry.gtin, entry.lot) if entry else answers.LotHere(held=0, patients=[])
        return LotDistribution(holders=holders, here=here)

    def lot_status(self, gtin: str, lot: str) -> answers.LotStatus | None:
        """Return what the ledger and this member know of a lot; None if that is nothing."""
        name = lot_id(gtin, lot)
        recall = self._finder.recall_of(gtin, lot)
        local = recall.local if recall else []
        stored = self._recipients.stored_of_lot(gtin, lot)
        unverified = sum(not (each.is_verified or each.is_cancelled) for each in stored)
        if shown := show_lot(self._ledger.state, name):
            spread = self.of_lot(name)
            shown.holders = spread.holders
            shown.here = spread.here
            if recall and (recall.ledger_level or recall.has_recalled_packs):
                entry = LOTS.get(self._ledger.state, name)
                assert entry is not None, "the ledger has recalled it"
                shown.reports_go_to = report_receivers(self._ledger.state, entry)
            shown.given_unusable = self.given_unusable(name) or msgspec.UNSET
        elif unverified or local:
            shown = answers.LotStatus(
                gtin=gtin, lot=lot, maker="", expiry="", recalled=False, level=None, recaller=None, recalled_at=None
            )
            shown.here = self._here(gtin, lot)
        else:
            return None
        if unverified or local:
            shown.unverified_packs = unverified
        if recall and local:
            shown.local_recalls = {each.id: each.reference for each in local}
            shown.reasons = recall.reasons or msgspec.UNSET
            if whole := [each for each in local if not each.serials]:
                shown.recalled = True
                shown.level = recall.level
                shown.recaller = shown.recaller or self._member
                shown.recalled_at = shown.recalled_at or format_time_ms(min(each.time_ms for each in whole))
        if recall and not shown.recalled:
            shown.partly_recalled = True
            shown.packs_level = self._finder.level_of_packs(recall) or msgspec.UNSET
        return shown

    def _here(self, gtin: str, lot: str) -> answers.LotHere:
        recall = self._finder.recall_of(gtin, lot)
        held = self.held_of(self._recipients.series_of_lot(gtin, lot))
        stored = self._finder.candidates(gtin, lot) if recall else self._recipients.stored_of_lot(gtin, lot)
        here = self.locate(held, self.concerned(held, stored, recall), recall)
        shipped = (without(runs, self._reports.held(series, leaving=False)) for series, runs in held.items())
        here.packs_in_transit = sum(map(unit_count, shipped)) or msgspec.UNSET
        here.quarantined_packs = sum(self._stock.count_quarantined(*each) for each in held.items()) or msgspec.UNSET
        return here

    def held_of(self, all_series: Iterable[bytes], *, leaving: bool = True) -> dict[bytes, Runs]:
        """Return the units of some series that the ledger has at this member. ``leaving`` includes shipped ones."""
        return {series: self._reports.held(series, leaving=leaving) for series in all_series}

    def concerned(self, held: dict[bytes, Runs], stored: list[GivenItem], recall: LotRecall | None) -> list[GivenItem]:
        """Resolve a lot's entries, with the packs that were dispensed offline. A recall keeps those that it names."""
        dispensings = self._stock_store.dispensings
        offline = (dispensings.entry_of(each) for each in dispensings.unreported() if each.series in held)
        items = self._recipients.resolved((*stored, *offline))
        return [each for each in items if recall is None or self._finder.involvement(recall, each)]

    def locate(self, held: dict[bytes, Runs], items: list[GivenItem], recall: LotRecall | None) -> answers.LotHere:
        """Say where the packs of a lot are. Each of the ``concerned`` items that somebody has is named or counted."""
        given = current(items)
        used = (*given, *(each for each in items if each.is_removed))
        gone = unit_ranges_by_series(each.unit for each in used if each.series and not each.is_part)
        shelf = {
            series: self._stock.recalled(series, without(runs, gone.get(series, ()))) for series, runs in held.items()
        }
        units = (
            LedgerUnitId(series, number)
            for series, runs in shelf.items()
            for run in runs
            for number in range(run.first, run.first + run.count)
        )
        names = [(self._implants.name_patient(each), each) for each in given if not each.ward]
        patients = {name for name, _ in names if name}
        certain = {name for name, item in names if not recall or self._finder.involvement(recall, item) == "recalled"}
        returned = {name for each in items if each.is_returned and (name := self._implants.name_patient(each))}
        return answers.LotHere(
            held=sum(map(unit_count, held.values())),
            recalled=[*filter(None, map(self._serials.printed, islice(units, SERIALS_SHOWN_MAX)))],
            recalled_packs=sum(map(unit_count, shelf.values())),
            patients=sorted(patients),
            possibly=sorted(patients - certain),
            wards=sorted({each.ward for each in given if each.ward}),
            returned=sorted(returned - patients) or msgspec.UNSET,
            unnamed=sum(name is None for name, _ in names) or msgspec.UNSET,
        )

    def given_unusable(self, lot: bytes) -> list[answers.UnusablePack]:
        """Return the packs of a lot that were unusable by the time that their dispensing was reported.

        Reports in blocks that this node does not have are missing.
        """
        return [
            answers.UnusablePack(
                serial=self._serials.printed(LedgerUnitId(event.series, event.number)),
                reason=event.reason,
                given=format_time_s(event.given_s),
                reported=format_time_ms(self._ledger.header(height).time_ms),
            )
            for height, index in self._ledger.trail(lot)
            for event in self._ledger.outcome(height, index).events
            if isinstance(event, UnusableDispensed)
        ]


class QuarantineQueries:
    """Finds quarantines by the series whose lists this node has, which are those of all makers."""

    def __init__(self, ledger: Ledger, serials: SerialListStore) -> None:
        self._ledger = ledger
        self._serials = serials

    def show(self, quarantine: bytes) -> answers.QuarantinedPacks | None:
        """Show a quarantine with the serial numbers of the packs, or of the first of them; None if there is none."""
        entry = QUARANTINES.get(self._ledger.state, quarantine)
        shown = show_quarantine(self._ledger.state, quarantine, self._ledger.head.header.time_ms)
        if entry is None or shown is None:
            return None
        numbers = (number for run in entry.runs for number in range(run.first, run.first + run.count))
        units = (LedgerUnitId(entry.series, number) for number in islice(numbers, SERIALS_SHOWN_MAX))
        serials = map(self._serials.printed, units)
        shown.serials = [serial for serial in serials if serial is not None]
        return shown

    def waiting(self, *, overdue: bool = False) -> list[answers.QuarantinedPacks]:
        """Return the quarantines that nobody has resolved, the earliest deadline first.

        With ``overdue``, return only those whose deadline has passed. Quarantines in blocks that this node does not
        have are missing.
        """
        statuses = ("overdue",) if overdue else ("overdue", "open")
        shown = (self.show(quarantine) for quarantine in self._known())
        waiting = [each for each in shown if each is not None and each.status in statuses]
        return sorted(waiting, key=lambda each: each.due)

    def _known(self) -> Iterator[bytes]:
        indexed = LedgerIndex(self._ledger).find_quarantined_series()
        for series in self._serials.series() if indexed is None else filter(self._serials.has, indexed):
            entry = SERIES.get(self._ledger.state, series)
            # Few series have packs in quarantine now. Do not read the trails of the others.
            if entry is None or not entry.quarantined:
                continue
            yield from self._of_series(series)

    def is_illegitimate(self, unit: LedgerUnitId) -> bool:
        """Tell whether the maker or a regulator has found that a pack in quarantine is not genuine."""
        entries = (QUARANTINES.get(self._ledger.state, each) for each in self._of_series(unit.series))
        return any(each and each.finding == "illegitimate" and holds(each.runs, unit.number) for each in entries)

    def _of_series(self, series: bytes) -> Iterator[bytes]:
        for place in self._ledger.trail(series):
            for event in self._ledger.outcome(*place).events:
                if isinstance(event, UnitsQuarantined) and event.series == series:
                    yield event.quarantine
