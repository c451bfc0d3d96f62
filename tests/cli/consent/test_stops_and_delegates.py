"""Commands under protocol version 9: a stop refuses a waiting grant, and a delegate's consents end with her."""

import shlex

import pytest

from caretrace.client.outbox import Outbox
from caretrace.protocol.transaction import decode_transaction
from tests.support.terminal import as_if_in_a_terminal, on_screen

pytestmark = pytest.mark.slow

GRANT = "consent grant --patient pia --to ben --purpose TREAT"
END = "patient end-delegation --patient pia --to dora --as pia"


@pytest.fixture
def protocol_version():
    return 9


def ask(network, line, exit_code=0):
    return network.ask(*shlex.split(line), "--node", "north", exit_code=exit_code)


def in_force(network):
    return [each for each in ask(network, "consent list --patient pia")["consents"] if each["status"] == "active"]


def with_dora(network):
    network.ask("key", "new", "dora", "--no-passphrase")
    ask(network, "patient register --as dora")
    ask(network, "patient delegate --to dora --scope consent --until 30d --as pia")
    return ask(network, f"{GRANT} --category laboratory --until 100d --uses 5 --as dora")["consent"]


def test_a_grant_that_waits_elsewhere_is_refused_after_a_stop_and_a_new_one_works(network, monkeypatch):
    held = []
    with monkeypatch.context() as cut_off:
        cut_off.setattr("caretrace.client.resending.send", lambda _, *signed: held.append(signed))
        ask(network, f"{GRANT} --no-wait")
    # The stop comes from another device, whose outbox does not have the grant.
    outbox = Outbox(network.folder / "wallet" / "outbox")
    (waiting,) = outbox.entries()
    outbox.remove(waiting)

    assert ask(network, "consent revoke --patient pia --to ben")["consents"] == []

    (outcome,) = network.chain.order(decode_transaction(waiting.envelope))
    assert (len(held), outcome.code, in_force(network)) == (1, "consent.stopped", [])
    assert ask(network, "consent try --patient pia --to ben --purpose TREAT")
    assert [ask(network, GRANT)["consent"]] == [each["consent"] for each in in_force(network)]


def test_one_stop_ends_all_consents_and_the_proved_trail_has_each(network):
    granted = {ask(network, f"{GRANT} --category {each}")["consent"] for each in ("note", "laboratory")}

    stopped = ask(network, "consent revoke --patient pia --to ben")

    assert (set(stopped["consents"]), len(set(stopped["transactions"])), in_force(network)) == (granted, 1, [])
    lines = ask(network, "audit patient pia --prove")["entries"]
    assert [each["action"] for each in lines[-3:]] == ["stop-sharing", "revoke", "revoke"]
    assert {each["consent"] for each in lines[-2:]} == granted


@pytest.mark.parametrize("protocol_version", [8, 9])
def test_a_delegates_consent_ends_with_her_and_the_patient_can_sign_it_again(network):
    consent = with_dora(network)
    (before,) = in_force(network)

    ended = ask(network, END)

    assert (ended["ended_consents"], ended["still_granted"], in_force(network)) == ([consent], [], [])
    ask(network, f"consent keep {consent} --as pia")
    (kept,) = in_force(network)
    signed = before["provision"] | {"period": before.get("signed_period", before["provision"]["period"])}
    assert (kept["delegate"], kept["uses"], kept["provision"]) == (None, 5, signed)


def test_a_terminal_shows_what_has_ended_with_the_command_that_keeps_it(network):
    with_dora(network)

    screen = on_screen(network, f"{END} --node north")

    (command,) = [line for line in screen.splitlines() if line.startswith("  caretrace consent keep")]
    network.ask(*shlex.split(command)[1:])
    assert [each["delegate"] for each in in_force(network)] == [None]


@pytest.mark.parametrize("protocol_version", [8])
@pytest.mark.parametrize(("answer", "left"), [("", 0), ("y", 1)])
def test_an_older_consent_outlasts_the_delegation_only_if_the_patient_says_so(network, answer, left):
    with_dora(network)

    with as_if_in_a_terminal("<stdin>", "<stdout>", "<stderr>"):
        asked = network.run(*shlex.split(END), "--node", "north", input=f"{answer}\n")

    assert (asked.exit_code, "Leave them in force?" in asked.output, len(in_force(network))) == (0, True, left)


def test_keeping_a_consent_that_is_in_force_replaces_it(network):
    consent = with_dora(network)

    kept = ask(network, f"consent keep {consent} --as pia")["consent"]

    assert [each["consent"] for each in in_force(network)] == [kept]
    assert ask(network, f"consent keep {kept} --as pia", exit_code=2)["error"]
