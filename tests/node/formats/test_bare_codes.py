"""Which diagnoses and medicines have only a code that the node cannot read."""

import pytest

from node.formats.analysis.classification import classify_resource

SNOMED = "http://snomed.info/sct"
RXNORM = "http://www.nlm.nih.gov/research/umls/rxnorm"
HIV = {"system": SNOMED, "code": "86406008"}


def bare_codes_of(resource):
    return classify_resource(resource, None, 2030).bare_codes


@pytest.mark.parametrize(
    ("concept", "is_bare"),
    [
        ({"coding": [HIV]}, True),
        ({"coding": [{"system": "urn:north"}, HIV]}, True),
        ({"coding": [HIV], "text": " 86406008 "}, True),
        ({"coding": [HIV | {"display": "-"}]}, True),
        ({"coding": [HIV, {"system": "urn:north", "code": "D17"}], "text": "d17"}, True),
        ({"coding": [{"system": "http://terminology.hl7.org/CodeSystem/v3-NullFlavor", "code": "UNK"}, HIV]}, True),
        ({"coding": [HIV], "text": "HIV infection"}, False),
        ({"coding": [HIV | {"display": "HIV infection"}]}, False),
        ({"coding": [HIV, {"system": "http://hl7.org/fhir/sid/icd-10-cm", "code": "B20"}]}, False),
        ({"coding": [{"system": "http://hl7.org/fhir/sid/icd-10", "code": "J45.9"}]}, False),
        ({"coding": [{"system": "urn:north", "code": "Asthma", "display": "Asthma"}]}, False),
        ({"coding": [HIV, {"system": "urn:north", "code": "HIV infection"}]}, False),
        (
            {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/data-absent-reason", "code": "unknown"}]},
            False,
        ),
        ({"text": "Asthma"}, False),
        ({"coding": "nonsense"}, False),
    ],
)
def test_a_diagnosis_is_bare_without_words_and_without_a_known_code(concept, is_bare):
    assert bare_codes_of({"resourceType": "Condition", "code": concept}) == ((SNOMED, "86406008"),) * is_bare


def test_medicines_are_bare_also_when_contained_but_not_with_an_atc_code():
    bare = {"coding": [{"system": RXNORM, "code": "1999667"}]}
    atc = {"coding": [{"system": "http://www.whocc.no/atc", "code": "C09AA05"}]}
    contained = [{"resourceType": "Medication", "id": "m", "code": bare}]

    assert bare_codes_of({"resourceType": "MedicationStatement", "medicationCodeableConcept": bare})
    assert bare_codes_of({"resourceType": "MedicationRequest", "contained": contained})
    assert not bare_codes_of({"resourceType": "MedicationRequest", "medicationCodeableConcept": atc})


def test_an_allergy_is_never_bare():
    assert not bare_codes_of({"resourceType": "AllergyIntolerance", "code": {"coding": [HIV]}})
