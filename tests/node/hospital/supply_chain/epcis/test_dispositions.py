"""What events say about the condition of goods: recalled, damaged, dispensed in part, now or for good."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.members import AssignPrefix
from caretrace.protocol.product import lot_id
from caretrace.protocol.transaction import decode_transaction
from caretrace.protocol.versions import RELEASED
from node.hospital.member.workers import CommittedBlock
from node.hospital.supply_chain.epcis.parsing import goods_in_uris
from node.hospital.supply_chain.stock import Pack
from node.ledger.execution.transition import trail_index_entries
from storage.snapshot import backfill_block, verify_backfill_block
from tests.support.api_server import until
from tests.support.epcis_captures import CASE, SOUTH, Partners, made, packed, units
from tests.support.governance_ledger import merge
from tests.support.json_views import as_json
from tests.support.live_node import all_is_done
from tests.support.partner_documents import object_event
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.snapshot_imports import drop_old_blocks

pytestmark = pytest.mark.slow

PIA = encode_did(Actor("pia").key)
GIVING = {"@context": {"caretrace": "urn:caretrace:"}, "caretrace:patient": PIA, "bizStep": "dispensing"}
BACK = [{"type": "owning_party", "destination": "urn:epc:id:pgln:0614141.00001"}]
SOUTHS = "urn:epc:id:sgtin:4012345.012345"
SOUTHS_GTIN = "04012345123456"
HELD = {"bizStep": "holding", "disposition": "recalled"}

# From version 3 on, the ledger recalls the lots made from a recalled lot. Before, their maker quarantines them.
before_inherited_recalls = pytest.mark.parametrize("partners", [2], indirect=True)


@pytest.fixture
def partners(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Partners]:
    partners = Partners(tmp_path, version=getattr(request, "param", RELEASED))
    yield partners
    partners.close()


async def verdict(partners: Partners, number: int) -> str:
    judge = partners.houses["west"].verification.judge
    return str((await judge(Pack(GTIN, f"{number:04}"))).verdict)


async def code(partners: Partners, member: str, event: dict[str, Any]) -> str:
    (result,) = await partners.take(member, event)
    return str(result.get("code", result["status"]))


async def delivered(partners: Partners) -> None:
    """Have south hold packs 0 to 4 in a case, and 5 to 9 open."""
    await partners.captured("north", made(range(10)), packed(CASE, units(range(5))))
    await partners.captured("north", object_event(epcList=[CASE, *units(range(5, 10))], destinationList=SOUTH))
    received = {"bizStep": "receiving", "disposition": "in_progress"}
    await partners.captured("south", object_event(epcList=[CASE, *units(range(5, 10))], **received))


def test_goods_that_are_reported_as_recalled_move_on_and_no_recall_starts(partners: Partners) -> None:
    returning = object_event(epcList=[CASE], disposition="recalled", destinationList=BACK)

    async def story() -> None:
        await delivered(partners)
        assert await code(partners, "south", returning) == "product.not_recalled"
        assert await code(partners, "south", object_event(epcList=[CASE], **HELD)) == "product.not_authority"
        await partners.captured("north", object_event(epcList=[CASE], **HELD))
        height = partners.chain.kept.head.header.height
        await partners.captured("south", object_event(epcList=[CASE], **HELD))
        assert partners.chain.kept.head.header.height == height
        await partners.captured("south", returning)
        await partners.captured("north", object_event(epcList=[CASE], bizStep="receiving", disposition="recalled"))
        assert (await verdict(partners, 0), await verdict(partners, 5)) == ("recalled", "genuine")
        assert as_json(partners.houses["north"].inventory.held())["containers"][0]["packs"] == 5

    partners.run(story)


def test_a_lasting_condition_takes_effect_and_ends_only_where_the_ledger_ends_it(partners: Partners) -> None:
    def lasting(number: int, **words: list[str]) -> dict[str, Any]:
        step = {"bizStep": "inspecting", "disposition": "in_progress"}
        return object_event(epcList=units(range(number, number + 1)), persistentDisposition=words, **step)

    async def story() -> None:
        await delivered(partners)
        assert await code(partners, "south", lasting(5, set=["damaged", "needs_replacement"])) == "captured"
        assert await verdict(partners, 5) == "quarantined"
        assert await code(partners, "south", lasting(6, set=["recalled"])) == "product.not_recalled"
        assert await code(partners, "south", lasting(5, unset=["damaged"])) == "product.quarantined"
        assert await code(partners, "south", lasting(6, unset=["damaged"])) == "captured"
        assert await code(partners, "south", lasting(6, set=["completeness_verified"])) == "captured"
        assert await verdict(partners, 6) == "genuine"
        await partners.captured("north", object_event(epcList=units(range(6, 7)), **HELD))
        assert await code(partners, "south", lasting(6, unset=["recalled"])) == "product.recalled"

    partners.run(story)


def test_a_pack_that_is_dispensed_in_part_stays_here_and_a_recall_finds_the_patient(partners: Partners) -> None:
    south = partners.houses["south"]

    def giving(number: int, disposition: str, **fields: str) -> dict[str, Any]:
        return object_event(epcList=units(range(number, number + 1)), **GIVING, disposition=disposition, **fields)

    async def story() -> None:
        await delivered(partners)
        assert await code(partners, "south", giving(5, "partially_dispensed")) == "captured"
        assert await verdict(partners, 5) == "genuine"
        assert as_json(south.inventory.of_lot(lot_id(GTIN, LOT)))["here"]["patients"] == [PIA]
        assert await code(partners, "south", giving(0, "partially_dispensed")) == "product.in_container"
        assert await code(partners, "south", giving(5, "dispensed")) == "captured"
        assert await verdict(partners, 5) == "dispensed"
        later = giving(5, "partially_dispensed", eventTime="2026-12-18T10:00:00Z")
        assert await code(partners, "south", later) == "product.already_dispensed"
        claimed = object_event(epcList=units(range(6, 7)), bizStep="storing", disposition="dispensed")
        assert await code(partners, "south", claimed) == "epcis.incomplete"

    partners.run(story)


def test_damaged_goods_are_in_quarantine_when_they_are_shipped_back(partners: Partners) -> None:
    async def story() -> None:
        await delivered(partners)
        event = object_event(epcList=units(range(5, 6)), disposition="damaged", destinationList=BACK)
        await partners.captured("south", event)
        assert (await verdict(partners, 5), await verdict(partners, 6)) == ("quarantined", "genuine")

    partners.run(story)


def test_damaged_goods_go_through_a_wholesaler_only_to_their_maker(partners: Partners) -> None:
    partners.decide(AssignPrefix("west", "7012345", True))
    wholesaler = [{"type": "possessing_party", "destination": "urn:epc:id:pgln:7012345.00000"}]
    damaged = {"epcList": units(range(5, 6)), "disposition": "damaged"}

    async def story() -> None:
        await delivered(partners)
        (result,) = await partners.take("south", object_event(**damaged, destinationList=wholesaler))
        assert (result["code"], await verdict(partners, 5)) == ("product.only_back", "quarantined")
        assert "in quarantine now" in result["detail"]
        await partners.captured("south", object_event(**damaged, destinationList=wholesaler + BACK))
        assert [each["to"] for each in as_json(partners.houses["south"].inventory.shipments()) if each["until"]] == [
            "north"
        ]

    partners.run(story)


@pytest.mark.parametrize(
    ("partners", "member", "result"),
    [(2, "west", "product.not_holder"), (RELEASED, "west", "captured"), (RELEASED, "south", "captured")],
    indirect=["partners"],
)
def test_sender_or_receiver_reports_a_case_as_stolen_on_its_way(partners: Partners, member: str, result: str) -> None:
    async def story() -> None:
        await delivered(partners)
        await partners.ship("south", "west", [], goods_in_uris([CASE]).containers)
        assert (
            await code(partners, member, object_event(epcList=[CASE], bizStep="holding", disposition="stolen"))
            == result
        )
        assert (await verdict(partners, 4) == "quarantined") == (result == "captured")

    partners.run(story)


def test_packs_are_dispensed_to_a_ward_by_its_name(partners: Partners) -> None:
    ward = {name: value for name, value in GIVING.items() if name != "caretrace:patient"} | {"caretrace:ward": "Ward 3"}

    async def story() -> None:
        await delivered(partners)
        event = object_event(epcList=units(range(5, 10)), **ward, disposition="partially_dispensed")
        assert await code(partners, "south", event) == "epcis.incomplete"
        await partners.captured("south", object_event(epcList=units(range(5, 10)), **ward, disposition="dispensed"))
        here = as_json(partners.houses["south"].inventory.of_lot(lot_id(GTIN, LOT)))["here"]
        assert here == {
            "held": 5,
            "recalled": [],
            "recalled_packs": 0,
            "patients": [],
            "possibly": [],
            "wards": ["Ward 3"],
        }

    partners.run(story)


def repackaged(number: int, **fields: Any) -> dict[str, Any]:
    """Pack ``number`` gets a label of south's; the new pack has the same serial number."""
    event = {"type": "TransformationEvent", "action": None, "epcList": None, "disposition": None}
    ilmd = {"cbvmda:lotNumber": "S-1", "cbvmda:itemExpirationDate": "2029-06-30"}
    new = {"outputEPCList": [f"{SOUTHS}.{number:04}"], "bizStep": "repackaging", "ilmd": ilmd}
    return object_event(**event | {"inputEPCList": units(range(number, number + 1))} | new | fields)


async def is_souths(partners: Partners, number: int) -> bool:
    shown = as_json(await partners.houses["west"].verification.judge(Pack(SOUTHS_GTIN, f"{number:04}")))
    return shown["verdict"] == "genuine"


def test_a_pack_gets_a_new_label_only_if_it_could_be_dispensed(partners: Partners) -> None:
    later = {"cbvmda:lotNumber": "S-2", "cbvmda:itemExpirationDate": "2029-07-31"}

    async def story() -> None:
        await delivered(partners)
        await partners.captured("north", object_event(epcList=units(range(6, 7)), **HELD))
        damaged = object_event(epcList=units(range(7, 8)), bizStep="inspecting", disposition="damaged")
        await partners.captured("south", damaged)
        assert await code(partners, "south", repackaged(0)) == "product.in_container"
        assert await code(partners, "south", repackaged(5, inputEPCList=[CASE])) == "product.in_container"
        assert await code(partners, "south", repackaged(6)) == "product.recalled"
        assert await code(partners, "south", repackaged(7)) == "product.quarantined"
        assert await code(partners, "south", repackaged(8, ilmd=later)) == "product.wrong_expiry"
        assert not [number for number in range(10) if await is_souths(partners, number)]
        assert await code(partners, "south", repackaged(8)) == "captured"
        assert (await is_souths(partners, 8), await verdict(partners, 8)) == (True, "quarantined")
        assert await code(partners, "south", repackaged(8, eventTime="2026-12-18T10:00:00Z")) == "known"

    partners.run(story)


def test_a_pack_stays_in_use_if_the_ledger_refuses_the_one_made_from_it(partners: Partners) -> None:
    earlier = {"cbvmda:lotNumber": "S-1", "cbvmda:itemExpirationDate": "2029-05-31"}

    async def story() -> None:
        await delivered(partners)
        assert await code(partners, "south", repackaged(8)) == "captured"
        assert await code(partners, "south", repackaged(9, ilmd=earlier)) == "product.other_expiry"
        assert await verdict(partners, 9) == "genuine"
        assert await code(partners, "south", repackaged(9)) == "captured"

    partners.run(story)


def test_no_pack_is_made_if_the_event_that_tells_from_what_is_refused(partners: Partners) -> None:
    later = {"cbvmda:lotNumber": "S-2", "cbvmda:itemExpirationDate": "2029-07-31"}

    def parts(number: int, **used: Any) -> list[dict[str, Any]]:
        """Two events: what was used for a pack with a new label, and the new pack."""
        name = {"transformationID": f"urn:uuid:0b6f2c1e-0000-4000-8000-00000000000{number}"}
        return [
            repackaged(number, outputEPCList=None, ilmd=None, **name | used),
            repackaged(number, inputEPCList=None, **name),
        ]

    async def story() -> None:
        await delivered(partners)
        await partners.captured("north", object_event(epcList=units(range(5, 7)), **HELD))
        used_5, made_5 = parts(5)
        used_6, made_6 = parts(6)
        told = await partners.take("south", used_5, made_5, made_6, used_6, *parts(7, eventTime="soon"))
        codes = [each.get("code") for each in told]
        assert codes == ["product.recalled"] * 4 + ["epcis.invalid"] * 2
        ended = object_event(epcList=units(range(9, 10)), bizStep="decommissioning", disposition="inactive")
        await partners.captured("south", ended)
        assert [each.get("code") for each in await partners.take("south", *parts(9))] == [None, "product.not_holder"]
        used_8, made_8 = parts(8)
        for _ in range(2):
            told = await partners.take("south", used_8, made_8 | {"ilmd": later})
            assert [each.get("code") for each in told] == [None, "product.wrong_expiry"]
        wrong = {"errorDeclaration": {"declarationTime": "2026-12-18T00:00:00Z", "reason": "incorrect_data"}}
        await partners.take("south", used_5 | wrong, used_8, made_8)
        lot = [{"epcClass": "urn:epc:class:lgtin:0614141.012345.B-18", "quantity": 1}]
        used_4, made_4 = parts(4, inputEPCList=None, inputQuantityList=lot)
        told = await partners.take("south", used_4, made_4 | {"ilmd": {"cbvmda:lotNumber": "S-1"}})
        assert [each.get("observed") for each in told] == [None, ["lot"]]
        await partners.take("south", used_4, made_4)
        assert [number for number in range(10) if await is_souths(partners, number)] == [4, 8]

    partners.run(story)


def in_two_documents(number: int, **made_fields: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    """What was used for a pack with a new label, and the new pack."""
    name = {"transformationID": f"urn:uuid:0b6f2c1e-0000-4000-8000-00000000000{number}"}
    used = repackaged(number, outputEPCList=None, ilmd=None, **name)
    return used, repackaged(number, inputEPCList=None, **name | made_fields)


def test_a_new_label_is_judged_by_what_an_earlier_document_says_was_used(partners: Partners) -> None:
    later = {"cbvmda:lotNumber": "S-2", "cbvmda:itemExpirationDate": "2029-07-31"}

    async def story() -> None:
        await delivered(partners)
        damaged = object_event(epcList=units(range(5, 6)), bizStep="inspecting", disposition="damaged")
        await partners.captured("south", damaged)
        used, new = in_two_documents(5)
        assert [await code(partners, "south", event) for event in (used, new)] == ["product.quarantined"] * 2
        (case,) = as_json(partners.houses["north"].quarantines.waiting())
        cleared = partners.houses["north"].dispensing.resolve(parse_typed_id("q", case["quarantine"]), "cleared")
        await partners.settled(cleared)
        assert [await code(partners, "south", event) for event in (used, new)] == ["captured"] * 2
        used, new = in_two_documents(6, ilmd=later)
        assert await code(partners, "south", used) == "captured"
        assert await code(partners, "south", new) == "product.wrong_expiry"
        assert [number for number in range(10) if await is_souths(partners, number)] == [5]

    partners.run(story)


def test_packs_with_new_labels_are_put_aside_once_a_document_says_that_their_source_was_unusable(
    partners: Partners,
) -> None:
    later = {"cbvmda:lotNumber": "S-2", "cbvmda:itemExpirationDate": "2029-07-31"}

    async def story() -> None:
        await delivered(partners)
        await partners.captured("north", object_event(epcList=units(range(5, 6)), **HELD))
        for number, ilmd, refusal in ((5, None, "recalled"), (6, later, "wrong_expiry"), (7, None, "")):
            used, new = in_two_documents(number, **{"ilmd": ilmd} if ilmd else {})
            assert await code(partners, "south", new) == "captured"
            assert await is_souths(partners, number)
            assert await code(partners, "south", used) == (f"product.{refusal}" if refusal else "captured")
        assert [number for number in range(10) if await is_souths(partners, number)] == [7]

    partners.run(story)


@pytest.mark.parametrize(("partners", "is_down"), [(2, False), (RELEASED, True)], indirect=["partners"])
def test_a_recall_finds_the_patient_who_has_a_relabelled_pack(partners: Partners, is_down: bool) -> None:
    west = partners.houses["west"]
    relabelled = Pack(SOUTHS_GTIN, "0005")

    async def supply() -> None:
        await delivered(partners)
        await partners.captured("south", repackaged(5), repackaged(6))
        await partners.deliver("south", "west", [relabelled], [])
        await west.lists.fetch_missing(SOUTHS_GTIN)
        await partners.settled(west.dispensing.dispense(relabelled, Actor("pia").key))

    async def recall() -> None:
        await partners.houses["north"].dispensing.recall(GTIN, LOT, [], 1)
        lot = lot_id(SOUTHS_GTIN, "S-1")
        report = {"member": "west", "held": 0, "dispensed": 1}
        await until(lambda: report in as_json(partners.houses["east"].inventory.of_lot(lot))["holders"])
        assert as_json(west.inventory.of_lot(lot))["here"]["patients"] == [PIA]

    partners.run(supply)
    if is_down:
        partners.leave("south")
    partners.run(recall)


@before_inherited_recalls
def test_a_recall_puts_packs_aside_that_were_made_from_recalled_ones(partners: Partners) -> None:
    lot = [{"epcClass": "urn:epc:class:lgtin:0614141.012345.A-17", "quantity": 3}]
    cases = partners.houses["south"].quarantines

    async def story() -> None:
        await delivered(partners)
        await partners.captured("south", *(repackaged(number) for number in (5, 6)))
        in_bulk = repackaged(7, inputEPCList=None, inputQuantityList=lot)
        await partners.captured("south", in_bulk)
        await partners.captured("north", object_event(epcList=units(range(5, 6)), **HELD))
        await until(lambda: len(as_json(cases.waiting())) == 1)
        assert [await is_souths(partners, number) for number in (5, 6, 7)] == [False, True, True]
        await partners.captured("north", object_event(epcList=None, quantityList=lot, **HELD))
        await until(lambda: len(as_json(cases.waiting())) == 3)
        assert not [number for number in (6, 7) if await is_souths(partners, number)]
        again = in_bulk | {"outputEPCList": [f"{SOUTHS}.0008"]}
        assert await code(partners, "south", again) == "product.recalled"

    partners.run(story)


@pytest.mark.parametrize(
    ("partners", "recalled"),
    [
        (
            2,
            {"epcList": None, "quantityList": [{"epcClass": "urn:epc:class:lgtin:0614141.012345.A-17", "quantity": 3}]},
        ),
        (RELEASED, {"epcList": units(range(5, 6))}),
    ],
    indirect=["partners"],
    ids=["lot", "pack"],
)
def test_who_was_away_during_a_recall_puts_packs_aside_when_it_is_back_and_only_once(
    partners: Partners, recalled: dict[str, Any]
) -> None:
    async def supply() -> None:
        await delivered(partners)
        await partners.captured("south", repackaged(5))
        await has_answered(partners)

    async def recall() -> int:
        await partners.captured("north", object_event(**recalled, **HELD))
        return partners.chain.kept.head.header.time_ms

    async def clear() -> None:
        south = partners.houses["south"]
        await until(lambda: len(as_json(south.quarantines.waiting())) == 1)
        await has_answered(partners, recalled_ms)  # A node that stops before it has noted its answer gives it again.
        await until(lambda: not south.recalls.pending_count())
        case = parse_typed_id("q", as_json(south.quarantines.waiting())[0]["quarantine"])
        await partners.settled(south.dispensing.resolve(case, "cleared"))

    async def wait() -> None:
        await has_answered(partners, partners.chain.kept.head.header.time_ms)

    partners.run(supply)
    partners.leave("south")
    recalled_ms = partners.run(recall)
    partners.come_back("south")
    partners.run(clear)
    partners.leave("south")
    partners.come_back("south")
    partners.run(wait)

    assert as_json(partners.houses["south"].quarantines.waiting()) == []


async def recall_pack(partners: Partners, number: int) -> None:
    await partners.houses["north"].dispensing.recall(GTIN, LOT, [Pack(GTIN, f"{number:04}")], 1)


async def has_answered(partners: Partners, time_ms: int = 0, member: str = "south") -> None:
    book = partners.houses[member].stock_store
    await until(lambda: book.recalls.answered_ms is not None and book.recalls.answered_ms >= time_ms)


async def has_cases(partners: Partners, count: int) -> None:
    await until(lambda: len(as_json(partners.houses["south"].quarantines.waiting())) == count)


def test_packs_made_from_recalled_ones_are_put_aside_although_the_ledger_refuses_the_first_call(
    partners: Partners, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.hospital.supply_chain.epcis.transformations.AGAIN_S", 0)
    chain = partners.chain
    both = {"inputEPCList": units(range(6, 8)), "outputEPCList": [f"{SOUTHS}.0006", f"{SOUTHS}.0007"]}

    async def story() -> None:
        await delivered(partners)
        await partners.captured("south", repackaged(6, **both))
        chain.is_holding = True
        await recall_pack(partners, 6)
        chain.order_held()
        await until(lambda: bool(chain.held))
        late = chain.held
        chain.held = []
        chain.is_holding = False
        await partners.houses["south"].dispensing.quarantine([Pack(SOUTHS_GTIN, "0006")], "suspect")
        assert [outcome.code for outcome in chain.order(*late)] == ["product.quarantined"]
        await has_cases(partners, 2)
        assert not await is_souths(partners, 7)

    partners.run(story)


@before_inherited_recalls
def test_a_node_that_stops_before_its_quarantine_is_committed_submits_it_again(partners: Partners) -> None:
    chain = partners.chain
    east = partners.houses["east"]

    async def story() -> None:
        await delivered(partners)
        await partners.captured("south", repackaged(5))
        await has_answered(partners)
        chain.is_holding = True
        await recall_pack(partners, 5)
        chain.order_held()
        await until(lambda: bool(chain.held))
        # Reports do not wait for the quarantine.
        await partners.houses["north"].dispensing.recall(GTIN, LOT, [], 1)
        chain.order(chain.held.pop())
        report = {"member": "south", "held": 9, "dispensed": 0}
        await until(lambda: report in as_json(east.inventory.of_lot(lot_id(GTIN, LOT)))["holders"])
        await all_is_done()

    partners.run(story)
    partners.leave("south")
    # The call expires.
    chain.held = []
    chain.is_holding = False
    partners.come_back("south")

    partners.run(lambda: has_cases(partners, 1))


def test_a_recall_during_a_capture_puts_the_packs_aside_that_the_document_makes(
    partners: Partners, monkeypatch: pytest.MonkeyPatch
) -> None:
    south = partners.houses["south"]
    store = partners.captures["south"].store
    add = store.add

    async def recall() -> None:
        await recall_pack(partners, 5)
        await until(lambda: south.stock_store.recalls.answered_ms == partners.chain.kept.head.header.time_ms)

    def add_after_recall(*arguments: Any) -> None:
        trio.from_thread.run(recall)
        add(*arguments)

    async def story() -> None:
        await delivered(partners)
        monkeypatch.setattr(store, "add", add_after_recall)
        await partners.captured("south", repackaged(5))
        assert not await is_souths(partners, 5)

    partners.run(story)


def test_a_node_that_has_relabelled_all_its_packs_of_a_lot_answers_a_recall_that_it_missed(partners: Partners) -> None:
    south = partners.houses["south"]

    async def supply() -> None:
        await partners.captured("north", made(range(10)))
        await partners.deliver("north", "south", [Pack(GTIN, "0005")], [])
        await partners.captured("south", repackaged(5))
        await south.verification.judge(Pack(GTIN, "0005"))  # The book now forgets where the pack was.
        await has_answered(partners)

    partners.run(supply)
    partners.leave("south")
    partners.run(lambda: recall_pack(partners, 5))
    partners.come_back("south")

    partners.run(lambda: has_cases(partners, 1))


async def relabelled(partners: Partners) -> None:
    await delivered(partners)
    await partners.captured("south", repackaged(5))
    await has_answered(partners)
    # South may leave now, and nobody else could then give the list of its serial numbers.
    lists = [house.serials for house in partners.houses.values()]
    await until(lambda: all(len(each.series()) == 2 for each in lists))


async def recall_and_clear(partners: Partners) -> int:
    """Recall the pack that south has relabelled, and clear the new pack. Return the height of the recall."""
    south = partners.houses["south"]
    ledger = partners.chain.kept
    height = ledger.head.height + 1
    await recall_pack(partners, 5)
    await has_answered(partners, ledger.header(height).time_ms)
    (case,) = as_json(south.quarantines.waiting())
    await partners.settled(south.dispensing.resolve(parse_typed_id("q", case["quarantine"]), "cleared"))
    return height


def test_a_node_that_executes_old_blocks_again_leaves_cleared_packs_in_use(partners: Partners) -> None:
    ledger = partners.chain.kept
    partners.run(lambda: relabelled(partners))
    height = partners.run(lambda: recall_and_clear(partners))
    partners.houses["south"].stock_store.recalls.mark_recalls_handled(
        0
    )  # As a node does that starts with a new ledger.
    partners.leave("south")
    partners.come_back("south")
    transactions = [decode_transaction(each) for each in ledger.block(height).envelopes]
    partners.houses["south"].recalls.on_block(
        CommittedBlock(ledger.header(height), transactions, ledger.outcomes(height))
    )

    async def recall_another_lot() -> None:
        await partners.commission(["B1"], "B-1")
        await partners.houses["north"].dispensing.recall(GTIN, "B-1", [], 1)
        await has_answered(partners, ledger.head.header.time_ms)

    partners.run(recall_another_lot)

    assert as_json(partners.houses["south"].quarantines.waiting()) == []


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_successor_answers_the_recalls_that_its_predecessor_has_missed(partners: Partners, is_killed: bool) -> None:
    chain = partners.chain
    south = partners.nodes["south"]
    partners.run(lambda: relabelled(partners))
    partners.leave("south")
    partners.run(lambda: recall_pack(partners, 5))
    merge(chain, "south", "west")
    old = partners.nodes["west"]
    partners.leave("west")
    node = partners.nodes["west"] = old.with_key_of(south)
    west, capture = partners.houses["west"], partners.captures["west"] = node.supply_chain, node.capture

    async def adopt() -> None:
        await has_answered(partners, chain.kept.head.header.time_ms, "west")
        west.stock_store.adopt(south.folder / "trade" / "book.db")
        capture.store.adopt(south.folder / "trade" / "events.db")
        if not is_killed:
            west.recalls.rescan()
            await until(lambda: len(as_json(west.quarantines.waiting())) == 1)

    partners.run(adopt)
    partners.leave("west")
    node = partners.nodes["west"] = old.with_key_of(south)
    west = partners.houses["west"] = node.supply_chain
    partners.captures["west"] = node.capture
    partners.run(lambda: until(lambda: len(as_json(west.quarantines.waiting())) == 1))


def test_a_node_that_starts_from_a_snapshot_answers_a_missed_recall_when_it_has_fetched_the_block(
    partners: Partners, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.hospital.supply_chain.recalls.RecallDispatcher.retry_s", 0.01)
    ledger = partners.chain.kept
    partners.run(lambda: relabelled(partners))
    partners.leave("south")
    partners.run(lambda: recall_pack(partners, 5))
    block = ledger.encoded_whole_block(ledger.head.height)
    partners.chain.register(Actor("pia"))
    drop_old_blocks(ledger)
    partners.come_back("south")
    partners.run(lambda: has_answered(partners, ledger.head.header.time_ms))
    partners.leave("south")  # A restart before the block has arrived.
    partners.come_back("south")

    async def fetch() -> None:
        await until(lambda: any(period.only_packs for period in partners.houses["south"].recalls.pending))
        past = verify_backfill_block(block, ledger.link_below, ledger.epochs)
        ids = [transaction.id for transaction in past.transactions]
        backfill_block(ledger, past.block, ids, trail_index_entries(past.transactions, past.outcomes))
        await has_cases(partners, 1)

    partners.run(fetch)


@pytest.mark.parametrize(
    ("partners", "cases", "expected"), [(2, 2, "quarantined"), (RELEASED, 1, "recalled")], indirect=["partners"]
)
def test_a_recall_follows_packs_through_every_new_label(partners: Partners, cases: int, expected: str) -> None:
    def souths(*serials: str) -> list[str]:
        return [f"{SOUTHS}.{serial}" for serial in serials]

    def of_lot(lot: str) -> list[dict[str, Any]]:
        return [{"epcClass": f"urn:epc:class:lgtin:4012345.012345.{lot}", "quantity": 1}]

    def relabelled(lot: str, **fields: Any) -> dict[str, Any]:
        ilmd = {"cbvmda:lotNumber": lot, "cbvmda:itemExpirationDate": "2029-06-30"}
        return repackaged(5, **{"inputEPCList": None, "outputEPCList": None, "ilmd": ilmd} | fields)

    cut = {"transformationID": "urn:uuid:0b6f2c1e-0000-4000-8000-000000000001"}
    lot_made = {"action": "ADD", "bizStep": "commissioning", "disposition": None}

    async def story() -> None:
        await delivered(partners)
        await partners.captured(
            "south",
            repackaged(5),
            relabelled("S-2", inputEPCList=souths("0005"), outputEPCList=souths("A")),
            # From the next one by the number of its lot, and from there in two reports of one transformation.
            relabelled("S-3", inputQuantityList=of_lot("S-2"), outputEPCList=souths("B")),
            relabelled("S-4", inputEPCList=souths("B"), ilmd=None, **cut),
            relabelled("S-4", outputQuantityList=of_lot("S-4"), ilmd=None, **cut),
            object_event(epcList=souths("C", "D"), ilmd=relabelled("S-4")["ilmd"], **lot_made),
            object_event(epcList=souths("other"), ilmd=relabelled("S-9")["ilmd"], **lot_made),
        )
        judge = partners.houses["west"].verification.judge
        lot = [{"epcClass": "urn:epc:class:lgtin:0614141.012345.A-17", "quantity": 3}]
        await partners.captured("north", object_event(epcList=None, quantityList=lot, **HELD))
        await has_cases(partners, cases)
        shown = [(await judge(Pack(SOUTHS_GTIN, serial))).verdict for serial in ("A", "C", "D", "other")]
        # S-4 was commissioned after its transformation, so only its maker knows its source.
        assert shown == [expected, "quarantined", "quarantined", "genuine"]

    partners.run(story)


@before_inherited_recalls
def test_the_recall_of_another_lot_leaves_packs_alone_that_their_maker_cleared(partners: Partners) -> None:
    other = [{"epcClass": "urn:epc:class:lgtin:0614141.012345.B-18", "quantity": 1}]
    ilmd = {"cbvmda:lotNumber": "B-18", "cbvmda:itemExpirationDate": "2029-06-30"}
    south = partners.houses["south"]

    async def story() -> None:
        await delivered(partners)
        await partners.captured("north", made(range(20, 21), ilmd=ilmd))
        await partners.captured("south", repackaged(5), repackaged(6, inputEPCList=None, inputQuantityList=other))
        await partners.captured("north", object_event(epcList=units(range(5, 6)), **HELD))
        await until(lambda: len(as_json(south.quarantines.waiting())) == 1)
        case = parse_typed_id("q", as_json(south.quarantines.waiting())[0]["quarantine"])
        await partners.settled(south.dispensing.resolve(case, "cleared"))
        assert await is_souths(partners, 5)
        await partners.captured("north", object_event(epcList=None, quantityList=other, **HELD))
        await until(lambda: len(as_json(south.quarantines.waiting())) == 1)
        assert (await is_souths(partners, 5), await is_souths(partners, 6)) == (True, False)

    partners.run(story)


def test_a_shipment_of_recalled_goods_to_a_stranger_starts_no_recall(partners: Partners) -> None:
    stranger = [{"type": "owning_party", "destination": "urn:epc:id:pgln:9506000.00001"}]

    async def story() -> None:
        await partners.captured("north", made(range(2)))
        for receiver in (None, stranger):
            event = object_event(epcList=units(range(1)), disposition="recalled", destinationList=receiver)
            assert await code(partners, "north", event) == "product.not_recalled"
        assert await verdict(partners, 0) == "genuine"

    partners.run(story)


def test_a_pack_is_out_of_use_only_once_an_event_has_ended_it(partners: Partners) -> None:
    async def story() -> None:
        await partners.captured("north", made(range(2)))
        for disposition, refusal in (
            ("expired", "product.wrong_expiry"),
            ("inactive", "epcis.incomplete"),
            ("disposed", "epcis.incomplete"),
        ):
            reported = object_event(epcList=units(range(1)), bizStep="holding", disposition=disposition)
            assert await code(partners, "north", reported) == refusal
        event = object_event(epcList=units(range(1)), bizStep="decommissioning", disposition="inactive")
        await partners.captured("north", event)
        await partners.captured("north", reported)
        assert (await verdict(partners, 0), await verdict(partners, 1)) == ("quarantined", "genuine")

    partners.run(story)
