"""What a client asks a node about studies."""

from msgspec import Struct

from caretrace.answers import study as answers
from caretrace.operations.operation import NoQuestion, Operation, Pages


class OneStudy(Struct, frozen=True):
    """The whole id of a study."""

    study: str


STUDIES = Operation("GET /v1/studies", NoQuestion, answers.StudyPage, Pages("studies"))
STUDY = Operation("GET /v1/studies/{study}", OneStudy, answers.Study)
ETHICS_BOARDS = Operation("GET /v1/ethics-boards", NoQuestion, answers.EthicsBoards)
