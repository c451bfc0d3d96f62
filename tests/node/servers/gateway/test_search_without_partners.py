"""An empty result must not pass for "no hospital has any" if no hospital was asked."""

import pytest

from caretrace.keys.did import encode_did
from testnet.openid_provider import PAGES_CLIENT
from tests.support.fhir_gateways import gateway_of
from tests.support.staff_browsers import Pc
from tests.support.two_ehrs import DIAGNOSIS, in_region

pytestmark = pytest.mark.slow


async def open_pages(site):
    region = site.region
    region.provider.now_s = lambda: region.chain.wall_ms() / 1000
    opened = gateway_of(site.node, region.chain, region.provider, region.folder, client_id=PAGES_CLIENT)
    gateway = await region.stack.enter_async_context(opened)
    pc = Pc(gateway.client._transport, region.provider)
    await pc.log_in("ito")
    return gateway, pc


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
    gateway, pc = await open_pages(south)
    query = {"patient": encode_did(south.chart("901")), "overview": "summary"}

    for is_said in (True, False):
        await south.region.settle()
        summary = await gateway.ask("ito", "GET", "/Patient/$summary", params={"identifier": f"{south.system}|901"})
        overview = (await pc.send("GET", "/v1/records", params=query)).raise_for_status().json()

        assert ("Not asked for their own charts of this patient: east, north, west." in str(summary)) == is_said
        assert overview.get("asked_nobody", False) == is_said
        assert "search.not_asked" not in str(summary)
        await south.node.ehr.discovery.ask_hospital(south.chart("901"), north.name, "the desk")


@in_region
async def test_each_response_names_the_hospitals_that_are_no_partners_and_the_status_says_what_to_type(north, south):
    south.start(discovery_partners=("north",), expect_sharing=True)
    await north.admit("301", "Ada Berg", national="900301", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="900301")
    await south.region.settle()
    gateway, pc = await open_pages(south)
    mrn = f"{south.system}|901"
    sentence = "Not asked for their own charts of this patient: east, west."

    empty = await gateway.ask("ito", "GET", f"/{DIAGNOSIS}", params={"patient.identifier": mrn})
    allergies = await gateway.ask("ito", "GET", "/AllergyIntolerance", params={"patient.identifier": mrn})
    summary = await gateway.ask("ito", "GET", "/Patient/$summary", params={"identifier": mrn})
    query = {"patient": encode_did(south.chart("901")), "overview": "summary"}
    overview = (await pc.send("GET", "/v1/records", params=query)).json()

    (note,) = empty["entry"][0]["resource"]["issue"]
    assert (empty["total"], note["severity"], note["diagnostics"]) == (0, "information", sentence)
    assert (len(allergies["entry"]), [each["code"] for each in allergies["meta"]["tag"]]) == (1, ["east", "west"])
    assert sentence in str(summary)
    assert overview["not_asked"] == ["east", "west"]
    assert "caretrace members share-for-treatment" in next(south.node.ehr.discovery.conditions()).remedy


@in_region
async def test_a_partner_is_not_asked_for_a_patient_who_is_not_admitted(north, south):
    south.start(discovery_partners=("north", "east", "west"), expect_sharing=True)
    await north.admit("301", "Ada Berg")
    discovery = south.node.ehr.discovery

    assert (await discovery.hospitals_not_asked(north.chart("301"))).members == ["east", "west"]
    assert [*discovery.conditions()] == []
