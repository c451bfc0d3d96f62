"""What the desk and privacy officers see of a patient is in that patient's list."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.emergency import ReviewCase
from node.hospital.access_log.store import AccessLogStorageError
from testnet.openid_provider import OFFICES
from tests.support.api_server import operating, services_of
from tests.support.deaths import record_death
from tests.support.required_programs import require_nodejs
from tests.support.small_ledger import Actor
from tests.support.staff_browsers import Pc, Ward, sponsor, told

WILMA = Actor("wilma")
MAX = Actor("max")
DID = encode_did(WILMA.key)
NUMBER = "urn:oid:2.999.7|880011"
NAMED = {"number": NUMBER, "given": "Wilma", "family": "Quasten", "birth_date": "1961-04-03", "address": "Zaunweg 9"}


async def as_operator(ward: Ward, method: str, path: str, **more: Any) -> Any:
    async with operating(services_of(ward.node, ward.chain), ward.node.folder / "node.sock") as client:
        answer = await client.request(method, path, **more)
    assert answer.is_success, answer.text
    return answer.json()


async def looks(ward: Ward, **whose: str) -> list[tuple[str, str, str]]:
    found = await as_operator(ward, "GET", "/v1/looks", params=whose)
    return sorted((each["actor_name"], each["actor_role"], each["what"]) for each in found["looks"])


async def register(ward: Ward) -> None:
    for patient in (WILMA, MAX):
        ward.chain.register(patient, "south")
    await as_operator(ward, "POST", "/v1/patient-names", json=NAMED | {"patient": DID})


async def by_number(desk: Pc, number: str = "880011") -> Any:
    return await desk.send("POST", "/v1/patient-names", "desk", json={"number": number})


async def test_a_bare_number_at_the_desk_is_a_search_and_a_look(ward: Ward) -> None:
    await register(ward)
    async with ward.running():
        answer = await by_number(await ward.pc("eva"))

    (search,) = (await as_operator(ward, "GET", "/v1/patient-names/searches"))["searches"]
    (log,) = (await as_operator(ward, "GET", "/v1/looks", params={"patient": DID}))["logs"]
    assert answer.json()["address"] == "Zaunweg 9"
    assert (search["actor"], search["found"]) == ("staff-eva at caretrace-pages", [NUMBER])
    assert await looks(ward, patient=DID) == [("Eva Lang", "desk", "name and number")]
    assert log["state"] == "no-log", "the hospital's record system has still delivered nothing"


async def test_the_desks_search_shows_death_and_protection_but_a_clinicians_does_not(ward: Ward) -> None:
    await register(ward)
    record_death(ward.node, WILMA.key, "2026-03-02")
    ward.node.protections.set_flags([NUMBER], {"PD1-12": True})
    seen = []

    async with ward.running():
        for user, office in (("eva", "desk"), ("ito", "")):
            pc = await ward.pc(user)
            search = await pc.send("POST", "/v1/patient-names/find", office, json={"number": NUMBER})
            card = await pc.send("GET", "/v1/patient-files", office, params={"patient": DID})
            (found,) = search.json()["patients"]
            seen.append([(each.get("death"), each.get("protected")) for each in (found, card.json())])

    assert seen == [[("2026-03-02", True)] * 2, [(None, None)] * 2]


async def test_the_pages_on_the_nodes_machine_leave_the_same_lines_under_the_operators_name(ward: Ward) -> None:
    await register(ward)
    assert await looks(ward, patient=DID) == []

    desk, officer = ({"CareTrace-Office": office, "CareTrace-Viewer": "member"} for office in ("desk", "officer"))
    await as_operator(ward, "POST", "/v1/patient-names/find", json={"number": NUMBER}, headers=desk)
    await as_operator(ward, "GET", f"/v1/audit/patients/{DID}", headers=officer)
    await as_operator(ward, "GET", "/v1/officer/looks", params={"patient": DID, "by": "Ruth"}, headers=officer)

    assert await looks(ward, patient=DID) == [
        ("Ruth", "officer", "list of accesses"),
        ("operator", "desk", "name and number"),
        ("operator", "officer", "list of accesses"),
    ]


async def test_each_look_of_an_officer_is_noted_and_a_repeated_one_only_later(ward: Ward) -> None:
    async def look(officer: Pc) -> None:
        for path in (f"/v1/audit/patients/{DID}", "/v1/audit/network"):
            assert told(await officer.send("GET", path, "officer")) == 200
        assert told(await officer.send("POST", "/v1/patient-names/show", "officer", json={"patients": [DID]})) == 200

    await register(ward)
    ward.wait(600 - ward.chain.time_s % 600)
    async with ward.running():
        officer = await ward.pc("ruth")
        await look(officer)
        await look(officer)
        first = await looks(ward, patient=DID)
        of_max = await looks(ward, patient=encode_did(MAX.key))
        ward.wait(600)
        await look(await ward.pc("ruth"))

    assert first == [
        ("Ruth Meier", "officer", what) for what in ("list of accesses", "list of patients", "name and number")
    ]
    assert of_max == [("Ruth Meier", "officer", "list of patients")]
    assert await looks(ward, patient=DID) == sorted(first * 2)
    notes = (await as_operator(ward, "POST", "/v1/officer/notes"))["notes"]
    assert sorted(each["act"] for each in notes if each["officer"]["logged_in"]) == ["list"] * 2 + ["patient"] * 4


async def test_a_patient_without_a_key_gets_the_line_under_their_number(ward: Ward) -> None:
    await as_operator(ward, "POST", "/v1/patient-names", json=NAMED)
    async with ward.running():
        await by_number(await ward.pc("eva"))

    assert await looks(ward, number=NUMBER) == [("Eva Lang", "desk", "name and number")]


async def test_without_the_line_there_is_no_answer_and_the_next_try_writes_it(ward: Ward) -> None:
    def fail(*_: object, **__: object) -> None:
        raise AccessLogStorageError("the disk is full")

    await register(ward)
    async with ward.running():
        desk = await ward.pc("eva")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ward.node.access_log, "ingest", fail)
            refused = await by_number(desk)
        await by_number(desk)

    assert (told(refused), "Quasten" in refused.text) == ("log.failed", False)
    assert len(await looks(ward, patient=DID)) == 1


async def test_an_officer_who_is_also_a_nurse_cannot_review_her_own_emergency(ward: Ward) -> None:
    await register(ward)
    async with ward.running(offices=OFFICES | {"Pflege": "officer"}):
        nurse = await ward.pc("ana")
        opened = await nurse.send("POST", "/emergencies", json={"patient": DID, "reason": "OVRER", "words": "fell"})
        review = ward.call(ReviewCase(parse_typed_id("b", opened.json()["case"]), "justified"))
        answers = [told(await sponsor(pc, "officer", review)) for pc in (nurse, await ward.pc("ruth"))]

    assert answers == ["review.own", 200]


@pytest.mark.slow
async def test_the_patients_page_shows_the_look_in_their_language(ward: Ward) -> None:
    await register(ward)
    async with ward.running():
        await by_number(await ward.pc("eva"))
    listed = await as_operator(ward, "GET", "/v1/looks", params={"patient": DID})

    command = [require_nodejs(), Path(__file__).parents[2] / "web" / "office_looks.mjs"]
    ran = await trio.run_process(command, stdin=json.dumps(listed).encode(), capture_stderr=True, check=False)

    assert ran.returncode == 0, ran.stderr.decode()
