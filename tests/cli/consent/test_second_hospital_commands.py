"""Commands for the vote on who treats, verdicts with consequences, and vouching by a number."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.keys.keyfile import create_key_file
from tests.cli.conftest import enrol
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import Operated, operated

pytestmark = pytest.mark.slow

EMERGENCY = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", "unconscious")
OF_BEN = (*EMERGENCY, "--as", "ben", "--node", "south")
AS_NAN = ("--as", "nan", "--node", "north")


@pytest.fixture
def network(tmp_path: Path, protocol_version: int) -> Iterator[Operated]:
    with operated(tmp_path, version=protocol_version) as running:
        enrol(running)
        running.ask("key", "new", "nan", "--kind", "practitioner", "--no-passphrase")
        running.ask("practitioner", "enrol", "nan", "--role", "nurse", "--node", "north")
        yield running


def review(network: Operated, case: str, verdict: str) -> str:
    return network.run("access", "review", case, "--verdict", verdict, "--node", "north").stderr


def test_after_an_unjustified_verdict_a_colleague_elsewhere_agrees_by_the_number_of_the_refusal(
    network: Operated,
) -> None:
    first = network.ask(*OF_BEN)["case"]
    assert "second hospital" in network.run("access", "show", first, "--node", "north").stderr
    assert "second hospital" in review(network, first, "unjustified")
    judged = network.ask("access", "show", first, "--node", "north")["reviewed"]
    assert network.ask("members", "show", "south", "--node", "north")["second_needed_after"] == judged

    refused = network.ask(*OF_BEN, exit_code=4)
    number = refused["number"]
    error = refused["error"]
    assert (error["code"], refused["hospitals"]) == ("emergency.second_needed", ["east", "north", "west"])
    assert f"caretrace access vouch {number}" in error["hint"]

    asked = network.run("access", "vouch", number, *AS_NAN)
    assert all(said in asked.stderr for said in ("pia", "ben", "north judged", "--yes"))
    assert network.refusal("access", "vouch", number[:8], "--yes", *AS_NAN, exit_code=1)["code"] == "request.invalid"
    for other in ("0" * 12, network.ask("access", "show", first, "--node", "north")["transaction"]):
        assert network.refusal("access", "vouch", other, *AS_NAN, exit_code=5)["code"] == "emergency.number_unknown"
    assert network.refusal("access", "vouch", "Oo1Il" * 3, *AS_NAN, exit_code=5)["code"] == "emergency.number_unknown"
    network.ask("access", "vouch", number[:4].upper(), f"{number[4:8]}-{number[8:]}", "--yes", *AS_NAN)
    second = network.ask(*OF_BEN)["case"]

    nan = network.ask("key", "show", "nan")["did"]
    *_, agreed, opened = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    assert (agreed["action"], agreed["actor"], agreed["practitioner"]) == ("vouch", nan, opened["actor"])
    assert opened["second"] == nan
    assert "agreed to an emergency of ben" in network.run("audit", "patient", "pia", "--node", "north").stdout
    assert "agreed to" in network.run("access", "list", "--patient", "pia", "--node", "north").stdout
    assert network.ask("access", "show", second, "--node", "north")["justified_restores_trust"]

    assert not review(network, second, "justified")
    assert network.ask(*OF_BEN)["case"] not in (first, second)


def test_a_member_that_was_voted_to_treat_nobody_opens_no_emergency(network: Operated) -> None:
    def decide(*words: str, member: str) -> dict:
        file = network.folder / f"{member}.key"
        create_key_file(file, "organisation", {"organisation": organisation(member).seed}, None)
        return network.ask("members", *words, "--key", str(file), "--node", "north")

    proposal = decide("propose", "treating", "South", "--end", member="north")["proposal"]
    assert "south treats no patients" in network.run("members", "proposals", "--node", "north").stdout
    assert [decide("vote", proposal, member=name)["decision"] for name in ("east", "west")] == ["open", "accepted"]

    members = network.ask("members", "list", "--node", "north")["members"]
    assert [each["name"] for each in members if not each["treats"]] == ["south"]
    assert "TREATS" in network.run("members", "list", "--node", "north").stdout
    assert network.refusal(*OF_BEN, exit_code=4)["code"] == "emergency.member_not_treating"


@pytest.mark.parametrize("protocol_version", [2])
def test_before_version_3_the_new_commands_say_which_version_they_need(network: Operated) -> None:
    refused = network.refusal("access", "vouch", "0" * 12, "--as", "ben", "--node", "south", exit_code=1)

    assert refused["code"] == "tx.method_unknown"


def vote_for_treatments(network: Operated) -> None:
    files = {member: network.folder / f"{member}.key" for member in ("north", "east", "west")}
    for member, file in files.items():
        create_key_file(file, "organisation", {"organisation": organisation(member).seed}, None)
    first, *others = (("--key", str(file), "--node", "north") for file in files.values())
    proposal = network.ask("members", "propose", "treatment-ground", *first)["proposal"]
    assert "a treatment permits reads" in network.run("members", "proposals", "--node", "north").stdout
    for key in others:
        network.ask("members", "vote", proposal, *key)


def added(network: Operated, *options: str) -> str:
    file = network.folder / "letter.txt"
    file.write_text(f"A letter {options}")
    words = ("record", "add", str(file), "--patient", "pia", "--category", "note", *options, "--node", "north")
    return network.ask(*words)["record"]


def test_a_declared_treatment_lets_clinicians_read_until_the_patient_objects(network: Operated) -> None:
    plain = added(network)
    labelled = added(network, "--sensitivity", "HIV")
    of_pia = ("--patient", "pia", "--node")
    declare = ("treatment", "declare", "--reason", "Inpatient", *of_pia, "south", "--until")
    get = ("--as", "ben", "--purpose", "TREAT", "--out", str(network.folder / "out"), "--node", "south")
    assert network.refusal(*declare, "14d", exit_code=4)["code"] == "treatment.no_ground"
    vote_for_treatments(network)
    network.ask("consent", "exclude", "--to", "south", "--sensitivity", "HIV", *of_pia, "north")

    first = network.ask(*declare, "14d")
    assert not network.ask(*declare, first["end"])["changed"]
    assert network.ask(*declare, "30d")["start"] == first["start"]
    read = network.ask("record", "get", plain, *get)
    assert (read["ground"], read["consent"]) == ("treatment", None)
    assert network.refusal("record", "get", labelled, *get, exit_code=4)["code"] == "consent.denied"

    grant = ("consent", "grant", "--to", "south/nurse", "--purpose", "TREAT", "--except", "note")
    consent = network.ask(*grant, *of_pia, "north")["consent"]
    network.ask("consent", "revoke", consent, "--as", "pia", "--node", "north")
    assert network.refusal("record", "get", plain, *get, exit_code=4)["code"] == "consent.denied"
    assert network.ask("treatment", "past-reads", "--node", "north")["reads"] == []
    assert network.ask("treatment", "lift", consent, *of_pia, "north")["lifted"] == 1
    assert network.ask("treatment", "list", *of_pia, "north")["exceptions"] == []

    network.ask("treatment", "object", "South", *of_pia, "north")
    assert network.refusal("record", "get", plain, *get, exit_code=4)["code"] == "consent.denied"
    assert network.ask("treatment", "list", *of_pia, "north")["treatments"][0]["status"] == "excluded"
    assert [network.ask("treatment", "end", *of_pia, "south")["changed"] for _ in range(2)] == [True, False]

    lines = network.ask("audit", "patient", "pia", "--prove", "--node", "north")["entries"]
    actions = [line.get("ground") or line["action"] for line in lines]
    assert [each for each in actions if "treatment" in each] == [
        *["declare-treatment"] * 2,
        "treatment",
        "treatment",  # Permitted, and not served.
        "end-treatment",
    ]


def test_a_treatment_command_leaves_a_daily_entry_only_if_it_sends_no_transaction(network: Operated) -> None:
    vote_for_treatments(network)
    pia = network.ask("patient", "show", "pia", "--node", "north")["did"]
    as_operator = ("--patient", pia, "--wallet", str(network.folder / "no-keys"), "--node", "south")
    log = network.nodes["south"].access_log

    def treatment(*words: str) -> tuple[dict, int]:
        log.forget([pia])
        return network.ask("treatment", *words, *as_operator), len(log.entries_of([pia]).lines)

    declare = ("declare", "--reason", "inpatient", "--until")
    first = treatment(*declare, "14d")
    results = [first, treatment(*declare, first[0]["end"]), treatment("end"), treatment("end")]

    assert [(result["changed"], entries) for result, entries in results] == [(True, 0), (False, 1)] * 2


def test_a_record_that_is_held_for_a_claim_opens_for_the_hospital_after_a_line_in_the_trail(network: Operated) -> None:
    record = added(network)
    out = network.folder / "out"
    network.ask("key", "new", "counsel", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "counsel", "--role", "clerk", "--node", "north")
    network.ask("record", "retain", record, "--basis", "legal-claims", "--until", "365d", "--node", "north")
    network.ask("record", "erase", record, "--as", "pia", "--node", "north")

    network.ask("record", "get", record, "--as", "counsel", "--purpose", "HLEGAL", "--out", str(out), "--node", "north")

    assert out.read_text().startswith("A letter")
    assert "read for a legal claim" in network.run("audit", "patient", "pia", "--prove", "--node", "north").stdout
