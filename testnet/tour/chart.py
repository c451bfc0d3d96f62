"""Invented FHIR records of the test patient: two years at a diabetes clinic, and a stay for pneumonia this week."""

from base64 import b64encode
from datetime import date, datetime, time, timedelta
from typing import Any, NamedTuple
from uuid import NAMESPACE_URL, uuid5

from testnet.people import MRN_SYSTEM, PATIENT_MRN

Resource = dict[str, Any]

ADMITTED = 6
DISCHARGED = 2
"""How many days ago the stay began and ended."""

_TERMS = "http://terminology.hl7.org/CodeSystem"
_LOINC = "http://loinc.org"
_ICD = "http://hl7.org/fhir/sid/icd-10-cm"
_PATIENT_URL = f"urn:uuid:{uuid5(NAMESPACE_URL, MRN_SYSTEM)}"
_SUBJECT = {"reference": _PATIENT_URL}
_LETTER = """Discharge letter

Mrs Dummett came with fever and a cough. The X-ray showed pneumonia of the right lower lobe.
She is allergic to penicillin, so she got doxycycline, and the fever ended on the third day.
Her kidney function was reduced at admission, and has improved with fluids.
Her potassium is rising: please check it within a week.
"""


class _Analyte(NamedTuple):
    loinc: str
    name: str
    unit: str
    low: float
    high: float


_CREATININE = _Analyte("2160-0", "Creatinine", "mg/dL", 0.5, 1.1)
_CRP = _Analyte("1988-5", "C-reactive protein", "mg/L", 0, 5)
_GLUCOSE = _Analyte("2345-7", "Glucose", "mg/dL", 70, 140)
_HAEMOGLOBIN = _Analyte("718-7", "Haemoglobin", "g/dL", 12, 16)
_LDL = _Analyte("13457-7", "LDL cholesterol", "mg/dL", 0, 100)
_LEUKOCYTES = _Analyte("6690-2", "Leukocytes", "10*3/uL", 4, 11)
_POTASSIUM = _Analyte("2823-3", "Potassium", "mmol/L", 3.5, 5.1)
# One value for each morning of the stay.
_DAILY = {
    _HAEMOGLOBIN: (13.6, 13.1, 12.8, 12.9, 13.0),
    _GLUCOSE: (238, 204, 176, 151, 134),
    _LEUKOCYTES: (16.2, 14.9, 11.8, 9.6, 8.1),
    _CRP: (148, 172, 96, 41, 18),
    _CREATININE: (1.6, 1.5, 1.2, 1.1, 1.0),
    _POTASSIUM: (4.3, 4.4, 4.8, 5.1, 5.5),
}


def local_timestamp(today: date, days_ago: int, hour: int, minute: int = 0) -> str:
    """Return a time of day in this machine's time zone."""
    return datetime.combine(today - timedelta(days=days_ago), time(hour, minute)).astimezone().isoformat()


def inpatient_stay_bundle(today: date) -> Resource:
    """Return a Bundle of the hospital at which the patient has spent five days."""
    admitted = local_timestamp(today, ADMITTED, 7)
    discharged = local_timestamp(today, DISCHARGED, 11)
    letter = {"contentType": "text/plain", "data": b64encode(_LETTER.encode()).decode()}
    return _bundle(
        "stay",
        _encounter("IMP", "Pneumonia, ward 3", admitted, discharged),
        _condition("J18.1", "Lobar pneumonia", admitted),
        _allergy("Penicillin", "high", "Anaphylaxis"),
        _allergy("Latex", "low", "Rash"),
        _result(_concept("ABO and Rh group", _LOINC, "882-1"), admitted, valueCodeableConcept={"text": "A positive"}),
        _resource("Procedure", status="completed", code={"text": "Chest X-ray"}, performedDateTime=admitted),
        _resource(
            "DocumentReference",
            status="current",
            type=_concept("Discharge letter", _LOINC, "18842-5"),
            date=discharged,
            content=[{"attachment": letter}],
        ),
        _medicine("Doxycycline 100 mg tablet", admitted, 100, "mg", 2, until=today + timedelta(days=3)),
        _medicine("Insulin glargine 100 units/mL", discharged, 14, "U", 1),
        *(
            _measured(analyte, local_timestamp(today, ADMITTED - day, 7, 30), value)
            for analyte, values in _DAILY.items()
            for day, value in enumerate(values)
        ),
    )


def clinic_visits_bundle(today: date) -> Resource:
    """Return a Bundle of the hospital whose diabetes clinic the patient visits."""
    visits = {700: 138, 200: 151, 110: 158, 21: 112}  # Days ago, and the result.
    operated = local_timestamp(today, 420, 9)
    return _bundle(
        "clinic",
        *(
            _encounter("AMB", "Diabetes clinic", local_timestamp(today, ago, 9), local_timestamp(today, ago, 10))
            for ago in visits
        ),
        *(_measured(_LDL, local_timestamp(today, ago, 9), value) for ago, value in visits.items()),
        _encounter("IMP", "Hip replacement", operated, local_timestamp(today, 414, 11)),
        _resource("Procedure", status="completed", code={"text": "Hip replacement, left"}, performedDateTime=operated),
        {"resourceType": "Device", "status": "active", "type": {"text": "Hip prosthesis, left"}, "patient": _SUBJECT},
        _medicine("Atorvastatin 20 mg tablet", local_timestamp(today, 110, 9), 20, "mg", 1),
    )


def _bundle(name: str, *resources: Resource) -> Resource:
    patient = {
        "resourceType": "Patient",
        "identifier": [{"system": MRN_SYSTEM, "value": PATIENT_MRN}],
        "name": [{"use": "official", "family": "Dummett", "given": ["Ives"]}],
        "gender": "female",
        "birthDate": "1961-06-03",
        "telecom": [{"system": "phone", "value": "020 7946 0123"}],
        "contact": [
            {
                "relationship": [{"text": "son"}],
                "name": {"text": "Tom Dummett"},
                "telecom": [{"system": "phone", "value": "020 7946 0456"}],
            }
        ],
    }
    entries = [
        {"fullUrl": f"urn:uuid:{uuid5(NAMESPACE_URL, f'{name}/{number}')}", "resource": resource}
        for number, resource in enumerate(resources)
    ]
    return {
        "resourceType": "Bundle",
        "type": "collection",
        "entry": [{"fullUrl": _PATIENT_URL, "resource": patient}, *entries],
    }


def _resource(resource_type: str, **elements: object) -> Resource:
    return {"resourceType": resource_type, "subject": _SUBJECT, **elements}


def _concept(text: str, system: str, code: str) -> Resource:
    return {"text": text, "coding": [{"system": system, "code": code}]}


def _encounter(kind: str, reason: str, start: str, end: str) -> Resource:
    period = {"start": start, "end": end}
    coding = {"system": f"{_TERMS}/v3-ActCode", "code": kind}
    return _resource("Encounter", status="finished", type=[{"text": reason}], period=period) | {"class": coding}


def _condition(code: str, name: str, onset: str) -> Resource:
    status = _concept("Active", f"{_TERMS}/condition-clinical", "active")
    return _resource("Condition", clinicalStatus=status, code=_concept(name, _ICD, code), onsetDateTime=onset)


def _allergy(substance: str, criticality: str, reaction: str) -> Resource:
    return {
        "resourceType": "AllergyIntolerance",
        "patient": _SUBJECT,
        "clinicalStatus": _concept("Active", f"{_TERMS}/allergyintolerance-clinical", "active"),
        "code": {"text": substance},
        "criticality": criticality,
        "reaction": [{"manifestation": [{"text": reaction}]}],
    }


def _medicine(name: str, written: str, dose: int, unit: str, daily: int, until: date | None = None) -> Resource:
    repeat: Resource = {"frequency": daily, "period": 1, "periodUnit": "d"}
    if until:
        repeat["boundsPeriod"] = {"start": written[:10], "end": until.isoformat()}
    return _resource(
        "MedicationRequest",
        status="active",
        intent="order",
        medicationCodeableConcept={"text": name},
        authoredOn=written,
        dosageInstruction=[
            {"timing": {"repeat": repeat}, "doseAndRate": [{"doseQuantity": {"value": dose, "unit": unit}}]}
        ],
    )


def _result(code: Resource, taken: str, **elements: object) -> Resource:
    category = [_concept("Laboratory", f"{_TERMS}/observation-category", "laboratory")]
    return _resource("Observation", status="final", category=category, code=code, effectiveDateTime=taken, **elements)


def _measured(analyte: _Analyte, taken: str, value: float) -> Resource:
    def quantity(number: float) -> Resource:
        return {"value": number, "unit": analyte.unit, "system": "http://unitsofmeasure.org", "code": analyte.unit}

    usual = {"low": quantity(analyte.low), "high": quantity(analyte.high)}
    code = _concept(analyte.name, _LOINC, analyte.loinc)
    return _result(code, taken, valueQuantity=quantity(value), referenceRange=[usual])
