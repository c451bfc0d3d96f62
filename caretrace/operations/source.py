"""What an operator asks a node about its copies of the hospital's EHR."""

from msgspec import Struct

from caretrace.answers import source as answers
from caretrace.operations.operation import NoQuestion, OfPatient, Operation


class ProblemsQuestion(Struct, frozen=True, omit_defaults=True):
    """How many problems to list at most."""

    limit: int | None = None


SOURCE = Operation("GET /v1/source", NoQuestion, answers.SourceStatus)
PROBLEMS = Operation("GET /v1/source/problems", ProblemsQuestion, answers.SourceProblems)
COPIED_FILE = Operation("GET /v1/source/files", OfPatient, answers.SourceFile)
