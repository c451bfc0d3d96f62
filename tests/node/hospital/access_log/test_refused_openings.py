"""Staff of south open the chart of Ada, a patient of north, and get no record."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude, Provision
from node.hospital.access_log.refused_openings import REFUSED_OPENING_SERVICE, RefusedOpening
from tests.support.two_ehrs import ELI, in_region

pytestmark = pytest.mark.slow


def block_south(site, patient):
    exclusion = Exclude(Provision(effect="deny", members=("south",)), False)
    assert site.region.chain.do("consent.exclude", exclusion, [patient], site.name).code == "ok"


async def be_refused(site, patient):
    with pytest.raises(AssertionError, match=r"http\.not_yours"):
        await site.list_records(patient.key)


async def officers_list(site, chart):
    await site.region.south.node.refused_openings.step()
    return (await site.desk(f"/v1/officer/looks?patient={encode_did(chart)}&consents=true"))["looks"]


async def attempts(site, chart):
    looks = await officers_list(site, chart)
    return [(look["action"], look["purpose"]) for look in looks if look["action"].startswith("open-")]


@in_region
async def test_a_refused_opening_is_one_entry_at_both_hospitals(north, south):
    ada = await north.register_with_key("101", "Ada Berg")
    block_south(north, ada)

    for _ in range(3):
        await be_refused(south, ada)

    assert await attempts(north, ada.key) == await attempts(south, ada.key) == [("open-blocked", "south")]
    (block,) = (look for look in await officers_list(north, ada.key) if look["action"] == "exclude")
    assert block["grantees"] == ["south"]


@in_region
async def test_who_only_has_no_access_is_listed_but_not_searched_for_snooping(north, south):
    ada = await north.register_with_key("101", "Ada Berg")

    await be_refused(south, ada)

    assert await attempts(north, ada.key) == [("open-without-access", "south")]
    assert (await south.desk("/v1/officer/cases", from_ms=1))["visits"] == 0


@in_region
async def test_fhir_and_the_pages_log_a_blocked_ward_but_not_a_permitted_one(north, south):
    ada = await south.register_with_key("901", "Ada Berg", allergy="Latex")
    await south.report("A01", "901", "V1")
    assert await south.see("901") == ["Latex"]
    assert (await south.list_records(ada.key))["records"]
    assert await attempts(south, ada.key) == []

    block_south(south, ada)

    assert await south.see("901") == 403
    assert (await south.list_records(ada.key))["records"] == []
    assert await attempts(south, ada.key) == 2 * [("open-blocked", "south")]


@in_region
async def test_a_refused_opening_outlasts_a_restart_while_her_hospital_is_down(north, south):
    ada = await north.register_with_key("101", "Ada Berg")
    node = north.region.nodes.pop("north")
    await be_refused(south, ada)
    assert await attempts(south, ada.key)
    south_again = south.node.restarted()
    north.region.nodes["north"] = node

    await south_again.refused_openings.step()

    entries = node.access_log.entries_of([encode_did(ada.key)]).lines
    assert [(each.line.act, each.line.purpose) for each in entries] == [("open-without-access", "south")]
    assert await south_again.refused_openings.pending_jobs() == []


@in_region
async def test_a_hospital_cannot_accuse_the_staff_of_another(north, south):
    ada = await south.register_with_key("901", "Ada Berg")
    context = north.node.context

    await REFUSED_OPENING_SERVICE.request(context.peers, "south", RefusedOpening(ada.key, ELI.key, True, 1, 1))

    assert await attempts(south, ada.key) == []
