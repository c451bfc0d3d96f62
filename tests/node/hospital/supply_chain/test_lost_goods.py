"""A member whose book is older than the ledger gets back the packs that it has commissioned since, or names them."""

import shutil
from collections.abc import Container, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.operations.goods import Dispense
from caretrace.protocol.product import lot_id
from node.hospital.member.workers import CommittedBlock
from node.hospital.supply_chain.lost_goods import LostStockRecovery
from node.hospital.supply_chain.stock_store import shipments
from node.hospital.supply_chain.stock_store.keys import HolderKeyStore
from node.hospital.vault.inventory import DataLoss
from node.ledger.views.index import LedgerIndex
from node.servers.api.recipient_operations import record_or_submit
from tests.support.api_server import until
from tests.support.product_ledger import GTIN, LOT
from tests.support.small_ledger import Actor
from tests.support.trading_members import SSCC, Traders, packs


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
    monkeypatch.setattr(HolderKeyStore, "key_for", lambda book, _: book.new_key(0))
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


def test_a_restored_hospital_regains_its_arrivals_and_counts_the_patients_that_it_has_lost(traders: Traders) -> None:
    north = traders.houses["north"]
    west = traders.houses["west"]
    pia = Actor("pia").key
    traders.run(lambda: traders.commission(["1", "2", "3", "4"]))
    traders.run(lambda: north.shipping.pack(packs(["2", "3"]), [], SSCC))
    traders.run(lambda: traders.deliver("north", "west", packs(["1"]), []))
    shutil.copytree(traders.folder / "west/trade", traders.folder / "backup")
    traders.run(lambda: traders.deliver("north", "west", [], [SSCC]))
    in_transit = traders.run(lambda: traders.ship("north", "west", packs(["4"]), []))
    traders.run(lambda: west.dispensing.dispense(*packs(["1"]), pia))
    west.recipient_store.change(remove=west.recipients.stored_of_lot(GTIN, LOT))
    traders.leave("west")
    shutil.rmtree(traders.folder / "west/trade")
    (traders.folder / "backup").rename(traders.folder / "west/trade")
    traders.come_back("west")
    west = traders.houses["west"]

    async def carry_on() -> None:
        await until(lambda: len(west.inventory.shipments()) == 3)
        await traders.settled(west.shipping.receive(in_transit, accept=True))
        await traders.settled(west.shipping.unpack(SSCC))
        await traders.settled(west.dispensing.dispense(*packs(["2"]), pia))
        await north.dispensing.recall(GTIN, LOT, [], 1)
        await until(lambda: north.inventory.of_lot(lot_id(GTIN, LOT)).holders)

    traders.run(carry_on)

    (report,) = north.inventory.of_lot(lot_id(GTIN, LOT)).holders
    assert (report.held, report.dispensed, west.recall_work.overview().recalls[0].unnamed) == (2, 2, 1)
    trio.run(record_or_submit, Dispense(gtin=GTIN, serial="1", patient=encode_did(pia), past=True), west)
    assert not west.recall_work.overview().recalls[0].unnamed


def test_a_block_without_goods_causes_no_search_for_lost_arrivals(traders: Traders) -> None:
    block = CommittedBlock(traders.chain.kept.head.header, (), ())

    assert not traders.houses["north"].lost_arrivals.jobs_in_block(block)


def test_each_shipment_has_its_own_key_which_only_its_receiver_recognises(traders: Traders) -> None:
    now_s = traders.chain.time_s
    keys = {traders.houses["north"].stock_store.keys.new_key(now_s) for _ in range(100)}
    lose_book(traders)

    def count_regained(member: str) -> int:
        return sum(traders.houses[member].stock_store.keys.regain_shipment_key(key, now_s + 590) for key in keys)

    assert (count_regained("north"), count_regained("south")) == (100, 0)
    assert traders.houses["north"].stock_store.keys.new_key(now_s) not in keys


def test_a_sender_is_warned_if_the_history_of_a_shipment_is_too_long_to_send(
    traders: Traders, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(shipments, "LINEAGE_MAX", 1)
    traders.run(lambda: traders.commission(["1", "2"]))
    traders.run(lambda: traders.deliver("north", "south", packs(["1"]), []))
    traders.run(lambda: traders.deliver("north", "south", packs(["2"]), []))

    traders.run(lambda: traders.deliver("south", "west", packs(["1", "2"]), []))

    assert "only 1 of 2 earlier shipments" in caplog.text
