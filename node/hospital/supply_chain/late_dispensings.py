"""Takes a pack out of the ledger's stock if the register says that a patient has it.

That happens after ``--past``, and when a nurse undoes a correction. The entry is stored first, without a commitment,
because no outage may refuse it. Until the ledger has the dispensing, the pack counts as stock and verifies as genuine.

| the pack | its dispensing is reported |
|---|---|
| is in stock, and the node reaches a quorum | at once |
| is in stock, during an outage | after the outage |
| is on its way here, or in a closed container | when it has been received and unpacked |

Nothing else is stored: after a start, the worker finds these entries among those of the goods that are here.
"""

import logging
from collections.abc import Sequence

from typing import override

from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, Worker
from node.hospital.supply_chain.dispensing import REPORT_EVERY_S, DispensingService, PharmacistActionRecorder
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.recipient_store import GivenItem, series_group
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.sending import CommitWaiter, Submission
from node.hospital.supply_chain.serials import LedgerUnitId
from node.hospital.supply_chain.stock import StockLocator, SupplyChainError
from node.ledger.contracts.product import REPORT_DAYS

log = logging.getLogger("caretrace.trade")

# The ledger refuses older times. A day is left for the transaction to wait.
_AGE_S_MAX = (REPORT_DAYS - 1) * 86_400


class LateDispensingWorker(Worker[LedgerUnitId]):
    """Reports the dispensings of packs that are recorded for a patient, and are still in stock."""

    name = "late_dispensings"
    retry_s = REPORT_EVERY_S

    def __init__(
        self,
        context: MemberContext,
        stock: StockLocator,
        lots: LotStockLocator,
        recipients: RecipientRegister,
        dispensing: DispensingService,
        handovers: PharmacistActionRecorder,
        commit_waiter: CommitWaiter,
    ) -> None:
        super().__init__(context)
        self._stock = stock
        self._lots = lots
        self._recipients = recipients
        self._dispensing = dispensing
        self._handovers = handovers
        self._commit_waiter = commit_waiter
        self._not_in_stock_yet = set[LedgerUnitId]()
        self._reporting = set[LedgerUnitId]()

    async def report(self, item: GivenItem) -> list[Submission]:
        """Report the pack of an entry that was just stored, now or else later. Return the transaction, if any."""
        if not item.series:
            return []
        submitted = await self._attempt(item.unit, is_backdated=False)
        if submitted is None:
            self.enqueue(item.unit)
        return submitted or []

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[LedgerUnitId]:
        """Return the packs that a block may have brought into the stock."""
        have_goods_moved = self._not_in_stock_yet and any(block.events("product."))
        return [*self._not_in_stock_yet] if have_goods_moved else []

    @override
    async def pending_jobs(self) -> list[LedgerUnitId]:
        """Return the packs that are here or arriving, and have an entry without a commitment."""
        return await in_thread(self._find_units, reads_only=True)

    def _find_units(self) -> list[LedgerUnitId]:
        store = self._recipients.store
        held = {stock.series for _, holding in self._stock.current_holdings() for stock in holding.stock}
        items = (item for series in store.series([*held]) for item in store.of_group(series_group(series)))
        # An unconfirmed serial number may be that of a pack on the shelf.
        units = {item.unit for item in items if item.series and not (item.commitment or item.is_unconfirmed)}
        return [*filter(self._unreported_entry, units)]

    def _unreported_entry(self, unit: LedgerUnitId) -> GivenItem | None:
        item = self._recipients.keeping_out_of_stock(unit)
        return item if item and not item.commitment else None

    @override
    async def work(self, keys: Sequence[LedgerUnitId]) -> list[LedgerUnitId]:
        """Report the packs with the time of their entries."""
        return [unit for unit in keys if await self._attempt(unit, is_backdated=True) is None]

    async def _attempt(self, unit: LedgerUnitId, *, is_backdated: bool) -> list[Submission] | None:
        """Return the transaction, if one was needed and accepted; None if the attempt must be repeated."""
        self._lots.awaiting_report.add(unit)
        if unit in self._reporting or not self._handovers.is_connected():
            return None
        self._reporting.add(unit)
        try:
            submitted = await self._report_if_in_stock(unit, is_backdated=is_backdated)
        except SupplyChainError as error:
            log.warning("a patient has a pack that the ledger keeps in stock: %s", error)
            # Only a refusal because of the goods is final.
            if not error.code.startswith("product."):
                return None
            submitted = []
        finally:
            self._reporting.remove(unit)
        self._lots.awaiting_report.discard(unit)
        return submitted

    async def _report_if_in_stock(self, unit: LedgerUnitId, *, is_backdated: bool) -> list[Submission]:
        item = await in_thread(self._unreported_entry, unit, reads_only=True)
        self._not_in_stock_yet.discard(unit)
        if item is None or self._stock.find(unit, arriving=True) is None:
            return []
        held = self._stock.find(unit)
        if held is None or held.entry.is_closed:
            self._not_in_stock_yet.add(unit)
            return []
        now_s = self._context.now_s()
        recorded_s = item.time_ms // 1000
        given_s = recorded_s if is_backdated and 0 <= now_s - recorded_s <= _AGE_S_MAX else None
        return [await self._dispensing.report(item, self._commit_waiter, given_s)]
