"""Whoever opens an emergency says why, is counted by name, and is told of the patient's other files."""

from functools import wraps
from typing import Any

import pytest

import cli.commands.access.emergency
from node.hospital.people.emergency_links import LinkedChartFinder
from tests.support.operated_nodes import KNOWN_OUTAGE, Operated

OPENING = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--as", "ben", "--node", "south")
WORDS = ("--words", "found unconscious")


def link_second_file(network: Operated) -> str:
    """Pia has another file, at south, and has told north; returns its DID."""
    did: str = network.ask("key", "new", "pia@south", "--no-passphrase")["did"]
    network.ask("patient", "register", "--as", "pia@south", "--node", "south")
    network.ask("patient", "link", "--as", "pia", "--with", "pia@south", "--node", "north")
    return did


def test_an_emergency_tells_of_the_file_that_the_patients_hospital_knows(network: Operated) -> None:
    before = network.ask(*OPENING, *WORDS)
    pia = network.ask("key", "show", "pia")["did"]
    did = link_second_file(network)
    # At south "pia" now means pia@south.
    opening = [pia if argument == "pia" else argument for argument in OPENING]

    opened = network.ask(*opening, *WORDS, "--another")
    text = network.run(*opening, *WORDS).stdout

    assert (before["linked"], before["unanswered"]) == ([], [])
    assert (opened["linked"], opened["unanswered"]) == ([{"patient": did, "member": "south"}], [])
    assert f"{did} at south" in text
    assert network.ask(*OPENING, *WORDS)["case"] != opened["case"]


def test_every_emergency_says_that_a_protected_chart_elsewhere_may_be_missing(network: Operated) -> None:
    assert "another hospital protects this patient" in network.run(*OPENING, *WORDS).stderr


@pytest.mark.parametrize("protocol_version", [9])
def test_an_emergency_in_an_outage_says_so_too(network: Operated) -> None:
    network.chain.is_in_outage = network.chain.is_holding = True
    network.why_not_ready.append(KNOWN_OUTAGE)

    told = " ".join(network.run(*OPENING, *WORDS).stderr.split())

    assert "newest restrictions" in told
    assert "another hospital protects this patient" in told


def test_an_emergency_opens_although_the_patients_hospital_does_not_say_whether_there_are_other_files(
    network: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    @wraps(LinkedChartFinder.on_request)
    async def silent(*_: Any) -> bytes:
        return b""

    monkeypatch.setattr("node.hospital.people.emergency_links.LinkedChartFinder.on_request", silent)

    opened = network.ask(*OPENING, *WORDS)

    assert opened["case"]
    assert (opened["linked"], opened["unanswered"]) == ([], ["north"])


def test_from_version_1_on_a_program_must_say_why(shared: Operated) -> None:
    refused = shared.refusal(*OPENING, exit_code=4)

    assert refused["code"] == "emergency.words_missing"
    assert shared.ask(*OPENING, *WORDS)["case"]


def test_a_person_is_asked_what_happened_until_they_say_it(network: Operated, monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter(["  ", "found unconscious"])
    monkeypatch.setattr(cli.commands.access.emergency.click, "prompt", lambda *_, **__: next(answers))
    monkeypatch.setattr(
        cli.commands.access.emergency, "sys", type("Terminal", (), {"stdin": type("In", (), {"isatty": lambda: True})})
    )

    case = network.ask(*OPENING)["case"]

    assert network.ask("access", "show", case, "--node", "north")["words"] == "found unconscious"


@pytest.mark.parametrize("view", [("member", "--node", "north"), ("member", "--node", "south"), ("network",)], ids=str)
def test_officers_and_auditors_see_how_many_emergencies_each_person_opened(
    network: Operated, view: tuple[str, ...]
) -> None:
    network.ask("staff", "name", "ben", "Dr Ben Osei", "--node", "south")
    for _ in range(2):
        network.ask(*OPENING, *WORDS, "--another")

    (counted,) = network.ask("audit", *view)["emergencies_opened"]
    later = network.ask("audit", *view, "--from", "2099-01-01")["emergencies_opened"]

    assert (counted["actor"], counted["member"], counted["count"]) == (
        network.ask("key", "show", "ben")["did"],
        "south",
        2,
    )
    assert later == []
