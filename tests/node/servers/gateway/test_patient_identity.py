"""The gateway treats matched charts as one patient, and tells their identifiers."""

import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.elements import URI_SYSTEM
from tests.support.ehr_network import FOR_SOUTH
from tests.support.fixtures.transfers_fixtures import BOTH, transfer
from tests.support.sso_hospital import FHIR, LABORATORY
from tests.support.staff_browsers import Ward
from tests.support.two_ehrs import ALLERGY, NATIONAL, in_region

pytestmark = pytest.mark.slow


@in_region
async def test_matched_charts_are_cross_referenced_paged_and_opened_together(north, south):
    await transfer(north, south)
    await south.region.settle()
    gateway = await south.gateway()
    mrn = f"{south.system}|901"
    dids = [encode_did(south.chart("901")), encode_did(north.chart("101"))]

    async def referenced():
        found = await gateway.ask("ito", "GET", f"/Patient/$ihe-pix?sourceIdentifier={mrn}&targetSystem={URI_SYSTEM}")
        return [each["valueIdentifier"]["value"] for each in found["parameter"]]

    assert await referenced() == dids
    await gateway.ask("ito", "GET", f"/Patient/$ihe-pix?sourceIdentifier={mrn}0", 404)
    first = await gateway.ask("ito", "GET", f"/{ALLERGY}?patient.identifier={mrn}&_count=1")
    second = await gateway.ask("ito", "GET", first["link"][1]["url"].removeprefix(FHIR))
    found = [each["resource"] for page in (first, second) for each in page["entry"]]
    assert sorted(each["code"]["text"] for each in found) == BOTH
    by_id = f"/{ALLERGY}?patient.identifier={mrn}&_id={found[0]['id']},{found[1]['id']}"
    assert (await gateway.ask("ito", "GET", by_id))["total"] == 2

    await south.report("A03", "901")
    assert await referenced() == dids[:1]
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    path = f"/{found[0]['patient']['reference']}/$break-the-glass"
    await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})
    assert await south.see("901") == BOTH


@in_region
async def test_a_match_is_certain_only_with_the_mrn(north):
    for mrn, name in (("101", "Ada Berg"), ("102", "Ada Berg"), ("103", "Ada Burg")):
        await north.admit(mrn, name)
    gateway = await north.gateway()
    patient = {"name": "resource", "resource": north.ehr.resources["Patient/p102"]}

    async def match(*parameters, status=200):
        body = {"resourceType": "Parameters", "parameter": [*parameters]}
        entries = (await gateway.ask("ito", "POST", "/Patient/$match", status, json=body)).get("entry", ())
        return [(e["resource"]["identifier"][0]["value"], e["search"]["extension"][0]["valueCode"]) for e in entries]

    assert await match(patient) == [("102", "certain"), ("101", "probable"), ("103", "possible")]
    assert await match(patient, {"name": "onlyCertainMatches", "valueBoolean": True}) == [("102", "certain")]
    await match({"name": "resource", "resource": {"resourceType": "Patient", "name": [{"family": "Berg"}]}}, status=400)


@in_region
async def test_a_program_that_sends_the_shown_did_after_the_admission_matches_both_charts(north, south):
    await (gateway := await south.gateway()).token(LABORATORY)
    ada = await north.register_with_key("101", "Ada Berg", allergy="Penicillin")
    await south.admit("901", "Ada Berg", allergy="Contrast")
    identifiers = [{"system": south.system, "value": "901"}, {"system": URI_SYSTEM, "value": encode_did(ada.key)}]
    patient = {"resourceType": "Patient", "identifier": identifiers}

    await gateway.ask(LABORATORY, "PUT", f"/Patient?identifier={south.system}|901", json=patient)
    await gateway.ask(LABORATORY, "POST", "/Patient", 201, json=patient)

    assert await south.see("901") == BOTH


@in_region
async def test_the_national_identifier_finds_a_patient_and_unknown_domains_are_refused(north):
    await north.admit("101", "Ada Berg", national="X123")
    gateway = await north.gateway()
    pix = "/Patient/$ihe-pix?sourceIdentifier="

    found = await gateway.ask("ito", "GET", f"{pix}{NATIONAL}|x-123&targetSystem={north.system}")

    assert [each["valueIdentifier"]["value"] for each in found["parameter"]] == ["101"]
    assert (await gateway.ask("ito", "GET", f"/Patient?identifier={NATIONAL}|X123"))["total"] == 1
    await gateway.ask("ito", "GET", f"{pix}urn:elsewhere|101", 400)
    await gateway.ask("ito", "GET", f"{pix}{north.system}|101&targetSystem=urn:elsewhere", 403)
    await north.node.protections.learn([f"{north.system}|101"], {"PD1-12": True})
    await gateway.ask("ito", "GET", f"{pix}{NATIONAL}|X123", 404)


@in_region
async def test_a_breach_list_has_one_named_row_for_each_person_who_was_read_or_found(north, south):
    await transfer(north, south)
    await south.admit("902", "Ida Alt")
    assert await south.see("901") == BOTH
    await (await south.gateway()).ask("ito", "POST", "/Patient/$match", json=south.ehr.resources["Patient/p902"])
    search = south.node.patient_search
    ito = next(search.search_log.read(search.today, search.today)).who

    report = await south.desk("/v1/officer/breach", accounts=[ito], noticed_ms=south.region.chain.wall_ms(), by="Olga")

    assert [(each["name"], "read" in each["acts"]) for each in report["patients"]] == [
        ("Ida Alt", False),
        ("Ada Berg", True),
    ]


@in_region
async def test_a_clinician_learns_which_hospital_has_a_possible_match(north, south):
    north.region.chain.grant(await north.register_with_key("101", "Ada Berg", allergy="Penicillin"), FOR_SOUTH)
    await south.admit("901", "Ada Berg", allergy="Contrast")
    await south.region.settle()
    ward = Ward(south.node, south.region.chain, south.region.provider)

    async with ward.running():
        query = {"patient": encode_did(south.chart("901"))}
        response = await (await ward.pc("ito")).send("GET", "/v1/patient-files/matches", params=query)

    assert response.json() == {"linked": [], "unanswered": [], "possible_at": ["north"]}
