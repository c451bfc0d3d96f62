"""Clinicians of south read by consents that count reads, or whose days only north can check."""

from typing import Any

import pytest

from caretrace.protocol.consent import Grant, Period
from tests.support.fhir_gateways import DID, PIA, Hospital, code_of
from tests.support.fixtures.searching_by_fhir_fixtures import LETTER, OF_SOUTH, result, search, store, values
from tests.support.live_node import LiveChain
from tests.support.provisions import provision
from tests.support.sso_hospital import AUDIT

pytestmark = pytest.mark.slow

OF_WINTER = provision(members=("south",), purposes=("TREAT",), days=Period(2025_01_01, 2025_02_28))


def grant_reads(chain: LiveChain, uses: int) -> None:
    assert chain.do("consent.grant", Grant(OF_SOUTH, uses), [PIA]).code == "ok"


async def test_an_emergency_opens_what_the_custodian_refuses_under_a_consent(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    _, autumn = await store(north, result(1, "2025-01-05"), result(2, "2025-09-05"))
    chain.grant(PIA, OF_WINTER)
    await south.ask("ito", "GET", f"/Observation/{autumn}", 403)
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "unconscious"}]
    opening = f"/Patient/{await south.create_patient('S-9')}/$break-the-glass"
    await south.ask("ito", "POST", opening, 201, json={"resourceType": "Parameters", "parameter": said})

    found = await search(south, "Observation")

    assert [(each["valueQuantity"]["value"], "security" in each["meta"]) for each in found] == [(2, True), (1, False)]
    assert await south.ask("ito", "GET", f"/Observation/{autumn}") == found[0]
    await south.ask("ana", "GET", f"/Observation/{autumn}", 403)


async def test_a_record_that_is_not_listed_has_no_document_reference(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    winter, autumn = await store(north, result(1, "2025-01-05"), result(2, "2025-09-05"))
    chain.grant(PIA, OF_WINTER)

    refused = await south.ask("ito", "GET", f"/DocumentReference/{autumn}", 403)

    assert code_of(refused) == "http.not_yours"
    listed, note = await search(south, "DocumentReference")
    assert listed == await south.ask("ito", "GET", f"/DocumentReference/{winter}")
    assert code_of(note) == "search.limited_access"


async def test_a_refused_document_reference_says_how_to_ask(north: Hospital, south: Hospital) -> None:
    (letter,) = await store(north, LETTER)

    refused = await south.ask("ito", "GET", f"/DocumentReference/{letter}", 403)

    assert (code_of(refused), "$break-the-glass" in str(refused)) == ("http.not_yours", True)


async def test_a_corrected_record_takes_one_read_and_its_old_version_stays_closed(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    order: dict[str, Any] = {"identifier": [{"system": "urn:oid:2.999.2", "value": "A"}]}
    (first,) = await store(north, result(1, "2025-01-05", **order))
    (second,) = await store(north, result(2, "2025-01-05", status="corrected", **order))
    refused = [await south.ask("ito", "GET", f"/Observation/{first}{rest}", 403) for rest in ("", "/_history/1")]
    grant_reads(chain, 1)

    read = await south.ask("ito", "GET", f"/Observation/{first}")

    assert [code_of(each) for each in refused] == ["consent.denied"] * 2
    assert (read["id"], read["valueQuantity"]["value"]) == (first, 2)
    events = await south.ask(AUDIT, "GET", "/AuditEvent", params={"patient.identifier": DID["value"], "action": "R"})
    served = str([entry for entry in events["entry"] if entry["resource"]["outcome"] == "0"])
    assert [each in served for each in (first, second)] == [False, True]


async def test_a_search_says_that_the_reads_of_a_consent_are_used_up(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    allergy = {"resourceType": "AllergyIntolerance", "patient": {"identifier": DID}, "code": {"text": "Penicillin"}}
    await store(north, result(1, "2025-01-01"), result(2, "2025-01-02"), allergy)
    grant_reads(chain, 1)

    partial = await south.ask("ito", "GET", f"/Observation?patient={DID['value']}")
    nothing = await south.ask("ito", "GET", f"/AllergyIntolerance?patient={DID['value']}", 403)

    found, warning = (entry["resource"] for entry in partial["entry"])
    assert (found["valueQuantity"]["value"], warning["issue"][0]["code"], "total" in partial) == (
        2,
        "incomplete",
        False,
    )
    assert code_of(nothing) == "consent.denied"


async def test_a_list_of_letters_uses_up_no_read_of_a_consent(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    letter, _ = await store(north, LETTER, result(1))
    grant_reads(chain, 1)

    listed = await search(south, "DocumentReference", "status=current")

    assert [each["meta"].get("tag", [{}])[0].get("code") for each in listed if each["id"] == letter] == ["SUBSETTED"]
    assert await values(south) == [1]


async def test_a_head_request_for_a_letter_uses_up_no_read_of_a_consent(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    letter, _ = await store(north, LETTER, result(1))
    grant_reads(chain, 1)

    found = await south.send("ito", "HEAD", f"/DocumentReference/{letter}")

    assert (found.status_code, found.headers["etag"]) == (200, 'W/"1"')
    assert await values(south) == [1]


async def test_a_letter_that_is_asked_for_is_opened_under_a_consent_that_counts_reads(
    north: Hospital, south: Hospital, chain: LiveChain
) -> None:
    first, second = await store(north, LETTER, LETTER | {"date": "2024-01-01T10:00:00Z"})
    grant_reads(chain, 2)

    read = await south.ask("ito", "GET", f"/DocumentReference/{first}")
    (found,) = await search(south, "DocumentReference", "date=2024")

    assert (read["description"], found["description"], found["id"]) == (*[LETTER["description"]] * 2, second)
