"""Where everybody logs in at their hospital, a refused emergency is agreed to with a login at another hospital."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.emergency import ReviewCase
from caretrace.protocol.members import ProposeAnyChange, SetTreatmentGround, VoteOn
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.emergency import CASES
from node.ledger.contracts.entries import PEOPLE
from node.ledger.contracts.outage import OUTAGES
from tests.support.fhir_gateways import LABORATORY, PIA, Hospital, PresentChain, code_of, observation
from tests.support.governance_ledger import organisation
from tests.support.live_node import LiveChain
from tests.support.small_ledger import service
from tests.support.sso_hospital import ADMISSIONS, AUDIT, FHIR


@pytest.fixture
def chain(tmp_path: Path, protocol_version: int) -> Iterator[LiveChain]:
    live = PresentChain(tmp_path, version=protocol_version)
    live.register(PIA)
    yield live
    live.close()


def said(**values: str) -> dict[str, Any]:
    return {"resourceType": "Parameters", "parameter": [{"name": k, "valueString": v} for k, v in values.items()]}


def values(parameters: Any) -> dict[str, str]:
    return {each["name"]: each["valueString"] for each in parameters["parameter"]}


async def test_a_clinician_elsewhere_agrees_with_a_login_and_the_emergency_opens(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(await north.create_patient("N-1")))
    glass = f"/Patient/{await south.create_patient('S-9')}/$break-the-glass"
    why = said(reason="OVRER", words="coma")
    first = values(await south.ask("ito", "POST", glass, 201, json=why))["case"]
    chain.do("access.review", ReviewCase(parse_typed_id("b", first), "unjustified"), [service("north")], "north")

    refused = await south.ask("ito", "POST", glass, 403, json=why)
    assert code_of(refused) == "emergency.second_needed"
    number = said(number=refused["issue"][0]["diagnostics"].partition("the number ")[2][:12].upper())

    at_home = await south.ask("ana", "POST", "/Patient/$vouch", 403, json=number)
    by_program = await north.ask(LABORATORY, "POST", "/Patient/$vouch", 403, json=number)
    stale = {"authorization": f"Bearer {north.provider.token('ana', FHIR, auth_time=1)}"}
    long_ago = await north.ask("ana", "POST", "/Patient/$vouch", 403, json=number, headers=stale)
    unknown = await north.ask("ana", "POST", "/Patient/$vouch", 404, json=said(number="0000 0000 0000"))
    assert [code_of(each) for each in (at_home, by_program, long_ago, unknown)] == [
        "emergency.second_not_independent",
        "token.scope",
        "token.old_login",
        "emergency.number_unknown",
    ]

    shown = values(await north.ask("ana", "POST", "/Patient/$refused-emergency", json=number))
    assert (shown["member"], shown["reason"]) == ("south", "OVRER")
    await south.ask("ito", "POST", glass, 403, json=why)
    await north.ask("ana", "POST", "/Patient/$vouch", 201, json=number)
    await south.ask("ito", "POST", glass, 201, json=why)
    assert code_of(await north.ask("ana", "POST", "/Patient/$vouch", 404, json=number)) == "emergency.number_unknown"

    read = await south.ask("ito", "GET", f"/Observation/{made['id']}")
    assert read["meta"]["security"][-1]["code"] == "ETREAT"
    (event,) = (await north.ask("ana", "GET", "/AuditEvent"))["entry"]
    assert {"type": "agreed-to-emergency-of", "valueString": shown["practitioner"]} in event["resource"]["entity"][-1][
        "detail"
    ]


@pytest.mark.parametrize("protocol_version", [9])
async def test_without_a_quorum_a_clinician_elsewhere_agrees_with_a_login_and_the_review_names_both(
    north: Hospital, south: Hospital, chain: LiveChain, nodes
) -> None:
    made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(await north.create_patient("N-1")))
    glass = f"/Patient/{await south.create_patient('S-9')}/$break-the-glass"
    why = said(reason="OVRER", words="coma")
    first = values(await south.ask("ito", "POST", glass, 201, json=why))["case"]
    chain.do("access.review", ReviewCase(parse_typed_id("b", first), "unjustified"), [service("north")], "north")
    await north.ask("ana", "POST", "/Patient/$refused-emergency", 404, json=said(number="0" * 12))  # It enrols her.
    chain.is_in_outage = chain.is_holding = True

    refused = await south.ask("ito", "POST", glass, 403, json=why)
    number = said(number=refused["issue"][0]["diagnostics"].partition("the number ")[2][:12])
    shown = values(await north.ask("ana", "POST", "/Patient/$refused-emergency", json=number))
    assert (code_of(refused), shown["member"], shown["reason"]) == ("emergency.second_needed", "south", "OVRER")
    assert await south.ask("ito", "POST", glass, 403, json=why) == refused
    await north.ask("ana", "POST", "/Patient/$vouch", 201, json=number)
    case = parse_typed_id("b", values(await south.ask("ito", "POST", glass, 201, json=why))["case"])
    await south.ask("ito", "GET", f"/Observation/{made['id']}")

    chain.is_in_outage = chain.is_holding = False
    await nodes["south"].outage_log.step()
    assert PEOPLE.get(chain.kept.state, CASES.get(chain.kept.state, case).second).member == "north"
    assert not OUTAGES.get(chain.kept.state, case).would_refuse


async def test_a_declared_treatment_opens_reads_and_searches_at_the_gateway(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=observation(await north.create_patient("N-1")))
    patient = await south.create_patient("S-9")
    read = f"/Observation/{made['id']}"
    search = f"/Observation?patient={patient}"
    asked = chain.do(
        "network.propose/2", ProposeAnyChange(SetTreatmentGround(True), None), [organisation("east")], "east"
    )
    for member in ("north", "south"):
        chain.do("network.vote", VoteOn(derived_id(asked.id), True), [organisation(member)], member)
    await south.ask("ito", "GET", read, 403)

    declare = f"/Patient/{patient}/$declare-treatment"
    stay = said(reason="referral", end=str(datetime.now(UTC).date() + timedelta(3)))
    for who in ("ito", AUDIT, LABORATORY):
        await south.ask(who, "POST", declare, 403, json=stay)
    no_zone = await south.ask(ADMISSIONS, "POST", declare, 400, json=said(reason="referral", end="2027-03-01T14:00"))
    assert code_of(no_zone) == "request.invalid"
    for status in (201, 200):
        assert values(await south.ask(ADMISSIONS, "POST", declare, status, json=stay))["status"] == "active"

    assert (await south.ask("ito", "GET", read))["id"] == made["id"]
    assert [each["resource"]["id"] for each in (await south.ask("ito", "GET", search))["entry"]] == [made["id"]]
    await south.ask(LABORATORY, "POST", f"/Patient/{patient}/$end-treatment", 403, json=said())
    await south.ask(ADMISSIONS, "POST", f"/Patient/{patient}/$end-treatment", json=said())
    await south.ask("ito", "GET", read, 403)
