"""Both summaries show what only a narrative names, and what has an unreadable date. Such entries share no line."""

import json

import pytest

from node.formats.analysis.identity_keys import title_of
from node.formats.conversion.fhir_allergies import redact_fhir_allergy
from node.formats.conversion.sensitive_allergies import UNNAMED_SUBSTANCE
from node.formats.fhir.r4_conversion import express_in_r4
from node.formats.summary.entries import SummaryEntry
from node.formats.summary.sections import build_sections
from tests.support.summaries import narrative_rows, summarise_in_pages

ABSENT = "http://terminology.hl7.org/CodeSystem/data-absent-reason"
UNKNOWN = {"coding": [{"system": ABSENT, "code": "unknown", "display": "Unknown"}]}
DRUG_ALLERGY = {"coding": [{"system": "http://snomed.info/sct", "code": "416098002", "display": "Drug allergy"}]}
LONG = "Reacted to one of the antibiotics that she was given after her operation abroad; she does not know which"


def entry(kind, code, narrative="", element="code", **more):
    text = {"status": "additional", "div": f'<div xmlns="http://www.w3.org/1999/xhtml"><p>{narrative}</p></div>'}
    return {"resourceType": kind} | ({element: code} if code else {}) | ({"text": text} if narrative else {}) | more


def allergy(code, narrative="", **more):
    return entry("AllergyIntolerance", code, narrative, **more)


def medicine(narrative):
    return entry("MedicationRequest", UNKNOWN, narrative, "medicationCodeableConcept", status="active")


def potassium(day, value):
    more = {"status": "final", "effectiveDateTime": day, "valueQuantity": {"value": value, "unit": "mmol/L"}}
    return entry("Observation", {"coding": [{"system": "http://loinc.org", "code": "2823-3"}], "text": "K"}, **more)


CHARTS = {
    "unknown": ("allergies", [allergy(UNKNOWN, "Penicillin"), allergy(UNKNOWN, "Codeine")], ["Codeine", "Penicillin"]),
    "no code": ("allergies", [allergy(None, "Fish &amp; nuts")], ["Fish & nuts"]),
    "only a kind": ("allergies", [allergy(DRUG_ALLERGY, "Sulfa"), allergy(DRUG_ALLERGY)], ["Drug allergy", "Sulfa"]),
    "no narrative": ("allergies", [allergy(UNKNOWN), allergy(UNKNOWN)], ["Unknown", "Unknown"]),
    "a name": ("allergies", [allergy({"text": "Latex"}, "One"), allergy({"text": "Latex"}, "Two")], ["Latex"]),
    "problems": (
        "problems",
        [entry("Condition", {"text": "Other"}, each) for each in ("Gout", "Acne")],
        ["Acne", "Gout"],
    ),
    "medicines": ("medicines", [medicine("Warfarin"), medicine("Zinc")], ["Warfarin", "Zinc"]),
    "procedures": ("procedures", [entry("Procedure", UNKNOWN, "Bypass", status="completed")], ["Bypass"]),
    "long": ("allergies", [allergy(UNKNOWN, LONG)], ["Unknown"]),
    "dates": ("results", [potassium("2026-03-14", 4.1), potassium("05.01.2027", 6.8)], ["K", "K"]),
}


@pytest.fixture(scope="module")
def screens():
    charts = [
        [{"record": f"r-{place}", "custodian": "north", "content": json.dumps(each)} for place, each in enumerate(some)]
        for _, some, _ in CHARTS.values()
    ]
    return dict(zip(CHARTS, summarise_in_pages(charts, "2027-01-10T10:00:00Z"), strict=True))


def rows_by_section(resources):
    served = [express_in_r4(each | {"id": str(place)}) for place, each in enumerate(resources)]
    sections = build_sections([SummaryEntry(each, title_of(each), "north") for each in served], {}, 1_800_000_000_000)
    return {each["title"]: rows for each in sections if (rows := narrative_rows(each))}


@pytest.mark.parametrize("name", CHARTS)
def test_an_entry_without_a_name_has_its_narrative_and_a_line_of_its_own(screens, name):
    section, resources, titles = CHARTS[name]
    (rows,) = rows_by_section(resources).values()

    assert sorted(each.title for each in rows) == titles
    assert sorted(each["title"] for each in screens[name][section]) == titles


@pytest.mark.parametrize(("name", "text"), [("long", LONG), ("dates", "05.01.2027")])
def test_a_long_narrative_and_an_unreadable_date_are_remarks(screens, name, text):
    section, resources, _ = CHARTS[name]
    (rows,) = rows_by_section(resources).values()

    assert sum(text in each.details for each in rows) == 1
    assert sum(text in str(each["notes"]) for each in screens[name][section]) == 1
    assert "T12:00" not in str(screens[name])


@pytest.mark.parametrize(
    ("narrative", "name"), [("Penicillin", "Penicillin"), ("Abacavir, for HIV", UNNAMED_SUBSTANCE)]
)
def test_a_redacted_copy_has_the_name_from_the_narrative_unless_that_is_sensitive(narrative, name):
    stored = allergy(UNKNOWN, narrative, note=[{"text": "Found during her treatment for HIV"}])

    (copy,) = redact_fhir_allergy(stored, "r-1").facts

    assert (copy.resource["code"], "HIV" in str(copy.resource)) == ({"text": name}, False)


@pytest.mark.parametrize("end", ["2026-12-17", "2026-11-02"], ids=["of the stay", "of another"])
def test_where_the_patient_went_stands_among_the_stays(end):
    stay = {"resourceType": "Encounter", "status": "finished", "class": {"code": "IMP"}, "period": {"end": end}}
    more = {"effectiveDateTime": "2026-12-17", "valueCodeableConcept": {"text": "Hospice"}}
    social = [{"coding": [{"code": "social-history"}]}]

    found = rows_by_section([stay, entry("Observation", {"coding": [{"code": "55128-3"}]}, category=social, **more)])

    assert ([*found], str(found).count("Hospice")) == (["Hospital stays"], 1)
