"""A member whose book is older than the ledger gets back the packs that it has commissioned since, or names them."""

from collections.abc import Container, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from node.hospital.supply_chain.lost_goods import LostStockRecovery
from node.hospital.supply_chain.stock_store.keys import HolderKeyStore
from node.hospital.vault.inventory import DataLoss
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
