"""A child who takes new keys sees that the parent still reads, grants and may recover, and how to end each."""

import shlex
from typing import Any

import pytest

from tests.support.operated_nodes import Operated
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

WAIT_MS = 7 * 24 * 3600 * 1000


@pytest.fixture
def family(network: Operated) -> Operated:
    """Dora, registered at south, acts for her child pia, has let ben read, and may recover her key with emil."""
    for name, node in (("dora", "south"), ("emil", "north")):
        network.ask("key", "new", name, "--no-passphrase")
        network.ask("patient", "register", "--as", name, "--node", node)
    scopes = ("--scope", "read", "--scope", "consent", "--until", "30d")
    network.ask("patient", "delegate", "--to", "dora", *scopes, "--as", "pia", "--node", "north")
    grant = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT")
    network.ask(*grant, "--as", "dora", "--node", "south")
    network.ask(*grant, "--as", "pia", "--node", "north")
    choose = ("patient", "recover", "set", "--party", "dora", "--party", "emil")
    network.ask(*choose, "--as", "pia", "--node", "north")
    return network


def did(network: Operated, name: str) -> str:
    shown: str = network.ask("key", "show", name)["did"]
    return shown


def end(network: Operated, right: dict[str, Any], *parties: str) -> None:
    """Type the command by which a right ends, with the names that it leaves open."""
    _, *words = shlex.split(right["end_with"])
    names = iter(parties)
    assert network.ask(*(next(names) if word == "WHO" else word for word in words))["status"] == "ok"


def test_a_child_who_takes_new_keys_sees_who_may_still_act_and_ends_it(family: Operated) -> None:
    acting = family.ask("key", "rotate", "pia", "--node", "north")["still_acting"]

    (delegation,) = acting["delegates"]
    (consent,) = acting["consents"]
    recovery = acting["recovery"]
    assert (delegation["delegate"], delegation["scopes"]) == (did(family, "dora"), ["read", "consent"])
    assert (consent["delegate"], consent["to"]) == (did(family, "dora"), [did(family, "ben")])
    assert recovery["parties"] == [did(family, "dora"), did(family, "emil")]
    end(family, consent)
    end(family, delegation)
    end(family, recovery, "ben", "emil")
    after = family.ask("key", "rotate", "pia", "--node", "north")["still_acting"]
    assert (after["delegates"], after["consents"]) == ([], [])
    assert after["recovery"]["parties"] == [did(family, "ben"), did(family, "emil")]


def test_a_terminal_shows_commands_that_can_be_copied_to_end_each_right(family: Operated) -> None:
    screen = on_screen(family, "key rotate pia --node north")

    commands = [line for line in screen.splitlines() if line.startswith("  caretrace ")]
    assert len(commands) == 3
    assert "\nben may still use c-" in screen
    for command in reversed(commands):  # The end of the delegation would end its consent too.
        end(family, {"end_with": command}, "ben", "emil")


@pytest.mark.parametrize("protocol_version", [8])
def test_who_leaves_a_delegates_older_consents_sees_them_and_can_end_them(family: Operated) -> None:
    ending = ("patient", "end-delegation", "--patient", "pia", "--to", "dora", "--as", "pia", "--node", "north")

    (granted,) = family.ask(*ending, "--keep-consents")["still_granted"]

    assert (granted["delegate"], granted["to"]) == (did(family, "dora"), [did(family, "ben")])
    end(family, granted)
    listed = family.ask("consent", "list", "--patient", "pia", "--node", "north")["consents"]
    assert [each["status"] for each in listed if each["delegate"]] == ["revoked"]


def test_a_recovery_that_is_under_way_is_ended_before_others_are_chosen(family: Operated) -> None:
    new = family.ask("key", "new", "thief", "--no-passphrase")["did"]
    named = (did(family, "pia"), "--new-key", new)
    family.ask("patient", "recover", "start", *named, "--as", "dora", "--node", "south")

    recovery = family.ask("key", "rotate", "pia", "--node", "north")["still_acting"]["recovery"]

    assert [case["started_by"] for case in recovery["under_way"]] == [did(family, "dora")]
    end(family, recovery)
    assert family.ask("patient", "recover", "show", "pia", "--node", "north")["under_way"] == []


def test_who_has_recovered_a_key_sees_who_may_still_act(family: Operated) -> None:
    pia = did(family, "pia")
    new = family.ask("key", "new", "pia-new", "--no-passphrase")["did"]
    for action, party, node in (("start", "dora", "south"), ("confirm", "emil", "north")):
        family.ask("patient", "recover", action, pia, "--new-key", new, "--as", party, "--node", node)
    family.chain.time_ms += WAIT_MS

    acting = family.ask("patient", "recover", "finish", pia, "--as", "pia-new", "--node", "north")["still_acting"]

    assert acting["recovery"]["parties"] == [did(family, "dora"), did(family, "emil")]
    end(family, acting["delegates"][0])
    assert family.ask("patient", "delegates", pia, "--node", "north")["delegates"] == []


def test_a_practitioner_who_takes_new_keys_is_told_of_no_delegates(network: Operated) -> None:
    rotated = network.run("key", "rotate", "ben", "--node", "south")

    assert rotated.exit_code == 0
    assert "MAY STILL" not in rotated.stdout
