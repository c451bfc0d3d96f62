"""A chart can only show the old warnings that their custodian calls lasting."""

from typing import Any

import pytest

from node.formats.fhir.relevance import clinical_relevance_of


@pytest.mark.parametrize(
    ("kind", "warning"),
    [
        ("ServiceRequest", {"code": {"text": "DNR/DNI"}}),
        ("ServiceRequest", {"code": {"coding": [{"code": "304253006"}]}}),
        ("Observation", {"interpretation": [{"coding": [{"code": "hh"}]}]}),
        ("Observation", {"interpretation": [{"coding": [{"code": "CRIT"}]}]}),
    ],
)
def test_a_warning_lasts_however_it_is_written(kind: str, warning: dict[str, Any]) -> None:
    assert clinical_relevance_of({"resourceType": kind}) is None
    assert clinical_relevance_of({"resourceType": kind, **warning}) == "lasting"


@pytest.mark.parametrize(
    ("code", "relevance"),
    [
        ({"coding": [{"code": "72172-0"}]}, None),
        ({"coding": [{"code": "local", "display": "Total score [MoCA]"}]}, None),
        ({"text": "MOCA"}, None),
        ({"text": "Clinical Frailty Scale"}, None),
        ({"text": "Barthel-Index"}, None),
        ({"text": "Recall [MMSE]"}, "paperwork"),
        ({"text": "Braden scale total score"}, "paperwork"),
        ({"text": "ECOG performance status"}, "paperwork"),
        ({"text": "PHQ-9 total score"}, "paperwork"),
        ({"text": "Ranking of recognised needs"}, "paperwork"),
    ],
)
def test_a_chart_opens_scores_of_cognition_frailty_and_function_but_no_other_surveys(code, relevance):
    survey = {"resourceType": "Observation", "category": [{"coding": [{"code": "survey"}]}], "code": code}

    assert clinical_relevance_of(survey) == relevance
