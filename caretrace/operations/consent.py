"""What a client asks a node about consents, care teams, and requests for a consent."""

from msgspec import Struct

from caretrace.answers import consent as answers
from caretrace.operations.operation import OfPatient, Operation, Pages


class OneConsent(Struct, frozen=True):
    """The whole id of a consent or an exclusion."""

    consent: str


class OneTeam(Struct, frozen=True):
    """The whole id of a care team."""

    team: str


class OneRequest(Struct, frozen=True):
    """The whole id of a request for a consent."""

    request: str


class RequestsQuestion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The requests to a patient or those of a practitioner, by DID. With ``open``, only those that can be answered."""

    patient: str | None = None
    practitioner: str | None = None
    open: bool = False


CONSENTS = Operation("GET /v1/consents", OfPatient, answers.ConsentPage, Pages("consents"))
CONSENT = Operation("GET /v1/consents/{consent}", OneConsent, answers.Consent)
CARE_TEAMS = Operation("GET /v1/care-teams", OfPatient, answers.CareTeams)
CARE_TEAM = Operation("GET /v1/care-teams/{team}", OneTeam, answers.CareTeam)
REQUESTS = Operation("GET /v1/requests", RequestsQuestion, answers.ConsentRequestPage, Pages("requests"))
REQUEST = Operation("GET /v1/requests/{request}", OneRequest, answers.ConsentRequest)
