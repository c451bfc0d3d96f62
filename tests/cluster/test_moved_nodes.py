"""Nodes get other addresses while other members are away, and everybody finds everybody again."""

from pathlib import Path

import pytest

from tests.support.fixtures.moved_nodes_fixtures import hears, move, where
from tests.support.running_network import RunningNetwork, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_two_members_that_moved_while_the_other_was_away_find_each_other(own_network: RunningNetwork) -> None:
    network = own_network
    network.ask("stop", "--force", "--home", str(network.place("west").home))

    north = move(network, "north")
    until(lambda: where(network, "north", "south") == north)
    west = move(network, "west")

    until(lambda: where(network, "north", "west") == north)
    until(lambda: where(network, "west", "north") == west)
    until(lambda: hears(network, "north", "west") and hears(network, "west", "north"))
    # Both find each other without help: after a restart, each knows only the new address.
    network.kill("west")
    network.start("west")
    until(lambda: hears(network, "north", "west"))
    network.add_record()


def test_a_new_public_address_is_announced_without_a_restart(own_network: RunningNetwork) -> None:
    network = own_network
    home: Path = network.place("east").home
    port = where(network, "east", "east").rpartition("/")[2]
    settings = (home / "config.toml").read_text().replace('listen = ["/ip4/127.0.0.1', 'listen = ["/ip4/0.0.0.0')
    (home / "config.toml").write_text(settings)

    moved = network.ask("members", "move", "--host", "localhost", "--home", str(home))

    assert (moved["addresses"], moved["restart"]) == ([f"/dns/localhost/tcp/{port}"], False)
    until(lambda: where(network, "east", "south") == f"/dns/localhost/tcp/{port}")
