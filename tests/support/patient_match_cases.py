"""Files about a patient, one after the other, and whether each is accepted. Tests send them by import and by FHIR."""

from typing import Any, NamedTuple

SYSTEM = "urn:oid:2.999.1"


def person(number: str, given: str = "Nora", family: str = "Berg", born: str = "1950-02-03", **more: Any) -> Any:
    """A Patient with a number of the hospital."""
    named = {"name": [{"family": family, "given": given.split()}], "birthDate": born}
    return {
        "resourceType": "Patient",
        "id": number,
        "identifier": [{"system": SYSTEM, "value": number}],
        **named,
    } | more


def link(kind: str, number: str, *, by_id: bool = False) -> Any:
    """The links of a Patient that was merged with another."""
    other = {"reference": f"Patient/{number}"} if by_id else {"identifier": {"system": SYSTEM, "value": number}}
    return [{"type": kind, "other": other}]


class Step(NamedTuple):
    """The Patients of a file with one diagnosis of the first. ``refused`` is the code if it is not accepted."""

    people: list[Any]
    refused: str = ""
    is_confirmed: bool = False


FIRST = Step([person("4711")])
OTHER = "patient.unconfirmed"
TUNDE = person("4711", "Tunde", "Okafor", "1994-11-30")
CASES = {
    "another person under the same number": [FIRST, Step([TUNDE], OTHER), Step([TUNDE], OTHER), FIRST],
    "a twin": [FIRST, Step([person("4711", "Lena")], OTHER)],
    "another birth date": [FIRST, Step([person("4711", born="1950-03-02")], OTHER)],
    "a corrected birth date is confirmed once": [
        FIRST,
        Step([person("4711", born="1950-03-02")], is_confirmed=True),
        Step([person("4711", born="1950-03-02")]),
        FIRST,
    ],
    "a new family name": [FIRST, Step([person("4711", family="Lund")])],
    "another spelling and a partial date": [FIRST, Step([person("4711", "Marie NÓRA", "BERG", "1950-02")])],
    "the whole date counts once it is known": [
        Step([person("4711", born="1950")]),
        FIRST,
        Step([person("4711", born="1950-07-07")], OTHER),
    ],
    "merged by an identifier": [
        FIRST,
        Step([person("99", link=link("replaces", "4711"))]),
        Step([person("99")]),
        FIRST,
    ],
    "both merged patients in one file": [
        FIRST,
        Step([person("4711", active=False, link=link("replaced-by", "99", by_id=True)), person("99")]),
        Step([person("99")]),
        Step([person("99", "Lena")], OTHER),
    ],
}
