"""Recognises a hospital's consent forms, their values and its flags.

Their meaning comes from ``source.consent_forms`` and ``consent_values``, or else from the hospital's *answer* to a
``Question``. Without either, the node guesses.

A *flag* is a field of HL7 v2 that restricts access. It is stored as its *mark*: ``PD1-12`` or ``PV2-22`` for the value
``Y``, and otherwise with its value, as in ``PD1-12 U`` and ``ARV LOC``. The setting names it as ``PD1-12 Y`` or
``ARV-3 LOC``, or by its field alone. The step of a mark is never stored, so a new setting applies to all patients.

Only ADT messages speak for the registration. In another type, the same field may mean something else, such as "keep
this from the vaccine registry". So it is a flag of its own: the mark ``PD1-12 in VXU`` has the name ``VXU PD1-12 Y``.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from typing import Literal, NamedTuple, Protocol, get_args

from node.settings.config import FLAG_NAME, FormMeaning, Step, ValueMeaning

STEPS: tuple[Step, ...] = get_args(Step)
_FIELDS = {"PD1-12": "PD1-12", "PV2-22": "PV2-22", "ARV": "ARV-3"}
"""The field of each kind of mark."""
IN_TYPE = " in "
"""Comes before the type of the message in the mark of a flag that is not ADT's. A sender's values are in capitals."""
KEPT = " kept"
"""Ends the mark of a flag that the desk has decided to keep for one patient. No answer opens it."""
DESK = "desk"
"""The answer that the desk decides for each patient."""
_CLOSING_FLAGS = ("PD1-12 Y", "ARV-3 ALL", "ARV-3 OO")
"""Protected; all access is restricted; opted out of all registries."""
_STEPS_OF_MEANINGS: dict[str, Step] = {
    "closed": "closed",
    "protected": "protected",
    DESK: "protected",
    "unrelated": "nothing",
}
_VERSION = re.compile(r"[-/|. ]+(?:v(?:ersion)? ?[0-9][0-9.]*|(?:19|20)[0-9]{2}(?:[-./][0-9]{1,2}){0,2})\Z")
"""A date or a marked version at the end. A bare number may be that of another form."""


CodeKind = Literal["form", "status", "flag", "confidentiality", "clinical"]


class Question(NamedTuple):
    """What does this code mean? That of a ``status`` has its form's too, as in ``F17 = SIGNED``."""

    kind: CodeKind
    code: str


class Asked(NamedTuple):
    """A question on which a patient's form depends, with the answer by which it was read. Empty is none.

    Her form has not ``is_raised`` the question if the node takes it for unrelated, and she has not refused it.
    """

    question: Question
    answer: str
    is_raised: bool = True


class Answers(Protocol):
    """What a hospital has answered."""

    def answer_to(self, question: Question) -> str:
        """Return an answer; empty if the question is open."""

    def has_met(self, flag: str) -> bool:
        """Tell whether the flag with this name has protected its patients so far, and must go on until its answer."""


def strictest(steps: Iterable[Step]) -> Step:
    """Return the step of a patient with several causes."""
    return min(steps, key=STEPS.index, default="nothing")


def field_and_value_of(mark: str) -> tuple[str, str]:
    """Return the two parts of a flag's name. They are empty for any other mark, such as that of a label."""
    stated, _, message_type = mark.removesuffix(KEPT).partition(IN_TYPE)
    kind, _, value = stated.partition(" ")
    if kind not in _FIELDS:
        return "", ""
    return f"{message_type} {_FIELDS[kind]}".strip(), value or ("" if kind == "ARV" else "Y")


def name_of_flag(mark: str) -> str:
    """Return a flag's name in the setting; empty for any other mark."""
    return " ".join(field_and_value_of(mark)).strip()


class _ByFormName[T]:
    """A setting whose keys are names of forms. Letter case does not matter, and a final ``*`` is any ending."""

    def __init__(self, setting: Mapping[str, T]) -> None:
        self._entries = {_normalise(name): entry for name, entry in setting.items()}
        patterns = (name for name in self._entries if name.endswith("*"))
        self._patterns = sorted(patterns, key=len, reverse=True)

    def find(self, names: Sequence[str]) -> T | None:
        """Return the entry for the first name that has one."""
        for name in map(_normalise, names):
            if name in self._entries:
                return self._entries[name]
            for pattern in self._patterns:
                if name.startswith(pattern.removesuffix("*")):
                    return self._entries[pattern]
        return None


class ConsentForms:
    """The forms that one hospital has named. A form has several ``names``, the most specific one first."""

    def __init__(
        self,
        forms: Mapping[str, FormMeaning],
        values: Mapping[str, Mapping[str, ValueMeaning]] | None = None,
        answers: Answers | None = None,
        names_topic: Callable[[str], bool] = lambda _title: False,
    ) -> None:
        """``names_topic`` tells whether a form's title has a sensitive topic."""
        self._answers = answers
        self._supposed = dict[Question, str]()
        self.names_topic = names_topic
        # A form's pattern, such as ``P*``, must not cover a flag.
        self._forms = _ByFormName({name: each for name, each in forms.items() if not FLAG_NAME.fullmatch(name)})
        self._flags = _ByFormName({name: str(each) for name, each in forms.items() if FLAG_NAME.fullmatch(name)})
        self._values = _ByFormName(values or {})

    def answer_to(self, question: Question) -> str:
        """Return the hospital's answer; empty if it has given none."""
        return self._supposed.get(question) or (self._answers.answer_to(question) if self._answers else "")

    def still_says(self, asked: Iterable[Asked]) -> bool:
        """Tell whether a form was read with the present answers."""
        return all(self.answer_to(each.question) == each.answer for each in asked)

    def supposing(self, question: Question, answer: str) -> ConsentForms:
        """Return these forms as they would be after an answer."""
        forms = copy(self)
        forms._supposed = {question: answer}
        return forms

    def meaning_of(self, names: Sequence[str]) -> FormMeaning | None:
        """Return what the hospital says about a form; None if it has not named it."""
        return self._forms.find(names)

    def meaning_of_value(self, names: Sequence[str], value: str) -> ValueMeaning | None:
        """Return what the hospital says about a value on a form, which may be empty; None if it has not named it."""
        meaning = self.meaning_of(names)
        if meaning == "unrelated":
            return None
        of_form = meaning if isinstance(meaning, dict) else {}
        listed: dict[str, ValueMeaning] = {**of_form, **(self._values.find(names) or {})}
        return {_normalise(each): said for each, said in listed.items()}.get(_normalise(value))

    def step_of_flag(self, mark: str) -> Step:
        """Return the step of a mark that is set. Labels and opt-outs are ``closed``."""
        if meaning := self._meaning_of_flag(mark):
            return _STEPS_OF_MEANINGS[meaning]
        name = name_of_flag(mark)
        if name in ("", *_CLOSING_FLAGS):
            return "closed"
        step: Step = "protected" if self._answers and self._answers.has_met(name) else "in doubt"
        if answer := self.answer_to(Question("flag", name)):
            step = _STEPS_OF_MEANINGS[answer]
        elif self._repeats_unrelated_flag(mark):
            step = "nothing"
        return strictest((step, "protected")) if mark.endswith(KEPT) else step

    def question_of_flag(self, mark: str) -> Question | None:
        """Return the question whose answer decides about a mark; None if the standard or a setting does."""
        question = Question("flag", name_of_flag(mark))
        if question.code in ("", *_CLOSING_FLAGS) or self.names_flag(mark):
            return None
        return None if self._repeats_unrelated_flag(mark) and not self.answer_to(question) else question

    def _repeats_unrelated_flag(self, mark: str) -> bool:
        """Most senders only repeat what the registration has said."""
        return IN_TYPE in mark and self.step_of_flag(mark.partition(IN_TYPE)[0]) == "nothing"

    def names_flag(self, mark: str) -> bool:
        """Tell whether a setting says what a flag means."""
        return bool(self._meaning_of_flag(mark))

    def names_flag_called(self, name: str) -> bool:
        """Likewise, for a flag's name."""
        return bool(self._meaning_of_name(name))

    def _meaning_of_flag(self, mark: str) -> str | None:
        return self._meaning_of_name(name_of_flag(mark))

    def _meaning_of_name(self, name: str) -> str | None:
        words = name.split()
        field = words[: 1 if name.startswith((*_FIELDS.values(),)) else 2]
        return self._flags.find((name, " ".join(field)))

    def is_named(self, names: Sequence[str]) -> bool:
        """Tell whether either setting has a form."""
        return bool(self._forms.find(names) or self._values.find(names))

    def is_about_sharing(self, names: Sequence[str]) -> bool:
        """Tell whether the hospital has named a form as one on which patients decide about sharing."""
        return self.is_named(names) and self.meaning_of(names) != "unrelated"

    def is_same_form(self, names: Sequence[str], others: Sequence[str]) -> bool:
        """Tell whether two forms ask one question: both are named as sharing forms, or differ only in their version."""
        if self.is_about_sharing(names) and self.is_about_sharing(others):
            return True
        return bool(names) and _without_versions(names) == _without_versions(others)


NO_FORMS = ConsentForms({})


def _without_versions(names: Iterable[str]) -> set[str]:
    return {_VERSION.sub("", _normalise(name)) for name in names}


def _normalise(name: str) -> str:
    """A stored source has underscores in place of spaces."""
    return " ".join(name.replace("_", " ").casefold().split())
