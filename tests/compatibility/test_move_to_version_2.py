"""A network made by the real program of 0.3.0 takes today's program under load, and then protocol version 2."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.past_release import VERSION_1, past_release
from tests.support.running_network import installed_program, running_network, until
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


def test_a_network_of_0_3_0_moves_to_version_2_under_load_without_losing_anything(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    first = tmp_path / "first.json"
    again = tmp_path / "again.json"
    made = ("--protocol", "1", "--no-people")
    # A short name: the path of a Unix socket has 107 bytes.
    folder = tmp_path_factory.mktemp("u") / "net"
    with running_network(folder, *made, program=past_release(VERSION_1).program) as old:
        old.enrol()
        record = old.add_record()
        old.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        old.settle()
        read = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out")
        old.ask(*read, str(first))
        old.kill("west")
        network = replace(old, program=installed_program())

        with Workload(network, seed=14, clients=2, pause_s=0.5, names=("north", "south", "east")) as work:
            network.restart("north", "south", "east")
            work.goes_on()
            proposed = move_to(network, 2, "north", "south", "east")
            # West was away all the time: it has the blocks of both versions still to execute.
            network.start("west")
            work.goes_on()
        until(network.is_level)
        network.ask(*read, str(again))
        wish = ("--purpose", "TREAT", "--until", "1d", "--words", "I see you on Monday")
        asked = network.ask("access", "ask", "--patient", "pia", *wish, "--as", "ben", "--node", "south")

        assert proposed["left_behind"] == ["west"]
        assert work.found() == []
        assert [network.status(name)["protocol"]["version"] for name in network.names] == [2] * 4
        assert network.ask("ledger", "verify", "--node", "west")["ok"] is True
        assert again.read_bytes() == first.read_bytes()
        assert asked["request"].startswith("w-")
