"""How FHIR R4 resources are filed: whose, of which categories, from when, how sensitive."""

import json
from typing import Any

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis.classification import (
    BEGUN,
    LABEL_GUESSES,
    STRICTEST_FIRST,
    Classification,
    classify_resource,
)
from node.formats.fhir.elements import FIRST_DAY, R4_TYPES, FhirError
from node.formats.fhir.patient_matching import PatientReferenceMatcher, patient_identifiers_in

V2_0074 = "http://terminology.hl7.org/CodeSystem/v2-0074"
US_CORE = "http://hl7.org/fhir/us/core/CodeSystem/us-core-observation-category"
ACT_CODE = "http://terminology.hl7.org/CodeSystem/v3-ActCode"
INLINE_LABEL = "http://hl7.org/fhir/uv/security-label-ds4p/StructureDefinition/extension-inline-sec-label"
OBSERVATION_CATEGORY = "http://terminology.hl7.org/CodeSystem/observation-category"
IVES = PatientReferenceMatcher(frozenset({"k-100"}), identifiers=frozenset({("urn:kis", "77-0001")}))
OWN = {"reference": "Patient/k-100"}
OTHER = {"reference": "Patient/k-200"}


def filed(kind: str, **fields: Any) -> Classification:
    return classify_resource({"resourceType": kind, "subject": OWN, **fields}, IVES, 2027)


def stated(*codes: str, system: str = V2_0074) -> dict[str, Any]:
    return {"category": [{"coding": [{"system": system, "code": code}]} for code in codes]}


def placed(path: str, value: Any) -> dict[str, Any]:
    """Return a value at a path of FHIR's definitions."""
    name, _, rest = path.partition(".")
    return {name: [placed(rest, value)] if rest else value}


def test_a_genetic_laboratory_result_has_both_categories_and_genetics_decides() -> None:
    assert filed("Observation", **stated("laboratory", "GE")).categories == ("genetics", "laboratory")


@pytest.mark.parametrize(
    ("kind", "fields", "categories"),
    [
        ("DiagnosticReport", stated("MB"), ("laboratory",)),
        ("DiagnosticReport", stated("RAD"), ("imaging",)),
        ("DiagnosticReport", stated("CG"), ("genetics",)),
        ("DiagnosticReport", stated("LP29684-5", system="http://loinc.org"), ("imaging",)),
        ("Observation", stated("vital-signs", system=OBSERVATION_CATEGORY), ("vital-signs",)),
        ("Observation", stated("social-history", system=OBSERVATION_CATEGORY), ("note",)),
        ("Observation", stated("clinical-test", system=US_CORE), ("procedure",)),
        ("Observation", {"category": {"coding": {"code": "Laboratory"}}}, ("laboratory",)),
        ("Observation", {"code": {"coding": [{"code": "8867-4"}]}}, ("vital-signs",)),
        ("Observation", {"code": {"coding": [{"code": "48018-6"}]}, **stated("LAB")}, ("genetics", "laboratory")),
        ("DocumentReference", {"type": {"coding": [{"code": "18748-4"}]}}, ("imaging",)),
        ("DiagnosticReport", {"code": {"coding": [{"code": "36643-5"}]}}, ("imaging",)),
        ("DiagnosticReport", {"code": {"coding": [{"code": "36643-5"}]}, **stated("LAB")}, ("laboratory", "imaging")),
        ("DocumentReference", {"type": {"coding": [{"code": "68660-0"}]}}, ("genetics",)),
        ("DocumentReference", {}, ("document",)),
        ("DocumentReference", {"type": {"coding": [{"code": "11502-2"}]}}, ("laboratory",)),
        ("Composition", {"section": [{"code": {"coding": [{"code": "10160-0"}]}}]}, ("medication", "document")),
        (
            "Composition",
            {"section": [{"section": [{"code": {"coding": [{"code": "48765-2"}]}}]}]},
            ("allergy", "document"),
        ),
        ("Observation", {"code": {"coding": [{"code": "405824009"}]}, **stated("LAB")}, ("genetics", "laboratory")),
        ("Procedure", stated("363679005", system="http://snomed.info/sct"), ("procedure", "imaging")),
        ("Immunization", {"patient": OWN}, ("immunization",)),
        ("MolecularSequence", {"patient": OWN}, ("genetics",)),
        ("DiagnosticReport", {"contained": [{"resourceType": "Observation", **stated("GE")}], **stated("LAB")}, None),
    ],
)
def test_categories_follow_from_codings_loinc_the_type_and_what_lies_within(
    kind: str, fields: dict[str, Any], categories: tuple[str, ...] | None
) -> None:
    assert filed(kind, **fields).categories == (categories or ("genetics", "laboratory"))


@pytest.mark.parametrize(
    ("kind", "name", "categories"),
    [
        ("Observation", "SARS-CoV-2 PCR", ("laboratory",)),
        ("DiagnosticReport", "Blutbild", ("laboratory",)),
        ("Observation", "Norovirus RNA by Molecular genetics method", ("laboratory",)),
        ("Observation", "BRCA1 Sequenzierung", ("genetics", "laboratory")),
        ("DiagnosticReport", "Röntgen Thorax", ("imaging",)),
        ("DiagnosticReport", "Chest X-ray 2 views", ("imaging",)),
        ("Observation", "CT DNA (PCR)", ("laboratory",)),
    ],
)
def test_a_result_without_a_category_is_filed_by_its_name_or_as_laboratory_and_says_so(
    kind: str, name: str, categories: tuple[str, ...]
) -> None:
    result = filed(kind, code={"text": name}, effectiveDateTime="2025-02-03")

    assert result.categories == categories
    assert len(result.guesses) == 1


@pytest.mark.parametrize(
    "fields",
    [
        {"code": {"text": "Molekulargenetische Untersuchung CFTR"}},
        {"code": {"coding": [{"display": "F5 gene p.Arg506Gln [Presence] in Blood by Molecular genetics method"}]}},
        {"code": {"text": "Apolipoprotein E genotype"}},
        {"category": [{"text": "Human genetics"}]},
        {"valueCodeableConcept": {"coding": [{"code": "1", "display": "BRCA1 gene mutation positive"}]}},
        {"component": [{"code": {"text": "Mutation"}, "valueString": "BRCA2, pathogenic"}]},
        {"conclusion": "Heterozygous BRCA1 mutation"},
        {"section": [{"title": "Génétique"}]},
        {"code": {"coding": [{"system": "http://hl7.org/fhir/sid/icd-10-cm", "code": "Z15.01"}]}},
    ],
)
@pytest.mark.parametrize("kind", ["Observation", "Composition", "Condition"])
def test_genetics_is_found_in_names_results_sections_and_diagnoses(kind: str, fields: dict[str, Any]) -> None:
    assert "genetics" in filed(kind, **fields).categories


@pytest.mark.parametrize(
    "fields",
    [
        {"code": {"text": "Hepatitis C virus genotype"}},
        {"code": {"text": "HCV Genotyp"}},
        {"code": {"text": "Generic drug"}, "performer": [{"display": "Institute of Human Genetics"}]},
    ],
)
def test_genotypes_of_viruses_and_the_names_of_laboratories_are_no_genetics(fields: dict[str, Any]) -> None:
    assert filed("Observation", **fields).categories == ("laboratory",)


def test_a_document_named_after_an_imaging_study_has_both_categories() -> None:
    assert filed("DocumentReference", type={"text": "MRT Schädel"}).categories == ("imaging", "document")


@pytest.mark.parametrize(
    ("kind", "fields", "label"),
    [
        ("DocumentReference", {"securityLabel": [{"coding": [{"system": ACT_CODE, "code": "PSY"}]}]}, "PSY"),
        ("DocumentReference", {"securityLabel": [{"code": "PSY"}]}, "PSY"),
        ("Composition", {"confidentiality": "V"}, "V"),
        ("Condition", {"note": [{"extension": [{"url": INLINE_LABEL, "valueCoding": {"code": "PSY"}}]}]}, "PSY"),
        ("Observation", {"meta": {"security": [{"system": ACT_CODE, "code": "hiv"}]}}, "HIV"),
        ("DiagnosticReport", {"contained": [{"resourceType": "Composition", "confidentiality": "R"}]}, "R"),
    ],
)
def test_labels_count_wherever_fhir_puts_them(kind: str, fields: dict[str, Any], label: str) -> None:
    assert filed(kind, **fields).labels == (label,)


def test_a_label_without_a_code_is_named_by_its_words() -> None:
    result = filed("Observation", meta={"security": [{"display": "HIV/AIDS information sensitivity"}]})

    assert result.labels_left_out == ("HIV/AIDS information sensitivity",)


@pytest.mark.parametrize(
    ("fields", "label"),
    [
        ({"code": {"text": "HIV 1+2 Ab"}}, "HIV"),
        ({"code": {"coding": [{"system": "http://hl7.org/fhir/sid/icd-10", "code": "F32.1"}]}}, "PSY"),
        ({"type": {"coding": [{"display": "Psychiatry Consult note"}]}}, "PSY"),
        ({"code": {"coding": [{"system": "http://fhir.de/CodeSystem/bfarm/icd-10-gm", "code": "F10.2"}]}}, "ETHUD"),
    ],
)
def test_a_resource_without_a_label_gets_that_of_its_topic_and_says_so(fields: dict[str, Any], label: str) -> None:
    unlabelled = filed("Condition", onsetDateTime="2020", **fields)
    restricted = filed("Condition", onsetDateTime="2020", meta={"security": [{"code": "R"}]}, **fields)
    labelled = filed("Condition", onsetDateTime="2020", meta={"security": [{"code": label}]}, **fields)

    assert (unlabelled.labels, unlabelled.guessed_labels) == ((label,), (label,))
    assert unlabelled.guesses == restricted.guesses == (LABEL_GUESSES[label],)
    assert restricted.labels == ("R", label)
    assert (labelled.labels, labelled.guesses) == ((label,), ())


def test_a_label_that_says_more_needs_no_other_beside_it() -> None:
    heroin = {"code": {"text": "Heroin, substance abuse"}}

    assert filed("Condition", **heroin).labels == ("OPIOIDUD",)
    assert filed("Condition", meta={"security": [{"code": "OPIOIDUD"}]}, **heroin).guessed_labels == ()
    assert filed("Condition", meta={"security": [{"code": "ETH"}]}, **heroin).labels == ("ETH", "OPIOIDUD")


def test_a_patient_is_named_by_every_number_in_a_bundle_and_in_what_lies_in_a_resource() -> None:
    person = {"resourceType": "Patient", "id": "p", "identifier": [{"system": "urn:kis", "value": "77-0002"}]}
    contained = {"resourceType": "Condition", "subject": {"reference": "#p"}, "contained": [person]}
    inner = {"resourceType": "Bundle", "entry": [{"resource": person}, {"resource": {"resourceType": "Condition"}}]}

    assert patient_identifiers_in(contained) == ("urn:kis|77-0002",)
    assert set(patient_identifiers_in({"resourceType": "Bundle", "entry": [{"resource": inner}]})) == {
        "|p",
        "urn:kis|77-0002",
    }


def test_a_report_is_also_about_the_days_of_the_results_that_lie_in_it() -> None:
    old = {"resourceType": "Observation", "effectiveDateTime": "2009-05-05"}

    assert filed("DiagnosticReport", effectiveDateTime="2022-02-02", contained=[old]).days == "2009-05-05/2022-02-02"
    assert filed("DiagnosticReport", contained=[old]).days is None


@pytest.mark.parametrize(
    ("kind", "fields", "first", "last"),
    [
        (
            "Procedure",
            {"performedPeriod": {"start": "2019-05-06T09:00:00+02:00", "end": "2019-05-07"}},
            "05-06",
            "05-07",
        ),
        ("Procedure", {"performedDateTime": "2019-05-09"}, "05-09", "05-09"),
        ("ImagingStudy", {"started": "2019-05-02T10:00:00+02:00"}, "05-02", "05-02"),
        ("Encounter", {"period": {"start": "2019-05-05", "end": "2019-05-10"}}, "05-05", "05-10"),
        ("Observation", {"effectivePeriod": {"start": "2019-06", "end": "2019-06"}}, "06-01", "06-30"),
        ("Observation", {"effectiveTiming": {"event": ["2019-03-02", "2019-02-01"]}}, "02-01", "03-02"),
        ("Condition", {"onsetDateTime": "2019", "recordedDate": "2024-03-11"}, "01-01", "12-31"),
        ("Specimen", {"collection": {"collectedDateTime": "2019-02"}}, "02-01", "02-28"),
        ("ImagingStudy", {"series": [{"started": "2019-05-02"}, {"started": "2019-05-03"}]}, "05-02", "05-03"),
        ("AllergyIntolerance", {"lastOccurrence": "2019-05-02", "recordedDate": "2026-01-01"}, "05-02", "05-02"),
    ],
)
def test_the_clinical_date_is_read_wherever_its_type_has_it(
    kind: str, fields: dict[str, Any], first: str, last: str
) -> None:
    result = filed(kind, **fields)

    assert (result.first_day, result.last_day) == (f"2019-{first}", f"2019-{last}")


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("Condition", {"onsetAge": {"value": 17, "unit": "a"}, "abatementDateTime": "2026-01-01"}),
        ("Condition", {"onsetString": "in childhood", "recordedDate": "2026-01-01"}),
        ("Immunization", {"occurrenceString": "about 1985", "recorded": "2026-01-01"}),
    ],
)
def test_what_began_at_an_age_or_in_words_may_have_begun_on_any_day_before(kind: str, fields: dict[str, Any]) -> None:
    patient = {"patient": OWN} if kind == "Immunization" else {}

    result = filed(kind, **patient, **fields)

    assert (result.first_day, result.last_day) == (FIRST_DAY, "2026-01-01")
    assert BEGUN in result.guesses


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("Composition", {"date": "2026-02-03", "event": [{"period": {"start": "2019-05-05", "end": "2019-05-10"}}]}),
        ("DocumentReference", {"date": "2026-02-03", "content": [{"attachment": {"creation": "2019-05-05"}}]}),
    ],
)
def test_a_letter_is_also_about_the_days_that_it_tells_of(kind: str, fields: dict[str, Any]) -> None:
    assert filed(kind, **fields).days == "2019-05-05/2026-02-03"


def test_a_stay_that_goes_on_has_no_last_day_and_an_impossible_date_is_none() -> None:
    assert filed("Encounter", period={"start": "2026-05-05"}).last_day == "9999-12-31"
    for text in ("yesterday", "2023-02-29", "0001-01-01", "9999-12-31", "2024-W01-1", 20240501, "2024-13"):
        result = filed("Observation", effectiveDateTime=text, **stated("LAB"))
        is_placeholder = text in ("0001-01-01", "9999-12-31")
        (guess,) = result.guesses
        assert result.first_day == ""
        assert guess.startswith("it has no clinical date" if is_placeholder else "its date cannot be read")


def test_what_was_entered_in_error_is_withdrawn() -> None:
    status = {"coding": [{"code": "entered-in-error"}]}

    assert filed("Condition", verificationStatus=status).is_withdrawn
    assert filed("Observation", status="entered-in-error").is_withdrawn
    assert not filed("Observation", status="final").is_withdrawn


@pytest.mark.parametrize(
    ("kind", "elements"),
    [
        ("DocumentReference", {"content": [{"attachment": {"contentType": "application/pdf", "url": "Binary/b"}}]}),
        ("DocumentReference", {"content": [{"attachment": {"url": "Binary/b", "data": ""}}]}),
        ("DiagnosticReport", {"presentedForm": [{"url": "Binary/b"}]}),
        ("Media", {"content": {"url": "Binary/b"}}),
        ("Communication", {"payload": [{"contentAttachment": {"url": "Binary/b"}}]}),
    ],
)
def test_a_letter_that_is_only_a_link_is_missing_unless_it_came_along(kind: str, elements: dict[str, Any]) -> None:
    letter = {"resourceType": kind, "subject": OWN, **elements}
    with_it = PatientReferenceMatcher(IVES.ids, entries={"Binary/b": "Binary"})
    by_its_whole_address = json.loads(json.dumps(letter).replace("Binary/b", "https://kis.example/fhir/Binary/b"))

    assert classify_resource(letter, IVES, 2027).missing == ("Binary/b",)
    assert classify_resource(letter, with_it, 2027).missing == ()
    assert classify_resource(by_its_whole_address, with_it, 2027).missing == ()


def test_long_ids_that_differ_at_their_end_are_two_people() -> None:
    start = "e" + "Ab9." * 21
    names = PatientReferenceMatcher(frozenset({start + "me1"}))

    classify_resource({"resourceType": "Condition", "subject": {"reference": f"Patient/{start}me1"}}, names, 2027)
    with pytest.raises(FhirError, match="xx2 is not provably this patient"):
        classify_resource({"resourceType": "Condition", "subject": {"reference": f"Patient/{start}xx2"}}, names, 2027)


@pytest.mark.parametrize(
    "subject",
    [
        {"identifier": {"system": "urn:kis", "value": "77-0002"}},
        {"identifier": {"value": "77-0001"}},
        {"reference": "Patient/k-100", "identifier": {"system": "urn:kis", "value": "77-0002"}},
        {"reference": "urn:uuid:5"},
        {"reference": "#p"},
        {"display": "Ives"},
        {},
        "Patient/k-100",
    ],
)
def test_a_subject_that_might_be_somebody_else_is_refused(subject: Any) -> None:
    with pytest.raises(FhirError) as refused:
        filed("Observation", subject=subject)
    assert refused.value.code == "fhir.other_patient"


def test_a_document_with_a_patient_entry_of_its_own_is_read_by_it() -> None:
    person = {"resourceType": "Patient", "identifier": [{"system": "urn:kis", "value": "77-0001"}]}
    inner = {"resourceType": "Condition", "subject": {"reference": "urn:uuid:1"}}
    entries = [{"fullUrl": "urn:uuid:1", "resource": person}, {"resource": inner}]
    document = {"resourceType": "Bundle", "entry": entries}

    assert classify_resource(document, IVES, 2027).categories == ("condition", "document")
    person["identifier"] = [{"system": "urn:kis", "value": "77-0002"}]
    with pytest.raises(FhirError, match="urn:uuid:1 is not provably"):
        classify_resource(document, IVES, 2027)


@pytest.mark.parametrize("kind", [kind for kind, known in R4_TYPES.items() if known.subjects or known.participants])
def test_each_type_is_refused_if_any_element_names_another_patient(kind: str) -> None:
    known = R4_TYPES[kind]
    for path in (*known.subjects, *known.participants):
        assert classify_resource({"resourceType": kind, **placed(path, OWN)}, IVES, 2027).categories
        with pytest.raises(FhirError, match="k-200 is not provably this patient"):
            classify_resource({"resourceType": kind, **placed(path, OTHER)}, IVES, 2027)


@pytest.mark.parametrize("kind", [kind for kind, known in R4_TYPES.items() if known.happened or known.written])
def test_each_type_is_dated_by_each_element_that_r4_has_for_it(kind: str) -> None:
    known = R4_TYPES[kind]
    for path in (*known.happened, *known.written):
        element = placed(path.replace("[x]", "DateTime"), "2019-05")
        result = classify_resource({"resourceType": kind, **element}, IVES, 2027)
        assert (result.first_day, result.last_day) == ("2019-05-01", "2019-05-31")


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["coding", "code", "start"]), inner),
    max_leaves=8,
)


@seed(12)
@settings(max_examples=100)
@given(
    st.sampled_from(sorted(R4_TYPES)),
    st.dictionaries(
        st.sampled_from(["category", "code", "meta", "status", "period", "contained", "type"]), json_values
    ),
)
def test_whatever_a_resource_of_any_type_holds_it_gets_categories_and_days_in_order(
    kind: str, fields: dict[str, Any]
) -> None:
    result = classify_resource({"resourceType": kind, **fields}, IVES, 2027)

    assert set(result.categories) <= set(CATEGORIES)
    assert list(result.categories) == sorted(set(result.categories), key=STRICTEST_FIRST.index) != []
    assert result.first_day <= result.last_day


def test_every_category_has_its_place_in_the_order() -> None:
    assert sorted(STRICTEST_FIRST) == sorted(CATEGORIES)
