"""A member that has left its view alone cannot come back. The others go to it, but a liar cannot hurry them."""

from consensus.engine import ViewEntered, ViewLeft
from consensus.pbft.replica import VIEW_MS_MIN
from tests.consensus.raft_bench import RaftBench, candidacies
from tests.consensus.replica_bench import Bench, of_kind, views_asked_for


def test_a_member_that_waits_alone_for_the_next_view_is_joined_within_a_second() -> None:
    bench = Bench()
    bench.receive(3, bench.change(3, 1))

    assert set(views_asked_for(bench.wait(1_000))) == {1}


def test_a_liar_that_asks_for_one_view_after_the_other_cannot_end_a_young_view() -> None:
    bench = Bench(position=2)
    bench.receive(1, bench.new_view(1, 1, bench.changes(1, (0, 1, 3))))
    bench.receive(3, bench.change(3, 2))

    early = bench.wait(VIEW_MS_MIN - 1)
    later = bench.wait(1_001)

    assert views_asked_for(early) == []
    assert set(views_asked_for(later)) == {2}


def test_a_view_is_not_left_for_one_member_before_it_has_committed_what_is_due() -> None:
    bench = Bench()
    bench.receive(3, bench.change(3, 1))
    bench.work()

    before = bench.wait(60_000)
    bench.commit_it(bench.header())
    after = bench.wait(1_000)

    assert views_asked_for(before) == []
    assert set(views_asked_for(after)) == {1}


def test_a_liar_that_asks_for_a_far_view_is_not_followed() -> None:
    bench = Bench()
    bench.receive(3, bench.change(3, 2))

    assert views_asked_for(bench.wait(60_000)) == []


def test_the_host_learns_that_a_view_was_left_and_again_after_a_restart() -> None:
    bench = Bench()
    left = of_kind(bench.impatient(), ViewLeft)

    bench.restart()

    assert [effect.view for effect in left] == [effect.view for effect in of_kind(bench.effects, ViewLeft)] == [1]
    assert of_kind(bench.effects, ViewEntered) == []


def test_a_raft_leader_is_elected_again_above_the_term_that_a_member_is_bound_to() -> None:
    bench = RaftBench(position=0)
    bench.receive(1, bench.standing(1, entered=False))

    effects = bench.wait(1_000)

    assert candidacies(effects, binding=True)[0] == 3
    assert [effect.view for effect in of_kind(effects, ViewLeft)] == [3]


def test_a_raft_leader_first_commits_what_is_due() -> None:
    bench = RaftBench(position=0)
    bench.work()
    bench.receive(1, bench.standing(1, entered=False))
    effects = []

    for _ in range(10):
        effects += bench.wait(100)
        bench.hear_all()

    assert candidacies(effects, binding=True) == []
