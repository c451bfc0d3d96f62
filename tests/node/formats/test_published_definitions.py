"""Each FHIR R4 resource type is filed as HL7's published definitions have it."""

import json
from typing import Any

import pytest

from node.formats.analysis.classification import PEOPLE_AND_PLACES, WRITTEN, Classification, classify_resource
from node.formats.fhir.elements import R4_TYPES, FhirError
from node.formats.fhir.patient_matching import PatientReferenceMatcher
from tests.support import r4_definitions

DEFINITIONS: dict[str, dict[str, Any]] = json.loads(r4_definitions.TARGET.read_text())
PIA = PatientReferenceMatcher(frozenset({"pia"}))
MOMENT = "2019-05-06T23:30:00+02:00"
DATES = {
    "date": "2019-05-06",
    "dateTime": MOMENT,
    "instant": MOMENT,
    "Period": {"start": "2019-05-06", "end": MOMENT},
    "Timing": {"event": [MOMENT]},
}
CATEGORIES = {
    "Clinical.Medications": {"medication", "immunization"},
    "Clinical.Diagnostics": {"laboratory", "imaging", "genetics", "condition", "note"},
    "Clinical.Summary": {"condition", "allergy", "procedure", "note"},
}
"""Which categories a record of HL7's areas may have, if nothing but its type speaks for one."""


# HL7 v2-0074 without OTH, "other", and observation-category.
CODES = {
    "genetics": "CG GE",
    "laboratory": "BG BLB CH CP HM IMM LAB MB MCB MYC OSL PAR PAT SP SR TX URN VR laboratory",
    "imaging": "CT CUS IMG NMR NMS OUS RAD RUS RX VUS XRC imaging",
    "procedure": "AU CTH EC EN OT PF PT RC RT procedure therapy",
    "vital-signs": "ICU vital-signs",
    "medication": "PHR",
    "note": "NRS PHY activity exam social-history survey",
}


def types_with(*names: str) -> list[str]:
    return [kind for kind, definition in DEFINITIONS.items() if any(name in definition for name in names)]


def filed(kind: str, **elements: Any) -> Classification:
    return classify_resource({"resourceType": kind, **elements}, PIA, 2027)


def naming(kind: str, patient: str) -> dict[str, Any]:
    """Return the elements that put a resource into a patient's compartment."""
    elements: dict[str, Any] = {}
    for path in DEFINITIONS[kind]["patient"]:
        name, _, inner = path.partition(".")
        value: Any = {"reference": f"Patient/{patient}"}
        for each in reversed(inner.split(".") if inner else ()):
            value = {each: value}
        elements[name] = value
    return elements


def test_every_type_is_known() -> None:
    assert R4_TYPES.keys() == DEFINITIONS.keys()


@pytest.mark.parametrize("kind", [kind for kind in types_with("patient") if kind not in PEOPLE_AND_PLACES])
def test_what_is_in_another_patients_compartment_is_refused(kind: str) -> None:
    assert filed(kind, **naming(kind, "pia")).categories
    with pytest.raises(FhirError) as refused:
        filed(kind, **naming(kind, "max"))
    assert refused.value.code == "fhir.other_patient"


@pytest.mark.parametrize("kind", types_with("done", "recorded"))
def test_each_date_of_when_it_was_done_or_else_recorded_is_read(kind: str) -> None:
    done, recorded = (DEFINITIONS[kind].get(name, {}) for name in ("done", "recorded"))
    later = dict.fromkeys(recorded, "2024-01-01")

    for element, of_type in done.items():
        result = filed(kind, **{element: DATES[of_type]}, **later)
        assert (result.days, WRITTEN in result.guesses) == ("2019-05-06", False)
    for element, of_type in recorded.items():
        assert filed(kind, **{element: DATES[of_type]}).days == "2019-05-06"


@pytest.mark.parametrize("kind", [kind for kind in types_with("patient") if DEFINITIONS[kind]["area"] in CATEGORIES])
def test_a_record_of_a_clinical_area_has_a_category_of_that_area(kind: str) -> None:
    assert set(filed(kind).categories) <= CATEGORIES[DEFINITIONS[kind]["area"]]


@pytest.mark.parametrize("kind", types_with("status"))
def test_every_status_can_say_that_a_resource_was_entered_in_error(kind: str) -> None:
    for element, of_type in DEFINITIONS[kind]["status"].items():
        for code, is_withdrawn in (("entered-in-error", True), ("active", False)):
            status = {"coding": [{"code": code}]} if of_type == "CodeableConcept" else code
            assert filed(kind, **{element: status}).is_withdrawn is is_withdrawn


@pytest.mark.parametrize("category", CODES)
@pytest.mark.parametrize("kind", ["DiagnosticReport", "Observation"])
def test_every_published_code_of_a_category_counts_as_one(kind: str, category: str) -> None:
    for code in CODES[category].split():
        result = filed(
            kind, effectiveDateTime="2019-05-06", category=[{"coding": [{"code": code}]}], **naming(kind, "pia")
        )
        assert (code, result.categories, result.guesses) == (code, (category,), ())
