"""A shipment is on its way while its receiver merges into another member."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from node.hospital.supply_chain.epcis.comparison import EventActorResolver
from node.hospital.supply_chain.operations import ShippingAgreement
from tests.support.api_server import until
from tests.support.governance_ledger import merge
from tests.support.json_views import as_json
from tests.support.story import DAY_S
from tests.support.trading_members import Traders, packs


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    made = Traders(tmp_path)
    yield made
    made.close()


@pytest.mark.parametrize("was_announced", [True, False])
def test_the_successor_receives_it(traders: Traders, was_announced: bool) -> None:
    north = traders.houses["north"]
    south = traders.nodes["south"]
    chain = traders.chain

    async def ship() -> bytes:
        await traders.commission(["A1"])
        chain.is_holding = not was_announced
        shipped = await north.shipping.ship(
            packs(["A1"]), [], "south", ShippingAgreement(("PO-1",), "", chain.time_s + DAY_S)
        )
        await until(lambda: bool(south.supply_chain.stock_store.shipments.terms_of(shipped.holding)) == was_announced)
        return shipped.holding

    shipment = traders.run(ship)
    traders.leave("south")
    chain.followers = [each for each in chain.followers if each not in south.supply_chain.workers]
    chain.is_holding = False
    chain.order_held()
    merge(chain, "south", "west")
    traders.houses["west"].close()
    chain.followers = [each for each in chain.followers if each not in traders.houses["west"].workers]
    west = traders.houses["west"] = traders.nodes["west"].with_key_of(south).supply_chain
    west.stock_store.adopt(south.folder / "trade" / "book.db")

    assert EventActorResolver(north, chain.kept).is_shipped(
        "west", packs(["A1"]), []
    )  # So its shipping event is known.

    async def receive() -> None:
        await until(lambda: west.stock_store.shipments.terms_of(shipment) is not None)
        await traders.settled(west.shipping.receive(shipment, accept=True))

    traders.run(receive)

    assert [(each["to"], each["status"]) for each in as_json(west.inventory.shipments())] == [("south", "received")]
