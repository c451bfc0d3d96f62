"""From protocol version 5 on, one vote admits a hospital, offers it a seat, and says whether it treats patients."""

from pathlib import Path

import pytest

from caretrace.keys.keyfile import create_key_file
from cli.founding.spoken_words import card_fingerprint_words
from tests.support.fixtures.members_commands_fixtures import NAMES, card_file
from tests.support.governance_ledger import card, organisation
from tests.support.operated_nodes import operated
from tests.support.terminal import as_if_in_a_terminal


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    for name in NAMES:
        create_key_file(tmp_path / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)
    return tmp_path


def test_one_vote_decides_admission_seat_and_treating(keys: Path) -> None:
    wanted = {"harbour": "--role validator", "maker": "--role validator --treats no", "clinic": "--treats yes"}
    with operated(keys, version=5) as network:
        for name, options in wanted.items():
            admit = ("members", "propose", "admit", card_file(keys, name), *options.split())
            proposal = network.ask(*admit, "--key", f"{keys}/north.key")["proposal"]
            listed = network.run("members", "proposals", "--open")
            for voter in ("east", "south"):
                network.ask("members", "vote", proposal, "--key", f"{keys}/{voter}.key")
        shown = [network.ask("members", "show", name) for name in wanted]

    decided = [(each["validates"], bool(each["seat_offered_until"]), each["treats"]) for each in shown]
    assert decided == [(False, True, True), (False, True, False), (False, False, True)]
    assert "admit clinic as an observer that treats patients" in listed.stdout
    assert card_fingerprint_words(card("clinic")) in listed.stderr


def test_in_a_terminal_an_approval_waits_until_the_words_are_confirmed(keys: Path) -> None:
    with operated(keys) as network, as_if_in_a_terminal("<stdin>", "<stdout>", "<stderr>"):
        admit = ("members", "propose", "admit", card_file(keys, "harbour"), "--key", f"{keys}/north.key")
        assert "card.not_confirmed" in network.run(*admit, input="\n").stderr
        assert network.ask("members", "proposals")["proposals"] == []

        assert "the same words?" in network.run(*admit, input="yes\n").stderr
        (proposal,) = network.ask("members", "proposals")["proposals"]
        vote = ("members", "vote", proposal["proposal"], "--key")
        assert "card.not_confirmed" in network.run(*vote, f"{keys}/east.key", input="no\n").stderr

        for voter, option in (("west", "--reject"), ("east", "--yes"), ("south", "--json")):
            assert network.run(*vote, f"{keys}/{voter}.key", option).exit_code == 0
        assert not network.ask("members", "show", "harbour")["removed"]


def test_an_older_network_says_which_version_that_needs(keys: Path) -> None:
    with operated(keys, version=4) as network:
        admit = ("members", "propose", "admit", card_file(keys, "harbour"), "--role", "validator")
        done = network.run(*admit, "--key", f"{keys}/north.key")

        assert "version 5" in done.stderr
        assert network.ask("members", "proposals")["proposals"] == []


@pytest.mark.parametrize("key", ["organisation_key", "node_key", "service_key", "encryption_key"])
def test_a_card_with_another_key_has_other_words(key: str) -> None:
    assert card_fingerprint_words(card("harbour", **{key: bytes(32)})) != card_fingerprint_words(card("harbour"))
