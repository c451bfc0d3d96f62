"""A network made by the real program of 0.4.0 takes today's program, one hospital at a time, and then version 3."""

from dataclasses import replace
from pathlib import Path

import pytest

from caretrace.answers.status import Status
from caretrace.client.http import Json
from caretrace.protocol.versions import RELEASED
from cli.commands.members.upgrades import UpgradePlanner
from tests.support.past_release import VERSION_2, past_release
from tests.support.running_network import installed_program, running_network, until
from tests.support.upgrades import move_to
from tests.support.workload import Workload

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

FOLLOWS_DRAFTS = (("CARETRACE_DRAFT_PROTOCOL", "1"),)


def test_a_network_of_0_4_0_moves_to_version_3_and_its_programs_do_not_count_as_supporting_it(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    # A short name: the path of a Unix socket has 107 bytes.
    folder = tmp_path_factory.mktemp("u") / "net"
    with running_network(folder, "--no-people", program=past_release(VERSION_2).program) as old:
        old.enrol()
        record = old.add_record()
        grant = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        old.ask(*grant)
        new = replace(old, program=installed_program())
        new.restart("north", "south")
        replace(old, more=FOLLOWS_DRAFTS).restart("west")

        def supported() -> dict[str, int]:
            return {peer["name"]: peer.get("newest_protocol") for peer in new.status("north")["peers"]}

        until(lambda: supported() == {"east": 2, "south": RELEASED, "west": 2})
        assert new.node("west").get("/v1/status", Json)["protocol"] == {"version": 2, "newest": 3}
        for name in ("north", "west"):
            until(
                lambda name=name: (
                    UpgradePlanner(new.node(name).get("/v1/status", Status)).left_behind(3) == ["east", "west"]
                )
            )
        # Three of four must vote, so this needs both releases.
        new.add_record()

        new.restart("east", "west")
        with Workload(new, seed=15, clients=1, pause_s=1.0) as work:
            move_to(new, 3, "north", "south", "east")
            work.goes_on()
        until(new.is_level)
        read = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south")
        new.ask(*read, "--out", str(tmp_path / "read.json"))

        assert work.found() == []
        assert old.ask(*grant)["consent"]
        assert new.ask("audit", "patient", "pia", "--prove", "--node", "west")["complete_since"] is not None
        assert new.ask("ledger", "verify", "--node", "west")["ok"] is True
