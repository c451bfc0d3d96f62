"""What the words of GS1's vocabulary do to goods, whichever kind of event says them, and whose act they tell of."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from node.hospital.supply_chain.stock import Pack
from tests.support.epcis_captures import CASE, SOUTH, Partners, made, packed, units
from tests.support.json_views import as_json
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor

NORTHS_PLACE = {"readPoint": {"id": "urn:epc:id:sgln:0614141.00777.0"}}
LOT = [{"epcClass": "urn:epc:class:lgtin:0614141.012345.A-17", "quantity": 3}]
ORDER = [{"type": "po", "bizTransaction": "urn:epc:id:gdti:0614141.00002.PO-1"}]


@pytest.fixture
def partners(tmp_path: Path) -> Iterator[Partners]:
    partners = Partners(tmp_path)
    yield partners
    partners.close()


async def verdicts(partners: Partners, numbers: range) -> list[str]:
    judge = partners.houses["west"].verification.judge
    return [str((await judge(Pack(GTIN, f"{number:04}"))).verdict) for number in numbers]


async def outcomes(partners: Partners, member: str, *events: dict[str, Any]) -> list[tuple[str, list[str]]]:
    results = await partners.take(member, *events)
    return [(each.get("code", each["status"]), each.get("observed", [])) for each in results]


def stock(partners: Partners, member: str) -> int:
    return sum(lot["packs"] for lot in as_json(partners.houses[member].inventory.held())["lots"])


def seen(number: int, **fields: Any) -> dict[str, Any]:
    event = {"epcList": units(range(number, number + 1)), "bizStep": "inspecting", "disposition": None}
    return object_event(**event | fields)


@pytest.mark.parametrize("step", ["shipping", "consigning", "departing"])
def test_goods_are_shipped_by_any_step_that_means_so_and_any_event_that_names_them(
    partners: Partners, step: str
) -> None:
    sent = {"bizStep": step, "destinationList": SOUTH}
    arrived = {"bizStep": "accepting", "disposition": "in_progress"}

    async def story() -> None:
        await partners.captured("north", made(range(6)), packed(CASE, units(range(3))))
        await partners.captured(
            "north",
            packed(CASE, units(range(3)), action="OBSERVE", **sent),
            seen(3, type="TransactionEvent", bizTransactionList=ORDER, **sent),
            seen(4, **sent),
        )
        assert stock(partners, "north") == 1
        # The same goods once more, on behalf of their order.
        again = seen(4, type="TransactionEvent", bizTransactionList=ORDER, bizStep=step)
        assert await outcomes(partners, "north", again) == [("known", [])]
        assert await outcomes(partners, "north", seen(4, bizStep="accepting")) == [("known", [])]
        await partners.captured("south", seen(4, bizStep="arriving"))
        assert stock(partners, "south") == 0
        await partners.captured("south", object_event(epcList=[CASE, *units(range(3, 5))], **arrived))
        assert (stock(partners, "south"), stock(partners, "north")) == (5, 1)

    partners.run(story)


def test_goods_that_nobody_may_use_for_now_are_put_into_quarantine(partners: Partners) -> None:
    words = ["damaged", "needs_replacement", "no_pedigree_match", "non_conformant", "non_sellable_other", "stolen"]
    words += ["unavailable", "unknown"]
    in_capitals = "URN:EPC:ID:SGTIN:0614141.012345.0010"

    async def story() -> None:
        await partners.captured("north", made(range(12)))
        await partners.captured("north", *(seen(number, disposition=word) for number, word in enumerate(words)))
        assert await verdicts(partners, range(9)) == ["quarantined"] * 8 + ["genuine"]
        await partners.captured("north", made(range(20, 21), disposition="non_sellable_other"))
        assert await verdicts(partners, range(20, 21)) == ["quarantined"]
        await partners.captured("north", seen(0, epcList=[in_capitals], disposition="damaged"))
        assert await verdicts(partners, range(10, 12)) == ["quarantined", "genuine"]
        # They stay there until their maker or a regulator clears them, whatever later events say.
        fit = [seen(number, disposition="conformant") for number in (0, 8)]
        assert await outcomes(partners, "north", *fit) == [("captured", ["condition"]), ("captured", [])]
        assert await verdicts(partners, range(1)) == ["quarantined"]

    partners.run(story)


def test_an_event_gives_out_or_takes_back_all_its_packs_or_none(partners: Partners) -> None:
    patient = {"@context": {"caretrace": "urn:caretrace:"}, "caretrace:patient": encode_did(Actor("pia").key)}
    given = patient | {"bizStep": "dispensing", "disposition": "dispensed"}
    returned = {"bizStep": "receiving", "disposition": "returned"}

    async def story() -> None:
        await partners.captured("north", made(range(3)), seen(2, disposition="damaged"))
        aside = await outcomes(partners, "north", object_event(epcList=units(range(3)), **given))
        assert (aside, await verdicts(partners, range(2))) == ([("product.quarantined", [])], ["genuine"] * 2)
        await partners.captured("north", object_event(epcList=units(range(2)), **given))
        never_given = await outcomes(partners, "north", object_event(epcList=units(range(3)), **returned))
        assert (never_given, await verdicts(partners, range(2))) == ([("product.not_dispensed", [])], ["dispensed"] * 2)
        await partners.captured("north", object_event(epcList=units(range(2)), **returned))

    partners.run(story)


def test_a_pack_that_was_tested_is_out_of_use_and_may_be_reported_as_destroyed_later(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(2)))
        await partners.captured("north", seen(0, bizStep="sampling"))
        assert (await verdicts(partners, range(2)), stock(partners, "north")) == (["quarantined", "genuine"], 1)
        ended = seen(0, bizStep="destroying", disposition="destroyed", action="DELETE")
        assert await outcomes(partners, "north", ended) == [("known", [])]

    partners.run(story)


def test_what_a_partner_did_at_its_own_place_changes_nothing_here(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(3)), object_event(epcList=units(range(3)), destinationList=SOUTH))
        before = {"eventTime": "2026-12-10T10:00:00Z", **NORTHS_PLACE}
        history = [
            seen(0, bizStep="receiving", **before),
            seen(0, disposition="damaged", **before),
            seen(1, bizStep="destroying", **before),
            seen(2, bizStep="dispensing", disposition="dispensed", **before),
        ]
        told = [("known", []), *[("captured", ["partner"])] * 3]
        assert await outcomes(partners, "south", *history) == told
        assert stock(partners, "south") == 0
        await partners.captured("south", object_event(epcList=units(range(3)), bizStep="receiving", disposition=None))
        assert await outcomes(partners, "south", *history) == [("known", each) for _, each in told]
        assert (await verdicts(partners, range(3)), stock(partners, "south")) == (["genuine"] * 3, 3)

    partners.run(story)


@pytest.mark.parametrize("version", [0, 1])
def test_packs_that_arrive_together_are_received_by_one_event_each(tmp_path: Path, version: int) -> None:
    partners = Partners(tmp_path, version=version)

    def each(numbers: range, step: str) -> list[dict[str, Any]]:
        return [seen(number, bizStep=step) for number in numbers]

    async def story() -> None:
        await partners.captured("north", made(range(8)), object_event(epcList=units(range(8)), destinationList=SOUTH))
        await partners.captured("north", *each(range(6, 8), "void_shipping"))
        assert (stock(partners, "north"), stock(partners, "south")) == (2, 0)
        of_order = {"type": "TransactionEvent", "bizTransactionList": ORDER}
        last = [seen(3, bizStep="accepting"), seen(4, bizStep="receiving", **of_order)]
        misprint = seen(99, bizStep="receiving")
        *results, refused = await partners.take("south", *each(range(3), "receiving"), *last, misprint)
        assert refused["code"] == "product.no_series"
        assert all(result["transactions"] for result in results)
        assert stock(partners, "south") == 5
        assert await outcomes(partners, "south", *each(range(3), "receiving"), *last) == [("known", [])] * 5

    partners.run(story)
    partners.close()


def test_the_maker_acts_on_what_a_partner_found(partners: Partners) -> None:
    souths = {"readPoint": {"id": "urn:epc:id:sgln:4012345.00001.0"}}

    async def story() -> None:
        await partners.captured("north", made(range(2)), object_event(epcList=units(range(2)), destinationList=SOUTH))
        await partners.captured("south", object_event(epcList=units(range(2)), bizStep="receiving", disposition=None))
        await partners.captured("north", seen(0, disposition="damaged", **souths))
        assert await verdicts(partners, range(2)) == ["quarantined", "genuine"]

    partners.run(story)


def test_one_misprint_does_not_keep_the_other_packs_in_use(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(5)))
        recalled = object_event(epcList=units(range(3, 7)), bizStep="holding", disposition="recalled")
        damaged = object_event(epcList=units(range(2, 3)) + units(range(8, 9)), bizStep=None, disposition="damaged")
        first, second = await partners.take("north", recalled, damaged)
        assert (first["status"], first["observed"]) == (second["status"], second["observed"]) == ("captured", ["goods"])
        assert "nobody has commissioned 0005, 0006" in first["detail"]
        assert await verdicts(partners, range(5)) == ["genuine", "genuine", "quarantined", "recalled", "recalled"]
        assert await outcomes(partners, "north", seen(9, disposition="damaged")) == [("product.no_series", [])]
        lots = [{"epcClass": LOT[0]["epcClass"].replace("A-17", lot)} for lot in ("A-71", "A-17")]
        both = object_event(epcList=None, quantityList=lots, bizStep="holding", disposition="recalled")
        assert await outcomes(partners, "north", both) == [("captured", ["goods"])]
        assert await verdicts(partners, range(5)) == ["recalled"] * 5

    partners.run(story)


def test_a_number_of_packs_is_no_substitute_for_their_names(partners: Partners) -> None:
    def some(**fields: Any) -> dict[str, Any]:
        return object_event(**{"epcList": None, "quantityList": LOT, "disposition": None} | fields)

    async def story() -> None:
        await partners.captured("north", made(range(5)))
        assert await outcomes(
            partners,
            "north",
            some(destinationList=SOUTH),
            some(bizStep="receiving"),
            some(bizStep="dispensing"),
            some(bizStep="sampling"),
            some(bizStep="inspecting", disposition="non_conformant"),
            some(bizStep="storing"),
        ) == [*[("captured", ["packs"])] * 2, *[("epcis.incomplete", [])] * 3, ("captured", [])]
        assert stock(partners, "north") == 5

    partners.run(story)
