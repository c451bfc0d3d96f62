"""Hospital software hands records in by FHIR: patients, single results, corrections and whole transactions."""

from base64 import b64encode
from functools import partial
from pathlib import Path
from threading import Event, get_ident
from typing import Any

import pytest
import trio

from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.record import REGISTERED_MAX
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient
from node.servers.gateway import record as record_module
from testnet.openid_provider import OpenIdProvider
from tests.support.fhir_gateways import (
    DID,
    LAB,
    LABORATORY,
    PIA,
    PROGRAMS,
    Hospital,
    PresentChain,
    code_of,
    gateway_of,
    observation,
)
from tests.support.fixtures.read_and_ingest_cost_fixtures import blocks_after
from tests.support.live_node import LiveChain, MemberNode
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.sso_hospital import URL

OWN = {"system": "urn:oid:2.999.1", "value": "N-1"}
PDF = {"resourceType": "Binary", "contentType": "application/pdf", "data": b64encode(b"%PDF-").decode()}
LONELY = {"resourceType": "Observation", "status": "final", "code": {"text": "LDL"}}
"""A result of nobody."""
UUID = "urn:uuid:11111111-1111-4111-8111-11111111111"


def lab_number(value: str) -> list[dict[str, str]]:
    return [{"system": "urn:oid:2.999.2", "value": value}]


def entry(number: int, resource: dict[str, Any], if_none_exist: str = "") -> dict[str, Any]:
    request = {"method": "POST", "url": resource["resourceType"]}
    if if_none_exist:
        request["ifNoneExist"] = f"identifier=urn:oid:2.999.2|{if_none_exist}"
    return {"fullUrl": f"{UUID}{number}", "request": request, "resource": resource}


def transaction(*entries: dict[str, Any]) -> dict[str, Any]:
    return {"resourceType": "Bundle", "type": "transaction", "entry": list(entries)}


def report() -> dict[str, Any]:
    """A report before the patient, the laboratory and the result that it names, and a letter with its PDF."""
    subject = {"reference": f"{UUID}1"}
    return transaction(
        entry(
            0,
            {
                "resourceType": "DiagnosticReport",
                "identifier": lab_number("REP-1"),
                "status": "final",
                "code": {"text": "Lipids"},
                "subject": subject,
                "performer": [{"reference": f"{UUID}2"}],
                "result": [{"reference": f"{UUID}3"}],
                "effectiveDateTime": "2026-12-19",
            },
            "REP-1",
        ),
        entry(1, {"resourceType": "Patient", "identifier": [OWN]}),
        entry(2, {"resourceType": "Organization", "name": "Laboratory of North"}),
        entry(
            3,
            {
                "resourceType": "Observation",
                "identifier": lab_number("LAB-2"),
                "status": "final",
                "category": LAB,
                "code": {"text": "LDL"},
                "subject": subject,
                "valueQuantity": {"value": 3},
            },
            "LAB-2",
        ),
        entry(4, PDF),
        entry(
            5,
            {
                "resourceType": "DocumentReference",
                "identifier": lab_number("DOC-1"),
                "status": "current",
                "subject": subject,
                "content": [{"attachment": {"url": f"{UUID}4"}}],
            },
            "DOC-1",
        ),
    )


async def test_a_patient_is_found_by_the_hospitals_number(north: Hospital) -> None:
    patient = await north.create_patient("N-1")

    found = await north.ask(LABORATORY, "GET", "/Patient?identifier=urn:oid:2.999.1|N-1")
    read = await north.ask("ito", "GET", f"/Patient/{patient}")
    none = await north.ask("ito", "GET", "/Patient?identifier=urn:oid:2.999.1|N-2")

    assert found["entry"][0]["resource"] == read
    assert (read["identifier"], none["total"]) == ([OWN, DID], 0)


async def test_a_result_is_kept_as_it_was_measured_and_a_correction_corrects_it(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    text = (
        '{"resourceType": "Observation", "status": "%s", "identifier": [{"system": "urn:oid:2.999.2", "value": "L-1"}],'
        '"code": {"text": "HbA1c"}, "subject": {"reference": "Patient/%s"}, "valueQuantity": {"value": %s}}'
    )
    first = await north.ask(LABORATORY, "POST", "/Observation", 201, content=text % ("final", patient, "7.10"))
    again = await north.ask(LABORATORY, "POST", "/Observation", 200, content=text % ("final", patient, "7.10"))
    corrected = await north.ask(LABORATORY, "POST", "/Observation", 201, content=text % ("corrected", patient, "1.70"))
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    token = await south.token("ito")
    read = await south.client.get(
        f"{PROGRAMS}/Observation/{corrected['id']}", headers={"authorization": f"Bearer {token}"}
    )
    older = await south.ask("ito", "GET", f"/DocumentReference/{first['id']}")

    assert again["id"] == first["id"]
    assert b'"value":1.70' in read.content
    assert older["status"] == "superseded"


async def test_a_conditional_create_adds_nothing_that_is_known_by_its_identifier(north: Hospital) -> None:
    patient = await north.create_patient("N-1")
    condition = {"if-none-exist": "identifier=urn:oid:2.999.2|LAB-1"}
    first, other = (observation(patient, identifier=lab_number("LAB-1"), valueQuantity={"value": n}) for n in (1, 2))

    made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=first, headers=condition)
    again = await north.ask(LABORATORY, "POST", "/Observation", 200, json=other, headers=condition)

    assert made["id"] == again["id"]


async def test_a_conditional_create_finds_a_record_by_each_of_its_identifiers(north: Hospital) -> None:
    patient = await north.create_patient("N-1")
    numbers = [*lab_number("ORDER-7"), *lab_number("LAB-1")]
    alone, later = (observation(patient, identifier=numbers, valueQuantity={"value": n}) for n in (1, 2))
    together = observation(patient, identifier=[*lab_number("ORDER-8"), *lab_number("LAB-2")])

    made = [await north.ask(LABORATORY, "POST", "/Observation", 201, json=alone)]
    bundle = transaction(entry(1, together), entry(2, observation(patient)))
    made += [{"id": (await north.ask(LABORATORY, "POST", "", json=bundle))["entry"][0]["response"]["location"][12:]}]
    again = [
        await north.ask(LABORATORY, "POST", "/Observation", 200, json=later, headers={"if-none-exist": condition})
        for condition in ("identifier=urn:oid:2.999.2|LAB-1", "identifier=urn:oid:2.999.2|LAB-2")
    ]

    assert [each["id"] for each in again] == [each["id"] for each in made]


async def test_a_conditional_create_finds_an_identifier_with_escaped_characters(north: Hospital) -> None:
    patient = await north.create_patient("N-1")
    first, other = (observation(patient, identifier=lab_number("A|7,1"), valueQuantity={"value": n}) for n in (1, 2))
    condition = {"if-none-exist": r"identifier=urn:oid:2.999.2|A\|7\,1"}

    made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=first)
    again = await north.ask(LABORATORY, "POST", "/Observation", 200, json=other, headers=condition)

    assert again["id"] == made["id"]


async def test_a_conditional_create_finds_a_document_by_its_master_identifier(north: Hospital) -> None:
    subject = {"reference": f"Patient/{await north.create_patient('N-1')}"}
    letter = {"resourceType": "DocumentReference", "status": "current", "subject": subject}
    letter |= {"masterIdentifier": lab_number("DOC-1")[0], "content": [{"attachment": {"title": "Letter"}}]}
    condition = {"if-none-exist": "identifier=urn:oid:2.999.2|DOC-1"}

    made = await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=letter)
    changed = letter | {"description": "Letter"}
    again = await north.ask(LABORATORY, "POST", "/DocumentReference", 200, json=changed, headers=condition)

    assert again["id"] == made["id"]


async def test_what_is_sent_several_times_at_once_is_added_once(north: Hospital) -> None:
    patient = await north.create_patient("N-1")
    condition = {"if-none-exist": "identifier=urn:oid:2.999.2|LAB-1"}
    same = observation(patient)
    conditional = [observation(patient, identifier=lab_number("LAB-1"), valueQuantity={"value": n}) for n in range(3)]
    ids: dict[str, set[str]] = {"same": set(), "conditional": set()}

    async def send(kind: str, result: dict[str, Any], headers: dict[str, str]) -> None:
        answer = await north.send(LABORATORY, "POST", "/Observation", json=result, headers=headers)
        ids[kind].add(answer.json()["id"])

    async with trio.open_nursery() as nursery:
        for result in conditional:
            nursery.start_soon(send, "conditional", result, condition)
            nursery.start_soon(send, "same", same, {})

    assert {kind: len(found) for kind, found in ids.items()} == {"same": 1, "conditional": 1}


async def test_the_references_of_a_transaction_lead_to_its_records_and_sending_it_again_adds_nothing(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    await north.create_patient("N-1")

    height = chain.kept.head.header.height

    made = await north.ask(LABORATORY, "POST", "", json=report())
    again = await north.ask(LABORATORY, "POST", "", json=report())
    assert chain.kept.head.header.height == height + 1, "all of it is one transaction"
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    locations = [each["response"].get("location", "") for each in made["entry"]]
    read = await south.ask("ito", "GET", f"/{locations[0]}")
    result = await south.ask("ito", "GET", f"/{read['result'][0]['reference']}")
    binary = await south.ask("ito", "GET", f"/{locations[4]}", headers={"accept": "application/fhir+json"})

    assert [each["response"]["status"][:3] for each in made["entry"]] == ["201", "200", "200", "201", "201", "201"]
    assert {each["response"]["status"][:3] for each in again["entry"]} == {"200"}
    assert read["performer"] == [{"type": "Organization", "display": "Laboratory of North"}]
    assert (result["code"]["text"], binary["contentType"]) == ("LDL", "application/pdf")


async def test_references_may_be_relative_to_the_addresses_of_the_entries(north: Hospital) -> None:
    await north.create_patient("N-1")
    named = {"resourceType": "Patient", "identifier": [OWN]}, observation("17")
    entries = [
        entry(place, each) | {"fullUrl": f"http://ehr.example/fhir/{each['resourceType']}/17"}
        for place, each in enumerate(named)
    ]

    made = await north.ask(LABORATORY, "POST", "", json=transaction(*entries))

    assert made["entry"][1]["response"]["status"] == "201 Created"


@pytest.mark.parametrize("name", [f"{UUID}1", "http://ehr.example/fhir/Patient/17"])
async def test_results_within_a_report_may_name_the_patient_as_the_report_does(north: Hospital, name: str) -> None:
    await north.create_patient("N-1")
    subject = {"reference": name}
    contained = LONELY | {"id": "ldl", "subject": subject}
    report = {"resourceType": "DiagnosticReport", "status": "final", "code": {"text": "Lipids"}, "subject": subject}
    report |= {"contained": [contained], "result": [{"reference": "#ldl"}]}
    patient = entry(1, {"resourceType": "Patient", "identifier": [OWN]}) | {"fullUrl": name}

    made = await north.ask(LABORATORY, "POST", "", json=transaction(patient, entry(2, report)))
    alone = report | {"subject": subject | {"identifier": OWN}}
    single = await north.send(LABORATORY, "POST", "/DiagnosticReport", json=alone)

    assert (made["entry"][1]["response"]["status"], single.status_code) == ("201 Created", 200)


async def test_a_patient_is_known_by_any_of_their_identifiers(north: Hospital) -> None:
    await north.create_patient("N-1")
    bundle = report()
    passport = {"system": "urn:oid:2.999.5", "value": "C01X00T47"}
    bundle["entry"][1]["resource"]["identifier"] = [passport, {"value": "no system"}, OWN]

    made = await north.ask(LABORATORY, "POST", "", json=bundle)

    assert made["entry"][0]["response"]["status"] == "201 Created"


@pytest.mark.parametrize(
    ("module", "step"),
    [
        (record_module, "_drafted"),
        (record_module, "_with_parts"),
        (record_module, "_referred_first"),
        (record_module, "replace_references"),
    ],
)
async def test_others_are_answered_while_a_large_transaction_is_read(
    north: Hospital, monkeypatch: pytest.MonkeyPatch, module: Any, step: str
) -> None:
    patient = await north.create_patient("N-1")
    is_reading = Event()
    is_answered = Event()
    real = getattr(module, step)
    loop = get_ident()

    def go_slowly(*about: Any, **options: Any) -> Any:
        if step != "replace_references" or get_ident() != loop:  # Single references are replaced at once.
            is_reading.set()
            assert is_answered.wait(PATIENCE_S), "nobody was answered meanwhile"
        return real(*about, **options)

    monkeypatch.setattr(module, step, go_slowly)
    async with trio.open_nursery() as nursery:
        bundle = transaction(entry(0, observation(patient)))
        nursery.start_soon(partial(north.ask, LABORATORY, "POST", "", json=bundle))
        assert await trio.to_thread.run_sync(is_reading.wait, PATIENCE_S)
        assert (await north.client.get(f"{URL}/livez")).status_code == 200
        is_answered.set()


async def test_a_report_leads_to_each_result_though_all_have_the_number_of_their_order(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    subject = {"reference": await north.create_patient("N-1")}
    order = lab_number("ORDER-7")
    subject["reference"] = f"Patient/{subject['reference']}"
    about: dict[str, Any] = {"identifier": order, "status": "final", "subject": subject, "category": LAB}
    names = ["Sodium", "Potassium", "Chloride"]
    results = [
        entry(place, {"resourceType": "Observation", "code": {"text": name}} | about)
        for place, name in enumerate(names, 1)
    ]
    links = [{"reference": each["fullUrl"]} for each in results]
    panel = {"resourceType": "DiagnosticReport", "code": {"text": "Electrolytes"}, "result": links} | about

    made = await north.ask(LABORATORY, "POST", "", json=transaction(entry(0, panel), *results))
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    read = await south.ask("ito", "GET", f"/{made['entry'][0]['response']['location']}")
    found = [await south.ask("ito", "GET", f"/{each['reference']}") for each in read["result"]]

    assert [each["code"]["text"] for each in found] == names


def result(place: int, patient: str, **more: Any) -> dict[str, Any]:
    """An entry with a result, which others can refer to by its place."""
    return entry(place, observation(patient, valueQuantity={"value": place}, **more))


def locations(answer: Any) -> list[str]:
    return [each["response"]["location"] for each in answer["entry"]]


async def test_more_than_fifty_records_take_another_transaction_of_the_same_block_and_references_still_lead_to_them(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    results = [
        entry(0, observation(patient, valueQuantity={"value": number})) | {"fullUrl": f"urn:oid:2.999.{number}"}
        for number in range(REGISTERED_MAX)
    ]
    members = [{"reference": each["fullUrl"]} for each in results]
    panel = entry(1, observation(patient, hasMember=members))
    height = chain.kept.head.header.height

    made = await north.ask(LABORATORY, "POST", "", json=transaction(panel, *results))
    added = blocks_after(chain, height)
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    read = await south.ask("ito", "GET", f"/{locations(made)[0]}")

    assert added == [["record.register/3"] * 2]
    assert [each["reference"] for each in read["hasMember"]] == locations(made)[1:]


async def test_a_corrected_report_leads_to_its_corrected_result_and_to_what_is_new(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")

    def panel(status: str, *results: dict[str, Any]) -> dict[str, Any]:
        members = [{"reference": each["fullUrl"]} for each in results]
        named: dict[str, Any] = {"identifier": lab_number("P-1"), "status": status, "code": {"text": "Panel"}}
        return transaction(entry(9, observation(patient, hasMember=members, **named)), *results)

    sodium = {"identifier": lab_number("NA-1"), "code": {"text": "Sodium"}}
    first = await north.ask(LABORATORY, "POST", "", json=panel("final", result(1, patient, **sodium)))
    corrected = result(2, patient, status="corrected", **sodium)
    bundle = panel("corrected", corrected, result(3, patient, code={"text": "Potassium"}))
    second = await north.ask(LABORATORY, "POST", "", json=bundle)
    again = await north.ask(LABORATORY, "POST", "", json=bundle)
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",)))
    read = await south.ask("ito", "GET", f"/{locations(second)[0]}")
    older = await south.ask("ito", "GET", f"/DocumentReference/{locations(first)[1].partition('/')[2]}")

    assert [each["reference"] for each in read["hasMember"]] == [locations(first)[1], *locations(second)[2:]]
    assert older["status"] == "superseded"
    assert locations(again) == locations(second)


async def test_entries_that_are_known_by_the_same_identifier_become_one_record(
    north: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    entries = [entry(place, observation(patient, valueQuantity={"value": place}), "LAB-9") for place in (1, 2)]
    entries.append(entry(3, observation(patient, hasMember=[{"reference": f"{UUID}2"}])))

    made = await north.ask(LABORATORY, "POST", "", json=transaction(*entries))

    assert locations(made)[0] == locations(made)[1] != locations(made)[2]


async def test_what_the_ledger_refuses_of_a_transaction_leaves_nothing_of_it(south: Hospital, chain: LiveChain) -> None:
    # South may add notes to the file of north's patient, and no results.
    allowed = provision(members=("south",), actions=("correct",), purposes=("TREAT",), categories=("note",))
    chain.grant(PIA, allowed)
    patient = await south.create_patient("S-9")
    note = {"resourceType": "ClinicalImpression", "status": "completed", "subject": {"reference": f"Patient/{patient}"}}

    refused = await south.ask(LABORATORY, "POST", "", 409, json=transaction(entry(1, note), result(2, patient)))

    assert code_of(refused) == "record.not_permitted"
    assert "a consent with the action correct" in refused["issue"][0]["diagnostics"]
    person = PEOPLE.get(chain.kept.state, PIA.key)
    assert isinstance(person, Patient)
    assert person.newest_record is None


@pytest.mark.slow
async def test_what_is_sent_again_before_the_ledger_has_decided_is_added_once(
    north: Hospital, chain: LiveChain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_module, "COMMIT_S", 0)
    monkeypatch.setattr(record_module, "_COMMIT_WAIT_S", 0.05)
    patient = await north.create_patient("N-1")
    single = observation(patient)
    height = chain.kept.head.header.height

    chain.is_holding = True
    for _ in range(2):
        late = await north.ask(LABORATORY, "POST", "", 504, json=report())
        alone = await north.send(LABORATORY, "POST", "/Observation", json=single)
        assert (alone.status_code, alone.headers["retry-after"]) == (504, "30")
        assert ("send the request again" in alone.text, "do not add" in alone.text) == (True, False)
    chain.is_holding = False
    chain.order_held()
    made = await north.ask(LABORATORY, "POST", "", json=report())

    assert code_of(late) == "tx.not_committed"
    assert {each["response"]["status"] for each in made["entry"]} == {"200 OK"}
    assert len(chain.kept.block(height + 1).envelopes) == 2


@pytest.mark.slow
async def test_a_repeat_that_waits_for_the_first_deliverys_block_has_created_nothing(
    north: Hospital, chain: LiveChain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_module, "COMMIT_S", 0)
    monkeypatch.setattr(record_module, "_COMMIT_WAIT_S", 0.05)
    single = observation(await north.create_patient("N-1"))
    chain.is_holding = True
    await north.ask(LABORATORY, "POST", "/Observation", 504, json=single)
    await_commit = record_module._await_commit

    async def commit_first(*arguments: Any) -> None:
        chain.order_held()
        await await_commit(*arguments)

    monkeypatch.setattr(record_module, "_await_commit", commit_first)
    again = await north.send(LABORATORY, "POST", "/Observation", json=single)

    assert (again.status_code, again.headers["x-caretrace-result"]) == (200, "same")


async def test_before_the_ledger_registers_several_together_a_transaction_is_added_one_by_one(
    tmp_path: Path, provider: OpenIdProvider
) -> None:
    (tmp_path / "old").mkdir()
    chain = PresentChain(tmp_path / "old", version=1)
    chain.register(PIA)
    height = chain.kept.head.header.height
    async with gateway_of(MemberNode("north", tmp_path / "north", chain), chain, provider, tmp_path) as north:
        await north.create_patient("N-1")
        made = await north.ask(LABORATORY, "POST", "", json=report())
        again = await north.ask(LABORATORY, "POST", "", json=report())
    added = chain.kept.head.header.height - height
    chain.close()

    assert added == 3
    assert [each["response"].get("location") for each in made["entry"]] == [
        each["response"].get("location") for each in again["entry"]
    ]


@pytest.mark.parametrize(
    ("change", "status", "code"),
    [
        ({"type": "collection"}, 400, "fhir.not_enforced"),
        ({"entry": []}, 400, "fhir.invalid"),
        ({"entry": [entry(0, {"resourceType": "Observation", "status": "final"})]}, 400, "fhir.invalid"),
        ({"entry": [entry(0, LONELY)]}, 422, "patient.unknown"),
        ({"entry": [entry(0, {"resourceType": "ValueSet"})]}, 400, "fhir.not_enforced"),
        ({"entry": [entry(0, PDF)]}, 422, "fhir.not_enforced"),
        ({"entry": [{"resource": PDF, "request": {"method": "POST", "url": "Binary"}}]}, 422, "fhir.not_enforced"),
        (
            {
                "entry": [
                    {
                        "resource": {"resourceType": "Observation"},
                        "request": {"method": "PATCH", "url": "Observation/1"},
                    }
                ]
            },
            400,
            "fhir.not_enforced",
        ),
    ],
)
async def test_a_transaction_that_cannot_be_kept_as_a_whole_is_refused_before_anything_is_added(
    north: Hospital, chain: LiveChain, change: dict[str, Any], status: int, code: str
) -> None:
    before = chain.kept.head.header.height

    refused = await north.ask(LABORATORY, "POST", "", status, json=report() | change)

    assert (code_of(refused), chain.kept.head.header.height) == (code, before)


async def test_resources_that_refer_to_each_other_in_a_ring_are_linked(north: Hospital, chain: LiveChain) -> None:
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))
    patient = await north.create_patient("N-1")
    results = [
        observation(patient, code={"text": f"Test {place}"}, derivedFrom=[{"reference": f"{UUID}{1 - place}"}])
        for place in (0, 1)
    ]

    stored = await north.ask(LABORATORY, "POST", "", json=transaction(entry(0, results[0]), entry(1, results[1])))

    names = [each["response"]["location"] for each in stored["entry"]]
    read = [await north.ask("ito", "GET", f"/{name}") for name in names]
    assert [each["derivedFrom"][0]["reference"] for each in read] == names[::-1]


async def test_a_genetic_report_makes_its_results_genetic_too(north: Hospital, chain: LiveChain) -> None:
    await north.create_patient("N-1")
    bundle = report()
    bundle["entry"][0]["resource"]["category"] = [
        {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/v2-0074", "code": "GE"}]}
    ]

    made = await north.ask(LABORATORY, "POST", "", json=bundle)

    record = parse_typed_id("r", made["entry"][3]["response"]["location"].partition("/")[2])
    kept = RECORDS.get(chain.kept.state, record)
    assert kept is not None
    assert kept.category == "genetics"
