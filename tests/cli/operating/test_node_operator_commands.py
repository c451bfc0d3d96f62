import json
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from msgspec import to_builtins

from caretrace.answers.status import NodeCondition
from node.settings.home import Home
from tests.support import operated_nodes
from tests.support.backup_home import Hospital
from tests.support.operated_nodes import Operated
from tests.support.program import PATIENCE_S, PROGRAM, environment


def test_a_ready_node_is_healthy_and_one_that_is_not_says_why(network: Operated) -> None:
    well = network.ask("health", "--node", "north")
    network.why_not_ready.append("a quorum is 3 validators, and 1 are reachable")
    ill = network.ask("health", "--node", "north", exit_code=8)

    assert well == {"schema": "caretrace.health/1", "ready": True}
    assert ill["ready"] is False
    assert ill["why_not"] == network.why_not_ready


def test_status_and_peers_show_people_and_machines_the_same(network: Operated) -> None:
    answer = network.ask("status", "--node", "south")
    text = network.run("status", "--node", "south").output
    peers = network.ask("peers", "--node", "south")["peers"]

    assert answer["schema"] == "caretrace.status/1"
    assert (answer["name"], answer["ready"]) == ("south", True)
    assert ["height", str(answer["height"])] in [line.split() for line in text.splitlines()]
    assert [peer["name"] for peer in peers] == [peer["name"] for peer in answer["peers"]] == ["north"]


def test_a_watch_goes_on_until_it_is_interrupted(network: Operated) -> None:
    command = [*PROGRAM, "status", "--watch", "--json", "--node", "north"]
    with subprocess.Popen(
        command,
        env=environment(network.folder, {"CARETRACE_TESTNET": str(network.folder)}),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        first = process.stdout.readline()
        second = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        _, words = process.communicate(timeout=PATIENCE_S)

    assert json.loads(first)["name"] == json.loads(second)["name"] == "north"
    assert process.returncode == 130
    assert "Traceback" not in words


def test_a_ledger_is_verified_through_its_node_and_as_a_copy(network: Operated) -> None:
    copy = network.folder / "copy"
    through_node = network.ask("ledger", "verify", "--node", "north")
    shutil.copytree(network.folder / "ledger", copy / "ledger", ignore=shutil.ignore_patterns("LOCK"))
    arguments = ("ledger", "verify", "--data", str(copy), "--genesis", str(network.genesis_file))
    as_copy = network.ask(*arguments)
    flip_a_byte(copy / "ledger")
    damaged = network.ask(*arguments, exit_code=6)

    assert through_node == as_copy
    assert (as_copy["ok"], as_copy["from"], as_copy["blocks"]) == (True, 0, as_copy["to"])
    assert "first_bad" not in as_copy
    assert damaged["ok"] is False
    assert damaged["first_bad"]["area"]


def flip_a_byte(ledger: Path) -> None:
    largest = max(ledger.glob("*.l*"), key=lambda path: path.stat().st_size)
    content = bytearray(largest.read_bytes())
    content[len(content) // 2] ^= 1
    largest.write_bytes(content)


def test_a_folder_without_a_ledger_is_said_to_hold_none(network: Operated) -> None:
    empty = network.folder / "empty"
    empty.mkdir()
    arguments = ("ledger", "verify", "--data", str(empty))

    assert network.refusal(*arguments, "--genesis", str(network.genesis_file), exit_code=1)["code"] == "database.lost"
    assert network.refusal(*arguments, exit_code=2)["code"] == "usage"
    assert not list(empty.iterdir())


def test_one_name_is_a_patient_at_two_hospitals_under_two_dids(network: Operated) -> None:
    network.ask("key", "new", "pia@south", "--no-passphrase")

    at_south = network.ask("patient", "register", "--as", "pia", "--node", "south")["patient"]
    at_north = network.ask("patient", "show", "pia", "--node", "north")

    assert at_south != at_north["did"]
    assert at_north["member"] == "north"
    assert network.ask("patient", "show", "pia", "--node", "south")["did"] == at_south
    assert network.ask("patient", "show", at_south, "--node", "north")["member"] == "south"


def test_records_of_one_name_are_the_same_list_at_every_hospital(network: Operated) -> None:
    path = network.folder / "result.json"
    path.write_text("{}")
    network.ask("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "north")
    network.ask("key", "new", "pia@south", "--no-passphrase")
    network.ask("patient", "register", "--as", "pia", "--node", "south")
    network.ask("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "south")

    at_north, at_south = (
        network.ask("record", "list", "--patient", "pia", "--node", name)["records"] for name in ("north", "south")
    )

    assert [each["custodian"] for each in at_north] == ["south", "north"]
    assert at_south == at_north


def test_the_first_node_that_a_wallet_meets_is_its_home_node(network: Operated) -> None:
    outside = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "mine")}
    run = network.run("key", "new", "zoe", "--no-passphrase", environment=outside)
    registered = network.run("patient", "register", "--as", "zoe", "--node", "south", environment=outside)
    shown = network.run("patient", "show", "zoe", "--json", environment={**outside, "CARETRACE_TESTNET": ""})

    assert run.exit_code == registered.exit_code == 0
    assert json.loads(shown.stdout)["member"] == "south"


def test_blocks_are_followed_from_a_height_on_one_object_a_line(network: Operated) -> None:
    height = int(network.ask("status", "--node", "north")["height"])

    lines = network.run("ledger", "follow", "--from", "1", "--count", str(height), "--json", "--node", "north")

    blocks = [json.loads(line) for line in lines.stdout.splitlines()]
    assert [block["height"] for block in blocks] == list(range(1, height + 1))
    assert {block["schema"] for block in blocks} == {"caretrace.ledger.follow/1"}
    assert blocks[-1]["hash"] == network.ask("ledger", "block", "head", "--node", "north")["hash"]
    assert network.refusal("ledger", "follow", "--from", str(height + 2), exit_code=5)["code"] == "block.not_found"


def test_status_in_a_pipe_names_a_fault_of_a_ready_node(network: Operated, monkeypatch: pytest.MonkeyPatch) -> None:
    fault = NodeCondition.fault("journal_behind", "node", "new writes exist only here", "repair the destination")
    usual = operated_nodes.status_of
    monkeypatch.setattr(operated_nodes, "status_of", lambda *of: usual(*of) | {"conditions": [to_builtins(fault)]})

    text = network.run("status", "--node", "north").output

    assert "fault new writes exist only here repair the destination" in " ".join(text.split())


def test_setup_refuses_a_folder_with_the_backups_of_another_node(network: Operated, tmp_path: Path) -> None:
    other = Hospital(tmp_path / "other")
    other.back_up()
    other.book.close()
    home = Home(tmp_path / "new")
    home.path.mkdir()
    home.config_file.write_text(settings := 'name = "south"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\n')
    shutil.copy(network.genesis_file, home.genesis_file)
    backups = ("--backup-folder", str(other.backups.folder), "--backup-to", str(other.identity.to_public()))

    done = network.run("setup", "backup", "--unattended", "--home", str(home.path), *backups)

    assert "has the backups of north" in done.output
    assert home.config_file.read_text() == settings
