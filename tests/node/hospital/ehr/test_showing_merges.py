"""Clinicians, FHIR clients and the desk see that charts were merged, and why a link no longer holds."""

import pytest

from caretrace.keys.did import encode_did
from tests.support import signing_clients
from tests.support.api_server import services_of
from tests.support.fhir_gateways import LABORATORY
from tests.support.two_ehrs import ELI, in_region

pytestmark = pytest.mark.slow


async def as_clinician(site, path, **body):
    services = services_of(site.node, site.region.chain)
    async with signing_clients.letting_people_in(services, site.region.folder / "people.sock") as client:
        request = client.build_request("POST", f"/v1/patient-names/{path}", json=body)
        request.headers.update(signing_clients.signature(ELI, request, created=services.wall_ms() // 1000))
        response = await client.send(request)
    assert response.is_success, response.text
    return response.json()


async def banner(site, mrn):
    """The name and MRN above a chart, followed by the merged ones."""
    shown = await as_clinician(site, "show", patients=[encode_did(site.chart(mrn))], details=True)
    return [
        (each["name"], each["number"].partition("|")[2]) for each in (shown["patients"][0], *shown.get("merged", ()))
    ]


async def fhir_links(site, *mrns):
    """Whether each Patient is active, and its links by MRN."""
    gateway = await site.gateway()
    found = {}
    for mrn in mrns:
        bundle = await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{site.system}|{mrn}"})
        found[mrn] = bundle["entry"][0]["resource"]
    by_reference = {f"Patient/{patient['id']}": mrn for mrn, patient in found.items()}
    return [
        (each.get("active"), {by_reference[link["other"]["reference"]]: link["type"] for link in each.get("link", ())})
        for each in found.values()
    ]


async def merge_jones_into_berg(south):
    await south.admit("43", "Ada Berg")
    await south.admit("943", "Ada Jones")
    await south.merge("943", "43")
    await south.region.settle()


@in_region
async def test_both_merged_charts_show_the_survivor_until_the_merge_is_undone(south):
    await merge_jones_into_berg(south)

    assert await banner(south, "943") == await banner(south, "43") == [("Ada Berg", "43"), ("Ada Jones", "943")]
    assert await fhir_links(south, "943", "43") == [(False, {"43": "replaced-by"}), (True, {"943": "replaces"})]
    (found,) = (await as_clinician(south, "find", number="943"))["patients"]
    assert found["merged_with"] == [f"{south.system}|43"]

    await south.unmerge("943", "43")

    await south.region.settle()
    assert await banner(south, "943") == [("Ada Jones", "943")]
    assert await fhir_links(south, "943", "43") == [(None, {}), (None, {})]


@in_region
async def test_the_last_survivor_replaces_all_earlier_charts(south):
    await merge_jones_into_berg(south)
    await south.admit("7", "Ada Lind")

    await south.merge("43", "7")

    await south.region.settle()
    assert await fhir_links(south, "943", "43", "7") == [
        (False, {"43": "seealso", "7": "replaced-by"}),
        (False, {"943": "seealso", "7": "replaced-by"}),
        (True, {"943": "replaces", "43": "replaces"}),
    ]


@in_region
async def test_a_duplicate_without_a_chart_is_a_former_mrn(south):
    await south.admit("43", "Ada Berg")
    south.put_patient("943", "Ada Jones")

    await south.merge("943", "43")

    await south.region.settle()
    assert await banner(south, "43") == [("Ada Berg", "43"), (None, "943")]


@in_region
async def test_a_client_can_send_back_a_merged_patient_as_it_has_read_it(south):
    await merge_jones_into_berg(south)
    gateway = await south.gateway()
    bundle = await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{south.system}|43"})
    patient = bundle["entry"][0]["resource"]

    response = await gateway.send(LABORATORY, "PUT", f"/Patient/{patient['id']}", json=patient)

    assert response.status_code == 200, response.text


@in_region
async def test_the_desk_ends_a_link_that_rested_on_former_details(north, south):
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    await south.admit("901", "Ada Berg", national="X123")
    assert await south.see("901") == ["Penicillin"]
    south.put_patient("901", "Eve Berg", born="1975-06-07", national="Y456")
    await south.report("A08", "901")
    await south.decide("overlay", "same")
    (task,) = await south.tasks()
    assert (task["outdated"], task["second"]["name"], task["decisions"][0]) == (True, None, "end")

    await south.decide("match", "end")

    assert (await south.see("901"), await south.tasks(), await north.tasks()) == ([], [], [])
