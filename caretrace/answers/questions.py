"""The responses about a hospital's questions: what its own forms, flags and codes mean."""

from msgspec import UNSET, Struct

from caretrace.answers.fields import Omittable, Time


class AnswerEffect(Struct, kw_only=True):
    """How many charts an answer would open further or restrict further, and how many tasks the desk would have.

    A chart that it ``opens`` may stay closed for another cause.
    """

    answer: str
    opens: int
    restricts: int
    tasks: int


class CodeQuestion(Struct, kw_only=True):
    """What one ``code`` means. Its ``kind`` is ``form``, ``status``, ``flag``, ``confidentiality`` or ``clinical``.

    ``title`` is what a form calls itself, or the system of a clinical code. ``statuses`` counts a form's commonest
    ones. ``now`` counts the ``patients`` by the step on which it puts them, or as ``withheld`` if it withholds only
    their records with that code. ``answer`` is null while the question is open.
    """

    question: str
    kind: str
    code: str
    title: str
    statuses: Omittable[dict[str, int]] = UNSET
    patients: int
    now: dict[str, int]
    answer: str | None
    answered_by: Omittable[str] = UNSET
    answered: Omittable[Time] = UNSET
    answers: list[AnswerEffect]


class CodeQuestions(Struct, kw_only=True):
    """At most 200 of ``total`` questions, the ``open`` ones first."""

    open: int
    total: int
    questions: list[CodeQuestion]


class OpenQuestions(Struct, kw_only=True):
    """How many questions have no answer."""

    open: int
