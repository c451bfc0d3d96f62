"""The alarms and the board in configs/monitoring, against the figures of a running node."""

import json
import re

import pytest

from tests.support.running_network import RunningNetwork
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.cluster

MONITORING = ROOT / "configs" / "monitoring"


def test_alarms_and_board_use_figures_that_a_node_publishes(network: RunningNetwork) -> None:
    status, text = network.node("north").status_of("/metrics")
    lines = [line for line in text.decode().splitlines() if not line.startswith("#")]
    published = {re.split(r"[{ ]", line)[0] for line in lines}
    # A gauge with labels may have no value now.
    published.update(re.findall(r"# TYPE (\w+) gauge", text.decode()))
    alerts = (MONITORING / "alerts.yml").read_text()
    board = json.loads((MONITORING / "grafana-dashboard.json").read_text())
    queries = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    used = {
        name for query in [*re.findall(r"expr: (.*)", alerts), *queries] for name in re.findall(r"caretrace_\w+", query)
    }

    assert status == 200
    assert len(used) > 15
    assert used <= published
    assert {"caretrace_ready 1.0", "caretrace_validators_voting 4.0", "caretrace_storage_usable 1.0"} <= set(lines)
    assert 'caretrace_peer_connected{peer="south"} 1.0' in lines
