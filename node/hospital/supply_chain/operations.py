"""Supply chain operations: commission, pack, ship, receive, and correct mistakes.

People name packs by serial number, containers by their SSCC label, and partners by name. The ledger knows only units,
holdings and anonymous keys (``contracts.product`` explains these). The services here translate one into the other, and
submit the transactions. ``dispensing`` has the operations on single packs.

* Only the stock store knows a holding's label, and a shipment's *terms* (parties, documents, price) and *lineage* (the
  earlier shipments of its goods). An operation's ``note`` stores them before the transaction is sent, so a crash cannot
  leave a holding that the node does not know. Whether the goods have moved is always read from the ledger.
* A ``Submission`` has the id of a transaction that the ledger may still refuse. An operation waits for a commit only
  where a further step needs it.
* The receiver's node gives a new key for each shipment, so that the ledger does not show who trades with whom.
* Where the ledger has no rule for an operation, several transactions make it. They are not atomic, so a failure may
  leave the first ones in force.

Example: the ledger cannot take one pack out of a closed container. So ``take_out`` unpacks the container, waits for
that commit, and packs the rest into a new holding with the same label. One SSCC can therefore name several holdings.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from secrets import token_hex
from typing import NamedTuple

import trio

from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.product import (
    SOURCES_MAX,
    Commission,
    CorrectLot,
    Decommission,
    Derive,
    Goods,
    Level,
    Part,
    Quarantine,
    Reason,
    Recall,
    Receive,
    SendBack,
    Ship,
    Split,
    Uncommission,
    Undo,
    Unpack,
    lot_id,
    series_id,
    unit_id,
)
from caretrace.protocol.product import Pack as PackCall
from caretrace.protocol.product_state import (
    ENDINGS,
    HOLDINGS,
    LOT_SERIES,
    LOTS,
    REGULATORS,
    SERIES,
    SOURCE_LOTS,
    UNITS,
    HoldingEntry,
    LotEntry,
    Runs,
    contain,
    holds,
    joined,
    unit_count,
    without,
)
from caretrace.protocol.refusals import REFUSALS
from caretrace.protocol.signatures import is_sound_signing_key
from caretrace.protocol.transaction import METHODS, derived_id
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.supply_chain.deliveries import DELIVERY_SERVICE, KEY_SERVICE
from node.hospital.supply_chain.lot_stock import LotStockLocator
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.sending import CommitWaiter, Submission, TransactionSubmitter
from node.hospital.supply_chain.serials import (
    SERIALS,
    LedgerUnitId,
    SerialListStore,
    is_placeholder_serial,
    serials_merkle_root,
)
from node.hospital.supply_chain.shipment_terms import (
    DELIVERY_BYTES_MAX,
    EarlierShipment,
    ShipmentNotice,
    ShipmentPrice,
    new_shipment_terms,
)
from node.hospital.supply_chain.stock import (
    OwnHolding,
    Pack,
    SelectedGoods,
    StockLocator,
    SupplyChainError,
    build_transaction_goods,
    check_signer_count,
    consecutive_runs,
    split_runs_per_transaction,
    unit_ranges_by_series,
)
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import MEMBER_NAMES, is_member_or_successor, latest_successor_or_self
from node.ledger.contracts.product import require_series, unusable_lots
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.rule import ContractError
from node.ledger.views.rendering import format_time_s
from storage.ledger import Ledger

log = logging.getLogger("caretrace.trade")


# --- Making, packing and shipping -------------------------------------------------------------------------------------


class ShippingAgreement(NamedTuple):
    """The agreement with a shipment's receiver: order or despatch numbers, the price, and the time to receive it."""

    documents: tuple[str, ...]
    price: str
    until_s: int


class ShippingService:
    """Commissions, packs, ships and receives the goods of one member.

    Each operation submits one transaction and returns its id at once. The receipt shows whether the ledger accepted it.
    The node records the result in the stock store before it sends the transaction, and sends messages to partners after
    the commit.
    """

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        serials: SerialListStore,
        stock: StockLocator,
        lots: LotStockLocator,
        submitter: TransactionSubmitter,
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._serials = serials
        self._stock = stock
        self._submitter = submitter
        self._lots = lots
        self._commissioned: dict[bytes, tuple[bytes, int]] = {}

    async def commission(self, gtin: str, lot: str, expiry_s: int, serials: Sequence[str]) -> Submission:
        """Commission units, in the order in which they are packed.

        Raises:
            SupplyChainError: a serial number is malformed, or was used before.
        """
        listed, root = await self._read(gtin, lot, serials)
        series = series_id(gtin, root)
        key = await trio.to_thread.run_sync(self._stock_store.keys.key_for, series)

        async def note(tx_id: bytes) -> None:
            await trio.to_thread.run_sync(self._stock_store.holdings.record_holding, derived_id(tx_id), [series])
            await trio.to_thread.run_sync(self._serials.keep, series, gtin, listed)

        tx_id = await self._submitter.submit_as_member(
            "product.commission", Commission(gtin, lot, expiry_s, root, len(listed), key), note
        )
        self._commissioned[series] = (tx_id, self._submitter.not_after_s)
        return Submission(tx_id, derived_id(tx_id))

    async def check_commission(self, gtin: str, lot: str, expiry_s: int, serials: Sequence[str]) -> None:
        """Check new units as the ledger does, without commissioning them.

        Raises:
            SupplyChainError: a serial number is malformed or was used before, or the lot has another expiry.
        """
        _, root = await self._read(gtin, lot, serials)
        if self._is_taken(series_id(gtin, root)):
            detail = f"these packs of {gtin} were already commissioned, with another lot or expiry"
            raise SupplyChainError("product.already_commissioned", detail, "serials")
        entry = LOTS.get(self._context.state, lot_id(gtin, lot))
        if entry is not None and entry.expiry_s != expiry_s:
            detail = f"lot {lot} of {gtin} expires on {format_time_s(entry.expiry_s)[:10]}"
            raise SupplyChainError("product.other_expiry", detail, "expiry_s")

    async def _read(self, gtin: str, lot: str, serials: Sequence[str]) -> tuple[tuple[str, ...], bytes]:
        """Return new serial numbers in the form of a list, and its Merkle root.

        Raises:
            SupplyChainError: a serial number is malformed, or was used before.
        """
        try:
            listed = SERIALS.decode(encode(tuple(serials)))
        except DecodeError as error:
            raise SupplyChainError("product.serials", str(error), "serials") from None
        self._lots.check_new(gtin, lot, has_serials=not is_placeholder_serial(listed[0]))
        root = await trio.to_thread.run_sync(serials_merkle_root, listed)
        await self._check_new(gtin, listed, series_id(gtin, root))
        return listed, root

    async def _check_new(self, gtin: str, serials: Sequence[str], series: bytes) -> None:
        """Check that no other series has one of these serial numbers. The ledger checks the series itself."""
        if len(set(serials)) < len(serials):
            raise SupplyChainError("product.serials", "a serial number appears twice", "serials")
        known = await trio.to_thread.run_sync(self._serials.known, gtin, serials)
        others = ((serial, unit.series) for serial, unit in known if unit.series != series)
        taken = next((serial for serial, other in others if self._is_taken(other)), None)
        if taken is not None:
            raise SupplyChainError("product.already_commissioned", f"{taken} was already commissioned", "serials")

    def _is_taken(self, series: bytes) -> bool:
        """Tell whether a series is on the ledger, or pending. The lists of refused series are kept too."""
        if SERIES.get(self._context.state, series) is not None:
            return True
        tx_id, not_after_s = self._commissioned.get(series, (b"", 0))
        is_pending = self._context.ledger.head.header.time_ms <= not_after_s * 1000
        return is_pending and self._context.ledger.locate(tx_id) is None

    async def pack(self, packs: Sequence[Pack], containers: Sequence[str], sscc: str) -> Submission:
        """Pack packs and containers into a new closed container with a label.

        Raises:
            SupplyChainError: this member does not hold some of them.
        """
        return await self.close(await self._select(packs, containers), sscc)

    async def _select(self, packs: Sequence[Pack], containers: Sequence[str]) -> SelectedGoods:
        if not packs and not containers:
            raise SupplyChainError("product.nothing", "name the packs or containers", "goods")
        return await trio.to_thread.run_sync(self._stock.select, packs, containers)

    async def close(self, selection: SelectedGoods, sscc: str) -> Submission:
        """Pack selected goods into a new closed container with a label.

        Raises:
            SupplyChainError: this node rejects the transaction.
        """
        note = partial(self._note_made, selection, sscc)
        tx_id = await self._submitter.submit_as_holder("product.pack", PackCall(selection.goods), selection.keys, note)
        return Submission(tx_id, derived_id(tx_id))

    async def _note_made(self, selection: SelectedGoods, sscc: str | None, tx_id: bytes) -> None:
        lineage = self._lineage_of(selection)
        series = {part.series for part in selection.goods.parts}
        note = partial(self._stock_store.holdings.record_holding, derived_id(tx_id), series, lineage, sscc)
        await trio.to_thread.run_sync(note)

    def _lineage_of(self, selection: SelectedGoods) -> set[bytes]:
        sources = {*(part.holding for part in selection.goods.parts), *selection.goods.holdings}
        return {shipment for source in sources for shipment in self._stock_store.holdings.lineage_of(source)}

    async def unpack(self, sscc: str) -> Submission:
        """Open a container.

        Raises:
            SupplyChainError: this member does not hold it.
        """
        held = self._stock.container(sscc)
        return Submission(
            await self._submitter.submit_as_holder("product.unpack", Unpack(held.holding), [held.key]), held.holding
        )

    async def ship(
        self, packs: Sequence[Pack], containers: Sequence[str], to: str, agreed: ShippingAgreement
    ) -> Submission:
        """Ship goods to another member. Its node provides the key that will hold them.

        Raises:
            SupplyChainError: this member does not hold some of the goods, they may not go to this receiver, or its node
                does not answer.
        """
        selection = await self._select(packs, containers)
        key = await self.key_from(to)
        is_return = await trio.to_thread.run_sync(self._is_return, selection, to)
        return await self.send(
            selection, to, agreed, key, back=is_return and version_in_force(self._context.state) >= 3
        )

    def _is_return(self, selection: SelectedGoods, to: str) -> bool:
        """Tell whether some goods are recalled, expired or in quarantine.

        Raises:
            SupplyChainError: they are, and ``to`` is neither their maker nor a regulator.
        """
        state = self._context.state
        try:
            lots = unusable_lots(selection.goods, self._submitter.now_s, state)
        except ContractError as error:
            raise SupplyChainError(error.code, REFUSALS[error.code].words, "containers") from None
        for lot in lots:
            if not is_member_or_successor(to, lot.member, state) and to not in REGULATORS.get(state):
                detail = f"packs of lot {lot.lot} of {lot.gtin} are recalled, expired or in quarantine"
                maker = latest_successor_or_self(lot.member, state)
                raise SupplyChainError("product.only_back", f"{detail}: they may only go back to {maker}", "to")
        return bool(lots)

    async def send(
        self, selection: SelectedGoods, to: str, agreed: ShippingAgreement, receiver: bytes, *, back: bool = False
    ) -> Submission:
        """Ship selected goods to another member, whose key ``receiver`` will hold them.

        With ``back``, they are unusable goods, and the receiver approves their return by paying for the transaction.

        Raises:
            SupplyChainError: the shipment is too large, or this node rejects the transaction.
        """
        now_s = self._context.ledger.head.header.time_ms // 1000
        terms = new_shipment_terms(self._context.member, to, now_s, agreed.documents, agreed.price)
        call = (SendBack if back else Ship)(selection.goods, receiver, agreed.until_s, terms.commitment())

        async def note(tx_id: bytes) -> None:
            await self._note_made(selection, None, tx_id)
            shipment = derived_id(tx_id)
            self._stock_store.shipments.record_terms([EarlierShipment(shipment, terms)])
            inside = [holding for holding, _ in self._stock.inside(selection.goods.holdings)]
            delivery = ShipmentNotice(
                shipment,
                terms,
                self._stock_store.holdings.labels(inside),
                self._stock_store.shipments.without_prices(self._lineage_of(selection)),
            )
            payload = encode(delivery)
            if len(payload) > DELIVERY_BYTES_MAX:
                raise SupplyChainError("product.too_large", "send it as several shipments")
            self._stock_store.outbox.send_later(
                to, DELIVERY_SERVICE.name, shipment, payload, self._submitter.not_after_s
            )

        method, payer = ("product.send_back", to) if back else ("product.ship", None)
        tx_id = await self._submitter.submit_as_holder(method, call, selection.keys, note, paid_by=payer)
        return Submission(tx_id, derived_id(tx_id))

    async def key_from(self, member: str) -> bytes:
        """Ask a member's node for a new key that will hold the goods shipped to it.

        Raises:
            SupplyChainError: the network has no such member, or its node does not answer.
        """
        if member == self._context.member:
            return self._stock_store.keys.new_key(self._context.now_s())
        if member not in MEMBER_NAMES.get(self._context.state):
            raise SupplyChainError("member.unknown", f"the network has no member {member}", "to")
        try:
            key = await KEY_SERVICE.request(self._context.peers, member, b"")
        except PeerUnreachableError as error:
            raise SupplyChainError("receiver.unreachable", f"{member}: {error}", "to") from None
        if not is_sound_signing_key(key):
            raise SupplyChainError("receiver.unreachable", f"{member} did not send a public key for the shipment", "to")
        return key

    async def receive(self, shipment: bytes, *, accept: bool) -> Submission:
        """Accept a shipment, or send it back.

        Raises:
            SupplyChainError: no such shipment is in transit to this member.
        """
        entry = HOLDINGS.get(self._context.state, shipment)
        if entry is None or entry.transfer is None or not self._stock_store.keys.is_own(entry.transfer.receiver):
            raise SupplyChainError("product.not_receiver", "no such shipment is on its way to this member", "shipment")
        key = entry.transfer.receiver
        return Submission(
            await self._submitter.submit_as_holder("product.receive", Receive(shipment, accept), [key]), shipment
        )


# --- Receiving or cancelling a part of a shipment ---------------------------------------------------------------------


CANCEL_SERVICE = PeerRpcMethod("trade.cancel", RAW, RAW, timeout_s=15.0, logger=log.name)
TX_ID_BYTES = 32


class ShipmentItems(NamedTuple):
    """The goods directly in a shipment, as the ledger knows them."""

    units: list[LedgerUnitId]
    holdings: list[bytes]


class PartialShipmentService:
    """Receives or cancels a part of a shipment, or reports it as lost."""

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        stock: StockLocator,
        shipping: ShippingService,
        submitter: TransactionSubmitter,
        commit_waiter: CommitWaiter,
    ) -> None:
        self._context = context
        self._stock_store = stock_store
        self._stock = stock
        self._shipping = shipping
        self._submitter = submitter
        self._commit_waiter = commit_waiter

    def inside(self, shipment: bytes, packs: Sequence[Pack], containers: Sequence[str]) -> ShipmentItems:
        """Return packs and containers of a shipment as the ledger knows them.

        Raises:
            SupplyChainError: a container is not in the shipment, or a pack was never commissioned.
        """
        entry = self._entry(shipment)
        labels = {self._stock_store.holdings.label_of(holding): holding for holding in entry.holdings}
        missing = [label for label in containers if label not in labels]
        if missing:
            detail = f"the shipment does not contain the container {missing[0]}"
            raise SupplyChainError("product.not_holder", detail, "containers")
        return ShipmentItems([self._stock.unit(pack) for pack in packs], [labels[label] for label in containers])

    def shipments(self, packs: Sequence[Pack], containers: Sequence[str]) -> dict[bytes, ShipmentItems]:
        """Return the shipments that bring these goods to or from this member.

        Raises:
            SupplyChainError: some goods are not in transit, or only some packs of a closed container are named.
        """
        found: dict[bytes, ShipmentItems] = defaultdict(lambda: ShipmentItems([], []))
        named = Counter[bytes]()
        for pack in packs:
            unit = self._stock.unit(pack)
            held = self._stock.find(unit, arriving=True, leaving=True)
            if held is None:
                detail = f"pack {pack.serial} of {pack.gtin} is not on its way to this member"
                raise SupplyChainError("product.not_receiver", detail, "packs")
            shipment, inner = self._around(held.holding)
            if inner is None:
                found[shipment].units.append(unit)
            else:
                named[inner] += 1
                found[shipment].holdings.append(inner)
        for inner, count in named.items():
            if count != sum(unit_count(each.runs) for _, entry in self._stock.inside([inner]) for each in entry.stock):
                label = self._stock_store.holdings.label_of(inner)
                detail = f"not all packs of the container {label} are named: receive it, then take out what is missing"
                raise SupplyChainError("product.in_container", detail, "packs")
        for sscc in containers:
            held = self._stock.container(sscc, arriving=True, leaving=True)
            shipment, inner = self._around(held.holding)
            found[shipment].holdings.extend([] if inner is None else [inner])
        return {
            shipment: ShipmentItems(each.units, list(dict.fromkeys(each.holdings))) for shipment, each in found.items()
        }

    def _around(self, holding: bytes) -> tuple[bytes, bytes | None]:
        """Return the outermost holding that contains this one, and the holding directly inside it on the way there."""
        inner = None
        while (entry := HOLDINGS.get(self._context.state, holding)) is not None and entry.inside is not None:
            inner = holding
            holding = entry.inside
        return holding, inner

    async def receive(self, shipment: bytes, things: ShipmentItems) -> list[Submission]:
        """Accept a part of a shipment. The rest stays in transit; under protocol version 0 it goes back to its sender.

        Raises:
            SupplyChainError: the goods are not in the shipment, it is not in transit to this member, or the sender's
                node does not answer.
        """
        entry = self._entry(shipment)
        goods, rest = _divided(shipment, entry, things)
        transfer = entry.on_its_way(self._context.ledger.head.header.time_ms)
        if (
            not (rest.parts or rest.holdings)
            or transfer is None
            or not self._stock_store.keys.is_own(transfer.receiver)
        ):
            return [await self._shipping.receive(shipment, accept=True)]
        if version_in_force(self._context.state) > 0:
            return [await self._split(shipment, goods, transfer.receiver)]
        terms = self._stock_store.shipments.terms_of(shipment)
        if terms is None:
            raise SupplyChainError(
                "product.not_receiver", "the sender's node has not announced this shipment", "shipment"
            )
        sender = terms.parties.sender
        back = await self._shipping.key_from(sender)
        accepted = await self._shipping.receive(shipment, accept=True)
        await self._commit_waiter.wait_for(accepted.transaction)
        agreed = ShippingAgreement(terms.parties.documents, "", transfer.until_ms // 1000)
        returned = await self._shipping.send(SelectedGoods(rest, (transfer.receiver,)), sender, agreed, back)
        return [returned, accepted]

    async def cancel(self, shipment: bytes, things: ShipmentItems) -> list[Submission]:
        """Take back goods of a shipment that never left: the named ones, or all.

        Under protocol version 0 only the receiver can send a shipment back. So this node asks the receiver's node, and
        then ships the goods that did leave again.

        Raises:
            SupplyChainError: this member has no such shipment in transit, or the receiver's node does not send it back.
        """
        entry = self._entry(shipment)
        if entry.on_its_way(self._context.ledger.head.header.time_ms) is None or not self._stock_store.keys.is_own(
            entry.holder
        ):
            raise SupplyChainError("product.not_holder", "no such shipment is on its way from this member", "shipment")
        assert entry.holder is not None, "is_own is False for None"
        goods, rest = _divided(shipment, entry, things)
        if not goods.parts and not goods.holdings:
            # Nothing is named, so the whole shipment is cancelled.
            goods, rest = rest, goods
        if version_in_force(self._context.state) > 0:
            return [await self._split(shipment, goods, entry.holder)]
        return await self._ship_again(shipment, entry, SelectedGoods(rest, (entry.holder,)))

    async def report_loss(self, shipment: bytes) -> list[Submission]:
        """Put all packs that are still in transit in a shipment into quarantine, as its sender or its receiver.

        Raises:
            SupplyChainError: this member is neither, all packs are in quarantine, or the protocol version is below 3.
        """
        state = self._context.state
        entry = self._entry(shipment)
        key = self._stock.key_of(state, entry, arriving=True, leaving=True)
        if key is None or entry.on_its_way(self._context.ledger.head.header.time_ms) is None:
            raise SupplyChainError(
                "product.not_holder", "no such shipment is on its way from or to this member", "shipment"
            )
        if version_in_force(state) < 3:
            detail = "this requires protocol version 3; the sender can cancel the shipment and quarantine the packs"
            raise SupplyChainError("product.later_version", detail)
        calls = [
            Quarantine(holding, stock.series, runs, "missing")
            for holding, inside in self._stock.inside([shipment])
            for stock in inside.stock
            for runs in split_runs_per_transaction(without(stock.runs, require_series(state, stock.series).quarantined))
        ]
        if not calls:
            raise SupplyChainError(
                "product.quarantined", "all packs of this shipment are already in quarantine", "shipment"
            )
        ids = [await self._submitter.submit_as_holder("product.quarantine", call, [key]) for call in calls]
        return [Submission(tx_id, shipment, derived_id(tx_id)) for tx_id in ids]

    async def _ship_again(self, shipment: bytes, entry: HoldingEntry, rest: SelectedGoods) -> list[Submission]:
        """Ask the receiver to send a shipment back, and ship the rest of it again on the same terms."""
        terms = self._stock_store.shipments.terms_of(shipment)
        assert terms is not None, "the sender has noted the terms"
        assert entry.transfer is not None, "the shipment is in transit"
        receiver = terms.parties.receiver
        price = terms.price
        key = await self._shipping.key_from(receiver)
        done = [Submission(await self._sent_back_by(receiver, shipment), shipment)]
        if rest.goods.parts or rest.goods.holdings:
            text = price.price if isinstance(price, ShipmentPrice) else ""
            agreed = ShippingAgreement(terms.parties.documents, text, entry.transfer.until_ms // 1000)
            done.append(await self._shipping.send(rest, receiver, agreed, key))
        return done

    async def _sent_back_by(self, receiver: str, shipment: bytes) -> bytes:
        """Ask the receiver's node to send a shipment back, and return the id of its transaction."""
        detail = f"{receiver} can send the shipment back: caretrace product receive --refuse"
        try:
            tx_id = await CANCEL_SERVICE.request(self._context.peers, receiver, shipment)
        except PeerUnreachableError as error:
            raise SupplyChainError("receiver.unreachable", f"{error}. {detail}", "shipment") from None
        if len(tx_id) != TX_ID_BYTES:
            raise SupplyChainError("receiver.unreachable", f"the node of {detail}", "shipment")
        await self._commit_waiter.wait_for(tx_id)
        return tx_id

    @CANCEL_SERVICE.handler
    async def on_cancel_request(self, peer: str, payload: bytes) -> bytes:
        """Send a shipment back because its sender says that it never left.

        Answers with the id of the transaction, or with nothing if the shipment is not from this sender.
        """
        terms = self._stock_store.shipments.terms_of(payload)
        if terms is None or (terms.parties.sender, terms.parties.receiver) != (peer, self._context.member):
            log.warning("%s wants to cancel a shipment that it did not send here", peer)
            return b""
        try:
            returned = await self._shipping.receive(payload, accept=False)
        except SupplyChainError as error:
            log.info("%s cannot cancel a shipment: %s", peer, error)
            return b""
        log.info("%s cancelled a shipment", peer)
        return returned.transaction

    async def _split(self, shipment: bytes, goods: Goods, key: bytes) -> Submission:
        async def note(tx_id: bytes) -> None:
            series = {part.series for part in goods.parts}
            self._stock_store.holdings.record_holding(
                derived_id(tx_id), series, self._stock_store.holdings.lineage_of(shipment)
            )

        tx_id = await self._submitter.submit_as_holder("product.split", Split(shipment, goods), [key], note)
        return Submission(tx_id, shipment)

    def _entry(self, shipment: bytes) -> HoldingEntry:
        entry = HOLDINGS.get(self._context.state, shipment)
        if entry is None:
            raise SupplyChainError("product.not_receiver", "there is no such shipment", "shipment")
        return entry


def _divided(shipment: bytes, entry: HoldingEntry, things: ShipmentItems) -> tuple[Goods, Goods]:
    """Return the goods that are named, and the rest of a shipment."""
    named = unit_ranges_by_series(things.units)
    if not all(contain(entry.runs_of(series), runs) for series, runs in named.items()):
        raise SupplyChainError(
            "product.not_holder", "some of these packs are not in the shipment, or are in a container", "packs"
        )
    left = {stock.series: without(stock.runs, named.get(stock.series, ())) for stock in entry.stock}
    others = tuple(holding for holding in entry.holdings if holding not in things.holdings)
    return build_transaction_goods(shipment, named, tuple(things.holdings)), build_transaction_goods(
        shipment, left, others
    )


# --- Changing what a container holds ----------------------------------------------------------------------------------


class RepackingService:
    """Changes the contents of one member's closed containers.

    The ledger only opens and closes whole containers. So the container is opened, and closed again under the same
    label.
    """

    def __init__(
        self, stock_store: StockStore, stock: StockLocator, shipping: ShippingService, commit_waiter: CommitWaiter
    ) -> None:
        self._stock_store = stock_store
        self._stock = stock
        self._shipping = shipping
        self._commit_waiter = commit_waiter

    async def put_in(self, packs: Sequence[Pack], containers: Sequence[str], sscc: str) -> list[Submission]:
        """Put goods into a container: the closed one that has this label here, or a new one.

        Raises:
            SupplyChainError: this member does not hold some of the goods, or the ledger refuses to open the container.
        """
        held = self._stock.closed_container(sscc)
        if held is None:
            return [await self._shipping.pack(packs, containers, sscc)]
        if sscc in containers:
            raise SupplyChainError(
                "request.invalid", f"the container {sscc} cannot be packed into itself", "containers"
            )
        # Looking up a long list takes a second. Use a thread, so that the node can vote meanwhile.
        return await self._refill(await trio.to_thread.run_sync(self._with, held, packs, containers), sscc)

    def _with(self, held: OwnHolding, packs: Sequence[Pack], containers: Sequence[str]) -> SelectedGoods:
        """Return the contents of a container together with more goods."""
        new = [pack for pack in packs if not _lies_in(held, self._stock.unit(pack))]
        inside_now = {self._stock_store.holdings.label_of(holding) for holding in held.entry.holdings}
        added = self._stock.select(new, [label for label in containers if label not in inside_now])
        self._stock.require_open(added.goods)
        runs = {stock.series: stock.runs for stock in held.entry.stock}
        inside = build_transaction_goods(held.holding, runs, held.entry.holdings)
        goods = Goods(inside.parts + added.goods.parts, inside.holdings + added.goods.holdings)
        return SelectedGoods(goods, tuple(dict.fromkeys((held.key, *added.keys))))

    async def take_out(self, packs: Sequence[Pack], containers: Sequence[str], sscc: str) -> list[Submission]:
        """Take goods out of a closed container, and close it again unless it is empty.

        Raises:
            SupplyChainError: the goods are not in the container, this member does not hold it, or the ledger refuses to
                open it.
        """
        return await self._refill(await trio.to_thread.run_sync(self._without, packs, containers, sscc), sscc)

    def _without(self, packs: Sequence[Pack], containers: Sequence[str], sscc: str) -> SelectedGoods:
        """Return the contents of a container without some goods."""
        held = self._stock.container(sscc)
        left = {stock.series: stock.runs for stock in held.entry.stock}
        for series, runs in unit_ranges_by_series(map(self._stock.unit, packs)).items():
            if not contain(left.get(series, ()), runs):
                raise SupplyChainError(
                    "product.not_holder", f"some of these packs are not in the container {sscc}", "packs"
                )
            left[series] = without(left[series], runs)
        inside = {self._stock_store.holdings.label_of(holding): holding for holding in held.entry.holdings}
        for label in containers:
            if label not in inside:
                detail = f"the container {label} is not in the container {sscc}"
                raise SupplyChainError("product.not_holder", detail, "containers")
        taken = {inside[label] for label in containers}
        goods = build_transaction_goods(
            held.holding, left, tuple(each for each in held.entry.holdings if each not in taken)
        )
        return SelectedGoods(goods, (held.key,))

    async def _refill(self, selection: SelectedGoods, sscc: str) -> list[Submission]:
        if not selection.goods.parts and not selection.goods.holdings:
            return [await self._shipping.unpack(sscc)]
        check_signer_count(selection.keys)
        try:
            # Do not open the container if its contents are too large for the transaction that closes it again.
            METHODS["product.pack"].form.decode(encode(PackCall(selection.goods)))
        except DecodeError:
            detail = f"the container {sscc} holds too many separate packs to be closed again: unpack it as a whole"
            raise SupplyChainError("product.too_large", detail, "sscc") from None
        opened = await self._shipping.unpack(sscc)
        await self._commit_waiter.wait_for(opened.transaction)
        return [opened, await self._shipping.close(selection, sscc)]


def _lies_in(held: OwnHolding, unit: LedgerUnitId) -> bool:
    return holds(held.entry.runs_of(unit.series), unit.number)


# --- Operations on all packs in a container ---------------------------------------------------------------------------


class ContainerDispositionService:
    """Recalls, quarantines or destroys all packs in a closed container.

    The ledger recalls, quarantines and ends units, not containers. So each operation first looks up the contents of the
    container.
    """

    def __init__(
        self,
        member: str,
        ledger: Ledger,
        stock_store: StockStore,
        stock: StockLocator,
        submitter: TransactionSubmitter,
        commit_waiter: CommitWaiter,
    ) -> None:
        self._member = member
        self._ledger = ledger
        self._stock_store = stock_store
        self._stock = stock
        self._submitter = submitter
        self._commit_waiter = commit_waiter

    def is_closed(self, sscc: str) -> bool:
        """Return whether this member knows a closed container with this label."""
        return bool(self._closed(sscc))

    def require_empty(self, sscc: str) -> None:
        """Check that this member has no goods left from an opened container.

        Raises:
            SupplyChainError: it has some, so the user must name the packs that are meant.
        """
        entries = (HOLDINGS.get(self._ledger.state, holding) for holding in self._stock_store.holdings.labelled(sscc))
        full = (entry for entry in entries if entry is not None and (entry.stock or entry.holdings))
        if any(self._stock.key_of(self._ledger.state, entry) for entry in full):
            detail = f"container {sscc} was opened, and goods from it are still here: name them individually"
            raise SupplyChainError("product.open", detail, "sscc")

    def _closed(self, sscc: str) -> list[tuple[int, bytes]]:
        """Return the closed containers with a label, each with the time at which its holder got it."""
        known = (
            (holding, HOLDINGS.get(self._ledger.state, holding))
            for holding in self._stock_store.holdings.labelled(sscc)
        )
        return [(entry.since_ms, holding) for holding, entry in known if entry is not None and entry.is_closed]

    def closed(self, sscc: str) -> list[tuple[bytes, HoldingEntry]]:
        """Return the closed container with a label and all holdings in it, even if this member has shipped it.

        Raises:
            SupplyChainError: this member knows no closed container with this label.
        """
        found = self._closed(sscc)
        if not found:
            detail = f"this member knows no closed container {sscc}: name the packs or lots that were in it"
            raise SupplyChainError("product.not_holder", detail, "sscc")
        return list(self._stock.inside([max(found)[1]]))

    async def recall(self, sscc: str, level: Level) -> list[Submission]:
        """Recall all packs in a container, as their maker or a regulator. Without serial numbers, recall their lots.

        Raises:
            SupplyChainError: this member knows no closed container with this label.
        """
        inside: dict[bytes, Runs] = defaultdict(tuple)
        for _, holding in self.closed(sscc):
            for stock in holding.stock:
                inside[stock.series] = joined(inside[stock.series], stock.runs)
        calls = []
        for series, runs in inside.items():
            entry, lot = self._stock.series_and_lot(series)
            if self._stock.has_serials(series):
                calls += [
                    Recall(lot.gtin, lot.lot, series, some, level)
                    for some in split_runs_per_transaction(without(runs, entry.recalled))
                ]
            elif lot.level is None:
                calls.append(Recall(lot.gtin, lot.lot, None, (), level))
        return [
            Submission(await self._submitter.submit_as_member("product.recall", call)) for call in dict.fromkeys(calls)
        ]

    async def quarantine(self, sscc: str, reason: Reason) -> list[Submission]:
        """Put all packs in a container into quarantine. From protocol version 3 on, it may be in transit.

        Raises:
            SupplyChainError: this member does not hold the container, or it is in another closed one. Then nothing
            changes.
        """
        calls = []
        for holding, entry in self.closed(sscc):
            for stock in entry.stock:
                series, lot = self._stock.series_and_lot(stock.series)
                if runs := without(stock.runs, series.quarantined):
                    key = self._key_for(sscc, entry, lot)
                    place = None if key is None else holding
                    calls += [
                        (key, Quarantine(place, stock.series, some, reason))
                        for some in split_runs_per_transaction(runs)
                    ]
        done = []
        for key, call in calls:
            if key is None:
                tx_id = await self._submitter.submit_as_member("product.quarantine", call)
            else:
                tx_id = await self._submitter.submit_as_holder("product.quarantine", call, [key])
            done.append(Submission(tx_id, quarantine=derived_id(tx_id)))
        return done

    def _key_for(self, sscc: str, entry: HoldingEntry, lot: LotEntry) -> bytes | None:
        """Return the key that may put the contents of a holding into quarantine.

        None if this member may do so in its own name, as their maker or a regulator.
        """
        state = self._ledger.state
        if is_member_or_successor(self._member, lot.member, state) or self._member in REGULATORS.get(state):
            return None
        key = self._stock.key_of(state, entry)
        if key is None:
            in_transit = self._stock.key_of(state, entry, arriving=True, leaving=True)
            if in_transit is not None and version_in_force(state) >= 3:
                return in_transit
            raise SupplyChainError("product.not_holder", f"this member does not hold the container {sscc} now", "sscc")
        around = self._stock.closed_around(entry)
        if around is not None:
            label = self._stock_store.holdings.label_of(around) or "around it"
            raise SupplyChainError("product.in_container", f"unpack the container {label} first", "sscc")
        return key

    async def destroy(self, sscc: str) -> list[Submission]:
        """Open a container and all containers in it, and decommission every pack as destroyed.

        Raises:
            SupplyChainError: this member does not hold the container.
        """
        key = self._stock.container(sscc).key
        inside = self.closed(sscc)
        done = list[Submission]()
        for holding, entry in inside:
            if entry.is_closed:
                tx_id = await self._submitter.submit_as_holder("product.unpack", Unpack(holding), [key])
                await self._commit_waiter.wait_for(tx_id)
                done.append(Submission(tx_id, holding))
        for holding, entry in inside:
            for part in _parts_in(holding, entry):
                tx_id = await self._submitter.submit_as_holder(
                    "product.decommission", Decommission(part, "destroyed"), [key]
                )
                done.append(Submission(tx_id, holding))
        return done


def _parts_in(holding: bytes, entry: HoldingEntry) -> Iterator[Part]:
    return (
        Part(holding, stock.series, some) for stock in entry.stock for some in split_runs_per_transaction(stock.runs)
    )


# --- A maker's statements about its lots ------------------------------------------------------------------------------


Lot = tuple[str, str]
"""A GTIN and a lot number."""


class LotAmendmentService:
    """Corrects and connects the lots of one member. Requires protocol version 3."""

    def __init__(
        self,
        ledger: Ledger,
        stock: StockLocator,
        lots: LotStockLocator,
        submitter: TransactionSubmitter,
        commit_waiter: CommitWaiter,
    ) -> None:
        self._ledger = ledger
        self._stock = stock
        self._lots = lots
        self._commit_waiter = commit_waiter
        self._submitter = submitter

    @property
    def is_supported(self) -> bool:
        """Whether the network's protocol version has these transactions."""
        return version_in_force(self._ledger.state) >= 3

    async def correct(self, pack: Pack, lot: str, expiry_s: int | None) -> Submission:
        """Move a pack, and all packs commissioned with it, to another lot. Without ``expiry_s``, the expiry stays.

        Raises:
            SupplyChainError: no such pack was commissioned, or the protocol version does not support this.
        """
        self._require_version("undo the commission instead, or recall the packs")
        name = self._stock.unit(pack).series
        _, old = self._stock.series_and_lot(name)
        call = CorrectLot(name, lot, old.expiry_s if expiry_s is None else expiry_s)
        return Submission(await self._submitter.submit_as_member("product.correct_lot", call))

    async def correct_expiry(self, lot: LotEntry, expiry_s: int) -> list[Submission]:
        """Correct a lot's expiry. The ledger fixes it while the lot has packs, so all move to another lot and back.

        Raises:
            SupplyChainError: the lot would outlast its packs, or a step has failed.
        """
        self._require_version("undo the commission instead, or recall the packs")
        all_series = self._lots.series(lot.gtin, lot.lot)
        if lot.level is not None or LOT_SERIES.get(self._ledger.state, lot_id(lot.gtin, lot.lot)) != len(all_series):
            detail = f"lot {lot.lot} keeps its expiry: it is recalled, or this node cannot list all its commissions"
            raise SupplyChainError("product.other_expiry", detail, "new_expiry_s")
        interim = f"EXPIRY-{token_hex(4)}"
        done = list[Submission]()
        try:
            for target in (interim, lot.lot):
                for series in all_series:
                    payload = CorrectLot(series, target, expiry_s)
                    done.append(Submission(await self._submitter.submit_as_member("product.correct_lot", payload)))
                    await self._commit_waiter.wait_for(done[-1].transaction)
        except SupplyChainError as error:
            error.hint = f"if packs are now in lot {interim}, move them back: product correct-lot --new-lot {lot.lot}"
            raise
        return done

    async def derive(self, lot: Lot, sources: Iterable[Lot]) -> list[Submission]:
        """State that a lot was made from others.

        Raises:
            SupplyChainError: one of the lots does not exist, or the protocol version does not support this.
        """
        self._require_version("capture a TransformationEvent instead: caretrace product capture")
        named = list(dict.fromkeys(sources))
        for gtin, number in (lot, *named):
            if LOTS.get(self._ledger.state, lot_id(gtin, number)) is None:
                raise SupplyChainError("product.no_lot", f"the ledger has no lot {number} of {gtin}", "lot")
        names = tuple(lot_id(*source) for source in named)
        calls = (Derive(lot_id(*lot), names[at : at + SOURCES_MAX]) for at in range(0, len(names), SOURCES_MAX))
        return [Submission(await self._submitter.submit_as_member("product.derive", call)) for call in calls]

    def new_sources(self, lot: Lot, sources: Iterable[Lot]) -> list[Lot]:
        """Return those sources that are on the ledger, and not yet connected with a lot."""
        state = self._ledger.state
        known = {lot_id(*lot), *SOURCE_LOTS.get(state, lot_id(*lot))}
        return [each for each in sources if lot_id(*each) not in known and LOTS.get(state, lot_id(*each))]

    def _require_version(self, instead: str) -> None:
        if not self.is_supported:
            raise SupplyChainError("product.later_version", f"this requires protocol version 3; {instead}")


# --- Undoing mistakes -------------------------------------------------------------------------------------------------


class PackOperationUndoService:
    """Undoes dispensings, decommissionings and commissions of one member, while it still has the goods."""

    def __init__(
        self,
        ledger: Ledger,
        stock_store: StockStore,
        stock: StockLocator,
        submitter: TransactionSubmitter,
        recipients: RecipientRegister,
    ) -> None:
        self._ledger = ledger
        self._recipients = recipients
        self._stock_store = stock_store
        self._stock = stock
        self._submitter = submitter

    async def undo(self, packs: Sequence[Pack], by: bytes = b"") -> list[Submission]:
        """Return packs to stock that were dispensed or decommissioned by mistake, and never left this member.

        Raises:
            SupplyChainError: one of them was neither, or was in a patient, or the protocol version lacks this.
        """
        units = [self._stock.unit(pack) for pack in packs]
        implants = await in_thread(lambda: [*map(self._recipients.implant_of_unit, units)], reads_only=True)
        if any(each and each.is_removed for each in implants):
            hint = "to send it to its manufacturer: caretrace product return"
            raise SupplyChainError("product.not_dispensed", "it was implanted and removed", "serials", hint)
        calls: dict[tuple[bytes, bytes, bytes | None], list[int]] = defaultdict(list)
        dispensed = []
        for unit in units:
            holder, ending = self._booked_out(unit)
            if ending is None:
                dispensed.append(unit)
            calls[unit.series, holder, ending].append(unit.number)
        self._require_version("return the packs instead: caretrace product return")
        await in_thread(self._recipients.end_units, dispensed, "cancelled", by)
        done = []
        for (series, holder, ending), numbers in calls.items():

            async def note(tx_id: bytes, series: bytes = series) -> None:
                self._stock_store.holdings.record_holding(derived_id(tx_id), [series])

            call = Undo(series, consecutive_runs(numbers), ending)
            tx_id = await self._submitter.submit_as_holder("product.undo", call, [holder], note)
            done.append(Submission(tx_id, derived_id(tx_id)))
        return done

    def _booked_out(self, unit: LedgerUnitId) -> tuple[bytes, bytes | None]:
        """Return the key that held a unit, and the id of its decommissioning. The id is None if it was dispensed."""
        state = self._ledger.state
        dispensed = UNITS.get(state, unit_id(*unit)).dispensed
        if dispensed is not None and self._stock_store.keys.is_own(dispensed.holder):
            return dispensed.holder, None
        for ending in self._stock_store.dispensings.endings(unit):
            entry = ENDINGS.get(state, ending)
            if entry is not None and holds(entry.part.runs, unit.number):
                return entry.holder, ending
        if self._stock_store.dispensings.endings(unit) and version_in_force(state) == 0:
            self._require_version("ask the maker for another pack")
        raise SupplyChainError(
            "product.not_dispensed", "this member neither dispensed nor decommissioned it", "serials"
        )

    def _require_version(self, instead: str) -> None:
        if version_in_force(self._ledger.state) == 0:
            raise SupplyChainError("product.later_version", instead)

    async def uncommission(self, pack: Pack) -> Submission:
        """Undo the commission of a pack and of all packs commissioned with it. This member must still have all of them.

        Raises:
            SupplyChainError: no such pack was commissioned, or the protocol version does not support this.
        """
        series = self._stock.unit(pack).series
        state = self._ledger.state
        if SERIES.get(state, series) is None:
            raise SupplyChainError("product.no_series", "no such pack was commissioned", "serial")
        self._require_version("take the packs out of use instead: caretrace product decommission")
        places = (
            (holding, HOLDINGS.get(state, holding)) for holding in self._stock_store.holdings.holdings_with(series)
        )
        runs = [(holding, entry.runs_of(series)) for holding, entry in places if entry is not None]
        parts = tuple(Part(holding, series, each) for holding, each in runs if each)
        if not parts:
            raise SupplyChainError("product.not_holder", "this member has none of these packs", "serial")
        return Submission(await self._submitter.submit_as_member("product.uncommission", Uncommission(parts)))
