"""An empty result must not pass for "no hospital has any" if no hospital was asked."""

import pytest

from tests.support.two_ehrs import DIAGNOSIS, in_region

pytestmark = pytest.mark.slow


@in_region
async def test_only_an_empty_search_warns_until_a_hospital_is_asked_or_sharing_is_declined(north, south):
    await south.admit("901", "Ada Berg", allergy="Latex")
    assert await south.see("901", DIAGNOSIS) == []

    south.start(expect_sharing=True)
    assert await south.see("901", DIAGNOSIS) == ["search.not_asked"]
    assert await south.see("901") == ["Latex"]

    await south.node.source.discovery.ask_hospital(south.chart("901"), north.name, "the desk")
    assert await south.see("901", DIAGNOSIS) == []
