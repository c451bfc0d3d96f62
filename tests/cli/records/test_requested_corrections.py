"""A patient finds an error in her record, and the hospital that keeps it answers."""

import json
from pathlib import Path

import httpx
import pytest

from tests.support.clinical_files import ccd, cda_allergy, hl7_message
from tests.support.operated_nodes import Operated
from tests.support.patience import PATIENCE_S


def add_record(network: Operated) -> str:
    path = network.folder / "result.json"
    path.write_text('{"resourceType": "Observation"}')
    add = ("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "north")
    record: str = network.ask(*add, "--new")["record"]
    return record


def ask(record: str, reason: str = "not my blood group") -> tuple[str, ...]:
    return ("record", "request-correction", record, "--reason", reason, "--as", "pia", "--node", "north")


def test_the_hospital_sees_what_is_wrong_and_the_patient_why_it_was_refused(shared: Operated) -> None:
    record = add_record(shared)

    shared.ask(*ask(record))
    (waiting,) = shared.ask("record", "corrections", "--open", "--node", "north")["corrections"]
    refuse = ("record", "refuse-correction", record, "--reason", "tested twice", "--node", "north")
    assert shared.ask(*refuse)["status"] == "ok"
    elsewhere = shared.ask("record", "correction", record, "--node", "south")
    hers = shared.ask("record", "correction", record, "--as", "pia", "--node", "south")

    assert (waiting["record"], waiting["status"], waiting["reason"]) == (record, "open", "not my blood group")
    assert shared.ask("record", "corrections", "--open", "--node", "north")["corrections"] == []
    assert (elsewhere["status"], elsewhere["reason"], elsewhere["refusal_reason"]) == ("refused", None, None)
    assert (hers["reason"], hers["refusal_reason"]) == ("not my blood group", "tested twice")
    trail = shared.ask("audit", "patient", "pia", "--node", "south")["entries"]
    assert [line["action"] for line in trail[-2:]] == ["request-correction", "refuse-correction"]


def post(shared: Operated, path: str, **body: object) -> dict:
    transport = httpx.HTTPTransport(uds=str(shared.folder / "north/run/node.sock"))
    with httpx.Client(transport=transport, timeout=PATIENCE_S) as client:
        return client.post(f"http://node{path}", json=body).raise_for_status().json()


def requests_about(shared: Operated, record: str) -> list[dict]:
    patient = shared.ask("key", "show", "pia")["did"]
    found = post(shared, "/v1/officer/requests", patient=patient)["requests"]
    return [each for each in found if each["record"] == record]


def test_the_command_answers_her_request_as_an_officer_does(shared: Operated) -> None:
    record = add_record(shared)
    shared.ask(*ask(record))

    shared.ask("record", "refuse-correction", record, "--reason", "tested twice", "--node", "north")

    assert [(each["outcome"], each["answer"]) for each in requests_about(shared, record)] == [
        ("declined", "tested twice")
    ]


def test_the_command_cannot_refuse_what_an_officer_has_agreed_to(shared: Operated) -> None:
    record = add_record(shared)
    shared.ask(*ask(record))
    (request,) = requests_about(shared, record)
    answer = {"patient": request["author"], "id": request["id"], "outcome": "agreed", "words": "We will correct it."}
    post(shared, "/v1/officer/answer", **answer)

    refused = shared.ask("record", "refuse-correction", record, "--reason", "no", "--node", "north", exit_code=1)

    assert refused["error"]["code"] == "message.ended"
    assert shared.ask("record", "correction", record, "--node", "north")["status"] == "open"


def test_a_key_that_cannot_open_a_reason_does_not_hide_what_the_hospital_can(shared: Operated) -> None:
    record = add_record(shared)
    shared.ask(*ask(record))

    shown = shared.ask("record", "correction", record, "--as", "ben", "--node", "north")

    assert shown["reason"] == "not my blood group"


def test_a_correction_answers_the_request(shared: Operated, tmp_path: Path) -> None:
    record = add_record(shared)
    shared.ask(*ask(record))
    corrected = tmp_path / "corrected.json"
    corrected.write_text('{"resourceType": "Observation", "status": "corrected"}')

    correction = shared.ask("record", "amend", record, str(corrected), "--node", "north")["record"]

    shown = shared.ask("record", "corrections", "--patient", "pia", "--node", "north")["corrections"][0]
    assert (shown["record"], shown["status"], shown["correction"]) == (record, "corrected", correction)


def test_the_reason_does_not_stand_in_clear_on_the_ledger(shared: Operated) -> None:
    reason = "the words that only two may read"
    height = shared.ask(*ask(add_record(shared), reason))["height"]

    envelopes = shared.chain.kept.block(height).envelopes

    assert not any(reason.encode() in envelope for envelope in envelopes)


def test_a_reason_must_be_given(shared: Operated) -> None:
    assert shared.refusal(*ask(add_record(shared), " "), exit_code=2)["code"] == "usage"


@pytest.mark.parametrize("protocol_version", [0])
def test_before_version_1_the_command_says_from_when_it_works(network: Operated) -> None:
    record = add_record(network)

    refused = network.refusal(*ask(record), exit_code=1)

    assert refused["code"] == "tx.method_unknown"
    assert "protocol version 1" in refused["message"]


def allergy_file(network: Operated, substance: str, reaction: str, recorded: str = "2020-01-01") -> str:
    allergy = {"resourceType": "AllergyIntolerance", "code": {"text": substance}, "recordedDate": recorded}
    path = network.folder / "allergy.json"
    path.write_text(json.dumps(allergy | {"reaction": [{"manifestation": [{"text": reaction}]}]}))
    return str(path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "source"),
    [
        (hl7_message("ADT^A01", "AL1|1||^Latex"), ("hl7v2", "LAB")),
        (ccd(("48765-2", cda_allergy("Latex"))), ("c-cda", "")),
    ],
    ids=["hl7v2", "c-cda"],
)
def test_the_officer_sees_where_a_derived_record_came_from(network: Operated, content: bytes, source: tuple) -> None:
    place = ("--patient", "pia", "--node", "north")
    (path := network.folder / "sent").write_bytes(content)
    network.ask("record", "import", str(path), "--confirm", "4711", *place)
    listed = network.ask("record", "list", *place)["records"]
    record = next(each["record"] for each in listed if each["category"] == "allergy")
    network.ask(*ask(record))

    (request,) = requests_about(network, record)

    assert [(each["format"], each["sender"]) for each in request["sources"]] == [source]


def add_twins(network: Operated, substance: str) -> list[str]:
    place = ("--patient", "pia", "--node", "north")
    days = ("2020-01-01", "2021-01-01")
    return [
        network.ask("record", "add", allergy_file(network, substance, "Shock", day), *place)["record"] for day in days
    ]


@pytest.mark.parametrize("end", ["corrected", "withdrawn", "kept"])
def test_an_agreed_request_stays_listed_until_the_twin_is_dealt_with(shared: Operated, end: str) -> None:
    record, twin = add_twins(shared, substance := f"Penicillin {end}")
    shared.ask(*ask(record))
    (request,) = requests_about(shared, record)
    answer = {"patient": request["author"], "id": request["id"], "outcome": "agreed", "words": "We will correct it."}
    post(shared, "/v1/officer/answer", **answer)

    def waiting() -> list[list[str]]:
        return [each["twins"] for each in post(shared, "/v1/officer/requests")["requests"] if each["record"] == record]

    amended = shared.ask("record", "amend", record, allergy_file(shared, substance, "Rash"), "--node", "north")
    assert (request["twins"], amended["current_copies"], waiting()) == ([twin], [twin], [[twin]])
    assert [(each["record"], each["format"]) for each in request["sources"]] == [(record, "fhir"), (twin, "fhir")]

    if end == "corrected":
        shared.ask("record", "amend", twin, allergy_file(shared, substance, "Rash", "2021-01-01"), "--node", "north")
    elif end == "withdrawn":
        shared.ask("record", "withdraw", twin, "--node", "north")
    else:
        post(shared, "/v1/officer/answer", **answer, keep_twins=True)
    assert waiting() == []


def test_an_erasure_names_the_twins_and_erases_them_only_if_she_says_so(shared: Operated) -> None:
    record, twin = add_twins(shared, "Heparin")
    erase = ("record", "erase", record, "--as", "pia", "--node", "north")

    assert f"states the same in: {twin}" in shared.run(*erase).stderr
    assert shared.ask("record", "erasure", twin, "--node", "north")["status"] == "not-requested"
    assert [each["record"] for each in shared.ask(*erase, "--with-twins")["records"]] == [twin]
