"""Resources that clients send, checked by the definitions of FHIR R4."""

import json
from pathlib import Path
from typing import Any

import pytest

from node.formats.fhir.elements import FAULTS_MAX, find_validation_errors, without_empty_elements

OBSERVATION = {"resourceType": "Observation", "status": "final", "code": {"text": "HbA1c"}}

WRONG: list[tuple[dict[str, Any], str]] = [
    ({"status": "done"}, "Observation.status"),
    ({"code": "HbA1c"}, "Observation.code"),
    ({"category": {"text": "laboratory"}}, "Observation.category"),
    ({"subject": [{"reference": "Patient/1"}]}, "Observation.subject"),
    ({"valueQuantity": {"value": "7.1"}}, "Observation.valueQuantity.value"),
    ({"valueQuantity": {"value": True}}, "Observation.valueQuantity.value"),
    ({"valueInteger": 7.5}, "Observation.valueInteger"),
    ({"valueMoney": {"value": 7}}, "Observation.valueMoney"),
    ({"valueQuantitiy": {"value": 7}}, "Observation.valueQuantitiy"),
    ({"valueString": "high", "valueBoolean": True}, "Observation.valueBoolean"),
    ({"effectiveDateTime": "18.12.2026"}, "Observation.effectiveDateTime"),
    ({"component": [{"code": {}}, {"valueString": "high"}]}, "Observation.component[1].code"),
    ({"referenceRange": [{"low": {"comparator": "~"}}]}, "Observation.referenceRange[0].low.comparator"),
    ({"contained": [{"resourceType": "Sample"}]}, "Observation.contained[0]"),
    ({"contained": [{"resourceType": "Specimen", "status": "gone"}]}, "Observation.contained[0].status"),
    ({"note": [{"authorString": "Ito"}]}, "Observation.note[0].text"),
]


@pytest.mark.parametrize(("change", "element"), WRONG)
def test_what_is_no_valid_r4_is_found_by_its_element(change: dict[str, Any], element: str) -> None:
    assert [fault.field for fault in find_validation_errors(OBSERVATION | change)] == [element]


def test_of_very_many_faults_only_the_first_are_looked_for() -> None:
    faults = find_validation_errors(OBSERVATION | {"note": [7] * 10 * FAULTS_MAX})

    assert [fault.field for fault in faults] == [f"Observation.note[{place}]" for place in range(FAULTS_MAX)]


def test_a_missing_element_is_found_unless_its_extension_says_why_it_is_missing() -> None:
    reason = {"url": "http://hl7.org/fhir/StructureDefinition/data-absent-reason", "valueCode": "unknown"}
    without = {"resourceType": "Observation", "code": {"text": "HbA1c"}}

    assert [fault.field for fault in find_validation_errors(without)] == ["Observation.status"]
    assert find_validation_errors(without | {"_status": {"extension": [reason]}}) == []


@pytest.mark.parametrize(
    "change",
    [
        {"effectiveDateTime": "2026-12-18T08:30:00"},
        {"effectiveDateTime": "2026-12-18 08:30"},
        {"id": "x" * 100},
        {"identifier": [{"system": "our lab", "value": "L 1"}]},
    ],
)
def test_a_text_in_a_form_that_everybody_understands_is_no_fault(change: dict[str, Any]) -> None:
    assert find_validation_errors(OBSERVATION | change) == []


def test_what_is_empty_is_left_out_and_what_keeps_a_place_stays() -> None:
    names = {"given": [None, "Pia"], "_given": [{"id": "a"}, None]}
    sent = {"resourceType": "Patient", "name": [names, {}, None], "gender": None, "telecom": [{"value": ""}], "id": ""}

    assert without_empty_elements(sent) == {"resourceType": "Patient", "name": [names]}


def test_every_published_example_that_the_program_brings_is_valid() -> None:
    files = Path("cli/patients").glob("*.json")
    resources = [entry["resource"] for file in files for entry in json.loads(file.read_bytes())["entry"]]

    assert len(resources) > 100
    assert [str(fault) for resource in resources for fault in find_validation_errors(resource)] == []
    assert all(without_empty_elements(resource) == resource for resource in resources)
