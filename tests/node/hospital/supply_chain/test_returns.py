"""Unusable packs only go back to their maker, losses are reported, and so are packs given out while cut off."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.product import lot_id
from caretrace.protocol.versions import RELEASED
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.stock import SupplyChainError
from tests.support.api_server import operating, services_of, until
from tests.support.json_views import as_json
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S
from tests.support.trading_members import SSCC, Traders, packs

PACKS = packs(SERIALS := [f"{number:04}" for number in range(6)])


@pytest.fixture
def traders(tmp_path, request):
    traders = Traders(tmp_path, version=getattr(request, "param", RELEASED))
    yield traders
    traders.close()


async def refusal(act):
    with pytest.raises(SupplyChainError) as refused:
        await act
    return refused.value.code


async def supplied(traders):
    await traders.commission(SERIALS)
    await traders.deliver("north", "south", PACKS, [])
    await traders.settled(traders.houses["south"].shipping.pack(PACKS[:3], [], SSCC))
    return traders.houses["north"], traders.houses["south"], traders.houses["west"]


@pytest.mark.parametrize("traders", [2, 3], indirect=True)
def test_a_case_with_a_recalled_pack_only_goes_back(traders):
    async def story():
        north, *_ = await supplied(traders)
        await north.dispensing.recall(GTIN, LOT, PACKS[:1], 1)
        assert await refusal(traders.ship("south", "west", [], [SSCC])) == "product.only_back"
        await traders.deliver("south", "west", PACKS[3:], [])
        await traders.deliver("south", "north", [], [SSCC])
        assert as_json(north.trace.of(north.stock.unit(PACKS[0])))[-1]["action"] == "received"
        assert await refusal(traders.ship("north", "west", [], [SSCC])) == "product.only_back"

    traders.run(story)


def test_a_maker_does_not_approve_a_return_to_the_key_of_another(traders):
    async def story():
        north, south, west = await supplied(traders)
        await north.dispensing.recall(GTIN, LOT, [], 1)
        agreed = ShippingAgreement((), "", traders.chain.time_s + DAY_S)
        selling = south.shipping.send(
            south.stock.select([], [SSCC]), "north", agreed, west.stock_store.keys.new_key(0), back=True
        )
        assert await refusal(selling) == "receiver.unreachable"

    traders.run(story)


def test_the_receiver_reports_one_pack_as_missing_and_the_sender_the_rest(traders):
    async def story():
        north, south, west = await supplied(traders)
        shipment = await traders.ship("south", "west", PACKS[3:5], [SSCC])
        assert await refusal(north.partial_shipments.report_loss(shipment)) == "product.not_holder"
        await west.dispensing.quarantine(PACKS[:1], "missing")
        await south.partial_shipments.report_loss(shipment)
        assert (
            sorted(serial for case in as_json(north.quarantines.waiting()) for serial in case["serials"]) == SERIALS[:5]
        )
        assert await refusal(west.partial_shipments.report_loss(shipment)) == "product.quarantined"

    traders.run(story)


def test_a_recall_finds_the_patient_who_got_a_pack_while_the_node_was_cut_off(traders, tmp_path):
    pia = Actor("pia").key
    lot = lot_id(GTIN, LOT)

    async def story():
        north, south, _ = await supplied(traders)
        await north.dispensing.recall(GTIN, LOT, [], 1)
        await until(lambda: bool(as_json(north.inventory.of_lot(lot))["holders"]))
        await traders.settled(south.dispensing.dispense(PACKS[5], pia, given_s=traders.chain.time_s - 60))
        await until(
            lambda: as_json(north.inventory.of_lot(lot))["holders"] == [{"member": "south", "held": 5, "dispensed": 1}]
        )
        assert as_json(south.inventory.of_lot(lot))["here"]["patients"] == [encode_did(pia)]
        async with operating(services_of(traders.nodes["north"], traders.chain), tmp_path / "s") as client:
            (seen,) = (await client.get(f"/v1/products/lots/{GTIN}/{LOT}")).json()["given_unusable"]
        assert (seen["serial"], seen["reason"]) == ("0005", "recalled")

    traders.run(story)
