from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.protocol.product import lot_id
from node.hospital.supply_chain.stock import SupplyChainError
from tests.support.json_views import as_json
from tests.support.product_ledger import GTIN, LOT
from tests.support.trading_members import Traders, packs

SERIALS = [f"{number:04}" for number in range(50)]


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


def test_a_ward_gets_many_packs_in_one_act_and_a_recall_names_it(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        done = await north.dispensing.issue(packs(SERIALS[:40]), "Ward 3")
        assert [traders.outcome(each).code for each in done] == ["ok"] * 40
        assert (as_json(await north.verification.judge(packs(SERIALS[39:40])[0])))["verdict"] == "dispensed"

    traders.run(story)

    assert as_json(north.inventory.of_lot(lot_id(GTIN, LOT)))["here"] == {
        "held": 10,
        "recalled": [],
        "recalled_packs": 0,
        "patients": [],
        "possibly": [],
        "wards": ["Ward 3"],
    }


def test_a_ward_gets_nothing_if_one_of_its_packs_may_not_be_dispensed(traders: Traders) -> None:
    north = traders.houses["north"]

    async def story() -> None:
        await traders.commission(SERIALS)
        await north.dispensing.recall(GTIN, LOT, packs(SERIALS[3:4]), 2)
        with pytest.raises(SupplyChainError) as refused:
            await north.dispensing.issue(packs(SERIALS[:5]), "Ward 3")
        assert refused.value.code == "product.recalled"
        assert (as_json(await north.verification.judge(packs(SERIALS[:1])[0])))["verdict"] == "genuine"

    traders.run(story)
