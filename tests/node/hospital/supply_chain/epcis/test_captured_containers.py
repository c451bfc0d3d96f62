"""What partners tell of closed containers: it is true of the packs in them, or it is refused."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.keys.did import encode_did
from node.hospital.supply_chain.stock import Pack
from tests.support.epcis_captures import CASE, PALLET, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor

PIA = encode_did(Actor("pia").key)
HELD = {"bizStep": "holding", "disposition": "recalled"}
LOT_CLASS = "urn:epc:class:lgtin:0614141.012345.A-17"
KIND = "urn:epc:idpat:sgtin:0614141.012345.*"
CARETRACE = {"caretrace": "urn:caretrace:"}


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


async def verdicts(partners: Partners, numbers: range) -> set[str]:
    judge = partners.houses["west"].verification.judge
    return {str((await judge(Pack(GTIN, f"{number:04}"))).verdict) for number in numbers}


async def nested(partners: Partners, *, is_delivered: bool) -> None:
    """Have north pack 0 to 9 into a case, this and 10 to 14 on a pallet, leave 15 to 19 open, and ship the pallet."""
    await partners.captured(
        "north", made(range(20)), packed(CASE, units(range(10))), packed(PALLET, [CASE, *units(range(10, 15))])
    )
    if is_delivered:
        await partners.captured("north", object_event(epcList=[PALLET], destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=[PALLET], bizStep="receiving", disposition="in_progress"))


@pytest.mark.parametrize(
    ("fate", "verdict"),
    [
        ({"bizStep": "inspecting", "disposition": "damaged"}, "quarantined"),
        ({"bizStep": "holding", "disposition": "recalled"}, "recalled"),
        ({"bizStep": "destroying", "disposition": "destroyed", "action": "DELETE"}, "quarantined"),
        ({"bizStep": "destroying", "disposition": "destroyed"}, "quarantined"),
    ],
)
def test_what_happens_to_a_container_happens_to_all_packs_in_it(
    partners: Partners, fate: dict[str, str], verdict: str
) -> None:
    async def story() -> None:
        await nested(partners, is_delivered=False)
        await partners.captured("north", object_event(epcList=[PALLET], **fate))
        assert await verdicts(partners, range(15)) == {verdict}
        assert await verdicts(partners, range(15, 20)) == {"genuine"}

    partners.run(story)


def test_a_maker_recalls_a_container_that_it_has_shipped(partners: Partners) -> None:
    async def story() -> None:
        await nested(partners, is_delivered=True)
        (refused,) = await partners.take("south", object_event(epcList=[CASE], **HELD))
        assert refused["code"] == "product.not_authority"
        await partners.captured("north", object_event(epcList=[CASE], **HELD))
        assert await verdicts(partners, range(10)) == {"recalled"}
        assert await verdicts(partners, range(10, 20)) == {"genuine"}

    partners.run(story)


def test_what_cannot_be_done_to_a_container_is_refused_by_name(partners: Partners) -> None:
    damaged = {"bizStep": "inspecting", "disposition": "damaged"}
    ended = {"bizStep": "decommissioning", "disposition": "inactive", "action": "DELETE"}
    giving = {"@context": CARETRACE, "caretrace:patient": PIA, "bizStep": "dispensing", "disposition": "dispensed"}

    async def story() -> None:
        await nested(partners, is_delivered=True)
        results = await partners.take(
            "south",
            object_event(epcList=[CASE], **damaged),
            object_event(epcList=[PALLET], **damaged),
            object_event(epcList=[PALLET], **ended),
            object_event(epcList=[PALLET], **giving),
            object_event(epcList=["urn:epc:id:sscc:0614141.1234567899"], **damaged),
            packed(PALLET, [CASE], action="OBSERVE", **damaged),
            object_event(epcList=None, quantityList=[{"epcClass": LOT_CLASS, "quantity": 3}], **damaged),
            object_event(epcList=None, quantityList=[{"epcClass": KIND, "quantity": 3}], disposition="recalled"),
        )
        assert [each["code"] for each in results] == [
            *["product.in_container"] * 4,
            "product.not_holder",
            "product.in_container",
            *["epcis.incomplete"] * 2,
        ]
        assert await verdicts(partners, range(20)) == {"genuine"}
        await partners.captured("south", packed(PALLET, [], action="DELETE", bizStep="unpacking"))
        # The label of a container that was emptied ends, and nothing else.
        await partners.captured("south", object_event(epcList=[PALLET], **ended))
        assert await verdicts(partners, range(20)) == {"genuine"}
        (refused,) = await partners.take("south", object_event(epcList=[PALLET], bizStep="destroying"))
        assert refused["code"] == "product.open"
        await partners.captured("south", object_event(epcList=[CASE], **damaged))
        assert await verdicts(partners, range(10)) == {"quarantined"}

    partners.run(story)


def test_single_things_leave_a_container_and_join_it(partners: Partners) -> None:
    def out(children: list[str], hour: int) -> dict[str, object]:
        time = f"2026-12-17T{hour}:00:00Z"
        return packed(PALLET, children, action="DELETE", bizStep="unpacking", eventTime=time)

    async def story() -> None:
        await nested(partners, is_delivered=True)
        height = partners.chain.kept.head.header.height
        await partners.captured("south", out(units(range(10, 11)), 10))
        assert partners.chain.kept.head.header.height == height + 2
        (again,) = await partners.take("south", out(units(range(10, 11)), 11))
        (refused,) = await partners.take("south", out(units(range(3, 4)), 12))
        assert (again["status"], refused["code"]) == ("known", "product.not_holder")
        counted = {"childQuantityList": [{"epcClass": LOT_CLASS, "quantity": 3}]}
        (refused,) = await partners.take("south", out([], 12) | counted)
        assert refused["code"] == "epcis.incomplete"
        await partners.captured("south", packed(PALLET, units(range(10, 11)), eventTime="2027-02-01T13:00:00Z"))
        await partners.captured("south", out([CASE], 14))
        (pallet,) = (
            each for each in as_json(partners.houses["south"].inventory.held())["containers"] if each["packs"] == 5
        )
        assert pallet["containers"] == 0

    partners.run(story)
