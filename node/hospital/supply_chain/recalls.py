"""Handles recalls: reports how many recalled packs this member has, and passes each recall to its listeners.

The ledger stops recalled packs by itself, but does not know which member has them. Two workers do the rest:

* ``RecallReportWorker`` tells the regulators, and the maker unless a regulator has recalled the whole lot. A *report*
  has a *share* for each series, up to ``REPORT_SERIES_MAX``: the numbers of recalled packs that are held and dispensed
  here. It names no patient. Only the newest report counts, so a new one follows each change, and repeating one does no
  harm.
* ``RecallDispatcher`` calls the listeners, which for example quarantine packs that were made from recalled ones.
  Repeating that does harm, because the member may have cleared those packs since. So the stock store has the block time
  up to which recalls are handled (in names: answered), and the *periods* that this node has missed.

For a missed period, the state has the recalls of whole lots. Only the blocks have the times of recalls of single packs.
If those blocks are missing, the period stays with ``only_packs``. Thirty days after its end, the node logs an error and
drops it.

Example: a wholesaler has 40 packs of a recalled lot, and reports 40. It ships them back. They count as its own until
the maker accepts them, and then it sends a report without shares.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, override

import trio

from caretrace.protocol.block import Event
from caretrace.protocol.codec import encode
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product import (
    LotRecalled,
    ShipmentAnswered,
    ShipmentSplit,
    UnitDispensed,
    UnitsEnded,
    UnitsRestored,
    UnitTakenBack,
    UnusableDispensed,
)
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    REGULATORS,
    SERIES,
    LotEntry,
    Runs,
    SeriesEntry,
    joined,
    unit_count,
    without,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import CommittedBlock, Worker
from node.hospital.supply_chain.deliveries import (
    REPORT,
    REPORT_SERIES_MAX,
    REPORT_SERVICE,
    PartnerMessageWorker,
    RecalledUnitCounts,
    RecallStockReport,
)
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.stock import StockLocator, consecutive_runs
from node.hospital.supply_chain.stock_store.recalls import UnhandledRecallPeriod
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import latest_successor_or_self
from node.ledger.views.index import LedgerIndex
from storage.ledger import Ledger

REPORT_LIFETIME_S = 90 * 86_400
HISTORY_WAIT_MS = 30 * 86_400_000
Movement = ShipmentAnswered | ShipmentSplit | UnitTakenBack | UnitsEnded | UnitsRestored
"""The events after which a member may have more or fewer recalled packs."""

log = logging.getLogger("caretrace.trade")


def _recall_candidates(recipients: RecipientRegister, ledger: Ledger) -> Iterator[tuple[bytes, SeriesEntry]]:
    """Yield this member's series that may be recalled."""
    for series in recipients.series(LedgerIndex(ledger).find_recalled_series()):
        if entry := SERIES.get(ledger.state, series):
            yield series, entry


# --- Reports ----------------------------------------------------------------------------------------------------------


def report_receivers(state: StateReader, lot: LotEntry) -> list[str]:
    """Return who learns the stocks of a recalled lot: the regulators, and its maker unless one of them recalled it."""
    regulators = REGULATORS.get(state)
    is_overseen = lot.recaller is not None and latest_successor_or_self(lot.recaller, state) in regulators
    return sorted(regulators if is_overseen else {latest_successor_or_self(lot.member, state), *regulators})


class RecallReportWorker(Worker[bytes | Event]):
    """Keeps this member's reports about recalled lots current. A job is an event of a new block, or a lot id."""

    name = "recall_reports"

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        stock: StockLocator,
        deliveries: PartnerMessageWorker,
        recipients: RecipientRegister,
    ) -> None:
        super().__init__(context)
        self._stock_store = stock_store
        self._recipients = recipients
        self._stock = stock
        self._deliveries = deliveries

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[Event]:
        """Yield the recalls, and the events that may have moved recalled packs."""
        for call, event in block.events("product."):
            # A pack that was dispensed during an outage may be recalled by now.
            is_late = isinstance(event, UnitDispensed) and call.method.name == "product.dispense/2"
            if is_late or isinstance(event, Movement | LotRecalled | UnusableDispensed):
                yield event

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the recalled lots that this member has packs of, or has reported about."""
        self._deliveries.rescan()  # A round that has failed may have stored reports without queueing them.
        return list(await trio.to_thread.run_sync(self._series_by_lot))

    @override
    async def work(self, keys: Sequence[bytes | Event]) -> tuple[()]:
        """Store the reports that have changed, for ``deliveries``."""
        self._deliveries.enqueue(*await trio.to_thread.run_sync(lambda: list(self._renew(keys))))
        return ()

    def _renew(self, keys: Sequence[bytes | Event]) -> Iterator[bytes]:
        """Yield each lot after its new report is stored. So do the methods below."""
        yield from self._report_again([key for key in keys if isinstance(key, bytes)])
        yield from self._on_moves([key for key in keys if isinstance(key, Movement | UnitDispensed)])
        for event in keys:
            if isinstance(event, LotRecalled):
                series = LedgerIndex(self._context.ledger).find_series_of_lot(event.gtin, event.lot)
                yield from self._report(event.lot_id, self._recipients.series(series))
            elif isinstance(event, UnusableDispensed):
                words = "a pack of lot %s of %s was dispensed offline, and is %s: caretrace product lot"
                log.warning(words, event.lot, event.gtin, event.reason)

    def _series_by_lot(self) -> dict[bytes, list[bytes]]:
        by_lot = {lot: list[bytes]() for lot in self._stock_store.recalls.reported_lots()}
        for series, entry in _recall_candidates(self._recipients, self._context.ledger):
            by_lot.setdefault(entry.lot, []).append(series)
        return by_lot

    def _report_again(self, lots: Sequence[bytes]) -> Iterator[bytes]:
        """Report about lots whose recalls and moves this node may have missed.

        Lots that were recalled lately are reported even if nothing has changed: only a member's newest report counts,
        so a second one does no harm.
        """
        by_lot = self._series_by_lot() if lots else {}
        now_s = self._context.ledger.head.header.time_ms // 1000
        for lot in lots:
            recalled_ms = entry.recalled_ms if (entry := LOTS.get(self._context.state, lot)) else None
            is_recent = recalled_ms is not None and recalled_ms // 1000 + REPORT_LIFETIME_S > now_s
            yield from self._report(lot, by_lot.get(lot, ()), again=is_recent)

    def _on_moves(self, events: Iterable[Movement | UnitDispensed]) -> Iterator[bytes]:
        """Report again if recalled packs came to this member, or left it."""
        state = self._context.state
        series = set[bytes]()
        is_own = False
        for event in events:
            places = [event.holding]
            if isinstance(event, ShipmentSplit | UnitsRestored):
                places += event.sources
            if not any(map(self._stock_store.holdings.knows, places)):
                continue  # Other members' goods.
            is_own = True
            series.update(stock.series for _, entry in self._stock.inside(places) for stock in entry.stock)
            if not isinstance(event, ShipmentAnswered | ShipmentSplit):
                series.add(event.series)
        if is_own:
            lots = {entry.lot for each in series if (entry := SERIES.get(state, each)) is not None}
            # Packs that left may have moved on already, so that their shipment does not show them any more.
            for lot in lots.union(filter(self._has_stock_changed, self._stock_store.recalls.reported_lots())):
                yield from self._report(lot, series)

    def _has_stock_changed(self, lot: bytes) -> bool:
        """Compare the held packs with the last report. Dispensed packs change only by events that name their series."""
        last = self._stock_store.recalls.own_report(lot)
        return last is not None and any(
            share.held
            != (unit_count(self._stock.recalled(share.series, runs)) if (runs := self.held(share.series)) else 0)
            for share in REPORT.decode(last).shares
        )

    def _report(self, lot: bytes, series: Iterable[bytes], *, again: bool = False) -> Iterator[bytes]:
        """Report how many recalled packs of a lot this member has, if that has changed.

        ``series`` are those that may have changed since the last report. With ``again``, repeat an unchanged report.
        """
        entry = LOTS.get(self._context.state, lot)
        last = self._stock_store.recalls.own_report(lot)
        before = () if last is None else REPORT.decode(last).shares
        shares = self._shares(lot, {*series, *(share.series for share in before)})
        if entry is None or (shares == before and not (again and shares)):
            return
        held = sum(share.held for share in shares)
        dispensed = sum(share.dispensed for share in shares)
        if shares:
            words = "lot %s of %s is recalled: this member has %d of the recalled packs, and has dispensed %d"
            log.warning(words, entry.lot, entry.gtin, held, dispensed)
        members = report_receivers(self._context.state, entry)
        not_after_s = self._context.ledger.head.header.time_ms // 1000 + REPORT_LIFETIME_S
        self._stock_store.recalls.renew_report(
            lot, encode(RecallStockReport(lot, shares)), members, REPORT_SERVICE.name, not_after_s
        )
        yield lot

    def _shares(self, lot: bytes, series: Iterable[bytes]) -> tuple[RecalledUnitCounts, ...]:
        """Return how many recalled units of a lot this member has, by series."""
        state = self._context.state
        shares = list[RecalledUnitCounts]()
        recall = LOTS.get(state, lot)
        for each in sorted(series):
            entry = SERIES.get(state, each)
            if entry is None or recall is None or entry.lot != lot or (recall.level is None and not entry.recalled):
                continue
            in_stock = self.held(each)
            found = (in_stock, without(consecutive_runs(self._recipients.dispensed_numbers(each)), in_stock))
            held, dispensed = (unit_count(self._stock.recalled(each, runs)) for runs in found)
            if held or dispensed:
                shares.append(RecalledUnitCounts(each, held, dispensed))
        if recall is not None and (omitted := shares[REPORT_SERIES_MAX:]):
            log.error(
                "the report on the recalled lot %s of %s has too many series, and omits %d held and %d dispensed "
                "packs: tell the regulators",
                recall.lot,
                recall.gtin,
                sum(share.held for share in omitted),
                sum(share.dispensed for share in omitted),
            )
        return tuple(shares[:REPORT_SERIES_MAX])

    def held(self, series: bytes, *, leaving: bool = True) -> Runs:
        """Return this member's units. ``leaving`` includes those that it has shipped, until they are accepted."""
        state = self._context.state
        held: Runs = ()
        for holding in self._stock_store.holdings.holdings_with(series):
            entry = HOLDINGS.get(state, holding)
            if entry is not None and self._stock.key_of(state, entry, leaving=leaving):
                held = joined(held, entry.runs_of(series))
        return held


# --- Handling each recall once ----------------------------------------------------------------------------------------
# Handling a recall twice would quarantine packs again that the member has cleared since. So the stock store has the
# time up to which recalls are handled, and the earlier periods that this node has missed.


class CommittedRecall(NamedTuple):
    """A recall, and the time of its block."""

    event: LotRecalled
    time_ms: int


class RecallDispatcher(Worker[CommittedRecall | UnhandledRecallPeriod]):
    """Passes each recall to the listeners once.

    Attributes:
        listeners: a recall counts as handled when these functions have returned.
    """

    name = "recall_answers"
    retry_s = 30.0
    rescan_s = 86_400.0  # So that a missed period never begins in blocks that were pruned while the node ran.

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        recipients: RecipientRegister,
        *listeners: Callable[[LotRecalled], Awaitable[None]],
    ) -> None:
        super().__init__(context)
        self.listeners = list(listeners)
        self._stock_store = stock_store
        self._recipients = recipients
        self._answered_before_ms = stock_store.recalls.answered_ms or 0
        self._unhandled = set[CommittedRecall]()
        self._newest_ms = 0

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[CommittedRecall]:
        """Return the recalls of a block, unless a node with a new or older ledger executes it again."""
        time_ms = block.header.time_ms
        events = block.events("product.") if time_ms > self._answered_before_ms else ()
        return [CommittedRecall(event, time_ms) for _, event in events if isinstance(event, LotRecalled)]

    @override
    async def pending_jobs(self) -> list[UnhandledRecallPeriod]:
        """Return the periods that this node or a predecessor has missed."""
        return await trio.to_thread.run_sync(
            self._stock_store.recalls.missed_periods, self._context.ledger.head.header.time_ms
        )

    @override
    async def work(self, keys: Sequence[CommittedRecall | UnhandledRecallPeriod]) -> list[UnhandledRecallPeriod]:
        """Handle the recalls. A period is unfinished while its blocks are missing."""
        unfinished = [key for key in keys if isinstance(key, UnhandledRecallPeriod) and not await self._search(key)]
        recalls = [key for key in keys if isinstance(key, CommittedRecall)]
        self._unhandled.update(recalls)
        await self._answer(recalls)
        self._unhandled.difference_update(recalls)
        if recalls:
            self._newest_ms = max(self._newest_ms, *(each.time_ms for each in recalls))
            # Only memory has a recall whose listener has failed. So a start must find it after the stored time.
            handled_ms = min([self._newest_ms, *(each.time_ms - 1 for each in self._unhandled)])
            await trio.to_thread.run_sync(self._stock_store.recalls.mark_recalls_handled, handled_ms)
        return unfinished

    async def _answer(self, recalls: Iterable[CommittedRecall]) -> None:
        for recall in recalls:
            for listener in self.listeners:
                await listener(recall.event)

    async def _search(self, period: UnhandledRecallPeriod) -> bool:
        """Handle the recalls of a period that this node can find. Queue the part whose blocks it lacks."""
        head_ms = self._context.ledger.head.header.time_ms
        stored_from_ms = self._stored_from_ms()
        is_overdue = head_ms > period.until_ms + HISTORY_WAIT_MS
        if head_ms < period.until_ms or (period.only_packs and stored_from_ms > period.until_ms and not is_overdue):
            return False
        recalls, has_recalled_packs = await trio.to_thread.run_sync(self._own_recalls, period.only_packs)
        await self._answer(each for each in recalls if period.after_ms < each.time_ms <= period.until_ms)
        rest = None
        if has_recalled_packs and stored_from_ms > period.after_ms + 1:
            if is_overdue and period.only_packs:
                log.error("blocks that this node has missed never arrived. Check your packs: caretrace product stock")
            else:
                rest = UnhandledRecallPeriod(period.after_ms, min(period.until_ms, stored_from_ms - 1), only_packs=True)
                self.enqueue(rest)
        await trio.to_thread.run_sync(self._stock_store.recalls.replace_period, period, rest)
        return True

    def _own_recalls(self, only_packs: bool) -> tuple[list[CommittedRecall], bool]:
        """Return the recalls of this member's lots, and whether single packs of them are recalled.

        The state has the recalls of whole lots. Only the blocks have those of single packs.
        """
        ledger = self._context.ledger
        entries = [entry for _, entry in _recall_candidates(self._recipients, ledger)]
        with_packs = sorted({entry.lot for entry in entries if entry.recalled})
        recalls = [
            CommittedRecall(event, ledger.header(height).time_ms)
            for lot in with_packs
            for height, index in ledger.trail(lot, from_height=ledger.history_from)
            for event in ledger.outcome(height, index).events
            if isinstance(event, LotRecalled) and event.series is not None and event.lot_id == lot
        ]
        if only_packs:
            return recalls, bool(with_packs)
        for name in sorted({entry.lot for entry in entries}):
            lot = LOTS.get(ledger.state, name)
            if lot is not None and lot.recalled_ms is not None and lot.recaller is not None and lot.level is not None:
                recalls.append(
                    CommittedRecall(LotRecalled(lot.recaller, lot.gtin, lot.lot, None, lot.level), lot.recalled_ms)
                )
        return recalls, bool(with_packs)

    def _stored_from_ms(self) -> int:
        """Return the block time from which on this node has all blocks."""
        ledger = self._context.ledger
        lowest = ledger.history_from
        head = ledger.head.header
        if lowest <= 1:
            return 0
        return head.time_ms + 1 if lowest > head.height else ledger.header(lowest).time_ms
