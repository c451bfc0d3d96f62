"""How the settings name a hospital's consent forms and their values (docs/rules/ehr.md#a-hospitals-own-forms)."""

import pytest

from node.formats.fhir.consent_forms import NO_FORMS, ConsentForms, name_of_flag

VALUES = {"NO": "opt-out", "YES": "opt-in"}


@pytest.fixture
def forms():
    return ConsentForms(
        {"HIE OPT OUT": "opt-out", "HIE-*": "opt-in", "HIE-SMS*": "unrelated", "SHARE": VALUES},
        {
            "HIE OPT OUT": {"Signed": "opt-out", "": "ignored"},
            "SHARE": {"Void": "opt-in"},
            "HIE-SMS": VALUES,
            "NET": VALUES,
        },
    )


@pytest.mark.parametrize(
    ("names", "meaning"),
    [
        (["HIE OPT OUT"], "opt-out"),
        (["hie opt Out"], "opt-out"),
        (["HIE_OPT_OUT"], "opt-out"),
        (["HIE OPT OUT 2"], None),
        (["HIE-2027"], "opt-in"),
        (["HIE-SMS-2027"], "unrelated"),
        (["OLD HIE-2027"], None),
        (["LIVING WILL", "HIE-2027", "HIE OPT OUT"], "opt-in"),
        ([], None),
    ],
)
def test_a_form_is_found_by_its_first_known_name_in_any_case_and_a_star_is_any_ending(forms, names, meaning):
    assert forms.meaning_of(names) == meaning


@pytest.mark.parametrize(
    ("form", "value", "meaning"),
    [
        ("SHARE", "no", "opt-out"),
        ("SHARE", "YES", "opt-in"),
        ("SHARE", "VOID", "opt-in"),
        ("SHARE", "Signed", None),
        ("HIE OPT OUT", "SIGNED", "opt-out"),
        ("HIE OPT OUT", "", "ignored"),
        ("NET", "NO", "opt-out"),
        ("HIE-SMS", "NO", None),
        ("LIVING WILL", "NO", None),
    ],
)
def test_a_value_means_what_either_setting_says_unless_its_form_is_unrelated(forms, form, value, meaning):
    assert forms.meaning_of_value([form], value) == meaning


@pytest.mark.parametrize(
    ("names", "others", "is_same"),
    [
        (["HIE"], ["hie"], True),
        (["HIE-2024"], ["HIE-V2"], True),
        (["HIE 2024-01-31", "001"], ["HIE version 1.2", "001"], True),
        (["FORM 1"], ["FORM 2"], False),
        (["2024 HIE"], ["2025 HIE"], False),
        (["HIE", "001"], ["INSURER", "001"], False),
        ([], [], False),
    ],
)
def test_forms_are_versions_of_each_other_if_only_a_final_date_or_version_differs(names, others, is_same):
    assert NO_FORMS.is_same_form(names, others) == is_same


@pytest.mark.parametrize(
    ("other", "is_same"),
    [("HIE-2027", True), ("SHARE", True), ("NET", True), ("HIE-SMS", False), ("LIVING WILL", False)],
)
def test_all_sharing_forms_of_a_hospital_ask_the_same_question(forms, other, is_same):
    assert forms.is_same_form(["HIE OPT OUT"], [other]) == is_same
    assert forms.is_same_form([other], ["HIE OPT OUT"]) == is_same


@pytest.mark.parametrize(
    ("mark", "name"),
    [("PD1-12", "PD1-12 Y"), ("PD1-12 U", "PD1-12 U"), ("ARV LOC", "ARV-3 LOC"), ("ARV", "ARV-3"), ("label", "")],
)
def test_the_setting_names_a_flag_by_its_field_and_its_value(mark, name):
    assert name_of_flag(mark) == name


def test_the_meaning_of_a_flag_is_not_that_of_a_form_with_its_name():
    assert ConsentForms({"PD1-12": "unrelated"}).meaning_of(["PD1-12"]) is None
