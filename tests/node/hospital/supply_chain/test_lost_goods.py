"""A member whose book is older than the ledger gets back the packs that it has commissioned since, or names them."""

from collections.abc import Container, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from node.hospital.supply_chain.lost_goods import LostStockRecovery
from node.hospital.supply_chain.stock_store.keys import HolderKeyStore
from node.hospital.vault.inventory import DataLoss
from node.ledger.views.index import LedgerIndex
from tests.support.product_ledger import GTIN, LOT
from tests.support.trading_members import Traders, packs


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    with closing(Traders(tmp_path)) as made:
        yield made


def lose_book(traders: Traders) -> None:
    traders.leave("north")
    (book,) = (traders.folder / "north").rglob("book.db")
    book.unlink()
    traders.come_back("north")


def losses(traders: Traders, member: str = "north", accepted: Container[str] = ()) -> list[DataLoss]:
    north = traders.houses["north"]
    return LostStockRecovery(member, north.stock_store, north.serials).recover(traders.chain.kept, accepted)


def test_packs_that_were_commissioned_after_the_backup_can_be_shipped_again(traders: Traders) -> None:
    traders.run(lambda: traders.commission(["0001", "0002"]))
    lose_book(traders)

    assert losses(traders) == []
    traders.run(lambda: traders.deliver("north", "south", packs(["0001", "0002"]), []))


def test_a_commission_that_packs_have_left_is_named_and_returns_once_that_is_accepted(traders: Traders) -> None:
    traders.run(lambda: traders.commission(["0001", "0002"]))
    traders.run(lambda: traders.deliver("north", "south", packs(["0001"]), []))
    lose_book(traders)

    (loss,) = losses(traders)

    assert (losses(traders), losses(traders, accepted=[loss.line]), losses(traders)) == ([loss], [], [])
    traders.run(lambda: traders.deliver("north", "south", packs(["0002"]), []))


def test_packs_with_the_random_key_of_an_earlier_release_are_named_at_their_maker_only(
    traders: Traders, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(HolderKeyStore, "key_for", lambda book, _: book.new_key())
    traders.run(lambda: traders.commission(["0001", "0002"]))
    lose_book(traders)

    (loss,) = losses(traders)

    assert (f"2 packs of {GTIN}, lot {LOT}" in loss.what, losses(traders, "south")) == (True, [])


@pytest.mark.parametrize("has_old_blocks", [True, False])
def test_a_restored_node_fetches_the_serial_numbers_of_all_products(traders: Traders, has_old_blocks: bool) -> None:
    other_gtin = "00614141000012"
    traders.run(lambda: traders.commission(["0001"]))
    traders.run(lambda: traders.commission(["0002"], "B-2"))
    traders.run(lambda: traders.houses["north"].shipping.commission(other_gtin, LOT, traders.expiry_s, ["0003"]))
    traders.leave("south")
    (traders.folder / "south/trade/serials.db").unlink()
    ledger = traders.chain.kept
    ledger.index_store.clear()
    if not has_old_blocks:
        ledger.history_from = ledger.head.height + 1
    traders.come_back("south")
    south = traders.houses["south"]
    south.lists.retry_s = 0

    async def start() -> None:
        await south.lists.step()  # The index is not built yet.
        list(LedgerIndex(ledger).update())
        await south.lists.step()

    trio.run(start)

    assert sorted(map(south.serials.serials_of, south.serials.series())) == [("0001",), ("0002",), ("0003",)]
