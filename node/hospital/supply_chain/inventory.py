"""Lists for a member's operator: stock, shipments, reports about recalled lots, and open quarantines."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice

import msgspec

from caretrace.answers import product as answers
from caretrace.keys.did import encode_did
from caretrace.protocol.product import Run, ShipmentAnswered, ShipmentSplit, UnitsQuarantined, UnusableDispensed, lot_id
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    QUARANTINES,
    SERIES,
    HoldingEntry,
    LotEntry,
    Runs,
    SeriesEntry,
    holds,
    unit_count,
)
from node.hospital.supply_chain.deliveries import REPORT
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.supply_chain.local_recalls import LocalRecallStore, count_recalled
from node.hospital.supply_chain.recalls import RecallReportWorker
from node.hospital.supply_chain.sales import stored_events
from node.hospital.supply_chain.serials import LedgerUnitId, SerialListStore
from node.hospital.supply_chain.shipment_terms import ShipmentPrice, ShipmentTerms
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.views.index import LedgerIndex
from node.ledger.views.product import show_quarantine, show_recall_reasons
from node.ledger.views.rendering import format_id, format_time_ms, format_time_s
from storage.ledger import Ledger

SERIALS_SHOWN_MAX = 100


class LotDistribution(msgspec.Struct):
    """Where the packs of a lot are: by the reports of the members, and at this one."""

    holders: list[answers.RecallReport]
    here: answers.LotHere


class RecalledLot(msgspec.Struct, frozen=True):
    """A lot that is recalled whole or in part, with this member's series, their held packs, and recalled implants."""

    entry: LotEntry
    reasons: list[str]
    series: dict[bytes, SeriesEntry]
    held: list[Runs]
    implants: list[answers.ImplantedDevice]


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
        local_recalls: LocalRecallStore,
    ) -> None:
        self._member = member
        self._ledger = ledger
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._reports = reports
        self._implants = implants
        self._local_recalls = local_recalls

    def held(self) -> answers.StockList:
        """Return how many packs of each lot this member holds, the first to expire first, and its closed containers."""
        state = self._ledger.state
        lots = Counter[bytes]()
        recalled = Counter[bytes]()
        containers = []
        for holding, entry in self._stock.current_holdings():
            if not (entry.stock or entry.holdings) or not self._stock.key_of(state, entry):
                continue
            for stock in entry.stock:
                series = SERIES.get(state, stock.series)
                assert series is not None, "units in a holding were commissioned"
                lots[series.lot] += unit_count(stock.runs)
                recalled[series.lot] += count_recalled(self._stock, self._local_recalls, stock.series, stock.runs)
            if entry.is_closed:
                sscc = self._stock_store.holdings.label_of(holding)
                units = sum(unit_count(stock.runs) for stock in entry.stock)
                containers.append(answers.ContainerInStock(sscc=sscc, packs=units, containers=len(entry.holdings)))
        listed = [self._lot(lot, count, recalled[lot]) for lot, count in lots.items()]
        listed.sort(key=lambda each: (each.expiry, each.gtin, each.lot))
        return answers.StockList(lots=listed, containers=containers)

    def _lot(self, lot: bytes, packs: int, recalled_packs: int) -> answers.LotInStock:
        entry = LOTS.get(self._ledger.state, lot)
        assert entry is not None, "every series belongs to a lot"
        return answers.LotInStock(
            gtin=entry.gtin,
            lot=entry.lot,
            expiry=format_time_s(entry.expiry_s),
            recalled=entry.level is not None,
            packs=packs,
            recalled_packs=recalled_packs,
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
        stocks = (stock for _, each in arriving for stock in each.stock)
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
        if parts_taken - {is_taken}:
            return "partly-received"
        if is_taken:
            return "received"
        if entry.transfer:
            return "returned"
        return "cancelled" if parts_taken and not is_answered else "refused"

    def of_lot(self, lot: bytes) -> LotDistribution:
        """Return what each member has reported of a recalled lot, and who got packs of it here.

        If only some packs of the lot are recalled, nobody is named who got other serial numbers. ``possibly`` has
        the patients whose implant may be one of them; they are in ``patients`` too.
        """
        holders = []
        for member, report in self._stock_store.recalls.reports(lot):
            shares = REPORT.decode(report).shares
            held = sum(share.held for share in shares)
            dispensed = sum(share.dispensed for share in shares)
            holders.append(answers.RecallReport(member=member, held=held, dispensed=dispensed))
        entry = LOTS.get(self._ledger.state, lot)
        series = LedgerIndex(self._ledger).find_series_of_lot(entry.gtin, entry.lot) if entry else ()
        here = self._find_here(self._series_by_lot(series)[lot], self._recalled_implants_by_lot()[lot])
        return LotDistribution(holders=holders, here=here)

    def _series_by_lot(self, among: Sequence[bytes] | None) -> defaultdict[bytes, dict[bytes, SeriesEntry]]:
        found = defaultdict[bytes, dict[bytes, SeriesEntry]](dict)
        for series in self._stock_store.series(among):
            if entry := SERIES.get(self._ledger.state, series):
                found[entry.lot][series] = entry
        return found

    def _recalled_implants_by_lot(self) -> defaultdict[bytes, list[answers.ImplantedDevice]]:
        found = defaultdict[bytes, list[answers.ImplantedDevice]](list)
        for each in self._implants.list_verified(recalled=True):
            found[lot_id(each.gtin, each.lot)].append(each)
        return found

    def _find_here(self, of_lot: dict[bytes, SeriesEntry], implants: list[answers.ImplantedDevice]) -> answers.LotHere:
        """Return where the packs of one lot are, given its series and its recalled implants."""
        given = [(series, number, who) for series in of_lot for number, who in self._recipients(series)]
        if any(entry.recalled and self._stock.has_serials(series) for series, entry in of_lot.items()):
            given = [each for each in given if self._stock.recalled(each[0], (Run(each[1], 1),))]
        recipients = {who for *_, who in given}
        wards = {
            each: name for each in recipients if (name := self._stock_store.dispensings.ward_name(each)) is not None
        }
        stock = {series: self._reports.held(series) for series in of_lot}
        recalled = (
            LedgerUnitId(series, number)
            for series, runs in stock.items()
            for run in self._stock.recalled(series, runs)
            for number in range(run.first, run.first + run.count)
        )
        serials = map(self._serials.printed, islice(recalled, SERIALS_SHOWN_MAX))
        unscanned = [(each.patient, each.possibly) for each in implants if not each.scanned and each.patient]
        patients = {*map(encode_did, recipients - wards.keys()), *(patient for patient, _ in unscanned)}
        return answers.LotHere(
            held=sum(map(unit_count, stock.values())),
            recalled=[serial for serial in serials if serial is not None],
            recalled_packs=sum(unit_count(self._stock.recalled(*each)) for each in stock.items()),
            patients=sorted(patients),
            possibly=sorted({patient for patient, is_possible in unscanned if is_possible}),
            wards=sorted(wards.values()),
        )

    def given_unusable(self, lot: bytes) -> list[answers.UnusablePack]:
        """Return the packs of a lot that were reported as dispensed when they were already unusable.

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

    def recalled_lots(self) -> dict[bytes, RecalledLot]:
        """Return the recalled lots that this member has had packs of, by their ids."""
        state = self._ledger.state
        found = {}
        series = self._series_by_lot(LedgerIndex(self._ledger).find_recalled_series())
        implants = self._recalled_implants_by_lot()
        for name in dict.fromkeys((*series, *implants)):
            lot = LOTS.get(state, name)
            is_in_part = implants[name] or any(each.recalled for each in series[name].values())
            if lot is None or (lot.level is None and not is_in_part):
                continue
            held = [*map(self._reports.held, series[name])]
            found[name] = RecalledLot(lot, show_recall_reasons(state, name), series[name], held, implants[name])
        return found

    def recall_notice(self, lot: RecalledLot) -> answers.RecallNotice | None:
        """Return where a lot's recalled packs are; None if this member neither has nor has dispensed any."""
        here = self._find_here(lot.series, lot.implants)
        if not (here.recalled or here.recalled_packs or here.patients or here.wards):
            return None
        return answers.RecallNotice(
            gtin=lot.entry.gtin,
            lot=lot.entry.lot,
            level=lot.entry.level,
            shelf=here.recalled,
            recalled_packs=here.recalled_packs,
            patients=here.patients,
            possibly=here.possibly,
            wards=here.wards,
            reasons=lot.reasons or msgspec.UNSET,
        )

    def _recipients(self, series: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield who got packs of a series, or parts of them, here, after the pack's number.

        Patients with an implant are included only if they permit it.
        """
        yield from self._stock_store.dispensings.parts_of(series)
        implanted = {given.number for _, given, _ in self._stock_store.implants.of_series(series)}
        for number, patient in self._reports.patients(self._ledger.state, series).items():
            if number not in implanted or self._implants.may_name(patient):
                yield number, patient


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
