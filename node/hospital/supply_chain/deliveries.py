"""Messages between members' nodes about goods: keys for shipments, shipments, and stocks of a recalled lot.

The stock store keeps each message until it was sent, so none is lost if the node stops or a connection breaks.
``recalls`` writes the reports about recalled lots.
"""

import logging
from collections.abc import Iterable, Sequence
from typing import Annotated, Any, override

import msgspec
import trio

from caretrace.protocol.codec import Bytes32, Form, Uint, Value, encode
from caretrace.protocol.product import (
    SendBack,
    Ship,
)
from caretrace.protocol.product_state import (
    HOLDINGS,
    LOTS,
    REGULATORS,
    HoldingEntry,
)
from caretrace.protocol.transaction import derived_id
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import RAW, PeerRpcMethod, collect_peer_handlers
from node.hospital.member.workers import CommittedBlock, Worker
from node.hospital.supply_chain.serials import SerialListSyncWorker
from node.hospital.supply_chain.shipment_terms import DELIVERY, EarlierShipment, ShipmentNotice
from node.hospital.supply_chain.stock import StockLocator
from node.hospital.supply_chain.stock_store.outbox import OutboxMessage
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import is_member_or_successor, latest_successor_or_self

# How long a receiver waits for its own ledger to have a shipment that the sender announces.
LEDGER_LAG_S = 10.0
REPORT_SERIES_MAX = 4096
# The response to an accepted message. An empty response is a refusal, and the sender repeats until the message expires.
DONE = b"ok"

log = logging.getLogger("caretrace.trade")


class RecalledUnitCounts(Value, frozen=True):
    """How many recalled units of a series a member holds, and how many it has dispensed."""

    series: Bytes32
    held: Uint
    dispensed: Uint


class RecallStockReport(Value, frozen=True):
    """What a member has of a recalled lot."""

    lot: Bytes32
    shares: Annotated[tuple[RecalledUnitCounts, ...], msgspec.Meta(max_length=REPORT_SERIES_MAX)]


REPORT: Form[RecallStockReport] = Form(RecallStockReport, 512 * 1024)
KEY_SERVICE = PeerRpcMethod("trade.key", RAW, RAW, timeout_s=10.0, logger=log.name)
DELIVERY_SERVICE = PeerRpcMethod("trade.delivery", DELIVERY, RAW, timeout_s=15.0, logger=log.name)
REPORT_SERVICE = PeerRpcMethod("trade.report", REPORT, RAW, timeout_s=15.0, logger=log.name)


class PartnerMessageWorker(Worker[bytes]):
    """Sends messages to trading partners, and handles theirs. A job is the id of a shipment or of a lot."""

    name = "deliveries"
    retry_s = 5.0

    def __init__(
        self, context: MemberContext, stock_store: StockStore, stock: StockLocator, lists: SerialListSyncWorker
    ) -> None:
        super().__init__(context)
        self._stock_store = stock_store
        self._stock = stock
        self._lists = lists

    @KEY_SERVICE.handler
    async def on_key_request(self, peer: str, _payload: bytes) -> bytes:
        """Send a new key to a member that wants to ship goods to this one. The key will hold the goods."""
        log.info("%s asks for a key to ship to", peer)
        return await trio.to_thread.run_sync(self._stock_store.keys.new_key, self._context.now_s())

    @DELIVERY_SERVICE.handler
    async def on_delivery(self, peer: str, delivery: ShipmentNotice) -> bytes:
        """Record a sender's message about a shipment to this member, if the ledger confirms it."""
        entry = await self._arrived(delivery.shipment)
        parties = delivery.terms.parties
        state = self._context.state
        if (
            entry is None
            or entry.terms != delivery.terms.commitment()
            or not (
                is_member_or_successor(peer, parties.sender, state)
                and is_member_or_successor(self._context.member, parties.receiver, state)
            )
            or not self._stock_store.keys.is_own(entry.transfer.receiver if entry.transfer else entry.holder)
        ):
            log.warning("%s announced a shipment that does not match the ledger", peer)
            return b""
        inside = await trio.to_thread.run_sync(lambda: list(self._stock.inside([delivery.shipment])))
        await self._lists.fetch_from_sender(peer, {stock.series for _, holding in inside for stock in holding.stock})
        await trio.to_thread.run_sync(self._note, delivery, inside)
        return DONE

    async def _arrived(self, shipment: bytes) -> HoldingEntry | None:
        """Return a shipment's holding, once this node's ledger has it too."""
        with trio.move_on_after(LEDGER_LAG_S):
            while HOLDINGS.get(self._context.state, shipment) is None:
                height = self._context.ledger.head.header.height
                if await self._context.commits.wait_above(height) <= height:
                    break
        return HOLDINGS.get(self._context.state, shipment)

    def _note(self, delivery: ShipmentNotice, inside: Iterable[tuple[bytes, HoldingEntry]]) -> None:
        lineage = [delivery.shipment, *(each.shipment for each in delivery.lineage)]
        labels = {label.holding: label.sscc for label in delivery.labels}
        for holding, entry in inside:
            series = [stock.series for stock in entry.stock]
            self._stock_store.holdings.record_holding(holding, series, lineage, labels.get(holding))
        # Record the terms last: from then on the shipment can be received, and receiving needs the holdings.
        state = self._context.state
        # Shipments to this member come with their own message, which has the price. Stored terms are never replaced.
        earlier = [
            each
            for each in delivery.lineage
            if not is_member_or_successor(self._context.member, each.terms.parties.receiver, state)
        ]
        self._stock_store.shipments.record_terms([EarlierShipment(delivery.shipment, delivery.terms), *earlier])

    @override
    def jobs_in_block(self, block: CommittedBlock) -> list[bytes]:
        """Return the new shipments. The ledger does not say which of them are this member's."""
        return [derived_id(each.id) for each in block.calls(Ship, SendBack)]

    @override
    async def pending_jobs(self) -> list[bytes]:
        """Return the subjects of the stored messages. ``suspect_packs`` sends its own."""
        services = (DELIVERY_SERVICE.name, REPORT_SERVICE.name)
        return [each.subject for each in self._stock_store.outbox.outgoing() if each.service in services]

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Send the stored messages about these subjects."""
        subjects = set(keys)
        unfinished = []
        for each in self._stock_store.outbox.outgoing():
            if each.subject in subjects:
                if await self._is_finished(each):
                    self._stock_store.outbox.remove(each)
                else:
                    unfinished.append(each.subject)
        return unfinished

    async def _is_finished(self, each: OutboxMessage) -> bool:
        """Send a message if it is due. Return whether it was accepted or has expired."""
        is_late = self._context.ledger.head.header.time_ms > each.not_after_s * 1000
        if each.service == REPORT_SERVICE.name:
            # An old message that is sent late must not replace a newer one.
            payload = self._stock_store.recalls.own_report(each.subject) or each.payload
            answer = await self._send(REPORT_SERVICE, each.member, payload)
        elif HOLDINGS.get(self._context.state, each.subject) is not None:
            answer = await self._send(DELIVERY_SERVICE, each.member, each.payload)
        else:
            return is_late  # The transaction that ships the goods may still be committed until then.
        # A message never expires while its receiver cannot be reached (``answer`` is None).
        return answer == DONE or (answer is not None and is_late)

    async def _send(self, service: PeerRpcMethod[Any, bytes], member: str, payload: bytes) -> bytes | None:
        member = latest_successor_or_self(member, self._context.state)
        if member == self._context.member:
            return await collect_peer_handlers(self)[service.name](member, payload)
        return await service.try_request(self._context.peers, member, service.request_codec.decode(payload))

    @REPORT_SERVICE.handler
    async def on_report(self, peer: str, report: RecallStockReport) -> bytes:
        """Record how much a member has of a lot that this member has recalled or oversees."""
        lot = LOTS.get(self._context.state, report.lot)
        state = self._context.state
        if lot is None or not (
            is_member_or_successor(self._context.member, lot.member, state)
            or self._context.member in REGULATORS.get(state)
        ):
            return b""
        await trio.to_thread.run_sync(self._stock_store.recalls.record_report, report.lot, peer, encode(report))
        return DONE
