"""Loading the program is most of what a test network costs, and nothing else fails if forking stops working."""

from pathlib import Path

import pytest

from tests.support import forks
from tests.support.running_network import running_network

pytestmark = pytest.mark.cluster


def test_the_nodes_of_a_test_network_are_forks_of_one_loaded_program(tmp_path_factory: pytest.TempPathFactory) -> None:
    with running_network(tmp_path_factory.mktemp("n") / "net") as network:
        commands = [Path(f"/proc/{place.pid}/cmdline").read_text() for place in network.places]

    assert [forks.__file__ in command for command in commands] == [True] * 4
