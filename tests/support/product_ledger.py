"""Products on a small ledger: north makes them, the keys of others hold them, east oversees."""

from collections.abc import Sequence

from caretrace.merkle import list_tree
from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Value
from caretrace.protocol.members import AssignPrefix, SetRegulator
from caretrace.protocol.product import (
    Commission,
    Decommission,
    Dispense,
    Ending,
    Finding,
    Goods,
    Pack,
    Part,
    Recall,
    Receive,
    Resolve,
    Run,
    Ship,
    TakeBack,
    Unpack,
    series_id,
)
from caretrace.protocol.product_state import HOLDINGS, HoldingEntry
from caretrace.protocol.transaction import Transaction, derived_id
from caretrace.protocol.versions import RELEASED
from tests.support.governance_ledger import Council
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

GTIN = "00614141123452"
LOT = "A-17"
PREFIX = "0614141"
MAKER = Actor("maker's key")
WHOLESALER = Actor("wholesaler's key")
PHARMACY = Actor("pharmacy's key")
SERIALS = tuple(f"{number * 7919 % 100_003:05}" for number in range(100))
TERMS = b"t" * 32


def run(first: int, count: int = 1) -> tuple[Run, ...]:
    return (Run(first, count),)


class Supply(Council):
    """A council that has let north make products and east oversee them."""

    def __init__(self, *, version: int = RELEASED) -> None:
        super().__init__(version=version)
        self.decide(AssignPrefix("north", PREFIX, True), "north", "south", "west")
        self.decide(SetRegulator("east", True), "north", "south", "west")
        self.expiry_s = self.time_s + 365 * DAY_S

    def commissioning(
        self, serials: Sequence[str] = SERIALS, lot: str = LOT, *, gtin: str = GTIN, member: str = "north"
    ) -> Transaction:
        root = list_tree.root([list_tree.leaf_hash(serial.encode()) for serial in serials])
        arguments = Commission(gtin, lot, self.expiry_s, root, len(serials), MAKER.key)
        return self.sign("product.commission", arguments, [service(member)], member)

    def commissioned(self, serials: Sequence[str] = SERIALS, lot: str = LOT) -> tuple[bytes, bytes]:
        """Make units, and return their series and the holding that they lie in."""
        outcome = self.order(self.commissioning(serials, lot))[0]
        assert outcome.code == "ok", outcome
        root = list_tree.root([list_tree.leaf_hash(serial.encode()) for serial in serials])
        return series_id(GTIN, root), derived_id(outcome.id)

    def held(self, method: str, arguments: Value, *holders: Actor, payer: str = "west") -> Transaction:
        return self.sign(method, arguments, [*holders, service(payer)], payer)

    def by(self, holder: Actor, method: str, arguments: Value) -> Outcome:
        return self.order(self.held(method, arguments, holder))[0]

    def shipping(self, goods: Goods, sender: Actor = MAKER, receiver: Actor = WHOLESALER, days: int = 3) -> Transaction:
        arguments = Ship(goods, receiver.key, self.time_s + days * DAY_S, TERMS)
        return self.held("product.ship", arguments, sender)

    def ship(self, goods: Goods, sender: Actor = MAKER, receiver: Actor = WHOLESALER, days: int = 3) -> Outcome:
        return self.order(self.shipping(goods, sender, receiver, days))[0]

    def pack(self, goods: Goods, *holders: Actor) -> Outcome:
        return self.order(self.held("product.pack", Pack(goods), *(holders or (MAKER,))))[0]

    def unpack(self, holding: bytes, holder: Actor = MAKER) -> Outcome:
        return self.by(holder, "product.unpack", Unpack(holding))

    def receive(self, shipment: bytes, receiver: Actor = WHOLESALER, *, accept: bool = True) -> Outcome:
        return self.by(receiver, "product.receive", Receive(shipment, accept))

    def handed_over(self, goods: Goods, sender: Actor = MAKER, receiver: Actor = WHOLESALER) -> bytes:
        """Ship and receive, and return what the goods lie in now."""
        shipped = self.ship(goods, sender, receiver)
        assert shipped.code == "ok", shipped
        shipment = derived_id(shipped.id)
        assert self.receive(shipment, receiver).code == "ok"
        return shipment

    def dispense(self, holding: bytes, series: bytes, number: int, holder: Actor = MAKER) -> Outcome:
        return self.by(holder, "product.dispense", Dispense(holding, series, number, b"p" * 32))

    def take_back(self, series: bytes, number: int, holder: Actor = MAKER) -> Outcome:
        return self.by(holder, "product.take_back", TakeBack(series, number))

    def end(self, holding: bytes, series: bytes, runs: tuple[Run, ...], ending: Ending = "destroyed") -> Outcome:
        return self.by(MAKER, "product.decommission", Decommission(Part(holding, series, runs), ending))

    def recalling(
        self, series: bytes | None = None, runs: tuple[Run, ...] = (), *, level: int = 2, member: str = "north"
    ) -> Transaction:
        return self.sign("product.recall", Recall(GTIN, LOT, series, runs, level), [service(member)], member)

    def resolve(self, quarantine: bytes, finding: Finding = "cleared", member: str = "north") -> Outcome:
        return self.do("product.resolve", Resolve(quarantine, finding), [service(member)], member)

    def holding(self, holding: bytes) -> HoldingEntry:
        entry = HOLDINGS.get(self.ledger.state, holding)
        assert entry is not None
        return entry


def units(holding: bytes, series: bytes, first: int, count: int = 1) -> Goods:
    return Goods((Part(holding, series, run(first, count)),), ())


def containers(*holdings: bytes) -> Goods:
    return Goods((), holdings)
