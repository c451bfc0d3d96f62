"""South's ordinary FHIR clients read the chart that north holds: every type, includes, $everything and $summary."""

import pytest
from fhirclient.models.bundle import Bundle
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import RECORD_URN
from node.formats.fhir.elements import element_type
from node.formats.fhir.search import TOKENS
from node.servers.gateway import whole_chart
from tests.support.fhir_gateways import DID, LABORATORY, PIA, code_of
from tests.support.fixtures.search_completeness_fixtures import deposit, exclude, warning_in  # noqa: F401
from tests.support.fixtures.searching_by_fhir_fixtures import (
    LETTER,
    OF_SOUTH,
    PATIENT,
    TERMS,
    VITAL,
    coded,
    result,
    search,
    store,
    trail,
)
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import FHIR, bearer

ALLERGY = {"resourceType": "AllergyIntolerance", "patient": PATIENT, "code": {"text": "Penicillin <i.v.>"}}
PACEMAKER = {"resourceType": "Device", "patient": PATIENT, "status": "active", "type": {"text": "Pacemaker"}}
AIRWAY = {"resourceType": "Flag", "subject": PATIENT, "status": "active", "code": {"text": "Difficult airway"}}
WARFARIN = {
    "resourceType": "MedicationRequest",
    "subject": PATIENT,
    "status": "active",
    "intent": "order",
    "contained": [{"resourceType": "Medication", "id": "m", "code": {"text": "Warfarin"}}],
    "medicationReference": {"reference": "#m"},
}
BY_DID = f"identifier={DID['system']}|{DID['value']}"


@pytest.fixture
def consent(chain):
    chain.grant(PIA, OF_SOUTH)


async def read_pages(hospital, path):
    found = []
    while path:
        bundle = await hospital.ask("ito", "GET", path)
        found += [entry["resource"] for entry in bundle.get("entry", ())]
        path = "".join(link["url"].removeprefix(FHIR) for link in bundle["link"] if link["relation"] == "next")
    return found


async def read_sections(hospital):
    bundle = await hospital.ask("ito", "GET", f"/Patient/$summary?{BY_DID}")
    Bundle(bundle)
    sections = {each["title"]: each for each in bundle["entry"][0]["resource"]["section"]}
    listed = {each["reference"] for section in sections.values() for each in section.get("entry", ())}
    assert listed == {each["fullUrl"].removeprefix(f"{FHIR}/") for each in bundle["entry"][3:]}
    return sections


def test_each_search_parameter_names_an_element_of_its_type():
    paths = [(kind, path) for kind, tokens in TOKENS.items() for each in tokens.values() for path in each]

    assert [(kind, path) for kind, path in paths if not element_type(kind, path.partition(".")[0])] == []


async def test_a_search_for_any_stored_type_reads_only_the_records_of_that_type(north, south, consent):
    device, flag = await store(north, PACEMAKER, AIRWAY)

    assert [each["id"] for each in await search(south, "Device", "status=active&_summary=true")] == [device]
    assert await search(south, "Goal") == []
    assert [each in await trail(north) for each in (device, flag)] == [True, False]


async def test_a_search_includes_the_medicine_and_the_hospital_that_holds_the_record(north, south, consent):
    await store(north, WARFARIN)

    query = "_include=MedicationRequest:medication&_revinclude=Provenance:target"
    order, medicine, provenance = await search(south, "MedicationRequest", query)

    assert (medicine["code"], "contained" in order) == ({"text": "Warfarin"}, False)
    assert await south.ask("ito", "GET", f"/{order['medicationReference']['reference']}") == medicine
    assert provenance["agent"][0]["who"]["display"] == "north"


def report_of(*results):
    report = {"resourceType": "DiagnosticReport", "subject": PATIENT, "status": "final", "code": {"text": "Panel"}}
    return report | {"result": [{"reference": f"Observation/{each}"} for each in results]}


async def test_a_search_includes_and_traces_the_newest_results_of_its_reports(north, south, consent):
    corrected, plain, other = await store(north, *(result(day, f"2026-01-0{day}") for day in (1, 2, 3)))
    await store(north, report_of(corrected, plain))
    await north.ask(LABORATORY, "PUT", f"/Observation/{corrected}", json=result(4, "2026-01-01", status="corrected"))
    path = f"/DiagnosticReport?patient.{BY_DID}&_include=DiagnosticReport:result:Observation"
    narrow = bearer(await south.token("ito", scope="user/DiagnosticReport.rs"))

    bundle = await south.ask("ito", "GET", path)

    report, *results = (each["resource"] for each in bundle["entry"])
    assert (bundle["total"], [each["search"]["mode"] for each in bundle["entry"]]) == (1, ["match", *["include"] * 2])
    values = {f"Observation/{each['id']}": each["valueQuantity"]["value"] for each in results}
    assert [values[each["reference"]] for each in report["result"]] == [4, 2]
    assert [each in await trail(north) for each in (plain, other)] == [True, False]
    assert code_of(await south.ask("ito", "GET", path, 403, headers=narrow)) == "token.scope"


async def test_a_result_that_the_consent_does_not_cover_is_a_gap_and_is_not_included(north, south, chain):
    (report,) = await store(north, report_of(*await store(north, result(1, "2026-01-01"))))
    chain.grant(PIA, replace(OF_SOUTH, records=(IdKind.RECORD.parse(report),)))

    found = await read_pages(south, f"/DiagnosticReport?patient.{BY_DID}&_include=DiagnosticReport:result")

    assert [each["resourceType"] for each in found] == ["DiagnosticReport", "OperationOutcome"]


async def test_another_patients_result_is_not_included(north, south, chain, consent):
    chain.register(una := Actor("una"))
    chain.grant(una, OF_SOUTH)
    unas = result(1, "2026-01-01") | {"subject": {"identifier": DID | {"value": encode_did(una.key)}}}
    (record,) = await store(north, unas)
    await store(north, report_of() | {"result": [{"reference": RECORD_URN + record, "type": "Observation"}]})

    found = await read_pages(south, f"/DiagnosticReport?patient.{BY_DID}&_include=DiagnosticReport:result")

    assert [each["resourceType"] for each in found] == ["DiagnosticReport"]


async def test_only_a_clinician_who_may_read_the_chart_learns_who_the_patient_is(north, south, chain):
    person = {"name": [{"family": "Quast", "given": ["Pia"]}], "gender": "female", "birthDate": "1961-04-03"}
    numbered = {"resourceType": "Patient", "identifier": [{"system": "urn:oid:2.999.1", "value": "N-1"}, DID]}
    await north.ask(LABORATORY, "POST", "/Patient", 201, json=numbered | person)
    path = f"/Patient/{await south.create_patient('S-1')}"
    assert (await south.ask("ito", "GET", path)).keys() == {"resourceType", "id", "identifier"}
    for operation in ("$everything", "$summary"):
        await south.ask("ito", "GET", f"{path}/{operation}", 403)

    chain.grant(PIA, OF_SOUTH)

    found = await south.ask("ito", "GET", path)
    assert {name: found[name] for name in person} == person | {"name": [{"text": "Pia Quast"}]}


async def test_everything_has_each_current_permitted_record_once_and_traces_its_reads(
    north, south, chain, deposit, consent
):
    allergy, letter, corrected, withdrawn, _ = await store(
        north, ALLERGY, LETTER, result(7, "2026-01-01"), AIRWAY, WARFARIN
    )
    scan = await deposit(b"\xff\xd8\xff\0", "document")
    await north.ask(LABORATORY, "PUT", f"/Observation/{corrected}", json=result(4, "2026-01-01", status="corrected"))
    await north.ask(LABORATORY, "PUT", f"/Flag/{withdrawn}", json=AIRWAY | {"status": "entered-in-error"})
    exclude(chain, categories=("medication",))

    patient, *found = await read_pages(south, f"/Patient/$everything?{BY_DID}&_count=2")

    assert patient["identifier"] == [DID]
    assert sorted(each["id"] for each in found) == sorted([allergy, letter, corrected, scan])
    assert [each["valueQuantity"]["value"] for each in found if each["id"] == corrected] == [4]
    assert allergy in await trail(north)
    documents = await read_pages(south, f"/DocumentReference/$docref?patient={DID['value']}")
    assert [each["id"] for each in documents] == [scan, letter]


async def test_everything_is_limited_by_type_time_and_the_scopes_of_the_token(north, south, consent):
    await store(north, ALLERGY, PACEMAKER)
    path = f"/Patient/{await south.create_patient('S-1')}/$everything"
    narrow = bearer(await south.token("ito", scope="user/Patient.r user/Device.rs"))
    devices = {"resourceType": "Parameters", "parameter": [{"name": "_type", "valueCode": "Device"}]}

    found = await south.ask("ito", "POST", path, json=devices, headers=narrow)

    assert [each["resource"]["resourceType"] for each in found["entry"]] == ["Patient", "Device"]
    assert code_of(await south.ask("ito", "GET", path, 403, headers=narrow)) == "token.scope"
    assert len(await read_pages(south, f"{path}?_since=2999-01-01T00:00:00+01:00")) == 1


async def test_a_summary_has_the_safety_sections_and_never_says_that_nothing_is_known(north, south, consent):
    records = await store(north, ALLERGY, PACEMAKER, AIRWAY, WARFARIN | {"doNotPerform": True})

    sections = await read_sections(south)

    assert [*sections] == [
        "Alerts",
        "Allergies and intolerances",
        "Medication summary",
        "Problem list",
        "Medical devices",
    ]
    assert "Penicillin &lt;i.v.&gt;" in sections["Allergies and intolerances"]["text"]["div"]
    assert "Do not give or perform: Warfarin" in sections["Medication summary"]["text"]["div"]
    assert sections["Problem list"]["emptyReason"] == coded("unavailable", f"{TERMS}list-empty-reason")
    traced = await trail(north)
    assert all(each in traced for each in records)


@pytest.mark.parametrize(
    ("section", "is_whole"),
    [
        ({"entry": [{"reference": "urn:uuid:1"}]}, True),
        ({"section": [{"entry": [{"reference": "urn:uuid:1"}]}]}, True),
        ({"emptyReason": coded("nilknown", f"{TERMS}list-empty-reason")}, True),
        ({}, False),
        ({"entry": [{"reference": "urn:uuid:2"}]}, False),
        ({"entry": [{"reference": "urn:uuid:1"}, {"reference": "urn:uuid:2"}]}, False),
        ({"entry": [{"reference": "urn:uuid:1"}, {"display": "Latex"}]}, False),
        ({"entry": [{"reference": "urn:uuid:1"}, {"reference": "https://ehr.example/AllergyIntolerance/7"}]}, False),
        ({"entry": [{"reference": "urn:uuid:1"}], "section": [{"title": "Food"}]}, False),
    ],
)
async def test_the_section_of_a_fhir_document_is_a_gap_unless_all_its_entries_are_coded_records(
    north, south, consent, section, is_whole
):
    text = {"status": "generated", "div": '<div xmlns="http://www.w3.org/1999/xhtml">No known allergy</div>'}
    document = {"resourceType": "Composition", "status": "final", "type": coded("60591-5"), "subject": PATIENT}
    document |= {"date": "2026-01-10", "title": "Summary", "author": [{"display": "Dr. Test Author"}]}
    document |= {"section": [{"code": coded("48765-2"), "text": text} | section]}
    denial = ALLERGY | {"code": coded("716186003", "http://snomed.info/sct") | {"text": "No known allergy"}}
    entries = [
        {"fullUrl": f"urn:uuid:{place}", "resource": each, "request": {"method": "POST", "url": each["resourceType"]}}
        for place, each in enumerate((document, denial, LETTER))
    ]
    await north.ask(LABORATORY, "POST", "", json={"resourceType": "Bundle", "type": "transaction", "entry": entries})

    shown = (await read_sections(south))["Allergies and intolerances"]["text"]["div"]

    assert ("may be incomplete" not in shown, "Not current" not in shown) == (is_whole, is_whole)


@pytest.mark.parametrize("unstated", ["", "category"])
async def test_a_summary_names_its_gaps_and_the_older_results_that_it_leaves_out(
    north, south, deposit, consent, monkeypatch, unstated
):
    monkeypatch.setattr(whole_chart, "RESULTS_MAX", 1)
    pulses = (result(60 + day, f"2026-02-0{day}", "8867-4", category=VITAL) for day in (1, 2))
    older = {name: value for name, value in result(4, "2026-01-01").items() if name != unstated}
    potassium, *_ = await store(north, older, *pulses)
    scan = await deposit(b"\xff\xd8\xff\0", "allergy")

    sections = await read_sections(south)

    assert scan in sections["Missing information"]["text"]["div"]
    assert "may be incomplete" in sections["Allergies and intolerances"]["text"]["div"]
    assert sections["Results"]["entry"] == [{"reference": f"Observation/{potassium}"}]
    assert "Only the newest" in sections["Vital signs"]["text"]["div"]


async def test_stu3_is_served_as_r4_and_what_r4_cannot_express_is_a_gap(north, south, deposit, consent):
    asthma = {"resourceType": "Condition", "clinicalStatus": "active", "assertedDate": "2019-03-28", "code": coded("1")}
    whole, partial, ended = [
        await deposit(asthma | more, "condition") for more in ({}, {"local": 1}, {"abatementBoolean": True})
    ]

    found = await search(south, "Condition", "recorded-date=2019&clinical-status=active")

    assert {each["id"] for each in found[:-1]} == {whole, partial}
    assert [each in warning_in(found) for each in (whole, partial, ended)] == [False, True, True]


async def test_a_medicine_that_stu3_calls_not_taken_keeps_that_meaning_and_its_dose(north, south, deposit, consent):
    dose = {"doseQuantity": {"value": 5, "unit": "mg"}}
    stated = {"status": "active", "taken": "n", "medicationCodeableConcept": coded("1"), "dosage": [dose]}
    await deposit({"resourceType": "MedicationStatement"} | stated, "medication")

    (found,) = await search(south, "MedicationStatement")

    assert (found["status"], found["dosage"]) == ("not-taken", [{"doseAndRate": [dose]}])
