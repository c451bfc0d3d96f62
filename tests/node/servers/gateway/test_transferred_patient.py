"""Programs and clinicians of south work with a patient of north, who has shown her code and was then admitted."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude, Provision
from node.formats.fhir.elements import URI_SYSTEM
from node.settings.config import CONVERTED_MESSAGES, EhrSettings
from tests.support.clinical_files import ccd, cda_allergy, hl7_message, letter
from tests.support.deaths import record_death
from tests.support.ehr_network import FOR_SOUTH
from tests.support.fhir_gateways import observation
from tests.support.sso_hospital import AUDIT, LABORATORY
from tests.support.two_ehrs import HIV, in_region

pytestmark = pytest.mark.slow
MRN = {"system": "urn:oid:2.999.2", "value": "901"}
BY_MRN = "identifier=urn:oid:2.999.2|901"
TERMS = "http://terminology.hl7.org/CodeSystem/"


async def link_and_admit(north, south):
    """Return Ada, south's gateway, and the Patient as a program has created it before the admission."""
    gateway = await south.gateway()
    for program in (LABORATORY, AUDIT):
        await gateway.token(program)
    ada = await north.register_with_key("101", "Ada Berg", allergy="Penicillin")
    sent = {"resourceType": "Patient", "identifier": [MRN, {"system": URI_SYSTEM, "value": encode_did(ada.key)}]}
    patient = await gateway.ask(LABORATORY, "POST", "/Patient", 201, json=sent)
    await south.admit("901", "Ada Berg", allergy="Contrast")
    await south.region.settle()
    return ada, gateway, patient


@in_region
async def test_her_did_and_her_mrn_still_name_one_patient(north, south):
    _, gateway, patient = await link_and_admit(north, south)
    result = observation("", subject={"reference": f"Patient/{patient['id']}", "identifier": MRN})

    stored = await gateway.ask(LABORATORY, "POST", "/Observation", 201, json=result)
    path = stored["subject"]["reference"]
    await gateway.ask(LABORATORY, "PUT", f"/{path}", json=patient | {"id": path.partition("/")[2]})
    later = result | {"effectiveDateTime": "2026-12-19", "subject": {"reference": "urn:uuid:1"}}
    entries = [
        {"fullUrl": f"urn:uuid:{place}", "resource": each, "request": {"method": "POST", "url": each["resourceType"]}}
        for place, each in enumerate((patient, later), 1)
    ]
    await gateway.ask(LABORATORY, "POST", "", json={"resourceType": "Bundle", "type": "transaction", "entry": entries})

    assert (await south.see("901", "Observation")).count("HbA1c") == 2


@in_region
async def test_a_consent_by_her_mrn_is_that_of_the_chart_whose_key_she_has(north, south):
    ada, gateway, _ = await link_and_admit(north, south)
    recipient = {"coding": [{"system": f"{TERMS}v3-ParticipationType", "code": "IRCP"}]}
    draft = {
        "resourceType": "Consent",
        "status": "proposed",
        "scope": {"coding": [{"system": f"{TERMS}consentscope", "code": "patient-privacy"}]},
        "patient": {"identifier": MRN},
        "provision": {
            "type": "permit",
            "actor": [{"role": recipient, "reference": {"reference": "Practitioner/17"}}],
            "purpose": [{"system": f"{TERMS}v3-ActReason", "code": "TREAT"}],
        },
    }

    made = await gateway.send("ito", "POST", "/Consent", json=draft)
    found, note = (await gateway.ask("ito", "GET", f"/Consent?patient.{BY_MRN}"))["entry"]
    assert "Signed consents are left out" in str(note["resource"]["issue"])

    assert found["resource"]["patient"]["identifier"]["value"] == encode_did(ada.key)
    assert made.headers["x-caretrace-request"] == "open"


@in_region
async def test_a_search_of_the_trail_by_her_mrn_does_not_hide_her_other_chart(north, south):
    ada, gateway, _ = await link_and_admit(north, south)
    await south.see("901")

    for who in ("ito", AUDIT):
        assert encode_did(ada.key) in str(await gateway.ask(who, "GET", f"/AuditEvent?patient.{BY_MRN}")), who


@in_region
async def test_her_patient_resource_has_a_death_that_only_the_other_hospital_has_recorded(north, south):
    ada, gateway, _ = await link_and_admit(north, south)

    record_death(north.node, ada.key, "2026-12-20")

    (found,) = (await gateway.ask("ito", "GET", f"/Patient?{BY_MRN}"))["entry"]
    assert found["resource"]["deceasedDateTime"] == "2026-12-20"


@in_region
async def test_her_summary_has_her_name_after_the_discharge(north, south):
    ada, gateway, _ = await link_and_admit(north, south)
    await south.report("A03", "901")
    assert "Berg" not in str(await gateway.ask("ito", "GET", f"/Patient?{BY_MRN}"))
    north.region.chain.grant(ada, FOR_SOUTH)
    await south.region.settle()

    summary = str(await gateway.ask("ito", "GET", f"/Patient/$summary?{BY_MRN}"))

    assert [each in summary for each in ("Ada Berg", "Penicillin", "Contrast")] == [True, True, False]


@in_region
async def test_the_whole_chart_has_both_hospitals_converted_facts_under_her_exclusions(north, south):
    south.start(source=EhrSettings(mllp="127.0.0.1:2575", mllp_store=(*CONVERTED_MESSAGES,)))
    node = south.node
    chain = south.region.chain
    conversions = node.conversions
    ada, gateway, _ = await link_and_admit(north, south)
    message = hl7_message("ADT^A08", "AL1|1|DA|^Latex", person=south.pid("901").removeprefix("PID|1||"))
    assert b"MSA|AA" in await node.ehr.admissions.handle_message(message)
    document = ccd(("48765-2", cda_allergy("Abacavir"))).replace(b'1" extension="4711', b'2" extension="901')
    sent = letter(document) | {"subject": {"identifier": MRN}, "meta": HIV}
    await gateway.ask(LABORATORY, "POST", "/DocumentReference", 201, json=sent)
    await conversions.step()

    async def shown():
        texts = [(await gateway.send("ito", "GET", f"/Patient/${e}?{BY_MRN}")).text for e in ("everything", "summary")]
        return [[each for each in ("Penicillin", "Latex", "Abacavir") if each in text] for text in texts]

    assert await shown() == [["Penicillin", "Latex", "Abacavir"]] * 2
    await north.keep_private(ada)
    assert await shown() == [["Penicillin", "Latex"]] * 2
    rule = Provision(effect="deny", roles=("south/physician",))
    assert chain.do("consent.exclude", Exclude(rule, True), [ada]).code == "ok"
    assert await shown() == [[], []]
