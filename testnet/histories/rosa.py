"""Rosa is South's outpatient. She spent a week at North, went home with other medicines, and is now admitted at South.

South's EHR still has her warfarin. North's discharge list has apixaban, and only its letter says that warfarin ended.
"""

from datetime import date, datetime, timedelta
from functools import partial

from msgspec.structs import replace

from testnet.histories import codes
from testnet.histories.model import (
    NORTH,
    SOUTH,
    Allergy,
    Culture,
    History,
    Measurement,
    Medicine,
    Panel,
    Person,
    Problem,
    Relative,
    Report,
    Summary,
    Visit,
    WardOrder,
    days_before,
)

ROSA = Person(
    given="Rosa",
    family="Lindqvist",
    born=date(1949, 4, 12),
    sex="female",
    national_id="9990000018",
    mrns={NORTH: "N5001", SOUTH: "S8001"},
    phone="020 7946 0142",
    street="14 Quince Walk",
    next_of_kin=Relative("Maja", "Lindqvist", "020 7946 0177"),
)
_LETTER = (
    "Urosepsis with acute kidney injury. Warfarin was STOPPED and replaced by apixaban. Lisinopril was stopped. "
    "Metoprolol was halved. Repeat creatinine and blood count in one week."
)


def rosa_history(today: date) -> History:
    """Return her history, which ends with today's admission."""
    ago = partial(days_before, today)
    unchanged = (
        Medicine(codes.ATORVASTATIN_40, 24, ago(900).date()),
        Medicine(codes.LEVOTHYROXINE_50, 24, ago(1500).date()),
        Medicine(codes.METFORMIN_1000, 12, ago(1200).date()),
    )
    lisinopril = Medicine(codes.LISINOPRIL, 24, ago(300).date())
    replaced = (Medicine(codes.WARFARIN, 24, ago(300).date()), Medicine(codes.METOPROLOL_50, 12, ago(300).date()))
    new = (Medicine(codes.APIXABAN, 12, ago(4).date()), Medicine(codes.METOPROLOL_25, 12, ago(4).date()))
    problems = (
        Problem(codes.ATRIAL_FIBRILLATION, ago(800).date()),
        Problem(codes.DIABETES, ago(1200).date()),
        Problem(codes.HYPERTENSION, ago(2000).date()),
    )
    baseline = _panel(
        "S1",
        ago(100, 9),
        Measurement(codes.as_south_names_it(codes.CREATININE), 0.9),
        Measurement(codes.as_south_names_it(codes.POTASSIUM), 4.2),
    )
    clinic = Visit(
        hospital=SOUTH,
        number="V0",
        is_inpatient=False,
        reason=codes.ATRIAL_FIBRILLATION,
        start=ago(100, 8, 30),
        end=ago(100, 12),
        alerts=("Difficult airway",),
        reports=(baseline,),
        summary=Summary(medicines=(*unchanged, lisinopril, *replaced), problems=problems),
    )
    stay = Visit(
        hospital=NORTH,
        number="V1",
        is_inpatient=True,
        reason=codes.UROSEPSIS,
        start=ago(11, 9, 15),
        end=ago(4, 14),
        ward_orders=(
            WardOrder(codes.MEROPENEM, 1000, 12, codes.INTRAVENOUS, ago(11, 12)),
            WardOrder(codes.ENOXAPARIN, 70, 24, codes.SUBCUTANEOUS, ago(10, 12)),
        ),
        reports=_reports_of_the_stay(today),
        summary=Summary(
            medicines=(*unchanged, *new),
            stopped=(lisinopril,),
            allergies=(Allergy(codes.CEFTRIAXONE, codes.ANAPHYLAXIS, ago(11).date()),),
            problems=(*problems, Problem(codes.KIDNEY_INJURY, ago(11).date())),
            letter=_LETTER,
        ),
    )
    admission = Visit(hospital=SOUTH, number="V2", is_inpatient=True, reason=codes.SYNCOPE, start=ago(0))
    return History(ROSA, (clinic, stay, admission))


def _reports_of_the_stay(today: date) -> tuple[Report, ...]:
    ago = partial(days_before, today)
    creatinine = partial(Measurement, codes.CREATININE)
    potassium = partial(Measurement, codes.POTASSIUM)
    sodium = Measurement(codes.SODIUM, 138)
    calcium = (Measurement(codes.CALCIUM, 9.4), Measurement(codes.MOLAR_CALCIUM, 2.35))
    mistaken = replace(_panel("L4", ago(4, 7), Measurement(codes.HEMOGLOBIN, 12.9)), service=codes.BLOOD_COUNT)
    return (
        _panel("L1", ago(11, 10), creatinine(2.6), potassium(6.4, is_critical=True), sodium, *calcium),
        _panel("L2", ago(8, 7), creatinine(2.1), potassium(5.3), sodium),
        Culture(
            order="M1",
            service=codes.BLOOD_CULTURE,
            collected=ago(11, 11),
            issued=ago(8, 10),
            organism=codes.E_COLI,
            susceptibilities=codes.ONLY_MEROPENEM_WORKS,
        ),
        _panel("L3", ago(4, 7), creatinine(1.6), potassium(4.4), sodium),
        mistaken,
        replace(mistaken, status="corrected", issued=ago(4, 11), results=(Measurement(codes.HEMOGLOBIN, 9.2),)),
    )


def _panel(order: str, collected: datetime, *results: Measurement) -> Panel:
    issued = collected + timedelta(hours=1)
    return Panel(order=order, service=codes.METABOLIC_PANEL, collected=collected, issued=issued, results=results)
