"""A partner's whole file can be captured at any time, also twice: only this member's own acts are carried out."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.stock import Pack
from tests.support.epcis_captures import CASE, MADE, PALLET, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN
from tests.support.story import DAY_S
from tests.support.trading_members import OTHER_SSCC, SSCC

NORTH = [{"type": "owning_party", "source": "urn:epc:id:pgln:0614141.00001"}]
RECEIVED = {"bizStep": "receiving", "disposition": "in_progress"}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


def suppliers_file(**shipping: Any) -> list[dict[str, Any]]:
    return [
        made(range(8)),
        packed(CASE, units(range(5))),
        packed(PALLET, [CASE, *units(range(5, 8))]),
        object_event(epcList=[PALLET], destinationList=SOUTH, **shipping),
    ]


def stock(partners: Partners, member: str) -> int:
    return sum(lot["packs"] for lot in as_json(partners.houses[member].inventory.held())["lots"])


async def statuses(partners: Partners, member: str, events: list[dict[str, Any]]) -> list[str]:
    return [each.get("code", each["status"]) for each in await partners.take(member, *events)]


@pytest.mark.parametrize("shipping", [{}, {"sourceList": NORTH}], ids=["without its source", "with its source"])
def test_a_receiver_captures_its_suppliers_whole_file_and_keeps_its_stock(
    partners: Partners, shipping: dict[str, Any]
) -> None:
    events = suppliers_file(**shipping)

    async def story() -> None:
        await partners.captured("north", *events)
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        height = partners.chain.kept.head.header.height
        for _ in range(2):
            assert await statuses(partners, "south", events) == ["known"] * 4
            assert await statuses(partners, "north", events) == ["known"] * 4
        assert (stock(partners, "south"), partners.chain.kept.head.header.height) == (8, height)
        await partners.captured("south", packed(PALLET, [], action="DELETE", bizStep="unpacking"))
        again = [event | {"eventTime": "2026-12-16T10:00:00Z"} for event in events]
        assert await statuses(partners, "south", again) == ["known"] * 4
        assert stock(partners, "south") == 8
        await partners.captured("south", packed(CASE, [], action="DELETE", bizStep="unpacking"))

    partners.run(story)


def test_what_was_done_by_commands_is_known_when_the_file_comes(partners: Partners) -> None:
    events = suppliers_file()
    packs = [Pack(GTIN, f"{number:04}") for number in range(5)]

    async def story() -> None:
        await partners.captured("north", events[0])
        await partners.settled(partners.houses["north"].shipping.pack(packs, [], SSCC))
        assert await statuses(partners, "north", [events[1]]) == ["known"]
        agreed = ShippingAgreement((), "", partners.chain.time_s + DAY_S)
        await partners.settled(partners.houses["north"].shipping.ship([], [SSCC], "south", agreed))
        shipped = object_event(epcList=[CASE], destinationList=SOUTH)
        assert await statuses(partners, "north", [shipped]) == ["known"]
        await partners.captured("south", object_event(epcList=[CASE], **RECEIVED))
        later = object_event(epcList=[CASE], **RECEIVED, eventTime="2026-12-17T12:00:00Z")
        assert await statuses(partners, "south", [later]) == ["known"]
        assert (stock(partners, "north"), stock(partners, "south")) == (3, 5)

    partners.run(story)


def test_a_partners_goods_are_observed_until_the_ledger_has_them(partners: Partners) -> None:
    events = suppliers_file(sourceList=NORTH)

    async def story() -> None:
        early = await partners.take("south", *events)
        assert [(each["status"], each["observed"]) for each in early] == [("captured", ["goods"])] * 4
        assert await statuses(partners, "south", events) == ["known"] * 4
        await partners.captured("north", *events)
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        later = await partners.take("south", *events)
        assert [(each["status"], "observed" in each) for each in later] == [("known", False)] * 4
        assert stock(partners, "south") == 8

    partners.run(story)


@pytest.mark.parametrize("is_divided", [False, True], ids=["one event", "an event for each side"])
def test_packs_that_a_partner_has_relabelled_are_known_when_its_file_comes(
    partners: Partners, *, is_divided: bool
) -> None:
    shared = {"type": "TransformationEvent", "action": None, "epcList": None, "bizStep": "repackaging"}
    shared |= {"disposition": None, "transformationID": "urn:uuid:0b6f2c1e-0000-4000-8000-000000000001"}
    used = {"inputEPCList": units(range(1))}
    new = {"outputEPCList": ["urn:epc:id:sgtin:4012345.012345.1"], "ilmd": MADE["ilmd"]}
    events = [object_event(**shared | part) for part in ((used, new) if is_divided else (used | new,))]

    async def story() -> None:
        await partners.captured("north", made(range(1)), object_event(epcList=units(range(1)), destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=units(range(1)), **RECEIVED))
        await partners.captured("south", *events)
        for member in ("north", "west", "south"):
            for _ in range(2):
                assert await statuses(partners, member, events) == ["known"] * len(events)

    partners.run(story)


def test_a_suppliers_file_may_come_before_the_ledger_has_the_shipment(partners: Partners) -> None:
    place = {"readPoint": {"id": "urn:epc:id:sgln:0614141.00001.0"}}
    taken_out = packed(CASE, units(range(1)), action="DELETE", bizStep="unpacking", **place)
    boxed, closed, shipped = suppliers_file()[1:]
    events = [made(range(8)), boxed, taken_out, closed, shipped]

    async def story() -> None:
        await partners.captured("north", *events[:4])
        early = await partners.take("south", *events)
        assert [(each["status"], each.get("observed")) for each in early] == [
            ("known", None),
            *[("captured", ["partner"])] * 4,
        ]
        await partners.captured("north", shipped)
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        later = await partners.take("south", *events)
        assert [(each["status"], "observed" in each) for each in later] == [("known", False)] * 5
        assert stock(partners, "south") == 7

    partners.run(story)


def unpacked(**fields: Any) -> dict[str, Any]:
    return packed(CASE, [], action="DELETE", bizStep="unpacking", **fields)


@pytest.mark.parametrize("has_event", [True, False], ids=["received by an event", "received by a command"])
@pytest.mark.parametrize("is_whole", [True, False], ids=["whole file", "a part of it"])
def test_what_a_supplier_did_before_shipping_is_not_done_again_here(
    partners: Partners, *, has_event: bool, is_whole: bool
) -> None:
    """No event names its place. In the whole file all have the same time, as systems write that report once a day."""
    time = {} if is_whole else {"eventTime": "2026-12-16T10:00:00Z"}
    damaged = object_event(epcList=units(range(1)), bizStep="inspecting", disposition="damaged", **time)
    ended = object_event(epcList=units(range(1, 2)), bizStep="decommissioning", disposition="inactive", **time)
    before = [packed(CASE, units(range(5)), **time), unpacked(**time)]
    # Only a receiving event, or the shipment in the same file, proves that somebody else reported these.
    before += [damaged, ended] if has_event or is_whole else []
    made_all, boxed, closed, shipped = suppliers_file()
    supplied = [made_all, *before, boxed, closed, shipped] if is_whole else before

    async def story() -> None:
        await partners.captured("north", made_all, boxed, closed)
        if has_event:
            await partners.captured("north", shipped)
            await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        else:
            await partners.deliver("north", "south", [], [OTHER_SSCC])
        height = partners.chain.kept.head.header.height
        told = await partners.take("south", *supplied)
        assert {each["status"] for each in told} <= {"known", "captured"}
        assert [each["observed"] for each in told if "observed" in each] == [["partner"]] * (len(before) - 2)
        assert (stock(partners, "south"), partners.chain.kept.head.header.height) == (8, height)
        opened = packed(PALLET, [], action="DELETE", bizStep="unpacking", eventTime="2027-02-01T10:00:00Z")
        await partners.captured("south", opened, unpacked(eventTime="2027-02-01T11:00:00Z"))

    partners.run(story)


def test_of_a_product_that_the_ledger_has_packs_that_were_never_made_are_refused(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(90, 91)))
        codes = await statuses(partners, "south", suppliers_file(sourceList=NORTH))
        assert codes == ["product.not_maker", "product.no_series", "product.no_series", "captured"]

    partners.run(story)


def test_a_maker_ships_its_own_goods_from_a_partners_warehouse(partners: Partners) -> None:
    place = {"readPoint": {"id": "urn:epc:id:sgln:4012345.00000.0"}}

    async def story() -> None:
        await partners.captured("north", *suppliers_file(**place))
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        assert (stock(partners, "north"), stock(partners, "south")) == (0, 8)

    partners.run(story)


def test_a_receiver_ships_what_it_received_on_and_back(partners: Partners) -> None:
    back = [{"type": "owning_party", "destination": "urn:epc:id:pgln:0614141.00001"}]

    async def story() -> None:
        await partners.captured("north", *suppliers_file())
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        await partners.captured("south", object_event(epcList=[PALLET], destinationList=back))
        await partners.captured("north", object_event(epcList=[PALLET], **RECEIVED))
        assert (stock(partners, "north"), stock(partners, "south")) == (8, 0)

    partners.run(story)
