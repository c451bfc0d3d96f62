"""Which forms and flags are questions, and what each answer makes of them."""

from datetime import date
from types import SimpleNamespace

import pytest

from node.formats.fhir.consent_forms import Question
from node.formats.fhir.privacy_choices import ConSegment, choice_in_con_segment, choice_in_consent
from node.hospital.people.code_answers import forms_of
from node.settings.config import EhrSettings
from tests.support.mock_ehr import opt_out

FORMS = forms_of(EhrSettings())
TODAY = date(2027, 6, 15)


def answered(answers, met=(), **settings):
    """``answers`` are by code."""
    given = SimpleNamespace(answer_to=lambda question: answers.get(question.code, ""), has_met=met.__contains__)
    return forms_of(EhrSettings(**settings), given)


@pytest.mark.parametrize(
    ("code", "text", "status", "step", "is_asked"),
    [
        ("F17", "", "R", "in doubt", True),
        ("F17", "", "A", "nothing", True),
        ("HX", "HEALTH INFORMATION EXCHANGE", "R", "paused", True),
        ("BLD", "BLOOD TRANSFUSION", "R", "nothing", True),
        ("BLD", "BLOOD TRANSFUSION", "A", "nothing", False),
        ("SMS", "TEXT REMINDERS OPT-OUT", "A", "nothing", True),
        ("X7", "HIV TEST DISCLOSURE", "R", "in doubt", True),
        ("X7", "HIV TEST DISCLOSURE", "A", "nothing", False),
        ("X7", "DISCLOSURE OF PSYCHIATRIC RECORDS TO INSURERS", "R", "in doubt", True),
        ("X7", "HIV TEST", "R", "nothing", True),
        ("057", "", "R", "in doubt", True),
        ("001", "", "R", "closed", False),
        ("001", "", "A", "nothing", False),
        ("001", "", "L", "paused", False),
        ("097", "", "R", "nothing", False),
    ],
)
def test_a_form_is_a_question_unless_a_standard_code_or_nothing_depends_on_it(code, text, status, step, is_asked):
    choice = choice_in_con_segment(ConSegment(type_code=code, type_text=text, status=status), FORMS)

    assert (choice.step, choice.open_question) == (step, Question("form", code) if is_asked else None)


def test_no_answer_changes_what_a_consent_says_in_standard_codes():
    generic = {"category": [{"coding": [{"code": "59284-0"}]}]}
    permission = {"policyRule": None, "provision": {"type": "permit"}}
    for answer in ("opt-out", "unrelated"):
        forms = FORMS.supposing(Question("form", "59284-0"), answer)
        choices = [choice_in_consent(opt_out("p1") | generic | each, TODAY, forms) for each in ({}, permission)]

        assert [(each.reading, each.asked) for each in choices] == [("opt-out", ()), ("opt-in", ())]


@pytest.mark.parametrize(
    ("text", "status", "answers", "step", "asked"),
    [
        ("", "R", {"X7": "opt-in"}, "closed", None),
        ("", "A", {"X7": "opt-in"}, "nothing", None),
        ("", "L", {"X7": "opt-in"}, "paused", None),
        ("", "A", {"X7": "opt-out"}, "closed", None),
        ("", "R", {"X7": "opt-out"}, "paused", "X7 = R"),
        ("", "R", {"X7": "opt-out", "X7 = R": "opt-in"}, "nothing", None),
        ("", "SIGNED", {"X7": "opt-out"}, "paused", "X7 = SIGNED"),
        ("", "SIGNED", {"X7": "opt-out", "X7 = SIGNED": "opt-out"}, "closed", None),
        ("", "SIGNED", {"X7": "opt-out", "X7 = SIGNED": "unrelated"}, "nothing", None),
        ("", "SIGNED", {"X7": "opt-out", "X7 = SIGNED": "desk"}, "paused", None),
        ("HIE OPT OUT", "A", {"X7": "unrelated"}, "nothing", None),
        ("HIE OPT OUT", "A", {"X7": "desk"}, "paused", None),
        ("RESEARCH", "R", {"X7": "desk"}, "in doubt", None),
        ("RESEARCH", "A", {"X7": "desk"}, "nothing", None),
        ("HIV TEST DISCLOSURE", "R", {"X7": "unrelated"}, "nothing", None),
    ],
)
def test_an_answer_replaces_the_guess_and_leaves_the_forms_names(text, status, answers, step, asked):
    segment = ConSegment(type_code="X7", type_text=text, status=status)

    choice = choice_in_con_segment(segment, answered(answers))

    assert (choice.step, choice.open_question) == (step, asked and Question("status", asked))
    assert (choice.form, choice.original) == (choice_in_con_segment(segment, FORMS).form, segment)


def test_a_setting_wins_over_the_answer_about_a_form():
    forms = answered({"X7": "unrelated"}, consent_forms={"X7": "opt-in"})

    choice = choice_in_con_segment(ConSegment(type_code="X7", status="R"), forms)

    assert (choice.step, choice.asked, choice.original) == ("closed", (), None)


def test_a_denial_of_one_topic_with_the_scope_of_privacy_is_in_doubt_and_no_opt_out():
    choice = choice_in_consent(opt_out("p1") | {"category": [{"text": "HIV test disclosure"}]}, TODAY, FORMS)

    assert (choice.step, choice.open_question) == ("in doubt", Question("form", "HIV test disclosure"))


@pytest.mark.parametrize(
    ("mark", "forms", "step", "is_asked"),
    [
        ("ARV LOC", answered({}), "in doubt", True),
        ("ARV LOC", answered({}, met=["ARV-3 LOC"]), "protected", True),
        ("ARV LOC", answered({"ARV-3 LOC": "unrelated"}, met=["ARV-3 LOC"]), "nothing", True),
        ("ARV LOC", answered({"ARV-3 LOC": "desk"}), "protected", True),
        ("ARV LOC", answered({"ARV-3 LOC": "unrelated"}, consent_forms={"ARV-3": "closed"}), "closed", False),
        ("ARV LOC kept", answered({"ARV-3 LOC": "unrelated"}), "protected", True),
        ("ARV LOC kept", answered({"ARV-3 LOC": "closed"}), "closed", True),
        ("ARV LOC in ORU", answered({"ARV-3 LOC": "unrelated"}), "nothing", False),
        ("ARV LOC in ORU", answered({"ARV-3 LOC": "unrelated", "ORU ARV-3 LOC": "closed"}), "closed", True),
        ("PD1-12", answered({"PD1-12 Y": "unrelated"}), "closed", False),
        ("label", answered({}), "closed", False),
    ],
)
def test_a_flag_counts_by_its_setting_then_by_its_answer_and_else_as_before(mark, forms, step, is_asked):
    assert (forms.step_of_flag(mark), bool(forms.question_of_flag(mark))) == (step, is_asked)
