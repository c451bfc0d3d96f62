"""A shipment arrives in part, or never left: by the rules of both protocol versions."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.protocol.versions import RELEASED
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from tests.support.api_server import until
from tests.support.json_views import as_json
from tests.support.story import DAY_S
from tests.support.trading_members import SSCC, Traders, packs

SERIALS = [f"{number:04}" for number in range(20)]


@pytest.fixture(params=[0, RELEASED], ids=["version 0", "released version"])
def traders(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Traders]:
    traders = Traders(tmp_path, version=request.param)
    yield traders
    traders.close()


def is_newer(traders: Traders) -> bool:
    return traders.chain.genesis.body.version > 0


async def shipped(traders: Traders) -> bytes:
    """Have north ship a case of ten packs and five single ones to south."""
    north = traders.houses["north"]
    south = traders.houses["south"]
    await traders.commission(SERIALS)
    await traders.settled(north.shipping.pack(packs(SERIALS[:10]), [], SSCC))
    agreed = ShippingAgreement(("PO-1",), "12 EUR", traders.chain.time_s + 3 * DAY_S)
    done = await traders.settled(north.shipping.ship(packs(SERIALS[10:15]), [SSCC], "south", agreed))
    assert done.holding is not None
    shipment = done.holding
    await until(
        lambda: (
            south.stock_store.shipments.terms_of(shipment) is not None
            and bool(south.stock_store.holdings.labelled(SSCC))
        )
    )
    return shipment


def accepted(traders: Traders, done: list[Submission]) -> None:
    assert [traders.outcome(each).code for each in done] == ["ok"] * len(done)


def stock(house: SupplyChainComponents) -> int:
    return sum(lot["packs"] for lot in as_json(house.inventory.held())["lots"])


def test_who_missed_the_list_of_serial_numbers_gets_it_with_the_shipment(traders: Traders) -> None:
    traders.leave("south")
    traders.run(lambda: traders.commission(SERIALS))
    traders.come_back("south")
    south = traders.houses["south"]
    assert south.serials.series() == []

    async def story() -> None:
        shipment = await traders.ship("north", "south", packs(SERIALS[:5]), [])
        accepted(
            traders,
            await south.partial_shipments.receive(
                shipment, south.partial_shipments.inside(shipment, packs(SERIALS[:2]), [])
            ),
        )

    traders.run(story)

    assert stock(south) == 2


def test_a_part_is_received_and_the_rest_stays_on_its_way_or_goes_back(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]

    async def story() -> None:
        shipment = await shipped(traders)
        part = south.partial_shipments.inside(shipment, packs(SERIALS[10:13]), [SSCC])
        done = await south.partial_shipments.receive(shipment, part)
        accepted(traders, done)
        assert (stock(north), stock(south)) == (5, 13)
        rest = packs(SERIALS[13:14])[0]
        last = done[0].holding
        assert last is not None
        if is_newer(traders):
            accepted(traders, [await south.shipping.receive(shipment, accept=True)])
            assert (stock(north), stock(south)) == (5, 15)
        else:
            await until(lambda: north.stock_store.shipments.terms_of(last) is not None)
            accepted(traders, [await north.shipping.receive(last, accept=True)])
            assert (stock(north), stock(south)) == (7, 13)
        house = south if is_newer(traders) else north
        assert [step["action"] for step in as_json(house.trace.of(house.stock.unit(rest)))][:3] == [
            *("commissioned", "shipped", "received")
        ]

    traders.run(story)

    way = as_json(south.trace.of(south.stock.unit(packs(SERIALS[:1])[0])))
    assert [step["action"] for step in way] == ["commissioned", "packed", "shipped", "received"]
    assert not way[2]["came_back"]


def test_a_sender_cancels_what_never_left(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]

    async def story() -> None:
        shipment = await shipped(traders)
        done = await north.partial_shipments.cancel(
            shipment, north.partial_shipments.inside(shipment, packs(SERIALS[10:12]), [])
        )
        accepted(traders, done)
        assert (stock(north), stock(south)) == (7, 0)
        rest = done[-1].holding
        assert rest is not None
        await until(lambda: south.stock_store.shipments.terms_of(rest) is not None)
        everything = north.partial_shipments.inside(rest, [], [])
        accepted(traders, await north.partial_shipments.cancel(rest, everything))
        assert (stock(north), stock(south)) == (20, 0)
        for house, answer in ((south, south.partial_shipments.receive), (north, north.partial_shipments.cancel)):
            with pytest.raises(SupplyChainError) as refused:
                await answer(rest, everything)
            assert refused.value.code == ("product.not_receiver" if house is south else "product.not_holder")

    traders.run(story)


def test_only_the_sender_cancels_a_shipment_and_only_while_the_receiver_answers(tmp_path: Path) -> None:
    traders = Traders(tmp_path, version=0)
    north = traders.houses["north"]
    south = traders.houses["south"]

    async def story() -> None:
        shipment = await shipped(traders)
        assert await south.partial_shipments.on_cancel_request("west", shipment) == b""
        assert await south.partial_shipments.on_cancel_request("north", b"?") == b""
        gone = traders.nodes.pop("south")
        with pytest.raises(SupplyChainError) as refused:
            await north.partial_shipments.cancel(shipment, north.partial_shipments.inside(shipment, [], []))
        assert refused.value.code == "receiver.unreachable"
        traders.nodes["south"] = gone
        accepted(traders, [await south.shipping.receive(shipment, accept=True)])
        assert await south.partial_shipments.on_cancel_request("north", shipment) == b""

    traders.run(story)
    traders.close()
