"""The test patient's history: two years at South's diabetes clinic, and a stay for pneumonia at North this week.

As in the reference pilot, the stay is written as HL7 v2 and C-CDA.
"""

from datetime import date, datetime, time, timedelta

from testnet.histories import codes
from testnet.histories.fhir import Resource, ResourceWriter, patient_resource, visit_updates
from testnet.histories.model import (
    NORTH,
    SOUTH,
    Allergy,
    Analyte,
    Concept,
    History,
    Measurement,
    Medicine,
    Panel,
    Person,
    Problem,
    Relative,
    Summary,
    Visit,
    WardOrder,
)
from testnet.people import PATIENT_MRN

ADMITTED = 6
DISCHARGED = 2
"""How many days ago the stay began and ended."""

IVES = Person(
    given="Ives",
    family="Dummett",
    born=date(1961, 6, 3),
    sex="female",
    national_id="9990000026",
    mrns={NORTH: PATIENT_MRN, SOUTH: PATIENT_MRN},
    phone="020 7946 0123",
    street="3 Medlar Row",
    next_of_kin=Relative("Tom", "Dummett", "020 7946 0456"),
)
_LETTER = (
    "Mrs Dummett came with fever and a cough. The X-ray showed pneumonia of the right lower lobe. "
    "She is allergic to penicillin, so she got doxycycline, and the fever ended on the third day. "
    "Her kidney function was reduced at admission, and has improved with fluids. "
    "Her potassium is rising: please check it within a week."
)
_LATEX = Concept(codes.SNOMED, "111088007", "Latex")
_DOXYCYCLINE = Concept(codes.RXNORM, "1650143", "doxycycline hyclate 100 MG Oral Tablet")
# The prescriptions of her first records, with the hours between doses.
_LONG_TERM = (
    (Concept(codes.RXNORM, "861007", "Metformin 500 mg tablet"), 12),
    (Concept(codes.RXNORM, "310798", "Hydrochlorothiazide 25 mg tablet"), 24),
    (Concept(codes.RXNORM, "979492", "Losartan 50 mg tablet"), 24),
)
_PRESCRIBED = date(2026, 1, 1)
_LIPID_PANEL = Concept(codes.LOINC, "24331-1", "Lipid panel")
_CRP = Analyte(Concept(codes.LOINC, "1988-5", "C-reactive protein"), "mg/L", 0, 5)
_LDL = Analyte(Concept(codes.LOINC, "13457-7", "LDL cholesterol"), "mg/dL", 0, 100)
# One value for each morning of the stay.
_DAILY = {
    codes.GLUCOSE: (238, 204, 176, 151, 134),
    _CRP: (148, 172, 96, 41, 18),
    codes.CREATININE: (1.6, 1.5, 1.2, 1.1, 1.0),
    codes.POTASSIUM: (4.3, 4.4, 4.8, 5.1, 5.5),
}
_LDL_BY_DAYS_AGO = {700: 138, 200: 151, 110: 158, 21: 112}
_STATIN_SINCE = 110


def local_time(today: date, days_ago: int, hour: int, minute: int = 0) -> datetime:
    """Return a time of day in this machine's time zone."""
    return datetime.combine(today - timedelta(days=days_ago), time(hour, minute)).astimezone()


def inpatient_stay(today: date) -> Visit:
    """Return her five days at North."""
    admitted = local_time(today, ADMITTED, 7)
    allergies = (Allergy(codes.PENICILLIN, codes.ANAPHYLAXIS, date(1994, 5, 1)),)
    long_term = [Medicine(drug, every_hours, _PRESCRIBED) for drug, every_hours in _LONG_TERM]
    mornings = []
    for day in range(ADMITTED - DISCHARGED + 1):
        results = (Measurement(analyte, values[day]) for analyte, values in _DAILY.items())
        mornings.append(_panel(codes.METABOLIC_PANEL, local_time(today, ADMITTED - day, 7, 30), *results))
    return Visit(
        hospital=NORTH,
        number="V1001",
        is_inpatient=True,
        reason=codes.PNEUMONIA,
        start=admitted,
        end=local_time(today, DISCHARGED, 11),
        known_allergies=allergies,
        ward_orders=(WardOrder(codes.ENOXAPARIN, 40, 24, codes.SUBCUTANEOUS, admitted),),
        reports=tuple(mornings),
        summary=Summary(
            medicines=(*long_term, _statin(today), Medicine(_DOXYCYCLINE, 12, admitted.date())),
            allergies=allergies,
            problems=(Problem(codes.PNEUMONIA, admitted.date()),),
            letter=_LETTER,
        ),
    )


def follow_up_bundle(today: date, mrn_system: str) -> Resource:
    """Return what North noted yesterday: her contacts, an implant, an allergy, and the result that the steps read."""
    patient = {"patient": {"reference": f"Patient/{PATIENT_MRN}"}}
    implant = {"resourceType": "Device", "id": "hip", "status": "active", "type": {"text": "Hip prosthesis, left"}}
    writer = ResourceWriter(IVES, inpatient_stay(today))
    allergy = writer.allergy(Allergy(_LATEX, codes.HIVES, date(2019, 3, 1))) | {"category": ["environment"]}
    check = _panel(codes.METABOLIC_PANEL, local_time(today, 1, 9), Measurement(codes.POTASSIUM, 5.6))
    return _bundle(mrn_system, [implant | patient, allergy, *writer.measurements(check)])


def clinic_visits_bundle(today: date, mrn_system: str) -> Resource:
    """Return a Bundle of the hospital whose diabetes clinic she visits."""
    visits = tuple(
        Visit(
            hospital=SOUTH,
            number=f"V{days_ago}",
            is_inpatient=False,
            reason=codes.DIABETES,
            start=local_time(today, days_ago, 9),
            end=local_time(today, days_ago, 10),
            reports=(_panel(_LIPID_PANEL, local_time(today, days_ago, 9), Measurement(_LDL, value)),),
            summary=Summary(medicines=(_statin(today),) if days_ago <= _STATIN_SINCE else ()),
        )
        for days_ago, value in _LDL_BY_DAYS_AGO.items()
    )
    updates = [update for visit in visits for update in visit_updates(History(IVES, visits), visit)]
    newest = {(each["resourceType"], each["id"]): each for update in updates for each in update}
    return _bundle(mrn_system, [each for each in newest.values() if each["resourceType"] != "Patient"])


def _statin(today: date) -> Medicine:
    return Medicine(codes.ATORVASTATIN_20, 24, today - timedelta(days=_STATIN_SINCE))


def _panel(service: Concept, collected: datetime, *results: Measurement) -> Panel:
    issued = collected + timedelta(hours=1)
    return Panel(order=f"L{collected:%y%m%d}", service=service, collected=collected, issued=issued, results=results)


def _bundle(mrn_system: str, resources: list[Resource]) -> Resource:
    patient = patient_resource(IVES, NORTH) | {"identifier": [{"system": mrn_system, "value": PATIENT_MRN}]}
    return {
        "resourceType": "Bundle",
        "type": "collection",
        "entry": [{"resource": each} for each in (patient, *resources)],
    }
