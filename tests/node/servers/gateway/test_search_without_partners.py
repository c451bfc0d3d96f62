"""An empty result must not pass for "no hospital has any" if no hospital was asked."""

import pytest

from caretrace.keys.did import encode_did
from testnet.openid_provider import PAGES_CLIENT
from tests.support.fhir_gateways import gateway_of
from tests.support.staff_browsers import Pc
from tests.support.two_ehrs import DIAGNOSIS, in_region

pytestmark = pytest.mark.slow


@in_region
async def test_only_an_empty_search_warns_until_a_hospital_is_asked_or_sharing_is_declined(north, south):
    await south.admit("901", "Ada Berg", allergy="Latex")
    assert await south.see("901", DIAGNOSIS) == []

    south.start(expect_sharing=True)
    assert await south.see("901", DIAGNOSIS) == ["search.not_asked"]
    assert await south.see("901") == ["Latex"]

    await south.node.ehr.discovery.ask_hospital(south.chart("901"), north.name, "the desk")
    assert await south.see("901", DIAGNOSIS) == []


@in_region
async def test_the_summary_and_the_page_say_so_without_a_warning(north, south):
    await south.admit("901", "Ada Berg", allergy="Latex")
    south.start(expect_sharing=True)
    region = south.region
    region.provider.now_s = lambda: region.chain.wall_ms() / 1000
    opened = gateway_of(south.node, region.chain, region.provider, region.folder, client_id=PAGES_CLIENT)
    gateway = await region.stack.enter_async_context(opened)
    pc = Pc(gateway.client._transport, region.provider)
    await pc.log_in("ito")
    query = {"patient": encode_did(south.chart("901")), "overview": "summary"}

    for is_said in (True, False):
        await region.settle()
        summary = await gateway.ask("ito", "GET", "/Patient/$summary", params={"identifier": f"{south.system}|901"})
        overview = (await pc.send("GET", "/v1/records", params=query)).raise_for_status().json()

        assert ("No other hospital was asked" in str(summary)) == is_said
        assert overview.get("asked_nobody", False) == is_said
        assert "search.not_asked" not in str(summary)
        await south.node.ehr.discovery.ask_hospital(south.chart("901"), north.name, "the desk")
