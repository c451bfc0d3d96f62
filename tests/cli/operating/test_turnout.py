"""A vote about the validators is checked against those who answer. Members are named by their first letters."""

from typing import Any

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.keys.keyfile import create_key_file
from cli.commands.members.governance import check_quorum_after_change
from tests.support import operated_nodes
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import Operated
from tests.support.statuses import status_with

NAMES = {"e": "east", "h": "harbour", "n": "north", "s": "south", "w": "west"}


def status(
    validators: str, connected: str, voteless: str = "", version: int = 2, engine: str = "pbft"
) -> dict[str, Any]:
    voters = [NAMES[letter] for letter in validators if letter in f"n{connected}" and letter not in voteless]
    return {
        "quorum": {"have": len(voters), "need": 3},
        "name": "north",
        "engine": engine,
        "protocol": {"version": version, "newest": 3},
        "peers": [{"name": name, "connected": letter in connected} for letter, name in NAMES.items() if letter != "n"],
        "validators": [NAMES[letter] for letter in validators],
        "voters": voters,
    }


@pytest.mark.parametrize(
    ("known", "change", "silent"),
    [
        (status("hns", "s"), ("role", "east", "validator"), ["east", "harbour"]),
        (status("hns", "s", engine="raft"), ("role", "east", "validator"), ["east", "harbour"]),
        (status("hns", "hs", voteless="h"), ("role", "east", "validator"), ["east", "harbour"]),
        (status("hns", "s"), ("remove", "south", None), ["harbour"]),
        (status("hns", "s", version=3), ("succeed", "south", None), ["harbour"]),
        (status("hns", "s", version=3), ("role", "north", "observer"), ["harbour"]),
        (status("hns", ""), ("remove", "south", None), ["harbour"]),
        (status("hns", "se"), ("role", "east", "validator"), None),
        (status("hns", "s", version=3), ("role", "east", "validator"), None),
        (status("hns", "s"), ("remove", "harbour", None), None),
        (status("ehnsw", ""), ("remove", "harbour", None), None),
        (status("hns", "e"), ("remove", "east", None), None),
        (status("hns", ""), ("admit", "east", None), None),
    ],
)
def test_only_a_change_that_would_stop_the_network_is_refused(known: Any, change: Any, silent: Any) -> None:
    try:
        check_quorum_after_change(status_with(**known), *change)
    except CareTraceError as error:
        refused = error.facts["silent"]
    else:
        refused = None

    assert refused == silent


@pytest.mark.slow
def test_propose_vote_and_send_name_the_silent_and_can_be_overridden(
    network: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = {name: ("--key", f"{network.folder}/{name}.key") for name in ("north", "south")}
    for name in keys:
        create_key_file(network.folder / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)
    proposing = ("members", "propose", "remove", "south", "--allow-fewer-than-four", *keys["north"])
    file = str(network.folder / "proposal.json")
    before = operated_nodes.status_of
    monkeypatch.setattr(operated_nodes, "status_of", lambda *of: before(*of) | status("ensw", "esw", version=0))
    network.ask(*proposing, "--out", file)
    monkeypatch.setattr(operated_nodes, "status_of", lambda *of: before(*of) | status("ensw", "s", version=0))

    refused = [network.ask(*proposing, exit_code=4), network.ask("members", "send", file, exit_code=4)]
    voting = ("members", "vote", network.ask(*proposing, "--despite-silent")["proposal"], *keys["south"])
    refused.append(network.ask(*voting, exit_code=4))

    assert [(each["error"]["code"], each["silent"]) for each in refused] == [
        ("network.would_stop", ["east", "west"])
    ] * 3
    assert network.ask(*voting, "--reject")["status"] == "ok"
