"""A laboratory sends a result more than once: which record is then current, and which are superseded."""

from base64 import b64decode
from typing import Any

import pytest

from caretrace.protocol.codec import parse_typed_id, typed_id
from node.hospital.records.ingest.uploads import RecordMetadata
from node.servers.gateway import record as record_module
from tests.support.fhir_gateways import LABORATORY, PIA, Hospital, observation
from tests.support.hospitals import content_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision

pytestmark = pytest.mark.slow

ORDER = [{"system": "urn:oid:2.999.2", "value": "ORDER-7"}]


@pytest.fixture
async def patient(north: Hospital, chain: LiveChain) -> str:
    """A patient whose records the staff of north may read."""
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))
    return await north.create_patient("N-1")


async def store(north: Hospital, patient: str, status: str, value: float, *, answer: int = 201, **more: Any) -> str:
    """Send a result of an order and return its record."""
    result = observation(patient, identifier=ORDER, status=status, valueQuantity={"value": value}, **more)
    return str((await north.ask(LABORATORY, "POST", "/Observation", answer, json=result))["id"])


async def statuses(north: Hospital, *records: str) -> list[str]:
    """What a clinician is told of each record."""
    return [(await north.ask("ito", "GET", f"/DocumentReference/{each}"))["status"] for each in records]


async def test_a_final_result_replaces_the_preliminary_one(north: Hospital, patient: str) -> None:
    versions = [
        await store(north, patient, *sent) for sent in (("preliminary", 4.0), ("final", 4.1), ("corrected", 4.2))
    ]

    assert await statuses(north, *versions) == ["superseded", "superseded", "current"]


async def test_a_report_leads_to_the_corrected_value_of_its_result(north: Hospital, patient: str) -> None:
    first = await store(north, patient, "final", 7.1)
    panel = observation(patient, hasMember=[{"reference": f"Observation/{first}"}])
    report = (await north.ask(LABORATORY, "POST", "/Observation", 201, json=panel))["id"]
    await store(north, patient, "corrected", 1.7)

    (member,) = (await north.ask("ito", "GET", f"/Observation/{report}"))["hasMember"]
    read = await north.ask("ito", "GET", f"/{member['reference']}")
    before = await north.ask("ito", "GET", f"/Binary/{first}", headers={"accept": "application/fhir+json"})

    assert (read["id"], read["status"], read["valueQuantity"]["value"]) == (first, "corrected", 1.7)
    assert b'"value":7.1' in b64decode(before["data"])


async def test_older_versions_that_are_sent_again_change_nothing(north: Hospital, patient: str) -> None:
    sent = [("preliminary", 4.0), ("final", 4.1), ("corrected", 4.2), ("corrected", 4.3)]
    versions = [await store(north, patient, *each) for each in sent]

    again = [await store(north, patient, *sent[place], answer=200) for place in (0, 1, 3)]

    assert again == [versions[place] for place in (0, 1, 3)]
    assert await statuses(north, *versions) == ["superseded", "superseded", "superseded", "current"]


async def test_of_two_corrections_without_a_time_the_one_that_came_last_counts(north: Hospital, patient: str) -> None:
    versions = [await store(north, patient, "corrected", value) for value in (4.2, 4.3, 4.2)]

    assert await statuses(north, *versions) == ["superseded", "superseded", "current"]


async def test_a_correction_replaces_its_own_result_and_no_other_of_the_same_order(
    north: Hospital, patient: str
) -> None:
    sodium, potassium, chloride = [{"code": {"text": name}} for name in ("Sodium", "Potassium", "Chloride")]
    first = [await store(north, patient, "final", 100, **about) for about in (sodium, potassium, chloride)]

    corrected = [await store(north, patient, "corrected", 140, **about) for about in (sodium, potassium)]
    again = await store(north, patient, "corrected", 141, **sodium)

    assert await statuses(north, *first) == ["superseded", "superseded", "current"]
    assert await statuses(north, *corrected, again) == ["superseded", "current", "current"]


def numbered(*values: str) -> list[dict[str, str]]:
    return [{"system": "urn:oid:2.999.2", "value": value} for value in values]


async def test_a_correction_replaces_the_result_with_its_own_number_and_no_other_of_the_order(
    north: Hospital, patient: str
) -> None:
    tests = [observation(patient, identifier=numbered("ORDER-7", own)) for own in ("LAB-1", "LAB-2", "LAB-3")]
    morning, noon, evening = [
        (await north.ask(LABORATORY, "POST", "/Observation", 201, json=each | {"valueQuantity": {"value": value}}))[
            "id"
        ]
        for value, each in enumerate(tests)
    ]

    await north.ask(LABORATORY, "POST", "/Observation", 201, json=tests[0] | {"status": "corrected"})

    assert await statuses(north, morning, noon, evening) == ["superseded", "current", "current"]


@pytest.mark.parametrize(
    "before", [numbered("LAB-1"), numbered("ORDER-7", "LAB-1"), [{"value": "7"}, *numbered("LAB-1")]]
)
async def test_a_correction_may_name_the_identifiers_in_another_order(
    north: Hospital, patient: str, before: list[dict[str, str]]
) -> None:
    first = observation(patient, identifier=before)
    corrected = observation(patient, identifier=numbered("LAB-1", "ORDER-7"))
    record = (await north.ask(LABORATORY, "POST", "/Observation", 201, json=first))["id"]

    await north.ask(LABORATORY, "POST", "/Observation", 201, json=corrected | {"status": "corrected"})

    assert await statuses(north, record) == ["superseded"]


async def test_documents_and_diagnoses_are_corrected_by_the_status_that_they_have(
    north: Hospital, patient: str
) -> None:
    about = {"identifier": numbered("1"), "subject": {"reference": f"Patient/{patient}"}}
    letter = about | {"resourceType": "DocumentReference", "status": "current", "docStatus": "final"}
    letter |= {"content": [{"attachment": {"contentType": "text/plain", "data": "aGVsbG8="}}]}
    in_error = {"system": "http://terminology.hl7.org/CodeSystem/condition-ver-status", "code": "entered-in-error"}
    diagnosis = about | {"resourceType": "Condition", "code": {"text": "Asthma"}}
    changes: list[tuple[dict[str, Any], dict[str, Any]]] = [
        (letter, {"docStatus": "amended"}),
        (diagnosis, {"verificationStatus": {"coding": [in_error]}}),
    ]

    for resource, change in changes:
        path = f"/{resource['resourceType']}"
        record = (await north.ask(LABORATORY, "POST", path, 201, json=resource))["id"]
        await north.ask(LABORATORY, "POST", path, 201, json=resource | change)
        assert await statuses(north, record) == ["superseded"]


async def test_medicines_of_one_prescription_do_not_replace_each_other(north: Hospital, patient: str) -> None:
    order = {"resourceType": "MedicationRequest", "status": "active", "intent": "order", "identifier": numbered("RX-7")}
    order |= {"subject": {"reference": f"Patient/{patient}"}}
    records = []
    for hour, (medicine, status) in enumerate((("Aspirin", "active"), ("Insulin", "active"), ("Aspirin", "stopped"))):
        told = {"meta": {"lastUpdated": f"2026-12-18T0{hour}:00:00Z"}, "medicationCodeableConcept": {"text": medicine}}
        sent = order | told | {"status": status}
        records.append((await north.send(LABORATORY, "POST", "/MedicationRequest", json=sent)).json()["id"])

    assert await statuses(north, *records) == ["superseded", "current", "current"]


async def test_what_shares_a_number_but_not_its_time_or_type_stays_current(north: Hospital, patient: str) -> None:
    letter = {"resourceType": "DocumentReference", "status": "current", "subject": {"reference": f"Patient/{patient}"}}
    letter |= {"content": [{"attachment": {"title": "Letter"}}]}
    pairs: list[list[dict[str, Any]]] = [
        [observation(patient, effectiveDateTime=f"2026-12-18T{hour}:00:00Z") for hour in ("08", "12")],
        [letter | {"type": {"text": name}} for name in ("Discharge letter", "Surgery report")],
    ]

    for pair in pairs:
        records = []
        for minute, each in enumerate(pair):
            sent = each | {"identifier": numbered("CASE-7"), "meta": {"lastUpdated": f"2026-12-19T08:0{minute}:00Z"}}
            path = f"/{each['resourceType']}"
            records.append((await north.ask(LABORATORY, "POST", path, 201, json=sent))["id"])
        assert await statuses(north, *records) == ["current", "current"]


@pytest.mark.parametrize("version", ["", "/_history/1"])
@pytest.mark.parametrize("is_in_bundle", [False, True])
async def test_two_documents_replace_the_one_that_they_name(
    north: Hospital, patient: str, is_in_bundle: bool, version: str
) -> None:
    letter = {"resourceType": "DocumentReference", "status": "current", "subject": {"reference": f"Patient/{patient}"}}
    letter |= {"content": [{"attachment": {"contentType": "text/plain", "data": "aGVsbG8="}}]}
    request = {"method": "POST", "url": "DocumentReference"}
    records = []
    for number in range(3):
        replaced = [{"reference": f"DocumentReference/{each}{version}"} for each in records[:1]]
        replaced = [{"identifier": numbered("0")[0]}] if number == 2 else replaced
        sent = letter | {"identifier": numbered(str(number)), "date": f"2026-12-1{number}T08:00:00Z"}
        sent |= {"relatesTo": [{"code": "replaces", "target": each} for each in replaced]}
        if is_in_bundle:
            entries = [{"request": request, "resource": each} for each in (sent, letter)]
            bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
            made = (await north.ask(LABORATORY, "POST", "", json=bundle))["entry"][0]["response"]["location"]
            records.append(made.partition("/")[2])
        else:
            records.append((await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=sent))["id"])

    assert await statuses(north, *records) == ["superseded", "current", "current"]


@pytest.mark.parametrize("updated", [{}, {"meta": {"lastUpdated": "2026-12-19T08:00:00Z"}}])
async def test_a_letter_that_its_source_marks_as_superseded_does_not_replace_the_new_one(
    north: Hospital, patient: str, updated: dict[str, Any]
) -> None:
    letter = {"resourceType": "DocumentReference", "status": "current", "subject": {"reference": f"Patient/{patient}"}}
    letter |= {"content": [{"attachment": {"contentType": "text/plain", "data": "aGVsbG8="}}]}
    old = letter | {"identifier": numbered("1"), "meta": {"lastUpdated": "2026-12-18T08:00:00Z"}}
    new = letter | {
        "identifier": numbered("2"),
        "relatesTo": [{"code": "replaces", "target": {"identifier": numbered("1")[0]}}],
    }
    records = [(await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=each))["id"] for each in (old, new)]

    marked = old | {"status": "superseded"} | updated
    again = await north.ask(LABORATORY, "POST", "/DocumentReference", 200, json=marked)

    assert await statuses(north, again["id"], *records) == ["superseded", "superseded", "current"]


async def test_a_withdrawal_that_the_ledger_refuses_leaves_no_mark_on_the_record_that_replaced_it(
    north: Hospital, patient: str, nodes: dict[str, MemberNode], chain: LiveChain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_module, "COMMIT_S", 0)
    monkeypatch.setattr(record_module, "_COMMIT_WAIT_S", 0.05)
    record = await store(north, patient, "final", 7.1)
    withdrawal = observation(patient, identifier=ORDER, status="entered-in-error")
    letter = RecordMetadata(patient=PIA.key, categories=("laboratory",), amends=parse_typed_id("r", record))

    chain.is_holding = True
    replaced = await nodes["north"].uploads.upload(content_of(b"%PDF-1.7"), letter)
    await north.ask(LABORATORY, "POST", "/Observation", 504, json=withdrawal)
    chain.is_holding = False
    chain.order_held()

    assert await statuses(north, record, typed_id("r", replaced.record)) == ["superseded", "current"]
