"""API operations on a hospital's questions about its own forms, flags and codes."""

from msgspec import Struct

from caretrace.answers.questions import CodeQuestions, OpenQuestions
from caretrace.operations.operation import NoQuestion, Operation, ShortText


class CodeAnswer(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True):
    """The id of a ``question``, and one of its answers. ``by`` names who says so, unless they have logged in."""

    question: ShortText
    answer: ShortText
    by: ShortText = ""


QUESTIONS = Operation("GET /v1/officer/questions", NoQuestion, CodeQuestions)
OPEN_QUESTIONS = Operation("GET /v1/officer/open-questions", NoQuestion, OpenQuestions)
ANSWER = Operation("POST /v1/officer/questions", CodeAnswer, OpenQuestions)
