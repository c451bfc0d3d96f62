"""The wall clock of a running node jumps: it costs its turn only, and no consent begins or ends by it."""

import time
from collections.abc import Iterator

import pytest

from caretrace.protocol.consent import Grant, Period
from tests.support.consent_attack_setup import admitted, key_refusal, physician
from tests.support.jumping_clock import clocked_network, needs_compiler, set_clock
from tests.support.raw_transactions import caller, ordered, provision
from tests.support.running_network import RunningNetwork, until
from tests.support.workload import PASSING, WRONG_CLOCK, Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]
HOUR_S = 3600
DAY_S = 24 * HOUR_S
WITHIN_S = 60.0


@pytest.fixture(scope="module")
def clocked(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """A network whose nodes have clocks that can be set, and show the right time."""
    with clocked_network(tmp_path_factory.mktemp("n")) as network:
        yield network


@pytest.mark.parametrize(
    ("jump_s", "lifetime_s"), [(HOUR_S, HOUR_S // 2), (-HOUR_S, 24 * HOUR_S - HOUR_S // 2)], ids=["forward", "back"]
)
def test_a_primary_whose_clock_jumps_is_replaced_and_votes_on(
    clocked: RunningNetwork, jump_s: int, lifetime_s: int
) -> None:
    good_call = caller(clocked, "pia", "north").call("consent.grant", Grant(provision(), None), lifetime_s=lifetime_s)
    with Workload(clocked, seed=jump_s, passing=PASSING | WRONG_CLOCK) as work:
        work.goes_on()
        primary = clocked.status("north")["primary"]
        witness = next(name for name in clocked.names if name != primary)
        set_clock(clocked, primary, jump_s)
        try:
            until(lambda: clocked.status(witness)["primary"] != primary, WITHIN_S)
            code = ordered(clocked, primary, good_call).outcome.code
            work.goes_on()
        finally:
            set_clock(clocked, primary, 0)
        work.goes_on()

    assert code == "ok"
    assert work.found() == []
    until(lambda: all(map(clocked.is_ready, clocked.names)))


@pytest.mark.parametrize("jump_s", [2 * DAY_S, -2 * DAY_S], ids=["forward", "back"])
@pytest.mark.parametrize("member", ["north", "south"], ids=["of-the-custodian", "of-the-reader"])
def test_a_clock_set_two_days_off_opens_no_consent_early_and_revives_none(
    clocked: RunningNetwork, jump_s: int, member: str
) -> None:
    ward = admitted(clocked)
    now_s = int(time.time())
    early = physician(clocked)
    late = physician(clocked)
    ward.grant(early, period=Period(now_s + DAY_S, now_s + 3 * DAY_S))
    permit = ward.lapsed_permit(late)

    set_clock(clocked, member, jump_s)
    try:
        codes = {ordered(clocked, "west", ward.request(who)).outcome.code for who in (early, late)}
        of_the_permit = key_refusal(clocked, permit)
    finally:
        set_clock(clocked, member, 0)
    until(clocked.is_level)

    assert codes == {"consent.denied"}
    assert of_the_permit == "access.permit_ended"
