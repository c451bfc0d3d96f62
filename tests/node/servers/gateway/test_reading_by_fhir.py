"""Clinicians read by FHIR with their hospital's login: real token sockets, a real ledger, and every answer valid R4."""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

import pytest
import trio
import trio.testing

from caretrace.protocol.codec import typed_id
from node.hospital.member.batching import RequestBatcher
from node.servers.api.responses import FHIR_MEDIA_TYPE
from node.servers.gateway.access import extract_document
from tests.support.fhir_gateways import LABORATORY, PIA, Hospital, code_of, observation
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.sso_hospital import AUDIT, FHIR, bearer

OF_SOUTH = provision(members=("south",), purposes=("TREAT",))


async def add(hospital: Hospital, patient: str, **more: Any) -> str:
    made = await hospital.ask(LABORATORY, "POST", "/Observation", 201, json=observation(patient, **more))
    return str(made["id"])


def resources(bundle: Any) -> list[Any]:
    return [entry["resource"] for entry in bundle.get("entry", ())]


async def trail(hospital: Hospital, **query: str) -> list[str]:
    """What a patient's trail says of reads, as the hospital's audit program sees it."""
    found = await hospital.ask(AUDIT, "GET", "/AuditEvent", params={"patient.identifier": patient_did()} | query)
    return [f"{event['action']}{event['outcome']}" for event in resources(found)]


def patient_did() -> str:
    from caretrace.keys.did import encode_did

    return encode_did(PIA.key)


async def test_a_result_of_one_hospital_is_read_at_another_for_as_long_as_the_patient_permits_it(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    record = await add(north, await north.create_patient("N-1"))
    patient = await south.create_patient("S-9")

    refused = await south.ask("ito", "GET", f"/Observation/{record}", 403)
    traces = await trail(south)
    consent = chain.grant(PIA, OF_SOUTH)
    found = await south.ask("ito", "GET", f"/DocumentReference?patient=Patient/{patient}&status=current")
    read = await south.ask("ito", "GET", f"/Observation/{record}")
    chain.revoke(PIA, consent)
    revoked = await south.ask("ito", "GET", f"/Observation/{record}", 403)
    chain.grant(PIA, OF_SOUTH)
    again = await south.ask("ito", "GET", f"/Observation/{record}")

    assert (code_of(refused), code_of(revoked)) == ("consent.denied", "consent.denied")
    assert traces.count("R4") == 1
    (document,) = resources(found)
    assert (document["id"], document["content"][0]["attachment"]["url"]) == (record, f"{FHIR}/Binary/{record}")
    assert (read["valueQuantity"]["value"], read["subject"]["reference"]) == (7.1, f"Patient/{patient}")
    assert again["id"] == record


async def test_every_refused_read_is_one_line_in_the_trail(north: Hospital, south: Hospital) -> None:
    record = await add(north, await north.create_patient("N-1"))
    ways = [("GET", f"/{kind}/{record}") for kind in ("Observation", "Binary", "DocumentReference")]
    ways += [("GET", f"/Observation/{record}/_history/1"), ("POST", f"/DocumentReference/{record}/$request-access")]
    before = await trail(south)

    for count, way in enumerate(ways, 1):
        await south.ask("ito", *way, 403)

        assert (await trail(south))[len(before) :] == ["R4"] * count, way


async def test_each_login_that_gets_a_content_is_a_line_and_the_custodian_logs_its_repeats(
    north: Hospital, south: Hospital, chain: LiveChain, nodes: dict[str, MemberNode]
) -> None:
    record = await add(north, await north.create_patient("N-1"))
    chain.grant(PIA, OF_SOUTH)
    ways = (f"/Binary/{record}", f"/Observation/{record}", f"/Observation?patient={patient_did()}")

    for way in ways:
        login = bearer(await south.token("ito", jti=way))
        statuses = [(await south.send("ito", "GET", way, headers=login)).status_code for _ in range(2)]
        assert statuses == [200, 200]

    assert (await trail(south)).count("R0") == 3
    assert len(nodes["north"].access_log.page(patient_did()).waiting) == 3


@pytest.mark.slow
async def test_thirty_results_that_an_ehr_opens_at_once_all_come(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    records = [await add(north, patient, valueQuantity={"value": number}) for number in range(30)]
    chain.grant(PIA, OF_SOUTH)
    values = dict[str, int]()

    async def read(record: str) -> None:
        values[record] = (await south.ask("ito", "GET", f"/Observation/{record}"))["valueQuantity"]["value"]

    async with trio.open_nursery() as nursery:
        for record in records:
            nursery.start_soon(read, record)

    assert [values[record] for record in records] == list(range(30))


async def test_what_is_asked_for_at_the_same_moment_is_asked_for_together() -> None:
    together = RequestBatcher[str, str]()
    asked_for = list[int]()
    answers = list[str]()

    async def send(names: Sequence[str]) -> dict[str, str]:
        asked_for.append(len(names))
        await trio.testing.wait_all_tasks_blocked()
        return {name: name.upper() for name in names}

    async def ask(name: str) -> None:
        answers.append(await together.ask("a token", name, send))

    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(ask, f"r{number}")

    assert sum(asked_for) == 30
    assert len(asked_for) <= 2
    assert sorted(answers) == sorted(f"R{number}" for number in range(30))


async def test_pages_of_records_go_on_where_they_ended_though_new_records_arrive(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    records = [await add(north, patient, valueQuantity={"value": number}) for number in range(5)]
    at_south = await south.create_patient("S-9")
    chain.grant(PIA, OF_SOUTH)
    query = f"patient=Patient/{at_south}&category=laboratory&_count=2"

    page = await south.ask("ito", "GET", f"/DocumentReference?{query}&_total=accurate")
    assert page["total"] == 5
    await add(north, patient, valueQuantity={"value": 99})
    found = resources(page)
    while links := [link["url"] for link in page["link"] if link["relation"] == "next"]:
        page = await south.ask("ito", "GET", links[0].removeprefix(FHIR))
        found += resources(page)
    counted = await south.ask("ito", "GET", f"/DocumentReference?{query}&_summary=count")
    posted = await south.ask(
        "ito", "POST", "/DocumentReference/_search", data={"patient": at_south, "category": "18748-4"}
    )

    assert [each["id"] for each in found] == records[::-1]
    assert (counted["total"], "entry" in counted, resources(posted)) == (6, False, [])


async def test_a_document_comes_as_it_was_sent_or_as_a_binary_resource(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    letter = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": f"Patient/{await north.create_patient('N-1')}"},
        "content": [{"attachment": {"contentType": "application/pdf", "data": "JVBERi0xLjc="}}],
    }
    record = (await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=letter))["id"]
    chain.grant(PIA, OF_SOUTH)

    headers = {"authorization": f"Bearer {await south.token('ito')}"}
    raw = await south.client.get(f"{FHIR}/Binary/{record}", headers=headers)
    binary = await south.ask("ito", "GET", f"/Binary/{record}", headers={"accept": "application/fhir+json"})
    by_format = await south.ask("ito", "GET", f"/Binary/{record}?_format=json")

    assert (raw.content, raw.headers["content-type"]) == (b"%PDF-1.7", "application/pdf")
    assert (binary["contentType"], binary["data"]) == ("application/pdf", "JVBERi0xLjc=")
    assert by_format == binary


async def test_a_client_that_accepts_documents_in_xml_gets_them_but_no_fhir_in_xml(
    north: Hospital, chain: LiveChain
) -> None:
    letter = b64encode(b"<ClinicalDocument/>").decode()
    content = [{"attachment": {"contentType": "text/xml", "data": letter}}]
    subject = {"reference": f"Patient/{await north.create_patient('N-1')}"}
    document = {"resourceType": "DocumentReference", "status": "current", "subject": subject, "content": content}
    record = (await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=document))["id"]
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    accepted = ("text/xml", "application/xml", "application/fhir+xml")
    answers = [await north.send("ito", "GET", f"/Binary/{record}", headers={"accept": each}) for each in accepted]

    assert [answer.status_code for answer in answers] == [200, 200, 406]
    assert answers[0].content == b"<ClinicalDocument/>"


def test_a_document_whose_base64_is_damaged_comes_as_its_resource() -> None:
    content = b'{"resourceType": "DocumentReference", "content": [{"attachment": {"data": "JVBER"}}]}'

    assert extract_document(content) == (content, FHIR_MEDIA_TYPE)


async def test_an_emergency_opens_records_after_reason_and_words(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    record = await add(north, await north.create_patient("N-1"))
    patient = await south.create_patient("S-9")
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    path = f"/Patient/{patient}/$break-the-glass"

    silent = await south.ask("ana", "POST", path, 400, json={"resourceType": "Parameters", "parameter": said[:1]})
    opened = await south.ask("ana", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})
    read = await south.ask("ana", "GET", f"/Observation/{record}")

    assert code_of(silent) == "request.invalid"
    assert opened["parameter"][0]["valueString"].startswith("b-")
    assert "another hospital protects this patient" in opened["parameter"][1]["valueString"]
    assert read["meta"]["security"][-1]["code"] == "ETREAT"


async def test_clinicians_find_what_they_did_and_the_audit_program_whole_trails(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    record = await add(north, await north.create_patient("N-1"))
    await south.create_patient("S-9")
    chain.grant(PIA, OF_SOUTH)
    await south.ask("ito", "GET", f"/Observation/{record}")

    own = resources(await south.ask("ito", "GET", "/AuditEvent?action=R&_total=accurate"))
    (read,) = own
    by_id = resources(await south.ask("ito", "GET", f"/AuditEvent?_id={read['id']}"))
    whole = await south.ask("ito", "GET", f"/AuditEvent/{read['id']}")
    others = resources(await south.ask("ana", "GET", "/AuditEvent"))
    query = {"patient.identifier": patient_did(), "_sort": "-_lastUpdated", "_lastUpdated": "ge2026"}
    newest = resources(await north.ask(AUDIT, "POST", "/AuditEvent/_search", data=query | {"_summary": "true"}))
    counted = await north.ask(AUDIT, "GET", "/AuditEvent", params=query | {"_summary": "count"})
    named = [
        resources(await north.ask(AUDIT, "GET", "/AuditEvent", params=query | {"entity": entity}))
        for entity in (record, f"DocumentReference/{record}")
    ]

    assert by_id == [whole] == own
    assert others == []
    assert [event["recorded"] for event in newest] == sorted((e["recorded"] for e in newest), reverse=True)
    assert "entity" not in newest[0]
    assert counted["total"] == len(newest) > 2
    assert [{event["action"] for event in events} for events in named] == [{"C", "R"}] * 2


async def test_a_consent_that_a_clinician_drafts_is_the_one_that_the_patient_signs(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    from node.formats.fhir.consent import parse_fhir_consent
    from node.formats.fhir.elements import LedgerNameMapper

    record = await add(north, await north.create_patient("N-1"))
    patient = await south.create_patient("S-9")
    terms = "http://terminology.hl7.org/CodeSystem/"
    recipient = {"coding": [{"system": f"{terms}v3-ParticipationType", "code": "IRCP"}]}
    draft = {
        "resourceType": "Consent",
        "status": "proposed",
        "scope": {"coding": [{"system": f"{terms}consentscope", "code": "patient-privacy"}]},
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "patient": {"reference": f"Patient/{patient}"},
        "provision": {
            "type": "permit",
            "actor": [{"role": recipient, "reference": {"reference": "Practitioner/17"}}],
            "purpose": [{"system": f"{terms}v3-ActReason", "code": "TREAT"}],
        },
    }
    made = await south.ask("ito", "POST", "/Consent", 201, json=draft)
    waiting = resources(await south.ask("ito", "GET", f"/Consent?patient=Patient/{patient}&status=proposed"))
    whole = await south.ask("ito", "GET", f"/Consent/{made['id']}")
    stated = parse_fhir_consent(whole, LedgerNameMapper(f"urn:caretrace:{chain.genesis.chain_id.hex()}"))
    signed = typed_id("c", chain.grant(PIA, stated.call.provision))
    read = await south.ask("ito", "GET", f"/Observation/{record}")
    standing = resources(await south.ask(AUDIT, "GET", f"/Consent?patient=Patient/{patient}&status=active"))

    assert waiting == [whole]
    assert (stated.patient, stated.left_out) == (PIA.key, ())
    assert read["id"] == record
    assert [each["id"] for each in standing] == [signed]


@pytest.mark.parametrize(
    "data", ["JVBERi0xLjcgYQ==", "JVBERg==LTEuNyBh", "JVBERg==\r\nLTEuNyBh", "JVBERi0xLjcgYQ==\r\n--b--"]
)
def test_a_letter_is_whole_if_its_base64_is_in_padded_pieces_or_has_text_behind_it(data):
    attachment = {"contentType": "application/pdf", "data": data}
    letter = {"resourceType": "DocumentReference", "content": [{"attachment": attachment}]}

    assert extract_document(json.dumps(letter).encode()) == (b"%PDF-1.7 a", "application/pdf")


def test_padding_may_be_wrapped_and_a_damaged_piece_never_cuts_a_letter_short():
    def letter(data):
        attachment = {"contentType": "application/pdf", "data": data}
        return json.dumps({"resourceType": "DocumentReference", "content": [{"attachment": attachment}]}).encode()

    damaged = letter("JVBERg==LTEuNyB")

    assert extract_document(letter("JVBERg=\r\n=")) == (b"%PDF", "application/pdf")
    assert extract_document(damaged) == (damaged, FHIR_MEDIA_TYPE)
