"""The alarms and the board in configs/monitoring, against the figures of a running node."""

import json
import re

import pytest

from tests.support.patience import until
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


def test_doctor_and_the_list_agree_on_a_fault_of_the_machine_and_on_its_repair(network: RunningNetwork) -> None:
    for mode, exit_code, codes in ((0o644, 8, ["keys_not_private"]), (0o600, 0, [])):
        (network.place("north").home / "keys" / "node.key").chmod(mode)

        findings = network.ask("doctor", "--node", "north", exit_code=exit_code)["findings"]

        assert [found["code"] for found in findings if found["state"] == "bad"] == codes
        assert [
            found["code"] for found in network.status("north")["conditions"] if found["severity"] == "fault"
        ] == codes


@pytest.mark.parametrize(
    ("file", "code", "exit_code"), [("node.key", "keys_unusable", 8), ("node.next.key", "keys_pending", 0)]
)
def test_the_node_lists_wrong_and_pending_keys(network: RunningNetwork, file, code, exit_code) -> None:
    keys = network.place("north").home / "keys"
    own = (keys / "node.key").read_bytes()
    (keys / file).write_bytes((network.place("south").home / "keys" / "node.key").read_bytes())

    findings = network.ask("doctor", "--node", "north", exit_code=exit_code)["findings"]
    listed = network.status("north")["conditions"]
    (keys / "node.next.key").unlink(missing_ok=True)
    (keys / "node.key").write_bytes(own)
    repaired = network.ask("doctor", "--node", "north")["findings"]

    assert [found["code"] for found in findings + listed if found["subject"] == "keys"] == [code, code]
    assert [found["state"] for found in repaired if found["subject"] == "keys"] == ["good"]


def test_a_repair_of_the_vault_is_a_security_event_and_a_check_is_not(network: RunningNetwork) -> None:
    network.ask("vault", "verify", "--node", "south")
    network.ask("vault", "verify", "--fetch", "--node", "south")

    until(lambda: '"--fetch"' in network.log("south"))
    assert network.log("south").count('"command": "vault verify"') == 1


def test_the_help_desk_revokes_by_name_and_the_nodes_log_says_who_did(network: RunningNetwork, tmp_path) -> None:
    # The help desk's wallet knows nobody.
    desk = ("--node", "south", "--wallet", str(tmp_path))
    for name in ("ana-1", "ana-2"):
        network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        network.ask(
            "practitioner", "enrol", name, "--role", "nurse", "--name", "Ana Costa", "--other-person", "--node", "south"
        )
    assert "several" in network.ask("practitioner", "revoke", "Ana Costa", *desk, exit_code=2)["error"]["message"]

    short_did, _ = re.findall(r"(did:\S+) .*Ana Costa", network.run("practitioner", "list", *desk).stdout)
    network.ask("staff", "name", short_did, "Ana M. Costa", *desk)
    revoked = network.ask("practitioner", "revoke", "ana  m. costa", *desk)["practitioner"]

    assert revoked.endswith(short_did[-6:])
    until(lambda: '"command": "practitioner revoke", "user": ' in network.log("south"))
    assert "Costa" not in network.log("south")
