"""The clocks of running nodes jump and return: work goes on, and consents end when they should."""

import json
import secrets
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.protocol.consent import Grant, Period
from tests.support.consent_attack_setup import admitted, key_refusal, physician
from tests.support.jumping_clock import clocked_network, conditions_of, needs_compiler, set_all_clocks, set_clock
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


def read(network: RunningNetwork, record: str, *how: str) -> str:
    """Read as ben of south. Return the code of the refusal, or nothing."""
    out = str(network.folder / f"read-{secrets.token_hex(4)}")
    done = network.run("record", "get", record, "--as", "ben", "--node", "south", *how, "--out", out, "--json")
    return json.loads(done.stdout).get("error", {}).get("code", "")


def grant(network: RunningNetwork, until: str) -> None:
    to_ben = ("--patient", "pia", "--to", "ben", "--purpose", "TREAT")
    network.ask("consent", "grant", *to_ben, "--until", until, "--node", "north")


def break_glass(network: RunningNetwork) -> str:
    why = ("--reason", "OVRER", "--words", "unconscious after a fall")
    return network.ask("access", "emergency", "--patient", "pia", "--as", "ben", *why, "--node", "south")["case"]


@pytest.mark.parametrize("jump_s", [900, -900], ids=["forward", "back"])
def test_a_custodian_whose_clock_is_15_minutes_wrong_serves_its_records(clocked: RunningNetwork, jump_s: int) -> None:
    set_clock(clocked, "north", jump_s)
    try:
        record = clocked.add_record()
        grant(clocked, "10m")
        codes = [read(clocked, record, "--purpose", "TREAT"), read(clocked, record, "--case", break_glass(clocked))]
        conditions = conditions_of(clocked, "north")
    finally:
        set_clock(clocked, "north", 0)

    assert codes == ["", ""]
    assert "clock_wrong" in conditions


def test_health_fails_while_too_few_clocks_agree_for_a_block(clocked: RunningNetwork) -> None:
    try:
        for name in ("east", "west"):
            set_clock(clocked, name, HOUR_S)
        until(lambda: "clocks_differ" in conditions_of(clocked, "north"))
        health = clocked.ask("health", "--node", "north", exit_code=8)
    finally:
        set_all_clocks(clocked, 0)

    assert "clocks agree" in " ".join(health["why_not"])
    until(lambda: all(map(clocked.is_ready, clocked.names)))


@pytest.mark.parametrize("engine", ["pbft", "raft"])
def test_after_clocks_were_two_days_ahead_work_goes_on_and_a_short_consent_ends(tmp_path: Path, engine: str) -> None:
    with clocked_network(tmp_path, "--engine", engine) as network:
        set_all_clocks(network, 2 * DAY_S)
        until(lambda: network.status("north")["time_ms"] > (time.time() + DAY_S) * 1000)
        set_all_clocks(network, 0)
        network.settle()

        record = network.add_record()
        grant(network, "40s")
        assert read(network, record, "--purpose", "TREAT") == ""
        assert "ledger_ahead" in conditions_of(network, "north")
        network.restart("north")
        until(lambda: read(network, record, "--purpose", "TREAT") in ("access.permit_ended", "consent.denied"))

        # The ledger may still name the first consent.
        grant(network, "1h")
        assert read(network, record, "--purpose", "TREAT") == ""
        assert read(network, record, "--case", break_glass(network)) == ""
        network.ask("health", "--ready", "--node", "north")
