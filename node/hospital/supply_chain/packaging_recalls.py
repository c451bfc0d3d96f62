"""Extends a recall to the cases around the packs, so that members without the EPCIS events see it too."""

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import NamedTuple, cast

import trio
from typing import override

from caretrace.protocol.product import Level, LotRecalled, RecallReason, lot_id
from caretrace.protocol.product_state import COMPANY_PREFIXES, LOTS, SERIES, LotEntry, holds
from node.hospital.member.context import MemberContext
from node.hospital.member.workers import CommittedBlock, Worker
from node.hospital.supply_chain.dispensing import DispensingService
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.packaging import PackagingHierarchy
from node.hospital.supply_chain.sending import CommitWaiter, Submission
from node.hospital.supply_chain.serials import SerialListStore
from node.hospital.supply_chain.stock import Pack, StockLocator, SupplyChainError
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.views.index import LedgerIndex
from node.ledger.views.product import show_recall_reasons

log = logging.getLogger("caretrace.trade")

GRAVEST_LEVEL = 1


class RecallTerms(NamedTuple):
    """The class of a recall, and its reason."""

    level: Level
    reason: RecallReason | None


class PackagingRecallWorker(Worker[bytes | Pack]):
    """Recalls this manufacturer's cases that contain recalled goods.

    A job is the id of a recalled lot, or a case that has just been packed. Nothing passes down from a case to its
    packs: a recall never ends, the fault may be the case's own, and packs are often taken out without an event.
    """

    name = "packaging_recalls"
    retry_s = 60.0
    needs_current_ledger = True

    def __init__(
        self,
        context: MemberContext,
        serials: SerialListStore,
        stock: StockLocator,
        lots: LotStockLocator,
        packaging: PackagingHierarchy,
        dispensing: DispensingService,
    ) -> None:
        super().__init__(context)
        self._serials = serials
        self._stock = stock
        self._lots = lots
        self._packaging = packaging
        self._dispensing = dispensing
        self._commit_waiter = CommitWaiter(context.ledger, context.commits)

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the lots that a block recalls, whole or in part."""
        return [event.lot_id for _, event in block.events("product.") if isinstance(event, LotRecalled)]

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return all recalled lots."""
        if not self._is_manufacturer():
            return []
        return await trio.to_thread.run_sync(self._recalled_lots)

    @override
    async def work(self, keys: Sequence[bytes | Pack]) -> Sequence[bytes | Pack]:
        """Submit the missing recalls, and wait for them."""
        if not self._is_manufacturer():
            return ()
        try:
            for terms, packs in (await trio.to_thread.run_sync(self._missing_recalls, keys)).items():
                for submitted in await self._recall(packs, terms):
                    await self._commit_waiter.wait_for(submitted.transaction)
        except SupplyChainError as error:
            log.error("a recall has not reached all levels of packaging yet, and is tried again: %s", error)
            return keys
        return ()

    async def _recall(self, packs: Iterable[Pack], terms: RecallTerms) -> list[Submission]:
        submitted = list[Submission]()
        for lot, of_lot in (await trio.to_thread.run_sync(self._unrecalled_by_lot, packs)).items():
            submitted += await self._dispensing.recall(lot.gtin, lot.lot, of_lot, *terms)
            log.warning("a recall extends to %d cases of lot %s of %s", len(of_lot), lot.lot, lot.gtin)
        return submitted

    def _unrecalled_by_lot(self, packs: Iterable[Pack]) -> dict[LotEntry, list[Pack]]:
        by_lot = defaultdict[LotEntry, list[Pack]](list)
        for pack in packs:
            unit = self._stock.unit(pack)
            if not self._stock.is_recalled(unit):
                _, lot = self._stock.series_and_lot(unit.series)
                by_lot[lot].append(pack)
        return by_lot

    def _is_manufacturer(self) -> bool:
        return any(right.member == self._context.member for right in COMPANY_PREFIXES.get(self._context.state))

    def _recalled_lots(self) -> list[bytes]:
        candidates = LedgerIndex(self._context.ledger).find_recalled_series()
        if candidates is None:  # The index is still being built.
            candidates = self._serials.series()
        entries = (SERIES.get(self._context.state, series) for series in candidates)
        return sorted({entry.lot for entry in entries if entry is not None})

    def _missing_recalls(self, jobs: Sequence[bytes | Pack]) -> dict[RecallTerms, list[Pack]]:
        terms_of = cache(self._terms_of)
        missing = defaultdict[RecallTerms, list[Pack]](list)
        cases = [job for job in jobs if isinstance(job, Pack)]
        cases += self._packaging.cases_around(cases)
        lots = (LOTS.get(self._context.state, job) for job in jobs if isinstance(job, bytes))
        for lot in filter(None, lots):
            cases += self._packaging.cases_around(self._recalled_packs(lot), [lot])
        for case in filter(self._is_own_and_unrecalled, dict.fromkeys(cases)):
            causes = self._packaging.recalled_lots(self._packaging.contents(case))
            if causes:
                gravest = min(map(terms_of, causes), key=lambda terms: terms.level)
                missing[gravest].append(case)
        return missing

    def _recalled_packs(self, lot: LotEntry) -> Iterator[Pack]:
        for series, entry in self._lots.series(lot.gtin, lot.lot).items():
            if lot.level is None and not entry.recalled:
                continue
            for number, serial in enumerate(self._serials.serials_of(series)):
                if lot.level is not None or holds(entry.recalled, number):
                    yield Pack(lot.gtin, serial)

    def _is_own_and_unrecalled(self, pack: Pack) -> bool:
        units = self._stock.commissioned(pack)
        if not units or self._stock.is_recalled(units[0]):
            return False
        _, lot = self._stock.series_and_lot(units[0].series)
        return is_member_or_successor(self._context.member, lot.member, self._context.state)

    def _terms_of(self, lot: LotEntry) -> RecallTerms:
        """Return the terms of a lot's recall. Only the blocks have the class of a recall of single packs."""
        ledger = self._context.ledger
        name = lot_id(lot.gtin, lot.lot)
        level = lot.level
        if level is None:
            places = ledger.trail(name, from_height=ledger.history_from)
            events = (event for place in places for event in ledger.outcome(*place).events)
            level = min((event.level for event in events if isinstance(event, LotRecalled)), default=GRAVEST_LEVEL)
        reason = next(iter(show_recall_reasons(ledger.state, name)), None)
        return RecallTerms(cast(Level, level), cast(RecallReason | None, reason))
