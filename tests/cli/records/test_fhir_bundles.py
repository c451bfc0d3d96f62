"""Folders of FHIR R4 Bundles, as they come from anywhere."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from caretrace.protocol.codes import CATEGORIES, SENSITIVITIES
from cli.commands.record.bundle_reader import BundleError, ClassifiedResource, read_patient_bundle, read_patient_bundles
from tests.support.source_tree import ROOT

PATIENT = {"resourceType": "Patient", "name": [{"given": ["Pia", "Maria"], "family": "Nord"}]}


def bundle_in(folder: Path, *resources: Any, name: str = "bundle.json") -> Path:
    path = folder / name
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": [{"resource": each} for each in resources]}))
    return path


def only(folder: Path, resource: dict[str, Any]) -> ClassifiedResource:
    (found,) = read_patient_bundle(bundle_in(folder, PATIENT, resource)).resources
    return found


def test_what_is_sealed_are_the_bytes_of_the_bundle_to_the_last_digit_of_a_number(tmp_path: Path) -> None:
    source = b'{ "resourceType":"Observation",\n"value": 7.10, "low":1.00, "exact":0.1234567890123456789,"far":1e999}'
    bundle = b'{"resourceType":"Bundle","entry":[{"resource":%s},{"resource":%s}]}'
    path = tmp_path / "bundle.json"
    path.write_bytes(bundle % (json.dumps(PATIENT).encode(), source))

    (resource,) = read_patient_bundle(path).resources

    assert resource.content == source


def test_words_of_a_bundle_cannot_move_a_terminals_cursor_or_begin_a_line(tmp_path: Path) -> None:
    words = {"code": {"text": "\x1b]0;pwned\x07 high\nfake: line"}, "meta": {"security": [{"code": "\x07"}]}}

    resource = only(tmp_path, {"resourceType": "Obs\x1b[2J", **words})

    assert (resource.title, resource.type, resource.labels) == ("?]0;pwned? high fake: line", "Obs?[2J", ("?",))


def test_a_resource_of_no_type_is_kept_as_it_is_and_half_a_character_is_no_json(tmp_path: Path) -> None:
    path = tmp_path / "bundle.json"
    bundle = b'{"resourceType":"Bundle","entry":[{"resource":{"resourceType":"Patient"}},{"resource":%s}]}'

    path.write_bytes(bundle % b'{"resourceType":["x"]}')
    assert [resource.content for resource in read_patient_bundle(path).resources] == [b'{"resourceType":["x"]}']

    path.write_bytes(bundle % b'{"resourceType":"Observation","code":{"text":"\\ud800"}}')
    with pytest.raises(BundleError, match="is not JSON"):
        read_patient_bundle(path)


def test_a_bundle_gives_its_patient_its_physician_and_every_clinical_resource(tmp_path: Path) -> None:
    physician = {"resourceType": "Practitioner", "name": [{"given": ["Ada"]}]}
    condition = {"resourceType": "Condition", "code": {"text": "Asthma"}, "onsetDateTime": "2019-04-03T10:00:00Z"}
    elsewhere = {"resourceType": "Organization", "name": "North"}

    bundle = read_patient_bundle(bundle_in(tmp_path, physician, elsewhere, PATIENT, condition))

    assert (bundle.petname, bundle.physician) == ("pia", "ada")
    (resource,) = bundle.resources
    assert (resource.type, resource.title, resource.category, resource.date) == (
        "Condition",
        "Asthma",
        "condition",
        "2019-04-03",
    )
    assert json.loads(resource.content) == condition


def test_labels_are_kept_as_they_stand_for_whoever_imports_them_to_judge(tmp_path: Path) -> None:
    labelled = {
        "resourceType": "Condition",
        "meta": {"security": [{"code": "PSY"}, {"code": "HTEST"}, {"system": "x"}]},
    }

    assert only(tmp_path, labelled).labels == ("PSY", "HTEST")
    assert only(tmp_path, {"resourceType": "Condition", "meta": {"security": {"code": "R"}}}).labels == ("R",)
    assert only(tmp_path, {"resourceType": "Condition", "meta": "none"}).labels == ()


def test_what_lies_in_a_resource_labels_it_too_and_labels_of_the_whole_hold_for_all_that_may_be_meant(
    tmp_path: Path,
) -> None:
    def labelled(*codes: str) -> dict[str, Any]:
        return {"meta": {"security": [{"code": code} for code in codes]}}

    nested = {"resourceType": "Bundle", "entry": [{"resource": {"resourceType": "Condition", **labelled("HIV")}}]}
    plain = {"resourceType": "Condition"}
    entries = [{"resource": each} for each in (PATIENT, nested, plain)]
    path = tmp_path / "bundle.json"
    path.write_text(json.dumps({"resourceType": "Bundle", **labelled("HIV", "PSY"), "entry": entries}))

    assert [resource.labels for resource in read_patient_bundle(path).resources] == [("HIV", "PSY"), ("PSY",)]


def letter(**fields: Any) -> dict[str, Any]:
    content = [{"attachment": {"contentType": "application/pdf", "url": "https://kis.example/fhir/Binary/b"}}]
    return {"resourceType": "DocumentReference", "id": "d", "content": content, **fields}


def test_a_letter_and_its_pdf_are_one_record_with_the_labels_of_both(tmp_path: Path) -> None:
    pdf = {"resourceType": "Binary", "id": "b", "contentType": "application/pdf", "data": "eA=="}
    pdf["meta"] = {"security": [{"code": "HIV"}]}
    genetic = letter(
        type={"coding": [{"code": "51969-4"}]}, securityLabel=[{"coding": [{"code": "PSY"}]}], date="2019-01-02"
    )

    (found,) = read_patient_bundle(bundle_in(tmp_path, PATIENT, pdf, genetic)).resources

    assert json.loads(found.content)["content"] == [{"attachment": {"contentType": "application/pdf", "data": "eA=="}}]
    assert (found.classification.categories, {*found.classification.labels}, found.classification.days) == (
        ("genetics",),
        {"HIV", "PSY"},
        "2019-01-02",
    )
    assert not read_patient_bundle(bundle_in(tmp_path, PATIENT, pdf, letter(docStatus="entered-in-error"))).resources


def test_a_binary_that_names_its_letter_is_filed_like_it_and_two_that_name_each_other_as_documents(
    tmp_path: Path,
) -> None:
    def binary(name: str, whole: str) -> dict[str, Any]:
        return {"resourceType": "Binary", "id": name, "securityContext": {"reference": whole}}

    labelled = letter(meta={"security": [{"code": "HIV"}]})
    entries = (binary("x", "DocumentReference/d"), labelled, binary("y", "Binary/z"), binary("z", "Binary/y"))

    found = {
        each.name: each.classification for each in read_patient_bundle(bundle_in(tmp_path, PATIENT, *entries)).resources
    }

    assert found["Binary/x"].labels == ("HIV",)
    assert found["Binary/y"].categories == found["Binary/z"].categories == ("document",)


def test_results_take_over_the_labels_and_genetics_of_their_report_through_every_panel(tmp_path: Path) -> None:
    report = {
        "resourceType": "DiagnosticReport",
        "category": [{"coding": [{"code": "GE"}]}],
        "meta": {"security": [{"code": "TBOO"}, {"code": "N"}]},
        "result": [{"reference": "Observation/panel"}],
    }
    members = {"panel": "one", "one": "panel", "alone": "one"}
    results = [
        {"resourceType": "Observation", "id": name, "hasMember": [{"reference": f"Observation/{member}"}]}
        for name, member in members.items()
    ]

    found = {
        each.name: each.classification
        for each in read_patient_bundle(bundle_in(tmp_path, PATIENT, *results, report)).resources
    }

    for name in ("Observation/panel", "Observation/one"):
        assert (found[name].categories, found[name].labels) == (("genetics", "laboratory"), ("TBOO",))
    assert (found["Observation/alone"].categories, found["Observation/alone"].labels) == (("laboratory",), ())


def test_a_prescription_is_labelled_like_the_medicine_and_a_result_like_its_report_but_not_like_its_letter(
    tmp_path: Path,
) -> None:
    entries = (
        {"resourceType": "Medication", "id": "m", "code": {"text": "Biktarvy"}},
        {"resourceType": "MedicationRequest", "id": "r", "medicationReference": {"reference": "Medication/m"}},
        {"resourceType": "Observation", "id": "o", "valueString": "reactive"},
        {
            "resourceType": "DiagnosticReport",
            "code": {"text": "HIV 1+2 Ab"},
            "result": [{"reference": "Observation/o"}],
        },
        {"resourceType": "Condition", "id": "c", "code": {"text": "Pneumonia"}},
        {
            "resourceType": "Composition",
            "section": [{"text": {"div": "<div>HIV infection</div>"}, "entry": [{"reference": "Condition/c"}]}],
        },
    )

    found = {
        each.type: each.classification.labels
        for each in read_patient_bundle(bundle_in(tmp_path, PATIENT, *entries)).resources
    }

    assert found == dict.fromkeys(found, ("HIV",)) | {"Condition": ()}


def test_entries_of_a_confidential_document_are_confidential_but_keep_their_categories(tmp_path: Path) -> None:
    section = {"title": "Genetics", "section": [{"entry": [{"reference": "Condition/c"}]}]}
    document = {"resourceType": "Composition", "confidentiality": "V", "section": [section]}

    found = read_patient_bundle(
        bundle_in(tmp_path, PATIENT, document, {"resourceType": "Condition", "id": "c"})
    ).resources

    assert [(each.classification.categories, each.classification.labels) for each in found] == [
        (("genetics", "document"), ("V",)),
        (("condition",), ("V",)),
    ]


def test_more_sensitivities_than_a_record_has_are_refused_before_anything_is_sealed(tmp_path: Path) -> None:
    labels = [{"code": code} for code in list(SENSITIVITIES)[:17]]

    with pytest.raises(BundleError, match="more than 16 sensitivities"):
        only(tmp_path, {"resourceType": "Condition", "meta": {"security": labels}})


def test_a_resource_nested_deeper_than_anybody_reads_is_refused_or_read_whole(tmp_path: Path) -> None:
    bundle = b'{"resourceType":"Bundle","entry":[{"resource":{"resourceType":"Patient"}},{"resource":%s}]}'
    path = tmp_path / "bundle.json"
    labels = set()
    for levels in (100, 900, 990, 5_000):
        path.write_bytes(bundle % (b'{"x":' * levels + b'{"meta":{"security":[{"code":"PSY"}]}}' + b"}" * levels))
        with suppress(BundleError):
            labels |= {resource.labels for resource in read_patient_bundle(path).resources}

    assert labels == {("PSY",)}


def test_a_name_that_stands_twice_is_refused_since_either_might_be_read(tmp_path: Path) -> None:
    path = tmp_path / "bundle.json"
    twice = b'{"resourceType":"Condition","meta":{"security":[{"code":"PSY"}]},"meta":{}}'
    path.write_bytes(
        b'{"resourceType":"Bundle","entry":[{"resource":{"resourceType":"Patient"}},{"resource":%s}]}' % twice
    )

    with pytest.raises(BundleError, match="meta: appears twice"):
        read_patient_bundle(path)


@pytest.mark.parametrize(
    ("subject", "is_taken"),
    [
        ({"reference": "Patient/pia-1"}, True),
        ({"reference": "https://north.example/fhir/Patient/pia-1/_history/2"}, True),
        ({"reference": "urn:uuid:1"}, True),
        ({"reference": "Patient?identifier=urn%3Anorth%7C7"}, True),
        ({"reference": "Device/17"}, False),
        ({"display": "Pia"}, False),
        ({"identifier": {"system": "urn:north", "value": "7"}}, True),
        ({"identifier": {"system": "urn:north", "value": "8"}}, False),
        ({"identifier": {"system": "urn:south", "value": "7"}}, False),
        ({"reference": "Patient/max-2"}, False),
        ({"reference": "https://north.example/fhir/Patient/max-2"}, False),
        ({"reference": "urn:uuid:2"}, False),
    ],
)
@pytest.mark.parametrize("element", ["subject", "patient"])
def test_a_record_of_somebody_else_is_not_filed_under_the_bundles_patient(
    tmp_path: Path, element: str, subject: dict[str, str], is_taken: bool
) -> None:
    number = {"system": "urn:north", "value": "7"}
    patient = {"fullUrl": "urn:uuid:1", "resource": PATIENT | {"id": "pia-1", "identifier": [number]}}
    kind = {"subject": "Condition", "patient": "Immunization"}[element]
    record = {"resource": {"resourceType": kind, element: subject}}
    path = tmp_path / "bundle.json"
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": [patient, record]}))

    if is_taken:
        assert len(read_patient_bundle(path).resources) == 1
    else:
        with pytest.raises(BundleError, match="who is not the Bundle's patient"):
            read_patient_bundle(path)


@pytest.mark.parametrize(
    ("names", "file", "petname"),
    [
        ([{"given": ["Zoë"]}], "a.json", "zo"),
        ([{"family": "Nord"}, {"given": ["O'Neil 3"]}], "a.json", "oneil"),
        ([{"given": ["李"]}], "Li_42.json", "li"),
        ([], "0042.json", "patient"),
        ("Pia", "b.json", "b"),
    ],
)
def test_a_petname_is_one_that_a_file_may_have(tmp_path: Path, names: object, file: str, petname: str) -> None:
    path = bundle_in(tmp_path, {"resourceType": "Patient", "name": names}, name=file)

    assert read_patient_bundle(path).petname == petname


def test_a_file_that_is_no_bundle_of_one_patient_is_refused_and_named(tmp_path: Path) -> None:
    path = tmp_path / "x.json"
    for content in (b"", b"\xff", b"[]", b'{"resourceType": "Patient"}', b'{"resourceType": "Bundle"}', b"[" * 100_000):
        path.write_bytes(content)
        with pytest.raises(BundleError, match=r"x\.json"):
            read_patient_bundle(path)
    bundle_in(tmp_path, PATIENT, PATIENT, name="x.json")
    with pytest.raises(BundleError, match="2 patients"):
        read_patient_bundle(path)


def test_of_a_folder_every_bundle_is_read_in_order_and_the_rest_passed_over(tmp_path: Path) -> None:
    bundle_in(tmp_path, {"resourceType": "Patient", "name": [{"given": ["Zoe"]}]}, name="2.json")
    bundle_in(tmp_path, PATIENT, name="1.json")
    (tmp_path / "0.json").write_text("{}")
    (tmp_path / "3.json").mkdir()
    (tmp_path / "notes.txt").write_text("no JSON")
    passed: list[str] = []

    bundles = read_patient_bundles(tmp_path, passed.append)

    assert [bundle.petname for bundle in bundles] == ["pia", "zoe"]
    assert [Path(words.split()[0]).name for words in passed] == ["0.json", "3.json"]


def test_a_folder_without_bundles_is_refused_and_named(tmp_path: Path) -> None:
    for folder in (tmp_path, tmp_path / "nowhere"):
        with pytest.raises(BundleError, match=str(folder)) as refused:
            read_patient_bundles(folder, lambda _: None)
        assert refused.value.code == "input.no_bundle"


def test_the_patients_of_the_demo_are_whole() -> None:
    bundles = read_patient_bundles(ROOT / "cli" / "patients", lambda _: None)

    assert len(bundles) == 4
    assert all({"laboratory", "condition"} <= {each.category for each in bundle.resources} for bundle in bundles)


field_names = st.sampled_from(["coding", "code", "text", "display", "security", "given", "category", "x"])
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(field_names, inner, max_size=4),
    max_leaves=12,
)


@settings(max_examples=50)
@given(st.dictionaries(st.sampled_from(["category", "code", "meta", "type", "issued", "date"]), json_values))
def test_whatever_a_resource_holds_it_is_read_or_refused(
    tmp_path_factory: pytest.TempPathFactory, fields: dict[str, Any]
) -> None:
    folder = tmp_path_factory.getbasetemp()

    resource = only(folder, {"resourceType": "Observation", **fields})

    assert resource.category in CATEGORIES
    assert len(resource.title) <= 60
