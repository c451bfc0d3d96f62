"""Real homes of old protocol versions reach the newest one with one command of each member."""

import json
from pathlib import Path

import pytest

from caretrace.protocol.versions import RELEASED
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.fixtures.stored_homes_fixtures import read_by_the_patient, started
from tests.support.founding import cold_key
from tests.support.jumping_clock import build_clock, give_clock, let_pass, needs_compiler
from tests.support.running_network import RunningNetwork, until
from tests.support.stored_files import Stored, unpack, unpack_release

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]

NOTICE_S = 600
IDLE_BLOCK_S = 300


def by(network: RunningNetwork, member: str, command: str) -> list[str]:
    return ["members", *command.split(), "--key", cold_key(network, member), "--node", member]


def with_clocks(stored: Stored):
    for name in ("north", "south", "east", "west"):
        give_clock(RunningNetwork(stored.folder / "network"), name)
    return started(stored, build_clock(stored.folder))


def await_the_newest_version(network: RunningNetwork, blocks: int) -> None:
    """Nobody writes. Let time pass until the idle network has made so many blocks after the notice."""
    for number in range(1, blocks + 1):
        height = network.status("north")["height"]
        let_pass(network, NOTICE_S + number * (IDLE_BLOCK_S + 10))
        until(lambda height=height: network.status("north")["height"] > height)
    until(lambda: all(network.status(name)["protocol"]["version"] == RELEASED for name in network.names))


def assert_a_new_patient_proves_her_trail(network: RunningNetwork, folder: Path) -> None:
    ask(network, "patient register nina --node south")
    record = network.add_record("nina", "south")
    ask(network, "practitioner enrol nora --role physician --node north")
    ask(network, "consent grant --patient nina --to north --purpose TREAT --node south")
    ask(network, f"record get {record} --as nora --purpose TREAT --out {folder}/read --node north")

    trail = ask(network, "audit patient nina --prove --node west")

    assert trail["complete"] is True
    assert [each["record"] for each in trail["entries"] if each["served"]] == [record]
    assert all(ask(network, f"ledger verify --node {name}")["ok"] for name in network.names)


@pytest.mark.parametrize(
    "release", ["0.5.0", *(pytest.param(each, marks=pytest.mark.older_release) for each in ("0.6.0", "0.7.0"))]
)
def test_a_network_of_version_3_4_or_5_votes_itself_up_in_one_round(
    release: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    stored = unpack_release(tmp_path_factory.mktemp("v"), release)
    with with_clocks(stored) as network:
        proposing = network.begin(*by(network, "north", f"propose upgrade --at {NOTICE_S}s --stay --json"))
        try:
            until(lambda: len(ask(network, "members proposals --open --node south")["proposals"]) == 2)
            goal = ask(network, "members proposals --open --node south")["proposals"][-1]["proposal"]
            for member in ("south", "east"):
                network.ask(*by(network, member, f"vote {goal}"))
            # Three votes accept a step, so north may have completed them all.
            network.ask(*by(network, "west", f"vote {goal} --if-needed"))
            proposed = json.loads(proposing.communicate(timeout=60)[0])
        finally:
            proposing.kill()
        assert (proposed["proposal"], proposed["decision"], proposed["undecided"]) == (goal, "accepted", [])
        assert network.status("north")["protocol"]["upgrade"]["version"] == RELEASED

        await_the_newest_version(network, blocks=1)

        for record, text in stored.expected["texts"].items():
            assert read_by_the_patient(network, record, stored.folder / record) == text
        assert_a_new_patient_proves_her_trail(network, stored.folder)


def test_an_idle_network_of_the_first_release_passes_through_every_version(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    stored = unpack(tmp_path_factory.mktemp("v"))
    with with_clocks(stored) as network:
        goal = network.ask(*by(network, "north", f"propose upgrade --at {NOTICE_S}s"))["proposal"]
        for member in ("south", "east", "west", "north") * 2:
            voted = network.ask(*by(network, member, f"vote {goal} --if-needed"))
        assert voted["undecided"] == []

        # Versions 1 to 3 take a block each. From version 4 on, the next block follows at once.
        await_the_newest_version(network, blocks=4)

        content = read_by_the_patient(network, stored.expected["record"], stored.folder / "copy")
        assert content == stored.expected["content"]
        assert_a_new_patient_proves_her_trail(network, stored.folder)
