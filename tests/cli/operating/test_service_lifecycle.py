"""What ``restart``, ``start --background`` and ``stop`` ask of systemd. No node runs here."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from caretrace.client.errors import CareTraceError
from cli import lifecycle, running, service, systemd
from cli.commands import stop
from cli.commands.setup import setup
from cli.commands.setup.restarts import find_restarts
from cli.commands.setup.wizard import SetupWizard
from cli.local_gateway import LocalGateway
from cli.preflight import Risk, Severity
from node.hospital.backup.encryption import create_backup_key
from node.runtime.settings_watch import ActiveSettings
from node.runtime.supervision import lock_home
from node.settings.home import Home
from tests.support.mock_systemd import install_systemd
from tests.support.program import answer_of, caretrace
from tests.support.service_user_homes import only_for_root
from tests.support.statuses import status_with

FEED = "setup hl7 --mllp 127.0.0.1:2575 --number-system urn:oid:2.999.1"
OPENED = "systemctl set-property caretrace-gateway IPAddressAllow=any"
RESTARTED = ["systemctl daemon-reload", "systemctl restart caretrace"]


class Machine:
    """A machine with both services, and a home whose keys have a passphrase."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.home = Home(root / "var/lib/caretrace")
        self.typed: list[str] = []
        self.passphrase = root / "etc/caretrace/passphrase"
        self.passphrase.write_text("generated")
        self.ask(f"init --name north --passphrase-file {self.passphrase}")

    def ask(self, command: str, exit_code: int = 0) -> dict[str, Any]:
        done = caretrace(*command.split(), "--home", str(self.home.path), "--json", folder=self.root)
        return answer_of(done, exit_code)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setenv("PATH", str(install_systemd(tmp_path)))
    made = Machine(tmp_path)
    monkeypatch.setattr(systemd, "_run", lambda *words: made.typed.append(" ".join(words)))
    monkeypatch.setattr(running, "check_membership", lambda *_: None)
    monkeypatch.setattr(lifecycle, "fetch_local_status", lambda _: status_with(ready=True))
    return made


def test_a_restart_does_not_enable_the_service_of_a_standby_machine(machine: Machine) -> None:
    machine.ask("restart")
    machine.ask("start --background")

    assert machine.typed == RESTARTED * 2


def test_a_restart_needs_the_passphrase_file_unless_a_tpm_has_replaced_it(machine: Machine) -> None:
    machine.passphrase.unlink()
    machine.ask("restart", 5)
    with (machine.root / "caretrace.service").open("a") as unit:
        unit.write("[Service]\nLoadCredentialEncrypted=passphrase:/etc/caretrace/passphrase.cred\n")

    machine.ask("restart")

    assert machine.typed == RESTARTED


def test_doctor_finds_that_a_service_has_an_outdated_passphrase(machine: Machine) -> None:
    machine.passphrase.write_text("outdated")

    (found,) = [each for each in machine.ask("doctor", 8)["findings"] if each["subject"] == "passphrase"]

    assert found["state"] == "bad"
    assert str(machine.passphrase) in found["detail"]
    assert str(machine.passphrase) in machine.ask("restart", 1)["error"]["message"]


def test_a_node_outside_its_service_does_not_count_as_restarted(machine: Machine) -> None:
    with lock_home(machine.home), pytest.raises(CareTraceError, match="runs outside the service"):
        lifecycle.restart_node(*service.home_and_service(machine.home.path), [])


def test_a_service_that_would_heal_the_ledger_is_not_started_with_no_heal(machine: Machine) -> None:
    machine.ask("start --background --no-heal", 2)

    assert machine.typed == []


@only_for_root
def test_root_stops_both_services_without_naming_the_home_also_while_the_node_keeps_failing(machine: Machine) -> None:
    assert caretrace("stop", "--all", folder=machine.root).returncode == 0
    assert machine.typed == ["systemctl stop caretrace-gateway", "systemctl stop caretrace"]


def test_a_node_is_not_killed_if_systemd_would_start_it_again(machine: Machine, monkeypatch) -> None:
    sent = []
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(os, "kill", lambda _, number: sent.append(number))
    monkeypatch.setattr(systemd, "_run", Mock(side_effect=CareTraceError("service.failed", "access denied")))
    monkeypatch.setattr(stop, "_STOP_S", 0)

    with lock_home(machine.home):
        error = machine.ask("stop --force --timeout 0.1", 1)["error"]

    assert (error["code"], sent) == ("service.failed", [signal.SIGTERM])


def test_a_stopped_node_passes_the_check_but_a_mistyped_home_does_not(machine: Machine) -> None:
    assert machine.ask("stop --check")["safe"]
    assert "node.not_running" in caretrace("stop", "--check", "--home", "nroth", "--json", folder=machine.root).stdout


@pytest.fixture
def live(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    """Node and gateway seem to run with the saved settings. The node has one more variable than the commands."""
    monkeypatch.setattr(LocalGateway, "is_listening", lambda _: True)
    monkeypatch.setattr(setup, "diagnose_node", lambda *_: [])
    monkeypatch.setattr(setup, "find_stop_risks", lambda _: [])
    monkeypatch.setattr(setup, "_start_node", lambda *_: machine.typed.append("node restarts") or [])
    with machine.home.config_file.open("a") as file:
        file.write('[gateway]\nurl = "https://fhir.north.example"\nca = "login-ca.pem"\n')
    with (machine.root / "caretrace-gateway.service").open("a") as unit:
        unit.write("[Service]\nIPAddressAllow=any\n")
    machine.ask(FEED)
    machine.typed.clear()
    with lock_home(machine.home), ActiveSettings(machine.home, {"CARETRACE_LOG_FORMAT": "json"}).published():
        yield machine


def restarts_on(machine: Machine, part: str) -> list[str]:
    return find_restarts(SetupWizard(*service.home_and_service(machine.home.path), {}), [part])


def test_setup_restarts_the_node_only_if_an_answer_differs(live: Machine) -> None:
    assert (live.ask(FEED)["restarted"], live.typed) == (False, [])
    assert live.ask(f"{FEED} --time-zone UTC")["restarted"]
    assert live.typed == ["systemctl enable caretrace", "node restarts"]


def test_setup_fails_only_for_a_fault_of_what_it_sets_up(live: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    for code, exit_code in (("no_quorum", 0), ("feed_not_served", 8), ("", 8)):
        findings = [setup.DiagnosticFinding("node", "bad", "", code=code)]
        monkeypatch.setattr(setup, "diagnose_node", lambda *_, findings=findings: findings)

        assert [each["code"] for each in live.ask(FEED, exit_code)["findings"]] == [code]


def test_an_unattended_setup_does_not_halt_the_ledger(live: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup, "find_stop_risks", lambda _: [Risk("network.would_stop", Severity.HARM, "halts")])
    monkeypatch.setattr(setup, "_QUORUM_CHECK_EVERY_S", 0)

    assert live.ask("setup --unattended --time-zone UTC", 4)["error"]["code"] == "network.would_stop"
    assert live.ask(FEED, 4)["error"]["code"] == "network.would_stop"
    assert "node restarts" not in live.typed
    assert live.ask(f"{FEED} --force")["restarted"]


def test_setup_restarts_the_gateway_for_a_sender_that_a_refused_run_has_saved(live: Machine) -> None:
    with live.home.config_file.open("a") as file:
        file.write('[log_sources.pacs]\nclient = "pacs.north.example"\n')

    assert restarts_on(live, "audit") == ["node", "gateway"]


@pytest.mark.parametrize(
    ("file", "start", "restarts"),
    [
        ("var/lib/caretrace/login-ca.pem", "var/lib/caretrace/run/node.pid", ["node", "gateway"]),
        ("etc/caretrace/gateway.toml", "var/lib/caretrace-gateway/started", ["gateway"]),
    ],
)
def test_a_file_that_is_newer_than_its_reader_needs_a_restart(live: Machine, file, start, restarts) -> None:
    def touch(name: str, time_s: int) -> None:
        (live.root / name).parent.mkdir(exist_ok=True)
        (live.root / name).touch()
        os.utime(live.root / name, (time_s, time_s))

    touch(file, 1)
    touch(start, 2)
    assert restarts_on(live, "login") == []
    touch(file, 3)
    assert restarts_on(live, "login") == restarts


def test_backups_go_only_where_the_service_may_write(live: Machine) -> None:
    recipient = create_backup_key(live.root / "backup.key", None)
    (live.root / "var/backups").mkdir()
    typed = f"setup backup --backup-to {recipient} --backup-folder"

    assert "may not write" in live.ask(f"{typed} elsewhere", 2)["error"]["message"]
    assert live.ask(f"{typed} var/backups/caretrace")["restarted"]


@pytest.mark.parametrize(
    ("unit", "own", "opens"),
    [
        (systemd.GATEWAY, "", True),
        (systemd.GATEWAY, "IPAddressAllow = 10.0.0.0/16", False),
        (systemd.GATEWAY, "IPAddressDeny=\nIPAddressDeny=10.9.0.0/16", False),
        ("system.slice", "IPAddressAllow=10.0.0.0/16", False),
    ],
)
def test_a_filter_is_not_widened_even_if_systemd_has_not_loaded_it(machine: Machine, unit, own, opens) -> None:
    loaded = systemd.find_installed_service(systemd.GATEWAY)
    with (machine.root / f"{unit}.service").open("a") as file:
        file.write(f"[Service]\n{own}\n")

    loaded.open_to_network()

    assert (OPENED in machine.typed) == opens


def test_a_gateway_that_needs_only_this_machine_stays_closed(live: Machine) -> None:
    unit = live.root / "caretrace-gateway.service"
    unit.write_text(unit.read_text().replace("IPAddressAllow=any", ""))

    live.ask(FEED)
    assert OPENED not in live.typed
    (live.root / "etc/caretrace/gateway.toml").write_text('listen = "0.0.0.0:443"')
    live.ask(FEED)
    assert OPENED in live.typed


def test_a_services_environment_file_overrides_its_other_variables(tmp_path: Path) -> None:
    (tmp_path / "own").write_text('# C=3\nA = "one two"\nROLES={Arzt = "physician"}\n')
    unit = f"EnvironmentFile=-{tmp_path}/missing\nEnvironmentFile={tmp_path}/own\nEnvironment=A=1 B=2\n"

    found = systemd.SystemdService(systemd.NODE, unit).environment

    assert found == {"A": "one two", "B": "2", "ROLES": '{Arzt = "physician"}'}


def test_a_scripts_own_variable_does_not_hide_a_change(live: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CARETRACE_SOURCE_TIME_ZONE", "UTC")
    run = SetupWizard(*service.home_and_service(live.home.path), {})

    run.save({("source", "time_zone"): "UTC"})

    assert find_restarts(run, ["hl7"]) == ["node"]
