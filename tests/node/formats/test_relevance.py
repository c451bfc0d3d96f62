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
