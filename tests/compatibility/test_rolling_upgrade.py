"""A network made by the real program of 77cfba0 takes today's program, one hospital at a time, and then new rules."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.client.http import Json
from caretrace.protocol.versions import RELEASED
from tests.support.founding import cold_key
from tests.support.past_release import past_release
from tests.support.patched_node import KNOWS_VERSION_0_ALONE, patched_node
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.store_damage import rows_in
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

PACK = ("--gtin", "00614141123452", "--lot", "A-17")


@pytest.fixture
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """Four hospitals that run 77cfba0, with the patient pia and the physician ben."""
    # A short name: the path of a Unix socket has 107 bytes.
    with running_network(tmp_path_factory.mktemp("u") / "net", program=past_release().program) as network:
        network.enrol()
        yield network


def proposers_since(network: RunningNetwork, height: int) -> set[str]:
    node = network.node("north")
    newest = network.status("north")["height"]
    return {node.get(f"/v1/blocks/{each}", Json)["proposer"] for each in range(height + 1, newest + 1)}


def store_everything(network: RunningNetwork, files: Path) -> dict[str, str]:
    """Have the hospitals do what they do: a read, a refusal, an emergency, products; returns what to look for later."""
    record = network.add_record()
    read = ("record", "get", record, "--as", "ben", "--node", "south")
    denied = network.ask(*read, "--purpose", "TREAT", "--out", str(files / "no"), exit_code=4)["error"]["transaction"]
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    network.settle()
    served = network.ask(*read, "--purpose", "TREAT", "--out", str(files / "read.json"))["served"]
    opened = ("--patient", "pia", "--as", "ben", "--reason", "OVRER", "--node", "south")
    case = network.ask("access", "emergency", *opened)["case"]
    proposed = network.ask("members", "propose", "prefix", "north", "0614141", "--key", cold_key(network, "north"))
    for voter in ("south", "east"):
        network.ask("members", "vote", proposed["proposal"], "--key", cold_key(network, voter), "--node", voter)
    network.settle()
    (files / "serials.txt").write_text("S1\nS2\n")
    made = ("--expiry", "2030-06-30", "--serials", str(files / "serials.txt"), "--node", "north")
    network.ask("product", "commission", *PACK, *made)
    for transaction, name in ((denied, "denied"), (served, "served")):
        network.ask("receipt", "get", transaction, "--out", str(files / f"{name}.receipt"), "--node", "north")
    return {"record": record, "case": case}


def test_a_network_of_77cfba0_is_upgraded_under_load_and_moves_through_all_versions_without_losing_anything(
    old: RunningNetwork, tmp_path: Path
) -> None:
    kept = store_everything(old, tmp_path)
    old.kill("west")
    network = replace(old, program=installed_program())
    others = ("north", "south", "east")
    read = ("record", "get", kept["record"], "--as", "ben", "--purpose", "TREAT", "--node", "south")

    with Workload(network, seed=11, clients=3, pause_s=0.5, names=others) as work:
        for name in others:
            work.goes_on()
            network.restart(name)
        work.goes_on()
        proposed = move_to(network, 1, "north", "south", "east")
        work.goes_on()
        # West was away all the time: it has the blocks of both versions still to execute.
        network.start("west")
        for version in range(2, RELEASED + 1):
            network.ask(*read, "--out", str(tmp_path / f"before-{version}.json"))
            move_to(network, version, "north", "south", "west")
            work.goes_on()

    assert proposed["left_behind"] == ["west"]
    assert work.found() == []
    until(network.is_level)
    for name in network.names:
        assert network.status(name)["protocol"]["version"] == RELEASED
        assert network.ask("ledger", "verify", "--node", name)["ok"] is True
    for receipt, outcome in (("served", "ok"), ("denied", "consent.denied")):
        verified = ("receipt", "verify", str(tmp_path / f"{receipt}.receipt"))
        assert network.ask(*verified, "--genesis", str(network.folder / "genesis.json"))["status"] == outcome
    served = network.ask(*read, "--out", str(tmp_path / "again.json"))["served"]
    assert (tmp_path / "again.json").read_bytes() == (tmp_path / "read.json").read_bytes()
    assert kept["case"] in [each["case"] for each in network.ask("access", "cases", "--node", "north")["cases"]]
    pack = network.ask("product", "verify", *PACK, "--serial", "S1", "--number-only", "--node", "west")
    assert pack["verdict"] == "genuine"
    assert all(member["treats"] for member in network.ask("members", "list", "--node", "west")["members"])
    network.settle()
    for name in network.names:
        trail = network.ask("audit", "patient", "pia", "--prove", "--node", name)
        assert (trail["complete"], trail["complete_since"] is None) == (False, False)
        assert served in [line.get("served_transaction") for line in trail["entries"]]
        assert "emergency" in [line["action"] for line in trail["entries"]]


def test_old_and_new_programs_order_blocks_together_and_the_old_one_can_take_a_home_back(old: RunningNetwork) -> None:
    new = replace(old, program=installed_program())
    new.restart("south", "west")
    height = new.status("north")["height"]

    with Workload(new, seed=12, pause_s=0.0) as work:
        until(lambda: proposers_since(new, height) == set(new.names) or work.failures)
    mixed = work.found()
    releases = {peer["name"]: peer["release"] for peer in new.status("south")["peers"]}
    for name in ("south", "west"):
        until(lambda name=name: not any(rows_in(new.place(name).home, "owed")))
        new.kill(name)
        new.ask("vault", "unpack", "--home", str(new.place(name).home))
        old.start(name)
        until(old.is_level)

    assert mixed == []
    assert releases == {"east": "0.1.0", "north": "0.1.0", "west": new.ask("version")["version"]}
    assert old.ask("ledger", "verify", "--node", "south")["ok"] is True
    old.add_record()


def test_a_program_that_is_too_old_stops_before_the_change_and_continues_once_the_new_one_is_installed(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    with running_network(tmp_path_factory.mktemp("u") / "net", "--protocol", "0") as network:
        network.enrol()
        network.ask("stop", "--home", str(network.place("west").home))

        with (
            patched_node(network, "west", KNOWS_VERSION_0_ALONE) as west,
            Workload(network, seed=13, clients=1, names=("north", "south", "east")) as work,
        ):
            until(lambda: network.is_ready("west"))
            proposed = move_to(network, 1, "north", "south", "east")
            until(lambda: west.poll() is not None)
        last_words = network.log("west").splitlines()[-2:]
        network.start("west")

        assert proposed["left_behind"] == ["west"]
        assert last_words[0].startswith("caretrace: program.too_old: ")
        assert "0.2.0" in last_words[0]
        assert work.found() == []
        until(network.is_level)
        assert network.status("west")["protocol"]["version"] == 1
