"""What a SIEM gets from node and gateway, and what the gate refuses before it reads."""

import json
import logging
from typing import Any

import pytest

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.people import RevokePractitioner
from node.servers.api.security_log import PER_CALLER_MAX, PER_EVENT_MAX, SecurityLog
from tests.support.fhir_gateways import PIA, Hospital
from tests.support.live_node import LiveChain
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.sso_hospital import FHIR, LABORATORY, URL, bearer, token_form
from tests.support.staff_browsers import Ward, sponsor


class Siem:
    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        caplog.set_level(logging.INFO, "caretrace.security")
        self._caplog = caplog

    @property
    def lines(self) -> list[str]:
        return [each.getMessage() for each in self._caplog.records if each.name == "caretrace.security"]

    def events(self, entrance: str, *fields: str) -> list[tuple[Any, ...]]:
        return [tuple(map(each.get, fields)) for each in map(json.loads, self.lines) if each["entrance"] == entrance]


@pytest.fixture
def siem(caplog: pytest.LogCaptureFixture) -> Siem:
    return Siem(caplog)


async def test_five_bad_tokens_and_three_logins_are_one_line_each_at_gateway_and_node(ward: Ward, siem: Siem) -> None:
    expired = ward.provider.token("ito", FHIR, iat=ward.chain.time_s - 900, exp=ward.chain.time_s - 600)
    async with ward.running():
        browser = (await ward.pc()).browser
        for _ in range(5):
            await browser.get("/fhir/Patient", params={"identifier": "urn:oid:2.999.7|880011"}, headers=bearer(expired))
        for user in ("ito", "eva", "ruth"):
            await (await ward.pc(user)).send("GET", "/v1/members")

    refusals = siem.events("fhir", "event", "route", "code", "address")
    assert refusals == [("token.refused", "GET /fhir/Patient", "token.expired", "127.0.0.1")] * 5
    logins = [("login", name) for name in ("Dr Kenji Ito", "Eva Lang", "Ruth Meier")]
    assert siem.events("staff-pages", "event", "name") == logins
    assert siem.events("logins", "event", "user") == [
        *[("token.refused", None)] * 5,
        *(("login", f"staff-{user}") for user in ("ito", "eva", "ruth")),
        ("request.refused", "staff-ruth"),  # She has only an office, and did not name it.
    ]
    assert not any(each in line for line in siem.lines for each in (expired[-20:], "880011"))


async def test_acts_of_offices_and_refusals_name_the_person_and_no_patient(ward: Ward, siem: Siem) -> None:
    did = encode_did(PIA.key)
    async with ward.running():
        nurse = await ward.pc("ana")
        officer = await ward.pc("ruth")
        await sponsor(nurse, "desk", ward.registration("max"))
        await officer.send("GET", "/v1/status", "officer")
        await officer.send("GET", f"/v1/audit/patients/{did}", "officer")
        revoke = RevokePractitioner(parse_did(nurse.who["did"]))
        ward.chain.do("identity.revoke_practitioner", revoke, [service("south")], "south")
        await nurse.send("GET", f"/v1/people/{did}")
        await officer.send("DELETE", "/session")
        await (await ward.pc()).log_in("kai")

    assert siem.events("logins", "event", "user", "office", "route", "code")[2:5] == [
        ("office.act", "staff-ana", "desk", "POST /v1/sponsor", None),
        ("office.act", "staff-ruth", "officer", "GET /v1/audit/patients/{did}", None),
        ("request.refused", "staff-ana", None, "GET /v1/people/{did}", "identity.revoked"),
    ]
    assert siem.events("staff-pages", "event", "code")[2:] == [("logout", None), ("login.failed", "token.role")]
    assert not any(did in line for line in siem.lines)


async def test_a_program_logs_in_by_getting_a_token(north: Hospital, siem: Siem) -> None:
    await north.token(LABORATORY)
    await north.client.post(f"{URL}/services/token", data=token_form(aud="https://other.example"))

    expected = [("login", LABORATORY, None), ("login.failed", None, "invalid_client")]
    assert siem.events("logins", "event", "client", "code") == expected


def test_a_flood_is_cut_off_and_counted_and_hides_no_other_caller_or_event(siem: Siem) -> None:
    now_ms = [0]
    events = SecurityLog("fhir", lambda: now_ms[0])

    for _ in range(5000):
        events.write("token.refused", {"client": ("10.0.0.1", 1)})
    events.write("token.refused", {"client": ("10.0.0.2", 1)})
    of_two_callers = siem.events("fhir", "event", "address")
    for number in range(5000):
        events.write("token.refused", {"client": (f"fd00::{number}", 1)})
    events.write("login", {"who": {"user": "line\nbreak" * 100}})
    now_ms[0] = 60_000
    events.count_dropped()

    assert of_two_callers[PER_CALLER_MAX:] == [("flood", "10.0.0.1"), ("token.refused", "10.0.0.2")]
    assert siem.events("fhir", "event", "count")[PER_EVENT_MAX + 1 :] == [
        ("login", None),
        ("dropped", 10_001 - PER_EVENT_MAX),
    ]
    assert all("\n" not in line and len(line) < 300 for line in siem.lines)


@pytest.mark.parametrize(("is_chunked", "pieces_read"), [(False, 0), (True, 2)])
async def test_the_gateway_does_not_read_a_large_request_for_a_token(
    north: Hospital, siem: Siem, is_chunked: bool, pieces_read: int
) -> None:
    pieces = []
    answered = []

    async def receive() -> dict[str, Any]:
        pieces.append(1 << 16)
        return {"type": "http.request", "body": bytes(1 << 16), "more_body": sum(pieces) < 60 << 20}

    async def send(message: dict[str, Any]) -> None:
        answered.append((message.get("status"), len(pieces)))

    size = (b"transfer-encoding", b"chunked") if is_chunked else (b"content-length", b"%d" % (60 << 20))
    scope = {"type": "http", "method": "POST", "path": "/services/token", "query_string": b"", "headers": [size]}
    await north.client._transport.app(scope, receive, send)

    assert answered[0] == (413, pieces_read)
    assert siem.events("fhir", "event", "route", "status") == [("request.refused", "POST /services/token", 413)]


@pytest.mark.parametrize(("count", "status"), [(4000, 200), (60_000, 413)])
async def test_a_search_by_post_may_list_thousands_of_codes(
    north: Hospital, chain: LiveChain, count: int, status: int
) -> None:
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))
    codes = ",".join(f"http://loinc.org|{number}-1" for number in range(count))
    form = {"patient": await north.create_patient("880011"), "code": codes}

    await north.ask("ito", "POST", "/Observation/_search", status, data=form)
