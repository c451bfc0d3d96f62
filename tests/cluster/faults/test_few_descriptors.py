"""A node that may open only a few files."""

import resource
import socket
from contextlib import ExitStack

import pytest

from tests.support.running_network import RunningNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_idle_connections_leave_a_node_the_descriptors_for_a_read(network: RunningNetwork, tmp_path):
    record = network.add_record()
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    north = network.place("north")
    host, _, port = north.http.rpartition(":")
    resource.prlimit(north.pid, resource.RLIMIT_NOFILE, (110, 110))
    out = tmp_path / "read.json"

    with ExitStack() as idle:
        for _ in range(150):
            idle.enter_context(socket.create_connection((host, int(port))))
        network.ask("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--out", str(out), "--node", "south")
        network.add_record()

    assert "Observation" in out.read_text()
    assert "Too many open files" not in network.log("north")
