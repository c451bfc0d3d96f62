"""A node's time: the members' if its own clock is wrong, the ledger's if that is ahead, and what ends meanwhile."""

from types import SimpleNamespace

import pytest

from node.ledger.clock import NodeClock

NOW_MS = 1_800_000_000_000
MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
PEERS = ("east", "south", "west")


class Machine:
    """North's machine, in a network of four validators."""

    def __init__(self, folder):
        self.real_ms = NOW_MS
        self.error_ms = 0
        self.head = SimpleNamespace(time_ms=NOW_MS)
        self.ledger = SimpleNamespace(
            head=SimpleNamespace(header=self.head),
            validators=SimpleNamespace(names=frozenset({"north", *PEERS}), quorum=3),
            database=SimpleNamespace(path=folder / "ledger"),
        )
        self.start()

    def start(self):
        self.clock = NodeClock(self.ledger, lambda: self.real_ms + self.error_ms, lambda: self.real_ms - NOW_MS)
        self.clock.resume()

    def hear(self, errors_ms, peers=PEERS):
        for peer, error_ms in zip(peers, errors_ms, strict=False):
            self.clock.hear(peer, self.real_ms + error_ms, self.clock.steady_ms())

    def wait(self, minutes):
        for _ in range(minutes):
            self.real_ms += MINUTE_MS
            self.clock.count(MINUTE_MS)

    def make_block(self):
        self.head.time_ms = max(self.head.time_ms + 1, self.real_ms)
        return self.head.time_ms


@pytest.fixture
def north(tmp_path):
    return Machine(tmp_path)


@pytest.mark.parametrize(
    ("own_ms", "others_ms", "used_ms"),
    [
        pytest.param(HOUR_MS, (0, 0, 0), 0, id="ahead"),
        pytest.param(-HOUR_MS, (0, 0, 0), 0, id="behind"),
        pytest.param(HOUR_MS, (0, 0), 0, id="a quorum counts the node itself"),
        pytest.param(HOUR_MS, (0,), HOUR_MS, id="no quorum"),
        pytest.param(0, (0, 0, DAY_MS), 0, id="one liar"),
        pytest.param(0, (0, DAY_MS), 0, id="one liar, and one is down"),
        pytest.param(0, (0, DAY_MS, DAY_MS), 0, id="two against two"),
        pytest.param(4_000, (0, 0, 0), 4_000, id="an error of measurement"),
    ],
)
def test_a_node_goes_by_the_median_of_a_quorum_or_else_by_its_own_clock(north, own_ms, others_ms, used_ms):
    north.error_ms = own_ms
    north.hear(others_ms)

    assert north.clock.wall_ms() == NOW_MS + used_ms


def test_a_jump_of_the_own_clock_has_no_effect_even_before_the_others_are_asked_again(north):
    north.hear((0, 0, 0))
    north.error_ms = DAY_MS

    assert north.clock.wall_ms() == NOW_MS


def test_observers_and_validators_that_are_gone_do_not_set_the_time(north):
    north.hear([DAY_MS] * 3, ("one", "two", "three"))
    assert north.clock.wall_ms() == NOW_MS

    north.hear([DAY_MS] * 3)
    north.clock.keep_only(["east"])
    assert north.clock.wall_ms() == NOW_MS


@pytest.mark.parametrize("restarts", [False, True])
def test_while_the_ledger_is_ahead_each_thing_ages_from_the_arrival_of_its_own_block(north, restarts):
    before_ms = north.make_block()
    north.head.time_ms += 2 * DAY_MS
    first_ms = north.make_block()
    north.wait(61)
    second_ms = north.make_block()
    north.wait(11)
    if restarts:
        north.start()

    assert north.clock.now_for(first_ms) == first_ms + 71 * MINUTE_MS
    assert north.clock.now_for(second_ms) == second_ms + 10 * MINUTE_MS
    newest_ms = north.make_block()
    assert north.clock.now_for(before_ms) == north.clock.now_for(newest_ms) == newest_ms


def test_what_has_ended_stays_ended_when_real_time_catches_up_and_then_the_count_is_forgotten(north, tmp_path):
    north.head.time_ms += 3 * HOUR_MS
    made_ms = north.make_block()
    seen_ms = []
    for _ in range(7):
        north.wait(60)
        north.make_block()
        seen_ms.append(north.clock.now_for(made_ms))
    north.wait(1)

    assert seen_ms == sorted(seen_ms)
    assert seen_ms[-1] == north.real_ms - MINUTE_MS
    assert (north.clock.has_stood_still, list(tmp_path.iterdir())) == (False, [])


def test_a_clock_that_was_two_days_behind_ends_nothing_early(north):
    made_ms = north.make_block()
    north.error_ms = -2 * DAY_MS
    north.wait(10)
    north.error_ms = 0

    assert north.clock.now_for(made_ms) == north.real_ms


def test_a_torn_count_keeps_its_whole_marks(north, tmp_path):
    north.head.time_ms += DAY_MS
    made_ms = north.make_block()
    north.wait(3)
    with (tmp_path / "standstill.log").open("ab") as file:
        file.write(b"torn")
    north.wait(1)
    north.start()

    assert north.clock.now_for(made_ms) == made_ms + 3 * MINUTE_MS
