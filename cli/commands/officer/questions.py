"""``caretrace officer questions`` and ``answer``: what the hospital's own forms, flags and codes mean."""

from collections.abc import Sequence

import click

from caretrace.answers.questions import AnswerEffect, CodeQuestion
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.operation import NoQuestion
from caretrace.operations.questions import ANSWER, QUESTIONS, CodeAnswer
from caretrace.text import printable
from cli.command import CliCommand, CommandResult
from cli.layout import format_fields, format_table
from cli.options import current_os_user_name, with_read_only_session
from cli.prompts import confirm, should_confirm
from cli.summary import StatusMark, format_count

_FOR_THE_DESK = "the desk decides for each patient"
_MEANINGS = {
    "form": {
        "opt-in": "signing it permits sharing",
        "opt-out": "signing it refuses sharing",
        "unrelated": "it is not about sharing",
        "desk": _FOR_THE_DESK,
    },
    "status": {
        "opt-out": "she refuses sharing",
        "opt-in": "she permits sharing",
        "unrelated": "it says neither",
        "desk": _FOR_THE_DESK,
    },
    "flag": {
        "closed": "she refuses sharing",
        "protected": "only consents and emergencies",
        "unrelated": "it is not about sharing",
        "desk": _FOR_THE_DESK,
    },
    "confidentiality": {"N": "normal", "R": "restricted, but shared", "V": "only consents and emergencies"},
    "clinical": {"N": "it has no private topic"},
}


@click.command(
    "questions",
    cls=CliCommand,
    example="caretrace officer questions --node north\ncaretrace officer questions 'ARV-3 LOC' --node north",
)
@click.argument("question", required=False, metavar="[QUESTION|CODE]")
@with_read_only_session
def list_questions(session: Session, question: str | None) -> CommandResult:
    """List the forms, flags and codes whose meaning the node asks for. Name one to see what each answer would do.

    The node guesses until it has an answer, and asks once for all patients.
    """
    found, fields = call_operation(session, QUESTIONS, NoQuestion())
    if question is not None:
        one = _find(found.questions, question)
        note = f"to answer: caretrace officer answer {one.question} ANSWER"
        return CommandResult(fields["questions"][found.questions.index(one)], _format_question(one), note)
    rows = [
        [each.question, each.kind, _in_one_line(each.code), each.patients, _format_now(each), each.answer or "-"]
        for each in found.questions
    ]
    text = format_table(["QUESTION", "KIND", "CODE", "PATIENTS", "NOW", "ANSWER"], rows, "the node has no questions")
    notes = [f"{len(rows)} of {found.total} are shown"] if len(rows) < found.total else []
    notes += ["to see what each answer would do: caretrace officer questions QUESTION"] if found.open else []
    sentence = f"Found {format_count(found.open, 'open question')}, and {found.total - found.open} with an answer."
    mark = StatusMark.WARNING if found.open else StatusMark.GOOD
    return CommandResult(fields, text, "\n".join(notes)).listing(rows, sentence, mark)


@click.command("answer", cls=CliCommand, example="caretrace officer answer 'ARV-3 LOC' unrelated --node north")
@click.argument("question", metavar="QUESTION|CODE")
@click.argument("answer")
@click.option("--by", metavar="NAME", default="", help="Your name, for the officers' log.  [your login name]")
@click.option("--yes", is_flag=True, help="Do not ask before opening charts or storing opt-outs.")
@with_read_only_session
def answer_question(session: Session, question: str, answer: str, by: str, yes: bool) -> CommandResult:
    """Say what a form, a flag or a code means, or change that. It counts at once, for all patients.

    It ends no stored opt-out, and no decision of the desk. An entry in config.toml wins over it.
    """
    asked = _find(call_operation(session, QUESTIONS, NoQuestion())[0].questions, question)
    effect = next((each for each in asked.answers if each.answer.casefold() == answer.casefold()), None)
    if effect is None:
        raise usage_error(f"the answer can be: {', '.join(each.answer for each in asked.answers)}")
    if (warning := _format_lasting_effects(effect)) and not yes:
        if not should_confirm(yes=yes):
            raise usage_error(f"this answer {warning}", "if that is right, add --yes")
        if not confirm(f"This answer {warning}. Go on?"):
            raise CareTraceError("second.not_confirmed", "not confirmed; nothing has changed")
    request = CodeAnswer(asked.question, effect.answer, by or current_os_user_name())
    left, _ = call_operation(session, ANSWER, request)
    fields = {"question": asked.question, "answer": effect.answer, "opens": effect.opens}
    fields |= {"restricts": effect.restricts, "tasks": effect.tasks, "open": left.open}
    result = CommandResult(fields, format_fields(fields.items()))
    return result.with_sentence(f"{_in_one_line(asked.code)} now counts as {effect.answer}. {_format_effect(effect)}")


def _find(questions: Sequence[CodeQuestion], typed: str) -> CodeQuestion:
    wanted = " ".join(typed.casefold().split())
    fitting = [each for each in questions if wanted in (each.question, " ".join(each.code.casefold().split()))]
    if len(fitting) > 1:
        raise usage_error("several questions have this code", "name one by its id: caretrace officer questions")
    if not fitting:
        hint = "caretrace officer questions"
        raise CareTraceError("question.not_found", "the node has no such question", hint=hint, exit_code=Exit.ERROR)
    return fitting[0]


def _in_one_line(text: str) -> str:
    return " ".join(printable(text).split())


def _format_now(question: CodeQuestion) -> str:
    return ", ".join(f"{count} {'shared' if step == 'nothing' else step}" for step, count in question.now.items())


def _format_lasting_effects(effect: AnswerEffect) -> str:
    """Say what a changed answer would not undo."""
    parts = []
    if effect.opens:
        parts.append(f"opens up to {format_count(effect.opens, 'chart')} further to other hospitals")
    if effect.restricts and effect.answer in ("opt-in", "opt-out"):
        parts.append(f"stores up to {format_count(effect.restricts, 'opt-out')}, which only the desk can end")
    return ", and ".join(parts)


def _format_effect(effect: AnswerEffect) -> str:
    charts = f"It opens {format_count(effect.opens, 'chart')}, and restricts {effect.restricts}."
    return charts + (f" The desk has {format_count(effect.tasks, 'task')} about it." if effect.tasks else "")


def _format_question(question: CodeQuestion) -> str:
    statuses = (f"{status or '(none)'} ({count})" for status, count in (question.statuses or {}).items())
    pairs = {
        question.kind: _in_one_line(question.code),
        "title": _in_one_line(question.title),
        "statuses": _in_one_line(", ".join(statuses)),
        "patients": _format_now(question) or "none",
        "answer": question.answer and f"{question.answer}, by {_in_one_line(question.answered_by or '')}",
        "answered": question.answered,
    }
    meanings = _MEANINGS[question.kind]
    rows = [
        [each.answer, meanings.get(each.answer, "it has this topic"), each.opens, each.restricts, each.tasks]
        for each in question.answers
    ]
    table = format_table(["ANSWER", "MEANS", "OPENS", "RESTRICTS", "TASKS"], rows, "")
    return f"{format_fields((name, value) for name, value in pairs.items() if value)}\n\n{table}"
