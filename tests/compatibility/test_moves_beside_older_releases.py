"""A node moves in a network where others still run 77cfba0, which knows nothing of moves."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.support.fixtures.moved_nodes_fixtures import hears, move, where
from tests.support.past_release import past_release
from tests.support.running_network import RunningNetwork, installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


@pytest.fixture
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("u") / "net", program=past_release().program) as network:
        yield network


def test_an_older_release_is_not_disturbed_by_a_move_and_keeps_the_node_that_moved(old: RunningNetwork) -> None:
    today = replace(old, program=installed_program())
    for name in ("north", "south"):
        old.ask("stop", "--home", str(old.place(name).home))
        today.start(name)

    address = move(today, "north")

    until(lambda: where(today, "north", "south") == address)
    # It does not know the new address. The node that moved dials it instead.
    until(lambda: all(hears(today, name, "north") for name in ("east", "west")))
    assert "dropped north" not in today.log("east") + today.log("west")
    until(today.is_level)
