"""All commands name people, nodes and codes in the same ways."""

import shlex
from pathlib import Path
from typing import Any

import pytest

from tests.support.operated_nodes import Operated
from tests.support.terminal import on_screen


def ask(network: Operated, line: str, exit_code: int = 0) -> dict[str, Any]:
    return network.ask(*shlex.split(line), exit_code=exit_code)


def test_new_people_need_no_key_and_no_node_and_a_pipe_is_told_what_happened(shared: Operated) -> None:
    told = {
        "patient register alice --node south": "alice is registered as a patient.",
        "practitioner enrol bob --role 'Social worker' --node south": "bob is enrolled as social-worker",
        "consent grant --patient alice --to bob --purpose treatment": "bob may read alice's records for treatment.",
        "practitioner revoke bob": "The enrolment of bob has ended.",
    }
    for line, sentence in told.items():
        done = shared.run(*shlex.split(line))
        assert sentence in done.stderr
        assert sentence not in done.stdout

    listed = ask(shared, "consent list alice")
    ask(shared, f"consent revoke {listed['consents'][0]['consent']} --patient alice")


def test_a_wallet_outside_the_test_network_gets_no_unprotected_key(shared: Operated, tmp_path: Path) -> None:
    refused = shared.run("patient", "register", "carol", "--wallet", str(tmp_path))

    assert "has no key named carol" in refused.stderr
    assert not list(tmp_path.glob("*.key"))


@pytest.mark.parametrize(("own", "other"), [("south", "north"), ("north", "south")])
def test_a_patient_whose_node_is_down_revokes_at_another(network: Operated, own: str, other: str) -> None:
    ask(network, f"patient register alice --node {own}")
    consent = ask(network, "consent grant --patient alice --to ben --purpose TREAT")["consent"]
    (network.folder / own / "run" / "node.sock").unlink()

    done = network.run("consent", "revoke", consent, "--patient", "alice")

    assert f"alice's node {own} does not answer; using {other}" in done.stderr
    assert "The consent is revoked." in done.stderr


@pytest.mark.parametrize("command", ["patient show", "audit patient", "consent list", "record list"])
def test_the_patient_is_an_option_or_an_argument_but_never_both(shared: Operated, command: str) -> None:
    assert ask(shared, f"{command} pia") == ask(shared, f"{command} --patient pia")
    assert "extra argument" in ask(shared, f"{command} ben --patient pia", exit_code=2)["error"]["message"]


def test_printed_names_mean_the_same_as_their_codes(shared: Operated) -> None:
    spellings = (
        "--to south/social-worker --purpose PUBHLTH --category laboratory --except MH",
        "--to 'south/social worker' --purpose 'Public health' --category 'laboratory results' --except mental-health",
    )

    granted = [ask(shared, f"consent grant --patient pia {each}")["consent"] for each in spellings]

    by_code, by_name = (ask(shared, f"consent show {each}")["provision"] for each in granted)
    assert by_name == by_code


def test_a_hospital_can_be_typed_as_a_test_network_prints_it(shared: Operated) -> None:
    done = shared.run(*shlex.split("consent grant --patient pia --to 'South Hospital' --purpose TREAT"))

    assert "south may read" in done.stderr
    assert ask(shared, "status --node 'South Hospital'")["member"] == "south"


def test_an_empty_list_names_its_period(shared: Operated) -> None:
    shown = on_screen(shared, "audit disclosures pia --from '2 Jan 2020' --until '2020-03-01 10:00'")

    assert "Searched from 2020-01-02 00:00:00" in shown
    assert "until 2020-03-01 10:00:59" in shown
