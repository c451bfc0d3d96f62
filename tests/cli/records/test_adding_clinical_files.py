"""Letters, messages and images are labelled, dated and compared with their patient when a command adds them."""

import gzip
import json
import re
from functools import partial
from random import Random

import pytest

from cli.commands.record import dicom_folder
from node.formats.analysis import large_files
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.hospital.records.derivation.planning import workspace
from node.hospital.records.ingest import service
from tests.support.clinical_files import FILES, cda, dicom, encoded, letter, message
from tests.support.live_node import USUAL_SETTINGS

pytestmark = pytest.mark.slow

NORTH = ("--patient", "pia", "--node", "north")


def add(network, path, category="document", *more):
    return network.run("record", "add", str(path), "--category", category, *more, *NORTH)


def record_of(result):
    return re.search(r"\br-\w+", result.stdout)[0]


def written(network, content):
    path = network.folder / "file"
    path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
    return path


def exclude(network, *labels):
    network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", *NORTH)
    for label in labels:
        network.ask("consent", "exclude", "--sensitivity", label, *NORTH)


def refusal_of_read(network, record):
    out = str(network.folder / f"{record}.out")
    result = network.run(
        "record", "get", record, "--as", "ben", "--purpose", "TREAT", "--out", out, "--node", "south", "--json"
    )
    return json.loads(result.stdout)["error"]["code"] if result.exit_code else ""


def can_read(network, record):
    code = refusal_of_read(network, record)
    assert not code or code.startswith("consent."), code
    return not code


def name(network, number, given, born, patient="pia"):
    person = ("--given", given, "--family", "Test", "--born", born)
    network.ask("patient", "name", number, *person, "--patient", patient, "--node", "north")


def test_exclusions_reach_what_lies_in_hl7_dicom_and_xml_with_an_entity(network):
    exclude(network, "HIV", "PREGNANT", "ETH")

    added = [add(network, FILES / each) for each in ("letter.hl7", "ultrasound.dcm", "labelled-result.xml")]
    added.append(add(network, written(network, message("NTE|1||all is well").encode())))

    assert [can_read(network, record_of(each)) for each in added[:3]] == [False, False, False]
    # No exclusion applies to the last one. It stays with its hospital as every message does.
    assert refusal_of_read(network, record_of(added[3])) in ("record.raw_message", "record.not_converted")
    assert not any("label it yourself" in each.stderr for each in added)


def test_a_picture_says_that_it_was_not_looked_into(shared):
    assert "label it yourself" in add(shared, written(shared, b"\xff\xd8\xff\xe0\0" * 99)).stderr


def test_a_file_about_somebody_else_is_refused_by_name_birth_date_or_number(network):
    network.ask("key", "new", "udo", "--no-passphrase")
    network.ask("patient", "register", "--as", "udo", "--node", "north")
    name(network, "urn:oid:2.999.7|880031", "Pia", "1.2.1975")
    name(network, "urn:oid:2.999.7|880032", "Udo", "3.4.1955", "udo")
    others = [(FILES / each).read_bytes() for each in ("letter.hl7", "ultrasound.dcm")]
    others += [dicom(PatientID="880032"), letter(cda(number="880032").encode()), gzip.compress(others[0])]
    udo = {"resourceType": "Patient", "identifier": [{"system": "urn:oid:2.999.7", "value": "880032"}]}
    others += [json.dumps(each).encode() for each in (udo, udo | {"id": "p2"})]
    # Another hospital may have given her the number that Udo has here.
    own = [dicom(PatientID="880032", PatientName="TEST^PIA", PatientBirthDate="19750201"), letter(cda().encode())]

    for content in others:
        command = ("record", "add", str(written(network, content)), "--category", "document", *NORTH)
        assert network.refusal(*command, exit_code=1)["code"] == "patient.another"
    assert [add(network, written(network, content)).exit_code for content in own] == [0, 0]


def test_a_patient_who_cannot_be_compared_is_said_to_be_so(network):
    files = [message("NTE|1").encode(), dicom(PatientID="N-900"), cda().encode()]
    wrapped = letter(files[0]) | {"subject": {"reference": "Patient/1"}}

    said = [add(network, written(network, each)).stderr for each in files]
    said.append(network.run("record", "import", str(written(network, wrapped)), *NORTH).stderr)
    name(network, "urn:oid:2.999.7|880031", "Tunde", "3.2.1994")
    later = [add(network, written(network, each), "document", "--new").stderr for each in files]

    assert ["was not compared" in each for each in said] == [True] * 4
    assert ["was not compared" in each for each in later] == [False, True, False]


def test_a_letter_on_its_own_is_refused_for_a_strangers_name_like_an_attachment(network):
    name(network, "urn:oid:2.999.7|880031", "Pia", "1.2.1975")
    person = "<patient><name><given>Udo</given><family>Tannen</family></name></patient></patientRole>"

    result = add(network, written(network, cda(number="5").replace("</patientRole>", person).encode()))

    assert (result.exit_code, "another name" in result.stderr) == (1, True)


def test_a_document_with_a_nickname_is_added_after_the_command_that_the_refusal_names(network):
    name(network, "urn:oid:2.999.7|880031", "Robert", "1.2.1975")
    path = written(network, message("NTE|1", person="880031||Test^Bob||19750201").encode())

    assert "caretrace patient name NUMBER --given NAME --confirm" in add(network, path).stderr
    for given in ("Bob", "Robert"):
        network.ask("patient", "name", "urn:oid:2.999.7|880031", "--given", given, "--confirm", "--node", "north")

    assert add(network, path).exit_code == 0


def test_a_review_finds_a_stored_message_about_somebody_else(network):
    record = record_of(add(network, FILES / "result.hl7"))
    name(network, "urn:oid:2.999.7|880031", "Pia", "1.2.1975")

    (found,) = network.ask("record", "review", "--node", "north")["records"]

    assert (found["record"], found["another_patient"]) == (record, True)


def test_a_batch_about_several_people_is_refused(shared):
    batch = "\r".join((message(), message(person="7||Test^Udo||19550403")))

    assert "different people" in add(shared, written(shared, batch.encode())).stderr


def test_a_letter_that_cannot_be_parsed_is_refused_with_the_reason(shared):
    path = FILES / "letter-of-another-patient.xml"

    for result in (add(shared, path), shared.run("record", "import", str(path), *NORTH)):
        assert result.exit_code != 0
        assert "it declares entities" in result.stderr


@pytest.mark.parametrize(("file", "form"), [("ultrasound.dcm", "DICOM")])
def test_an_import_names_the_format_of_a_file_and_the_command_for_it(shared, file, form):
    result = shared.run("record", "import", str(FILES / file), *NORTH)

    assert result.exit_code != 0
    assert form in result.stderr
    assert "caretrace record add" in result.stderr


def test_a_folder_is_added_only_if_it_has_a_study(network, tmp_path):
    series = tmp_path / "study" / "series"
    series.mkdir(parents=True)
    assert "without DICOM files" in add(network, series.parent, "imaging").stderr

    (series / "IM1").write_bytes(dicom(StudyDescription="CT head", StudyDate="20241102"))
    result = add(network, series.parent, "imaging")

    assert "converted to 1 FHIR record" in result.stderr
    listed = network.ask("record", "list", *NORTH)["records"]
    assert [(each["category"], each["year"]) for each in listed[:2]] == [("imaging", 2024)] * 2


@pytest.fixture
def large_uploads(monkeypatch):
    monkeypatch.setitem(USUAL_SETTINGS, "record_bytes_max", 2 * RESOURCE_BYTES_MAX)


@pytest.mark.usefixtures("large_uploads")
@pytest.mark.parametrize("size_bytes", [1 << 20, pytest.param(66 << 20, marks=pytest.mark.long)])
def test_each_image_of_a_study_that_is_too_large_for_memory_is_checked(network, tmp_path, monkeypatch, size_bytes):
    if size_bytes < RESOURCE_BYTES_MAX:
        for module in (dicom_folder, large_files, service, workspace):
            monkeypatch.setattr(module, "RESOURCE_BYTES_MAX", size_bytes // 2)
        monkeypatch.setattr(service, "SMALL_BYTES_MAX", size_bytes // 4)
    name(network, "urn:oid:2.999.7|880031", "Pia", "1.2.1975")
    exclude(network, "HIV")
    image = partial(dicom, StudyDescription="CT head", StudyDate="20241102", BitsAllocated=8)
    (study := tmp_path / "study").mkdir()
    (study / "IM1").write_bytes(image(PixelData=Random(0).randbytes(size_bytes)))

    (study / "IM2").write_bytes(image(PatientName="Other^Udo", PatientBirthDate="19550403"))
    assert add(network, study, "imaging").exit_code != 0
    (study / "IM2").write_bytes(image(AdditionalPatientHistory="HIV infection"))
    assert "converted to 1 FHIR record" in add(network, study, "imaging").stderr

    listed = network.ask("record", "list", *NORTH)["records"][:2]
    assert [(each["year"], can_read(network, each["record"])) for each in listed] == [(2024, False)] * 2


def test_an_import_says_that_a_document_is_missing_or_cannot_be_read(network):
    bundle = json.loads((FILES / "letter-without-content.json").read_bytes())
    damaged = {"resourceType": "Binary", "id": "b", "data": encoded(cda().encode()[:-9])}
    bundle["entry"].append({"resource": damaged})

    said = network.run("record", "import", str(written(network, bundle)), *NORTH).stderr

    assert "the document itself is missing" in said
    assert "every exclusion applies" in said


def import_stay(network, step=1):
    bundle = json.loads((FILES / "stay-by-identifier.json").read_bytes())
    bundle["entry"] = bundle["entry"][::step]
    rows = network.ask("record", "import", str(written(network, bundle)), *NORTH)["records"]
    return next(each["record"] for each in rows if each["type"] == "Observation")


@pytest.mark.parametrize("step", [1, -1], ids=["the stay first", "the result first"])
def test_a_result_that_names_its_stay_by_identifier_is_shut_with_it(network, step):
    exclude(network, "PSY")

    assert not can_read(network, import_stay(network, step))


def test_a_review_labels_what_earlier_releases_did_not_look_into(network):
    exclude(network, "PSY", "V", "HIV", "PREGNANT")
    files = [(FILES / each).read_bytes() for each in ("letter.hl7", "ultrasound.dcm", "letter-of-another-patient.xml")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.hospital.records.ingest.service.is_convertible", lambda *_: False)
        patch.setattr("node.formats.analysis.contents._Reader._open", lambda *_: None)
        patch.setattr("node.formats.analysis.identity_keys.encounter_identifier_queries", lambda _: ())
        records = [record_of(add(network, written(network, each))) for each in (*files, letter(cda("V").encode()))]
        records.append(import_stay(network))
    assert all(can_read(network, each) for each in records)

    found = network.ask("record", "review", "--node", "north")
    network.ask("record", "review", "--correct", "--node", "north")

    assert {each["record"] for each in (*found["records"], *found["mixed_up"])} == set(records)
    listed = network.ask("record", "list", *NORTH)["records"]
    assert not any(can_read(network, each["record"]) for each in listed)
    again = network.ask("record", "review", "--node", "north")
    assert again["records"] == again["mixed_up"] == []
