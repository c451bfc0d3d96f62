"""A member whose book is older than the ledger names the packs that it has commissioned since."""

from contextlib import closing
from pathlib import Path

from node.supply_chain.lost_goods import LostGoods
from node.supply_chain.stock import StockStore
from tests.support.supply import GTIN, LOT
from tests.support.traders import Traders


def test_commissioned_packs_that_the_book_lacks_are_named_at_their_maker_only(tmp_path: Path) -> None:
    with closing(Traders(tmp_path)) as traders:
        traders.run(lambda: traders.commission(["0001", "0002"]))
        north, state = traders.houses["north"], traders.chain.kept.state
        with closing(StockStore(tmp_path / "older.db", north.book._custodian)) as older:
            books = (("north", north.book), ("south", older), ("north", older))
            whole, others, (loss,) = (LostGoods(name, book, north.serials).find(state) for name, book in books)

    assert (whole, others) == ([], [])
    assert f"2 packs of {GTIN}, lot {LOT}" in loss.what
