"""Trails say who acted, in which role, at which hospital, and whom to ask there."""

import csv
import io
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import tell
from tests.support.fhir_profiles import faults
from tests.support.operated_nodes import Operated, operated
from tests.support.running_network import until

pytestmark = pytest.mark.slow

NAME = "Dr Ben Osei-Müller"
HOSPITAL = "South General"
ASK = "Privacy office, privacy@south.example"


@pytest.fixture(scope="module")
def named(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operated]:
    """Ben of south has read of pia's records; south has named itself and him, and north has heard of it."""
    with operated(tmp_path_factory.mktemp("named")) as network:
        enrol(network)
        tell(network)
        network.ask("staff", "name", "ben", NAME, "--node", "south")
        network.ask("staff", "hospital", HOSPITAL, "--ask", ASK, "--node", "south")
        until(lambda: network.ask("staff", "list", "south", "--node", "north")["hospital"] == HOSPITAL)
        yield network


def by_ben(lines: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [line for line in lines if line["action"] == "read"]


def test_a_patients_trail_names_the_reader_with_role_hospital_and_contact(named: Operated) -> None:
    lines = named.ask("audit", "patient", "pia", "--node", "north")["entries"]

    told = {tuple(line[field] for field in ("actor_name", "actor_role", "hospital", "ask")) for line in by_ben(lines)}
    assert told == {(NAME, "physician", HOSPITAL, ASK)}
    assert {line["actor"] for line in by_ben(lines)} == {named.ask("key", "show", "ben")["did"]}
    assert {line["member"] for line in by_ben(lines)} == {"south"}


@pytest.mark.parametrize("view", [("patient", "pia"), ("member",), ("network", "--all")], ids=" ".join)
def test_the_table_names_people_and_says_whom_to_ask(named: Operated, view: tuple[str, ...]) -> None:
    table = named.run("audit", *view, "--node", "north").stdout

    assert f"{NAME}, physician" in table
    assert f"{HOSPITAL}: {ASK}" in table


def test_what_came_of_readings_names_people_too(named: Operated) -> None:
    table = named.run("access", "list", "--patient", "pia", "--node", "north").stdout

    assert f"{NAME}, physician" in table
    assert f"{HOSPITAL}: {ASK}" in table


def test_a_patient_whose_wallet_does_not_know_a_reader_sees_their_name_in_consents(named: Operated) -> None:
    granted = named.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    patient = named.ask("key", "show", "pia")["did"]
    own = {"CARETRACE_WALLET": str(named.folder / "own")}

    listed = named.run("consent", "list", "--patient", patient, "--node", "north", environment=own).stdout
    shown = named.run("consent", "show", granted["consent"], "--node", "north", environment=own).stdout
    named.ask("consent", "team", "form", "--patient", "pia", "--with", "ben", "--node", "north")
    teams = named.run("consent", "team", "list", "--patient", patient, "--node", "north", environment=own).stdout
    draft = ("--patient", patient, "--to", "south", "--purpose", "TREAT")
    tried = named.run("consent", "try", *draft, "--node", "north", environment=own).stdout

    assert NAME in listed
    assert NAME in teams
    assert NAME in tried
    assert f"practitioners  {NAME}" in shown


def test_a_patient_with_new_keys_sees_by_name_who_may_still_act_for_them(named: Operated) -> None:
    own = {"CARETRACE_WALLET": str(named.folder / "new phone")}
    ben = named.ask("key", "show", "ben")["did"]
    named.run("key", "new", "ute", "--no-passphrase", environment=own)
    named.run("patient", "register", "--as", "ute", "--node", "north", environment=own)
    acting = ("--to", ben, "--scope", "read", "--until", "30d")
    named.run("patient", "delegate", *acting, "--as", "ute", "--node", "north", environment=own)

    rotated = named.run("key", "rotate", "ute", "--node", "north", environment=own).stdout

    assert f"{NAME}  act for you (read)" in rotated


def test_the_certificate_of_an_erasure_proves_dids_and_a_node_adds_the_names(named: Operated) -> None:
    ben = named.ask("key", "show", "ben")["did"]
    (record,) = {line["record"] for line in by_ben(named.ask("audit", "patient", "pia", "--node", "north")["entries"])}
    file = str(named.folder / "erased.certificate")
    named.ask("record", "erase", record, "--as", "pia", "--node", "north")
    named.ask("record", "erasure", record, "--out", file, "--node", "north")
    verify = ("receipt", "verify", file, "--genesis", str(named.genesis_file))

    offline = named.ask(*verify)["readers"]
    with_node = named.ask(*verify, "--node", "north")["readers"]

    assert {each["reader"] for each in offline} == {ben}
    assert "reader_name" not in offline[0]
    assert {(each["reader"], each["reader_name"]) for each in with_node} == {(ben, NAME)}


def test_emergencies_that_wait_for_a_review_name_who_opened_them(named: Operated) -> None:
    (case,) = named.ask("access", "cases", "--node", "north")["cases"]
    (due,) = [line for line in named.ask("audit", "member", "--node", "north")["entries"] if "review_by" in line]

    assert case["actor_name"] == due["actor_name"] == NAME
    assert f"{NAME}, physician" in named.run("access", "cases", "--node", "north").stdout


def test_csv_and_fhir_name_them_too(named: Operated) -> None:
    view = ("audit", "patient", "pia", "--node", "north", "--format")
    rows = by_ben(list(csv.DictReader(io.StringIO(named.run(*view, "csv").stdout))))
    events = [entry["resource"] for entry in json.loads(named.run(*view, "fhir").stdout)["entry"]]
    users = [agent for event in events for agent in event["agent"] if agent["requestor"]]

    assert {(row["actor_name"], row["hospital"], row["ask"]) for row in rows} == {(NAME, HOSPITAL, ASK)}
    assert {(each["who"]["display"], each["role"][0]["text"]) for each in users if "name" in each} == {
        (NAME, "physician")
    }
    assert [faults(event) for event in events] == [[] for _ in events]


@pytest.mark.parametrize("view", [("patient", "pia"), ("disclosures", "pia"), ("network", "--all")], ids=" ".join)
def test_a_spreadsheet_shows_names_with_their_umlauts(named: Operated, view: tuple[str, ...]) -> None:
    written = named.run("audit", *view, "--node", "north", "--format", "excel").stdout_bytes

    assert NAME in written.decode("utf-16")


def test_the_accounting_of_disclosures_names_the_recipient(named: Operated) -> None:
    first = named.ask("audit", "disclosures", "pia", "--node", "north")["disclosures"][0]

    assert first["recipient"] == f"{NAME}, physician, {HOSPITAL}"


def test_the_certificate_of_an_erasure_names_who_had_read_the_record(named: Operated) -> None:
    record = next(line["record"] for line in named.ask("audit", "patient", "pia")["entries"] if line["served"])
    readers = named.ask("record", "erasure", record, "--node", "north")["readers"]

    assert {(each["reader_name"], each["hospital"]) for each in readers} == {(NAME, HOSPITAL)}


def test_somebody_whom_no_list_names_is_shown_as_the_wallet_knows_them(network: Operated) -> None:
    tell(network)

    assert "  ben  " in network.run("audit", "patient", "pia", "--node", "north").stdout
    assert {line["actor_name"] for line in network.ask("audit", "patient", "pia")["entries"]} == {None}


def test_a_patient_sees_which_hospital_looked_at_the_list_of_their_records(shared: Operated) -> None:
    shared.ask("staff", "hospital", HOSPITAL, "--node", "south")
    for _ in range(2):
        shared.ask("record", "list", "--patient", "pia", "--node", "south")
    lines = shared.ask("audit", "patient", "pia", "--node", "south")["entries"]

    looks = [(line["actor"], line["actor_name"]) for line in lines if line["action"] == "list-records"]
    assert looks == [("south", HOSPITAL)]
    assert shared.ask("receipt", "get", lines[-1]["transaction"], "--out", str(shared.folder / "look.receipt"))["valid"]


def test_a_practitioner_can_be_named_when_they_are_enrolled(network: Operated) -> None:
    network.ask("key", "new", "dora", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "dora", "--role", "nurse", "--name", "Dora Lind", "--node", "south")

    assert list(network.ask("staff", "list", "--node", "south")["names"].values()) == ["Dora Lind"]


def test_the_staff_list_has_the_whole_did_of_somebody_who_is_not_in_the_wallet(named: Operated, tmp_path) -> None:
    (did,) = named.ask("staff", "list", "--node", "south")["names"]

    assert did in named.run("staff", "list", "--node", "south", "--wallet", str(tmp_path)).stdout


def test_only_their_own_member_names_a_practitioner(network: Operated) -> None:
    refused = network.refusal("staff", "name", "ben", "Somebody", "--node", "north", exit_code=4)

    assert refused["code"] == "identity.other_member"


def test_nobody_is_enrolled_with_a_name_that_a_staff_list_cannot_have(network: Operated) -> None:
    network.ask("key", "new", "dora", "--kind", "practitioner", "--no-passphrase")
    enrol = ("practitioner", "enrol", "dora", "--role", "nurse", "--node", "south", "--name")

    assert network.refusal(*enrol, "Dora\tLind", exit_code=2)["code"] == "usage"
    assert len(network.ask("practitioner", "list", "--node", "south")["practitioners"]) == 1
