"""Each administrative change is one security event, with names and without values."""

import json
import logging
import os
import pwd
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from cli import main
from cli.admin_commands import ALWAYS_A_CHANGE, MAY_CHANGE_SETTINGS
from node.runtime.admin_log import log_pending_changes, log_settings_changed_since_last_start
from node.settings.home import Home
from tests.support.program import caretrace
from tests.support.tls_proxy import issue_chain, make_certificate

FEED = "setup hl7 --unattended --mllp 127.0.0.1:2575 --number-system urn:oid:2.999.1"


@pytest.fixture
def home(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("PATH", "")
    caplog.set_level(logging.INFO, "caretrace.security")
    caretrace("init", "--name", "north", "--home", "north", "--no-passphrase", folder=tmp_path)
    return Home(tmp_path / "north")


@pytest.fixture
def events_of(home, caplog):
    def run(command, exit_code=0):
        done = caretrace(*command.split(), "--home", "north", folder=home.path.parent, more={"SUDO_USER": "kim"})
        assert done.returncode == exit_code, done.stderr
        caplog.clear()
        log_pending_changes(home)
        return [json.loads(message) for message in caplog.messages]

    return run


def test_a_change_names_the_person_and_the_settings_and_a_repeat_or_a_refusal_is_none(events_of):
    (event,) = events_of(FEED)

    assert (event["event"], event["command"]) == ("admin.change", "setup")
    assert (event["user"], event["sudo_user"]) == (pwd.getpwuid(os.getuid()).pw_name, "kim")
    assert {"source.mllp", "patient_number_system"} <= set(event["settings"])
    assert "urn:oid" not in str(event)
    assert events_of(FEED) == events_of("source discard", exit_code=2) == []


def test_a_replaced_file_is_a_change_of_the_setting_that_names_it(events_of, tmp_path):
    make_certificate(tmp_path, "fhir.north.example")
    issue_chain(tmp_path, "other-ca")
    events_of(f"{FEED} --mllp-certificate front.pem --mllp-key front.key --mllp-clients front.pem")

    (event,) = events_of("setup hl7 --unattended --mllp-clients other-ca.pem")

    assert event["settings"] == ["source.mllp_clients"]


def test_an_edit_by_hand_is_logged_at_the_next_start_and_only_then(home, caplog):
    home.run_folder.mkdir(exist_ok=True)
    log_settings_changed_since_last_start(home)
    home.config_file.write_text(f"retain_years = 1\n{home.config_text()}")

    for _ in range(2):
        log_settings_changed_since_last_start(home)

    assert [json.loads(message)["settings"] for message in caplog.messages] == [["retain_years"]]


@pytest.mark.parametrize("name", ALWAYS_A_CHANGE + MAY_CHANGE_SETTINGS)
def test_each_administrative_command_exists_and_names_a_home(name):
    context = click.Context(main.caretrace)
    found = main.caretrace
    for word in name.split():
        found = found.get_command(context, word)
    commands = [found]
    if isinstance(found, click.Group):
        commands = [found.get_command(context, word) for word in found.list_commands(context)]

    for command in commands:
        options = {param.name for param in command.params}
        assert "home" in options or {"node_name", "node_home", "folder", "wallet_folder", "timeout_s"} <= options


def test_destroying_refused_records_is_a_change_and_listing_them_is_not(home, caplog, monkeypatch):
    monkeypatch.setattr("cli.commands.vault.vault.call_operation", lambda *_: (SimpleNamespace(records=[]), {}))

    for flags in ([], ["--discard"]):
        assert CliRunner().invoke(main.caretrace, ["vault", "refused", "--home", str(home.path), *flags]).exit_code == 0
    log_pending_changes(home)

    (event,) = map(json.loads, caplog.messages)
    assert (event["command"], set(event["options"])) == ("vault refused", {"--discard", "--home"})


def test_giving_a_practitioner_her_access_back_is_a_change_as_taking_it_is(network, caplog):
    caplog.set_level(logging.INFO, "caretrace.security")
    for command in ("enrol ida --role physician", "revoke ida", "reinstate ida --yes"):
        network.ask("practitioner", *command.split(), "--node", "north")
    caplog.clear()

    log_pending_changes(Home(network.folder / "north"))

    commands = {json.loads(each.message)["command"] for each in caplog.records if each.name == "caretrace.security"}
    assert commands == {"practitioner enrol", "practitioner revoke", "practitioner reinstate"}


def test_creating_the_keys_for_the_ehr_is_a_change_and_printing_them_again_is_not(events_of):
    (event,) = events_of("source key")

    assert (event["command"], event["settings"]) == ("source key", ["keys/source-es384.pem", "keys/source.pem"])
    assert events_of("source key") == []
