"""API operations on audit trails. ``Client.trails`` also proves that of a patient."""

from msgspec import Struct, field

from caretrace.answers.fields import Time
from caretrace.answers.study import ExportPage
from caretrace.answers.trail import TrailPage
from caretrace.operations.operation import Endpoint, Operation, Pages


class _Period(Struct, frozen=True, kw_only=True, omit_defaults=True):
    from_: Time | None = field(default=None, name="from")
    to: Time | None = None


class TrailOfPerson(_Period, frozen=True):
    """A DID, and perhaps a period."""

    did: str


class TrailOfRecord(_Period, frozen=True):
    """The whole id of a record, and perhaps a period."""

    record: str


class TrailOfStudy(_Period, frozen=True):
    """The whole id of a study, and perhaps a period."""

    study: str


class TrailOfNetwork(_Period, frozen=True):
    """With ``member``, only what concerns its people, its patients and its records."""

    member: str | None = None


_PAGES = Pages("entries", "after")
PATIENT_TRAIL = Operation("GET /v1/audit/patients/{did}", TrailOfPerson, TrailPage, _PAGES)
PRACTITIONER_TRAIL = Operation("GET /v1/audit/practitioners/{did}", TrailOfPerson, TrailPage, _PAGES)
RECORD_TRAIL = Operation("GET /v1/audit/records/{record}", TrailOfRecord, TrailPage, _PAGES)
STUDY_TRAIL = Endpoint("GET /v1/audit/studies/{study}")
STUDY_EXPORTS = Operation("GET /v1/audit/studies/{study}/exports", TrailOfStudy, ExportPage, Pages("exports", "after"))
NETWORK_TRAIL = Operation("GET /v1/audit/network", TrailOfNetwork, TrailPage, _PAGES)
PROOF_OF_TRAIL = Endpoint("GET /v1/audit/patients/{did}/proof")
TRAIL_OF_MATCH = Operation("GET /v1/audit/matched-charts/{did}", TrailOfPerson, TrailPage, _PAGES)
PROOF_OF_MATCH = Endpoint("GET /v1/audit/matched-charts/{did}/proof")
