"""Vera lets two relatives act for her, and hides one topic from both. They use her hospital's node over the network."""

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from caretrace.client.http import Json
from caretrace.protocol.versions import RELEASED
from tests.support.running_network import RunningNetwork, running_network

pytestmark = pytest.mark.cluster

WITHHELD = "delegation.withheld"


@dataclass
class Family:
    network: RunningNetwork
    vera: str
    hidden: str
    visible: str
    exclusions: dict[str, str]
    secrets: list[str]
    """What no relative may get: the topic, the hidden record with its kind and tags, and the rules' transactions."""

    def at(self, who: str) -> tuple[str, ...]:
        wallet = str(self.network.folder / "wallet")
        return "--node", f"http://{who}@{self.network.place('north').http}", "--wallet", wallet

    def leaks(self, text: str) -> list[str]:
        return [secret for secret in self.secrets if secret in text]


@pytest.fixture(scope="module", params=[pytest.param(0, marks=pytest.mark.long), RELEASED])
def family(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Family]:
    with running_network(tmp_path_factory.mktemp("f"), "--protocol", str(request.param)) as network:

        def north(command: str) -> Json:
            return network.ask(*command.split(), "--node", "north")

        for name in ("dora", "otto", "vera"):
            network.ask("key", "new", name, "--no-passphrase")
            vera = north(f"patient register --as {name}")["patient"]
        for name in ("ben", "cara"):
            network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
            north(f"practitioner enrol {name} --role physician")
        (file := network.folder / "test.txt").write_text("made up")
        hidden = north(f"record add {file} --patient vera --category genetics --sensitivity HIV")
        file.write_text("also made up")
        visible = north(f"record add {file} --patient vera --category laboratory")["record"]
        north("patient delegate --to dora --scope read --until 30d --as vera")
        north("patient delegate --to otto --scope read --scope consent --until 30d --as vera")
        exclude = "consent exclude --patient vera --as vera --sensitivity HIV --to"
        rules = {name: north(f"{exclude} {name}") for name in ("dora", "otto")}
        rules["cara"] = north("consent grant --patient vera --as vera --to cara --purpose TREAT --sensitivity HIV")
        north(f"record get {hidden['record']} --purpose TREAT --as cara --out {network.folder / 'read.txt'}")
        secrets = ["HIV", "genetics", hidden["record"], *north(f"record show {hidden['record']}")["tags"]]
        secrets += [each["transaction"] for each in (hidden, *rules.values())]
        exclusions = {name: rules[name]["exclusion"] for name in ("dora", "otto")}
        yield Family(network, vera, hidden["record"], visible, exclusions, secrets)


def test_lists_show_the_patient_everything_and_a_relative_nothing_that_is_hidden(family: Family) -> None:
    commands = [
        "consent list --patient vera",
        f"consent show {family.exclusions['otto']}",
        f"consent show {family.exclusions['dora']} --format fhir",
        "record list --patient vera",
        "audit patient vera",
        "audit patient vera --looks",
        "audit patient vera --format fhir",
        "access list --patient vera",
    ]
    for command in commands:
        flags = () if "--format" in command else ("--json",)
        hers, his = (family.network.run(*command.split(), *family.at(who), *flags) for who in ("vera", "otto"))

        assert (hers.returncode, his.returncode) == (0, 0), (command, hers.stderr, his.stdout, his.stderr)
        assert family.leaks(hers.stdout), command
        assert family.leaks(his.stdout + his.stderr) == [], command


def test_a_relative_sees_that_something_is_hidden_and_what_is_left(family: Family) -> None:
    run = family.network.run
    at = family.at("otto")

    assert run("consent", "list", "--patient", "vera", *at).stdout.count("conditions are hidden from you") == 3
    assert "may be hidden from you" in run("audit", "patient", "vera", *at).stderr
    listed = family.network.ask("record", "list", "--patient", "vera", *at)
    assert [each["record"] for each in listed["records"]] == [family.visible]
    assert "You act for the patient" in run("record", "list", "--patient", "vera", *at).stderr


@pytest.mark.parametrize("command", ["record list --patient vera", "audit patient vera --looks"])
def test_text_and_json_say_that_something_is_hidden(family: Family, command: str) -> None:
    shown = family.network.run(*command.split(), *family.at("otto"))

    assert "may be hidden from you" in shown.stdout + shown.stderr
    assert family.network.ask(*command.split(), *family.at("otto"))["withheld"]
    assert "withheld" not in family.network.ask(*command.split(), *family.at("vera"))


def test_a_relative_gets_no_proof_and_no_tags_to_compare(family: Family) -> None:
    for command in (
        "audit patient vera --prove",
        f"audit record {family.hidden}",
        "audit patient vera --repeats",
        "consent research show --patient vera",
        "consent try --patient vera --to ben --purpose TREAT",
        f"consent check --to cara --record {family.hidden} --purpose TREAT --as vera",
        f"record show {family.hidden}",
        "consent grant --patient vera --as otto --to ben --purpose TREAT --except HIV",
    ):
        assert family.network.refusal(*command.split(), *family.at("otto"), exit_code=4)["code"] == WITHHELD, command


def test_a_relative_cannot_find_a_hidden_record_by_a_short_id(family: Family) -> None:
    show = ("record", "show", family.hidden[:8])

    assert family.network.ask(*show, *family.at("vera"))["record"] == family.hidden
    assert family.leaks(str(family.network.refusal(*show, *family.at("otto"), exit_code=5))) == []


def test_a_relatives_export_has_the_other_records_and_says_that_it_is_a_part(family: Family, tmp_path: Path) -> None:
    out = tmp_path / "copy"
    export = ("patient", "export", "--patient", "vera", "--as", "dora", "--out", str(out))

    answer = family.network.ask(*export, *family.at("dora"))

    assert (answer["records"], answer["missing"]) == (1, [])
    files = [path for path in out.rglob("*") if path.is_file() and path.suffix != ".py"]
    assert (
        family.leaks(" ".join(f"{path.name} {path.read_bytes()!r} {path.read_bytes().hex()}" for path in files)) == []
    )
    verify = [sys.executable, out / "verify_export.py"]
    assert "Not checked: the trail" in subprocess.run(verify, capture_output=True, text=True, check=True).stdout
    (out / json.loads((out / "records.json").read_text())[0]["file"]).write_text("changed")
    assert subprocess.run(verify, capture_output=True, check=False).returncode == 6


def test_a_relative_can_neither_end_an_exclusion_nor_read_nor_let_a_friend_read(family: Family, tmp_path: Path) -> None:
    network = family.network
    at = family.at("otto")

    def read(record: str, who: str, purpose: str) -> int:
        out = str(tmp_path / f"{who}-{record}")
        return network.run(
            "record", "get", record, "--as", who, "--purpose", purpose, "--out", out, "--node", "north"
        ).returncode

    for exclusion in family.exclusions.values():
        ending = network.run("consent", "end-exclusion", exclusion, "--as", "otto", *at, "--json")
        assert json.loads(ending.stdout)["error"]["code"] == "tx.binds_delegate"
    network.ask("consent", "grant", "--patient", "vera", "--as", "otto", "--to", "ben", "--purpose", "TREAT", *at)

    assert [read(family.hidden, "otto", "FAMRQT"), read(family.hidden, "ben", "TREAT")] == [4, 4]
    assert [read(family.visible, "otto", "FAMRQT"), read(family.visible, "ben", "TREAT")] == [0, 0]
