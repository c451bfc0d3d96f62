"""What a patient is told about studies."""

from pathlib import Path

import pytest

from caretrace.keys.did import parse_did
from caretrace.protocol.members import Appoint
from caretrace.protocol.refusals import LEAVE_OUT_OF_STUDY
from tests.cli.conftest import enrol
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import Operated, operated


def test_who_takes_no_part_in_a_study_learns_where_their_own_studies_are(shared: Operated, tmp_path: Path) -> None:
    protocol = tmp_path / "protocol.pdf"
    protocol.write_text("Glucose in winter")
    shared.ask("key", "new", "ren", "--kind", "practitioner", "--no-passphrase")
    shared.ask("practitioner", "enrol", "ren", "--role", "researcher", "--node", "south")
    terms = ("--permission", "GRU", "--category", "laboratory", "--until", "30d", "--protocol", str(protocol))
    study = shared.ask("study", "register", "--as", "ren", *terms, "--node", "south")["study"]

    refused = shared.refusal("study", "results", study, "--as", "pia", "--node", "north", exit_code=4)

    assert refused["code"] == "study.not_participant"
    assert "caretrace consent research show --patient pia" in refused["hint"]


@pytest.mark.parametrize("version", [2, 3])
def test_a_participant_sees_whom_to_ask_and_is_not_asked_again_after_a_withdrawal(tmp_path: Path, version: int) -> None:
    with operated(tmp_path, version=version) as network:
        enrol(network)
        study = approved_study(network)
        texts = ("--title", "Glucose\nin winter", "--contact", "Dr Ito, 030 1234")
        assert (
            network.refusal("study", "describe", study, *texts, "--node", "south", exit_code=4)["code"]
            == "study.not_yours"
        )
        network.ask("study", "describe", study, *texts, "--node", "north")
        network.ask("consent", "research", "set", "--patient", "pia", "--permission", "GRU", "--node", "north")

        shown = network.run("consent", "research", "show", "--patient", "pia", "--node", "north").stdout
        assert all(said in shown for said in ("Glucose in winter", "Dr Ito, 030 1234", "general research use"))

        add = ("record", "add", str(tmp_path / "protocol.pdf"), "--patient", "pia", "--category", "laboratory")
        record = network.ask(*add, "--node", "north")["record"]
        network.ask("study", "withdraw", study, "--as", "pia", "--node", "north")
        for_study = ("--study", study, "--node", "north")
        refused = network.refusal(
            "record", "get", record, "--as", "ren", "--out", str(tmp_path / "out"), *for_study, exit_code=4
        )
        checked = network.ask("consent", "check", "--to", "ren", "--record", record, *for_study)
        assert refused["hint"] == checked["hint"] == LEAVE_OUT_OF_STUDY


def approved_study(network: Operated) -> str:
    """A study of north's researcher ren."""
    protocol = network.folder / "protocol.pdf"
    protocol.write_text("Glucose in winter")
    for name, role, member in (("ren", "researcher", "north"), ("board", "ethics-board", "south")):
        network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        network.ask("practitioner", "enrol", name, "--role", role, "--node", member)
    board = parse_did(network.ask("key", "show", "board")["did"])
    vote_for(network.chain, Appoint("south", board, "ethics"), "north", "east", "west")
    terms = ("--permission", "GRU", "--category", "laboratory", "--until", "30d", "--protocol", str(protocol))
    study = network.ask("study", "register", "--as", "ren", *terms, "--node", "north")["study"]
    network.ask("study", "approve", study, "--protocol", str(protocol), "--as", "board", "--node", "south")
    return study
