"""A physician whom nobody has let in asks the patient, who says yes or no."""

import pytest

from tests.support.operated_nodes import Operated

WORDS = "I see you on Monday"


def ask(patient: str = "pia", words: str = WORDS) -> tuple[str, ...]:
    wish = ("--purpose", "treat", "--category", "laboratory", "--until", "30d", "--words", words)
    return ("access", "ask", "--patient", patient, *wish, "--as", "ben", "--node", "south")


@pytest.fixture
def ida(shared: Operated) -> str:
    """A patient of north whom nobody has asked yet."""
    name = f"ida{shared.chain.kept.head.header.height}"
    shared.ask("key", "new", name, "--no-passphrase")
    shared.ask("patient", "register", "--as", name, "--node", "north")
    return name


def test_a_patient_reads_why_and_grants_what_was_asked_for(shared: Operated, ida: str) -> None:
    request = shared.ask(*ask(ida))["request"]
    at_north = shared.ask("consent", "requests", "--patient", ida, "--open", "--node", "north")["requests"]
    elsewhere = ("consent", "requests", "--patient", ida, "--node", "south")
    sealed = shared.ask(*elsewhere)["requests"]
    hers = shared.ask(*elsewhere, "--as", ida)["requests"]

    answered = shared.ask("consent", "answer", request, "--grant", "--as", ida, "--node", "north")

    assert [(each["request"], each["words"]) for each in at_north] == [(request, WORDS)]
    assert ([each["words"] for each in sealed], [each["words"] for each in hers]) == ([None], [WORDS])
    assert answered["answer"] == "granted"
    consent = shared.ask("consent", "show", answered["consent"], "--node", "north")
    provision = consent["provision"]
    assert (provision["purposes"], provision["categories"], provision["actions"]) == (
        ["TREAT"],
        ["laboratory"],
        ["read"],
    )
    assert provision["period"]["end"] == at_north[0]["until"]
    (shown,) = shared.ask("consent", "requests", "--practitioner", "ben", "--node", "south")["requests"][:1]
    assert (shown["status"], shown["consent"]) == ("granted", answered["consent"])
    trail = shared.ask("audit", "patient", ida, "--node", "north")["entries"]
    assert [(line["action"], line.get("request")) for line in trail[-2:]] == [("ask", request), ("grant", request)]


def test_a_patient_grants_less_or_declines(shared: Operated, ida: str) -> None:
    request = shared.ask(*ask(ida))["request"]
    answer = ("consent", "answer", request, "--as", ida, "--node", "north")

    odd = shared.refusal(*answer, "--decline", "--until", "7d", exit_code=2)
    granted = shared.ask(*answer, "--grant", "--category", "allergy", "--until", "7d")
    again = shared.ask(*ask(ida))["request"]
    declined = shared.ask("consent", "answer", again, "--decline", "--as", ida, "--node", "north")

    assert odd["code"] == "usage"
    shown = shared.ask("consent", "show", granted["consent"], "--node", "north")["provision"]
    assert shown["categories"] == ["allergy"]
    assert granted["until"][:19] == shown["period"]["end"][:19]
    assert (declined["answer"], declined["consent"]) == ("declined", None)
    assert shared.refusal(*ask(ida), exit_code=4)["code"] == "request.made_before"


def test_somebody_who_may_grant_answers_for_the_patient(shared: Operated, ida: str) -> None:
    request = shared.ask(*ask(ida))["request"]
    delegate = ("patient", "delegate", "--to", "pia", "--scope", "consent", "--until", "7d", "--as", ida)
    shared.ask(*delegate, "--node", "north")

    answered = shared.ask("consent", "answer", request, "--grant", "--as", "pia", "--node", "north")

    (shown,) = shared.ask("consent", "requests", "--patient", ida, "--node", "north")["requests"]
    assert answered["answer"] == "granted"
    assert shown["answered_by"] == shared.ask("key", "show", "pia")["did"]


@pytest.mark.parametrize("protocol_version", [0])
def test_without_version_2_the_command_says_what_is_missing_and_how_to_get_it(network: Operated) -> None:
    refused = network.refusal(*ask(), exit_code=1)

    assert refused["code"] == "tx.method_unknown"
    assert "requires protocol version 2" in refused["message"]
    assert "caretrace members propose upgrade" in refused["hint"]
