from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import SERIES, verify_product_proof
from node.hospital.supply_chain import recalls
from node.hospital.supply_chain.operations import ShippingAgreement
from node.hospital.supply_chain.serials import LIST_SERVICE
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from tests.support.api_server import until
from tests.support.json_views import as_json
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S
from tests.support.trading_members import OTHER_SSCC, SSCC, Traders, packs

SERIALS = [f"{number:04}" for number in range(40)]


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


async def verdict(house: SupplyChainComponents, serial: str, lot: str | None = None) -> str:
    return str((as_json(await house.verification.judge(Pack(GTIN, serial, lot))))["verdict"])


def test_packs_go_from_the_maker_to_the_patient_and_everybody_can_tell_what_they_are(traders: Traders) -> None:
    north, south, west, east = (traders.houses[name] for name in ("north", "south", "west", "east"))
    pia = Actor("pia")

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:20]), [], SSCC))
        await traders.settled(north.shipping.pack(packs(SERIALS[20:30]), [SSCC], OTHER_SSCC))
        await traders.deliver("north", "south", [], [OTHER_SSCC])
        await traders.settled(south.shipping.unpack(OTHER_SSCC))
        await traders.deliver("south", "west", packs(SERIALS[20:25]), [SSCC])
        await traders.settled(west.shipping.unpack(SSCC))
        assert await verdict(east, SERIALS[3]) == "genuine"
        await traders.settled(west.dispensing.dispense(Pack(GTIN, SERIALS[3], LOT), pia.key))
        assert await verdict(east, SERIALS[3]) == "dispensed"
        assert await verdict(east, SERIALS[4], "B-1") == "wrong-lot"
        assert await verdict(east, "9999") == "unknown"
        told = as_json(await west.verification.judge(Pack(GTIN, SERIALS[4])))
        proven = verify_product_proof(bytes.fromhex(told["proof"]), traders.chain.genesis)
        assert (proven.verdict, proven.lot, proven.serial) == ("genuine", LOT, SERIALS[4])
        assert proven.container == west.stock.container(SSCC).holding

    traders.run(story)

    way = as_json(west.trace.of(west.stock.unit(Pack(GTIN, SERIALS[3]))))
    assert [step["action"] for step in way] == [
        *("commissioned", "packed", "packed", "shipped", "received", "unpacked"),
        *("shipped", "received", "unpacked", "dispensed"),
    ]
    assert [(step["from"], step["to"]) for step in way if "from" in step] == [("north", "south"), ("south", "west")]


def test_a_label_is_used_again_after_its_container_was_opened(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]

    async def story() -> None:
        await traders.commission(SERIALS)
        for first in range(0, 12, 2):
            await traders.settled(north.shipping.pack(packs(SERIALS[first : first + 2]), [], SSCC))
            await traders.settled(north.shipping.unpack(SSCC))
        await traders.settled(north.shipping.pack(packs(SERIALS[:1]), [], SSCC))
        await traders.deliver("north", "south", [], [SSCC])
        await traders.settled(south.shipping.unpack(SSCC))

    traders.run(story)

    assert south.stock.find(south.stock.unit(Pack(GTIN, SERIALS[0]))) is not None


def test_a_long_list_is_refused_with_the_pack_that_is_not_here(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]
    agreed = ShippingAgreement((), "", traders.chain.time_s + DAY_S)

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "south", packs(SERIALS[:10]), [])
        with pytest.raises(SupplyChainError, match=SERIALS[9]):
            await north.shipping.ship(packs(SERIALS[9:]), [], "south", agreed)
        await traders.settled(south.dispensing.dispense(Pack(GTIN, SERIALS[4]), Actor("pia").key))
        with pytest.raises(SupplyChainError, match=f"pack {SERIALS[4]}"):
            await south.shipping.ship(packs(SERIALS[:9]), [], "north", agreed)
        with pytest.raises(SupplyChainError, match=SERIALS[12]):
            south.partial_shipments.shipments(packs([SERIALS[0], SERIALS[12]]), [])

    traders.run(story)


def test_what_was_sent_back_has_not_changed_hands(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]
    unit = Pack(GTIN, SERIALS[0])

    def transfers() -> list[tuple[str, bool]]:
        way = as_json(north.trace.of(north.stock.unit(unit)))
        return [(step["to"], step["came_back"]) for step in way if step["action"] == "shipped"]

    async def story() -> list[tuple[str, bool]]:
        await traders.commission(SERIALS)
        agreed = ShippingAgreement((), "", traders.chain.time_s + 3 * DAY_S)
        shipped = await traders.settled(north.shipping.ship([unit], [], "south", agreed))
        assert shipped.holding is not None
        await until(lambda: south.stock_store.shipments.terms_of(shipped.holding) is not None)
        await until(lambda: south.stock.find(south.stock.unit(unit), arriving=True))
        with pytest.raises(SupplyChainError, match="receive it first"):
            south.stock.holding_of(south.stock.unit(unit))
        await traders.settled(south.shipping.receive(shipped.holding, accept=False))
        await traders.settled(north.shipping.ship([unit], [], "west", agreed))
        return transfers()

    # Its sender sees the way of a pack until it is received: its papers go with it.
    assert traders.run(story) == [("south", True), ("west", False)]
    assert {each["status"] for each in as_json(north.inventory.shipments())} == {"on-its-way", "refused"}
    assert [each["status"] for each in as_json(south.inventory.shipments())] == ["refused"]


def test_a_maker_sees_which_packs_wait_for_its_judgement(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        (aside,) = await north.dispensing.quarantine([Pack(GTIN, SERIALS[3]), Pack(GTIN, SERIALS[7])], "suspect")
        assert traders.outcome(aside).code == "ok"

    traders.run(story)

    (case,) = as_json(north.quarantines.waiting())
    assert (case["units"], case["serials"]) == (2, [SERIALS[3], SERIALS[7]])


@pytest.mark.slow
def test_many_packs_that_do_not_lie_together_are_stopped_at_once(traders: Traders) -> None:
    north = traders.houses["north"]
    serials = [f"{number:04}" for number in range(5000)]
    scattered = [Pack(GTIN, serial) for serial in serials[::2]]

    async def story() -> None:
        await traders.commission(serials)
        for done in (
            await north.dispensing.recall(GTIN, LOT, scattered, 2),
            await north.dispensing.quarantine(scattered, "suspect"),
            await north.dispensing.decommission(scattered, "destroyed"),
        ):
            assert [traders.outcome(each).code for each in done] == ["ok"] * 2

    traders.run(story)

    assert sum(case["units"] for case in as_json(north.quarantines.waiting())) == len(scattered)
    assert sum(lot["packs"] for lot in as_json(north.inventory.held())["lots"]) == len(scattered)


def test_packs_are_put_aside_with_others_that_already_are(traders: Traders) -> None:
    north = traders.houses["north"]
    packs = [Pack(GTIN, serial) for serial in SERIALS[:3]]

    async def story() -> list[str]:
        await traders.commission(SERIALS)
        return [
            traders.outcome(done).code
            for some in (packs[:1], packs, packs)
            for done in await north.dispensing.quarantine(some, "suspect")
        ]

    assert traders.run(story) == ["ok", "ok", "product.quarantined"]
    assert sum(case["units"] for case in as_json(north.quarantines.waiting())) == 3


def test_a_maker_puts_a_pack_aside_that_lies_in_a_case_on_its_pallet(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> str:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:2]), [], SSCC))
        await traders.settled(north.shipping.pack([], [SSCC], OTHER_SSCC))
        (done,) = await north.dispensing.quarantine(packs(SERIALS[:1]), "suspect")
        return traders.outcome(done).code

    assert traders.run(story) == "ok"


def test_nothing_cannot_be_packed_or_shipped(traders: Traders) -> None:
    desk = traders.houses["north"].shipping

    async def story() -> list[str]:
        codes = []
        for act in (desk.pack([], [], SSCC), desk.ship([], [], "south", ShippingAgreement((), "", traders.expiry_s))):
            with pytest.raises(SupplyChainError) as refused:
                await act
            codes.append(refused.value.code)
        return codes

    assert traders.run(story) == ["product.nothing"] * 2


def test_one_member_pays_for_all_acts_of_a_key(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> set[str]:
        await traders.commission(SERIALS)
        done = [await traders.settled(north.shipping.pack(packs([serial]), [], SSCC)) for serial in SERIALS[:12]]
        return {traders.payer(each) for each in done}

    assert len(traders.run(story)) == 1


def test_the_holder_pays_as_often_as_any_other_member(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> list[str]:
        done = []
        for serial in map(str, range(80)):
            await traders.commission([serial])  # Each series has its own key.
            done.append(await traders.settled(north.shipping.pack(packs([serial]), [], SSCC)))
        return [*map(traders.payer, done)]

    payers = traders.run(story)

    # By chance, a count is outside of these bounds in fewer than one of a million runs.
    assert all(2 <= payers.count(name) <= 42 for name in traders.houses)


def test_a_second_dispensing_is_told_which_was_the_first(traders: Traders) -> None:
    north = traders.houses["north"]
    pia = Actor("pia")

    async def story() -> tuple[str, str]:
        await traders.commission(SERIALS)
        first = await traders.settled(north.dispensing.dispense(Pack(GTIN, "0001"), pia.key))
        with pytest.raises(SupplyChainError) as refused:
            await north.dispensing.dispense(Pack(GTIN, "0001"), pia.key)
        assert first.transaction.hex() in str(refused.value)
        return refused.value.code, str(refused.value)

    assert traders.run(story)[0] == "product.already_dispensed"


def test_a_recall_finds_who_has_the_lot_and_tells_only_recaller_and_regulator(traders: Traders) -> None:
    north, south, west, east = (traders.houses[name] for name in ("north", "south", "west", "east"))
    pia = Actor("pia")

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "west", packs(SERIALS[:10]), [])
        await traders.settled(west.dispensing.dispense(Pack(GTIN, SERIALS[0]), pia.key))
        (recalled,) = await north.dispensing.recall(GTIN, LOT, [], 1)
        assert traders.outcome(recalled).code == "ok"
        await until(lambda: all(len(as_json(house.inventory.of_lot(lot))["holders"]) == 2 for house in (north, east)))

    lot = lot_id(GTIN, LOT)
    traders.run(story)

    expected = [
        {"member": "north", "held": 30, "dispensed": 0},
        {"member": "west", "held": 9, "dispensed": 1},
    ]
    assert as_json(north.inventory.of_lot(lot))["holders"] == expected
    assert as_json(east.inventory.of_lot(lot))["holders"] == expected
    assert as_json(south.inventory.of_lot(lot))["holders"] == []
    assert len(as_json(west.inventory.of_lot(lot))["here"]["patients"]) == 1


def test_a_receiver_sees_that_recalled_packs_are_on_their_way(traders: Traders) -> None:
    north = traders.houses["north"]
    west = traders.houses["west"]
    agreed = ShippingAgreement((), "", traders.chain.time_s + DAY_S)

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:10]), [], SSCC))
        await traders.settled(north.shipping.ship(packs(SERIALS[10:12]), [SSCC], "west", agreed))
        await north.dispensing.recall(GTIN, LOT, packs([SERIALS[3], SERIALS[11], SERIALS[20]]), 1)
        await until(lambda: [each["recalled_packs"] for each in as_json(west.inventory.shipments())] == [2])

    traders.run(story)


def test_a_recall_of_single_packs_names_only_the_patients_who_got_them(traders: Traders) -> None:
    north = traders.houses["north"]
    patients = [Actor("pia"), Actor("quinn"), Actor("rosa")]
    lot = lot_id(GTIN, LOT)

    def named() -> list[str]:
        return list(as_json(north.inventory.of_lot(lot))["here"]["patients"])

    async def story() -> None:
        await traders.commission(SERIALS)
        for pack, patient in zip(packs(SERIALS[:2]), patients, strict=False):
            await traders.settled(north.dispensing.dispense(pack, patient.key))
        north.dispensing.dispense_partially(Pack(GTIN, SERIALS[2]), patients[2].key)
        assert len(named()) == 3
        await north.dispensing.recall(GTIN, LOT, packs(SERIALS[1:2]), 1)

    traders.run(story)

    assert named() == [encode_did(patients[1].key)]


def test_recalled_packs_on_their_way_are_counted_at_their_sender(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "south", [Pack(GTIN, serial) for serial in SERIALS[:6]], [])
        agreed = ShippingAgreement((), "", traders.chain.time_s + DAY_S)
        await traders.settled(south.shipping.ship([Pack(GTIN, serial) for serial in SERIALS[:4]], [], "west", agreed))
        await north.dispensing.recall(GTIN, LOT, [], 1)
        await until(lambda: len(as_json(north.inventory.of_lot(lot_id(GTIN, LOT)))["holders"]) == 2)

    traders.run(story)

    holders = as_json(north.inventory.of_lot(lot_id(GTIN, LOT)))["holders"]
    assert {each["member"]: each["held"] for each in holders} == {"north": len(SERIALS) - 6, "south": 6}


@pytest.mark.parametrize(("recalled", "held"), [([], 10), ([SERIALS[0], SERIALS[20]], 1)], ids=["lot", "packs"])
def test_who_was_away_during_a_recall_reports_its_stock_when_it_is_back(
    traders: Traders, recalled: list[str], held: int
) -> None:
    north = traders.houses["north"]
    east = traders.houses["east"]
    lot = lot_id(GTIN, LOT)

    async def supply() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "west", packs(SERIALS[:10]), [])

    async def recall() -> None:
        (done,) = await north.dispensing.recall(GTIN, LOT, packs(recalled), 1)
        assert traders.outcome(done).code == "ok"
        await until(lambda: len(as_json(east.inventory.of_lot(lot))["holders"]) == 1)

    async def hear() -> None:
        await until(lambda: len(as_json(east.inventory.of_lot(lot))["holders"]) == 2)

    traders.run(supply)
    traders.leave("west")
    traders.run(recall)
    traders.come_back("west")
    traders.run(hear)

    assert {"member": "west", "held": held, "dispensed": 0} in as_json(east.inventory.of_lot(lot))["holders"]


def test_recalled_packs_that_move_are_reported_by_who_has_them_now(traders: Traders) -> None:
    north, south, west = (traders.houses[name] for name in ("north", "south", "west"))
    lot = lot_id(GTIN, LOT)

    def held() -> dict[str, int]:
        return {each["member"]: each["held"] for each in as_json(north.inventory.of_lot(lot))["holders"]}

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.deliver("north", "south", packs(SERIALS[:10]), [])
        await traders.settled(south.shipping.pack(packs(SERIALS[:4]), [], SSCC))
        shipment = await traders.ship("south", "west", [], [SSCC])
        await north.dispensing.recall(GTIN, LOT, [], 1)
        await until(lambda: held() == {"north": 30, "south": 10})
        await traders.settled(west.shipping.receive(shipment, accept=True))
        await until(lambda: held() == {"north": 30, "south": 6, "west": 4})
        await traders.settled(west.shipping.unpack(SSCC))
        await west.dispensing.decommission(packs(SERIALS[:4]), "destroyed")
        await until(lambda: held() == {"north": 30, "south": 6, "west": 0})

    traders.run(story)


def test_a_member_that_gets_single_recalled_packs_later_reports_them(traders: Traders) -> None:
    north, west, east = (traders.houses[name] for name in ("north", "west", "east"))
    lot = lot_id(GTIN, LOT)
    expected = [{"member": "north", "held": 1, "dispensed": 0}, {"member": "west", "held": 1, "dispensed": 0}]

    async def story() -> None:
        await traders.commission(SERIALS)
        shipment = await traders.ship("north", "west", packs(SERIALS[:4]), [])
        await north.dispensing.recall(GTIN, LOT, packs(SERIALS[3:5]), 1)
        await traders.deliver("north", "south", packs(SERIALS[10:20]), [])
        await traders.settled(west.shipping.receive(shipment, accept=True))
        await until(lambda: all(as_json(house.inventory.of_lot(lot))["holders"] == expected for house in (north, east)))

    traders.run(story)

    assert [as_json(west.inventory.of_lot(lot))["here"][name] for name in ("held", "recalled")] == [4, [SERIALS[3]]]
    assert [(each["packs"], each["recalled_packs"]) for each in as_json(west.inventory.held())["lots"]] == [(4, 1)]


def test_a_report_with_too_many_series_names_the_lot_and_the_omitted_packs_in_the_log(
    traders: Traders, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(recalls, "REPORT_SERIES_MAX", 1)
    north = traders.houses["north"]
    lot = lot_id(GTIN, LOT)

    async def story() -> None:
        await traders.commission(SERIALS[:20])
        await traders.commission(SERIALS[20:])
        await north.dispensing.recall(GTIN, LOT, [], 1)
        await until(lambda: as_json(north.inventory.of_lot(lot))["holders"])

    traders.run(story)

    assert as_json(north.inventory.of_lot(lot))["holders"] == [{"member": "north", "held": 20, "dispensed": 0}]
    assert f"lot {LOT} of {GTIN} has too many series, and omits 20 held and 0 dispensed packs" in caplog.text


def test_a_delivery_waits_until_its_receiver_is_there(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        key = await traders.houses["west"].deliveries.on_key_request("north", b"")
        assert len(key) == 32
        gone = traders.nodes.pop("west")
        with pytest.raises(SupplyChainError) as refused:
            await traders.deliver("north", "west", packs(SERIALS[:2]), [])
        assert refused.value.code == "receiver.unreachable"
        traders.nodes["west"] = gone
        await traders.deliver("north", "west", packs(SERIALS[:2]), [])

    traders.run(story)

    assert north.stock.find(north.stock.unit(Pack(GTIN, SERIALS[0]))) is None


def test_a_lot_that_is_commissioned_while_a_list_is_fetched_gets_its_list_fetched_too(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]
    is_asked = trio.Event()
    may_answer = trio.Event()

    async def answer_late(peer: str, series: bytes) -> bytes:
        if peer == "south":
            is_asked.set()
            await may_answer.wait()
        return await north.lists.on_list_request(peer, series)

    north.services = {**north.services, LIST_SERVICE.name: answer_late}

    async def story() -> None:
        await traders.commission(SERIALS[:4])
        await is_asked.wait()
        await traders.commission(SERIALS[4:8], "B-1")
        may_answer.set()
        await until(lambda: len(south.serials.series()) == 2)

    traders.run(story)

    assert south.stock.unit(Pack(GTIN, SERIALS[7], "B-1")).number == 3


def test_a_serial_number_that_two_lots_share_is_exposed_by_whoever_has_both_lists(traders: Traders) -> None:
    south = traders.houses["south"]

    async def story() -> str:
        await traders.commission(SERIALS[:4])
        with pytest.raises(SupplyChainError):
            await traders.commission(["x", SERIALS[2]], "B-1")
        # A maker whose node does not look.
        traders.houses["north"].serials.known = lambda _gtin, _serials: []  # type: ignore[method-assign]
        await traders.commission(["x", SERIALS[2]], "B-1")
        (unit,) = traders.houses["north"].serials.find(GTIN, "x")
        await until(lambda: bool(SERIES.get(traders.chain.kept.state, unit.series).quarantined))
        assert await verdict(south, SERIALS[2]) == "quarantined"
        return await verdict(south, "x")

    assert traders.run(story) == "genuine"
