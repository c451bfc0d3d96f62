"""Programs update records by PUT, alone and in Bundles: real token sockets, a real ledger, every answer valid R4."""

import json
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.record import RequestErasure
from node.servers.gateway import record as record_module
from tests.support.fhir_gateways import LABORATORY, PIA, PROGRAMS, Hospital, code_of
from tests.support.fhir_profiles import faults
from tests.support.fixtures.searching_by_fhir_fixtures import OF_SOUTH, PATIENT, coded, result, search, values
from tests.support.live_node import LiveChain, all_is_done
from tests.support.sso_hospital import TOKEN_URL, token_form

pytestmark = pytest.mark.slow

AT_EIGHT = "2025-12-01T08:00:00Z"
AT_NOON = "2025-12-01T12:00:00Z"
CONDITION = "?identifier=urn:oid:2.999.2|K-1"
ORDER = {"identifier": [{"system": "urn:oid:2.999.2", "value": "K-1"}]}
DELIVERIES = Path(__file__).parents[3] / "cases"


@pytest.fixture(autouse=True)
def _consent(chain: LiveChain) -> None:
    chain.grant(PIA, OF_SOUTH)


async def send(hospital: Hospital, method: str, path: str, resource: Any, **headers: str) -> httpx.Response:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    answer = await hospital.send(LABORATORY, method, f"/{resource['resourceType']}{path}", json=resource, headers=named)
    assert not faults(answer.json())
    return answer


def told(answer: httpx.Response) -> tuple[int, str, str]:
    """The status of an answer, and its result and version, or its code."""
    if answer.is_error:
        return answer.status_code, code_of(answer.json()), ""
    return answer.status_code, answer.headers["x-caretrace-result"], answer.headers["etag"]


def entry(method: str, path: str, resource: dict[str, Any], url: str = "", **request: str) -> dict[str, Any]:
    found = {"resource": resource, "request": {"method": method, "url": resource["resourceType"] + path, **request}}
    return found | ({"fullUrl": url} if url else {})


def bundle(*entries: Any, kind: str = "transaction") -> dict[str, Any]:
    return {"resourceType": "Bundle", "type": kind, "entry": list(entries)}


def statuses(answer: Any) -> list[int]:
    return [int(each["response"]["status"][:3]) for each in answer["entry"]]


@pytest.mark.parametrize(("path", "name"), [("/K1", {"id": "K1"}), (CONDITION, ORDER)])
async def test_an_update_creates_and_then_replaces_under_one_id(
    north: Hospital, south: Hospital, path: str, name: dict[str, Any]
) -> None:
    made, changed, again = [await send(north, "PUT", path, result(each, AT_EIGHT, **name)) for each in (1, 2, 2)]
    record = made.json()["id"]
    first = await south.ask("ito", "GET", made.headers["location"].removeprefix(PROGRAMS))

    assert [told(each) for each in (made, changed, again)] == [
        (201, "created", 'W/"1"'),
        (200, "corrected", 'W/"2"'),
        (200, "same", 'W/"2"'),
    ]
    assert changed.headers["location"] == f"{PROGRAMS}/Observation/{record}/_history/2"
    assert (changed.json()["id"], changed.headers["x-caretrace-replaces"]) == (record, f"Observation/{record}")
    assert (first["valueQuantity"]["value"], await values(south)) == (1, [2])


async def test_a_create_gets_the_id_version_and_time_of_this_server(north: Hospital, south: Hospital) -> None:
    sent = {"id": "LAB-7", "meta": {"versionId": "9", "lastUpdated": "2001-01-01T00:00:00Z"}}
    made = await send(north, "POST", "", result(1, AT_EIGHT, **sent))
    record = made.json()["id"]
    read = await south.send("ito", "GET", made.headers["location"].removeprefix(PROGRAMS))

    assert (record[:2], made.headers["location"]) == ("r-", f"{PROGRAMS}/Observation/{record}/_history/1")
    for answer in (made, read):
        meta = answer.json()["meta"]
        modified = parsedate_to_datetime(answer.headers["last-modified"])
        assert (answer.json()["id"], meta["versionId"], answer.headers["etag"]) == (record, "1", 'W/"1"')
        assert modified == datetime.fromisoformat(meta["lastUpdated"]).replace(microsecond=0)
        assert modified.year > 2001


async def test_a_client_changes_what_it_was_answered_and_may_go_back(north: Hospital, south: Hospital) -> None:
    sent = {"id": "7", "meta": {"versionId": "9", "lastUpdated": "2001-01-01T00:00:00Z"}}
    resource = (await send(north, "POST", "", result(1, AT_EIGHT, **sent))).json()
    assert (resource["meta"]["versionId"], resource["meta"]["lastUpdated"] > "2002") == ("1", True)

    for version, value in enumerate((2, 1, 3), 1):
        changed = resource | {"valueQuantity": {"value": value}}
        answer = await send(north, "PUT", f"/{resource['id']}", changed, if_match=f'W/"{version}"')
        assert (told(answer)[1], await values(south)) == ("corrected", [value])
        resource = answer.json()
    late = await send(north, "PUT", f"/{resource['id']}", resource | {"status": "amended"}, if_match='W/"3"')

    assert told(late) == (412, "record.outdated", "")


@pytest.mark.parametrize("times", [({"issued": AT_EIGHT}, {"issued": AT_NOON}), ({}, {})], ids=["issued", "no times"])
async def test_a_repeat_of_a_corrected_result_succeeds_by_every_method_and_adds_nothing(
    north: Hospital, south: Hospital, times: tuple[dict[str, str], ...]
) -> None:
    old = result(7.7, id="K-77", **times[0])
    await send(north, "PUT", "/K-77", old)
    await send(north, "PUT", "/K-77", result(4.4, id="K-77", status="corrected", **times[1]))

    again = [
        await send(north, "PUT", "/K-77", old),
        await send(north, "PUT", "/K-77", old, x_caretrace_new="true"),
        await send(north, "POST", "", old),
    ]
    together = bundle(entry("PUT", "/K-77", old), entry("POST", "", result(5, "2025-12-02")))

    assert {told(each)[:2] for each in again} == {(200, "older")}
    assert (statuses(await north.ask(LABORATORY, "POST", "", json=together)), await values(south)) == (
        [200, 201],
        [5, 4.4],
    )
    assert told(await send(north, "PUT", "/K-77", old, if_match='W/"2"'))[:2] == (200, "corrected")


async def test_an_update_that_does_not_name_one_record_stores_nothing(north: Hospital, south: Hospital) -> None:
    early, _ = [await send(north, "POST", "", result(*each, **ORDER)) for each in ((1, AT_EIGHT), (2, AT_NOON))]
    await send(north, "PUT", "?identifier=a|b", result(3, "2025-12-02", identifier=[{"system": "a", "value": "b"}]))
    record = early.json()["id"]
    nobody = typed_id("r", bytes(32))
    diagnosis = {"resourceType": "Condition", "subject": PATIENT}
    refused = [
        (CONDITION, result(9, **ORDER), {}, 412, "record.ambiguous"),
        ("?identifier=a|b", result(9, id=record), {}, 400, "fhir.invalid"),
        ("?identifier=a|b,a|c", result(9), {}, 400, "fhir.not_enforced"),
        ("?code=2823-3", result(9), {}, 400, "fhir.not_enforced"),
        ("", result(9), {}, 400, "fhir.not_enforced"),
        ("/K1", result(9), {}, 400, "fhir.invalid"),
        ("/K1", result(9, id="K2"), {}, 400, "fhir.invalid"),
        ("/K1", result(9, id="K1"), {"if_match": 'W/"1"'}, 412, "record.outdated"),
        (f"/{record}", result(9, id=nobody), {}, 400, "fhir.invalid"),
        (f"/{record}", result(9), {"if_match": "*"}, 400, "request.invalid"),
        (f"/{record}", diagnosis, {}, 404, "record.not_found"),
        (f"/{nobody}", result(9), {}, 404, "record.not_found"),
    ]

    answers = [told(await send(north, "PUT", path, each, **headers))[:2] for path, each, headers, *_ in refused]

    assert answers == [each[3:] for each in refused]
    assert await values(south) == [3, 2, 1]


async def test_an_update_needs_its_own_scope(north: Hospital) -> None:
    async def token(scope: str) -> str:
        return f"Bearer {(await north.client.post(TOKEN_URL, data=token_form(scope=scope))).json()['access_token']}"

    creating = await token("system/*.c")
    updating = await token("system/Observation.u")
    sent = result(1, id="K1")

    assert told(await send(north, "PUT", "/K1", sent, authorization=creating))[:2] == (403, "token.scope")
    await north.ask(
        LABORATORY, "POST", "", 403, json=bundle(entry("PUT", "/K1", sent)), headers={"authorization": creating}
    )
    assert told(await send(north, "PUT", "/K1", sent, authorization=updating))[0] == 201


@pytest.mark.parametrize(("answer", "current"), [("it is this one", [2]), ("it is new", [1, 2])])
async def test_a_question_names_the_records_and_can_be_answered_either_way(
    north: Hospital, south: Hospital, answer: str, current: list[int]
) -> None:
    record = (await send(north, "POST", "", result(1, AT_EIGHT, **ORDER))).json()["id"]
    other = result(2, AT_EIGHT, **ORDER)

    asked = await send(north, "POST", "", other)
    (choice,) = [each["diagnostics"] for each in asked.json()["issue"][1:]]
    if answer == "it is new":
        await send(north, "POST", "", other, x_caretrace_new="true")
    else:
        await send(north, "PUT", choice.removeprefix("Observation"), other)

    assert (told(asked)[:2], choice) == ((409, "record.unclear"), f"Observation/{record}")
    assert told(await send(north, "POST", "", other))[:2] == (200, "same")
    assert sorted(await values(south)) == current


async def test_what_the_patient_has_erased_does_not_come_back(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    record = (await send(north, "PUT", "/K1", result(1, AT_EIGHT, id="K1"))).json()["id"]
    assert chain.do("record.request_erasure", RequestErasure(parse_typed_id("r", record)), [PIA]).code == "ok"
    await all_is_done()

    again = [
        await send(north, "PUT", "/K1", result(2, AT_EIGHT, id="K1"), x_caretrace_new=each) for each in ("", "true")
    ]

    assert [told(each)[:2] for each in again] == [(409, "record.erased")] * 2
    assert await values(south) == []


async def test_a_transaction_creates_and_updates_and_names_what_it_replaced(north: Hospital, south: Hospital) -> None:
    def sent(value: int, **condition: str) -> dict[str, Any]:
        panel = result(
            0, code="24326-1", id="P", hasMember=[{"reference": "Observation/K1"}, {"reference": "urn:uuid:2"}]
        )
        return bundle(
            entry("PUT", "/P", panel),
            entry("PUT", "/K1", result(value, AT_EIGHT, id="K1"), **condition),
            entry("PUT", CONDITION, result(value + 1, AT_NOON, "2951-2", **ORDER), "urn:uuid:2"),
        )

    made = await north.ask(LABORATORY, "POST", "", json=sent(1))
    changed = await north.ask(LABORATORY, "POST", "", json=sent(3, ifMatch='W/"1"'))
    late = await north.ask(LABORATORY, "POST", "", 412, json=sent(5, ifMatch='W/"1"'))
    names = [each["response"]["location"].removesuffix("/_history/1") for each in made["entry"]]

    assert (statuses(made), statuses(changed)) == ([201] * 3, [200] * 3)
    assert [each["response"]["location"] for each in changed["entry"]] == [
        f"{name}/_history/{version}" for name, version in zip(names, (1, 2, 2), strict=True)
    ]
    assert names[1] in changed["entry"][1]["response"]["outcome"]["issue"][0]["diagnostics"]
    assert late["issue"][0]["expression"] == ["Bundle.entry[1].resource"]
    assert await values(south) == [4, 3, 0]
    assert [each["reference"] for each in (await search(south, "Observation"))[2]["hasMember"]] == names[1:]


@pytest.mark.parametrize("group_length", [1, 2], ids=["in several requests to the node", "in one"])
async def test_a_question_about_a_late_entry_stops_a_long_transaction_before_its_first(
    north: Hospital, south: Hospital, monkeypatch: pytest.MonkeyPatch, group_length: int
) -> None:
    monkeypatch.setattr(record_module, "UPLOADS_MAX", group_length)
    monkeypatch.setattr(record_module, "REGISTERED_MAX", 1)
    await send(north, "POST", "", result(1, AT_EIGHT, **ORDER))
    await send(north, "PUT", "/K3", result(3, "2025-12-03", id="K3"))
    sent = bundle(
        entry("PUT", "/K3", result(4, "2025-12-03", id="K3")), entry("POST", "", result(2, AT_EIGHT, **ORDER))
    )

    asked = await north.ask(LABORATORY, "POST", "", 409, json=sent)
    before = await values(south)
    answered = await north.ask(LABORATORY, "POST", "", json=sent, headers={"x-caretrace-new": "true"})

    assert (code_of(asked), asked["issue"][0]["expression"]) == ("record.unclear", ["Bundle.entry[1].resource"])
    assert (before, statuses(answered), sorted(await values(south))) == ([3, 1], [200, 201], [1, 2, 4])


async def test_each_entry_of_a_batch_has_its_own_fate(north: Hospital, south: Hospital) -> None:
    sent = bundle(
        entry("POST", "", result(1, AT_EIGHT, **ORDER)),
        entry("POST", "", result(2, AT_EIGHT, **ORDER)),
        entry("PUT", "/K3", result(3, AT_NOON, id="K3")),
        entry("PUT", "/K3", result(4, AT_NOON, id="K3")),
        entry("POST", "", result(5, status="done")),
        {"request": {"method": "GET", "url": "Observation/K3"}},
        kind="batch",
    )

    answer = await north.ask(LABORATORY, "POST", "", json=sent)

    assert (answer["type"], statuses(answer)) == ("batch-response", [201, 409, 201, 200, 400, 400])
    assert code_of(answer["entry"][1]["response"]["outcome"]) == "record.unclear"
    assert await values(south) == [4, 1]


async def test_a_medication_goes_into_its_prescription(north: Hospital, south: Hospital) -> None:
    def sent(status: str, url: str) -> dict[str, Any]:
        order = {"resourceType": "MedicationRequest", "status": status, "intent": "order", "subject": PATIENT, **ORDER}
        return bundle(
            entry("POST", "", {"resourceType": "Medication", "code": coded("860975", "urn:oid:2.999.4")}, url),
            entry("PUT", CONDITION, order | {"medicationReference": {"reference": url}}),
        )

    deliveries = (("active", "urn:uuid:1"), ("active", "urn:uuid:2"), ("stopped", "urn:uuid:3"))
    answers = [await north.ask(LABORATORY, "POST", "", json=sent(*each)) for each in deliveries]
    (found,) = await search(south, "MedicationRequest", "code=860975")

    assert [statuses(each) for each in answers] == [[201, 201], [200, 200], [200, 200]]
    assert (found["status"], found["meta"]["versionId"]) == ("stopped", "2")


@pytest.mark.parametrize(
    ("name", "count", "current"), [("correction", 2, [3.9]), ("medicine", 2, ["stopped"]), ("serial", 3, [4.1, 3.9])]
)
async def test_a_later_message_replaces_the_right_record_and_names_it(
    north: Hospital, south: Hospital, name: str, count: int, current: list[Any]
) -> None:
    await north.create_patient("N-7")
    sent = [json.loads((DELIVERIES / f"{name}-{number + 1}.json").read_bytes()) for number in range(count)]
    kind = sent[0]["resourceType"]

    first, *_, last = [await send(north, "POST", "", each) for each in sent]
    again = [await send(north, "POST", "", each) for each in sent]
    found = await search(south, kind)

    assert last.headers["x-caretrace-replaces"] == f"{kind}/{first.json()['id']}"
    # A stopped medicine that comes as active again may have been resumed, so the node asks.
    assert [each.status_code for each in again] == ([409, 200] if name == "medicine" else [200] * count)
    assert [each.get("valueQuantity", {}).get("value", each["status"]) for each in found] == current


async def test_the_header_for_a_new_record_does_not_double_one_that_an_update_names(
    north: Hospital, south: Hospital
) -> None:
    answers = [
        await send(north, "PUT", "/K1", result(each, AT_EIGHT, id="K1"), x_caretrace_new="true") for each in (1, 2)
    ]

    assert [told(each) for each in answers] == [(201, "created", 'W/"1"'), (200, "corrected", 'W/"2"')]
    assert await values(south) == [2]
