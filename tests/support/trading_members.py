"""Members that trade, over one real ledger on disk: north makes, south sells on, west is a hospital, east oversees."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.operations import goods
from caretrace.protocol.block import Outcome
from caretrace.protocol.members import AssignPrefix, Change, Propose, SetRegulator, VoteOn
from caretrace.protocol.transaction import decode_transaction, derived_id
from caretrace.protocol.versions import RELEASED
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import Pack
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.servers.api.recipient_operations import record_or_submit
from tests.support.api_server import until
from tests.support.governance_ledger import organisation
from tests.support.live_node import LiveChain, MemberNode
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.story import DAY_S

SSCC = "106141412345678908"
OTHER_SSCC = "106141412345678915"


class Traders:
    """Four members' nodes; who is taken out of ``nodes`` does not answer the others."""

    def __init__(self, folder: Path, *, version: int = RELEASED) -> None:
        self.folder = folder
        self.chain = LiveChain(folder, version=version)
        names = [member.name for member in self.chain.genesis.body.members]
        self.nodes = {name: MemberNode(name, folder / name, self.chain) for name in names}
        for node in self.nodes.values():
            node.peers.nodes = self.nodes
        self.houses = {name: node.supply_chain for name, node in self.nodes.items()}
        self.decide(AssignPrefix("north", PREFIX, True))
        self.decide(SetRegulator("east", True))
        self.expiry_s = self.chain.time_s + 365 * DAY_S

    def leave(self, name: str) -> None:
        """Stop a member's node."""
        self.houses.pop(name).close()
        del self.nodes[name]

    def come_back(self, name: str) -> None:
        """Start a member's node again, with its files."""
        self.nodes[name] = MemberNode(name, self.folder / name, self.chain)
        self.nodes[name].peers.nodes = self.nodes
        self.houses[name] = self.nodes[name].supply_chain

    def decide(self, change: Change) -> None:
        proposed = self.chain.do("network.propose", Propose(change, None), [organisation("north")], "north")
        for member in ("south", "west"):
            vote = VoteOn(derived_id(proposed.id), True)
            assert self.chain.do("network.vote", vote, [organisation(member)], member).code == "ok"

    def run[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Do something while all houses work."""

        async def main() -> T:
            async with trio.open_nursery() as nursery:
                for house in self.houses.values():
                    for follower in house.workers:
                        nursery.start_soon(follower.run)
                done = await work()
                nursery.cancel_scope.cancel()
            return done

        return trio.run(main)

    def outcome(self, done: Submission) -> Outcome:
        place = self.chain.kept.locate(done.transaction)
        assert place is not None
        return self.chain.kept.outcome(*place)

    def payer(self, done: Submission) -> str:
        """The member that paid for a call."""
        place = self.chain.kept.locate(done.transaction)
        assert place is not None
        return decode_transaction(self.chain.kept.block(place[0]).envelopes[place[1]]).body.payer

    async def settled(self, done: Awaitable[Submission]) -> Submission:
        """Wait for an act, and see that the ledger took it."""
        settled = await done
        assert self.outcome(settled).code == "ok", self.outcome(settled)
        return settled

    async def commission(self, serials: list[str], lot: str = LOT) -> Submission:
        return await self.settled(self.houses["north"].shipping.commission(GTIN, lot, self.expiry_s, serials))

    async def ship(self, sender: str, receiver: str, packs: list[Pack], containers: list[str]) -> bytes:
        """Ship, and wait until the receiver has been told."""
        agreed = ShippingAgreement(("PO-1",), "12 EUR", self.chain.time_s + 3 * DAY_S)
        shipped = await self.settled(self.houses[sender].shipping.ship(packs, containers, receiver, agreed))
        assert shipped.holding is not None
        shipment = shipped.holding
        await until(lambda: self.houses[receiver].stock_store.shipments.terms_of(shipment) is not None)
        return shipment

    async def deliver(self, sender: str, receiver: str, packs: list[Pack], containers: list[str]) -> Submission:
        """Ship and receive."""
        shipment = await self.ship(sender, receiver, packs, containers)
        return await self.settled(self.houses[receiver].shipping.receive(shipment, accept=True))

    def close(self) -> None:
        for house in self.houses.values():
            house.close()
        self.chain.close()


def packs(serials: list[str]) -> list[Pack]:
    return [Pack(GTIN, serial) for serial in serials]


async def implant(house: SupplyChainComponents, pack: Pack, patient: bytes) -> Submission:
    """Implant a device from the stock."""
    (submitted,) = await record_or_submit(goods.Implant(**pack._asdict(), patient=encode_did(patient)), house)
    return submitted


async def implant_by_lot(house: SupplyChainComponents, lot: str, patient: bytes) -> None:
    """Implant a device whose serial number is unknown."""
    await record_or_submit(goods.Implant(gtin=GTIN, lot=lot, patient=encode_did(patient), serial_unknown=True), house)


def unconfirm(house: SupplyChainComponents, pack: Pack) -> None:
    """Make an implant one of release 0.5.0, which did not record whether it was scanned."""
    item = house.recipients.of_unit(house.stock.unit(pack))
    assert item is not None
    house.recipients.store.change(update=[replace(item, is_unconfirmed=True)])
