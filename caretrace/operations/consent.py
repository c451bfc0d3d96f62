"""API operations on consents, care teams, and requests for a consent."""

from typing import Annotated

from msgspec import Meta, Struct, field

from caretrace.answers import consent as answers
from caretrace.operations.operation import Endpoint, OfPatient, Operation, Pages

CHECKED_MAX = 512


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
    """Selects the consent requests to a patient or by a practitioner, by DID. With ``open``, only pending ones."""

    patient: str | None = None
    practitioner: str | None = None
    open: bool = False


class Check(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True, kw_only=True):
    """A request for ``consent check``: about a purpose, or about a study.

    If ``as`` is the patient's own DID, the response explains the decision. With ``records`` instead of ``record``, it
    names those that would be refused if they were requested together; ``case`` is then an emergency to cite.
    """

    requester: str
    record: str = ""
    records: Annotated[tuple[str, ...], Meta(max_length=CHECKED_MAX)] = ()
    case: str = ""
    purpose: str = ""
    study: str = ""
    action: str = "read"
    asker: str = field(default="", name="as")


CONSENTS = Operation("GET /v1/consents", OfPatient, answers.ConsentPage, Pages("consents"))
CONSENT = Operation("GET /v1/consents/{consent}", OneConsent, answers.Consent)
CARE_TEAMS = Operation("GET /v1/care-teams", OfPatient, answers.CareTeams)
CARE_TEAM = Operation("GET /v1/care-teams/{team}", OneTeam, answers.CareTeam)
REQUESTS = Operation("GET /v1/requests", RequestsQuestion, answers.ConsentRequestPage, Pages("requests"))
REQUEST = Operation("GET /v1/requests/{request}", OneRequest, answers.ConsentRequest)
CHECK_READ = Operation("POST /v1/consents/check", Check, answers.ReadCheck)
CHECK_READS = Operation(CHECK_READ.name, Check, answers.ReadsCheck)
CONSENT_AS_FHIR = Endpoint("GET /v1/consents/{consent}/fhir")
TRY_DRAFT = Endpoint("POST /v1/consents/try")
LABEL_TAG = Endpoint("GET /v1/labels")
LABEL_KEEPER = Endpoint("GET /v1/label-rules")
SEAL_LABEL_RULE = Endpoint("POST /v1/label-rules")
