"""Whether a node is up to date, by what the validators say of their heights."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from caretrace.protocol.block import EngineName, VoteType
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import Parameters
from consensus.engine import Event, MessageReceived
from consensus.pbft.state import MESSAGE
from consensus.votes import Vote
from node.ledger.network.peers import PeerStatus, PeerUnreachableError
from node.ledger.replication.quorum_height import GIVE_UP_S, QuorumHeightCheck
from node.ledger.replication.wire import BlocksResponse
from tests.support.chain import NAMES
from tests.support.fixtures.change_of_validators_fixtures import decide, harbour, order
from tests.support.libp2p_members import until
from tests.support.wired_nodes import WiredNode, are_level, killed_in_the_end, make_genesis, registration, running

OWN = 7
SILENT = "silent"
REFUSES = "refuses"
GARBLED = "garbled"


@dataclass
class Surroundings:
    """North's chain at block ``OWN``, and the other members, each with its height or its way of not telling it."""

    reports: dict[str, int | str]
    asked: list[str] = field(default_factory=list)
    listeners: list[Callable[[Any], None]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.head = SimpleNamespace(height=OWN)
        self.ledger = SimpleNamespace(validators=make_genesis().validators)

    def listen(self, listener: Callable[[Any], None]) -> None:
        self.listeners.append(listener)

    def statuses(self) -> list[PeerStatus]:
        return [PeerStatus(name=name, connected=True) for name in self.reports]

    async def request(self, peer: str, *_: object) -> bytes:
        self.asked.append(peer)
        report = self.reports[peer]
        if report == SILENT:
            await trio.sleep_forever()
        if report == REFUSES:
            raise PeerUnreachableError(peer)
        return encode(BlocksResponse(report, (), ())) if isinstance(report, int) else b"\xc1"

    def commit_up_to(self, height: int) -> None:
        self.head.height = height
        for listener in self.listeners:
            listener(None)

    def check(self, *, own: int | None = OWN, hint: Callable[[str], None] = lambda _: None) -> QuorumHeightCheck:
        both: Any = self
        return QuorumHeightCheck(both, both, lambda: own, hint)


@pytest.mark.parametrize(
    ("reports", "validates", "is_confirmed"),
    [
        pytest.param({"east": 7, "south": 7, "west": 7}, True, True, id="all agree"),
        pytest.param({"east": 7, "south": 6}, True, True, id="one is down, and one behind"),
        pytest.param({"east": 7, "south": 7, "west": SILENT}, True, True, id="one is silent"),
        pytest.param({"east": 7, "south": 7, "west": 10**9}, True, True, id="one claims too much"),
        pytest.param({"east": 9, "south": 9, "west": 0}, True, False, id="one claims too little"),
        pytest.param({"east": 7, "south": SILENT, "west": SILENT}, True, False, id="two are silent"),
        pytest.param({"east": 7, "south": REFUSES, "west": GARBLED}, True, False, id="two tell no height"),
        pytest.param({"east": 7, "harbour": 7}, True, False, id="an observer agrees"),
        pytest.param({}, True, False, id="nobody is connected"),
        pytest.param({"east": 7, "south": 7, "west": SILENT}, False, False, id="an observer does not count itself"),
        pytest.param({"east": 7, "south": 7, "west": 7}, False, True, id="a quorum confirms an observer"),
    ],
)
async def test_a_height_is_confirmed_by_a_quorum_without_waiting_for_the_rest(
    reports: dict[str, int | str], validates: bool, is_confirmed: bool, autojump_clock: MockClock
) -> None:
    around = Surroundings(reports)
    began = trio.current_time()

    height = await around.check(own=OWN if validates else None).confirm()

    has_waited = trio.current_time() - began >= GIVE_UP_S
    assert (height, has_waited) == ((OWN, False) if is_confirmed else (None, True))
    assert len(around.asked) == len(set(around.asked))


async def test_a_node_that_is_behind_fetches_the_claimed_blocks_and_is_then_confirmed(
    autojump_clock: MockClock,
) -> None:
    around = Surroundings({"east": 7, "south": 9})

    assert await around.check(hint=lambda _: around.commit_up_to(9)).confirm() == 9
    assert sorted(around.asked) == ["east", "south"]


async def test_a_node_that_has_voted_to_commit_a_block_counts_itself_only_once_it_has_that_block(
    autojump_clock: MockClock,
) -> None:
    around = Surroundings({"east": 7, "south": 7})

    assert await around.check(own=8).confirm() is None
    around.commit_up_to(8)
    assert await around.check(own=8).confirm() == 8


async def test_many_requests_take_few_streams_of_a_silent_validator(autojump_clock: MockClock) -> None:
    around = Surroundings({"east": 7, "south": SILENT, "west": SILENT})
    check = around.check()

    with trio.move_on_after(GIVE_UP_S / 2):
        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(check.confirm)

    assert (around.asked.count("east"), around.asked.count("south")) == (50, 4)


@pytest.mark.network
@pytest.mark.slow
@pytest.mark.parametrize("engine", ["pbft", "raft"])
async def test_validators_and_observers_are_confirmed_while_one_validator_is_down(
    tmp_path: Path, engine: EngineName
) -> None:
    genesis = make_genesis(Parameters(rotation_blocks=0), engine)
    *nodes, west = [WiredNode(name, genesis, tmp_path / name) for name in NAMES]
    applicant = harbour()
    observer = WiredNode("harbour", genesis, tmp_path / "harbour", listen=applicant.addresses)

    async def is_confirmed(node: WiredNode) -> bool:
        return await node.confirm_height() == nodes[0].height

    async with killed_in_the_end(west) as down, running(*nodes):
        await decide(nodes[0], applicant, "east", "north", "south")
        async with observer.run():
            await until(lambda: are_level([*nodes, observer]))
            await until(lambda: sum(peer.connected for peer in observer.network.statuses()) == len(NAMES))
            down.cancel()
            await order(nodes[0], registration(genesis, 1))

            assert [await is_confirmed(node) for node in (*nodes, observer)] == [True] * 4
    for node in (*nodes, west, observer):
        node.close()


def keep_from_committing(node: WiredNode, witness: str) -> None:
    """Lose each COMMIT on its way to a node, and all that the witness tells its engine."""
    post = node.driver.post

    def post_unless_lost(event: Event) -> None:
        if isinstance(event, MessageReceived):
            message = MESSAGE.decode(event.data)
            if event.peer == witness or (isinstance(message, Vote) and message.kind is VoteType.COMMIT):
                return
        post(event)

    node.driver.post = post_unless_lost  # type: ignore[method-assign]


@pytest.mark.network
@pytest.mark.slow
async def test_a_block_that_only_one_validator_has_committed_is_not_missed(tmp_path: Path) -> None:
    genesis = make_genesis(Parameters(rotation_blocks=0))
    nodes = [WiredNode(name, genesis, tmp_path / name) for name in NAMES]

    async with running(*nodes):
        await order(nodes[0], registration(genesis, 1))
        await until(lambda: are_level(nodes))
        # A primary would announce its block.
        witness = next(node for node in nodes if node.name != node.engine.primary)
        others = [node for node in nodes if node is not witness]
        for node in others:
            keep_from_committing(node, witness.name)
        await order(witness, registration(genesis, 2))
        height_of_receipt = witness.height

        confirmed = await others[0].confirm_height()

        assert confirmed is None or confirmed >= height_of_receipt
    for node in nodes:
        node.close()
