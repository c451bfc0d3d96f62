"""Requests that EHRs send to every FHIR server."""

from typing import Any

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.record import RequestErasure
from node.formats.fhir.elements import URI_SYSTEM
from tests.support.fhir_gateways import LABORATORY, PIA, PROGRAMS, Hospital, code_of, observation
from tests.support.live_node import LiveChain
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import FHIR

NUMBER = [{"system": "urn:oid:2.999.2", "value": "L-1"}]


async def test_whoever_creates_something_gets_back_what_they_prefer(north: Hospital) -> None:
    result = observation(await north.create_patient("N-1"))
    answers = {
        preferred: await north.send(LABORATORY, "POST", "/Observation", json=result, headers={"prefer": preferred})
        for preferred in ("return=representation", "return=minimal", "return=OperationOutcome")
    }
    whole, minimal, outcome = answers.values()

    assert len({answer.headers["location"] for answer in answers.values()}) == 1
    assert whole.json()["resourceType"] == "Observation"
    assert (minimal.content, minimal.headers["preference-applied"]) == (b"", "return=minimal")
    assert (outcome.json()["resourceType"], outcome.json()["issue"][0]["severity"]) == (
        "OperationOutcome",
        "information",
    )


async def test_a_head_request_looks_without_reading_a_record(north: Hospital) -> None:
    patient = await north.create_patient("N-1")

    found = await north.send("ito", "HEAD", f"/Patient/{patient}")
    record = await north.send("ito", "HEAD", "/Observation/r-1")

    assert (found.status_code, found.content, record.status_code) == (200, b"", 405)


async def test_empty_elements_are_left_out_of_what_is_kept(north: Hospital) -> None:
    result = observation(await north.create_patient("N-1"))

    sloppy = await north.ask(LABORATORY, "POST", "/Observation", 201, json=result | {"method": None, "note": [{}]})
    again = await north.ask(LABORATORY, "POST", "/Observation", 200, json=result)

    assert (sloppy["id"], "method" in sloppy, "note" in sloppy) == (again["id"], False, False)


async def test_documents_are_found_by_the_time_at_which_they_were_added(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(patient))
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    async def count(search: str) -> int:
        found = await north.ask("ito", "GET", f"/DocumentReference?patient=Patient/{patient}&_sort=-date&{search}")
        return len(found.get("entry", ()))

    searches = ("date=ge2020", "date=lt2020", "_lastUpdated=gt2020&date=lt2100", "date=ge2020-01-01T00:00:00+01:00")
    assert [await count(each) for each in searches] == [1, 0, 1, 1]


async def test_a_search_finds_each_of_several_ids_or_numbers(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    results = [observation(patient, valueQuantity={"value": number}) for number in range(2)]
    records = [(await north.ask(LABORATORY, "POST", "/Observation", 201, json=each))["id"] for each in results]
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    async def found(search: str) -> list[str]:
        bundle = await north.ask("ito", "GET", search)
        assert bundle["total"] == len(bundle.get("entry", ()))
        return [entry["resource"]["id"] for entry in bundle.get("entry", ())]

    assert await found(f"/DocumentReference?_id={','.join(records)}") == records
    assert await found("/Patient?identifier=urn:oid:2.999.1|N-0,urn:oid:2.999.1|N-1") == [patient]
    assert await found(f"/Patient?_id={patient},17&identifier=urn:oid:2.999.1|N-1") == [patient]
    assert await found(f"/Patient?_id={patient}&identifier=urn:oid:2.999.1|N-0") == []


async def test_a_status_is_found_with_and_without_its_system(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    system = "http://hl7.org/fhir/document-reference-status"
    await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(patient))
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    searches = [
        f"patient={patient}&status={status}" for status in ("current", f"{system}|current", f"{system}|superseded")
    ]
    found = [await north.ask("ito", "GET", f"/DocumentReference?{search}") for search in searches]

    assert [len(each.get("entry", ())) for each in found] == [1, 1, 0]


async def test_clients_get_json_and_r4_or_are_told_that_there_is_nothing_else(north: Hospital) -> None:
    result = observation(await north.create_patient("N-1"))
    xml = "application/fhir+xml"
    r3 = "application/fhir+json; fhirVersion=3.0"
    r4 = "application/fhir+json;fhirVersion=4.0"

    async def accepted(accept: str, query: str = "") -> int:
        return (await north.client.get(f"{FHIR}/metadata{query}", headers={"accept": accept})).status_code

    async def taken(media_type: str) -> int:
        headers = {"content-type": media_type}
        return (await north.send(LABORATORY, "POST", "/Observation", json=result, headers=headers)).status_code

    assert [await accepted(each) for each in ("", "*/*", r4, f"{xml}, {r4};q=0.9", xml, r3)] == [200] * 4 + [406] * 2
    assert [await accepted(xml, f"?_format={each}") for each in ("json", "application/fhir+json", "xml")] == [
        200,
        200,
        406,
    ]
    assert [await taken(each) for each in (r4, r3, xml)] == [201, 415, 415]


async def test_a_result_may_name_its_patient_by_the_ehrs_own_reference_and_an_identifier(
    north: Hospital, chain: LiveChain
) -> None:
    pat = Actor("pat")
    chain.register(pat)
    patient = await north.create_patient("N-1")
    numbers = [{"system": "urn:oid:2.999.1", "value": "N-2"}]
    numbers.append({"system": URI_SYSTEM, "value": encode_did(pat.key)})
    await north.ask(LABORATORY, "POST", "/Patient", 201, json={"resourceType": "Patient", "identifier": numbers})

    async def kept(reference: str, number: str, status: int = 201) -> Any:
        subject = {"reference": reference, "identifier": {"system": "urn:oid:2.999.1", "value": number}}
        result = observation(patient, subject=subject, note=[{"text": reference}])
        return await north.ask(LABORATORY, "POST", "/Observation", status, json=result)

    for reference in ("Patient/17", "https://ehr.north.example/fhir/Patient/17", f"Patient/{patient}"):
        assert (await kept(reference, "N-1"))["subject"]["reference"] == f"Patient/{patient}"
    assert code_of(await kept(f"Patient/{patient}", "N-2", 409)) == "patient.another"
    assert code_of(await kept("Patient/17", "N-3", 422)) == "patient.unknown"


async def test_a_result_may_name_its_patient_by_a_search_that_is_encoded_or_not(north: Hospital) -> None:
    patient = await north.create_patient("N-1")

    for search in ("urn:oid:2.999.1|N-1", "urn%3Aoid%3A2.999.1%7CN-1"):
        result = observation(patient, subject={"reference": f"Patient?identifier={search}"}, note=[{"text": search}])
        made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=result)
        assert made["subject"]["reference"] == f"Patient/{patient}"


async def test_a_patient_is_known_by_both_addresses_of_the_server(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    for place, base in enumerate((FHIR, PROGRAMS), 1):
        subject = {"reference": f"{base}/Patient/{patient}"}
        await north.ask(
            LABORATORY, "POST", "/Observation", 201, json=observation(patient, subject=subject, note=[{"text": base}])
        )
        found = await north.ask("ito", "GET", f"/DocumentReference?patient={base}/Patient/{patient}")
        assert len(found["entry"]) == place


async def test_a_withdrawn_result_is_entered_in_error_and_what_it_replaces_superseded(
    north: Hospital, chain: LiveChain
) -> None:
    result = observation(await north.create_patient("N-1"), identifier=NUMBER)
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    versions = [
        (await north.ask(LABORATORY, "POST", "/Observation", 201, json=result | {"status": status}))["id"]
        for status in ("final", "entered-in-error")
    ]
    shown = [(await north.ask("ito", "GET", f"/DocumentReference/{each}"))["status"] for each in versions]
    restored = await north.ask(
        LABORATORY, "POST", "/Observation", 201, json=result | {"status": "corrected", "valueQuantity": {"value": 7}}
    )
    newest = await north.ask("ito", "GET", f"/DocumentReference/{restored['id']}")

    assert (shown, newest["status"]) == (["superseded", "entered-in-error"], "current")


async def test_a_record_that_the_patient_has_had_erased_is_gone(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    record = (await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(patient)))["id"]
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    assert chain.do("record.request_erasure", RequestErasure(parse_typed_id("r", record)), [PIA]).code == "ok"
    found = [
        await north.ask("ito", "GET", f"/DocumentReference?{search}")
        for search in (f"patient=Patient/{patient}", f"_id={record}")
    ]
    gone = [
        await north.ask("ito", "GET", f"/{kind}/{record}", 410)
        for kind in ("DocumentReference", "Observation", "Binary")
    ]

    assert ["entry" in each for each in found] == [False, False]
    assert [code_of(each) for each in gone] == ["record.erased"] * 3
