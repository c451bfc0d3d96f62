"""The metrics say whether clinicians got their charts, and a real Prometheus raises the alarm if they did not."""

import re
import shutil
import subprocess

import httpx
import pytest

from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S, until
from tests.support.required_programs import require_program
from tests.support.running_network import RunningNetwork
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.cluster

MONITORING = ROOT / "configs" / "monitoring"
BEN = ("--as", "ben", "--node", "south")


def figures_of(network: RunningNetwork, name: str) -> dict[str, float]:
    lines = network.node(name).status_of("/metrics")[1].decode().splitlines()
    return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2]) for line in lines if not line.startswith("#")}


def test_a_hospital_counts_its_reads_and_emergencies_and_names_nobody(network: RunningNetwork, tmp_path) -> None:
    record = network.add_record()
    emergency = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", "unconscious", *BEN)

    case = network.ask(*emergency)["case"]
    network.ask("record", "get", record, "--case", case, "--out", str(tmp_path / "copy"), *BEN)

    south, north = figures_of(network, "south"), figures_of(network, "north")
    assert south['caretrace_read_seconds_count{outcome="ok"}'] >= 1
    assert south['caretrace_read_seconds_count{outcome="failed"}'] == 0
    assert [each['caretrace_emergencies_total{outcome="ok"}'] for each in (south, north)] == [1, 0]
    assert south['caretrace_request_seconds_count{outcome="ok",route="POST /v1/transactions"}'] >= 1
    assert south["process_resident_memory_bytes"] > 0
    assert len([name for name in south if name.startswith("caretrace_leader{")]) == 1
    assert south['caretrace_peer_height{peer="north"}'] > 0
    assert [name for name in south if re.search(r"did:|pia|ben|\b[ra]-\w{10}", name)] == []


@pytest.mark.long
def test_prometheus_raises_the_alarm_when_reads_fail(own_network: RunningNetwork, tmp_path) -> None:
    record = own_network.add_record()
    own_network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "south")
    node_port, port = free_port(), free_port()
    settings = own_network.place("south").home / "config.toml"
    settings.write_text(f'metrics_tcp = "127.0.0.1:{node_port}"\n{settings.read_text()}')
    own_network.restart("south")
    shutil.copytree(MONITORING, tmp_path, dirs_exist_ok=True)
    shipped = (MONITORING / "prometheus.yml").read_text()
    quick = shipped.replace("9464", str(node_port)).replace("15s", "1s\n  evaluation_interval: 1s")
    (tmp_path / "prometheus.yml").write_text(quick)

    def values_of(query: str) -> list[float]:
        try:
            found = httpx.get(f"http://127.0.0.1:{port}/api/v1/query", params={"query": query}, timeout=PATIENCE_S)
            found.raise_for_status()
        except httpx.HTTPError:
            return []  # It is still starting.
        return [float(each["value"][1]) for each in found.json()["data"]["result"]]

    failed = 'caretrace_read_seconds_count{outcome="failed"}'
    alarm = 'ALERTS{alertname="CareTraceReadsFail", alertstate="firing"}'
    options = (f"--web.listen-address=127.0.0.1:{port}", "--config.file=prometheus.yml", "--storage.tsdb.path=data")
    with subprocess.Popen([require_program("prometheus"), *options], cwd=tmp_path) as prometheus:
        try:
            until(lambda: values_of(failed) == [0])
            assert not values_of(alarm)
            own_network.kill("north")
            for _ in range(3):
                read = own_network.run("record", "get", record, "--purpose", "TREAT", "--out", "-", *BEN)
                assert "custodian.unreachable" in read.stderr

            until(lambda: values_of(failed) == [3] and values_of(alarm) == [1])
        finally:
            prometheus.terminate()
