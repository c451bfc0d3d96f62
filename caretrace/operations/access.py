"""API operations on access requests and their permits."""

from msgspec import Struct, field

from caretrace.answers import access as answers
from caretrace.answers.fields import Time
from caretrace.operations.operation import Endpoint, Operation, Pages


class OnePermit(Struct, frozen=True):
    """The whole id of an access."""

    access: str


class AccessesQuestion(Struct, frozen=True, omit_defaults=True):
    """Selects the accesses to a patient or by a practitioner. ``fold`` combines repeated ones within each page."""

    patient: str | None = None
    practitioner: str | None = None
    from_: Time | None = field(default=None, name="from")
    to: Time | None = None
    fold: bool = True
    limit: int | None = None


ACCESSES = Operation("GET /v1/accesses", AccessesQuestion, answers.AccessPage, Pages("accesses", "after"))
PERMIT = Operation("GET /v1/accesses/{access}", OnePermit, answers.AccessPermit)
READ_MANY = Endpoint("POST /v1/accesses")
DISCLOSE = Endpoint("POST /v1/accesses/disclosures")
RECORD_KEY = Endpoint("POST /v1/accesses/{access}/key")
CIPHERTEXT = Endpoint("GET /v1/accesses/{access}/content")
FILE_DETAILS = Endpoint("GET /v1/accesses/{access}/file-details")
STUDY_VIEW = Endpoint("POST /v1/accesses/{access}/view")
LOGIN_PROOF = Endpoint("GET /v1/login-proofs/{login}")
