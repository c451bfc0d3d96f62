"""A node outlives an optional port that it cannot open, and a machine without a nameserver."""

import json
import socket
import subprocess
import sys

import pytest

from cli.settings_file import with_settings
from node.settings.addresses import is_port_open
from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S, until
from tests.support.running_network import running_network

pytestmark = pytest.mark.cluster


def test_a_node_runs_while_its_ports_for_metrics_and_hl7_are_taken_and_opens_them_later(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("u"), "--nodes", "1", "--allow-fewer-than-four") as network:
        metrics = ("127.0.0.1", free_port())
        mllp = ("127.0.0.1", free_port())
        file = network.place("north").home / "config.toml"
        settings = {
            ("metrics_tcp",): f"127.0.0.1:{metrics[1]}",
            ("source", "mllp"): f"127.0.0.1:{mllp[1]}",
            ("patient_number_system",): "urn:oid:2.999.1",
        }
        file.write_text(with_settings(file.read_text(), settings))

        def unserved():
            findings = json.loads(network.run("doctor", "--node", "north", "--json").stdout)["findings"]
            return {each["detail"].split()[0] for each in findings if each["subject"] == "listener"}

        with socket.create_server(metrics), socket.create_server(mllp):
            network.restart("north")
            until(lambda: network.status("north")["ready"])
            assert unserved() == {"metrics_tcp", "source.mllp"}

        until(lambda: is_port_open(*metrics) and is_port_open(*mllp))
        assert unserved() == set()


def test_a_node_and_a_founding_load_libp2p_without_a_nameserver():
    program = """
import io, dns.resolver
read = dns.resolver.BaseResolver.read_resolv_conf
dns.resolver.BaseResolver.read_resolv_conf = lambda self, _: read(self, io.StringIO("# empty"))

from cli.founding.meeting import open_founding_session
with open_founding_session(bytes(32), bytes(10)):
    import node.runtime.process
    from libp2p.network.swarm import DNSResolver
    DNSResolver()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=PATIENCE_S, check=False)

    assert done.returncode == 0, done.stderr
