"""What the ledger cannot prove is kept all the same, and says so in a field of its own."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from node.hospital.supply_chain.epcis.store import parse_event_query
from node.hospital.supply_chain.stock import Pack
from tests.support.epcis_captures import PALLET, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN

CASES = [f"urn:epc:id:sgtin:0614141.112345.C{number}" for number in range(3)]
FOREIGN = ["urn:epc:id:sgtin:9506000.013435.1", "urn:epc:id:sgtin:9506000.013435.2"]
FOREIGN_PALLET = "urn:epc:id:sscc:9506000.1234567890"
STRANGER = [{"type": "owning_party", "destination": "urn:epc:id:pgln:9506000.00001"}]
RECEIVED = {"bizStep": "receiving", "disposition": "in_progress"}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


async def outcomes(partners: Partners, member: str, *events: dict[str, Any]) -> list[tuple[str, list[str]]]:
    results = await partners.take(member, *events)
    return [(each.get("code", each["status"]), each.get("observed", [])) for each in results]


def stock(partners: Partners, member: str) -> int:
    return sum(lot["packs"] for lot in as_json(partners.houses[member].inventory.held())["lots"])


async def verdicts(partners: Partners, numbers: range) -> set[str]:
    judge = partners.houses["west"].verification.judge
    return {str((await judge(Pack(GTIN, f"{number:04}"))).verdict) for number in numbers}


def test_events_about_goods_of_others_are_kept_as_observations(partners: Partners) -> None:
    async def story() -> None:
        height = partners.chain.kept.head.header.height
        told = await outcomes(
            partners,
            "south",
            made(range(0), epcList=FOREIGN),
            packed(FOREIGN_PALLET, FOREIGN),
            object_event(epcList=[FOREIGN_PALLET], destinationList=SOUTH),
            object_event(epcList=[FOREIGN_PALLET], **RECEIVED),
            packed(FOREIGN_PALLET, [], action="DELETE", bizStep="unpacking"),
            object_event(epcList=FOREIGN[:1], bizStep="inspecting", disposition="damaged"),
            object_event(epcList=FOREIGN[1:], disposition="recalled", bizStep="holding"),
        )
        assert told == [("captured", ["goods"])] * 7
        assert partners.chain.kept.head.header.height == height

    partners.run(story)


def test_goods_that_leave_the_members_are_observed_and_stay_genuine(partners: Partners) -> None:
    async def story() -> None:
        told = await outcomes(
            partners,
            "north",
            made(range(3)),
            object_event(epcList=units(range(1)), destinationList=STRANGER),
            object_event(epcList=units(range(1, 2)), destinationList=None),
            object_event(epcList=units(range(9, 10)), destinationList=STRANGER),
        )
        assert told == [
            ("captured", []),
            ("captured", ["receiver"]),
            ("captured", ["receiver"]),
            ("product.no_series", []),
        ]
        assert await verdicts(partners, range(3)) == {"genuine"}

    partners.run(story)


def test_of_a_mixed_event_the_part_that_the_ledger_follows_is_carried_out(partners: Partners) -> None:
    damaged = {"bizStep": "inspecting", "disposition": "damaged"}

    async def story() -> None:
        await partners.captured("north", made(range(3)))
        told = await outcomes(partners, "north", object_event(epcList=[*FOREIGN, *units(range(2))], **damaged))
        assert told == [("captured", ["goods"])]
        assert await verdicts(partners, range(2)) == {"quarantined"}
        assert await verdicts(partners, range(2, 3)) == {"genuine"}

    partners.run(story)


def test_a_case_with_an_sgtin_stands_for_the_packs_in_it(partners: Partners) -> None:
    async def story() -> None:
        told = await outcomes(
            partners,
            "north",
            made(range(9)),
            packed(CASES[0], units(range(4))),
            packed(CASES[1], units(range(4, 8))),
            packed(CASES[0], units(range(1)), action="DELETE", bizStep="unpacking"),
            packed(PALLET, CASES[:2]),
            object_event(epcList=[PALLET], destinationList=SOUTH),
        )
        assert told == [("captured", []), *[("captured", ["container"])] * 3, *[("captured", [])] * 2]
        assert stock(partners, "north") == 2
        await partners.captured("south", object_event(epcList=[PALLET], **RECEIVED))
        assert stock(partners, "south") == 7
        # South knows what is in the cases once it has its supplier's file.
        await partners.take("south", packed(CASES[0], units(range(1, 4))), packed(CASES[1], units(range(4, 8))))
        await partners.captured("south", packed(PALLET, [], action="DELETE", bizStep="unpacking"))
        damaged = object_event(epcList=CASES[:1], bizStep="inspecting", disposition="damaged")
        await partners.captured("south", damaged)
        assert await verdicts(partners, range(1, 4)) == {"quarantined"}
        assert await verdicts(partners, range(4, 8)) == {"genuine"}

    partners.run(story)


def test_a_case_keeps_its_packs_when_only_things_without_serial_numbers_leave_it(partners: Partners) -> None:
    leaflets = [{"epcClass": "urn:epc:class:lgtin:9506000.013435.A", "quantity": 3}]

    async def story() -> None:
        await partners.captured("north", made(range(3)), packed(CASES[0], units(range(3)), childQuantityList=leaflets))
        await partners.captured("north", packed(CASES[0], [], action="DELETE", childQuantityList=leaflets))
        await partners.captured("north", object_event(epcList=CASES[:1], destinationList=SOUTH))

    partners.run(story)

    assert stock(partners, "north") == 0


def test_an_error_can_be_declared_on_an_event_that_is_not_here(partners: Partners) -> None:
    wrong = {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z", "reason": "did_not_occur"}}

    async def story() -> None:
        assert await outcomes(partners, "north", made(range(3)) | wrong) == [("captured", [])]
        # What is known to be wrong before it comes is not carried out.
        assert await outcomes(partners, "north", made(range(3))) == [("captured", ["declared_wrong"])]
        assert await outcomes(partners, "north", made(range(3)), made(range(3)) | wrong) == [
            ("known", ["declared_wrong"]),
            ("known", []),
        ]
        assert stock(partners, "north") == 0

    partners.run(story)


def test_events_keep_the_names_that_their_senders_give_them(partners: Partners) -> None:
    name = "urn:uuid:374d95fc-9457-4a51-bd6a-0bba133845a8"

    async def story() -> None:
        (first,) = await partners.captured("north", made(range(3), eventID=name))
        (again,) = await partners.take("north", made(range(3)))
        assert (first["eventID"], again["eventID"], again["hash"]) == (name, name, first["hash"])

    partners.run(story)

    store = partners.captures["north"].store
    query = parse_event_query([("EQ_eventID", name)])
    (found,) = store.select(query.condition, query.values, query.order, 10)
    assert store.find(found.id) == store.find(name) == found
    assert found.content["eventID"] == name


def test_new_container_labels_are_no_goods_that_the_ledger_lacks(partners: Partners) -> None:
    async def story() -> None:
        alone = made(range(2)) | {"epcList": [PALLET]}
        with_packs = made(range(2)) | {"epcList": [*units(range(2)), PALLET]}
        with_foreign_packs = made(range(2)) | {"epcList": [*FOREIGN, PALLET]}
        told = await outcomes(partners, "north", alone, with_packs, with_foreign_packs)
        assert told == [("captured", []), ("captured", []), ("captured", ["goods"])]

    partners.run(story)
