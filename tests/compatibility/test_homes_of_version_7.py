"""A home that release 0.12.0 has left, with a participant, amendments and a reinstatement, still opens."""

import pytest

from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.fixtures.stored_homes_fixtures import has_all_of, move_to_free_ports
from tests.support.running_network import RunningNetwork, remove
from tests.support.stored_files import unpack

pytestmark = pytest.mark.cluster


def test_it_answers_as_before_and_proves_the_participants_trail(tmp_path_factory: pytest.TempPathFactory) -> None:
    stored = unpack(tmp_path_factory.mktemp("s"), version=7)
    network = RunningNetwork(stored.folder / "network")
    move_to_free_ports(network)
    try:
        ask(network, "testnet up")

        for command, before in stored.expected["answers"].items():
            assert has_all_of(ask(network, f"{command} --node north"), before), command
        assert ask(network, "audit patient pia --prove --node north")["complete"] is True
        assert ask(network, "ledger verify --node north")["ok"] is True
    finally:
        remove(network)
