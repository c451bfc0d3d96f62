"""A hospital whose partners are all members that treat."""

import pytest

from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


@in_region
async def test_an_admission_finds_the_chart_at_a_hospital_that_no_setting_names(north, south):
    south.start(discovery_partners=("*",))
    await north.admit("101", "Ada Berg", national="9434765919", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="9434765919")
    await south.region.settle()

    assert "Penicillin" in await south.see("901")
    assert [*south.node.ehr.discovery.conditions()] == []
