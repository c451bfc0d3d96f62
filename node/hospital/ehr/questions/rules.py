"""Says what a form or a flag does to its patients now, and what it would do with each answer. Pure.

Only this one code is judged: a chart that an answer *opens* may stay closed for another cause.

Example: Ann and Bob have refused the form F17, and the desk has stored Bob's refusal as an opt-out. The answer
``unrelated`` opens one chart, Ann's, and gives the desk one task: to ask Bob.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from datetime import date
from functools import cache
from hashlib import sha256
from typing import NamedTuple

from caretrace.answers.questions import AnswerEffect
from caretrace.protocol.codes import CONFIDENTIALITY, SENSITIVITIES
from node.formats.fhir.consent_forms import DESK, KEPT, STEPS, CodeKind, ConsentForms, Question, strictest
from node.formats.fhir.privacy_choices import TASK_READINGS, ChoiceOriginal, PrivacyChoice, read_again
from node.settings.config import EhrSettings, ProtectionPolicy, Step

_TOPICS = tuple(label for label in SENSITIVITIES if label not in CONFIDENTIALITY)
_ANSWERS: dict[CodeKind, tuple[str, ...]] = {
    "form": ("opt-in", "opt-out", "unrelated", DESK),
    "status": ("opt-out", "opt-in", "unrelated", DESK),
    "flag": ("closed", "protected", "unrelated", DESK),
    "confidentiality": ("N", "R", "V", *_TOPICS),
    "clinical": ("N", *_TOPICS, "genetics"),
}
_STEPS_OF_POLICIES: dict[ProtectionPolicy, Step] = {"closed": "closed", "emergency": "protected", "open": "nothing"}


def answers_to(question: Question) -> tuple[str, ...]:
    """Return the answers that a question can have. All but ``DESK`` are values of its setting too."""
    return ("R", "V") if question == Question("confidentiality", "V") else _ANSWERS[question.kind]


def id_of(question: Question) -> str:
    """Return what names a question in requests and in logs. A clerk can type a patient's name into its code."""
    return sha256(ascii((*question,)).encode()).hexdigest()[:10]


class HospitalScale:
    """The scale of doubt under one hospital's settings and answers."""

    def __init__(self, settings: EhrSettings, forms: ConsentForms) -> None:
        self._settings = settings
        self.forms = forms
        self.step_of_opt_out = _STEPS_OF_POLICIES[settings.opt_out_policy]

    def supposing(self, question: Question, answer: str) -> HospitalScale:
        """Return the scale that an answer would give."""
        return HospitalScale(self._settings, self.forms.supposing(question, answer))

    def step_of_choice(self, choice: PrivacyChoice) -> Step:
        """Return what a form does."""
        return self.step_of_opt_out if choice.step == "closed" else choice.step

    def step_of_flag(self, mark: str) -> Step:
        """Return what a flag or a label does."""
        step = self.forms.step_of_flag(mark)
        if step == "in doubt" and self._settings.protected_patients != "open":
            return step
        return _STEPS_OF_POLICIES[self._settings.policy_at(step)]

    def question_of_flag(self, mark: str) -> Question | None:
        """A hospital whose flags protect nobody is not asked about them."""
        return self.forms.question_of_flag(mark) if self._settings.protected_patients != "open" else None


class Case(NamedTuple):
    """One patient's form, or the mark of her flag.

    Attributes:
        is_opt_out: it is stored as her opt-out.
        is_decided: the desk has let her share despite this form, or has kept this flag.
    """

    patient: str
    stated: ChoiceOriginal | str
    is_opt_out: bool = False
    is_decided: bool = False


class _Outcome(NamedTuple):
    step: Step
    is_task: bool = False


def _outcomes(cases: Iterable[Case], scale: HospitalScale, today: date) -> dict[str, _Outcome]:
    """Return each patient's strictest step, and whether the desk has a task about her."""

    @cache
    def outcome_of(stated: ChoiceOriginal | str, is_opt_out: bool, is_decided: bool) -> _Outcome:
        if isinstance(stated, str):
            question = scale.question_of_flag(stated)
            is_task = not is_decided and question is not None and scale.forms.answer_to(question) == DESK
            is_kept = is_decided and not stated.endswith(KEPT)
            return _Outcome(scale.step_of_flag(stated + KEPT * is_kept), is_task)
        choice = read_again(stated, today, scale.forms)
        if is_opt_out:
            return _Outcome(scale.step_of_opt_out, not (choice and choice.reading in ("opt-out", *TASK_READINGS)))
        if is_decided or choice is None:
            return _Outcome("nothing")
        return _Outcome(scale.step_of_choice(choice), choice.reading in TASK_READINGS and not choice.open_question)

    found = defaultdict[str, list[_Outcome]](list)
    for patient, *case in cases:
        found[patient].append(outcome_of(*case))
    return {
        patient: _Outcome(strictest(each.step for each in its), any(each.is_task for each in its))
        for patient, its in found.items()
    }


def judge_answers(
    question: Question, cases: Sequence[Case], scale: HospitalScale, today: date
) -> tuple[dict[str, int], list[AnswerEffect]]:
    """Return how many patients a form or a flag puts on each step now, and what each answer would change."""
    before = _outcomes(cases, scale, today)
    effects = []
    for answer in answers_to(question):
        after = _outcomes(cases, scale.supposing(question, answer), today)
        moves = [STEPS.index(after[patient].step) - STEPS.index(each.step) for patient, each in before.items()]
        effects.append(
            AnswerEffect(
                answer=answer,
                opens=sum(move > 0 for move in moves),
                restricts=sum(move < 0 for move in moves),
                tasks=sum(each.is_task for each in after.values()),
            )
        )
    counts = Counter(each.step for each in before.values())
    return {step: counts[step] for step in STEPS if counts[step]}, effects


def judge_labels(question: Question, present: str, patient_count: int) -> tuple[dict[str, int], list[AnswerEffect]]:
    """Likewise for a code on records. They are withheld without an answer, and with ``V``."""
    withheld = patient_count if present in ("", "V") else 0
    effects = [
        AnswerEffect(answer=each, opens=0, restricts=patient_count - withheld, tasks=0)
        if each == "V"
        else AnswerEffect(answer=each, opens=withheld, restricts=0, tasks=0)
        for each in answers_to(question)
    ]
    return {"withheld" if withheld else "nothing": patient_count} if patient_count else {}, effects
