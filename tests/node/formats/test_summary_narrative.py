"""The narrative of a patient summary states each medicine's whole dosage."""

import json
from decimal import Decimal

import pytest

from node.formats.fhir.r4_conversion import express_in_r4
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
        ({"text": "می\u200cخورد\u3000a\x1bb\uffffc"}, "می\u200cخورد\u3000a b c"),
        ({"asNeededBoolean": False, "extension": [{"url": "urn:x"}]}, "extension (see the entry)"),
        ({"doseAndRate": [{"doseQuantity": {"value": Decimal("5E+2"), "unit": "mg"}}]}, "dose 500 mg"),
        ({"doseAndRate": [{"doseQuantity": {"value": Decimal("2.50E-7"), "unit": "g"}}]}, "dose 0.000000250 g"),
        ({"timing": {"repeat": {"when": ["ACM", "ACV"], "offset": 30}}}, "30 minutes before breakfast and dinner"),
        ({"timing": {"repeat": {"when": ["MORN", "CD", "HS"]}}}, "in the morning, with lunch and before sleep"),
        ({"timing": {"repeat": {"when": ["CV"], "offset": 15}}}, "with dinner plus 15 minutes"),
        ({"timing": {"repeat": {"when": ["ACM", "IMD"], "offset": 5}}}, "when ACM, IMD, offset 5"),
        ({"timing": {"repeat": {"dayOfWeek": ["mon", "thu"]}}}, "on Monday and Thursday"),
    ],
)
def test_a_structured_dosage_is_in_the_narrative(dosage, text):
    for kind, name in (("MedicationRequest", "dosageInstruction"), ("MedicationStatement", "dosage")):
        entry = SummaryEntry({"resourceType": kind, "id": "1", name: [dosage]}, "A medicine", "north")

        assert f"<td>{text}</td>" in json.dumps([*build_sections([entry], {}, 0)], ensure_ascii=False)


def test_a_result_has_all_its_clinical_elements_and_its_code_if_another_test_has_its_name():
    details = {
        "valueQuantity": {"value": 2.9, "unit": "mmol/L"},
        "specimen": {"display": "Spinal fluid"},
        "referenceRange": [{"low": {"value": 2.2}, "high": {"value": 3.9}, "appliesTo": [{"text": "Adults"}]}],
        "method": {"text": "Hexokinase"},
        "performer": [{"display": "Dr Moor"}],
        "device": {"type": "Device", "identifier": {"value": "Device/17"}},
    }
    results = [{"resourceType": "Observation", "id": code, "code": {"coding": [{"code": code}]}} for code in ("A", "B")]

    text = str([*build_sections([SummaryEntry(each | details, "M", "north") for each in results], {}, 0)])

    printed = "2.9 mmol/L; specimen Spinal fluid; reference range 2.2 to 3.9 applies to Adults; method Hexokinase"
    assert f"<td>M (B)</td><td>{printed}</td>" in text


def test_a_result_with_an_exponent_is_written_in_full():
    result = {"resourceType": "Observation", "id": "1", "valueQuantity": {"value": Decimal("1.2E+2"), "unit": "mg/dL"}}

    assert "<td>120 mg/dL</td>" in str([*build_sections([SummaryEntry(result, "Glucose", "north")], {}, 0)])


def coded(code):
    return {"coding": [{"code": code}]}


MEDICINE = {"medication": {"concept": {"text": "M"}}}
ORDER = {"resourceType": "MedicationRequest", "status": "active", "intent": "order", **MEDICINE}
STATEMENT = {"resourceType": "MedicationStatement", "status": "recorded", **MEDICINE}
LIMIT = {"numerator": DOSE, "denominator": DAY}
LOST = "Check: Its original does not fit FHIR R4, and says more than this row"


@pytest.mark.parametrize(
    ("r5", "details", "status"),
    [
        (
            ORDER
            | {
                "dosageInstruction": [
                    {"asNeeded": True, "asNeededFor": [{"text": "pain"}], "maxDosePerPeriod": [LIMIT]}
                ]
            },
            "max dose per period 7.5 mg : 1 day, as needed for pain",
            "active",
        ),
        (ORDER | {"dosageInstruction": [{"asNeeded": True}]}, "as needed", "active"),
        (
            ORDER | {"dosageInstruction": [{"asNeededFor": [{"text": "pain"}, {"text": "fever"}]}]},
            "as needed for pain or fever",
            "active",
        ),
        (ORDER | {"reason": [{"concept": {"text": "Sinusitis"}}]}, "Sinusitis", "active"),
        (
            ORDER | {"dosageInstruction": [{"maxDosePerPeriod": [LIMIT, LIMIT]}]},
            f"{LOST}; max dose per period 7.5 mg : 1 day",
            "active",
        ),
        (STATEMENT | {"adherence": {"code": coded("taking")}}, "", "active"),
        (
            STATEMENT | {"adherence": {"code": coded("stopped-not-as-directed")}},
            "Stopped; stopped-not-as-directed",
            "stopped",
        ),
        (STATEMENT, "", "unknown"),
        (
            {
                "resourceType": "AllergyIntolerance",
                "type": coded("intolerance"),
                "reaction": [{"manifestation": [{"concept": {"text": "Anaphylaxis"}}], "severity": "severe"}],
            },
            "Anaphylaxis (severe); type intolerance",
            "",
        ),
    ],
)
def test_a_resource_of_r5_keeps_its_meaning_or_its_row_says_that_it_has_lost_a_part(r5, details, status):
    entry = SummaryEntry(express_in_r4(r5 | {"id": "1"}), "M", "north")

    assert f"<td>M</td><td>{details}</td><td>{status}</td>" in str([*build_sections([entry], {}, 0)])


def test_a_statement_of_r5_with_an_unknown_adherence_is_not_converted():
    assert express_in_r4(STATEMENT | {"adherence": {"code": coded("paused")}}) is None
