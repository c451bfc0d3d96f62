"""Two hospitals upgrade, and two stay on release 0.5.0. They agree during a burst, and when one of them is down."""

from dataclasses import replace

import pytest

from benchmarks.cluster.measure_overload import Scene
from tests.support.past_release import VERSION_3, past_release
from tests.support.patience import until
from tests.support.running_network import installed_program, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

UPGRADED = ("north", "east")


def test_old_and_new_nodes_commit_a_burst_and_go_on_without_one_of_them(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("b")
    with running_network(folder / "net", "--no-people", program=past_release(VERSION_3).program) as old:
        new = replace(old, program=installed_program())
        new.restart(*UPGRADED)
        scene = Scene(new, signers=40)

        with scene.flooded(UPGRADED, 20_000):
            until(lambda: scene.refusals)
            scene.time_read()
            scene.time_revocation()
        new.settle()

        # Each validator has its turn as the primary, the one that is down too.
        new.kill("west")
        del scene.nodes["west"]
        height = new.status("north")["height"]
        while new.status("north")["height"] < height + 4 * new.genesis.parameters.rotation_blocks:
            scene.time_read()
        old.start("west")
        new.settle()

        assert len({new.status(name)["state_root"] for name in new.names}) == 1
        assert "has stopped voting" in new.log("north") + new.log("east")
        assert [name for name in new.names if "Traceback" in new.log(name)] == []
