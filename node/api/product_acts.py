"""The forms of the acts on goods that an operator can request. Each form also carries its act out."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any

import msgspec
import trio

from caretrace.protocol import gs1
from caretrace.protocol.ids import IdKind
from caretrace.protocol.product import SERIES_UNITS_MAX, Ending, Finding, Level, Reason
from node.api.replies import person, typed
from node.supply_chain.lot_stock import Preference
from node.supply_chain.operations import Agreement
from node.supply_chain.parts import SupplyChain
from node.supply_chain.sending import Submission
from node.supply_chain.serials import is_placeholder, placeholders
from node.supply_chain.stock import Pack, TradeError

PACKS_MAX = 50_000
ISSUED_MAX = 500
MISPRINTS_SHOWN_MAX = 10

_Text = Annotated[str, msgspec.Meta(max_length=128)]


class _Form(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True):
    """The base of all requests."""


class _Numbers(_Form, frozen=True, kw_only=True):
    """Packs of one product, by serial number. With ``lot``, packs of another lot are refused."""

    gtin: _Text
    serials: Annotated[list[_Text], msgspec.Meta(max_length=PACKS_MAX)] = []
    lot: _Text | None = None

    def numbered(self) -> list[Pack]:
        """Return the packs one by one, in the form in which they are compared."""
        if not self.serials:
            raise TradeError("request.invalid", "name the packs' serial numbers", "serials")
        gtin, lot = gs1.gtin(self.gtin), None if self.lot is None else gs1.lot(self.lot)
        return [Pack(gtin, gs1.serial(serial), lot) for serial in self.serials]


class Packs(_Numbers, frozen=True, kw_only=True):
    """The same, or a ``quantity`` of packs of a lot that has no serial numbers."""

    quantity: Annotated[int, msgspec.Meta(ge=1, le=SERIES_UNITS_MAX)] | None = None

    def counted_lot(self) -> tuple[str, str]:
        """Return GTIN and lot of a quantity, in the form in which they are compared."""
        if self.serials or self.lot is None:
            raise TradeError("request.invalid", "a quantity requires a lot, and no serial numbers", "quantity")
        return gs1.gtin(self.gtin), gs1.lot(self.lot)

    def each(self, trade: SupplyChain, preference: Preference, inside: bytes | None = None) -> list[Pack]:
        """Return the packs one by one. A quantity is taken from the unpacked stock, or from ``inside`` a holding."""
        if self.quantity is None:
            return self.numbered()
        return trade.lot_stock.choose(*self.counted_lot(), self.quantity, preference, inside)


class Goods(_Form, frozen=True, kw_only=True):
    """Packs, and containers by their labels."""

    packs: Annotated[list[Packs], msgspec.Meta(max_length=256)] = []
    containers: Annotated[list[_Text], msgspec.Meta(max_length=64)] = []

    def all_packs(self, trade: SupplyChain, inside: bytes | None = None) -> list[Pack]:
        """Return the packs of all products."""
        counted = [packs.counted_lot() for packs in self.packs if packs.quantity is not None]
        if len(set(counted)) < len(counted):
            raise TradeError("request.invalid", "give one quantity for each lot", "packs")
        return [pack for packs in self.packs for pack in packs.each(trade, "usable first", inside)]

    def labels(self) -> list[str]:
        """Return the containers' SSCCs."""
        return [gs1.sscc(label) for label in self.containers]


class Commission(Packs, frozen=True, kw_only=True):
    """New packs, in the order in which they will be packed; ``expiry_s`` is the last second of their use."""

    expiry_s: int

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        if self.lot is None:
            raise TradeError("request.invalid", "name the lot of the packs", "lot")
        if self.quantity is not None:
            return [await trade.desk.commission(*self.counted_lot(), self.expiry_s, placeholders(self.quantity))]
        serials = [pack.serial for pack in self.numbered()]
        if any(map(is_placeholder, serials)):
            raise TradeError("product.serials", "this form is reserved for packs without serial numbers", "serials")
        return [await trade.desk.commission(gs1.gtin(self.gtin), gs1.lot(self.lot), self.expiry_s, serials)]


class Packing(Goods, frozen=True, kw_only=True):
    """The goods for a container, and its label.

    If there is a closed container with this label, they are added to it.
    """

    sscc: _Text

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return await trade.contents.put_in(self.all_packs(trade), self.labels(), gs1.sscc(self.sscc))


class Unpack(Goods, frozen=True, kw_only=True):
    """A container to open. If goods are named, take out only these, and keep the rest closed."""

    sscc: _Text

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        labels, sscc = self.labels(), gs1.sscc(self.sscc)
        if self.packs or labels:
            packs = self.all_packs(trade, trade.stock.container(sscc).holding)
            return await trade.contents.take_out(packs, labels, sscc)
        return [await trade.desk.unpack(sscc)]


class Ship(Goods, frozen=True, kw_only=True):
    """Goods to ship to a member. ``until_s`` is the last second in which it can accept them."""

    to: _Text
    until_s: int
    documents: Annotated[list[_Text], msgspec.Meta(max_length=16)] = []
    price: _Text = ""

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        agreed = Agreement(tuple(self.documents), self.price, self.until_s)
        return [await trade.desk.ship(self.all_packs(trade), self.labels(), self.to, agreed)]


class Receive(Goods, frozen=True, kw_only=True):
    """A shipment to accept or to send back. If goods are named, only these have arrived."""

    shipment: _Text
    accept: bool = True

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        shipment = typed(IdKind.HOLDING, self.shipment, "shipment")
        packs, labels = self.all_packs(trade, shipment), self.labels()
        if not packs and not labels:
            return [await trade.desk.receive(shipment, accept=self.accept)]
        if not self.accept:
            raise TradeError("request.invalid", "a shipment, or what is left of it, is sent back as a whole", "accept")
        return await trade.answers.receive(shipment, trade.answers.inside(shipment, packs, labels))


class Cancel(Goods, frozen=True, kw_only=True):
    """A shipment that never left. If goods are named, only these did not leave."""

    shipment: _Text

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        shipment = typed(IdKind.HOLDING, self.shipment, "shipment")
        goods = trade.answers.inside(shipment, self.all_packs(trade, shipment), self.labels())
        return await trade.answers.cancel(shipment, goods)


class Loss(_Form, frozen=True, kw_only=True):
    """A shipment that was lost or stolen on its way."""

    shipment: _Text

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return await trade.answers.report_loss(typed(IdKind.HOLDING, self.shipment, "shipment"))


class Single(_Form, frozen=True, kw_only=True):
    """One pack. If its lot has no serial numbers, the lot is enough.

    With ``lot`` or ``expiry`` (``YYMMDD``, as in its barcode), it is refused if the ledger has other values.
    """

    gtin: _Text
    serial: _Text | None = None
    lot: _Text | None = None
    expiry: _Text | None = None

    def lot_name(self) -> tuple[str, str]:
        """Return GTIN and lot of a pack without a serial number, in the form in which they are compared."""
        if self.lot is None:
            raise TradeError("request.invalid", "name the serial number, or at least the lot", "serial")
        return gs1.gtin(self.gtin), gs1.lot(self.lot)

    def pack(self, of_lot: Callable[[str, str], Pack] | None = None) -> Pack:
        """Return the pack in the form in which packs are compared. ``of_lot`` finds one that has no serial number."""
        if self.serial is not None:
            lot = None if self.lot is None else gs1.lot(self.lot)
            return Pack(gs1.gtin(self.gtin), gs1.serial(self.serial), lot, self.expiry)
        if of_lot is None:
            raise TradeError("request.invalid", "name the serial number", "serial")
        return of_lot(*self.lot_name())._replace(expiry=self.expiry)

    def from_stock(self, trade: SupplyChain) -> Pack:
        """Return the pack, or any usable one of its lot if these have no serial numbers."""
        return self.pack(lambda gtin, lot: trade.lot_stock.to_give(gtin, lot, 1)[0])


class Dispense(Single, frozen=True, kw_only=True):
    """A pack to dispense, and the patient's DID."""

    patient: _Text

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return [await trade.counter.dispense(self.from_stock(trade), person(self.patient, "patient"))]


class Issue(Packs, frozen=True, kw_only=True):
    """Packs for a ward."""

    ward: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        if (self.quantity or len(self.serials)) > ISSUED_MAX:
            raise TradeError("request.invalid", f"a ward gets at most {ISSUED_MAX} packs at once", "serials")
        packs = trade.lot_stock.to_give(*self.counted_lot(), self.quantity) if self.quantity else self.numbered()
        return await trade.counter.issue(packs, self.ward)


class Implant(Single, frozen=True, kw_only=True):
    """An implanted device, and the patient's DID. With ``serial_unknown``, only its lot is noted, without a call."""

    patient: _Text
    serial_unknown: bool = False

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        patient = person(self.patient, "patient")
        if self.serial is None and self.serial_unknown and trade.lot_stock.has_serials(*self.lot_name()):
            trade.implants.note_by_lot(*self.lot_name(), self.expiry, patient)
            return []
        return [await trade.implants.implant(self.from_stock(trade), patient)]


class TakeBack(Single, frozen=True, kw_only=True):
    """A pack that was dispensed here and was brought back. Without a serial number, also the patient who had it."""

    patient: _Text | None = None

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        if self.serial is not None or self.patient is None:
            return [await trade.counter.take_back(self.pack())]
        patient = person(self.patient, "patient")
        if trade.implants.remove_by_lot(*self.lot_name(), patient):
            return []
        pack = self.pack(lambda gtin, lot: trade.lot_stock.given_to(gtin, lot, patient)[0])
        return [await trade.counter.take_back(pack)]


class Undo(Packs, frozen=True, kw_only=True):
    """Packs that were dispensed or decommissioned here by mistake, and never left.

    A quantity means the last ones that a ``patient`` or a ``ward`` got, or else the last decommissioned ones.
    """

    patient: _Text | None = None
    ward: _Text | None = None

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        if len({self.patient, self.ward} - {None}) > (self.quantity is not None):
            raise TradeError("request.invalid", "name a patient or a ward, and only with a quantity", "quantity")
        if self.quantity is None:
            return await trade.mistakes.undo(self.numbered())
        lot = self.counted_lot()
        if self.patient is not None:
            recipient = person(self.patient, "patient")
            if self.quantity == 1 and trade.implants.remove_by_lot(*lot, recipient):
                return []
        elif self.ward is not None:
            recipient = trade.book.ward(self.ward)
        else:
            return await trade.mistakes.undo(trade.lot_stock.ended_last(*lot, self.quantity))
        return await trade.mistakes.undo(trade.lot_stock.given_to(*lot, recipient, self.quantity))


class Uncommission(Single, frozen=True, kw_only=True):
    """One of the packs of a mistaken commission."""

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return [await trade.mistakes.uncommission(self.pack(trade.lot_stock.commissioned_last))]


class CorrectLot(Single, frozen=True, kw_only=True):
    """One of the packs that were commissioned with a wrong lot number, and the right one."""

    new_lot: _Text
    new_expiry_s: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)] | None = None

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        pack = self.pack(trade.lot_stock.commissioned_last)
        return [await trade.lots.correct(pack, gs1.lot(self.new_lot), self.new_expiry_s)]


class Lot(_Form, frozen=True, kw_only=True):
    """A lot of a product."""

    gtin: _Text
    lot: _Text

    def name(self) -> tuple[str, str]:
        """Return GTIN and lot number in the form in which they are compared."""
        return gs1.gtin(self.gtin), gs1.lot(self.lot)


class Derive(Lot, frozen=True, kw_only=True):
    """A lot, and the lots that it was made from."""

    sources: Annotated[list[Lot], msgspec.Meta(min_length=1, max_length=64)]

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return await trade.lots.derive(self.name(), [source.name() for source in self.sources])


class Scan(Single, frozen=True, kw_only=True):
    """A pack that somebody has in hand here."""

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return [await trade.counter.scan(self.pack())]


class Decommission(Packs, frozen=True, kw_only=True):
    """Packs that will never be used."""

    ending: Ending

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return await trade.counter.decommission(self.each(trade, "quarantined first"), self.ending)


class Quarantine(Packs, frozen=True, kw_only=True):
    """Packs to put into quarantine."""

    reason: Reason

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return await _without_misprints(
            trade,
            self.each(trade, "usable only"),
            lambda packs: trade.counter.put_aside(packs, self.reason),
            "in quarantine",
        )


class Resolve(_Form, frozen=True, kw_only=True):
    """The decision about packs in quarantine."""

    quarantine: _Text
    finding: Finding

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        return [await trade.counter.resolve(typed(IdKind.QUARANTINE, self.quarantine, "quarantine"), self.finding)]


class Recall(_Form, frozen=True, kw_only=True):
    """A lot to recall, or some packs of it."""

    gtin: _Text
    lot: _Text
    level: Level
    serials: Annotated[list[_Text], msgspec.Meta(max_length=PACKS_MAX)] = []

    async def act(self, trade: SupplyChain) -> list[Submission]:
        """Carry out the request."""
        gtin, lot = gs1.gtin(self.gtin), gs1.lot(self.lot)
        packs = [Pack(gtin, gs1.serial(serial), lot) for serial in self.serials]
        return await _without_misprints(
            trade, packs, lambda packs: trade.counter.recall(gtin, lot, packs, self.level), "recalled"
        )


async def _without_misprints(
    trade: SupplyChain, packs: list[Pack], stop: Callable[[list[Pack]], Awaitable[list[Submission]]], done_to: str
) -> list[Submission]:
    """Stop packs from being used, even if some of the named packs do not exist.

    Raises:
        TradeError: some packs are unknown; the others were stopped. Or nothing could be done.
    """
    refused = await trio.to_thread.run_sync(_misprints, trade, packs)
    known = [pack for pack in packs if pack not in refused]
    if not refused or not known:
        return await stop(packs)
    for done in await stop(known):
        await trade.settlement.wait_for(done.transaction)
    first, serials = next(iter(refused.values())), [pack.serial for pack in refused]
    named = ", ".join(serials[:MISPRINTS_SHOWN_MAX]) + (", …" if len(serials) > MISPRINTS_SHOWN_MAX else "")
    detail = f"{len(refused)} of {len(packs)} packs are not on the ledger as named: {named}. The others are {done_to}"
    raise TradeError(first.code, detail, first.field)


def _misprints(trade: SupplyChain, packs: list[Pack]) -> dict[Pack, TradeError]:
    """Return the packs that are not on the ledger as named, each with the reason."""
    refused: dict[Pack, TradeError] = {}
    for pack in packs:
        try:
            trade.stock.unit(pack)
        except TradeError as error:
            refused[pack] = error
    return refused


FORMS: dict[str, Any] = {
    "commission": Commission,
    "pack": Packing,
    "unpack": Unpack,
    "ship": Ship,
    "receive": Receive,
    "cancel": Cancel,
    "dispense": Dispense,
    "issue": Issue,
    "implant": Implant,
    "take-back": TakeBack,
    "undo": Undo,
    "uncommission": Uncommission,
    "scan": Scan,
    "decommission": Decommission,
    "quarantine": Quarantine,
    "resolve": Resolve,
    "recall": Recall,
    "lost": Loss,
    "correct-lot": CorrectLot,
    "derive": Derive,
}
