"""What ordinary FHIR clients send works, while a filter that is not applied is still refused."""

import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.mrn import DESK_SYSTEM
from tests.support.fhir_gateways import DID, PIA, gateway_of
from tests.support.live_node import MemberNode
from tests.support.sso_hospital import LABORATORY

SYSTEM = "urn:oid:2.999.1"


@pytest.fixture
async def north(tmp_path, chain, provider):
    node = MemberNode("north", tmp_path / "north", chain, patient_number_system=SYSTEM)
    identifiers = [{"system": SYSTEM, "value": "N1"}, {"system": URI_SYSTEM, "value": encode_did(PIA.key)}]
    async with gateway_of(node, chain, provider, node.folder) as gateway:
        await gateway.ask(
            LABORATORY, "POST", "/Patient", 201, json={"resourceType": "Patient", "identifier": identifiers}
        )
        yield gateway


async def test_a_bare_mrn_is_this_hospitals_but_only_in_a_search_for_patients(north):
    assert (await north.ask(LABORATORY, "GET", "/Patient?identifier=N1"))["total"] == 1
    assert (await north.ask(LABORATORY, "GET", "/Patient?identifier=N2"))["total"] == 0
    await north.ask("ito", "GET", "/Observation?patient.identifier=N1", 400)


async def test_parameters_that_select_nothing_are_ignored_and_unknown_filters_are_refused(north):
    search = f"/Patient?identifier={SYSTEM}|N1"

    assert (await north.ask(LABORATORY, "GET", f"{search}&_count=0&_totalMethod=count"))["total"] == 1
    assert await north.ask(LABORATORY, "GET", f"{search}&_elements=id") == await north.ask(LABORATORY, "GET", search)
    await north.ask(LABORATORY, "GET", f"{search}&_security=R", 400)


async def test_a_hospital_without_a_system_finds_a_typed_mrn_and_never_denies_one_of_another_system(
    tmp_path, chain, provider
):
    node = MemberNode("north", tmp_path / "north", chain)
    identifiers = [{"system": DESK_SYSTEM, "value": "A-7"}, {"system": SYSTEM, "value": "N1"}, DID]
    patient = {"resourceType": "Patient", "identifier": identifiers}
    async with gateway_of(node, chain, provider, node.folder) as north:
        created = await north.ask(LABORATORY, "POST", "/Patient", 201, json=patient)

        found = await north.ask(LABORATORY, "GET", "/Patient?identifier=A-7")
        refused = await north.ask(LABORATORY, "GET", "/Patient?identifier=N1", 400)
        await north.ask(LABORATORY, "GET", "/Patient?identifier=A-7,N1", 400)
        await north.ask("ito", "GET", "/Observation?patient.identifier=A-7", 400)

    assert [entry["resource"]["id"] for entry in found["entry"]] == [created["id"]]
    assert "SYSTEM|VALUE" in refused["issue"][0]["diagnostics"]
    assert "patient_number_system" in refused["issue"][0]["diagnostics"]
