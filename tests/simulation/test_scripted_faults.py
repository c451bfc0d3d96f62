"""Whole replicas in a calm network, where the test alone brings the trouble."""

from copy import deepcopy
from dataclasses import replace

import pytest

from caretrace.protocol.block import VoteType
from consensus.engine import Halt
from tests.simulation.pbft_adversary import round_of
from tests.simulation.pbft_promises import state_of
from tests.simulation.virtual_network import Letter
from tests.simulation.virtual_world import SECOND
from tests.support.fixtures.scripted_faults_fixtures import QUIET, calm_cluster, cut_off, height, pass_until, quiet

pytestmark = pytest.mark.simulation


@pytest.mark.slow
@pytest.mark.parametrize("count", [4, 5, 7, 10])
def test_a_calm_cluster_stays_in_its_first_view(count: int) -> None:
    cluster = calm_cluster(quiet(count))

    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= 100)

    assert {host.engine.view for host in cluster.hosts} == {0}
    assert cluster.checks.seen["catch-ups"] == 0


def test_when_the_primary_dies_the_others_go_on_within_two_timeouts() -> None:
    cluster = calm_cluster()
    primary, *others = cluster.hosts
    before = height(others[0])

    primary.crash()
    pass_until(cluster, lambda: min(map(height, others)) > before + 5, seconds=2)

    assert {host.engine.view for host in others} == {1}


def test_a_replica_that_was_cut_off_stays_in_the_view_that_the_others_are_in() -> None:
    cluster = calm_cluster()
    backup = cluster.hosts[3]

    links = cut_off(cluster, backup)
    cluster.world.run(cluster.world.now_us + 20 * SECOND)
    cluster.network.cut -= links
    goal = height(cluster.hosts[0])
    pass_until(cluster, lambda: height(backup) > goal + 10)

    assert backup.engine.view == 0
    assert state_of(backup).entered


def test_a_replica_that_left_its_view_alone_soon_votes_with_the_others_again() -> None:
    cluster = calm_cluster()
    alone = cluster.hosts[3]

    # It refuses a good block, and a VIEW-CHANGE cannot be taken back.
    alone.skew_ms = 10_000
    pass_until(cluster, lambda: alone.engine.view == 1)
    alone.skew_ms = 0

    pass_until(cluster, lambda: {(host.engine.view, state_of(host).entered) for host in cluster.hosts} == {(1, True)})


def test_a_replica_restored_from_an_old_copy_votes_no_more_and_follows() -> None:
    cluster = calm_cluster()
    restored = cluster.hosts[3]
    copy = deepcopy(restored.disk)
    pass_until(cluster, lambda: height(restored) >= 20)

    cluster.checks.excuse(restored.name)
    restored.crash()
    restored.disk = copy
    restored.boot()
    pass_until(cluster, lambda: height(restored) >= 40)

    assert state_of(restored).halted
    assert [type(effect) for effect in cluster.checks.halts[restored.name]] == [Halt]


def test_a_replica_whose_ledger_is_lost_follows_until_it_stands_where_its_log_does_and_then_votes_again() -> None:
    cluster = calm_cluster()
    healed = cluster.hosts[3]
    other = cluster.hosts[1]
    pass_until(cluster, lambda: height(healed) >= 20)
    healed.crash()
    log_height = height(healed)
    pass_until(cluster, lambda: height(other) >= log_height + 5)

    healed.disk.lose_ledger()
    cluster.checks.set_back(healed.name)
    healed.boot()
    halted = [type(effect) for effect in cluster.checks.halts[healed.name]]
    pass_until(cluster, lambda: height(healed) >= healed.disk.log_spent)
    voted_while_behind = healed.engine.may_vote
    other.crash()
    goal = height(cluster.hosts[0]) + 20
    pass_until(cluster, lambda: height(cluster.hosts[0]) >= goal)

    assert halted == [Halt]
    assert not voted_while_behind
    assert healed.engine.may_vote


def test_a_block_lost_with_its_only_ledger_beside_a_lost_vote_log_is_replaced_by_no_other() -> None:
    # Seed 5601: two of four have lost data, one more than are tolerated, so nothing is owed but that nobody forks.
    cluster = calm_cluster()
    cut = set[tuple[str, str]]()
    holder, _, forgetful, _ = cluster.hosts
    cluster.checks.excuse(forgetful.name)
    forgetful.crash()
    forgetful.disk.lose_log()
    forgetful.boot()
    cluster.network.is_lost = lambda receiver, letter: is_commit(letter) and receiver != holder.name
    cluster.checks.on_first_commit = lambda committer: cut.update(cut_off(cluster, committer))
    pass_until(cluster, lambda: bool(cut))
    cluster.world.run(cluster.world.now_us + SECOND)
    holder.crash()
    kept = holder.disk.copy()
    lost_height = height(holder)

    holder.disk.lose_ledger()
    cluster.checks.set_back(holder.name)
    cluster.network.is_lost = None
    cluster.network.cut -= cut
    holder.boot()
    cluster.world.run(cluster.world.now_us + 60 * SECOND)
    heights = list(map(height, cluster.hosts))
    holder.crash()
    holder.disk = kept
    cluster.checks.on_first_commit = lambda _: None
    holder.boot()
    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= lost_height + 10)

    assert heights == [lost_height - 1] * 4


def is_commit(letter: Letter) -> bool:
    voted = round_of(letter)
    return voted is not None and voted[2] == VoteType.COMMIT


def test_a_replica_whose_vote_log_is_lost_follows_and_the_others_do_without_it() -> None:
    cluster = calm_cluster()
    forgetful = cluster.hosts[2]

    cluster.checks.excuse(forgetful.name)
    forgetful.crash()
    forgetful.disk.log = []
    forgetful.disk.log_whole = False
    forgetful.boot()
    goal = height(cluster.hosts[0]) + 20
    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= goal)

    assert not forgetful.engine.may_vote
    assert {host.engine.view for host in cluster.hosts} == {0}


def test_all_replicas_lose_power_at_once_and_go_on_where_they_were() -> None:
    cluster = calm_cluster()

    for host in cluster.hosts:
        host.crash()
    heights = [height(host) for host in cluster.hosts]
    for host in cluster.hosts:
        host.boot()
    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= max(heights) + 10)

    assert {host.engine.view for host in cluster.hosts} == {0}


def test_rotation_hands_the_primary_on_without_a_view_change() -> None:
    cluster = calm_cluster(replace(QUIET, rotation_blocks=2))

    pass_until(cluster, lambda: min(map(height, cluster.hosts)) >= 20)

    proposers = [block.header.proposer for block in cluster.hosts[0].disk.ledger[2:10]]
    assert proposers == ["h1", "h1", "h2", "h2", "h3", "h3", "h0", "h0"]
    assert {host.engine.view for host in cluster.hosts} == {0}


def test_without_work_the_replicas_say_little_and_change_nothing() -> None:
    cluster = calm_cluster()
    cluster.faults.idle = True
    cluster.world.run(cluster.world.now_us + 2 * SECOND)
    before = sum(cluster.checks.sent.values())

    cluster.world.run(cluster.world.now_us + 20 * SECOND)

    said = sum(cluster.checks.sent.values()) - before
    assert said <= 4 * len(cluster.hosts) + 12
    assert {host.engine.view for host in cluster.hosts} == {0}
