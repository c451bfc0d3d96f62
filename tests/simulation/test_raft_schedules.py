"""Raft in the simulator: schedules of crashes, cuts, clocks and slow disks, and planted bugs that they find."""

from collections import Counter

import pytest

from tests.simulation.raft_mutants import no_asking_first
from tests.simulation.raft_ordering import RAFT
from tests.simulation.setting import Setting
from tests.simulation.simulated_cluster import Cluster, Report
from tests.support.fixtures.scripted_faults_fixtures import cut_off, height, pass_until, quiet

pytestmark = pytest.mark.simulation

SEEDS = range(60)
# At least so many of the schedules must have seen it.
SEEN_MIN = {"views changed": 25, "catch-ups": 15, "crashes": 10, "unsynced writes lost": 3, "epochs begun": 3}
SETTING = Setting("raft")


def live_through(seed: int) -> Report:
    """Live through a schedule; what fails says how to see it again."""
    try:
        return SETTING.cluster(seed).run()
    except AssertionError as error:
        raise AssertionError(f"{error}\nreplay: {SETTING.command(seed)}") from error


@pytest.mark.slow
def test_raft_replicas_agree_keep_their_word_and_come_forward_whatever_the_faults() -> None:
    seen = Counter(name for seed in SEEDS for name, times in live_through(seed).seen.items() if times)

    assert {name: seen[name] for name, least in SEEN_MIN.items() if seen[name] < least} == {}


def test_who_was_cut_off_comes_back_without_disturbing_the_leader_because_it_asked_first() -> None:
    assert terms_after_one_was_cut_off() == {0}


def test_without_asking_first_who_was_cut_off_ends_the_term_of_a_leader_that_works() -> None:
    with pytest.MonkeyPatch.context() as patch:
        no_asking_first(patch)

        assert terms_after_one_was_cut_off() != {0}


def terms_after_one_was_cut_off() -> set[int]:
    cluster = Cluster(1, plan=quiet(3), ordering=RAFT)
    cluster.boot()
    pass_until(cluster, lambda: height(cluster.hosts[0]) >= 5)
    links = cut_off(cluster, cluster.hosts[2])
    before = height(cluster.hosts[0])
    pass_until(cluster, lambda: height(cluster.hosts[0]) >= before + 100)
    cluster.network.cut -= links
    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= before + 200)
    return {host.engine.view for host in cluster.hosts}
