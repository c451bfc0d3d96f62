"""A node gives up old history that enough others hold, is as good as before, and can have it back."""

import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from node.ledger.network.peers import PeerRequestRefusedError, PeerStatus, PeerUnreachableError
from node.ledger.replication import retention
from node.ledger.replication.history import PruningPlan
from node.ledger.replication.retention import PruningRefusedError
from node.ledger.replication.wire import HISTORY_SERVICE
from node.runtime.ledger_upkeep import verify_old_blocks
from storage.blocks import height_key
from storage.database import BODY, CERTIFICATE, HEADER, OUTCOMES, RESULT, HistoryIncompleteError
from tests.node.ledger.replication.conftest import Make
from tests.simulation.whole.steady_trio import steady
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


def remove_old_blocks(node):
    """Prune without asking anybody."""
    node.history.is_running = False
    node.pruning.run(PruningPlan(OLD, []), ignored)


async def met(nodes: list[WiredNode]) -> None:
    await until(lambda: all(peer.connected for node in nodes for peer in node.network.statuses()))


@pytest.mark.slow
@pytest.mark.usefixtures("chain", "quick_backfill")
async def test_what_is_old_goes_and_stays_gone_until_it_is_wanted_again(genesis: Genesis, make: Make) -> None:
    nodes = [make(name, history_days=30 if name == "west" else 0) for name in NAMES]
    west = nodes[-1]
    async with running(*nodes):
        await met(nodes)
        plan = await west.pruning.plan()
        went = west.pruning.run(plan, ignored)
        assert await west.submit(registration(genesis, 99)) == [""]
        await until(lambda: all(is_registered(node, 99) for node in nodes))
        with pytest.raises(HistoryIncompleteError):
            west.ledger.block(OLD - 1)
        # The newest that is too old stays, and says so.
        assert (plan.keepers, went, west.ledger.history_from) == (sorted(NAMES[:-1]), OLD - 1, OLD)

    nodes = [make(name, history_days=30 if name == "west" else 0) for name in NAMES]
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
    nodes = [make(name, history_days=30 if name == "west" else 0) for name in NAMES]
    west = nodes[-1]
    async with running(*nodes):
        await met(nodes)
        west.pruning.run(await west.pruning.plan(), ignored)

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
            remove_old_blocks(node)
        assert await west.past.creator(patient, height + 1) is None


@pytest.fixture
def no_threads():
    with steady(0):
        yield


@pytest.fixture
def west_among(chain, make, no_threads):
    """Makes a node that keeps thirty days, and reaches east, north and south in the given states."""

    def make_west(*states):
        state_of = dict(zip(("east", "north", "south"), states, strict=True))
        nodes = {name: make(name, history_days=30 if state == "may prune" else 0) for name, state in state_of.items()}
        for name, state in state_of.items():
            if state == "lacks":
                remove_old_blocks(nodes[name])
            if state == "behind":
                nodes[name].ledger.head = SimpleNamespace(height=2)

        async def request(peer, service, payload, _timeout_s):
            if state_of[peer] == "down":
                raise PeerUnreachableError
            if state_of[peer] == "busy":
                raise PeerRequestRefusedError("asked too often")
            if service == HISTORY_SERVICE:
                return await nodes[peer].snapshots._history("west", payload)
            return await nodes[peer].retention._answer("west", payload)

        west = make("west", history_days=30)
        west.network.request = request
        west.network.statuses = lambda: [PeerStatus(name=name, connected=state_of[name] != "down") for name in nodes]
        return west

    return make_west


@pytest.mark.parametrize(
    ("north", "reason"),
    [
        ("may prune", "north has history_days = 30"),
        ("down", "north does not answer"),
        ("lacks", "north has not sent block 1"),
        ("behind", "north has not sent block 8"),
    ],
)
async def test_pruning_needs_two_other_validators_that_keep_all_blocks_and_show_them(west_among, north, reason):
    west = west_among("keeps", north, "down")
    await west.history.fetch()

    with pytest.raises(PruningRefusedError, match=reason) as refusal:
        await west.pruning.plan()

    assert refusal.value.code == "history.too_few_copies"


async def test_pruning_waits_until_the_archive_has_the_blocks(west_among):
    west = west_among("keeps", "keeps", "may prune")
    await west.history.fetch()

    west.retention.archived_height = lambda _lowest: OLD - 2
    with pytest.raises(PruningRefusedError, match="do not have the blocks 7 to 7"):
        await west.pruning.plan()

    west.retention.archived_height = lambda _lowest: OLD - 1
    assert await west.pruning.plan() == PruningPlan(OLD, ["east", "north"])


async def test_who_keeps_everything_gives_nothing_up(make: Make) -> None:
    with pytest.raises(PruningRefusedError, match="history_days is 0"):
        await make("west").pruning.plan()


@pytest.mark.parametrize(
    ("others", "is_short", "may_remove_quarantine"),
    [
        (("keeps", "may prune", "lacks"), False, True),
        (("keeps", "down", "lacks"), False, False),
        (("keeps", "busy", "lacks"), False, False),
        (("keeps", "lacks", "lacks"), True, False),
        (("down", "lacks", "lacks"), True, False),
    ],
)
async def test_every_whole_copy_counts_and_a_silent_member_may_have_one(
    west_among, others, is_short, may_remove_quarantine
):
    west = west_among(*others)
    remove_old_blocks(west)

    await west.retention.count_copies()

    assert (west.retention.is_short, west.retention.may_remove_quarantine()) == (is_short, may_remove_quarantine)


@pytest.mark.usefixtures("chain")
async def test_a_network_of_one_node_has_enough_copies(make):
    node = make("west")
    node.network.statuses = tuple

    await node.retention.count_copies()

    assert (node.retention.copies.holders, node.retention.is_short) == (("west",), False)


@pytest.mark.parametrize(("has_room", "lowest"), [(True, 1), (False, OLD)])
async def test_after_a_lasting_shortage_a_pruned_node_fetches_all_blocks_if_it_has_room(
    west_among, monkeypatch, has_room, lowest, autojump_clock
):
    monkeypatch.setattr(retention, "disk_has_room", lambda _folder: has_room)
    west = west_among("keeps", "lacks", "lacks")
    remove_old_blocks(west)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(west.retention.run)
        nursery.start_soon(west.history.run)
        await trio.sleep(9 * 60)
        assert west.ledger.history_from == OLD
        await trio.sleep(2 * 60)
        nursery.cancel_scope.cancel()

    assert (west.ledger.history_from, west.retention.is_short) == (lowest, not has_room)


AREAS = (HEADER, CERTIFICATE, RESULT, BODY, OUTCOMES)


@pytest.mark.usefixtures("chain", "no_threads")
@pytest.mark.parametrize("areas", [(), *zip(AREAS), AREAS])
async def test_a_changed_block_that_nobody_reads_is_found_in_the_background(make, areas, autojump_clock):
    ledger = make("west").ledger
    batch = ledger.database.batch()
    for area in areas:
        batch.put(area + height_key(3), ledger.database.get(area + height_key(4)))
    ledger.database.write(batch)
    found = []

    with trio.move_on_after(3600):
        await verify_old_blocks(ledger, found.append)

    assert [damage.height for damage in found] == ([3] if areas else [])
