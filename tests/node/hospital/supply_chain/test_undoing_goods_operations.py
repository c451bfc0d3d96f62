"""What was booked by mistake is undone, and a pack that is scanned twice at one till is recognised."""

from collections.abc import Awaitable, Iterator
from pathlib import Path

import pytest
import trio

from node.hospital.supply_chain.serials import LIST_SERVICE
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from tests.support.api_server import until
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S
from tests.support.trading_members import Traders, packs

SERIALS = [f"{number:04}" for number in range(20)]
PIA = Actor("pia")


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


async def verdict(house: SupplyChainComponents, number: int) -> str:
    return str((await house.verification.judge(Pack(GTIN, SERIALS[number]))).verdict)


async def refusal(act: Awaitable[object]) -> str:
    with pytest.raises(SupplyChainError) as refused:
        await act
    return refused.value.code


def test_packs_that_never_left_are_in_stock_again(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.dispensing.dispense(Pack(GTIN, SERIALS[0]), PIA.key))
        await north.dispensing.decommission(packs(SERIALS[1:5]), "decommissioned")
        await north.dispensing.decommission(packs(SERIALS[5:6]), "destroyed")
        done = await north.undo_service.undo(packs(SERIALS[:3]))
        assert [traders.outcome(each).code for each in done] == ["ok", "ok"]
        assert [await verdict(north, number) for number in range(4)] == [*["genuine"] * 3, "quarantined"]
        assert await refusal(north.undo_service.undo(packs(SERIALS[5:6]))) == "product.not_dispensed"
        assert await refusal(north.undo_service.undo(packs(SERIALS[6:7]))) == "product.not_dispensed"
        await traders.settled(north.dispensing.dispense(Pack(GTIN, SERIALS[2]), PIA.key))

    traders.run(story)

    steps = [step.action for step in north.trace.of(north.stock.unit(Pack(GTIN, SERIALS[2])))]
    assert steps == ["commissioned", "restored", "dispensed"]
    steps = [step.action for step in north.trace.of(north.stock.unit(Pack(GTIN, SERIALS[0])))]
    assert steps == ["commissioned", "dispensed", "restored"]


def test_a_pack_that_is_scanned_again_at_one_till_is_not_taken_for_a_copy(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await north.dispensing.decommission(packs(SERIALS[1:2]), "decommissioned")
        assert await refusal(north.dispensing.scan(Pack(GTIN, SERIALS[1]))) == "product.ended_here"
        await traders.settled(north.dispensing.dispense(Pack(GTIN, SERIALS[0]), PIA.key))
        assert await refusal(north.dispensing.dispense(Pack(GTIN, SERIALS[0]), PIA.key)) == "product.already_dispensed"
        for _ in range(2):
            await traders.settled(north.dispensing.scan(Pack(GTIN, SERIALS[0])))
        await north.undo_service.undo(packs(SERIALS[:2]))
        for number in (0, 1):
            await traders.settled(north.dispensing.scan(Pack(GTIN, SERIALS[number])))
            assert await verdict(north, number) == "genuine"

    traders.run(story)


def test_a_maker_undoes_a_commission_and_uses_the_serial_numbers_again(traders: Traders) -> None:
    north = traders.houses["north"]
    west = traders.houses["west"]

    async def story() -> None:
        await traders.commission([*SERIALS, "Serial;Lot"])
        assert await verdict(west, 0) == "genuine"
        await traders.settled(north.undo_service.uncommission(Pack(GTIN, SERIALS[0])))
        assert await verdict(west, 0) == "unknown"
        traders.expiry_s += DAY_S
        await traders.commission(SERIALS)
        assert (await verdict(west, 0), await verdict(north, 0)) == ("genuine", "genuine")
        await traders.settled(north.dispensing.dispense(Pack(GTIN, SERIALS[0], LOT), PIA.key))
        assert await refusal(north.undo_service.uncommission(Pack(GTIN, "Serial;Lot"))) == "product.no_series"

    traders.run(story)


def test_a_node_goes_on_if_a_commission_is_undone_while_it_asks_for_the_list(traders: Traders) -> None:
    north = traders.houses["north"]
    south = traders.houses["south"]
    is_asked = trio.Event()
    is_undone = trio.Event()

    async def answer_late(peer: str, series: bytes) -> bytes:
        if peer == "south" and not is_undone.is_set():
            is_asked.set()
            await is_undone.wait()
            return b""
        return await north.lists.on_list_request(peer, series)

    north.services = {**north.services, LIST_SERVICE.name: answer_late}

    async def story() -> None:
        await traders.commission(SERIALS[:4])
        await is_asked.wait()
        await traders.settled(north.undo_service.uncommission(Pack(GTIN, SERIALS[0])))
        is_undone.set()
        await traders.commission(SERIALS[4:], "B-1")
        await until(lambda: bool(south.serials.find(GTIN, SERIALS[4])))

    traders.run(story)


def test_serial_numbers_of_a_refused_commission_can_be_used(traders: Traders) -> None:
    desk = traders.houses["north"].shipping

    async def story() -> None:
        await traders.commission(SERIALS[:5])
        refused = await desk.commission(GTIN, LOT, traders.expiry_s + DAY_S, SERIALS[5:])
        assert traders.outcome(refused).code == "product.other_expiry"
        assert (
            await refusal(desk.commission(GTIN, LOT, traders.expiry_s, SERIALS[4:6])) == "product.already_commissioned"
        )
        await traders.commission(SERIALS[5:10])
        again = desk.commission(GTIN, LOT, traders.expiry_s, SERIALS[5:])
        assert await refusal(again) == "product.already_commissioned"

    traders.run(story)


def test_version_0_says_what_to_do_instead(tmp_path: Path) -> None:
    traders = Traders(tmp_path, version=0)
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.dispensing.dispense(Pack(GTIN, SERIALS[0]), PIA.key))
        await north.dispensing.decommission(packs(SERIALS[1:2]), "decommissioned")
        for number in (0, 1):
            assert (
                await refusal(north.undo_service.undo(packs(SERIALS[number : number + 1]))) == "product.later_version"
            )
        assert await refusal(north.undo_service.uncommission(Pack(GTIN, SERIALS[2]))) == "product.later_version"

    traders.run(story)
    traders.close()
