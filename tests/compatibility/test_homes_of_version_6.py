"""Homes that release 0.8.0 has left, with a disclosure, the patient index and a derived record, still open."""

import pytest

from tests.support.fixtures.stored_homes_fixtures import has_all_of, move_to_free_ports, read_by_the_patient
from tests.support.running_network import RunningNetwork, remove, until
from tests.support.stored_files import unpack

pytestmark = pytest.mark.cluster


def test_they_answer_as_before_serve_the_derived_record_and_prove_the_disclosure(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    stored = unpack(tmp_path_factory.mktemp("s"), version=6)
    network = RunningNetwork(stored.folder / "network")
    read = stored.expected["read"]
    move_to_free_ports(network)
    try:
        network.ask("testnet", "up")
        until(lambda: not network.ask("patient", "other-files", "901", "--node", "south")["unanswered"])

        for command, before in stored.expected["answers"].items():
            assert has_all_of(network.ask(*command.split()), before), command
        assert "Penicillin" in read_by_the_patient(network, read["record"], stored.folder / "allergy.json")
        assert network.ask("access", "show", read["access"], "--node", "south")["transaction"] == read["transaction"]
        proved = network.ask("audit", "patient", "pia", "--prove", "--node", "north")
        assert proved["complete"] is True
        assert any(has_all_of(each, read) for each in proved["entries"])
        assert network.ask("ledger", "verify", "--node", "south")["ok"] is True
    finally:
        remove(network)
