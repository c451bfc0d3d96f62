"""The narrative of a patient summary states each medicine's whole dosage."""

import pytest

from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections

DOSE = {"value": 7.5, "unit": "mg"}
DAY = {"value": 1, "unit": "day"}


@pytest.mark.parametrize(
    ("dosage", "text"),
    [
        (
            {"doseAndRate": [{"doseQuantity": DOSE}], "timing": {"repeat": {"period": 1, "periodUnit": "wk"}}},
            "dose 7.5 mg, once every 1 week",
        ),
        (
            {"timing": {"repeat": {"frequencyMax": 2, "period": 4, "periodMax": 6, "periodUnit": "h", "count": 9}}},
            "up to 2 times every 4 to 6 hours, count 9",
        ),
        (
            {"asNeededBoolean": True, "maxDosePerPeriod": {"numerator": DOSE, "denominator": DAY}, "text": "For pain"},
            "For pain, as needed, max dose per period 7.5 mg : 1 day",
        ),
        ({"asNeededBoolean": False, "extension": [{"url": "urn:x"}]}, "extension (see the entry)"),
    ],
)
def test_a_structured_dosage_is_in_the_narrative(dosage, text):
    for kind, name in (("MedicationRequest", "dosageInstruction"), ("MedicationStatement", "dosage")):
        entry = SummaryEntry({"resourceType": kind, "id": "1", name: [dosage]}, "A medicine", "north")

        assert f"<td>{text}</td>" in str([*build_sections([entry], {}, 0)])


def test_a_result_has_all_its_clinical_elements_and_its_code_if_another_test_has_its_name():
    details = {
        "valueQuantity": {"value": 2.9, "unit": "mmol/L"},
        "specimen": {"display": "Spinal fluid"},
        "referenceRange": [{"low": {"value": 2.2}, "high": {"value": 3.9}, "appliesTo": [{"text": "Adults"}]}],
        "method": {"text": "Hexokinase"},
        "performer": [{"display": "Dr Moor"}],
    }
    results = [{"resourceType": "Observation", "id": code, "code": {"coding": [{"code": code}]}} for code in ("A", "B")]

    text = str([*build_sections([SummaryEntry(each | details, "M", "north") for each in results], {}, 0)])

    printed = "2.9 mmol/L; specimen Spinal fluid; reference range 2.2 to 3.9 applies to Adults; method Hexokinase"
    assert f"<td>M (B)</td><td>{printed}</td>" in text
