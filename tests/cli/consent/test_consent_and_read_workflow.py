import csv
import io
import json
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.operated_nodes import Operated

RESULT = b'{"resourceType": "Observation", "status": "final", "valueQuantity": {"value": 7.2}}'


def add_record(network: Operated, category: str = "laboratory", *more: str) -> str:
    path = network.folder / "result.json"
    path.write_bytes(RESULT)
    answer = network.ask(
        "record", "add", str(path), "--patient", "pia", "--category", category, "--node", "north", *more
    )
    record: str = answer["record"]
    return record


def grant(network: Operated, *more: str) -> str:
    answer = network.ask("consent", "grant", "--patient", "pia", "--purpose", "TREAT", "--node", "north", *more)
    consent: str = answer["consent"]
    return consent


def reading(record: str, out: Path, who: str = "ben") -> tuple[str, ...]:
    return ("record", "get", record, "--as", who, "--purpose", "TREAT", "--node", "south", "--out", str(out))


def test_a_physician_reads_under_consent_byte_for_byte_and_not_after_its_revocation(network: Operated) -> None:
    record = add_record(network)
    out = network.folder / "read.json"

    before = network.refusal(*reading(record, out), exit_code=4)
    consent = grant(network, "--to", "ben", "--category", "laboratory", "--until", "7d")
    answer = network.ask(*reading(record, out))
    network.ask("consent", "revoke", consent, "--node", "north")
    after = network.refusal(*reading(record, network.folder / "again.json"), exit_code=4)

    assert before["code"] == after["code"] == "consent.denied"
    assert before["transaction"] != after["transaction"]
    assert out.read_bytes() == RESULT
    assert out.stat().st_mode & 0o777 == 0o600
    assert not (network.folder / "again.json").exists()
    assert answer["schema"] == "caretrace.record.get/1"
    assert answer["record"] == record
    assert answer["consent"] == consent
    assert (answer["bytes"], answer["sha256"]) == (len(RESULT), sha256(RESULT).hexdigest())
    assert answer["access"].startswith("a-")
    assert network.ask("ledger", "tx", answer["served"], "--node", "south")["method"] == "access.served"
    assert network.ask("ledger", "tx", answer["served"], "--node", "south")["height"] == answer["height"]


def test_content_goes_to_standard_output_alone_when_no_file_is_named(network: Operated) -> None:
    record = add_record(network)
    grant(network, "--to", "south/physician")

    result = network.run("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south")

    assert result.exit_code == 0
    assert result.stdout_bytes == RESULT
    assert "served" in result.stderr


def test_what_can_be_known_to_fail_takes_no_permit(network: Operated) -> None:
    record = add_record(network)
    out = network.folder / "read.json"
    grant(network, "--to", "ben", "--uses", "1")
    get = ("record", "get", record, "--as", "ben", "--purpose", "TREAT")

    elsewhere = network.refusal(*get, "--node", "north", "--out", str(out), exit_code=4)
    nowhere = network.refusal(*get, "--node", "south", "--out", str(network.folder / "none" / "x"), exit_code=1)
    answer = network.ask(*get, "--node", "south", "--out", str(out))

    assert (elsewhere["code"], nowhere["code"]) == ("access.other_member", "system.error")
    assert out.read_bytes() == RESULT
    assert answer["served"]


def test_what_was_permitted_once_can_be_asked_for_again_and_takes_no_second_permit(network: Operated) -> None:
    record = add_record(network)
    out = network.folder / "again.json"
    grant(network, "--to", "ben", "--uses", "1")
    get = ("record", "get", record, "--as", "ben", "--node", "south", "--out", str(out))
    first = network.ask(*get, "--purpose", "TREAT")
    out.unlink()

    again = network.ask(*get, "--access", first["access"])

    assert out.read_bytes() == RESULT
    assert (again["access"], again["served"], again["transaction"]) == tuple(
        first[field] for field in ("access", "served", "transaction")
    )
    assert network.refusal(*get, "--purpose", "TREAT", exit_code=4)["code"] == "consent.denied"


def test_nobody_reads_by_the_access_of_another(network: Operated) -> None:
    record = add_record(network)
    out = network.folder / "other.json"
    grant(network, "--to", "ben")
    read = ("record", "get", record, "--out", str(out))
    access = network.ask(*read, "--as", "ben", "--purpose", "TREAT", "--node", "south")["access"]

    refused = network.refusal(*read, "--as", "pia", "--access", access, "--node", "north", exit_code=5)

    assert refused["code"] == "access.not_found"


def test_a_record_of_somebody_whom_nobody_registered_is_not_taken_in(network: Operated) -> None:
    network.ask("key", "new", "una", "--no-passphrase")
    path = network.folder / "una.json"
    path.write_bytes(RESULT)

    add = ("record", "add", str(path), "--patient", "una", "--category", "laboratory", "--node", "north")
    assert network.refusal(*add, exit_code=5)["code"] == "identity.unknown"


def test_of_a_loinc_code_that_is_no_categorys_own_the_category_has_to_be_named(network: Operated) -> None:
    path = network.folder / "hba1c.json"
    path.write_bytes(RESULT)
    add = ("record", "add", str(path), "--patient", "pia", "--node", "north", "--category")

    refused = network.refusal(*add, "4548-4", exit_code=2)

    assert (refused["code"], "laboratory" in refused["hint"]) == ("category.unknown", True)
    assert network.ask(*add, "48765-2")["status"] == "ok"


def test_patients_read_their_own_records_at_the_hospital_that_keeps_them(network: Operated) -> None:
    record = add_record(network)
    out = network.folder / "own.json"

    arguments = ("record", "get", record, "--as", "pia", "--purpose", "PATRQT", "--node", "north")
    answer = network.ask(*arguments, "--out", str(out))

    assert out.read_bytes() == RESULT
    assert answer["consent"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "limits",
    [
        ("--to", "ben", "--category", "imaging"),
        ("--to", "ben", "--except", "laboratory"),
        ("--to", "ben", "--from", "2099-01-01"),
        ("--to", "north"),
        ("--to", "north/physician"),
        ("--to", "south/nurse"),
    ],
    ids=" ".join,
)
def test_a_grant_covers_nothing_beyond_its_limits(network: Operated, limits: tuple[str, ...]) -> None:
    record = add_record(network)
    grant(network, *limits)

    assert network.refusal(*reading(record, network.folder / "x"), exit_code=4)["code"] == "consent.denied"


@pytest.mark.slow
@pytest.mark.parametrize(
    "limits",
    [
        ("--to", "ben"),
        ("--to", "south"),
        ("--to", "south/physician", "--to", "north"),
        ("--to", "ben", "--category", "18748-4", "--category", "Observation"),
        ("--to", "ben", "--except", "imaging", "--except", "PSY"),
        ("--to", "ben", "--until", "30m", "--uses", "1"),
    ],
    ids=" ".join,
)
def test_a_grant_covers_what_it_says(network: Operated, limits: tuple[str, ...]) -> None:
    record = add_record(network)
    out = network.folder / "x"
    grant(network, *limits)

    network.ask(*reading(record, out))

    assert out.read_bytes() == RESULT


def test_a_labelled_record_is_left_out_of_a_grant_that_excepts_the_label(network: Operated) -> None:
    open_record = add_record(network)
    labelled = add_record(network, "laboratory", "--sensitivity", "PSY")
    grant(network, "--to", "ben", "--except", "PSY")

    network.ask(*reading(open_record, network.folder / "x"))
    refused = network.refusal(*reading(labelled, network.folder / "y"), exit_code=4)

    assert refused["code"] == "consent.denied"


def test_the_tag_of_a_label_is_not_told_to_somebody_who_has_nothing_to_do_with_the_patient(shared: Operated) -> None:
    arguments = ("consent", "exclude", "--patient", "pia", "--as", "ben", "--sensitivity", "PSY")

    refused = shared.refusal(*arguments, "--node", "south", exit_code=4)

    assert refused["code"] == "labels.not_permitted"


@pytest.mark.parametrize("protocol_version", [0])
def test_an_exclusion_by_label_shuts_out_what_bears_a_label_below_it(network: Operated) -> None:
    labelled = add_record(network, "laboratory", "--sensitivity", "OPIOIDUD")
    other = add_record(network, "laboratory", "--sensitivity", "HIV")
    grant(network, "--to", "ben")

    exclusion = network.ask("consent", "exclude", "--patient", "pia", "--sensitivity", "SUD", "--node", "north")

    assert network.refusal(*reading(labelled, network.folder / "x"), exit_code=4)["code"] == "consent.denied"
    network.ask(*reading(other, network.folder / "y"))
    shown = network.ask("consent", "show", exclusion["exclusion"], "--node", "north")["provision"]
    # SUD, the two labels below it, and ETH, which hospitals use for the same thing.
    assert (len(shown["tags"]), shown["actions"]) == (4, [])


def test_an_exclusion_can_leave_somebody_out(network: Operated) -> None:
    record = add_record(network)
    exclude = ("consent", "exclude", "--patient", "pia", "--category", "laboratory")
    grant(network, "--to", "ben")

    network.ask(*exclude, "--except", "south", "--node", "north")
    network.ask(*reading(record, network.folder / "x"))
    network.ask(*exclude, "--except", "north", "--node", "north")

    assert network.refusal(*reading(record, network.folder / "y"), exit_code=4)["code"] == "consent.denied"


def test_an_exclusion_shuts_out_what_is_granted_until_it_is_ended(network: Operated) -> None:
    record = add_record(network)
    grant(network, "--to", "ben")
    exclusion = network.ask("consent", "exclude", "--patient", "pia", "--to", "south", "--node", "north")["exclusion"]

    refused = network.refusal(*reading(record, network.folder / "x"), exit_code=4)
    network.ask("consent", "end-exclusion", exclusion, "--node", "north")
    network.ask(*reading(record, network.folder / "x"))

    assert refused["code"] == "consent.denied"


def test_a_check_tells_the_patient_which_provision_decides_and_others_only_the_answer(network: Operated) -> None:
    record = add_record(network)
    consent = grant(network, "--to", "ben")
    question = ("consent", "check", "--to", "ben", "--record", record[:10], "--purpose", "TREAT", "--node", "north")

    to_patient = network.ask(*question, "--as", "pia")
    to_others = network.ask(*question)
    denied = network.ask(*question[:-3], "HRESCH", "--node", "north")

    assert (to_patient["decision"], to_patient["consent"]) == ("permit", consent)
    assert consent in to_patient["because"]
    assert to_others["decision"] == "permit"
    assert "consent" not in to_others
    assert (denied["decision"], denied["code"]) == ("deny", "consent.denied")


def test_a_practitioner_who_is_revoked_reads_nothing_more(network: Operated) -> None:
    record = add_record(network)
    grant(network, "--to", "ben")

    network.ask("practitioner", "revoke", "ben", "--node", "south")
    refused = network.refusal(*reading(record, network.folder / "x"), exit_code=4)

    assert refused["code"] == "identity.revoked"
    assert network.ask("practitioner", "list", "--node", "south")["practitioners"][0]["status"] == "revoked"


def test_the_trail_shows_who_asked_who_read_and_what_was_refused(network: Operated) -> None:
    record = add_record(network)
    network.refusal(*reading(record, network.folder / "x"), exit_code=4)
    grant(network, "--to", "ben")
    network.ask(*reading(record, network.folder / "x"))

    entries = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    table = network.run("audit", "patient", "pia", "--node", "north", "--without", "people,consents,records").output
    rows = list(csv.DictReader(io.StringIO(network.run("audit", "record", record, "--format", "csv").output)))
    as_json = json.loads(network.run("audit", "record", record, "--format", "json").output)
    future = network.ask("audit", "patient", "pia", "--from", "2099-01-01")["entries"]

    assert [entry["action"] for entry in entries] == ["register-patient", "add-record", "read", "grant", "read"]
    assert [line.split()[2] for line in table.partition("\n\n")[0].splitlines()[1:]] == ["ben", "ben"]
    assert "refused: consent.denied" in table.splitlines()[1]
    assert [(row["action"], row["code"], row["served"]) for row in rows] == [
        ("add-record", "ok", ""),
        ("read", "consent.denied", ""),
        ("read", "ok", "true"),
    ]
    assert as_json["schema"] == "caretrace.audit.record/1"
    assert future == []


def test_a_receipt_is_verified_without_any_node(network: Operated, tmp_path_factory: pytest.TempPathFactory) -> None:
    transaction = network.ask("audit", "patient", "pia")["entries"][0]["transaction"]
    empty = tmp_path_factory.mktemp("empty")
    network.ask("receipt", "get", transaction[:10], "--node", "south", "--out", str(empty / "x.receipt"))
    (empty / "genesis.json").write_bytes(network.genesis_file.read_bytes())

    verify = ("receipt", "verify", str(empty / "x.receipt"), "--genesis", str(empty / "genesis.json"))
    answer = network.ask(*verify)

    assert answer["valid"] is True
    assert answer["transaction"] == transaction
    assert (answer["status"], answer["quorum"], len(answer["signers"])) == ("ok", 3, 3)
