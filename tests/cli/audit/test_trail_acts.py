"""In a terminal, one act is one row of a trail. Whatever makes the trail incomplete still shows."""

from pathlib import Path

import pytest

from tests.support.operated_nodes import Operated, operated
from tests.support.terminal import on_screen


def words_on_screen(network: Operated, line: str) -> str:
    return " ".join(on_screen(network, f"{line} --node north").split())


@pytest.mark.parametrize(
    ("command", "act"),
    [
        ("grant --to ben --purpose treatment", "let ben read for treatment"),
        ("grant --to ben --purpose treatment --category medication", "let ben read medicines for treatment"),
        ("grant --to ben --purpose treatment --uses 2", "let ben read for treatment, within limits"),
        ("exclude --to ben", "blocked ben"),
        ("exclude --to ben --purpose HRESCH", "restricted access for ben"),
        ("exclude --sensitivity HIV", "hid some records from everybody"),
    ],
)
def test_a_row_says_what_a_rule_does_but_names_no_topic(shared: Operated, command: str, act: str) -> None:
    shared.ask("consent", *command.split(), "--patient", "pia", "--node", "north")

    screen = words_on_screen(shared, "audit patient pia")

    assert f"pia {act}" in screen
    assert "HIV" not in screen


def test_an_operator_gets_a_consents_id_so_that_reading_a_trail_adds_no_access(network: Operated) -> None:
    grant = network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    (patient,) = {each["patient"] for each in network.ask("audit", "patient", "pia")["entries"]}

    screen = words_on_screen(network, f"audit patient {patient} --wallet {network.folder}/empty")

    assert f"granted the consent {grant['consent'][:12]}" in screen
    assert network.ask("audit", "patient", "pia", "--looks")["looks"] == []


def test_a_trail_that_cannot_be_proved_complete_has_no_tick_and_says_why(tmp_path: Path) -> None:
    with operated(tmp_path, version=2) as network:
        network.ask("patient", "register", "pia", "--node", "north")

        screen = words_on_screen(network, "audit patient pia --prove")

    assert screen.startswith("! pia's trail may lack entries.")
    assert "that needs protocol version 3" in screen
