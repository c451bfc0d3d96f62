"""A synthetic week of the EHR access log of the test patient's hospital, as CSV.

Two wards access their own patients. One nurse of the maternity ward also accesses the test patient, her neighbour, at
night.
"""

import csv
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from io import StringIO
from typing import NamedTuple

from testnet.people import PATIENT_MRN
from testnet.tour.chart import ADMITTED, DISCHARGED, local_time


class _Employee(NamedTuple):
    login: str
    name: str
    born: str
    role: str
    department: str
    street: str


class _Inpatient(NamedTuple):
    number: str
    name: str
    born: str
    street: str
    department: str
    stay: tuple[int, int]
    """How many days ago it began and ended."""


_WARD = "Ward 3"
_MATERNITY = "Maternity"
_CURIOUS = _Employee("nfalk", "Nora Falk", "1987-03-22", "Nurse", _MATERNITY, "12 Alder Road")
_STAFF = (
    _Employee("mokafor", "Miriam Okafor", "1976-10-09", "Physician", _WARD, "3 Quay Street"),
    _Employee("tberg", "Tomas Berg", "1991-01-15", "Nurse", _WARD, "41 Mill Lane"),
    _Employee("pnair", "Priya Nair", "1984-07-02", "Nurse", _WARD, "8 Orchard Way"),
    _Employee("eweiss", "Eva Weiss", "1969-05-28", "Physician", _MATERNITY, "19 Castle Hill"),
    _Employee("jcosta", "Joana Costa", "1980-11-19", "Midwife", _MATERNITY, "5 Brook Close"),
    _CURIOUS,
)
_PATIENTS = (
    _Inpatient(PATIENT_MRN, "Ives Dummett", "1961-06-03", _CURIOUS.street, _WARD, (ADMITTED, DISCHARGED)),
    _Inpatient("1002", "Karl Roth", "1948-02-11", "7 Station Road", _WARD, (7, 4)),
    _Inpatient("1003", "Yusuf Demir", "1955-09-27", "22 Linden Avenue", _WARD, (5, 1)),
    _Inpatient("1004", "Greta Holm", "1939-12-05", "1 Harbour View", _WARD, (3, 1)),
    _Inpatient("1005", "Mei Tanaka", "1994-04-18", "60 Park Row", _MATERNITY, (7, 4)),
    _Inpatient("1006", "Sara Novotny", "1990-08-30", "14 Meadow Drive", _MATERNITY, (4, 1)),
)
_TASKS = {"Physician": "Ward round", "Nurse": "Medicines", "Midwife": "Notes"}
# Days ago, hour, minute, and what she has opened.
_CURIOSITY = ((5, 2, 14, "Diagnoses"), (3, 3, 2, "Laboratory results"), (1, 1, 47, "Discharge letter"))
_TOWN = ("10115", "Northtown")


def access_log_csv(today: date) -> str:
    """Return the log of the seven days before today."""
    curious = [
        _line(local_time(today, days_ago, hour, minute).isoformat(), PATIENT_MRN, _CURIOUS, what)
        for days_ago, hour, minute, what in _CURIOSITY
    ]
    return _table(("time", "patient", "login", "name", "role", "what"), sorted([*_rounds(today), *curious]))


def privacy_officer_tables_csv(today: date) -> dict[str, str]:
    """Return the tables for ``caretrace officer import``, by their kind."""
    staff = [(each.login, *each.name.split(), each.born, each.department, each.street, *_TOWN) for each in _STAFF]
    patients = [(each.number, *each.name.split(), each.born, each.street, *_TOWN) for each in _PATIENTS]
    stays = [
        (
            each.number,
            local_time(today, each.stay[0], 7).isoformat(),
            local_time(today, each.stay[1], 11).isoformat(),
            each.department,
        )
        for each in _PATIENTS
    ]
    return {
        "staff": _table(("id", "given", "family", "born", "department", "street", "postcode", "town"), staff),
        "patients": _table(("number", "given", "family", "born", "street", "postcode", "town"), patients),
        "encounters": _table(("patient", "start", "end", "department"), stays),
    }


def _rounds(today: date) -> Iterator[tuple[str, ...]]:
    for bed, patient in enumerate(_PATIENTS):
        team = [each for each in _STAFF if each.department == patient.department]
        for days_ago in range(patient.stay[1], patient.stay[0] + 1):
            for turn, employee in enumerate(team):
                yield _line(
                    local_time(today, days_ago, 8 + turn, 7 * bed + 4).isoformat(),
                    patient.number,
                    employee,
                    _TASKS[employee.role],
                )


def _line(when: str, patient: str, employee: _Employee, what: str) -> tuple[str, ...]:
    return when, patient, employee.login, employee.name, employee.role, what


def _table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    text = StringIO()
    csv.writer(text).writerows([titles, *rows])
    return text.getvalue()
