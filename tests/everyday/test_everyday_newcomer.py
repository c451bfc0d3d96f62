"""Somebody adds their own files, reads them without an id, and withdraws a mistake."""

import json
import shlex
import subprocess
import time
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import click
import httpx
import pytest

from caretrace import CareTraceError, Client, Wallet
from tests.cli.conftest import enrol
from tests.support.operated_nodes import Operated, operated
from tests.support.program import PATIENCE_S
from tests.support.terminal import as_if_in_a_terminal, on_screen

BEN = ("--as", "ben", "--purpose", "TREAT", "--node", "south")
PICTURE = b"\xff\xd8\xff\xe0\0" * 99
_NUMBERS = count()


@dataclass
class Chart:
    """A new patient of north."""

    network: Operated
    patient: str
    folder: Path

    @property
    def options(self):
        return "--patient", self.patient, "--node", "north"

    def file(self, name, content):
        (self.folder / name).write_bytes(content)
        return str(self.folder / name)

    def add(self, name, content, *options):
        return self.network.ask("record", "add", self.file(name, content), *self.options, *options)["record"]

    def grant(self, *options):
        self.network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", *self.options, *options)

    def get(self, *options):
        return self.network.run("record", "get", "--patient", self.patient, *BEN, *options)

    def export(self, *options):
        out = str(self.folder / "out")
        return self.network.run("record", "export", "--patient", self.patient, "--out", out, *BEN, *options)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("shared")) as network:
        enrol(network)
        yield network


@pytest.fixture
def chart(shared, tmp_path):
    patient = f"patient{next(_NUMBERS)}"
    shared.ask("key", "new", patient, "--no-passphrase")
    shared.ask("patient", "register", "--as", patient, "--node", "north")
    return Chart(shared, patient, tmp_path)


@pytest.fixture
def wallet(shared):
    return Wallet(shared.folder / "wallet")


@pytest.fixture
def library(shared, chart, wallet, monkeypatch):
    """The patient's client at north."""
    monkeypatch.setattr(time, "time", lambda: shared.chain.time_ms / 1000)
    with Client(shared.folder / "north", wallet, signer=chart.patient, timeout_s=PATIENCE_S) as client:
        yield client


def test_a_physician_is_refused_in_the_trail_and_then_reads_without_an_id(shared, chart):
    chart.add("scan.jpg", PICTURE)

    refused = chart.get()
    chart.grant()

    assert refused.exit_code == 4
    assert "consent.denied" in shared.run("audit", "patient", chart.patient, "--node", "north").stdout
    assert chart.get().stdout_bytes == PICTURE


def test_several_records_are_listed_only_to_a_permitted_reader_who_then_chooses(chart):
    first = chart.add("labs.csv", b"potassium,4.1", "--category", "laboratory")
    chart.add("note.txt", b"sleeps well")

    refused = chart.get()
    chart.grant()
    listed = chart.get()

    assert (refused.exit_code, first in refused.stderr) == (4, False)
    assert (listed.exit_code, first in listed.stderr) == (2, True)
    assert chart.get("--latest").stdout == "sleeps well"
    assert chart.get("--category", "laboratory").stdout == "potassium,4.1"


def test_an_id_can_be_added_to_the_patient_if_the_record_is_theirs(shared, chart):
    record = chart.add("note.txt", b"sleeps well")
    chart.grant()

    of_another = shared.run("record", "get", record, "--patient", "pia", *BEN)

    assert chart.get(record).stdout == "sleeps well"
    assert (of_another.exit_code, of_another.stdout) == (2, "")
    assert "in another chart" in of_another.stderr


def test_files_and_standard_input_are_added_together_under_their_own_categories(shared, chart):
    allergy = chart.file("a.json", b'{"resourceType": "AllergyIntolerance"}')

    result = shared.run("record", "add", allergy, "-", *chart.options, "--json", input=PICTURE)

    added = [each["record"] for each in json.loads(result.stdout)["records"]]
    listed = {each["record"]: each["category"] for each in shared.ask("record", "list", *chart.options)["records"]}
    assert [listed[each] for each in added] == ["allergy", "document"]


def test_a_file_that_fails_is_named_and_says_which_were_added_before(shared, chart):
    erased = chart.add("old.txt", b"Please erase this letter about my knee.")
    shared.ask("record", "erase", erased, "--as", chart.patient, "--yes", "--node", "north")
    contents = {"a.txt": b"one", "b.txt": b"Please erase this letter about my knee.", "c.txt": b"three"}
    files = [chart.file(name, content) for name, content in contents.items()]

    result = json.loads(shared.run("record", "add", *files, *chart.options, "--json").stdout)

    assert "stopped at file 2 of 3, after adding 1 file: b.txt: " in result["error"]["message"]
    assert "no file is added twice" in result["error"]["hint"]
    assert [each["name"] for each in result["records"]] == ["a.txt"]


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_an_empty_file_is_named_before_any_file_is_added(shared, chart, options):
    files = [chart.file("a.txt", b"one"), chart.file("b.txt", b"")]

    error = shared.ask("record", "add", *files, *chart.options, *options, exit_code=1)["error"]

    assert (error["code"], "b.txt is empty" in error["message"]) == ("record.empty", True)
    assert shared.ask("record", "list", *chart.options)["records"] == []


def allergy_of(patient):
    resources = [
        {"resourceType": "Patient", "id": patient},
        {"resourceType": "AllergyIntolerance", "id": patient, "patient": {"reference": f"Patient/{patient}"}},
    ]
    return "\n".join(map(json.dumps, resources)).encode()


def test_an_import_of_a_folder_names_what_it_has_not_read(shared, chart):
    chart.file("allergy.ndjson", allergy_of(chart.patient))
    chart.file(".DS_Store", b"\0")
    letter = chart.file("letter.pdf", b"%PDF-1.4")
    older = chart.folder / "2025"
    older.mkdir()
    command = ("record", "import", str(chart.folder), *chart.options)

    planned = shared.run(*command, "--dry-run")
    screen = on_screen(shared, shlex.join(command))

    assert f"not imported: {older}/\nnot imported: {letter}\n" in planned.stderr
    assert screen.startswith("! Added 1 of 1 entry")
    assert shared.ask(*command)["unread_files"] == [str(older), letter]


@pytest.mark.slow
def test_the_library_lists_a_folders_unread_files_and_logs_no_name(chart, library, caplog):
    chart.file("allergy.ndjson", allergy_of(chart.patient))
    letter = chart.file("hiv-result.pdf", b"%PDF-1.4")

    imported = library.records.import_bundle(chart.folder, patient=chart.patient)

    assert imported.unread_files == [letter]
    assert "not imported" in caplog.text
    assert "hiv-result" not in caplog.text


def test_a_withdrawal_says_that_the_record_stays_readable_and_how_to_close_it(shared, chart):
    record = chart.add("letter.txt", b"Dear Carol")
    chart.grant()
    withdraw = ("record", "withdraw", record, "--node", "north")

    note = shared.run(*withdraw).stderr

    assert "stays readable" in note
    assert "--wrong-patient" in note
    assert "withdrawn as entered in error" in shared.run("record", "list", *chart.options).stdout
    assert "withdrawn as entered in error" in shared.run("record", "get", record, *BEN).stderr
    assert "none of its versions opens" in shared.run(*withdraw, "--wrong-patient").stdout
    assert shared.run("record", "get", record, *BEN).exit_code == 4


def test_the_latest_record_is_not_a_misfiled_one(shared, chart):
    own = chart.add("note.txt", b"sleeps well")
    misfiled = chart.add("letter.txt", b"Dear Otto")
    chart.grant()
    shared.ask("record", "withdraw", misfiled, "--wrong-patient", "--node", "north")

    latest = chart.get("--latest")

    assert (latest.exit_code, latest.stdout) == (0, "sleeps well")
    assert "belongs to another patient" in latest.stderr

    shared.ask("record", "withdraw", own, "--wrong-patient", "--node", "north")

    assert "record.misfiled" in chart.get("--latest").stderr


def test_the_latest_record_is_not_a_withdrawn_one(shared, chart):
    right, wrong = (chart.add("note.txt", text) for text in (b"sleeps well", b"potassium 41"))
    chart.grant()
    shared.ask("record", "withdraw", wrong, "--node", "north")

    latest = chart.get("--latest")

    assert (latest.exit_code, latest.stdout) == (0, "sleeps well")
    assert "does not count: it was withdrawn" in latest.stderr

    shared.ask("record", "withdraw", right, "--node", "north")
    out = chart.folder / "latest.txt"

    assert "record.not_found" in chart.get("--latest", "--out", str(out)).stderr
    assert not out.exists()


@pytest.mark.parametrize(
    ("standing", "remarks"),
    [(1, []), (2, ["Of 2 records, this one was added last."])],
)
def test_the_latest_record_is_not_called_newer_than_those_that_were_skipped(shared, chart, standing, remarks):
    *_, wrong, misfiled = (chart.add("note.txt", b"note %d" % number) for number in range(standing + 2))
    chart.grant()
    shared.ask("record", "withdraw", wrong, "--node", "north")
    shared.ask("record", "withdraw", misfiled, "--wrong-patient", "--node", "north")

    latest = chart.get("--latest")

    assert latest.stdout == f"note {standing - 1}"
    assert [line for line in latest.stderr.splitlines() if "added last" in line] == remarks


def test_a_second_export_names_the_corrected_and_misfiled_files_of_the_first(shared, chart):
    right, wrong, misfiled = (chart.add("note.txt", text) for text in (b"fine", b"potassium 41", b"Dear Otto"))
    chart.grant()
    chart.export()
    shared.ask("record", "amend", wrong, chart.file("note.txt", b"potassium 4.1"), "--node", "north")
    shared.ask("record", "withdraw", misfiled, "--wrong-patient", "--node", "north")

    again = chart.export()

    assert again.exit_code == 0
    assert [f"{each}.txt" in again.stderr for each in (right, wrong, misfiled)] == [False, True, True]


@pytest.mark.parametrize("has_medicines", [False, True])
def test_an_export_names_its_limits_whatever_else_the_chart_has(chart, has_medicines):
    chart.add("labs.csv", b"potassium,4.1", "--category", "laboratory")
    if has_medicines:
        chart.add("plan.txt", b"aspirin", "--category", "medication")
    chart.grant("--category", "laboratory")

    whole = chart.export()
    granted = chart.export("--category", "laboratory")
    both = chart.export("--category", "laboratory", "--category", "medication", "--json")

    assert (whole.exit_code, "your access covers only" in whole.stderr) == (0, True)
    assert (granted.exit_code, granted.stderr) == (0, "")
    fields = json.loads(both.stdout)
    assert (both.exit_code, len(fields["records"]), fields["not_granted"]) == (4, 1, ["medication"])
    assert fields["limited_access"][0]["grants"][0]["categories"] == ["laboratory"]
    assert chart.export("--category", "medication").exit_code == 4


def test_a_terminal_shows_the_check_mark_on_the_line_after_the_content(shared, chart):
    record = chart.add("note.txt", b"sleeps well")

    screen = on_screen(shared, f"record get {record} --as {chart.patient} --node north")

    assert screen.startswith("sleeps well\n✓ Read note.txt (11 bytes)")


@pytest.mark.parametrize(
    ("content", "beginning"),
    [(PICTURE, "✓ Read"), (b"%PDF-1.4\n", "✓ Read"), ("Kalium erhöht".encode("latin-1"), "Kalium erh")],
    ids=["picture", "pdf", "latin-1"],
)
def test_a_terminal_shows_text_in_any_encoding_and_says_how_to_save_other_files(shared, chart, content, beginning):
    record = chart.add("result", content)

    with as_if_in_a_terminal("<stdout>"):
        result = shared.run("record", "get", record, "--as", chart.patient, "--node", "north")

    assert click.unstyle(result.stdout).startswith(beginning)
    assert ("--out FILE" in result.output) == (beginning == "✓ Read")


def test_a_reader_gets_names_and_extensions_which_no_list_log_or_disk_shows(shared, chart, caplog):
    caplog.set_level("DEBUG", "caretrace")
    record = chart.add("Größe Zebrawert.CSV", b"height,171")
    chart.grant()

    (exported,) = json.loads(chart.export("--json").stdout)["records"]

    assert (exported["name"], exported["media_type"]) == ("Größe Zebrawert.CSV", "text/csv")
    assert exported["file"] == f"{record}.csv"
    assert "Zebrawert" not in shared.run("record", "list", *chart.options, "--json").stdout + caplog.text
    assert not any(b"Zebrawert" in path.read_bytes() for path in shared.folder.rglob("*") if path.is_file())


def test_the_patient_sees_that_an_operator_has_listed_her_file_names(shared, chart):
    chart.add("scan.jpg", PICTURE)

    (listed,) = shared.ask("record", "list", "--names", *chart.options)["records"]

    assert listed["name"] == "scan.jpg"
    assert "file names" in shared.run("audit", "patient", chart.patient, "--node", "north", "--json").stdout


def test_a_name_labels_its_record_until_a_person_says_otherwise_and_stays_with_the_correction(shared, chart):
    record = chart.add("HIVResult2026.txt", b"all is well")
    chart.grant()
    shared.ask("consent", "exclude", "--sensitivity", "HIV", *chart.options)
    assert chart.get().exit_code == 4

    shared.ask("record", "amend", record, "--not-about", "HIV", "--node", "north")

    assert json.loads(chart.get("--out", str(chart.folder / "copy"), "--json").stdout)["name"] == "HIVResult2026.txt"


def test_a_scan_that_its_name_has_labelled_wrongly_is_opened_by_a_correction(shared, chart):
    record = chart.add("hiv.jpg", PICTURE)
    chart.grant()
    shared.ask("consent", "exclude", "--sensitivity", "HIV", *chart.options)

    shared.ask("record", "amend", record, chart.file("hiv.jpg", PICTURE), "--not-about", "HIV", "--node", "north")

    assert chart.get().stdout_bytes == PICTURE


def test_the_same_content_under_another_name_gets_a_notice(shared, chart):
    first = chart.add("scan.jpg", PICTURE)

    again = shared.run("record", "add", chart.file("copy.jpg", PICTURE), *chart.options)

    assert f"more than once: it is also {first}" in again.stderr


def test_a_repeated_command_adds_no_file_twice(shared, chart, monkeypatch):
    for limit in ("SMALL_BYTES_MAX", "RESOURCE_BYTES_MAX"):  # The node encrypts a larger file as it arrives.
        monkeypatch.setattr(f"node.hospital.records.ingest.service.{limit}", 100_000)
    files = [chart.file("scan.jpg", PICTURE), chart.file("large.bin", bytes(range(256)) * 10_000)]

    def add(*options):
        return [each["record"] for each in shared.ask("record", "add", *files, *chart.options, *options)["records"]]

    first = add()

    assert add() == first
    assert shared.run("record", "add", *files, *chart.options).stderr.count("the chart has this already") == 2


@pytest.mark.parametrize("options", [("--new",), ("--date", "2026-01-02"), ("--sensitivity", "PSY")])
def test_the_same_file_is_a_second_record_if_the_command_says_more_about_it(chart, options):
    assert chart.add("scan.jpg", PICTURE) != chart.add("scan.jpg", PICTURE, *options)


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_a_file_for_an_mrn_without_a_chart_is_refused_with_the_way_to_register_her(shared, chart, options):
    refused = shared.run(
        "record", "add", chart.file("scan.jpg", PICTURE), "--patient", "998877", "--node", "north", *options
    )

    assert (refused.exit_code > 0, "patient register --without-key" in refused.stderr) == (True, True)


def potassium(**more):
    """Return a result as a FHIR file."""
    result = {"resourceType": "Observation", "status": "final", "code": {"text": "potassium"}, "valueString": "6.4"}
    return json.dumps(result | more).encode()


@pytest.mark.parametrize("content", [b"Dear Otto", potassium()], ids=["text", "fhir"])
def test_another_persons_file_is_closed_however_often_it_was_added(shared, chart, library, content):
    named, current, withdrawn, corrected = (chart.add("letter", content, "--new") for _ in range(4))
    shared.ask("record", "withdraw", withdrawn, "--node", "north")
    correction = library.records.amend(corrected, b"Dear Pia")

    closed = shared.run("record", "withdraw", named, "--wrong-patient", "--node", "north")
    readings = library.records.read_many(library.records.of_patient())

    assert [each.record for each in readings] == [correction.id]
    assert {error.code for error in readings.failed.values()} == {"record.misfiled"}
    assert [each in closed.stderr for each in (current, withdrawn, corrected)] == [True, True, True]


def test_a_closed_file_that_is_added_again_stays_open_when_the_right_patient_is_named(shared, chart, library):
    shared.ask("key", "new", "otto", "--no-passphrase")
    shared.ask("patient", "register", "--as", "otto", "--node", "north")
    _, misfiled = (chart.add("allergy.txt", b"allergic to penicillin") for _ in range(2))
    library.records.withdraw(misfiled, wrong_patient=True)
    own = chart.add("allergy.txt", b"allergic to penicillin")

    library.records.withdraw(misfiled, wrong_patient=True, right_patient="otto")

    assert [each.record for each in library.records.read_many(library.records.of_patient())] == [own]


@pytest.mark.parametrize(
    ("own", "misfiled"),
    [
        ((b"negative", "--date", "2025-03-01"), (b"negative", "--date", "2025-03-02")),
        ((potassium(subject={"reference": "Patient/1"}),), (potassium(subject={"reference": "Patient/2"}),)),
    ],
    ids=["another day", "another subject"],
)
def test_the_patients_own_equal_result_is_named_and_stays_open(shared, chart, library, own, misfiled):
    kept = chart.add("result", *own)

    closed = shared.ask("record", "withdraw", chart.add("other", *misfiled), "--wrong-patient", "--node", "north")

    assert (closed["current_copies"], "closed_copies" in closed) == ([kept], False)
    assert not library.records.read(kept).entered_in_error


def test_another_persons_message_that_was_added_twice_leaves_no_result_open(shared, chart, library):
    message = (
        b"MSH|^~\\&|LAB|NORTH|||20250301||ORU^R01|1|P|2.5\rPID|1\rOBR|1||7|K^potassium|||20250301\r"
        b"OBX|1|NM|2823-3^potassium^LN||6.4|mmol/L|||||F\r"
    )
    first, _ = (chart.add("result.hl7", message) for _ in range(2))
    assert len(library.records.of_patient()) > 2

    library.records.withdraw(first, wrong_patient=True)

    assert list(library.records.read_many(library.records.of_patient())) == []


def test_a_correction_and_a_withdrawal_name_the_copies_that_still_count(shared, chart, library, caplog):
    first, second, third = (chart.add("result.txt", b"potassium 41", "--new") for _ in range(3))
    corrected = chart.file("result.txt", b"potassium 4.1")

    amended = shared.run("record", "amend", first, corrected, "--node", "north")
    library.records.withdraw(second)
    last = shared.ask("record", "withdraw", third, "--node", "north")

    assert f"still says the same in {second}, {third}" in amended.stderr
    assert f"still says the same in {third}" in caplog.text
    assert "current_copies" not in last


def test_a_list_counts_a_corrected_record_once(shared, chart):
    record = chart.add("note.txt", b"potassium 41")
    shared.ask("record", "amend", record, chart.file("note.txt", b"potassium 4.1"), "--node", "north")

    screen = on_screen(shared, f"record list --patient {chart.patient} --node north")

    assert "has 1 record (2 versions) at north." in screen


def test_the_library_keeps_a_files_name_and_names_a_duplicate(chart, library):
    path = Path(chart.file("labs.csv", b"potassium,4.1"))
    first = library.records.add(b"potassium,4.1", patient=chart.patient, category="laboratory")

    added = library.records.add(path, patient=chart.patient, category="laboratory")
    reading = library.records.read(added)

    assert (reading.name, reading.media_type, added.duplicate_of) == ("labs.csv", "text/csv", first.id)


def test_a_program_that_repeats_an_add_with_its_key_gets_the_same_record(chart, library):
    def add(key):
        return library.records.add(b"slept well", patient=chart.patient, category="note", idempotency_key=key).id

    assert add("Befund 7/ä") == add("Befund 7/ä") != add("Befund 8")


def test_an_added_resource_corrects_its_record_and_a_repeat_adds_nothing(shared, chart, library):
    def result(status, value):
        said = {"resourceType": "Observation", "id": "k1", "code": {"text": "Potassium"}}
        return json.dumps(said | {"status": status, "valueString": value}).encode()

    first = library.records.add(result("final", "7.7"), patient=chart.patient, category="laboratory")
    repeated = library.records.add(result("final", "7.7"), patient=chart.patient, category="laboratory")
    corrected = shared.ask("record", "add", chart.file("new.json", result("corrected", "4.1")), *chart.options)
    old = shared.run("record", "add", chart.file("old.json", result("final", "7.7")), *chart.options)

    assert (repeated.id, repeated.duplicate_of, corrected["amends"]) == (first.id,) * 3
    assert (old.exit_code, "the chart has a later version" in old.stderr) == (0, True)
    assert chart.add("old.json", result("final", "7.7"), "--new") not in (first.id, corrected["record"])


def test_the_library_reads_a_chart_past_a_misfiled_record(shared, chart, wallet, library):
    chart.add("note.txt", b"sleeps well")
    misfiled = chart.add("letter.txt", b"Dear Otto")
    shared.ask("record", "withdraw", misfiled, "--wrong-patient", "--node", "north")
    library.consents.grant(to="ben", purposes="TREAT")

    with Client(shared.folder / "south", wallet, signer="ben", timeout_s=PATIENCE_S) as ben:
        readings = ben.records.read_many(ben.records.of_patient(chart.patient), purpose="TREAT")

    assert [each.content for each in readings] == [b"sleeps well"]
    assert readings.failed[misfiled].code == "record.misfiled"


@pytest.mark.slow
def test_the_library_imports_the_right_persons_bundle_and_no_command_line_shows_the_mrn(chart, library, monkeypatch):
    subject = {"reference": "Patient/7"}
    resources = [
        {"resourceType": "Patient", "id": "7", "identifier": [{"system": "urn:north", "value": "MRN4711"}]},
        {"resourceType": "Condition", "id": "1", "subject": subject},
        {"resourceType": "AllergyIntolerance", "id": "2", "patient": subject},
    ]
    bundle = {"resourceType": "Bundle", "entry": [{"resource": each} for each in resources]}
    path = chart.file("MRN4711.json", json.dumps(bundle).encode())
    run = Mock(wraps=subprocess.run)
    monkeypatch.setattr(subprocess, "run", run)

    with pytest.raises(CareTraceError) as refused:
        library.records.import_bundle(path, patient=chart.patient, confirm="MRN4712")
    imported = library.records.import_bundle(path, patient=chart.patient, confirm="MRN4711")

    assert (refused.value.code, imported.left_out) == ("patient.another", [])
    listed = {each.id: each.category for each in library.records.of_patient()}
    assert [listed[each.record] for each in imported.entries] == ["condition", "allergy"]
    assert ["MRN4711" in str(call.args) for call in run.call_args_list] == [False, False]


def test_a_file_sent_by_http_is_read_under_its_name_and_a_form_upload_stores_nothing(shared, chart, wallet):
    route = f"http://localhost/v1/records?patient={wallet.did_of(chart.patient)}&category=laboratory&wait=20"
    named = {"Content-Disposition": "attachment; filename=labs.csv"}
    socket = httpx.HTTPTransport(uds=str(shared.folder / "north" / "run" / "node.sock"))
    chart.grant()

    with httpx.Client(transport=socket, timeout=PATIENCE_S) as http:
        form = http.post(route, files={"file": b"sodium,140"})
        http.post(route, content=b"potassium,4.1", headers=named).raise_for_status()

    assert form.status_code == 415
    assert [each["name"] for each in json.loads(chart.export("--json").stdout)["records"]] == ["labs.csv"]
    assert chart.get().stdout == "potassium,4.1"
