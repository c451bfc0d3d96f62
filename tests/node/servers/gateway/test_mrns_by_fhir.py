"""Whose resources a program sends, and how it corrects a wrong link between a number and a patient."""

from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.elements import URI_SYSTEM
from tests.support.fhir_gateways import DID, LABORATORY, PIA, Hospital, code_of, observation
from tests.support.live_node import LiveChain, MemberNode
from tests.support.patient_match_cases import CASES, SYSTEM, TUNDE, Step, link, person
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.sso_hospital import AUDIT

BOB = Actor("bob")
BOBS_DID = {"system": URI_SYSTEM, "value": encode_did(BOB.key)}
CONFIRMED = {"X-CareTrace-Confirm": "true"}


def with_did(patient: Any, did: Any = DID) -> Any:
    return patient | {"identifier": [*patient["identifier"], did]}


def transaction(*resources: Any) -> Any:
    entries = [{"resource": each, "request": {"method": "POST", "url": each["resourceType"]}} for each in resources]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries}


@pytest.mark.slow
@pytest.mark.parametrize("has_did", [False, True], ids=("by number", "with the DID"))
@pytest.mark.parametrize("steps", CASES.values(), ids=CASES)
async def test_a_transaction_is_stored_only_if_its_person_fits_the_number(
    north: Hospital, steps: list[Step], has_did: bool
) -> None:
    await north.create_patient("4711")

    for day, step in enumerate(steps, 10):
        result = observation(step.people[0]["id"], effectiveDateTime=f"2026-12-{day}")
        sent = transaction(*(with_did(each) if has_did else each for each in step.people), result)
        answer = await north.send(LABORATORY, "POST", "", json=sent, headers=CONFIRMED if step.is_confirmed else {})

        assert (answer.status_code, "" if answer.is_success else code_of(answer.json())) == (
            409 if step.refused else 200,
            step.refused,
        )


async def test_a_patient_with_a_known_number_and_another_name_must_be_confirmed(north: Hospital) -> None:
    first = await north.ask(LABORATORY, "POST", "/Patient", 201, json=with_did(person("4711")))

    refused = await north.ask(LABORATORY, "POST", "/Patient", 409, json=with_did(TUNDE))
    confirmed = await north.ask(LABORATORY, "POST", "/Patient", 201, json=with_did(TUNDE), headers=CONFIRMED)

    assert (code_of(refused), confirmed) == ("patient.unconfirmed", first)


@pytest.mark.parametrize("way", ["POST", "PUT", "transaction"])
async def test_a_patient_without_a_did_gets_one_chart_if_the_hospital_registers_without_a_key(
    north: Hospital, nodes: dict[str, MemberNode], way: str
) -> None:
    async def send(patient: Any) -> tuple[bool, str]:
        method, path, sent = {
            "POST": ("POST", "/Patient", patient),
            "PUT": ("PUT", f"/Patient?identifier={SYSTEM}|4711", patient),
            "transaction": ("POST", "", transaction(patient, observation("4711"))),
        }[way]
        answer = await north.send(LABORATORY, method, path, json=sent)
        return answer.is_success, "" if answer.is_success else code_of(answer.json())

    assert await send(person("4711")) == (False, "patient.unknown")
    nodes["north"].registrar.is_on = True
    assert await send({name: person("4711")[name] for name in ("resourceType", "id", "identifier")}) == (
        False,
        "patient.unknown",
    )

    assert await send(person("4711")) == (True, "")
    chart = nodes["north"].mrn_index.owner(f"{SYSTEM}|4711")
    assert (await send(person("4711")), await send(TUNDE)) == ((True, ""), (False, "patient.unconfirmed"))

    result = observation(
        "", subject={"identifier": {"system": SYSTEM, "value": "4711"}}, effectiveDateTime="2026-12-19"
    )
    await north.ask(LABORATORY, "POST", "/Observation", 201, json=result)
    assert nodes["north"].mrn_index.owner(f"{SYSTEM}|4711") == chart != PIA.key


async def test_a_second_number_is_unknown_until_it_comes_with_the_did(north: Hospital) -> None:
    await north.create_patient("4711")
    sent = transaction(person("88"), observation("88"))

    assert code_of(await north.ask(LABORATORY, "POST", "", 422, json=sent)) == "patient.unknown"
    await north.create_patient("88")
    await north.ask(LABORATORY, "POST", "", json=sent)


async def test_a_merge_of_patients_with_two_dids_is_refused(north: Hospital, chain: LiveChain) -> None:
    chain.register(BOB)
    await north.create_patient("4711")
    bob = await north.ask(LABORATORY, "POST", "/Patient", 201, json=with_did(person("99"), BOBS_DID))

    for merged in (link("replaces", "99"), link("replaces", bob["id"], by_id=True)):
        for sent in (person("4711", link=merged), with_did(person("4711", link=merged))):
            assert code_of(await north.ask(LABORATORY, "POST", "/Patient", 409, json=sent)) == "patient.another"


async def send_result(north: Hospital, subject: Any, name: str) -> str:
    result = observation("", subject=subject, code={"text": name}, meta={"security": [{"code": "HIV"}]})
    return str((await north.ask(LABORATORY, "POST", "/Observation", 201, json=result))["id"])


async def current(north: Hospital, number: str) -> list[str]:
    """The names of the results that a clinician finds by a number."""
    found = await north.ask("ito", "GET", "/Observation", params={"patient.identifier": f"{SYSTEM}|{number}"})
    return sorted(each["resource"]["code"]["text"] for each in found.get("entry", ()))


async def put(north: Hospital, number: str, patient: Any, who: str = LABORATORY, **more: Any) -> httpx.Response:
    return await north.send(who, "PUT", "/Patient", params={"identifier": f"{SYSTEM}|{number}"}, json=patient, **more)


async def test_an_update_with_another_did_moves_the_number_and_the_records_that_came_by_it(
    north: Hospital, chain: LiveChain, nodes: dict[str, MemberNode]
) -> None:
    chain.register(BOB)
    for each in (PIA, BOB):
        chain.grant(each, provision(members=("north",), purposes=("TREAT",)))
    wrong = await north.ask(LABORATORY, "POST", "/Patient", 201, json=with_did(person("4711"), BOBS_DID))
    await send_result(north, {"reference": f"Patient/{wrong['id']}"}, "by id")
    await north.ask(LABORATORY, "POST", "/Patient", 201, json=with_did(person("88", "Bob"), BOBS_DID))
    await send_result(north, {"identifier": {"system": SYSTEM, "value": "4711"}}, "by number")
    await north.ask(
        LABORATORY, "POST", "", json=transaction(person("4711"), observation("4711", code={"text": "entry"}))
    )
    await send_result(north, {"identifier": {"system": SYSTEM, "value": "88"}}, "his own")
    await send_result(north, {"reference": f"Patient/{wrong['id']}"}, "by the id of two numbers")

    first = await put(north, "4711", with_did(person("4711")), headers={"X-CareTrace-Reason": "wrong card"})
    again = await put(north, "4711", with_did(person("4711")))

    assert [(each.status_code, each.headers["x-caretrace-moved"]) for each in (first, again)] == [
        (200, "3"),
        (200, "0"),
    ]
    assert first.headers["x-caretrace-not-moved"] == "1"
    assert await current(north, "4711") == ["by id", "by number", "entry"]
    assert await current(north, "88") == ["by the id of two numbers", "his own"]
    (move,) = nodes["north"].mrn_index.moves(f"{SYSTEM}|4711")
    assert (move.source, move.target, move.cause.by, move.cause.reason) == (BOB.key, PIA.key, LABORATORY, "wrong card")


async def test_only_an_update_by_itself_moves_a_number_and_only_with_its_scope(
    north: Hospital, chain: LiveChain
) -> None:
    chain.register(BOB)
    await north.create_patient("4711")
    of_bob = with_did(person("4711"), BOBS_DID)
    within = transaction(of_bob)
    within["entry"][0]["request"] = {"method": "PUT", "url": f"Patient?identifier={SYSTEM}|4711"}

    answers = [
        await north.send(LABORATORY, "POST", path, json=sent) for path, sent in (("/Patient", of_bob), ("", within))
    ]
    answers.append(await put(north, "4711", of_bob, AUDIT))

    assert [code_of(each.json()) for each in answers] == ["patient.another", "patient.another", "token.scope"]


async def test_an_update_creates_a_patient_and_then_compares_the_person(north: Hospital) -> None:
    sent = [with_did(person("4711")), person("4711", family="Lund"), TUNDE, with_did(TUNDE), person("88")]

    answers = [await put(north, "4711", each) for each in sent]
    by_id = await north.send(LABORATORY, "PUT", f"/Patient/{answers[0].json()['id']}", json=TUNDE, headers=CONFIRMED)

    assert [each.status_code for each in (*answers, by_id)] == [201, 200, 409, 409, 400, 200]
    assert (await put(north, "4711", TUNDE)).status_code == 200
