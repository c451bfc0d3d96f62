"""A patient's list says what a privacy officer has seen."""

from pathlib import Path

from tests.support.operated_nodes import operated


def test_an_officers_look_by_a_command_is_in_the_patients_list(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        network.ask("patient", "name", "urn:north|7", "--family", "Roth", "--born", "1960-01-01", "--node", "north")
        network.ask("officer", "patient", "7", "--by", "Ruth Meier", "--node", "north")

        listed = network.run("officer", "patient", "7", "--for-patient", "--node", "north").stdout

    assert any("Ruth Meier, officer" in line and "saw your list of accesses" in line for line in listed.splitlines())
