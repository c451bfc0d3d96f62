"""A node gives up old history that enough others hold, is as good as before, and can have it back."""

import shutil
import time
from pathlib import Path

import pytest
import trio

from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from storage.database import HistoryIncompleteError
from tests.node.ledger.replication.conftest import Make
from tests.support.chain import NAMES
from tests.support.libp2p_members import until
from tests.support.persistent_ledger import KeptLedger
from tests.support.small_ledger import Actor
from tests.support.wired_nodes import WiredNode, are_level, is_registered, registration, running

pytestmark = pytest.mark.network

DAY_S = 24 * 3600
OLD = 8
NEW = 4


@pytest.fixture
def chain(tmp_path: Path, genesis: Genesis) -> None:
    """All four hold eight blocks of forty days ago, and four of today."""
    kept = KeptLedger(tmp_path / "chain" / "ledger", genesis)
    now_s = int(time.time())
    for height in range(1, OLD + NEW + 1):
        age_s = 40 * DAY_S if height <= OLD else 60
        transactions = [registration(genesis, 2 * height + number, lifetime_s=3600 - age_s) for number in range(2)]
        kept.append(transactions, (now_s - age_s) * 1000 + height)
    kept.close()
    for name in NAMES:
        shutil.copytree(tmp_path / "chain", tmp_path / name)


def ignored(_done: int, _of: int) -> None:
    """Progress, told to nobody."""


async def met(nodes: list[WiredNode]) -> None:
    await until(lambda: all(peer.connected for node in nodes for peer in node.network.statuses()))


@pytest.mark.slow
@pytest.mark.usefixtures("chain")
async def test_what_is_old_goes_and_stays_gone_until_it_is_wanted_again(genesis: Genesis, make: Make) -> None:
    nodes = [make(name, history_days=30) for name in NAMES]
    west = nodes[-1]
    async with running(*nodes):
        await met(nodes)
        copies = await west.pruning.find_copies()
        went = west.pruning.run(ignored)
        assert await west.submit(registration(genesis, 99)) == [""]
        await until(lambda: all(is_registered(node, 99) for node in nodes))
        with pytest.raises(HistoryIncompleteError):
            west.ledger.block(OLD - 1)
        # The newest that is too old stays, and says so.
        assert (sorted(copies), went, west.ledger.history_from) == (sorted(NAMES[:-1]), OLD - 1, OLD)

    nodes = [make(name, history_days=30) for name in NAMES]
    async with running(*nodes):
        await met(nodes)
        await trio.sleep(1)
        assert nodes[-1].ledger.history_from == OLD

    nodes = [make(name) for name in NAMES]
    async with running(*nodes):
        await until(lambda: nodes[-1].ledger.history_from == 1)
        await until(lambda: are_level(nodes))


@pytest.mark.usefixtures("chain")
async def test_who_removed_a_block_still_proves_what_it_created(genesis: Genesis, make: Make) -> None:
    patient = Actor("patient 2").key
    height = 1
    nodes = [make(name, history_days=30) for name in NAMES]
    west = nodes[-1]
    async with running(*nodes):
        await met(nodes)
        west.pruning.run(ignored)

        created = await west.past.creator(patient, height)

        assert created is not None
        receipt = west.past.receipt(created)
        assert receipt is not None
        proven = verify_receipt(receipt, genesis)
        assert (proven.header.height, proven.transaction.id, proven.transaction.body.signers[0]) == (
            height,
            created,
            patient,
        )
        for node in nodes[:-1]:
            node.pruning.run(ignored)
        assert await west.past.creator(patient, height + 1) is None


@pytest.mark.usefixtures("chain")
async def test_the_last_copies_that_the_network_needs_are_known_as_such(make: Make) -> None:
    nodes = [make(name, history_days=30) for name in NAMES]
    async with running(*nodes):
        await met(nodes)
        for node in nodes[:2]:
            assert len(await node.pruning.find_copies()) >= node.pruning.copies_needed
            node.pruning.run(ignored)

        found = await nodes[2].pruning.find_copies()

    assert found == [nodes[3].name]
    assert nodes[2].pruning.copies_needed == 2


@pytest.mark.usefixtures("chain")
async def test_who_keeps_everything_gives_nothing_up(make: Make) -> None:
    node = make("west")
    await node.history.run()

    assert node.pruning.run(ignored) == 0
    assert node.ledger.history_from == 1
