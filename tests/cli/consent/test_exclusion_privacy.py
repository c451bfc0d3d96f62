"""A hospital sees that it is excluded, and never from which topic."""

import json
from pathlib import Path

import pytest

from node.hospital.member.custodian import PeerUnreachableError
from tests.support.live_node import DirectPeers
from tests.support.operated_nodes import operated


@pytest.mark.slow
@pytest.mark.parametrize(("version", "asked_at"), [(0, "north"), (2, "south"), (3, "north")])
def test_a_hospital_that_later_adds_records_does_not_learn_what_is_hidden_from_it(
    tmp_path: Path, version: int, asked_at: str
) -> None:
    with operated(tmp_path, version=version) as network:
        (tmp_path / "one.json").write_text('{"resourceType":"Observation","valueString":"made-up"}')
        (tmp_path / "two.json").write_text('{"resourceType":"Observation","valueString":"fine"}')

        def run(command: str) -> str:
            result = network.run(*command.format(tmp_path).split())
            assert result.exit_code == 0, result.output
            return result.stdout

        run("key new alma --no-passphrase")
        run("patient register --as alma --node north")
        run("record add {}/one.json --patient alma --category laboratory --sensitivity HIV --node north")
        hiding = f"consent exclude --patient alma --to south --sensitivity HIV --node {asked_at} --json"
        exclusion = json.loads(run(hiding))["exclusion"]
        run("consent grant --patient alma --to south --action correct --purpose TREAT --until 30d --node north")
        run("record add {}/two.json --patient alma --category note --sensitivity PREGNANT --node south")
        document = run(f"consent show {exclusion} --format fhir --node north")
        (tmp_path / "exclusion.json").write_text(document)
        run("consent import {}/exclusion.json --rules-only --node south")

        assert "HIV" not in run("consent list --patient alma --node south --json")
        assert run("consent list --patient alma --node north").count("labelled HIV") == 2
        assert [label["code"] for label in json.loads(document)["provision"]["securityLabel"]] == ["HIV"]
        again = network.run(*hiding.split()).stderr
        assert ("records with other labels from south" in again) == (version == 3)
        assert run("audit patient alma --node north").count("key given to south") == (version == 3)


@pytest.mark.parametrize(("version", "exit_code"), [(2, 0), (3, 3)])
def test_while_her_hospital_is_offline_a_patient_excludes_by_label_or_learns_what_works_instead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int, exit_code: int
) -> None:
    async def no_answer(*_: object) -> bytes:
        raise PeerUnreachableError("connection refused")

    with operated(tmp_path, version=version) as network:
        (tmp_path / "note.txt").write_text("made-up")
        for command in (
            "key new alma --no-passphrase",
            "patient register --as alma --node north",
            "consent grant --patient alma --to south --action correct --purpose TREAT --node north",
            f"record add {tmp_path}/note.txt --patient alma --category note --sensitivity HIV --node south",
        ):
            network.ask(*command.split())
        monkeypatch.setattr(DirectPeers, "request", no_answer)
        excluding = ("consent", "exclude", "--patient", "alma", "--to", "east", "--node", "south")

        by_label = network.run(*excluding, "--sensitivity", "HIV")

        assert (by_label.exit_code, "--record or --category" in by_label.stderr) == (exit_code, exit_code != 0)
        assert network.ask(*excluding)["exclusion"]
