"""The checks that a running node shares with doctor."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from node.conditions import report_finding
from node.runtime.machine_checks import check_announced_addresses, check_machine
from node.runtime.machine_watch import MachineMonitor
from node.settings.config import Config
from node.settings.home import Home


def test_a_nearly_full_disk_of_the_vault_is_a_fault_with_a_code(tmp_path, monkeypatch):
    (tmp_path / "vault").mkdir()
    free_bytes = {tmp_path: 2 << 30, tmp_path / "vault": 18 << 20}
    monkeypatch.setattr("shutil.disk_usage", lambda folder: SimpleNamespace(free=free_bytes[folder]))

    *_, found = check_machine(Home(tmp_path), Config(name="north", listen=()), asks_provider=False)

    assert (found.subject, found.state, found.code) == ("vault", "bad", "disk_low")
    assert found.detail.startswith("18 MiB are free")


def test_a_key_file_that_the_node_may_not_read_does_not_end_the_checks(tmp_path, monkeypatch):
    monkeypatch.setattr("caretrace.keys.keyfile.read_private", Mock(side_effect=PermissionError))
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=0))

    findings = check_machine(Home(tmp_path), Config(name="north", listen=()), asks_provider=False)

    assert {found.code for found in findings} == {"keys_unusable", "disk_low"}


async def test_a_check_that_fails_is_named_and_hides_no_earlier_finding(tmp_path, monkeypatch):
    def failing_checks(*_, **__):
        yield report_finding("owner_wrong", "keys belongs to root")
        raise OSError("no access")

    monkeypatch.setattr("node.runtime.machine_watch.check_machine", failing_checks)
    hospital = SimpleNamespace(access_log=SimpleNamespace(sources=list), ehr=SimpleNamespace(refused_types=list))
    monitor = MachineMonitor(SimpleNamespace(config=Config(name="north", listen=()), hospital=hospital), Home(tmp_path))

    checks = await monitor.check(with_mail=False)

    assert [condition.code for condition in monitor.conditions()] == ["owner_wrong"]
    assert checks.findings[-1].detail == "some checks did not finish: no access"


@pytest.mark.parametrize(
    ("announced", "codes"),
    [
        pytest.param("/ip4/192.0.2.1/tcp/4101", [], id="behind NAT"),
        pytest.param("/ip4/192.0.2.2/tcp/4102", [], id="behind the same NAT as another member"),
        pytest.param("/ip4/192.0.2.2/tcp/4101", ["address_wrong"], id="another member's"),
        pytest.param("/ip4/127.0.0.1/tcp/4101", ["address_wrong"], id="dead on this machine"),
    ],
)
def test_only_an_address_that_is_certainly_wrong_is_a_condition(tmp_path, monkeypatch, announced, codes):
    monkeypatch.setattr("node.runtime.machine_checks.is_port_open", lambda *_: False)
    monkeypatch.setattr("node.settings.addresses.load_peer_addresses", lambda *_: {"east": ["/ip4/192.0.2.2/tcp/4101"]})

    findings = check_announced_addresses(Home(tmp_path), Config(name="north", listen=()), [announced])

    assert [found.code for found in findings] == codes
