"""A test network that was aged works like one with a long history."""

from contextlib import closing

import pytest

from node.runtime.ledger import open_ledger
from testnet.aging import fill_state_with_expired_permits
from testnet.cluster import ClusterError
from tests.support.running_network import RunningNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_all_nodes_of_an_aged_network_have_the_added_entries_and_vote(own_network: RunningNetwork) -> None:
    network = own_network
    with pytest.raises(ClusterError, match="still running: north"):
        fill_state_with_expired_permits(network.cluster, 1000)
    network.kill(*network.names)

    fill_state_with_expired_permits(network.cluster, 1000)

    with closing(open_ledger(network.place("west").home / "data", network.genesis)) as ledger:
        assert sum(len(values) for _, values in ledger.state.bucket_values()) > 1000
    network.start(*network.names)
    network.ask("key", "new", "otto", "--no-passphrase")
    network.ask("patient", "register", "--as", "otto", "--node", "north")
    network.settle()
    assert all(map(network.is_ready, network.names))
