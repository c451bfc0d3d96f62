"""One potassium of 6.1 as a laboratory, a letter and an EHR state it. The letter also has a sodium."""

import json

from tests.support.clinical_files import ccd, hl7_message

DRAWN = "202603010900+0000"
LOINC = "2.16.840.1.113883.6.1"


def message(value="6.1", status="F", hour=12, order="L77", drawn=DRAWN):
    report = {"F": "F", "X": "X"}.get(status, "C")
    request = f"OBR|1||{order}|Electrolytes|||{drawn}{'|' * 15}20260301{hour}00+0000||CH|{report}"
    results = [f"OBX|1|NM|2823-3^K^LN||{value}|mmol/L|||||{status}"] * bool(value)
    return hl7_message("ORU^R01", request, *results, sent=f"20260301{hour}0000+0000")


def summary(value="6.1", when=DRAWN, number=2, more=""):
    entries = (
        f'<observation moodCode="EVN"><id root="{code}.{number}"/>'
        f'<code code="{code}" codeSystem="{LOINC}" displayName="{name}"/><statusCode code="completed"/>'
        f'<effectiveTime value="{when}"/><value xsi:type="PQ" value="{amount}" unit="mmol/L"/>{more}</observation>'
        for code, name, amount in (("2823-3", "Potassium", value), ("2951-2", "Sodium", "140"))
    )
    return ccd(("30954-2", f"<text>Potassium {value}</text>", *entries), own_id=str(number), day=f"2026030{number}")


EHR_COPY = json.dumps(
    {
        "resourceType": "Observation",
        "id": "k1",
        "status": "final",
        "category": [{"coding": [{"code": "laboratory"}]}],
        "code": {"coding": [{"system": "http://loinc.org", "code": "2823-3"}], "text": "Potassium"},
        "subject": {"reference": "Patient/pia"},
        "effectiveDateTime": "2026-03-01T10:00:00+01:00",
        "valueQuantity": {"value": 6.10, "unit": "mmol/L", "system": "http://unitsofmeasure.org", "code": "mmol/L"},
    }
).encode()
