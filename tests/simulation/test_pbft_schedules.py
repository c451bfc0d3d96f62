"""The simulator's gate: schedules over the real engine, and what they must have seen. The long run is scripts/soak."""

import os
import subprocess
import sys

import pytest

from tests.simulation.setting import Setting
from tests.simulation.simulated_cluster import Report
from tests.simulation.tally import Tally
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.simulation

SCHEDULES = 200
AIMED_SCHEDULES = 30
DRAWN = Setting()
# At least so many of them must have seen it: a simulator that is too kind proves nothing.
SEEN_MIN = {
    "views changed": 105,
    "catch-ups": 43,
    "unsynced writes lost": 14,
    "equivocations": 8,
    "certificates carried": 43,
    "executed again": 7,
    "epochs begun": 14,
    "refused by clock": 17,
    "logs lost": 1,
    "ledgers lost": 1,
    "folders put back": 1,
}


@pytest.mark.slow
def test_replicas_agree_keep_their_word_and_come_forward_whatever_the_faults() -> None:
    tally = Tally()

    for seed in range(SCHEDULES):
        tally.add(live_through(seed))

    assert {name: tally.seen[name] for name, least in SEEN_MIN.items() if tally.seen[name] < least} == {}


@pytest.mark.parametrize(
    "failed",
    [
        pytest.param(12508, id="rubbish in place of bodies"),
        pytest.param(16260, id="a ledger lost as an epoch begins"),
        pytest.param(52036, id="a last block that only a former validator has"),
    ],
)
def test_what_once_went_wrong_goes_well(failed: int) -> None:
    live_through(failed)


def test_a_raft_replica_that_loses_its_ledger_soon_after_a_restart_votes_again() -> None:
    live_through(16604, Setting("raft"))


@pytest.mark.slow
def test_what_chance_seldom_brings_about_goes_well() -> None:
    for seed in range(AIMED_SCHEDULES):
        live_through(seed, Setting(aimed=True))


@pytest.mark.seeds(3)
def test_replicas_agree_with_real_signatures(seed: int) -> None:
    report = live_through(seed, Setting(real=True))

    assert min(report.heights) > 0


def test_a_seed_replays_alike_in_another_process_with_another_hash_seed() -> None:
    here = live_through(7)

    told = [replay_with_hash_seed(7, hash_seed) for hash_seed in (1, 2)]

    assert [text.splitlines()[-1] for text in told] == [f"fingerprint {here.fingerprint}"] * 2


def live_through(seed: int, setting: Setting = DRAWN) -> Report:
    """Live through a schedule; what fails says how to see it again."""
    try:
        return setting.cluster(seed).run()
    except AssertionError as error:
        raise AssertionError(f"{error}\nreplay: {setting.command(seed)}") from error


def replay_with_hash_seed(seed: int, hash_seed: int) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed)}
    command = [sys.executable, "-m", "tests.simulation.replay", str(seed), "--quiet"]
    return subprocess.run(command, env=environment, cwd=ROOT, check=True, capture_output=True, text=True).stdout
