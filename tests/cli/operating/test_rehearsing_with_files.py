"""``source test --files`` reads files as people have them, stores nothing, and shows no patient's data."""

import gzip
import json
import tomllib
from datetime import UTC, datetime

import pytest

from node.hospital.ehr.rehearsal import samples
from node.runtime.rehearsal import rehearse_files
from node.settings.changes import edit_settings
from node.settings.config import ConfigError, parse_config
from tests.support.invented_week import CASES, SETTINGS, complete, form, invent_week
from tests.support.memory import peak_bytes
from tests.support.mock_ehr import opt_out
from tests.support.program import caretrace

CONFIG = parse_config(SETTINGS.encode(), {})
NOW_S = datetime(2026, 3, 1, tzinfo=UTC).timestamp()
WEEK = [*invent_week(len(CASES), NOW_S)]
PATIENT = {"resourceType": "Patient", "id": "p1", "name": [{"family": "Quill", "given": ["Una"]}]}
VIP = {"resourceType": "Patient", "id": "p2", "meta": {"security": [{"code": "VIP"}]}}
DISSENT = {
    "resourceType": "Consent",
    "id": "c1",
    "status": "active",
    "category": [{"text": "F17"}],
    "patient": {"reference": "Patient/p1"},
    "provision": {"type": "deny"},
}
DIAGNOSIS = {
    "resourceType": "Condition",
    "subject": {"reference": "https://ehr.example/fhir/Patient/p1/_history/2"},
    "meta": {"security": [{"code": "SENS"}]},
    "code": {"coding": [{"system": "urn:local", "code": "D17"}]},
}
RESOURCES = [PATIENT, VIP, DISSENT, DIAGNOSIS]


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "home").mkdir()
    (tmp_path / "home/config.toml").write_text(SETTINGS)
    (tmp_path / "week").mkdir()
    return tmp_path


def run(folder, *options):
    return caretrace("source", "test", "--files", "week", "--home", "home", *options, folder=folder)


def report_of(folder, *contents):
    for number, content in enumerate(contents, 1):
        (folder / f"message {number}.txt").write_bytes(content)
    return rehearse_files(folder, CONFIG, lambda *_: None)


def rows(report, *topics):
    return {(e.name, e.value, e.effect, e.count, e.patients) for e in report.findings if e.topic in topics}


def message(*segments, person="4711^^^NORTH^MR||Quill^Una||19510209", kind="ADT^A01", mode="P"):
    header = f"MSH|^~\\&|REG|NORTH|CT|NORTH|20260301120000||{kind}|1|{mode}|2.5.1"
    return "\r".join((header, f"PID|1||{person}", *segments, "")).encode()


@pytest.fixture(scope="module")
def plain_report(tmp_path_factory):
    return report_of(tmp_path_factory.mktemp("plain"), b"".join(WEEK))


@pytest.mark.parametrize(
    "files",
    [
        pytest.param(WEEK, id="a file each"),
        pytest.param([b"".join(WEEK).replace(b"\r", b"\n")], id="LF"),
        pytest.param([b"\r\n".join(each.replace(b"\r", b"\r\n") for each in WEEK)], id="CRLF and empty lines"),
        pytest.param([b"".join(b"\x0b" + each + b"\x1c\r" for each in WEEK)], id="MLLP"),
        pytest.param([b"FHS|^~\\&|X\rBHS|^~\\&|X\r" + b"".join(WEEK) + b"BTS|9\rFTS|1\r"], id="batch"),
        pytest.param([b"".join(each.rstrip() for each in WEEK)], id="joined without line ends"),
        pytest.param([b"Export of Monday\n" + b"".join(b"\xef\xbb\xbf" + each for each in WEEK)], id="title and marks"),
    ],
)
def test_messages_give_one_result_however_they_are_saved(tmp_path, plain_report, files, monkeypatch):
    monkeypatch.setattr(samples, "_CHUNK_BYTES", 101)

    report = report_of(tmp_path, *files)

    assert (report.messages, report.unread) == (len(WEEK), [])
    assert (report.findings, report.steps) == (plain_report.findings, plain_report.steps)


def bundle_with_uuids():
    text = json.dumps([PATIENT | {"id": None}, VIP, DISSENT, DIAGNOSIS | {"subject": DISSENT["patient"]}])
    resources = json.loads(text.replace("Patient/p1", "urn:uuid:0").replace('"id": null, ', ""))
    entries = [{"fullUrl": f"urn:uuid:{place}", "resource": each} for place, each in enumerate(resources)]
    return {"resourceType": "Bundle", "entry": entries}


@pytest.mark.parametrize(
    "files",
    [
        pytest.param([json.dumps(each, indent=1).encode() for each in RESOURCES], id="a file each"),
        pytest.param(["\r\n\r\n".join(map(json.dumps, RESOURCES)).encode("utf-8-sig")], id="NDJSON"),
        pytest.param(["\n".join(map(json.dumps, RESOURCES)).encode("utf-16")], id="UTF-16"),
        pytest.param([json.dumps(RESOURCES).encode()], id="list"),
        pytest.param([json.dumps(bundle_with_uuids(), indent=1).encode()], id="Bundle"),
    ],
)
def test_resources_give_one_result_however_they_are_saved(tmp_path, files):
    report = report_of(tmp_path, *files)

    assert rows(report, "form", "flag", "code") == {
        ("F17", "deny", "in doubt; question", 1, 1),
        ("Patient.meta.security", "VIP", "closed", 1, 1),
        ("SENS", "confidentiality", "unknown; withheld from other hospitals' treatments", 1, 1),
        ("D17", "urn:local", "unknown; withheld if she hides any topic", 1, 1),
    }
    assert report.steps == {"closed": 1, "protected": 0, "paused": 0, "in doubt": 1, "nothing": 0}


@pytest.mark.parametrize(
    ("sent", "effect"),
    [
        (message(mode="T"), "refused, because MSH-11 marks a test; see source.mllp_test_messages"),
        (message(person="4711^^^SOUTH^MR"), "parked for its MRN"),
        (message("MRG|17^^^NORTH^MR"), "not supported"),
        (message("ORC|NW|1", "RXE||^Warfarin|5||mg", kind="RDE^O11"), "discarded; see source.mllp_store"),
        (message(kind="SIU^S12"), "ignored"),
        (b"MSH|^~\\&|REG\rPID|1", "damaged"),
    ],
)
def test_a_message_that_would_not_be_stored_is_counted_with_its_cause(tmp_path, sent, effect):
    (finding,) = report_of(tmp_path, sent).findings

    assert (finding.name, finding.effect.partition(":")[0]) == ("REG", effect)


def test_what_cannot_be_read_is_reported_by_the_number_of_its_file(folder):
    lines = f'{json.dumps(PATIENT)}\n{{"name": "Quill"\n{json.dumps(VIP)}'
    files = {"a Quill.gz": gzip.compress(message()), "b": lines.encode(), "c": b'{"resourceType": "bundle"}'}
    for name, content in files.items():
        (folder / "week" / name).write_bytes(content)

    done = run(folder, "--json")

    report = json.loads(done.stdout)
    assert [(each["first_file"], each["why"]) for each in report["unread"]] == [
        (1, "the file is compressed; unpack it first"),
        (2, "the JSON is damaged, or has a name twice"),
        (3, "it is neither HL7 v2 nor FHIR"),
    ]
    assert (done.returncode, report["resources"], "Quill" in done.stdout + done.stderr) == (1, 2, False)


def test_an_empty_folder_is_no_success(folder):
    done = run(folder)

    assert (done.returncode, done.stdout.startswith("Read no message and no resource")) == (1, True)


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_nothing_is_stored_and_no_text_that_may_name_a_patient_is_shown(folder, options):
    typed = (
        form("X1^Her son Otto must not know^L", "R"),
        form("X2|QUILL-PHOTO", "R"),
        form("X2|PHOTO_UQUILL", "R"),
        form("X3|FORM4711", "UNA"),
        form("X4|09021951", "R"),
        form("001|DOC88213", "R"),
        "ARV|1|A|NOT TO OTTO",
        "DG1|1||QUILL7^^L",
    )
    (folder / "week/Una Quill.hl7").write_bytes(message(*typed) + message(person="17^^^Quill^MR||Otto"))
    before = {each: each.stat().st_mtime_ns for each in folder.rglob("*")}

    done = run(folder, *options)

    shown = (done.stdout + done.stderr).upper()
    assert [each for each in ("QUILL", "UNA", "OTTO", "4711", "1951", "88213", '"001" =') if each in shown] == []
    assert all(each in shown for each in ("X1", "X2", "X3", "X4", "(NOT SHOWN)"))
    assert {each: each.stat().st_mtime_ns for each in folder.rglob("*")} == before


def test_the_letters_of_an_unknown_code_page_do_not_spell_a_name(tmp_path):
    report = report_of(tmp_path, message(person="17^^^NORTH^MR||Петров^Ян").decode().encode("cp1251"))

    assert f"as windows-1251, it has: {' '.join(sorted('ПетровЯн'))}" in report.settings[0].hint
    assert rows(report, "sender") == {("REG", "ADT^A01", "parked for its encoding", 1, 1)}


def test_a_name_in_a_form_is_not_shown_if_only_a_reference_has_it(tmp_path):
    consent = DISSENT | {"category": [{"text": "Quill"}], "patient": {"reference": "Patient/1", "display": "Una Quill"}}

    assert "Quill" not in repr(report_of(tmp_path, json.dumps(consent).encode()))


def test_the_name_of_a_form_is_shown_once_several_patients_have_it(tmp_path):
    sent = (message(form("X1^Ward rounds^L", "R"), person=f"{mrn}^^^NORTH^MR") for mrn in range(101, 106))

    assert rows(report_of(tmp_path, b"".join(sent)), "form") == {("X1, WARD ROUNDS", "R", "in doubt; question", 5, 5)}


def test_consents_in_standard_codes_are_no_question(tmp_path):
    generic = opt_out("p1") | {"category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}]}
    permission = generic | {"id": "c2", "policyRule": None, "provision": {"type": "permit"}}

    report = report_of(tmp_path, json.dumps([generic, permission]).encode())

    assert ({each[2] for each in rows(report, "form")}, report.settings) == ({"closed", "nothing; ends an opt-out"}, [])
    assert report.questions == 0


def test_the_settings_keep_the_present_entries_and_are_refused_until_they_are_completed(folder):
    (folder / "home/config.toml").write_text(SETTINGS + 'consent_forms = { OWN = "opt-out" }\n')
    (folder / "week/all").write_bytes(b"".join(WEEK) + message(form("OWN", "Signed")))

    text = run(folder).stdout
    printed = text[text.index("# Replace") :]

    assert "# as windows-1252, it has: ö ü\n" in printed
    with pytest.raises(ConfigError):
        parse_config((SETTINGS + printed).encode(), {})
    pasted = SETTINGS + complete(printed.replace('"SIGNED" = "?"', '"SIGNED" = "opt-out"'))
    source = parse_config(pasted.encode(), {}).source
    assert (source.consent_forms["OWN"], source.consent_values) == ("opt-out", {"OWN": {"SIGNED": "opt-out"}})
    assert (source.consent_forms["F17"], source.sender_encodings) == ("unrelated", {"ED": "windows-1252"})
    edited = edit_settings(pasted, {("source", "sender_encodings"): {"ED": "cp850"}, ("source", "time_zone"): "UTC"})
    assert tomllib.loads(edited)["source"]["sender_encodings"] == {"ED": "cp850"}


@pytest.mark.parametrize("name", ["F\u00ad17", "F\u200e17", "F\U000e004117"], ids=ascii)
def test_a_pasted_name_with_an_invisible_character_names_its_form(folder, name):
    sent = (message(form(name, "R"), person=f"{mrn}^^^NORTH^MR") for mrn in range(101, 106))
    (folder / "week/all").write_bytes(b"".join(sent))
    text = run(folder).stdout
    pasted = SETTINGS + text[text.index("# Replace") :].replace('= "?"', '= "opt-in"')
    (folder / "home/config.toml").write_text(pasted)

    assert (pasted.isascii(), json.loads(run(folder, "--json").stdout)["settings"]) == (True, [])


@pytest.mark.slow
def test_memory_does_not_grow_with_the_messages_of_known_patients(tmp_path):
    def peak_with(count):
        long = message("ZZZ|" + "x" * 100_000, kind="SIU^S12")
        (tmp_path / "week").write_bytes(long * count)
        return peak_bytes(lambda: rehearse_files(tmp_path, CONFIG, lambda *_: None))

    assert peak_with(100) < 1.5 * peak_with(10)
