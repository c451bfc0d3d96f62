"""API operations on patients, practitioners, and who acts for them."""

from msgspec import Struct

from caretrace.answers import people as answers
from caretrace.operations.operation import Endpoint, OfPatient, OneLine, Operation, Pages


class OfPerson(Struct, frozen=True):
    """A person's DID."""

    did: str


class PersonQuestion(Struct, frozen=True, omit_defaults=True):
    """A person's DID. With ``keys``, only their keys are asked for. ``choosing`` asks for a practitioner's name."""

    did: str
    keys: bool = False
    choosing: bool = False


class OfMember(Struct, frozen=True, omit_defaults=True):
    """A member's name; by default the node's own."""

    member: str | None = None


class StaffChange(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True):
    """What changes in a staff list. ``names`` are by DID, and an empty name removes one."""

    hospital: OneLine | None = None
    contact: OneLine | None = None
    names: dict[str, OneLine] = {}


PERSON = Operation("GET /v1/people/{did}", PersonQuestion, answers.Person)
PRACTITIONERS = Operation("GET /v1/practitioners", OfMember, answers.PractitionerPage, Pages("practitioners"))
PATIENTS = Operation("GET /v1/practitioners/{did}/patients", OfPerson, answers.PatientPage, Pages("patients", "after"))
REPRESENTED = Operation(
    "GET /v1/people/{did}/represented", OfPerson, answers.RepresentedPage, Pages("patients", "after")
)
FIND_PHYSICIANS = Endpoint("POST /v1/practitioners/find")
STAFF = Operation("GET /v1/staff", OfMember, answers.StaffNames)
CHANGE_STAFF = Operation("POST /v1/staff", StaffChange, answers.StaffNames)
LINKS = Operation("GET /v1/links", OfPatient, answers.PatientLinks)
ATTEST = Endpoint("POST /v1/guardians/attest")
