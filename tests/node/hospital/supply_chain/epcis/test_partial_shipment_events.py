"""Events about a part of a shipment: some of it has arrived, or some of it never left."""

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from caretrace.protocol.versions import RELEASED
from node.hospital.supply_chain.epcis import comparison
from tests.support.api_server import until
from tests.support.epcis_captures import CASE, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import object_event

RECEIVED = {"bizStep": "receiving", "disposition": "in_progress"}
VOID = {"bizStep": "void_shipping", "disposition": "in_progress", "action": "DELETE"}


@pytest.fixture(params=[0, RELEASED], ids=["version 0", "released version"])
def partners(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Partners]:
    partners = Partners(tmp_path, version=request.param)
    yield partners
    partners.close()


def stock(partners: Partners, member: str) -> int:
    return sum(lot["packs"] for lot in as_json(partners.houses[member].inventory.held())["lots"])


async def shipped(partners: Partners) -> None:
    await partners.captured("north", made(range(10)), packed(CASE, units(range(5))))
    await partners.captured("north", object_event(epcList=[CASE, *units(range(5, 10))], destinationList=SOUTH))


async def told_to_south(partners: Partners) -> None:
    """In version 0, the receiver sends a cancelled shipment back. It gets the terms in the background."""
    north, south = (partners.houses[name].stock_store for name in ("north", "south"))
    await until(lambda: {*north.shipments.all()} <= {*south.shipments.all()})


def test_what_has_arrived_of_a_shipment_is_received(partners: Partners) -> None:
    async def story() -> None:
        await shipped(partners)
        (refused,) = await partners.take("south", object_event(epcList=units(range(4)), **RECEIVED))
        assert refused["code"] == "product.in_container"
        await partners.captured("south", object_event(epcList=[CASE, *units(range(5, 8))], **RECEIVED))
        assert stock(partners, "south") == 8
        later = object_event(epcList=units(range(8, 10)), **RECEIVED)
        if partners.chain.genesis.body.version > 0:
            (result,) = await partners.take("south", later)
            assert (result["status"], stock(partners, "south")) == ("captured", 10)
        else:
            with patch.object(comparison, "ANNOUNCEMENT_TRIES", 1):  # The rest has gone back, so none will come.
                (result,) = await partners.take("south", later)
            assert result["code"] == "product.not_receiver"
            await partners.captured("north", later)
            assert (stock(partners, "north"), stock(partners, "south")) == (2, 8)

    partners.run(story)


def test_a_corrected_shipment_does_not_hide_that_one_pack_is_still_here(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(10)), object_event(epcList=units(range(5)), destinationList=SOUTH))
        (result,) = await partners.take("north", object_event(epcList=units(range(6)), destinationList=SOUTH))
        assert result["code"] == "product.not_holder"
        await partners.captured("north", object_event(epcList=units(range(5, 6)), destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=units(range(6)), **RECEIVED))

    partners.run(story)
    assert (stock(partners, "north"), stock(partners, "south")) == (4, 6)


def test_packs_that_are_here_already_do_not_keep_others_from_being_received(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(10)), object_event(epcList=units(range(5)), destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=units(range(5)), **RECEIVED))
        await partners.captured("north", object_event(epcList=units(range(5, 10)), destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=units(range(10)), **RECEIVED))

    partners.run(story)
    assert stock(partners, "south") == 10


def test_what_never_left_is_the_senders_again(partners: Partners) -> None:
    async def story() -> None:
        await shipped(partners)
        await told_to_south(partners)
        void = object_event(epcList=units(range(5, 7)), **VOID)
        (result,) = await partners.take("north", void)
        assert (result["status"], stock(partners, "north")) == ("captured", 2)
        await told_to_south(partners)
        await partners.captured("north", object_event(epcList=units(range(5, 8)), **VOID))
        assert stock(partners, "north") == 3
        await partners.captured("south", object_event(epcList=[CASE, *units(range(8, 10))], **RECEIVED))
        (result,) = await partners.take("north", object_event(epcList=[CASE], **VOID))
        assert result["code"] == "product.not_holder"

    partners.run(story)
