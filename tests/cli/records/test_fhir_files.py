"""FHIR files as people have them: in any usual encoding, as lines, as folders, as answers of a search."""

import gzip
import json
import re
from pathlib import Path
from typing import Any

import pytest

from cli.commands.record.bundle_reader import BundleError, read_patient_bundle
from node.formats.analysis.identity_keys import deduplication_keys_of
from node.formats.fhir.file_formats import xml_to_resource

PATIENT = {"resourceType": "Patient", "id": "k-100", "name": [{"given": ["Ives"], "family": "Tännler"}]}
HAY_FEVER = {"resourceType": "Condition", "subject": {"reference": "Patient/k-100"}, "code": {"text": "Heuschnüpfen"}}


def bundle(*resources: dict[str, Any]) -> str:
    entries = [{"resource": each} for each in resources]
    return json.dumps({"resourceType": "Bundle", "type": "searchset", "entry": entries}, ensure_ascii=False)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_a_file_is_read_in_its_encoding_and_sealed_as_utf_8(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "b.json"
    path.write_bytes(bundle(PATIENT, HAY_FEVER).encode(encoding))

    read = read_patient_bundle(path)

    assert [json.loads(each.content) for each in read.resources] == [HAY_FEVER]
    assert not read.notes


def test_lines_of_a_bulk_export_are_read_alone_and_as_a_folder(tmp_path: Path) -> None:
    lines = json.dumps(HAY_FEVER) + "\n\n" + json.dumps(HAY_FEVER | {"code": {"text": "Migräne"}}) + "\n"
    (tmp_path / "Condition.ndjson").write_text(lines)
    (tmp_path / "Patient.ndjson").write_text(json.dumps(PATIENT))

    alone = read_patient_bundle(tmp_path / "Condition.ndjson")
    folder = read_patient_bundle(tmp_path)

    assert [each.title for each in alone.resources] == [each.title for each in folder.resources]
    assert [each.title for each in folder.resources] == ["Heuschnüpfen", "Migräne"]
    assert folder.petname == "ives"


def test_a_line_may_be_a_bundle(tmp_path: Path) -> None:
    path = tmp_path / "export.ndjson"
    path.write_text(f"{bundle(PATIENT, HAY_FEVER)}\n{bundle(HAY_FEVER | {'id': '2'})}\n")

    assert [each.type for each in read_patient_bundle(path).resources] == ["Condition"] * 2


def test_names_in_capitals_mean_the_same(tmp_path: Path) -> None:
    (tmp_path / "LAB.NDJSON").write_text(f"{json.dumps(PATIENT)}\n{json.dumps(HAY_FEVER)}\n")
    (tmp_path / "MORE.JSON").write_text(bundle(PATIENT, HAY_FEVER))

    assert len(read_patient_bundle(tmp_path).resources) == 2


CDA = """<?xml version="1.0" encoding="ISO-8859-1"?><ClinicalDocument xmlns="urn:hl7-org:v3">
<code code="34133-9" displayName="{title}"/><effectiveTime value="20240502"/>
<recordTarget><patientRole><id root="1.2.3" extension="{number}"/>
<patient><name><given>Ives</given><family>Tännler</family></name><birthTime value="19610402"/></patient>
</patientRole></recordTarget></ClinicalDocument>"""


def test_cda_documents_of_one_patient_are_read_alone_and_as_a_folder(tmp_path: Path) -> None:
    for title in ("Discharge summary", "Referral"):
        (tmp_path / f"{title}.xml").write_text(CDA.format(title=title, number=77), encoding="latin-1")

    read = read_patient_bundle(tmp_path)
    alone = read_patient_bundle(tmp_path / "Referral.xml")

    assert read.person == "Ives Tännler, born 1961-04-02, number 77"
    assert read.numbers == alone.numbers == ("urn:oid:1.2.3|77",)
    assert [(each.title, each.date) for each in read.resources] == [
        ("Discharge summary", "2024-05-02"),
        ("Referral", "2024-05-02"),
    ]
    (tmp_path / "another.xml").write_text(CDA.format(title="Letter", number=78), encoding="latin-1")
    with pytest.raises(BundleError, match="contains 2 patients"):
        read_patient_bundle(tmp_path)


def test_other_xml_is_refused_by_name(tmp_path: Path) -> None:
    (tmp_path / "b.xml").write_text("<html></html>")

    with pytest.raises(BundleError, match="neither FHIR nor a CDA document"):
        read_patient_bundle(tmp_path)


def test_the_warning_of_a_server_is_a_note_and_no_record(tmp_path: Path) -> None:
    warning = {"resourceType": "OperationOutcome", "issue": [{"diagnostics": "some entries were held back"}]}
    path = tmp_path / "b.json"
    path.write_text(bundle(PATIENT, HAY_FEVER, warning))

    read = read_patient_bundle(path)

    assert [each.type for each in read.resources] == ["Condition"]
    assert read.notes == ("the server that wrote the file says: some entries were held back",)


def test_what_a_history_says_was_deleted_is_named(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    deleted = {"request": {"method": "DELETE", "url": "Condition/5"}, "response": {"status": "204"}}
    entries = [
        {"resource": PATIENT},
        deleted,
        {"resource": HAY_FEVER, "request": {"method": "PUT", "url": "Condition/6"}},
    ]
    path.write_text(json.dumps({"resourceType": "Bundle", "type": "history", "entry": entries}))

    read = read_patient_bundle(path)

    assert [each.title for each in read.resources] == ["Heuschnüpfen"]
    assert read.notes == ("Condition/5 was deleted in the system that wrote the file; a record of it is not changed",)


def test_a_search_result_without_a_patient_entry_is_taken_if_all_of_it_names_one_patient(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    path.write_text(bundle(HAY_FEVER, HAY_FEVER))
    assert len(read_patient_bundle(path).resources) == 2

    path.write_text(bundle(HAY_FEVER, HAY_FEVER | {"subject": {"reference": "Patient/k-200"}}))
    with pytest.raises(BundleError, match="2 patients"):
        read_patient_bundle(path)


def test_records_that_name_their_patient_by_a_number_alone_are_taken_if_it_is_the_same(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    numbers = [{"system": "urn:oid:2.999.1", "value": value} for value in ("N-1", "N-2", "N-3")]
    by_number = HAY_FEVER | {"subject": {"identifier": numbers[0]}}
    person = {"resourceType": "Patient", "id": "p", "identifier": numbers[:2]}
    by_contained = HAY_FEVER | {"subject": {"reference": "#p"}, "contained": [person]}
    path.write_text(bundle(by_number, by_contained))

    read = read_patient_bundle(path)

    assert (len(read.resources), read.numbers) == (2, ("urn:oid:2.999.1|N-1",))
    path.write_text(bundle(by_number, HAY_FEVER | {"subject": {"identifier": numbers[2]}}))
    with pytest.raises(BundleError, match="2 patients"):
        read_patient_bundle(path)


def test_a_patient_without_an_id_has_that_of_the_entrys_address(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    patient = {"fullUrl": "http://ehr.example/fhir/Patient/k-100", "resource": {"resourceType": "Patient"}}
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": [patient, {"resource": HAY_FEVER}]}))

    assert len(read_patient_bundle(path).resources) == 1


def test_a_file_with_another_persons_record_is_refused_whole(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    path.write_text(bundle(PATIENT, HAY_FEVER, HAY_FEVER | {"subject": {"display": "somebody else"}}))

    with pytest.raises(BundleError, match=r"Condition\.subject: somebody else is not provably this patient"):
        read_patient_bundle(path)


def test_resources_without_a_bundle_are_read_whatever_their_file_is_called(tmp_path: Path) -> None:
    (tmp_path / "Patient.json").write_text(json.dumps(PATIENT, indent=2))
    (tmp_path / "Condition-1.json").write_text(json.dumps(HAY_FEVER, indent=2))
    (tmp_path / "Condition.json").write_text(f"{json.dumps(HAY_FEVER)}\n{json.dumps(HAY_FEVER)}\n")

    assert len(read_patient_bundle(tmp_path / "Condition-1.json").resources) == 1
    assert len(read_patient_bundle(tmp_path / "Condition.json").resources) == 2
    folder = read_patient_bundle(tmp_path)
    assert (folder.petname, len(folder.resources)) == ("ives", 3)


def test_a_file_that_is_not_json_says_where_it_breaks(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    path.write_text('{"resourceType": "Bundle",?}')

    with pytest.raises(BundleError, match="line 1 column 27"):
        read_patient_bundle(path)


XML = """<Bundle xmlns="http://hl7.org/fhir"><entry><fullUrl value="urn:uuid:1"/><resource><Patient>
    <id value="k-100"/><name><given value="Ives"/></name></Patient></resource></entry><entry><resource><Condition>
    <subject><reference value="{who}"/></subject><code><text value="HIV"/></code></Condition></resource></entry>
    <entry><fullUrl value="urn:uuid:2"/><resource><Binary><contentType value="text/plain"/></Binary></resource></entry>
    <entry><resource><DocumentReference><subject><reference value="urn:uuid:1"/></subject>
    <securityLabel><coding><code value="PSY"/></coding></securityLabel>
    <content><attachment><url value="urn:uuid:2"/></attachment></content></DocumentReference></resource></entry>
    </Bundle>"""


def test_a_bundle_in_xml_is_filed_like_one_in_json(tmp_path: Path) -> None:
    path = tmp_path / "b.xml"
    path.write_text(XML.format(who="urn:uuid:1"))

    read = read_patient_bundle(path)

    assert read.petname == "ives"
    assert [(each.type, each.classification.labels) for each in read.resources] == [
        ("Condition", ("HIV",)),
        ("Binary", ("PSY",)),
        ("DocumentReference", ("PSY",)),
    ]
    path.write_text(XML.format(who="Patient/another"))
    with pytest.raises(BundleError, match="not provably this patient"):
        read_patient_bundle(path)


@pytest.mark.parametrize(
    ("resource", "categories", "days"),
    [
        ({"resourceType": "Sequence"}, ("genetics",), None),
        ({"resourceType": "GenomicStudy"}, ("genetics",), None),
        ({"resourceType": "MedicationOrder", "dateWritten": "2019-03-01"}, ("medication",), "2019-03-01"),
        ({"resourceType": "ImagingManifest"}, ("imaging",), None),
        ({"resourceType": "Procedure", "occurrenceDateTime": "2019-05-06"}, ("procedure",), "2019-05-06"),
        (
            {"resourceType": "Encounter", "actualPeriod": {"start": "2019", "end": "2019"}},
            ("note",),
            "2019-01-01/2019-12-31",
        ),
    ],
)
def test_resources_of_other_fhir_versions_are_filed_like_those_of_r4(
    tmp_path: Path, resource: dict[str, Any], categories: tuple[str, ...], days: str | None
) -> None:
    path = tmp_path / "b.json"
    for name in ("subject", "patient"):
        path.write_text(bundle(PATIENT, resource | {name: {"reference": "Patient/k-100"}}))
        (filed,) = (each.classification for each in read_patient_bundle(path).resources)
        assert (filed.categories, filed.days) == (categories, days)
        path.write_text(bundle(PATIENT, resource | {name: {"reference": "Patient/another"}}))
        with pytest.raises(BundleError, match="not provably this patient"):
            read_patient_bundle(path)


def test_several_searches_in_one_answer_and_plain_lists_are_taken_resource_by_resource(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    answers = json.loads(bundle(PATIENT, json.loads(bundle(HAY_FEVER, HAY_FEVER | {"id": "2"})))) | {
        "type": "batch-response"
    }

    for content in (answers, [PATIENT, HAY_FEVER, HAY_FEVER | {"id": "2"}]):
        path.write_text(json.dumps(content))
        assert [each.type for each in read_patient_bundle(path).resources] == ["Condition"] * 2


def test_the_labels_of_each_answer_hold_for_what_it_may_mean(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    answer = json.loads(bundle(HAY_FEVER)) | {"meta": {"security": [{"code": "PSY"}]}}
    path.write_text(bundle(PATIENT, answer))

    assert [each.labels for each in read_patient_bundle(path).resources] == [("PSY",)]


def test_a_file_that_is_not_all_says_so(tmp_path: Path) -> None:
    path = tmp_path / "b.json"
    path.write_text(json.dumps(json.loads(bundle(PATIENT, HAY_FEVER)) | {"link": [{"relation": "next", "url": "x:y"}]}))
    assert [note for note in read_patient_bundle(path).notes if "other pages" in note]
    path.write_bytes(gzip.compress(path.read_bytes()))
    with pytest.raises(BundleError, match="compressed"):
        read_patient_bundle(path)


def test_a_prescription_keeps_its_prescribers_name_and_is_the_same_record_as_without_it(tmp_path: Path) -> None:
    order = {"resourceType": "MedicationRequest", "id": "a", "subject": {"reference": "Patient/p"}}
    orders = [
        order | {"requester": {"reference": "PractitionerRole/r", "type": "PractitionerRole"}},
        order | {"id": "b", "requester": {"reference": "Practitioner/d", "display": "the locum"}},
    ]
    people = [
        {"resourceType": "Patient", "id": "p"},
        {"resourceType": "PractitionerRole", "id": "r", "practitioner": {"reference": "Practitioner/d"}},
        {"resourceType": "Practitioner", "id": "d", "name": [{"prefix": ["Dr."], "given": ["Zoë"], "family": "Moor"}]},
    ]
    path = tmp_path / "orders.json"
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": [{"resource": each} for each in people + orders]}))

    read = read_patient_bundle(path).resources

    assert [json.loads(each.content)["requester"]["display"] for each in read] == ["Dr. Zoë Moor", "the locum"]
    assert [each.facts for each in read] == [deduplication_keys_of(each) for each in orders]


@pytest.mark.parametrize("prefix", ["", "f:"])
def test_a_prescription_in_xml_keeps_its_prescribers_name_too(tmp_path: Path, prefix: str) -> None:
    person = '<Practitioner><id value="d"/><name><family value="Zoë &amp; Moor"/></name></Practitioner>'
    order = '<MedicationRequest><id value="a"/><subject><reference value="Patient/p"/></subject>'
    order += '<requester><reference value="Practitioner/d" />\n</requester></MedicationRequest>'
    read = []
    for resources in ([person, order], [order]):
        entries = "".join(f"<entry><resource>{each}</resource></entry>" for each in resources)
        text = f'<Bundle xmlns{":f" if prefix else ""}="http://hl7.org/fhir">{entries}</Bundle>'
        (tmp_path / "orders.xml").write_text(re.sub("(</?)", rf"\1{prefix}", text))
        read += read_patient_bundle(tmp_path / "orders.xml").resources

    assert [xml_to_resource(each.content)["requester"].get("display") for each in read] == ["Zoë & Moor", None]
    assert read[0].facts == read[1].facts
