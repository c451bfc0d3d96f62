"""What ``restart``, ``start --background`` and ``stop`` ask of systemd. No node runs here."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from caretrace.client.errors import CareTraceError
from cli import lifecycle, running, service
from cli.commands.setup import setup
from cli.commands.setup.steps import SetupWizard
from cli.gateway_command import GatewayCommandOptions
from node.home import Home
from node.runtime.supervision import lock_home
from tests.support.mock_systemd import install_systemd
from tests.support.program import answer_of, caretrace
from tests.support.service_user_homes import only_for_root
from tests.support.statuses import status_with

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
    monkeypatch.setattr(service, "_run", lambda *words: made.typed.append(" ".join(words)))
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


def test_a_stopped_node_passes_the_check_but_a_mistyped_home_does_not(machine: Machine) -> None:
    assert machine.ask("stop --check")["safe"]
    assert "node.not_running" in caretrace("stop", "--check", "--home", "nroth", "--json", folder=machine.root).stdout


def test_setup_restarts_the_gateway_for_a_sender_that_a_refused_run_has_saved(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(GatewayCommandOptions, "is_listening", lambda _: True)
    with machine.home.config_file.open("a") as file:
        file.write('[gateway]\nurl = "https://fhir.north.example"\n[log_sources.pacs]\nclient = "pacs.north.example"\n')
    wizard = SetupWizard(*service.home_and_service(machine.home.path), {})

    assert setup._find_restarts(wizard, ["audit"], replace(wizard.config, log_sources={})) == ["node", "gateway"]
