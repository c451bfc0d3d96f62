"""Single packs join and leave a closed container, and the rest stays in it."""

import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from statistics import median

import pytest
import trio
import trio.testing

from node.hospital.supply_chain.sending import Submission
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.supply_chain.wiring import SupplyChainComponents
from tests.support.json_views import as_json
from tests.support.product_ledger import GTIN, LOT
from tests.support.trading_members import OTHER_SSCC, SSCC, Traders, packs

SERIALS = [f"{number:04}" for number in range(20)]


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


def accepted(traders: Traders, done: list[Submission]) -> None:
    assert [traders.outcome(each).code for each in done] == ["ok"] * len(done)


def containers(house: SupplyChainComponents) -> dict[str, tuple[int, int]]:
    """How many packs and containers lie right in each closed container."""
    held = as_json(house.inventory.held())["containers"]
    return {each["sscc"]: (each["packs"], each["containers"]) for each in held}


def test_one_pack_leaves_a_closed_container_and_the_rest_moves_on_as_one(traders: Traders) -> None:
    south = traders.houses["south"]
    west = traders.houses["west"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(traders.houses["north"].shipping.pack(packs(SERIALS[:10]), [], SSCC))
        await traders.deliver("north", "south", [], [SSCC])
        accepted(traders, await south.contents.take_out(packs(SERIALS[3:4]), [], SSCC))
        assert containers(south) == {SSCC: (9, 0)}
        await traders.deliver("south", "west", [], [SSCC])
        assert containers(west) == {SSCC: (9, 0)}
        assert sum(lot["packs"] for lot in as_json(south.inventory.held())["lots"]) == 1
        await traders.deliver("south", "west", packs(SERIALS[3:4]), [])

    traders.run(story)

    way = as_json(west.trace.of(west.stock.unit(packs(SERIALS[4:5])[0])))
    steps = ["commissioned", "packed", "shipped", "received", "unpacked", "packed", "shipped", "received"]
    assert [step["action"] for step in way] == steps


def test_a_container_leaves_another_and_the_last_to_leave_opens_it(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:10]), [], SSCC))
        await traders.settled(north.shipping.pack(packs(SERIALS[10:12]), [SSCC], OTHER_SSCC))
        accepted(traders, await north.contents.take_out([], [SSCC], OTHER_SSCC))
        assert containers(north) == {SSCC: (10, 0), OTHER_SSCC: (2, 0)}
        accepted(traders, await north.contents.take_out(packs(SERIALS[10:12]), [], OTHER_SSCC))
        assert containers(north) == {SSCC: (10, 0)}

    traders.run(story)


def test_what_is_packed_under_the_label_of_a_closed_container_is_added_to_it(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        accepted(traders, await north.contents.put_in(packs(SERIALS[:5]), [], SSCC))
        accepted(traders, await north.contents.put_in(packs(SERIALS[3:8]), [], SSCC))
        assert containers(north) == {SSCC: (8, 0)}

    traders.run(story)


def test_a_container_stays_closed_when_its_contents_cannot_change_so(traders: Traders) -> None:
    north = traders.houses["north"]

    async def refusal(put_in: bool, serials: list[str], labels: list[str], sscc: str) -> str:
        change = north.contents.put_in if put_in else north.contents.take_out
        with pytest.raises(SupplyChainError) as refused:
            await change(packs(serials), labels, sscc)
        return refused.value.code

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:5]), [], SSCC))
        await traders.settled(north.shipping.pack(packs(SERIALS[5:9]), [], OTHER_SSCC))
        assert await refusal(False, SERIALS[5:6], [], SSCC) == "product.not_holder"
        assert await refusal(False, [], [OTHER_SSCC], SSCC) == "product.not_holder"
        assert await refusal(True, SERIALS[5:6], [], SSCC) == "product.in_container"
        assert await refusal(True, [], [SSCC], SSCC) == "request.invalid"
        assert containers(north) == {SSCC: (5, 0), OTHER_SSCC: (4, 0)}
        await traders.settled(north.shipping.unpack(OTHER_SSCC))
        assert await refusal(True, [], [OTHER_SSCC], SSCC) == "product.open"
        assert containers(north) == {SSCC: (5, 0)}

    traders.run(story)


def test_a_container_stays_closed_when_too_many_deliveries_would_mix_in_it(traders: Traders) -> None:
    south = traders.houses["south"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(traders.houses["north"].shipping.pack(packs(SERIALS[:5]), [], SSCC))
        await traders.deliver("north", "south", [], [SSCC])
        for serial in SERIALS[5:8]:
            await traders.deliver("north", "south", packs([serial]), [])
        with pytest.raises(SupplyChainError) as refused:
            await south.contents.put_in(packs(SERIALS[5:8]), [], SSCC)
        assert refused.value.code == "product.too_many_keys"
        assert containers(south) == {SSCC: (5, 0)}
        accepted(traders, await south.contents.put_in(packs(SERIALS[5:7]), [], SSCC))
        assert containers(south) == {SSCC: (7, 0)}

    traders.run(story)


@pytest.mark.slow
def test_other_tasks_go_on_while_a_long_list_is_looked_up(traders: Traders) -> None:
    north = traders.houses["north"]
    serials = [f"{number:05}" for number in range(10_000)]
    moments: list[float] = []
    silent_parts: list[float] = []

    async def beat() -> None:
        while True:
            moments.append(time.thread_time())
            await trio.sleep(0.001)

    async def story() -> None:
        await traders.commission(serials)
        accepted(traders, await north.contents.put_in(packs(serials[1:]), [], SSCC))
        for act in (
            lambda: north.contents.put_in(packs(serials), [], SSCC),
            lambda: north.contents.take_out(packs(serials[1:]), [], SSCC),
            lambda: north.dispensing.quarantine(packs(serials), "suspect"),
            lambda: north.dispensing.recall(GTIN, LOT, packs(serials), 1),
            lambda: north.dispensing.decommission(packs(serials[1:]), "destroyed"),
        ):
            moments.clear()
            began_s = time.process_time()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(beat)
                await trio.testing.wait_all_tasks_blocked()
                accepted(traders, await act())
                await trio.sleep(0.002)
                nursery.cancel_scope.cancel()
            longest_s = max(after - before for before, after in pairwise(moments))
            silent_parts.append(longest_s / (time.process_time() - began_s))

    traders.run(story)
    # Processor time: the longest piece of work in the thread of all tasks, as a part of the work of all threads.
    assert median(silent_parts) < 0.5


def test_a_container_that_is_named_twice_is_packed_once(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await traders.settled(north.shipping.pack(packs(SERIALS[:5]), [], SSCC))
        await traders.settled(north.shipping.pack(packs(SERIALS[5:9]), [], OTHER_SSCC))
        accepted(traders, await north.contents.put_in([], [OTHER_SSCC, OTHER_SSCC], SSCC))
        assert containers(north) == {SSCC: (5, 1), OTHER_SSCC: (4, 0)}

    traders.run(story)
