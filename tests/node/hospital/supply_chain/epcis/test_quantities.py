"""Goods without serial numbers, which events name by LGTIN and quantity. North makes them, and south is a hospital."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.product import lot_id
from node.hospital.supply_chain.epcis import quantities
from node.hospital.supply_chain.epcis.store import parse_event_query
from tests.support.api_server import until
from tests.support.epcis_captures import CASE, SOUTH, Partners, made, packed
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

PIA = encode_did(Actor("pia").key)
FOR_PIA = {"urn:caretrace:patient": PIA}
EXPIRY = {"cbvmda:itemExpirationDate": "2029-06-30"}
NORTHS_PLACE = {"readPoint": {"id": "urn:epc:id:sgln:0614141.00777.0"}}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


def screws(quantity: float | None, lot: str = "S-9", **more: str) -> list[dict[str, Any]]:
    return [
        {"epcClass": f"urn:epc:class:lgtin:0614141.012345.{lot}"} | ({"quantity": quantity} if quantity else {}) | more
    ]


def event(step: str, quantity: float | None, **fields: Any) -> dict[str, Any]:
    plain = {"bizStep": step, "disposition": None, "epcList": None, "quantityList": screws(quantity)}
    return object_event(**plain | fields)


def new(quantity: int, **fields: Any) -> dict[str, Any]:
    return event("commissioning", quantity, **{"action": "ADD", "ilmd": EXPIRY} | fields)


def order(number: int) -> dict[str, Any]:
    return {"bizTransactionList": [{"type": "po", "bizTransaction": f"urn:epc:id:gdti:0614141.00002.{number}"}]}


def stock(partners: Partners, member: str, lot: str = "S-9") -> int:
    return sum(each.packs for each in partners.houses[member].inventory.held().lots if each.lot == lot)


async def outcomes(partners: Partners, member: str, *events: dict[str, Any]) -> list[str]:
    results = await partners.take(member, *events)
    assert "!LOT!" not in json.dumps(results)
    return [" ".join([each.get("code", each["status"]), *each.get("observed", [])]) for each in results]


async def outcome_without_shipment(partners: Partners, receiving: dict[str, Any]) -> list[str]:
    """South waits only briefly for a shipment that nobody has sent."""
    with patch.object(quantities, "ANNOUNCEMENT_TRIES", 2):
        return await outcomes(partners, "south", receiving)


def test_a_lot_is_made_packed_shipped_received_in_parts_given_out_and_recalled(partners: Partners) -> None:
    norths = [
        new(20, **NORTHS_PLACE),
        packed(CASE, [], childQuantityList=screws(8), **NORTHS_PLACE),
        event("shipping", 13, epcList=[CASE], destinationList=SOUTH, **NORTHS_PLACE),
    ]

    async def story() -> None:
        assert await outcomes(partners, "north", *norths) == ["captured"] * 3
        assert await outcomes(partners, "north", *norths) == ["known"] * 3
        query = parse_event_query([("MATCH_epcClass", screws(1)[0]["epcClass"]), ("EQ_bizStep", "shipping")])
        (found,) = partners.captures["north"].store.select(query.condition, query.values, query.order, query.per_page)
        assert (found.content["quantityList"], len(found.transactions)) == (screws(13), 2)
        assert stock(partners, "north") == 7, "13 in all: the case has 8 of them"
        await partners.captured("south", event("receiving", 10, epcList=[CASE]))
        assert stock(partners, "south") == 10
        assert await outcome_without_shipment(partners, event("receiving", 4)) == ["product.not_receiver"]
        await partners.captured("south", event("receiving", 2))
        await partners.captured("north", event("void_shipping", 1))
        await partners.take("south", *norths)
        assert (stock(partners, "north"), stock(partners, "south")) == (8, 12), "the supplier's file moves nothing"

        await partners.captured(
            "south",
            packed(CASE, [], action="DELETE", bizStep="unpacking", childQuantityList=screws(3)),
            event("dispensing", 2, **FOR_PIA),
            event("dispensing", 1, **{"urn:caretrace:ward": "Ward 3"}),
            event("receiving", 1, disposition="returned", **FOR_PIA),
            event("inspecting", 1, disposition="damaged"),
            event("destroying", 2),
        )
        assert stock(partners, "south") == 8
        too_many = [event("dispensing", count, **FOR_PIA) for count in (4, 1e300)]
        assert await outcomes(partners, "south", *too_many) == ["product.not_holder"] * 2
        await partners.captured("north", event("holding", None, disposition="recalled"))
        assert await outcomes(partners, "south", event("dispensing", 1, **FOR_PIA)) == ["product.recalled"]
        here = partners.houses["south"].inventory.of_lot(lot_id(GTIN, "S-9")).here
        assert (here.recalled_packs, here.recalled, here.patients, here.wards) == (8, [], [PIA], ["Ward 3"])

    partners.run(story)


def test_a_receiving_event_takes_only_the_shipment_that_its_documents_name(partners: Partners) -> None:
    async def story() -> None:
        sent = [event("shipping", 3, destinationList=SOUTH, **order(number)) for number in (1, 2)]
        await partners.captured("north", new(9), *sent)
        await until(lambda: len(partners.houses["south"].arrivals.shipments_in_transit()) == 2)

        await partners.captured("south", event("receiving", 3, **order(2)))

        assert await outcome_without_shipment(partners, event("accepting", 3, **order(2))) == ["product.not_receiver"]
        (left,) = partners.houses["south"].arrivals.listed().shipments
        assert left.documents == [order(1)["bizTransactionList"][0]["bizTransaction"]]

    partners.run(story)


def test_what_is_no_number_of_packs_or_not_this_members_act_changes_nothing_and_says_so(partners: Partners) -> None:
    earlier = {"eventTime": "2026-12-16T10:00:00+01:00"}

    async def story() -> None:
        await partners.captured("north", new(9), event("shipping", 5, destinationList=SOUTH))
        await partners.captured("south", event("receiving", 5))
        assert await outcomes(
            partners,
            "north",
            event("shipping", 1, quantityList=screws(1.5, uom="KGM"), destinationList=SOUTH),
            event("shipping", 1, quantityList=screws(1, "S-1"), destinationList=SOUTH),
            event("destroying", None),
            new(3, quantityList=screws(3, "S-2"), ilmd=None),
            made(range(3), quantityList=screws(3, "A-17")),
        ) == ["captured packs", "captured goods", "epcis.incomplete", "captured lot", "captured"]
        others = event("destroying", 1, **NORTHS_PLACE), event("destroying", 1, **earlier), new(4)
        assert await outcomes(partners, "south", *others) == ["captured partner", "captured partner", "known"]
        assert [stock(partners, "north"), stock(partners, "south"), stock(partners, "north", "A-17")] == [4, 5, 3]

    partners.run(story)


def test_the_recall_of_a_case_stops_the_whole_lot_and_what_was_made_from_it(partners: Partners) -> None:
    kits = {"inputQuantityList": screws(4), "outputQuantityList": screws(2, "K-1"), "ilmd": EXPIRY}

    async def story() -> None:
        assembled = event("assembling", None, type="TransformationEvent", action=None, quantityList=None, **kits)
        await partners.captured("north", new(9), assembled, packed(CASE, [], childQuantityList=screws(2)))
        assert (stock(partners, "north"), stock(partners, "north", "K-1")) == (5, 2)

        await partners.captured("north", object_event(epcList=[CASE], bizStep="holding", disposition="recalled"))

        assert [each.recalled for each in partners.houses["north"].inventory.held().lots] == [True, True]

    partners.run(story)
