"""FHIR resources for the tests of studies. They need no hospital."""

from typing import Any

LOINC = "http://loinc.org"
ICD = "http://hl7.org/fhir/sid/icd-10"
HL7 = "http://terminology.hl7.org/CodeSystem/"


def concept(system: str, code: str, **more: str) -> dict[str, Any]:
    return {"coding": [{"system": system, "code": code, **more}]}


def result(name: str, value: float = 6.2, day: str = "2026-01-10", **other: Any) -> dict[str, Any]:
    """An HbA1c, with its patient's name where hospitals put it."""
    return {
        "resourceType": "Observation",
        "id": name,
        "status": "final",
        "category": [concept(HL7 + "observation-category", "laboratory")],
        "code": concept(LOINC, "4548-4"),
        "effectiveDateTime": f"{day}T08:30:00+01:00",
        "valueQuantity": {"value": value, "unit": "%"},
        "note": [{"text": "Call Hedda Marwitz on +49 30 23125 041"}],
    } | other


def diagnosis(name: str, code: str = "E11.9", verified: str = "confirmed") -> dict[str, Any]:
    return {
        "resourceType": "Condition",
        "id": name,
        "verificationStatus": concept(HL7 + "condition-ver-status", verified),
        "code": concept(ICD, code),
        "onsetDateTime": "2025-12-31",
    }
