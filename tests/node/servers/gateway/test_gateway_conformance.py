"""What the gateway says of itself, and that its answers follow R4, SMART and IHE's profiles of consents."""

from pathlib import Path
from typing import Any

import jsonschema
import pytest

from node.servers.gateway.capabilities import RECORD_TYPES, SUPPORTED
from tests.support.fhir_gateways import DID, LABORATORY, PIA, PROGRAMS, Hospital, code_of, gateway_of
from tests.support.fhir_profiles import faults
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.sso_hospital import AUDIT, FHIR, URL

TERMS = "http://terminology.hl7.org/CodeSystem/"
ADDRESS = {"type": "string", "pattern": "^https?://"}
SMART = {
    "type": "object",
    "required": ["token_endpoint", "grant_types_supported", "capabilities", "code_challenge_methods_supported"],
    "properties": {
        **dict.fromkeys(("issuer", "jwks_uri", "authorization_endpoint", "token_endpoint"), ADDRESS),
        "grant_types_supported": {"items": {"enum": ["authorization_code", "client_credentials"]}, "minItems": 1},
        "code_challenge_methods_supported": {"contains": {"const": "S256"}, "items": {"not": {"const": "plain"}}},
        "token_endpoint_auth_methods_supported": {
            "items": {"enum": ["client_secret_post", "client_secret_basic", "private_key_jwt"]}
        },
        "scopes_supported": {"items": {"type": "string"}},
        "capabilities": {"items": {"type": "string"}, "minItems": 1},
    },
    # Who logs people in names where.
    "if": {"properties": {"grant_types_supported": {"contains": {"const": "authorization_code"}}}},
    "then": {"required": ["authorization_endpoint"]},
    "dependentSchemas": {
        "issuer": {
            "required": ["jwks_uri"],
            "properties": {"capabilities": {"contains": {"const": "sso-openid-connect"}}},
        }
    },
}
"""What SMART App Launch 2.2 demands of ``.well-known/smart-configuration``."""


async def test_metadata_is_open_and_names_what_is_answered(south: Hospital) -> None:
    answer = await south.client.get(f"{FHIR}/metadata")
    for_programs = await south.client.get(f"{PROGRAMS}/metadata")
    stated = {each["type"]: each for each in answer.json()["rest"][0]["resource"]}

    assert faults(answer.json()) == faults(for_programs.json()) == []
    assert stated.keys() == SUPPORTED.keys() >= set(RECORD_TYPES)
    for kind, resource in stated.items():
        for parameter in resource.get("searchParam", ()):
            name = parameter["name"]
            value = {"date": "2026", "reference": DID["value"]}.get(parameter["type"], "a|b")
            headers = {"authorization": f"Bearer {await south.token('ito')}"}
            asked = await south.client.get(f"{FHIR}/{kind}", params={name: value}, headers=headers)
            # It may want another parameter too, or find nothing; but it knows this one.
            assert "can be searched by" not in asked.text, (kind, name)
            assert asked.status_code < 500, (kind, name, asked.text)


@pytest.mark.parametrize(("version", "said"), [(1, "one by one"), (2, "all or none")])
async def test_metadata_says_whether_a_transaction_is_one_on_the_ledger(
    tmp_path: Path, provider: Any, version: int, said: str
) -> None:
    (tmp_path / "other").mkdir()
    chain = LiveChain(tmp_path / "other", version=version)
    node = MemberNode("south", tmp_path / "home", chain)
    async with gateway_of(node, chain, provider, tmp_path) as hospital:
        stated = (await hospital.client.get(f"{FHIR}/metadata")).json()["rest"][0]
    chain.close()

    assert said in stated["documentation"]


async def test_smart_apps_and_programs_find_where_to_get_a_token(south: Hospital) -> None:
    # As Keycloak describes itself.
    south.provider.answers["/.well-known/openid-configuration"] = south.provider.discovery() | {
        "grant_types_supported": ["authorization_code", "client_credentials", "implicit", "password"],
        "code_challenge_methods_supported": ["plain", "S256"],
        "token_endpoint_auth_methods_supported": ["private_key_jwt", "tls_client_auth", "client_secret_jwt"],
    }

    people, programs = [
        (await south.client.get(f"{base}/.well-known/smart-configuration")).json() for base in (FHIR, PROGRAMS)
    ]

    jsonschema.validate(people, SMART)
    jsonschema.validate(programs, SMART)
    assert people["authorization_endpoint"] == f"{south.provider.issuer}/authorize"
    assert programs["token_endpoint"] == f"{URL}/services/token"
    assert "authorization_endpoint" not in programs
    assert "issuer" not in people
    assert {"launch-standalone", "client-confidential-asymmetric"} <= set(people["capabilities"])


async def test_single_sign_on_and_launches_from_the_ehr_are_listed_if_the_provider_has_them(south: Hospital) -> None:
    south.provider.answers["/.well-known/openid-configuration"] = south.provider.discovery() | {
        "scopes_supported": ["openid", "fhirUser"],
        "capabilities": ["launch-ehr", "permission-patient"],
    }

    stated = (await south.client.get(f"{FHIR}/.well-known/smart-configuration")).json()

    jsonschema.validate(stated, SMART)
    assert stated["issuer"] == south.provider.issuer
    assert {"launch-ehr", "sso-openid-connect"} <= set(stated["capabilities"])
    assert "permission-patient" not in stated["capabilities"]


async def test_the_practitioner_of_a_login_can_be_read_and_no_other(south: Hospital) -> None:
    only_login = {"authorization": f"Bearer {await south.token('ito', scope='openid fhirUser')}"}

    own = await south.ask("ito", "GET", "/Practitioner/17", headers=only_login)

    assert (own["resourceType"], own["id"]) == ("Practitioner", "17")
    await south.ask("ana", "GET", "/Practitioner/17", 404)


async def test_while_the_provider_is_gone_apps_are_told_to_come_again_and_programs_find_their_token(
    south: Hospital,
) -> None:
    south.provider.answers["/.well-known/openid-configuration"] = b"down"

    people, programs, metadata = [
        await south.client.get(path)
        for path in (
            f"{FHIR}/.well-known/smart-configuration",
            f"{PROGRAMS}/.well-known/smart-configuration",
            f"{FHIR}/metadata",
        )
    ]

    assert (people.status_code, code_of(people.json())) == (503, "provider.unreachable")
    assert int(people.headers["retry-after"]) > 0
    assert (programs.status_code, metadata.status_code, faults(metadata.json())) == (200, 200, [])


async def test_consents_follow_ihes_profile_before_and_after_the_patient_has_signed(
    north: Hospital, chain: LiveChain
) -> None:
    patient = await north.create_patient("N-1")
    recipient = {"coding": [{"system": f"{TERMS}v3-ParticipationType", "code": "IRCP"}]}
    least = {
        "resourceType": "Consent",
        "status": "proposed",
        "scope": {"coding": [{"system": f"{TERMS}consentscope", "code": "patient-privacy"}]},
        "patient": {"reference": f"Patient/{patient}"},
        "provision": {
            "type": "permit",
            "actor": [{"role": recipient, "reference": {"reference": "Practitioner/17"}}],
            "purpose": [{"system": f"{TERMS}v3-ActReason", "code": "TREAT"}],
        },
    }
    chain.grant(PIA, provision(members=("south",), purposes=("TREAT",), actions=("read",)))

    draft = await north.ask("ito", "POST", "/Consent", 201, json=least)
    found = await north.ask(AUDIT, "GET", f"/Consent?patient=Patient/{patient}")

    consents = [draft, *(entry["resource"] for entry in found["entry"])]
    assert [each["status"] for each in consents] == ["proposed", "proposed", "active"]
    assert [faults(each, "IHE.PCF.consentBasic") for each in consents] == [[], [], []]


async def test_refusals_before_a_request_is_read_are_operation_outcomes_too(south: Hospital) -> None:
    headers = {"content-length": str(1 << 40)}

    answers = [await south.client.post(f"{base}/Observation", headers=headers) for base in (FHIR, PROGRAMS)]

    assert [(answer.status_code, code_of(answer.json())) for answer in answers] == [(413, "http.body_too_large")] * 2
    assert [faults(answer.json()) for answer in answers] == [[], []]


async def test_the_text_of_a_refusal_is_a_sentence_and_never_its_code(south: Hospital) -> None:
    refused = (await south.send("ito", "GET", "/Patient?family=Lindqvist")).json()

    (issue,) = refused["issue"]
    assert code_of(refused) == "fhir.not_enforced"
    assert " " in issue["details"]["text"]


async def test_an_audit_program_can_tell_that_it_gets_only_what_concerns_its_hospital(
    north: Hospital, south: Hospital
) -> None:
    searches = [f"{kind}?patient.identifier={DID['value']}" for kind in ("AuditEvent", "Consent")]
    searches = [f"/{each}{form}" for each in searches for form in ("", "&_summary=count")]

    async def limits(hospital: Hospital, searches: list[str]) -> list[list[str]]:
        found = [await hospital.ask(AUDIT, "GET", each) for each in searches]
        return [[tag["code"] for tag in each.get("meta", {"tag": ()})["tag"]] for each in found]

    assert await limits(north, searches) == [[]] * 4
    assert await limits(south, searches) == [["south"]] * 4
    assert await limits(north, ["/AuditEvent", "/AuditEvent?action=R&_summary=count"]) == [["north"]] * 2


async def test_searches_are_answered_in_valid_r4_whatever_form_is_asked_for(north: Hospital, chain: LiveChain) -> None:
    patient = await north.create_patient("N-1")
    letter = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": f"Patient/{patient}"},
        "content": [{"attachment": {"contentType": "application/pdf", "data": "JVBERi0xLjc="}}],
    }
    await north.ask(LABORATORY, "POST", "/DocumentReference", 201, json=letter)
    chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))

    for who, kind in ((AUDIT, "AuditEvent"), (AUDIT, "Consent"), ("ito", "DocumentReference")):
        for form in ("_summary=true", "_summary=count", "_count=1&_total=accurate", "_count=0"):
            found = await north.ask(who, "GET", f"/{kind}?patient=Patient/{patient}&{form}")  # It checks the answer.

            assert found.get("total", 1) >= 1, (kind, form)
