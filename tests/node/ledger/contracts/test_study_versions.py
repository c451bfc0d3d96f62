"""Which amendments ask again, and which choices carry over (docs/spec/contracts/research.md, "Amend a study")."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.study import (
    BIOMEDICAL,
    DISEASE,
    NOT_COMMERCIAL,
    NOT_FOR_PROFIT,
    AmendStudy,
    Plan,
    ResearchRule,
    StudyTerms,
)
from node.ledger.contracts.entries import StudyEntry
from node.ledger.contracts.study_versions import (
    AMENDMENTS,
    Amendments,
    Registration,
    as_compared_with_rule,
    asks_for_more,
    last_registration,
    next_version,
    oldest_agreeable_version,
)

STUDY_ID = b"s" * 32
ASTHMA = "MONDO:0004979"
DIABETES = "MONDO:0005015"
EPILEPSY = "MONDO:0005027"
TERMS = StudyTerms(
    permission=DISEASE,
    diseases=(ASTHMA, DIABETES),
    modifiers=(NOT_COMMERCIAL,),
    categories=("lab", "medication"),
    start_s=100,
    end_s=200,
    protocol=b"p" * 32,
)
PLAN = Plan((), "shifted", names=False)
ANY_STUDY = ResearchRule(
    permission=BIOMEDICAL,
    diseases=(),
    modifiers=(),
    categories=(),
    members=(),
    researchers=(),
    studies=(),
    until_s=None,
)
HEIGHT = 70
TIME_MS = 7000
REGISTRATION = Registration(1, 1000)
AMENDED_TO_3 = AMENDMENTS.put(Amendments(proposed=3, running=3, consents_from=2, registration=REGISTRATION), STUDY_ID)


def study_in_version(version):
    return StudyEntry(
        researcher=b"r" * 32,
        member="north",
        version=version,
        terms=TERMS,
        height=HEIGHT,
        time_ms=TIME_MS,
        board=None,
        approved_ms=None,
        stopped_ms=None,
        participants=0,
        lines=0,
        previous=None,
    )


@pytest.mark.parametrize(
    ("changes", "asks_again"),
    [
        ({}, False),
        ({"end_s": 900, "protocol": b"q" * 32}, False),
        ({"permission": BIOMEDICAL}, True),
        ({"diseases": (ASTHMA,)}, False),
        ({"diseases": (ASTHMA, DIABETES, EPILEPSY)}, True),
        ({"diseases": (EPILEPSY,)}, True),
        ({"categories": ("lab",)}, False),
        ({"categories": ("medication", "lab")}, False),
        ({"categories": ("lab", "medication", "imaging")}, True),
        ({"modifiers": (NOT_COMMERCIAL, NOT_FOR_PROFIT)}, False),
        ({"modifiers": (NOT_FOR_PROFIT,)}, True),
        ({"modifiers": ()}, True),
    ],
)
def test_new_terms_ask_again_if_they_add_data_drop_a_modifier_or_change_the_permission(changes, asks_again):
    amendment = AmendStudy(STUDY_ID, replace(TERMS, **changes), PLAN, asks_again=False)

    assert asks_for_more(amendment, TERMS, PLAN) == asks_again


@pytest.mark.parametrize(
    ("before", "after", "asks_again"),
    [
        ({"names": False}, {"names": True}, True),
        ({"names": True}, {"names": True}, False),
        ({"names": True}, {"names": False}, False),
        ({"dates": "shifted"}, {"dates": "year"}, True),
        ({"dates": "year"}, {"dates": "shifted"}, True),
    ],
)
def test_a_new_plan_asks_again_if_it_adds_names_or_changes_the_dates(before, after, asks_again):
    amendment = AmendStudy(STUDY_ID, TERMS, replace(PLAN, **after), asks_again=False)

    assert asks_for_more(amendment, TERMS, replace(PLAN, **before)) == asks_again


@pytest.mark.parametrize(("version", "proposed", "expected"), [(1, 0, 2), (1, 3, 4), (4, 3, 5)])
def test_the_next_number_is_one_that_no_version_or_draft_has_had(version, proposed, expected):
    state = AMENDMENTS.put(Amendments(proposed=proposed), STUDY_ID)

    assert next_version(state, STUDY_ID, study_in_version(version)) == expected


@pytest.mark.parametrize(
    ("state", "version", "oldest", "registration"),
    [
        pytest.param({}, 1, 1, Registration(1, TIME_MS), id="never amended"),
        pytest.param(AMENDED_TO_3, 3, 2, REGISTRATION, id="amended"),
        pytest.param(AMENDED_TO_3, 4, 4, Registration(4, TIME_MS), id="registered again after an amendment"),
    ],
)
def test_only_an_amendment_keeps_earlier_consents_and_the_day_of_registration(state, version, oldest, registration):
    study = study_in_version(version)

    assert oldest_agreeable_version(state, STUDY_ID, study) == oldest
    assert last_registration(state, STUDY_ID, study) == registration


@pytest.mark.parametrize(
    ("version", "rule", "height"),
    [
        pytest.param(3, ANY_STUDY, 0, id="a rule that names no study"),
        pytest.param(3, None, 0, id="an encrypted rule"),
        pytest.param(3, replace(ANY_STUDY, studies=(STUDY_ID,)), HEIGHT, id="a rule that names studies"),
        pytest.param(4, ANY_STUDY, HEIGHT, id="a registration is no amendment"),
    ],
)
def test_an_earlier_rule_is_matched_again_after_an_amendment_unless_it_names_studies(version, rule, height):
    study = study_in_version(version)

    assert as_compared_with_rule(AMENDED_TO_3, STUDY_ID, study, rule) == replace(study, height=height)
