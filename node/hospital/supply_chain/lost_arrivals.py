"""Recovers what this member has received and dispensed since the backup from which it was restored.

The stock store says up to which block it has been compared with the ledger. A restore sets that back with the rest.

The worker reads all later blocks. It derives the keys of shipments to this member again (``stock_store.keys``), records
their holdings, and asks the senders to repeat their messages, because only these have the terms and labels. The mark
stays before the oldest shipment without terms, or before missing blocks, so a restart goes on from there.

The recipient of a dispensing cannot be recovered, because the ledger has only a commitment to it.
"""

import logging
from bisect import bisect_right
from collections.abc import Callable

import trio
from typing import override

from caretrace.protocol.block import Event
from caretrace.protocol.codec import Form, Uint, encode
from caretrace.protocol.product import (
    GoodsPacked,
    GoodsShipped,
    ShipmentSplit,
    UnitDispensed,
    UnitsRestored,
    UnitTakenBack,
    unit_id,
)
from caretrace.protocol.product_state import COMPANY_PREFIXES, HOLDINGS, UNITS
from caretrace.protocol.transaction import decode_transaction, derived_id
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.workers import CommittedBlock, SingleJobWorker, run_jobs_concurrently
from node.hospital.supply_chain.deliveries import DELIVERY_SERVICE, DONE, PartnerMessageWorker
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.sending import LIFETIME_S
from node.hospital.supply_chain.serials import LedgerUnitId
from node.hospital.supply_chain.shipment_terms import ShipmentNotice
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import MEMBER_NAMES, is_member_or_successor
from node.ledger.contracts.signers import active_members_or_successors

log = logging.getLogger("caretrace.trade")

BLOCKS_PER_TURN = 500
WAITS_MS = 30 * 86_400_000
"""How long missing blocks and terms are waited for."""
_MARGIN_S = 3600
REPEAT_SERVICE: PeerRpcMethod[int, bytes] = PeerRpcMethod("trade.repeat", Form(Uint, 16), RAW, 15.0, logger=log.name)


class LostArrivalWorker(SingleJobWorker):
    """Regains keys and holdings from the blocks, and asks the senders for terms and labels."""

    name = "lost_arrivals"
    rescan_s = 60.0
    needs_current_ledger = True

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        stock: StockLocator,
        recipients: RecipientRegister,
        deliveries: PartnerMessageWorker,
        on_recovered: Callable[[], None],
    ) -> None:
        super().__init__(context)
        self._stock_store = stock_store
        self._stock = stock
        self._recipients = recipients
        self._deliveries = deliveries
        self._on_recovered = on_recovered
        self._started_s = context.now_s()
        # An older release has stored only when it last handled recalls.
        self._from_ms = stock_store.shipments.compared_ms or stock_store.recalls.answered_ms or 0
        self._next_height: int | None = None
        # Whether the first blocks to compare may be older than all that this node has.
        self._has_gap = False
        # The block time of each shipment to this member whose terms may be missing.
        self._shipped_ms = dict[bytes, int]()
        self._asked = set[str]()

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[None]:
        """Leave blocks without goods to the next rescan, unless something is still missing."""
        is_recovering = self._has_gap or bool(self._shipped_ms)
        return [None] if is_recovering or any(block.events("product.")) else []

    @override
    async def do(self) -> bool:
        """Compare the new blocks, and the older ones once they have been fetched."""
        if not (COMPANY_PREFIXES.get(self._context.state) or self._stock_store.shipments.compared_ms):
            return True
        head = self._context.ledger.head.header
        first = await trio.to_thread.run_sync(self._first_height)
        for start in range(first, head.height + 1, BLOCKS_PER_TURN):
            heights = range(start, min(start + BLOCKS_PER_TURN, head.height + 1))
            if await trio.to_thread.run_sync(self._compare, heights):
                self._on_recovered()
            self._next_height = heights.stop
        terms_of = self._stock_store.shipments.terms_of
        self._shipped_ms = {shipment: ms for shipment, ms in self._shipped_ms.items() if not terms_of(shipment)}
        unfinished_ms = [*self._shipped_ms.values(), *([self._from_ms] if self._has_gap else [])]
        compared_ms = max(min(unfinished_ms, default=head.time_ms) - 1, head.time_ms - WAITS_MS)
        await trio.to_thread.run_sync(self._stock_store.shipments.mark_compared, compared_ms)
        if self._shipped_ms:
            await self._ask_senders(min(self._shipped_ms.values()) // 1000 - _MARGIN_S)
        return True

    def _first_height(self) -> int:
        ledger = self._context.ledger
        stored = range(max(ledger.history_from, 1), ledger.head.height + 1)
        if self._next_height is None or self._has_gap:
            compared = bisect_right(stored, self._from_ms, key=lambda height: ledger.header(height).time_ms)
            self._has_gap = stored.start > 1 and not compared
            if self._next_height is None or not self._has_gap:
                self._next_height = stored.start + compared
        return max(self._next_height, stored.start)

    def _compare(self, heights: range) -> bool:
        """Store what is missing of some blocks. Return whether anything was."""
        ledger = self._context.ledger
        is_changed = False
        for height in heights:
            for index, envelope in enumerate(ledger.block(height).envelopes):
                # Most transactions are not about goods, and need not be decoded.
                if b"product." in envelope and (outcome := ledger.outcome(height, index)).code == "ok":
                    for event in outcome.events:
                        if isinstance(event, GoodsShipped):
                            self._regain_key(envelope, ledger.header(height).time_ms)
                        is_changed |= self._recover(event)
        return is_changed

    def _regain_key(self, envelope: bytes, time_ms: int) -> None:
        time_s = time_ms // 1000
        if time_s > self._started_s + _MARGIN_S:
            return  # This run has stored its own keys.
        transaction = decode_transaction(envelope)
        receiver = transaction.arguments.receiver
        keys = self._stock_store.keys
        if keys.is_own(receiver) or keys.regain_shipment_key(receiver, time_s):
            self._shipped_ms[derived_id(transaction.id)] = time_ms

    def _recover(self, event: Event) -> bool:
        if isinstance(event, UnitDispensed):
            return self._recover_dispensing(LedgerUnitId(event.series, event.number))
        if not isinstance(event, GoodsShipped | GoodsPacked | ShipmentSplit | UnitTakenBack | UnitsRestored):
            return False
        holdings = self._stock_store.holdings
        state = self._context.state
        entry = HOLDINGS.get(state, event.holding)
        if (
            not entry
            or holdings.knows(event.holding)
            or not self._stock.key_of(state, entry, arriving=True, leaving=True)
        ):
            return False
        sources = () if isinstance(event, UnitTakenBack) else event.sources
        lineage = self._shipped_ms.keys() & {event.holding, *sources}
        lineage.update(*map(holdings.lineage_of, sources))
        if isinstance(event, GoodsPacked) and entry.is_closed and not entry.inside:
            log.warning("a container that was packed after the backup has lost its label: caretrace product stock")
        # The outermost comes last, because it says that all are recorded.
        for holding, inside in reversed([*self._stock.inside([event.holding])]):
            holdings.record_holding(holding, [each.series for each in inside.stock], lineage)
        return True

    def _recover_dispensing(self, unit: LedgerUnitId) -> bool:
        """Give a pack that this member has dispensed an entry without a recipient, so that a recall counts it."""
        dispensed = UNITS.get(self._context.state, unit_id(*unit)).dispensed
        if dispensed is None or not self._stock_store.keys.is_own(dispensed.holder):
            return False
        with self._recipients.store.changing:
            if self._recipients.of_unit(unit) or self._recipients.implant_of_unit(unit):
                return False
            self._recipients.add(GivenItem(commitment=dispensed.patient, time_ms=dispensed.time_ms).of_unit(unit))
        return True

    async def _ask_senders(self, since_s: int) -> None:
        """Ask all members alike. Naming a shipment would tell the others who has received it."""

        async def ask(member: str) -> bool:
            return await REPEAT_SERVICE.try_request(self._context.peers, member, since_s) == DONE

        state = self._context.state
        members = {*active_members_or_successors(MEMBER_NAMES.get(state), state)} - {self._context.member} - self._asked
        self._asked |= members.difference(await run_jobs_concurrently(sorted(members), ask))

    @REPEAT_SERVICE.handler
    async def on_repeat_request(self, peer: str, since_s: int) -> bytes:
        """Announce this member's shipments to a peer again."""
        self._deliveries.enqueue(*await trio.to_thread.run_sync(self._repeat_notices, peer, since_s))
        return DONE

    def _repeat_notices(self, peer: str, since_s: int) -> list[bytes]:
        store = self._stock_store
        repeated = []
        for shipment in {*store.shipments.mentioning([peer])} - {each.subject for each in store.outbox.outgoing()}:
            terms = store.shipments.terms_of(shipment)
            if terms is None or terms.parties.receiver != peer or terms.parties.time_s < since_s:
                continue
            if is_member_or_successor(self._context.member, terms.parties.sender, self._context.state):
                labels = store.holdings.labels(each for each, _ in self._stock.inside([shipment]))
                lineage = store.shipments.without_prices(store.holdings.lineage_of(shipment))
                notice = encode(ShipmentNotice(shipment, terms, labels, lineage))
                store.outbox.send_later(
                    peer, DELIVERY_SERVICE.name, shipment, notice, self._context.now_s() + LIFETIME_S
                )
                repeated.append(shipment)
        return repeated
