"""Patients without a key at a node: registered once and on the first occasion, stopped by an objection, and claimed."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from caretrace.protocol.people import AppointGuardian, FinishRecovery
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.patient_matching import Demographics
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.people.unclaimed import CHECK_LASTS_MS
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.ledger.contracts.signers import is_unclaimed_patient
from tests.support.api_server import services_of, until
from tests.support.fixtures.unclaimed_charts_api_fixtures import BEN, FILES, NEW, NUMBER, PIA, UNA, Town
from tests.support.hospitals import content_of
from tests.support.live_node import MemberNode
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor

CARD = {"number": "4712", "given": "Una", "family": "Meyer", "birth_date": "9.2.1951"}


@pytest.fixture
def town(tmp_path: Path) -> Iterator[Town]:
    made = Town(tmp_path)
    yield made
    made.chain.close()


# --- Registration -----------------------------------------------------------------------------------------------------


async def test_a_patient_is_registered_once_and_found_by_number_and_name(town: Town) -> None:
    first = await town.north.registrar.register([NUMBER], UNA)
    again = await town.north.registrar.register(["urn:insurer|77", NUMBER], UNA)

    assert (first.is_new, again, town.calls()) == (True, (first.did, False), 1)
    assert is_unclaimed_patient(town.chain.kept.state, first.did)
    assert town.north.patient_search.names.by_did(first.did) == (first.did, (NUMBER, "urn:insurer|77"), UNA)
    assert town.north.data_keys.get_value(b"registration of " + NUMBER.encode()) is None


async def test_requests_at_the_same_time_send_one_call(town: Town) -> None:
    town.chain.is_holding = True
    found = []
    sent = []
    submit = town.chain.submit

    async def count(envelopes: list[bytes]) -> Any:
        sent.extend(envelopes)
        return await submit(envelopes)

    async def register() -> None:
        found.append(await town.north.registrar.register([NUMBER], UNA))

    town.chain.submit = count
    town.north = town.start("north")
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(register)
        await until(lambda: len(sent) == 3)
        town.chain.order_held()

    assert (len({each.did for each in found}), sum(each.is_new for each in found), town.calls()) == (1, 1, 1)


@pytest.mark.parametrize("is_committed", [True, False])
async def test_a_node_that_is_killed_after_it_has_sent_the_call_makes_no_second_file(
    town: Town, is_committed: bool
) -> None:
    town.chain.is_holding = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(town.register)
        await until(lambda: bool(town.chain.held))
        nursery.cancel_scope.cancel()
    did = town.chain.held[0].body.signers[0]
    if is_committed:
        town.chain.order_held()
    else:
        town.chain.held.clear()
    town.chain.is_holding = False
    town.chain.time_ms = town.chain.time_ms + 86_400_000
    town.north = town.start("north")

    assert (await town.register(), town.calls()) == (did, 1)
    assert town.north.mrn_index.owner(NUMBER) == did


@pytest.mark.parametrize(
    ("number", "person", "is_claimed", "is_same"),
    [
        ("urn:north|4712", Demographics("UNA Maria", "Berg", "1951-02-09"), False, True),
        (NUMBER, Demographics("Ida", "Meyer", "1951-02-09"), False, False),
        (NUMBER, UNA, True, False),
    ],
)
async def test_a_restored_home_finds_an_unclaimed_file_of_the_same_person_that_is_newer_than_its_backup(
    town: Town, number: str, person: Demographics, is_claimed: bool, is_same: bool
) -> None:
    await town.register("urn:north|1")
    shutil.copytree(town.folder / "north", town.folder / "backup")
    did = await town.register()
    if is_claimed:
        await town.check(did, NEW)
        assert await town.sign(FinishRecovery(did, NEW.sealing_key), NEW, "north") == "ok"
    town.north = town.nodes["north"] = MemberNode("north", town.folder / "backup", town.chain)
    town.north.registrar.is_on = True

    again = await town.register(number, person=person)

    assert (again == did, town.north.mrn_index.owner(number)) == (is_same, again)


@pytest.mark.parametrize("has_key", [False, True])
async def test_the_desk_of_a_restored_home_finds_a_newer_file_instead_of_making_a_second(
    town: Town, has_key: bool
) -> None:
    await town.register("urn:north|1")
    shutil.copytree(town.folder / "north", town.folder / "backup")
    did = await town.register()
    card = CARD | {"number": NUMBER}
    town.north = town.nodes["north"] = MemberNode("north", town.folder / "backup", town.chain)
    town.north.registrar.is_on = True

    if has_key:
        assert await town.desk("/v1/patient-names", json=card | {"patient": encode_did(PIA.key)}) == "patient.unclaimed"

    assert (await town.desk("/v1/patient-names", json=card))["patient"] == encode_did(did)


async def test_each_reason_against_a_registration_is_named(town: Town, tmp_path: Path) -> None:
    old = Town(tmp_path / "old", version=3)
    try:
        assert (await old.register(), old.calls()) == ("registration.version", 0)
    finally:
        old.chain.close()
    for numbers in (["urn:north|000000"], ["|an-id"]):
        assert await town.register(*numbers) == "registration.incomplete"
    assert await town.register(person=Demographics("Una", "Meyer")) == "registration.incomplete"
    town.north.registrar.is_on = False
    assert (await town.register(), town.calls()) == ("registration.off", 0)


async def test_the_desk_learns_from_a_parents_file_that_no_child_can_get_one(town: Town) -> None:
    parent = {"patient": encode_did(await town.register())}
    assert (await town.desk(FILES, params=parent))["no_new_files"] is None
    town.north.registrar.is_on = False
    assert (await town.desk(FILES, params=parent))["no_new_files"] == "registration.off"


async def test_a_patient_whom_the_desk_has_typed_keeps_their_file_and_a_namesake_of_the_number_does_not_get_it(
    town: Town,
) -> None:
    await town.desk("/v1/patient-names", json=CARD | {"patient": encode_did(PIA.key)})
    other = await town.register("urn:lab|4712", person=Demographics("Otto", "Weiß", "1960-01-01"))
    town.north.registrar.is_on = False

    assert await town.register() == PIA.key == town.north.mrn_index.owner(NUMBER)
    assert is_unclaimed_patient(town.chain.kept.state, other)
    assert await town.register(NUMBER, "urn:lab|4712") == "patient.another"
    assert await town.register(NUMBER, "urn:x|9", person=Demographics("Ida", "Roth", "1990")) == "patient.unconfirmed"


async def test_the_desk_corrects_the_mrn_of_an_empty_chart_whose_letter_is_printed(town: Town) -> None:
    await town.desk("/v1/patient-names", json=CARD)
    chart = (await town.desk(FILES, json={"numbers": ["4712"]}))["patient"]

    await town.desk("/v1/patient-names", json=CARD | {"number": "4721", "replaces": "4712", "patient": chart})

    assert (await town.desk(FILES, params={"patient": chart}))["number"].endswith("4721")
    assert town.north.mrn_index.owner(NUMBER) is None


async def test_the_route_takes_the_stored_name_or_a_patient_resource(town: Town) -> None:
    assert await town.desk(FILES, json={"numbers": ["4712"]}) == "registration.incomplete"
    await town.desk("/v1/patient-names", json=CARD)

    first = await town.desk(FILES, json={"numbers": ["4712"]})
    again = await town.desk(FILES, json={"numbers": [NUMBER], "people": [UNA.resource()]})

    assert (first["new"], first["unclaimed"], again) == (True, True, first | {"new": False})


async def test_a_delivered_label_protects_a_patient_until_the_desk_confirms_an_ordinary_one(town: Town) -> None:
    async def deliver(*labels: str) -> Any:
        person = UNA.resource() | {"meta": {"security": [{"code": each} for each in labels]}}
        return await town.desk(FILES, json={"numbers": [NUMBER], "people": [person]})

    assert [await deliver("VIP", "N"), await deliver(), await deliver("N")] == ["patient.protected"] * 3

    (task,) = (await town.desk(f"{FILES}/worklist", params={}))["tasks"]
    await town.desk(f"{FILES}/worklist", json={"task": task["task"], "decision": "end"})

    assert (await deliver("N"))["new"]


async def test_an_emergency_at_another_hospital_registers_the_patient_whom_it_finds_and_nobody_else(town: Town) -> None:
    await town.desk("/v1/patient-names", json=CARD)
    await town.desk("/v1/patient-names", json=CARD | {"number": "5", "given": "Otto", "family": "Weiß"})
    town.north.registrar.is_on = False
    assert await town.search() == ([], [])
    town.north.registrar.is_on = True
    await town.desk("/v1/patient-names/find", json={"number": "4712"})
    assert town.calls() == 0

    (did,), silent = await town.search()

    assert (is_unclaimed_patient(town.chain.kept.state, did), silent) == (True, [])
    assert (await town.search("Una Meier"), town.calls()) == (([did], []), 1)


async def test_a_hospital_that_cannot_register_in_time_counts_as_silent(town: Town, monkeypatch: Any) -> None:
    await town.desk("/v1/patient-names", json=CARD)
    monkeypatch.setattr("node.hospital.people.unclaimed.EMERGENCY_WAIT_S", 0)
    town.chain.is_holding = True

    assert await town.search() == ([], ["north"])
    town.chain.order_held()
    assert (len((await town.search())[0]), town.calls()) == (1, 1)


async def test_the_key_of_a_registration_signs_no_request(town: Town, monkeypatch: Any) -> None:
    kept = Actor("a key that the hospital has kept")
    monkeypatch.setattr(town.north.registrar, "_seed_for", lambda *_: kept.seed)
    assert await town.register() == kept.key

    async with letting_people_in(services_of(town.north, town.chain), town.folder / "people.sock") as client:
        answer = await client.get(f"/v1/people/{encode_did(kept.key)}", auth=By(kept))

    assert (answer.status_code, answer.json()["code"]) == (403, "identity.unclaimed")


# --- Objections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("typed", ["4712", " 47-12 ", NUMBER])
async def test_an_objection_stops_the_registration_until_it_is_withdrawn(town: Town, typed: str) -> None:
    objection = {"number": typed, "by": "Carla"}
    await town.desk(f"{FILES}/objections", json=objection)
    await town.desk("/v1/patient-names", json=CARD)
    assert await town.search() == ([], [])
    await town.desk("/v1/patient-names/forget", json={"number": "4712"})
    town.north = town.start("north")

    assert (await town.register(), town.calls()) == ("registration.objected", 0)
    assert [each["by"] for each in (await town.desk(f"{FILES}/objections", params={}))["objections"]] == ["Carla"]
    assert isinstance(await town.register("urn:north|4713"), bytes)
    assert not (await town.desk(f"{FILES}/objections", json=objection | {"withdraw": True}))["objected"]
    assert isinstance(await town.register(), bytes)
    assert await town.desk(f"{FILES}/objections", json=objection | {"withdraw": True}) == "objection.not_found"


async def test_an_objection_closes_a_file_that_exists_and_a_claim_does_not_open_it(town: Town) -> None:
    did = await town.register()
    chain = town.chain
    deposit = await town.north.uploads.upload(content_of(b"Nuts"), RecordMetadata(patient=did, categories=("allergy",)))
    case = derived_id(
        chain.do(
            "access.emergency", OpenEmergency(did, "OVRER", (), (SealedWords(bytes(32), bytes(560)),)), [BEN], "south"
        ).id
    )

    async def read() -> str:
        access = derived_id(
            chain.do("access.request", RequestAccess(deposit.record, "ETREAT", case), [BEN], "south").id
        )
        try:
            await town.north.key_release.key("south", RecordKeyRequest(access, 0))
        except ReleaseRefusedError as error:
            return error.code
        return "served"

    assert await read() == "served"
    answer = await town.desk(f"{FILES}/objections", json={"number": "4712", "by": "Carla"})

    assert (parse_did(answer["patient"]), answer["unclaimed"]) == (did, True)
    assert (await read(), await town.register()) == ("record.not_released", "registration.objected")
    assert await town.search() == ([], [])
    await town.check(did, NEW)
    assert await town.sign(FinishRecovery(did, NEW.sealing_key), NEW, "north") == "ok"
    assert (await read(), await town.register()) == ("record.not_released", "registration.objected")
    assert await town.search() == ([], [])
    await town.desk(f"{FILES}/objections", json={"number": "4712", "by": "Carla", "withdraw": True})
    assert (await read(), await town.register(), await town.search()) == ("served", did, ([did], []))


# --- Claims -----------------------------------------------------------------------------------------------------------


async def test_the_hospital_signs_a_claim_only_within_an_hour_after_a_named_person_has_checked_that_key(
    town: Town,
) -> None:
    did = await town.register()
    claim = FinishRecovery(did, NEW.sealing_key)
    assert await town.check(did, NEW, by=" ") == "request.invalid"
    assert await town.check(PIA.key, NEW) == "claim.has_key"
    await town.check(did, NEW, by="Early")
    town.chain.time_ms += CHECK_LASTS_MS + 1
    await town.check(did, Actor("somebody else"), by="Other")
    assert await town.sign(claim, NEW, "north") == "north: claim.not_checked"

    await town.check(did, NEW)

    assert await town.sign(claim, NEW, "north") == "ok"
    shown = await town.desk(FILES, params={"patient": encode_did(did)})
    assert (shown["unclaimed"], shown["claimed_height"]) == (False, town.chain.kept.head.height)
    assert [(each["by"], each["evidence"]) for each in shown["checks"]][::2] == [
        ("Early", "photo-id"),
        ("Carla Clerk", "photo-id"),
    ]


async def test_each_of_two_hospitals_checks_for_itself(town: Town) -> None:
    did = await town.register()
    claim = FinishRecovery(did, NEW.sealing_key)
    shown = [await town.desk(FILES, at, params={"patient": encode_did(did)}) for at in ("north", "south")]

    assert [each["second_member_needed"] for each in shown] == [False, True]
    assert await town.sign(claim, NEW, "north", "south") == "north: claim.not_checked"
    await town.check(did, NEW)
    assert await town.sign(claim, NEW, "north", "south") == "south: claim.not_checked"
    await town.check(did, NEW, "south")
    assert await town.sign(claim, NEW, "north", "south") == "ok"
    assert await town.sign(FinishRecovery(did, PIA.sealing_key), PIA, "north", "south") == "north: sponsor.method"


async def test_a_parent_gets_the_file_of_a_child_after_the_same_check(town: Town) -> None:
    did = await town.register(person=Demographics("Una", "Meyer", "2024-02-09"))
    appointment = AppointGuardian(did, PIA.key, ("read", "consent"), town.chain.time_s + 86_400)

    assert await town.sign(appointment, "north") == "north: claim.not_checked"
    await town.check(did, PIA)
    assert await town.sign(FinishRecovery(did, NEW.sealing_key), NEW, "north") == "north: claim.not_checked"
    assert await town.sign(appointment, "north") == "ok"
