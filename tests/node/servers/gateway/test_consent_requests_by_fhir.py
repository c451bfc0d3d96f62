"""A consent that a clinician proposes in the EHR reaches the patient's page, and the answer comes back."""

from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.consent import AnswerRequest
from node.servers.gateway import consent
from tests.support.fhir_gateways import DID, LAB, LABORATORY, PIA, Hospital
from tests.support.fhir_profiles import faults
from tests.support.json_views import list_requests
from tests.support.live_node import LiveChain

TERMS = "http://terminology.hl7.org/CodeSystem/"
RECIPIENT = {"coding": [{"system": f"{TERMS}v3-ParticipationType", "code": "IRCP"}]}


def draft(**rules: Any) -> dict[str, Any]:
    return {
        "resourceType": "Consent",
        "status": "proposed",
        "scope": {"coding": [{"system": f"{TERMS}consentscope", "code": "patient-privacy"}]},
        "patient": {"identifier": DID},
        "provision": {
            "type": "permit",
            "actor": [{"role": RECIPIENT, "reference": {"reference": "Practitioner/17"}}],
            "purpose": [{"system": f"{TERMS}v3-ActReason", "code": "TREAT"}],
            **rules,
        },
    }


def on_the_page(chain: LiveChain) -> list[Any]:
    return list_requests(chain.kept.state, PIA.key, chain.time_ms, before=None, limit=10, is_open=True)[0]


def state_of(answer: httpx.Response) -> str:
    state = answer.headers["x-caretrace-request"]
    assert not faults(answer.json())
    assert f"page: {state} " in answer.json()["text"]["div"]
    return state


async def test_the_patient_is_asked_once_and_the_clinician_sees_the_answer(south: Hospital, chain: LiveChain) -> None:
    wanted = draft(period={"end": "2099-12-31"}, **{"class": LAB[0]["coding"]})

    made, again = [await south.send("ito", "POST", "/Consent", json=wanted) for _ in range(2)]
    wider = await south.send("ito", "POST", "/Consent", json=draft())
    (request,) = on_the_page(chain)
    chain.do("consent.answer", AnswerRequest(parse_typed_id("w", request["request"]), None), [PIA])
    answered = await south.send("ito", "GET", f"/Consent/{made.json()['id']}")

    assert (request["purpose"], request["categories"], request["until"][:10]) == ("TREAT", ["laboratory"], "2099-12-31")
    assert request["request"] in made.text
    assert [state_of(each) for each in (made, again, wider, answered)] == ["open", "open", "not-sent", "declined"]
    assert state_of(await south.send("ana", "GET", f"/Consent/{made.json()['id']}")) == "sent"


async def test_a_repeat_with_its_key_adds_no_draft_and_does_not_ask_a_patient_who_has_declined(
    south: Hospital, chain: LiveChain
) -> None:
    async def propose(who: str, key: str, **rules: Any) -> httpx.Response:
        return await south.send(who, "POST", "/Consent", json=draft(**rules), headers={"Idempotency-Key": key})

    made = await propose("ito", "first")
    (request,) = on_the_page(chain)
    chain.do("consent.answer", AnswerRequest(parse_typed_id("w", request["request"]), None), [PIA])
    repeated = await propose("ito", "first")

    assert (repeated.json()["id"], state_of(repeated), on_the_page(chain)) == (made.json()["id"], "declined", [])
    actor = {"role": RECIPIENT, "reference": {"identifier": {"system": DID["system"], "value": encode_did(bytes(32))}}}
    others = [await propose(who, "first", actor=[actor]) for who in ("ito", LABORATORY)]
    assert len({each.json()["id"] for each in (made, await propose("ito", "second"), *others)}) == 4


@pytest.mark.parametrize("rules", [{"dataPeriod": {"start": "2020-01-01"}}, {"period": {"start": "2099-01-01"}}])
async def test_the_patient_is_never_asked_for_more_than_the_draft_says(
    south: Hospital, chain: LiveChain, rules: dict[str, Any]
) -> None:
    made = await south.send("ito", "POST", "/Consent", json=draft(**rules))

    assert (state_of(made), on_the_page(chain)) == ("not-sent", [])


async def test_a_programs_draft_says_that_the_patient_was_not_asked(south: Hospital, chain: LiveChain) -> None:
    actor = {"role": RECIPIENT, "reference": {"identifier": {"system": DID["system"], "value": encode_did(bytes(32))}}}

    made = await south.send(LABORATORY, "POST", "/Consent", json=draft(actor=[actor]))

    assert (state_of(made), on_the_page(chain)) == ("not-sent", [])


async def test_a_narrative_that_the_client_has_generated_does_not_hide_the_answer(south: Hospital) -> None:
    text = {"status": "generated", "div": '<div xmlns="http://www.w3.org/1999/xhtml">Consent</div>'}

    assert state_of(await south.send("ito", "POST", "/Consent", json=draft() | {"text": text})) == "open"


@pytest.mark.parametrize("first", ["read", "search"])
async def test_an_expired_draft_is_gone_although_no_other_was_made_since(
    south: Hospital, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    patient = await south.create_patient("4711")
    made = await south.ask("ito", "POST", "/Consent", 201, json=draft())
    search = f"/Consent?patient=Patient/{patient}&status=proposed"
    assert made["id"] in (await south.send("ito", "GET", search)).text

    # Ninety days on the clock would also end the logins.
    monkeypatch.setattr(consent, "DRAFT_S", -1)

    if first == "search":
        assert "entry" not in await south.ask("ito", "GET", search)
    await south.ask("ito", "GET", f"/Consent/{made['id']}", 404)
