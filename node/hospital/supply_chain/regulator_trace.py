"""Lets a regulator trace any pack from its manufacturer to the member that has used it.

The ledger has the pack's whole way, but for each shipment only a commitment to its terms. So the regulator asks all
members to open these commitments, without the prices. A member answers only a regulator, and logs that it has.

No answer is believed. ``check_way`` finds three kinds of *dispute*:

| problem | the member |
|---|---|
| ``false-terms`` | has sent terms that do not open the ledger's commitment. They are ignored |
| ``wrong-sender`` | is named as a shipment's sender, although the shipments before it left the pack with another one |
| ``not-confirmed`` | has had the pack by the terms, and has answered, but does not know this shipment |

A member that is down, or too old to answer, is *silent*. Its shipments still appear if another member knows them.

Example: a wholesaler hides to whom it has sold a pack. The buyer opens the commitment, so the step is shown, and the
wholesaler's answer is disputed as ``not-confirmed``.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Annotated

import msgspec
import trio

from caretrace.answers.product import PackHistory, PackStep, TraceDispute
from caretrace.protocol.codec import Bytes32, Form, Value
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.product_state import REGULATORS
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod, optional_codec
from node.hospital.supply_chain.shipment_terms import (
    DELIVERY_BYTES_MAX,
    LINEAGE_MAX,
    EarlierShipment,
    ShipmentParties,
)
from node.hospital.supply_chain.stock import Pack, StockLocator
from node.hospital.supply_chain.stock_store.store import StockStore
from node.hospital.supply_chain.tracing import PackTracer, name_parties, opens_commitment
from node.ledger.contracts.entries import MEMBER_NAMES, latest_successor_or_self
from node.ledger.views.rendering import format_id

log = logging.getLogger("caretrace.trade")


class TermsRequest(Value, frozen=True):
    """The shipments of one pack."""

    shipments: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=LINEAGE_MAX)]


class TermsResponse(Value, frozen=True):
    """Those of them whose terms a member knows, each with only the digest of its price."""

    shipments: Annotated[tuple[EarlierShipment, ...], msgspec.Meta(max_length=LINEAGE_MAX)]


TERMS_SERVICE: PeerRpcMethod[TermsRequest, TermsResponse | None] = PeerRpcMethod(
    "trade.terms",
    Form(TermsRequest, 16 * 1024),
    optional_codec(Form(TermsResponse, DELIVERY_BYTES_MAX)),
    timeout_s=5.0,
    logger=log.name,
)

Openings = Mapping[str, Mapping[str, ShipmentParties | None]]
"""By each member that has answered, and by shipment: the parties, or None for terms that are false."""


def is_regulator(state: StateReader, member: str) -> bool:
    """Tell whether the members have appointed a member as a regulator."""
    return member in REGULATORS.get(state)


class RegulatorTracer:
    """Asks for the terms of a pack's shipments as a regulator, and answers regulators."""

    def __init__(
        self, context: MemberContext, stock_store: StockStore, stock: StockLocator, tracer: PackTracer
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._stock = stock
        self._tracer = tracer

    async def trace(self, pack: Pack) -> PackHistory:
        """Return a pack's whole history.

        Raises:
            SupplyChainError: no such pack was commissioned.
            HistoryIncompleteError: this node is still fetching the blocks that are needed.
        """
        steps, shipments = await trio.to_thread.run_sync(self._tracer.on_ledger, self._stock.unit(pack))
        members = MEMBER_NAMES.get(self._context.state)
        openings = dict[str, dict[str, ShipmentParties | None]]()

        async def ask(member: str) -> None:
            if (opened := await self._ask(member, shipments)) is not None:
                openings[member] = opened

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(ask, member)
        disputes = check_way(steps, openings, partial(latest_successor_or_self, state=self._context.state))
        silent = sorted({*members} - openings.keys())
        return PackHistory(gtin=pack.gtin, serial=pack.serial, history=steps, silent=silent, disputes=disputes)

    async def _ask(self, member: str, shipments: Sequence[bytes]) -> dict[str, ShipmentParties | None] | None:
        opened = dict[str, ShipmentParties | None]()
        for first in range(0, len(shipments), LINEAGE_MAX):
            request = TermsRequest(tuple(shipments[first : first + LINEAGE_MAX]))
            if member == self._context.member:
                response: TermsResponse | None = await trio.to_thread.run_sync(self._known_terms, request)
            else:
                response = await TERMS_SERVICE.try_request(self._context.peers, member, request)
            if response is None:
                return None
            for each in response.shipments:
                is_true = opens_commitment(self._context.state, each.shipment, each.terms)
                opened[format_id("holding", each.shipment)] = each.terms.parties if is_true else None
        return opened

    @TERMS_SERVICE.handler
    async def on_terms_request(self, peer: str, request: TermsRequest) -> TermsResponse | None:
        """Open the commitments of shipments to a regulator."""
        if not is_regulator(self._context.state, peer):
            log.warning("%s is no regulator, and asked for the terms of shipments; it got none", peer)
            return None
        response = await trio.to_thread.run_sync(self._known_terms, request)
        told = ", ".join(format_id("holding", each.shipment) for each in response.shipments)
        log.warning(
            "answered the regulator %s, which traces a pack, with the parties of: %s", peer, told or "no shipment"
        )
        return response

    def _known_terms(self, request: TermsRequest) -> TermsResponse:
        # A supplier may have passed on false terms of earlier shipments. This member must not be blamed for them.
        known = self._stock_store.shipments.without_prices({*request.shipments})
        state = self._context.state
        return TermsResponse(tuple(each for each in known if opens_commitment(state, each.shipment, each.terms)))


def check_way(steps: Sequence[PackStep], openings: Openings, present_name: Callable[[str], str]) -> list[TraceDispute]:
    """Add the parties to a pack's steps, and who has dispensed it. Return where the answers contradict the way."""
    disputes = list[TraceDispute]()

    def require_confirmation(member: str | None, shipment: str) -> None:
        name = member and present_name(member)
        if name and name in openings and shipment not in openings[name]:
            disputes.append(TraceDispute(member=name, shipment=shipment, problem="not-confirmed"))

    # None: no answer says who that is.
    holder: str | None = None
    receiver: str | None = None
    shipment = ""
    for step in steps:
        if step.action == "commissioned":
            holder = step.member or None
        elif step.action == "shipped":
            shipment = step.holding or ""
            told = {member: opened[shipment] for member, opened in sorted(openings.items()) if shipment in opened}
            liars = (member for member, parties in told.items() if parties is None)
            disputes += (TraceDispute(member=member, shipment=shipment, problem="false-terms") for member in liars)
            # All true openings of one commitment are equal.
            parties = next(filter(None, told.values()), None)
            receiver = parties.receiver if parties else None
            if parties:
                name_parties(step, parties)
                named = {present_name(parties.sender), present_name(parties.receiver)}
                step.confirmed_by = [member for member, opened in told.items() if opened and member in named]
                if holder and present_name(holder) != present_name(parties.sender):
                    disputes.append(TraceDispute(member=parties.sender, shipment=shipment, problem="wrong-sender"))
            require_confirmation(holder or (parties.sender if parties else None), shipment)
        elif step.action == "received":
            holder = receiver
            require_confirmation(holder, shipment)
        elif step.action == "dispensed":
            step.member = holder
    return disputes
