"""An insurance policy or a placeholder does not make two people one patient, in an import or at the gateway."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from node.hospital.people.mrn_index import MrnIndex
from tests.support.fhir_gateways import DID, LABORATORY, Hospital, code_of, observation
from tests.support.ingest_cases import Json, Play, hospital
from tests.support.live_node import MemberNode

OWN = "urn:oid:2.999.1"
OTHER = "urn:oid:2.999.77"
SSN = "http://hl7.org/fhir/sid/us-ssn"
POLICY = {"system": OTHER, "value": "POLICY-5521"}
TYPED = POLICY | {"type": {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/v2-0203", "code": "SN"}]}}
PLACEHOLDERS = ("999-99-9999", "000000000", "123-45-6789", "UNKNOWN", "n/a", "xxx-xx-xxxx")
SHARED = {
    "typed policy": (TYPED, {}),
    "policy beside the hospital's system": (POLICY, {"own_system": OWN}),
    "policy of a system that is not named": (POLICY, {"systems": [OWN]}),
    **{value: ({"system": SSN, "value": value}, {}) for value in PLACEHOLDERS},
}


def name_systems(node: MemberNode, settings: Json) -> None:
    """Give a running node these settings, as a restart would."""
    vars(node.mrn_index).update(vars(MrnIndex(node.data_keys, **settings)))


def patient(number: str, *more: Json) -> Json:
    return {"resourceType": "Patient", "id": number, "identifier": [{"system": OWN, "value": number}, *more]}


@pytest.fixture
async def play(tmp_path: Path) -> AsyncIterator[Play]:
    async with hospital(tmp_path) as running:
        yield running


async def imported(play: Play, who: str, person: Json, exit_code: int = 0) -> Json:
    entries = [{"resource": person}, {"resource": observation(person["id"], id=f"o-{person['id']}")}]
    path = play.node.folder / "file.json"
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": entries}))
    return await play.type(
        "record", "import", str(path), "--patient", play.patient({"patient": who}), exit_code=exit_code
    )


@pytest.mark.slow
@pytest.mark.parametrize(("shared", "settings"), SHARED.values(), ids=SHARED)
async def test_two_patients_are_imported_with_one_number(play: Play, shared: Json, settings: Json) -> None:
    # An earlier release has linked every number.
    play.patient({})
    await play.node.mrn_index.link(play.patients["ada"].key, [f"{shared['system']}|{shared['value']}", f"{OWN}|N-106"])
    name_systems(play.node, settings)

    first = await imported(play, "ada", patient("N-106", shared))
    second = await imported(play, "bea", patient("N-107", shared))
    wrong = await imported(play, "bea", patient("N-106", shared), exit_code=1)

    assert [each["records"][0]["answer"] for each in (first, second)] == ["different"] * 2
    assert wrong["error"]["code"] == "patient.another"


async def test_without_settings_an_untyped_number_is_refused_with_the_setting_to_use(play: Play) -> None:
    await imported(play, "ada", patient("N-106", POLICY))

    refused = (await imported(play, "bea", patient("N-107", POLICY), exit_code=1))["error"]

    assert (refused["code"], "patient_identifier_systems" in refused["hint"]) == ("patient.another", True)


async def test_another_system_finds_a_patient_until_two_have_its_number(play: Play) -> None:
    name_systems(play.node, {"own_system": OWN})
    query = {"number": f"{OTHER}|POLICY-5521"}
    await imported(play, "ada", patient("N-106", POLICY))
    before = await play.operator.get("/v1/patient-numbers", params=query)
    result = json.dumps(observation("N-106", id="by-policy"))
    sent = query | {"patient": play.patient({}), "category": "laboratory", "once": "true"}
    record = (await play.operator.post("/v1/records", params=sent, content=result)).json()["record"]

    for who, number in (("bea", "N-107"), ("ada", "N-106")):
        await imported(play, who, patient(number, POLICY))

    assert before.json()["patient"] == play.patient({})
    assert (await play.operator.get("/v1/patient-numbers", params=query)).status_code == 404
    mixups = (await play.type("record", "review"))["mixed_up"]
    assert [(each["kind"], each["record"]) for each in mixups] == [("number", record)]


@pytest.mark.parametrize(("shared", "settings"), [*SHARED.values()][:4], ids=[*SHARED][:4])
async def test_the_gateway_does_not_file_a_child_under_its_mother(
    north: Hospital, nodes: dict[str, MemberNode], shared: Json, settings: Json
) -> None:
    await north.create_patient("N-106")
    numbers = nodes["north"].mrn_index
    await numbers.link(numbers.owner(f"{OWN}|N-106"), [f"{shared['system']}|{shared['value']}"])
    name_systems(nodes["north"], settings)

    def sent(number: str) -> Json:
        resources = patient(number, shared), observation(number)
        entries = [{"resource": each, "request": {"method": "POST", "url": each["resourceType"]}} for each in resources]
        return {"resourceType": "Bundle", "type": "transaction", "entry": entries}

    await north.ask(LABORATORY, "POST", "", json=sent("N-106"))
    assert code_of(await north.ask(LABORATORY, "POST", "", 422, json=sent("N-107"))) == "patient.unknown"


async def test_a_patient_whose_numbers_identify_nobody_is_not_created(
    north: Hospital, nodes: dict[str, MemberNode]
) -> None:
    name_systems(nodes["north"], {"systems": [OWN]})

    refused = await north.ask(
        LABORATORY, "POST", "/Patient", 422, json={"resourceType": "Patient", "identifier": [POLICY, DID]}
    )

    assert "identifiers as MRNs" in refused["issue"][0]["diagnostics"]
