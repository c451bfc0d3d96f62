"""A member that has recalled a lot signs the recall again until it is committed."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.protocol.product import lot_id
from caretrace.protocol.product_state import LOTS
from node.hospital.member.transaction_outbox import TransactionOutbox
from node.hospital.supply_chain.stock import SupplyChainError
from node.ledger.execution.includable import TransactionRejection
from tests.support.api_server import until
from tests.support.product_ledger import GTIN, LOT
from tests.support.story import DAY_S
from tests.support.trading_members import Traders


@pytest.fixture
def traders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Traders]:
    monkeypatch.setattr(TransactionOutbox, "retry_s", 0.01)
    running = Traders(tmp_path)
    running.run(lambda: running.commission(["1", "2"]))
    yield running
    running.close()


@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "committed while the node was away"])
def test_a_recall_counts_once_after_a_restart_a_day_later(traders: Traders, is_lost: bool) -> None:
    chain = traders.chain
    height = traders.chain.kept.head.header.height
    chain.is_holding = True
    first, repeated = (
        traders.run(lambda: traders.houses["north"].dispensing.recall(GTIN, LOT, [], 1)) for _ in range(2)
    )
    traders.leave("north")
    if is_lost:
        chain.held.clear()
    chain.order_held()
    chain.is_holding = False
    chain.time_ms += DAY_S * 1000

    traders.come_back("north")
    (stored,) = traders.folder.glob("north/**/owed/*")
    traders.run(lambda: until(lambda: not stored.exists()))

    assert first == repeated
    assert LOTS.get(chain.kept.state, lot_id(GTIN, LOT)).level == 1
    assert chain.kept.head.header.height == height + 1


def test_an_accepted_recall_stays_owed_if_a_full_node_refuses_its_repetition(
    traders: Traders, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def full(_envelopes):
        return [TransactionRejection("mempool.full", "")]

    counter = traders.houses["north"].dispensing
    traders.chain.is_holding = True
    traders.run(lambda: counter.recall(GTIN, LOT, [], 1))
    owed = traders.houses["north"].outbox
    monkeypatch.setattr(owed, "_context", replace(owed._context, submit=full))

    with pytest.RaisesGroup(pytest.RaisesExc(SupplyChainError, check=lambda error: error.code == "mempool.full")):
        traders.run(lambda: counter.recall(GTIN, LOT, [], 1))

    assert len(list(traders.folder.glob("north/**/owed/*"))) == 1
