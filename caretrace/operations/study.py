"""API operations on studies."""

from msgspec import Struct

from caretrace.answers import study as answers
from caretrace.operations.operation import Endpoint, NoQuestion, OneLine, Operation, Pages
from caretrace.operations.people import OfPerson


class OneStudy(Struct, frozen=True):
    """The whole id of a study."""

    study: str


class OneParticipant(Struct, frozen=True):
    """The whole id of a study, and a patient's DID."""

    study: str
    did: str


class StudyDescription(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True):
    """The texts that change in a study's description. An empty one is removed."""

    title: OneLine | None = None
    summary: OneLine | None = None
    contact: OneLine | None = None


class NewObjection(Struct, forbid_unknown_fields=True, frozen=True):
    """An ethics board's reason against a version of a study."""

    board: str
    version: int
    reason: OneLine


class OneReader(Struct, frozen=True):
    """The DIDs of a patient, and of somebody who may decrypt their research choices."""

    did: str
    reader: str


STUDIES = Operation("GET /v1/studies", NoQuestion, answers.StudyPage, Pages("studies"))
STUDY = Operation("GET /v1/studies/{study}", OneStudy, answers.Study)
ETHICS_BOARDS = Operation("GET /v1/ethics-boards", NoQuestion, answers.EthicsBoards)
PARTICIPATION = Operation("GET /v1/studies/{study}/participants/{did}", OneParticipant, answers.Participation)
RESEARCH = Operation("GET /v1/research/{did}", OfPerson, answers.PatientResearch)
TICKET = Operation("GET /v1/studies/{study}/tickets/{did}", OneParticipant, answers.StudyTicket)
COHORT = Operation("GET /v1/studies/{study}/cohort", OneStudy, answers.SealedCohort)
RESULTS = Operation("GET /v1/studies/{study}/results", OneStudy, answers.StudyResultPage, Pages("results"))
DESCRIBE_STUDY = Operation("POST /v1/studies/{study}/description", StudyDescription, answers.Study)
OBJECT_TO_STUDY = Operation("POST /v1/studies/{study}/objections", NewObjection, answers.Study)
RESULT_RECIPIENTS = Operation("GET /v1/studies/{study}/result-recipients", OneStudy, answers.ResultRecipients)
SECRETS = Operation("GET /v1/research/{did}/secrets/{reader}", OneReader, answers.ChoiceSecrets)
SEALED_CHOICES = Endpoint("GET /v1/research/{did}/file")
EXPORTING_HOSPITALS = Endpoint("GET /v1/studies/{study}/export")
EXPORT_STEP = Endpoint("POST /v1/studies/{study}/export")
