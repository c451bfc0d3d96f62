"""An engineer's own test network: its names, an interrupted start, and hospitals that stop, join and leave."""

import signal

import pytest

from testnet.cluster import load_cluster
from tests.support.patience import PATIENCE_S, until
from tests.support.running_network import RunningNetwork, base_port, remove

pytestmark = pytest.mark.cluster


@pytest.fixture
def network(tmp_path_factory):
    network = RunningNetwork(tmp_path_factory.mktemp("o") / "net")
    yield network
    remove(network)


def validators(network, node):
    return sorted(network.ask("status", "--node", node)["validators"])


def test_hospitals_with_own_names_stop_join_and_leave_after_an_interrupted_start(network):
    base = base_port()
    up = ("testnet", "up", "--names", "Mercy, St. Jude,city,county", "--base-port", str(base))
    interrupted = network.begin(*up)
    until((network.folder / "mercy").exists)
    interrupted.send_signal(signal.SIGINT)
    interrupted.communicate(timeout=PATIENCE_S)

    assert network.ask(*up)["tour"]
    assert network.ask("staff", "list", "--node", "St. Jude")["hospital"] == "St. Jude"
    assert "testnet add" in network.refusal("testnet", "remove", "city", exit_code=2)["hint"]

    network.ask("testnet", "add", "harbour")
    assert validators(network, "harbour") == ["city", "county", "harbour", "mercy", "st-jude"]
    (harbour,) = load_cluster(network.folder).added
    assert (harbour.p2p, harbour.http) == (f"/ip4/127.0.0.1/tcp/{base + 8}", f"127.0.0.1:{base + 9}")

    assert network.ask("testnet", "stop", "harbour")["running"] == 4
    assert "4 nodes are needed to agree" in network.run("testnet", "stop", "city").stderr
    assert not network.ask("testnet", "restart", "county")["ready"]
    assert network.ask("testnet", "start", "harbour")["ready"]

    assert "The tour has ended" in network.run("testnet", "remove", "city").stderr
    assert validators(network, "mercy") == ["county", "harbour", "mercy", "st-jude"]
    assert "never given again" in network.refusal("testnet", "add", "city", exit_code=2)["message"]

    pids = {node.pid for node in load_cluster(network.folder).nodes}
    nodes = network.ask("testnet", "restart")["nodes"]
    assert [node["name"] for node in nodes if node["running"]] == ["mercy", "st-jude", "county", "harbour"]
    assert pids.isdisjoint(node["pid"] for node in nodes)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--names a,b,c,A", "different names"),
        ("--names a,b,c,../d", "not a valid member name"),
        ("--names a,b,c,wallet", "for its own files"),
        ("--names a,b,c,d --nodes 5", "--names has 4"),
        ("--names a,b,c,d --pilot", "fixed names"),
    ],
)
def test_unusable_names_are_refused_before_anything_is_created(network, options, cause):
    assert cause in network.refusal("testnet", "up", *options.split(), exit_code=2)["message"]
    assert not network.folder.exists()
