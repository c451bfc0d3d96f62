"""A node remembers the last hour of its network, in bounded memory."""

from dataclasses import replace
from types import SimpleNamespace

import trio
from msgspec import UNSET

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import encode
from caretrace.protocol.members import ProposalEnded, ProposalVoted
from node.runtime.last_hour import (
    EVENTS_MAX,
    HOUR_MS,
    STARTING_MS,
    TIMED_TRANSACTIONS_MAX,
    LastHourMetricsRecorder,
    NetworkObservation,
    NetworkSampler,
    max_block_lag,
)

START_MS = 1_800_000_000_000
WELL = NetworkObservation(connected={"east": True, "west": True}, has_quorum=True, leader="east", view=(0, 0), lag=0)


class Node:
    def __init__(self) -> None:
        self.now_ms = START_MS
        self.recorder = LastHourMetricsRecorder(lambda: self.now_ms)

    def sees(self, after_ms: int = 1000, **changes: object) -> None:
        self.now_ms += after_ms
        self.recorder.on_observation(replace(WELL, **changes))

    def commits(self, *ids: bytes, age_ms: int = 0, method: str = "consent.grant", events: tuple = ()) -> None:
        header = SimpleNamespace(time_ms=self.now_ms - age_ms, height=7, tx_count=len(ids))
        calls = [SimpleNamespace(id=each, body=SimpleNamespace(method=method)) for each in ids]
        outcomes = [encode(Outcome("transaction", bytes(32), "ok", events))] * len(ids)
        self.recorder.on_block(SimpleNamespace(header=header, transactions=calls, outcomes=outcomes))

    def events(self) -> list[tuple[str, object]]:
        return [(each.kind, each.member) for each in self.recorder.last_hour().events]

    def figures(self, name: str) -> list[int | None]:
        return [getattr(each, name) for each in self.recorder.last_hour().samples]


def test_a_failure_and_its_end_are_each_listed_once() -> None:
    node = Node()
    node.sees(STARTING_MS)
    for _ in range(3):
        node.sees(connected={"east": False, "west": True}, has_quorum=False, leader="")
    node.sees(leader="west", view=(0, 1))
    node.sees(leader="west", view=(0, 1))

    ended = [("back", "east"), ("quorum_back", UNSET), ("leader", "west")]
    assert node.events() == [("lost", "east"), ("quorum_lost", UNSET), *ended]


def test_a_start_a_leaders_turn_and_a_removed_member_are_no_news() -> None:
    node = Node()
    node.sees(connected={"east": False, "west": False}, has_quorum=False, leader="")
    node.sees(STARTING_MS, connected={"east": True, "west": False})
    node.sees(connected={"east": True}, leader="north")

    assert node.events() == [("lost", "west")]


def test_blocks_that_are_fetched_late_count_at_their_own_time() -> None:
    node = Node()
    node.sees(30_000, lag=2)
    node.sees()
    node.commits(b"before the start", age_ms=60_000)
    node.commits(b"a", b"b", age_ms=25_000)
    node.commits(b"c")

    assert (node.figures("calls"), node.figures("lag")) == ([2, 1], [None, 2])


async def test_the_node_looks_each_second_and_first_after_the_other_tasks_have_started(autojump_clock) -> None:
    looks = []
    node = Node()
    context = SimpleNamespace(wall_ms=lambda: START_MS)
    with trio.move_on_after(3.5):
        await NetworkSampler(
            context, node.recorder, lambda: looks.append(trio.current_time()) or replace(WELL, lag=2)
        ).run()

    assert (looks, node.figures("lag")) == ([1, 2, 3], [2])


async def test_the_slowest_call_of_this_node_sets_the_time_to_commit(autojump_clock) -> None:
    node = Node()
    node.recorder.on_accepted(b"slow")
    await trio.sleep(2)
    node.recorder.on_accepted(b"slow")
    node.recorder.on_accepted(b"fast")
    await trio.sleep(0.5)
    node.commits(b"slow", b"fast")
    node.now_ms += 10_000
    node.commits(b"of another node")

    assert node.figures("commit_ms") == [2500, None]


def test_the_lag_is_that_of_the_slowest_but_an_observer_knows_only_its_own() -> None:
    assert [max_block_lag(80, 0, reported, is_observer=False) for reported in ([], [79, 10**9], [69, 80])] == [0, 0, 10]
    assert max_block_lag(80, 3, [69], is_observer=True) == 3


def test_votes_are_listed_with_their_block() -> None:
    node = Node()
    events = (ProposalVoted(bytes(32), "west", False), ProposalEnded(bytes(32), "rejected"))
    node.commits(b"a", method="network.vote", events=events)

    assert node.events() == [("voted_against", "west"), ("rejected", UNSET)]
    assert {each.height for each in node.recorder.last_hour().events} == {7}


async def test_memory_stays_bounded_and_nothing_is_older_than_an_hour() -> None:
    node = Node()
    for number in range(1000):
        node.sees(10_000, connected={"east": bool(number % 2)})
        node.recorder.on_accepted(b"never committed %d" % number)
    kept = vars(node.recorder)

    assert [len(kept[name]) for name in ("_samples", "_events", "_accepted_s")] == [
        361,
        EVENTS_MAX,
        TIMED_TRANSACTIONS_MAX,
    ]
    node.now_ms += HOUR_MS + 1
    assert (node.figures("calls"), node.events()) == ([], [])
