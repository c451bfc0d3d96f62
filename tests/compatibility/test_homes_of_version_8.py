"""A home that release 0.13.0 has left, with a linked physician and a namesake, still opens."""

import pytest

from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.fixtures.stored_homes_fixtures import has_all_of, move_to_free_ports
from tests.support.running_network import RunningNetwork, remove
from tests.support.stored_files import unpack

pytestmark = pytest.mark.cluster


def test_it_answers_as_before_and_the_block_still_follows_the_physician(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    stored = unpack(tmp_path_factory.mktemp("s"), version=8)
    network = RunningNetwork(stored.folder / "network")
    move_to_free_ports(network)
    read = f"record get {stored.expected['record']} --purpose TREAT --out {stored.folder}/copy --node north"
    try:
        ask(network, "testnet up")

        for command, before in stored.expected["answers"].items():
            assert has_all_of(ask(network, f"{command} --node north"), before), command
        assert network.refusal(*read.split(), "--as", "eric-2", exit_code=4)["code"] == "consent.denied"
        ask(network, f"{read} --as namesake")
        assert (stored.folder / "copy").read_text() == "well"
        assert ask(network, "audit patient pia --prove --node north")["complete"] is True
        assert ask(network, "ledger verify --node north")["ok"] is True
    finally:
        remove(network)
