"""The hospital's systems report accesses through the gateway, as AuditEvents."""

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest

from node.hospital.access_log.ingest import EVENTS, FORGET, LINES, MESSAGES, SOURCES
from testnet.openid_provider import OpenIdProvider
from tests.support.api_server import asking
from tests.support.ehr_events import as_xml, audit_event, bundle
from tests.support.fhir_gateways import Hospital, code_of, gateway_of
from tests.support.full_disk import files_no_larger_than
from tests.support.live_node import LiveChain, MemberNode
from tests.support.sso_hospital import AUDIT, LABORATORY, SCOPES, bearer

EHR = "ehr"
EARLIER = "2025-01-01T09:15:00Z"


def event(*patients: int, **more: Any) -> dict[str, Any]:
    return audit_event(patients, EARLIER, **more)


@pytest.fixture
async def hospital(
    nodes: dict[str, MemberNode], chain: LiveChain, provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Hospital]:
    monkeypatch.setitem(SCOPES, EHR, ("system/AuditEvent.c",))
    async with gateway_of(nodes["north"], chain, provider, nodes["north"].folder) as made:
        yield made


async def test_events_arrive_in_every_form_and_each_is_stored_once(
    hospital: Hospital, nodes: dict[str, MemberNode]
) -> None:
    def sent(content: str, media_type: str) -> dict[str, Any]:
        return {"content": content, "headers": {"content-type": f"application/fhir+{media_type}"}}

    await hospital.ask(EHR, "POST", "/AuditEvent", 201, json=event(1))
    await hospital.ask(EHR, "POST", "/AuditEvent", 200, **sent(as_xml(event(1)), "xml"))
    await hospital.ask(
        EHR, "POST", "/AuditEvent", 201, **sent("\n".join(json.dumps(event(n)) for n in (1, 2)), "ndjson")
    )
    flawed = await hospital.ask(EHR, "POST", "/AuditEvent", 400, json=event(3, agent=[]))
    batch = await hospital.ask(EHR, "POST", "", json=bundle("batch", event(3, agent=[]), event(2), event(3), event()))
    whole = await hospital.ask(EHR, "POST", "", **sent(as_xml(bundle("transaction", event(3), event(4))), "xml"))

    statuses = [[entry["response"]["status"][:3] for entry in each["entry"]] for each in (batch, whole)]
    assert statuses == [["400", "200", "201", "200"], ["200", "201"]]
    assert (code_of(flawed), flawed["issue"][0]["expression"]) == ("log.event_refused", ["AuditEvent.agent"])
    lines = nodes["north"].access_log.entries_of([f"|{n}" for n in range(10)]).lines
    assert sorted((each.patient, each.line.source) for each in lines) == [(f"|{n}", EHR) for n in (1, 2, 3, 4)]


async def test_a_transaction_with_a_flawed_event_stores_nothing(
    hospital: Hospital, nodes: dict[str, MemberNode]
) -> None:
    for flawed in (event(2, agent=[]), audit_event([2], "2190-01-01T00:00:00Z")):
        answer = await hospital.ask(EHR, "POST", "", 400, json=bundle("transaction", event(1), flawed))
        assert code_of(answer) == "log.event_refused"

    assert nodes["north"].access_log.staff() == []
    assert [each.refused for each in nodes["north"].access_log.sources()] == [2]


async def test_a_program_that_stores_records_cannot_report_accesses(hospital: Hospital) -> None:
    for path, sent in (("/AuditEvent", event(1)), ("", bundle("batch", event(1)))):
        assert code_of(await hospital.ask(LABORATORY, "POST", path, 403, json=sent)) == "token.scope"


async def test_on_a_full_disk_the_sender_is_told_to_send_again_and_nothing_is_lost(
    hospital: Hospital, nodes: dict[str, MemberNode]
) -> None:
    await hospital.ask(EHR, "POST", "/AuditEvent", 201, json=event(1))
    with files_no_larger_than(1):
        full = await hospital.send(EHR, "POST", "/AuditEvent", json=event(1, 2))

    await hospital.ask(EHR, "POST", "/AuditEvent", 201, json=event(1, 2))

    assert (full.status_code, "retry-after" in full.headers) == (503, True)
    assert len(nodes["north"].access_log.entries_of([f"|{n}" for n in range(10)]).lines) == 3


async def test_a_program_that_reports_accesses_can_do_nothing_else(
    hospital: Hospital, nodes: dict[str, MemberNode]
) -> None:
    others = [("GET", SOURCES), ("GET", "/v1/audit/patients/x/log"), ("GET", "/v1/patient-numbers?number=a|1")]
    others += [
        ("GET", "/fhir/AuditEvent"),
        ("POST", LINES),
        ("POST", FORGET),
        ("POST", MESSAGES),
        ("POST", "/v1/records"),
    ]
    own = bearer(await hospital.token(EHR))
    auditor = bearer(await hospital.token(AUDIT))

    async with asking(nodes["north"].folder / "gateway.sock") as node:
        answers = [await node.request(*each, headers=own, content=b"{}") for each in others]
        answers.append(await node.post(EVENTS, json=event(1), headers=auditor))
        await node.post(f"{EVENTS}?source=pacs", json=event(1), headers=own)
    answers.append(await hospital.send(EHR, "GET", "/AuditEvent"))
    answers.append(await hospital.send(AUDIT, "POST", "", json=bundle("batch", event(1))))

    assert [each.status_code for each in answers] == [403] * 11
    assert [each.name for each in nodes["north"].access_log.sources()] == [EHR]
