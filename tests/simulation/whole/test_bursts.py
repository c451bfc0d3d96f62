"""Whole nodes under more load than they can take, and with a primary that fails. Times are virtual."""

import pytest
import trio

from caretrace.protocol.block import EngineName
from consensus.replica import Replica
from node.ledger.replication import driver
from tests.simulation.whole.bursts import VALIDATORS, Burst, live_through_burst, play, seconds_of, watch_burst
from tests.simulation.whole.costs import MBIT, Hardware
from tests.simulation.whole.replay_whole import first_cause

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

MEASURED = dict.fromkeys(VALIDATORS, Hardware(1, 100 * MBIT))
SLOW_CORES = dict.fromkeys(VALIDATORS, Hardware(8, 100 * MBIT))
ENGINES = ("pbft", "raft")


@pytest.mark.long
@pytest.mark.seeds(24)
def test_a_burst_changes_no_view_and_holds_up_no_read_or_revocation_on_any_machines(seed: int) -> None:
    assert live_through_burst(seed).read_s > 0


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_slow_nodes_refuse_a_burst_in_part_and_keep_their_view(engine: EngineName) -> None:
    report = play(lambda burst: watch_burst(burst, VALIDATORS[1:3], 2_400), SLOW_CORES, engine)

    assert report.refusals > 0
    assert 0 < report.revocation_s <= 1.5
    assert 0 < report.read_s <= 3


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_the_simulator_notices_full_blocks_and_a_timer_without_patience(
    engine: EngineName, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Replica, "patience", 1)
    monkeypatch.setattr(driver, "BLOCK_TRANSACTIONS_MIN", 2_000)

    with pytest.raises(BaseExceptionGroup) as found:
        play(lambda burst: watch_burst(burst, VALIDATORS, 4_800), SLOW_CORES, engine)

    assert "without a fault" in first_cause(found.value)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("count", [0, pytest.param(4_800, marks=pytest.mark.long)])
def test_a_revocation_is_committed_within_two_seconds_after_the_primary_is_killed(
    engine: EngineName, count: int
) -> None:
    async def story(burst: Burst) -> tuple[float, int]:
        consent = await burst.grant()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(burst.flood, VALIDATORS[1:], count)
            await trio.sleep(1)
            burst.net.members["v00"].stop(loses_power=False)
            waited_s = await seconds_of(burst.revoke(consent))
        return waited_s, burst.view

    waited_s, view = play(story, MEASURED, engine)

    assert waited_s <= 2
    assert view == 1


def test_a_primary_that_answers_and_proposes_nothing_is_replaced_after_four_timeouts() -> None:
    async def story(burst: Burst) -> float:
        consent = await burst.grant()
        burst.net.replica("v00").proposer.due_ms = lambda _: None
        return await seconds_of(burst.revoke(consent))

    assert 4 <= play(story, MEASURED) <= 5


def test_no_read_waits_for_a_timeout_when_the_turn_passes_to_a_validator_that_is_down() -> None:
    async def story(burst: Burst) -> tuple[list[float], int]:
        burst.net.members["v01"].stop(loses_power=True)  # Its turn begins at block 64.
        return [await seconds_of(burst.read()) for _ in range(35)], burst.view

    times_s, view = play(story, MEASURED)

    assert view == 1
    assert max(times_s) < min(times_s) + 0.3


def test_pending_calls_follow_the_turn_to_the_next_primary() -> None:
    async def story(burst: Burst) -> list[float]:
        times_s: list[float] = []

        async def keep_reading(delay_s: float) -> None:
            await trio.sleep(delay_s)
            while burst.net.replica(burst.home).chain.head.height < 70:
                times_s.append(await seconds_of(burst.read()))

        async with trio.open_nursery() as nursery:
            for number in range(3):
                nursery.start_soon(keep_reading, number / 10)
        return times_s

    assert max(play(story, MEASURED)) < 0.8
