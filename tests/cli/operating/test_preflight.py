"""What commands find out before they disrupt anything, and whom that stops."""

import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import to_builtins

from caretrace.answers.status import NodeCondition, Status
from caretrace.client import http
from caretrace.client.errors import Exit, RefusedError
from caretrace.keys.keyfile import create_key_file, new_secrets
from cli.home import chown_new_files_to_owner
from cli.preflight import (
    Risk,
    Severity,
    find_outage_risks,
    find_quorum_risks,
    find_rekey_risks,
    warn_or_refuse_on_risks,
)
from cli.service import find_stored_passphrase
from node.settings.home import Home
from tests.support.service_user_homes import SERVICE, not_of_service, only_for_root
from tests.support.statuses import status_with

NAMES = ["east", "north", "south", "west"]


def status_of_north(voters: list[str] = NAMES, **more: Any) -> Status:
    peers = [{"name": each, "connected": True} for each in NAMES if each != "north"]
    return status_with(validators=NAMES, voters=voters, peers=peers, quorum={"have": len(voters)}, **more)


def test_the_last_vote_of_a_quorum_is_needed_although_all_members_are_connected() -> None:
    (risk,) = find_quorum_risks(status_of_north(NAMES[:3]), "north")

    assert risk.what.endswith("needs 3 of 4 validators, and west is non-voting")


@pytest.mark.parametrize("voters", [NAMES, ["east", "south", "west"], ["east", "north"]])
def test_a_node_may_stop_if_that_changes_nothing_for_the_ledger(voters: list[str]) -> None:
    assert list(find_quorum_risks(status_of_north(voters), "north")) == []


@pytest.mark.parametrize(
    ("voters", "is_risk"), [(NAMES, False), (NAMES[:3], False), (["east", "north"], True), (["east"], True)]
)
def test_a_network_without_a_quorum_cannot_spare_a_validator(voters: list[str], is_risk: bool) -> None:
    assert [each.code for each in find_outage_risks(status_of_north(voters))] == ["network.stopped"] * is_risk


@pytest.mark.parametrize(
    ("member", "is_home_running", "warning", "is_refused"),
    [
        ("north", True, None, False),
        ("north", False, None, True),
        ("south", False, None, True),
        ("harbour", False, None, False),
        ("north", True, ("key_reported_elsewhere", "node"), True),
        ("south", True, ("member_key_used_twice", "south"), True),
        ("south", True, ("member_key_used_twice", "south-2"), False),
    ],
)
def test_no_second_home_replaces_the_keys_of_a_connected_node(
    member: str, is_home_running: bool, warning: tuple[str, str] | None, is_refused: bool
) -> None:
    conditions = [to_builtins(NodeCondition.warning(*warning, "two machines", "stop one"))] if warning else []

    risks = find_rekey_risks(status_of_north(conditions=conditions), member, is_home_running=is_home_running)

    assert [each.severity for each in risks] == [Severity.HARM] * is_refused


@pytest.mark.parametrize(("force", "refused"), [(False, ["HARM"]), (True, [])])
def test_a_script_is_refused_unless_it_forces(
    force: bool, refused: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    found = []
    for severity in Severity:
        try:
            warn_or_refuse_on_risks([Risk("some.risk", severity, severity.name)], force=force)
        except RefusedError as error:
            found.append(error.message)

    assert found == refused
    assert capsys.readouterr().err.splitlines() == [
        f"warning: {each.name}" for each in Severity if each.name not in refused
    ]


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (403, "consent.of_next_year", Exit.REFUSED),
        (500, "disk.of_next_year", Exit.ERROR),
        (403, "review.own", Exit.ERROR),
    ],
)
def test_a_refusal_of_a_newer_node_exits_as_a_refusal(status: int, code: str, expected: Exit) -> None:
    response = SimpleNamespace(status=status, getheader=lambda _name, default: default)

    assert http._refusal(response, json.dumps({"code": code}).encode()).exit_code is expected


def test_the_passphrase_beside_a_home_is_used_only_while_it_decrypts_the_keys(tmp_path: Path) -> None:
    home = Home(tmp_path / "north")
    stored = tmp_path / "north.passphrase"
    home.key_file.parent.mkdir(parents=True)
    create_key_file(home.key_file, "node", new_secrets("node"), b"generated")

    assert find_stored_passphrase(home) is None
    stored.write_text("generated\n")
    assert find_stored_passphrase(home).file == stored
    stored.write_text("outdated\n")
    assert find_stored_passphrase(home) is None


@only_for_root
def test_what_root_writes_while_it_verifies_a_ledger_belongs_to_the_ledgers_owner(tmp_path: Path) -> None:
    os.chown(tmp_path, SERVICE, SERVICE)

    with chown_new_files_to_owner(tmp_path):
        (tmp_path / "MANIFEST-000007").touch()

    assert not_of_service(tmp_path) == []
