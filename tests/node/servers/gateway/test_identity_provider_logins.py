"""Logins with tokens in the shapes that Entra ID, AD FS and Keycloak document, and with an ID token alone."""

import datetime as dt
import time
import uuid
from typing import Any

import httpx
import msgspec
import pytest
from starlette.responses import Response

from caretrace.keys.did import encode_did
from node.hospital.sso.presets import user_token_rules
from node.hospital.sso.schemas import ID_TOKEN_HEADERS
from node.hospital.sso.tokens import TokenError, check_token, parse_jwks
from node.servers.gateway.staff_pages import StaffPagesMiddleware
from node.servers.gateway.token_socket import TokenSocketClient
from node.settings.config import GatewaySettings
from testnet.openid_provider import PAGES_CLIENT, ROLES, OpenIdProvider, new_key
from tests.support.api_server import asking
from tests.support.fhir_gateways import PIA
from tests.support.sso_hospital import FHIR, URL, bearer
from tests.support.staff_browsers import Pc, Ward, sponsor, told

EMERGENCY = {"patient": encode_did(PIA.key), "reason": "OVRER", "words": "found unconscious"}
API = "9d3e1a60-2b57-4f08-8c35-71a4e5f6b902"
OID = "5f1c2d7e-0a44-4c1b-9e63-8b2f7d90a1c5"
TRUST = "http://adfs.south.example/adfs/services/trust"
WITHOUT_SMART = dict.fromkeys(("fhirUser", "caretrace_role", "scope", "client_id", "jti"))
GROUPS = [str(uuid.UUID(int=number)) for number in range(200)]


async def request_of(pc: Pc) -> dict[str, str]:
    """The parameters with which the pages ask for a login, without those that every request has."""
    query = httpx.URL((await pc.browser.get("/login")).headers["location"]).params
    usual = ("response_type", "client_id", "redirect_uri", "state", "nonce", "code_challenge", "code_challenge_method")
    return {name: value for name, value in query.items() if name not in usual}


async def search(ward: Ward, token: str) -> int:
    answer = await (await ward.pc()).browser.get("/fhir/Patient?identifier=urn:oid:2.999.1|7", headers=bearer(token))
    return answer.status_code


async def test_entra_id_logs_in_at_the_pages_and_in_an_app_as_one_person(ward: Ward) -> None:
    person = WITHOUT_SMART | {"oid": OID, "roles": ["Arzt"], "ver": "2.0"}
    ward.provider.lifetime_s = 3900
    ward.provider.access_claims = {"aud": "00000003-0000-0000-c000-000000000000"}  # Microsoft Graph
    ward.provider.id_claims = person | {"sub": "for the pages"}
    of_app = person | {"sub": "for the API", "azp": "ehr", "scp": "user.all.read", "exp": ward.chain.time_s + 5400}
    token = ward.provider.token("ito", API, header={"typ": "JWT"}, **of_app)
    of_program = ward.provider.token("ito", API, header={"typ": "JWT"}, **of_app | {"scp": None})
    async with ward.running(preset="entra", audience=API), asking(ward.node.folder / "gateway.sock") as node:
        pc = await ward.pc("ito")
        asked = await request_of(pc)
        opened = await pc.send("POST", "/emergencies", json=EMERGENCY)
        searched = await search(ward, token)
        who = (await node.get("/who", headers=bearer(token))).json()
        program = await node.get("/who", headers=bearer(of_program))

    assert asked == {"scope": "openid profile offline_access", "prompt": "login", "max_age": "0"}
    assert (told(opened), searched, who["did"]) == (201, 200, pc.who["did"])
    assert told(program) == "token.not_practitioner"


def test_an_access_token_of_entra_ids_version_1_counts_for_its_own_tenant_only(provider: OpenIdProvider) -> None:
    issuer = f"https://login.microsoftonline.com/{GROUPS[1]}/v2.0"
    rules = user_token_rules(
        GatewaySettings(url=URL, issuer=issuer, preset="entra", audience=f"api://{API}", roles=ROLES)
    )
    keys = parse_jwks(msgspec.json.encode(provider.key_set()))
    claims = WITHOUT_SMART | {"oid": OID, "roles": ["Arzt"], "appid": "ehr", "scp": "user.all.read"}
    own, other = (
        provider.token("ito", f"api://{API}", iss=f"https://sts.windows.net/{each}/", **claims) for each in GROUPS[1:3]
    )

    login = check_token(own, keys, rules, time.time())

    assert (login.issuer, login.subject, login.client, login.role) == (issuer, f"oid={OID}", "ehr", "physician")
    with pytest.raises(TokenError, match="not from"):
        check_token(other, keys, rules, time.time())


async def test_two_hundred_groups_fit_and_a_link_to_more_is_named(ward: Ward, caplog: pytest.LogCaptureFixture) -> None:
    ward.provider.access_claims = None
    ward.provider.answers["/userinfo"] = {"sub": "staff-ito"}
    async with ward.running(preset="entra", roles={GROUPS[-1]: "physician"}):
        ward.provider.id_claims = WITHOUT_SMART | {"oid": OID, "groups": GROUPS}
        pc = await ward.pc("ito")
        ward.provider.id_claims = WITHOUT_SMART | {"oid": OID, "_claim_names": {"groups": "src1"}}
        failed = await (await ward.pc()).log_in("ito")

    assert (pc.who["role"], failed) == ("physician", "/?failed=token.role")
    assert "only a link in place of groups" in caplog.text


async def test_ad_fs_logs_in_with_its_access_token(ward: Ward) -> None:
    logged_in = dt.datetime.fromtimestamp(ward.chain.time_s, dt.UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")
    ward.provider.lifetime_s = 3600
    ward.provider.answers["/.well-known/openid-configuration"] = ward.provider.discovery() | {
        "access_token_issuer": TRUST
    }
    ward.provider.id_claims = WITHOUT_SMART
    ward.provider.access_claims = WITHOUT_SMART | {
        "iss": TRUST,
        "sub": None,
        "upn": "ito@south.example",
        "role": "Arzt",
        "appid": PAGES_CLIENT,
        "auth_time": logged_in,
        "scp": "openid",
    }
    async with ward.running(preset="adfs"):
        pc = await ward.pc("ito")
        asked = await request_of(pc)
        opened = await pc.send("POST", "/emergencies", json=EMERGENCY)
        of_other_app = ward.provider.token("ito", FHIR, **ward.provider.access_claims | {"appid": "ehr"})
        without_scope = await search(ward, of_other_app)

    assert asked == {"scope": "openid", "resource": FHIR, "prompt": "login"}
    assert (told(opened), without_scope) == (201, 403)


@pytest.mark.parametrize(
    ("settings", "claims"),
    [
        ({"preset": "keycloak"}, {"realm_access": {"roles": ["offline_access", "Arzt"]}}),
        (
            {"preset": "keycloak"},
            {"resource_access": {"other": {"roles": ["Pflege"]}, PAGES_CLIENT: {"roles": ["Arzt"]}}},
        ),
        ({"preset": "keycloak", "roles": {"/Klinik/Ärzte": "physician"}}, {"groups": ["/Klinik/Ärzte"]}),
        ({"role_claim": "https://south.example/roles"}, {"https://south.example/roles": "Arzt"}),
        ({"role_claim": ("title", "apps.care.trace.roles")}, {"apps": {"care.trace": {"roles": ["Arzt"]}}}),
    ],
)
async def test_roles_and_groups_are_found_in_an_id_token(ward: Ward, settings: dict[str, Any], claims: Any) -> None:
    ward.provider.access_claims = {"aud": "account", "typ": "Bearer"}
    ward.provider.id_claims = WITHOUT_SMART | {"typ": "ID", "azp": PAGES_CLIENT} | claims
    async with ward.running(**settings):
        pc = await ward.pc("ito")

    assert pc.who["role"] == "physician"


@pytest.mark.parametrize("access_claims", [None, {"fhirUser": None}])
async def test_a_clerk_needs_no_practitioner_and_a_patient_gets_no_office(ward: Ward, access_claims: Any) -> None:
    ward.provider.access_claims = access_claims
    ward.provider.id_claims = {"fhirUser": None}
    async with ward.running():
        signed = await sponsor(await ward.pc("eva"), "desk", ward.registration("max"))
        ward.provider.id_claims = {"fhirUser": "Patient/1"}
        ward.provider.access_claims = access_claims and ward.provider.id_claims
        patient = await (await ward.pc()).log_in("eva")

    assert (told(signed), patient) == (200, "/?failed=token.not_practitioner")


async def test_a_long_id_token_is_renewed_in_time_and_ends_with_its_account(ward: Ward) -> None:
    ward.provider.access_claims = None
    ward.provider.lifetime_s = 36_000
    async with ward.running(token_minutes=2):
        pc = await ward.pc("ito")
        await ward.work(pc, 3)
        renewed = await pc.send("GET", "/v1/status")
        ward.provider.codes.clear()
        await ward.work(pc, 3)
        closed = await pc.send("GET", "/v1/status")

    assert [told(renewed), told(closed)] == [200, "session.ended"]


async def test_only_the_pages_use_an_id_token_and_only_their_own(ward: Ward) -> None:
    def id_token(audience: Any, typ: str = "JWT", **claims: Any) -> dict[str, str]:
        return bearer(ward.provider.token("ito", audience, header={"typ": typ}, client_id=None, nonce="n", **claims))

    others = [id_token("ehr"), id_token([PAGES_CLIENT, "ehr"], azp="ehr"), id_token(PAGES_CLIENT, "logout+jwt")]
    async with ward.running(), asking(ward.node.folder / "gateway.sock") as node:
        own = id_token(PAGES_CLIENT) | ID_TOKEN_HEADERS
        answers = [await node.post("/staff", headers=each | ID_TOKEN_HEADERS) for each in (own, *others)]
        by_fhir = await (await ward.pc()).browser.get("/fhir/Patient?identifier=urn:oid:2.999.1|7", headers=own)

    assert [told(each) for each in answers] == [200, "token.audience", "token.client", "token.type"]
    assert (by_fhir.status_code, "token.id_token" in by_fhir.text) == (401, True)


async def test_a_person_keeps_their_key_by_the_named_claim_and_never_gets_a_colleagues(ward: Ward) -> None:
    ward.provider.access_claims = None
    async with ward.running():
        ward.provider.id_claims = {"sub": "4711"}
        colleague = (await ward.pc("ana")).who["did"]
    async with ward.running(person_claim="employee_number"):
        dids = []
        for sub, number in (("public", "4711"), ("pairwise", 4711)):
            ward.provider.id_claims = {"sub": sub, "employee_number": number}
            dids.append((await ward.pc("ito")).who["did"])
        ward.provider.id_claims = {"employee_number": " "}
        without = await (await ward.pc()).log_in("ito")

    assert dids[0] == dids[1] != colleague
    assert without == "/?failed=token.subject"


async def test_parameters_can_be_set_and_left_out_and_a_login_time_of_zero_opens_no_emergency(ward: Ward) -> None:
    ward.provider.access_claims = None
    ward.provider.id_claims = {"auth_time": 0}
    async with ward.running(scope="openid", parameters={"max_age": "", "aud": "", "acr_values": "mfa", "level": 2}):
        pc = await ward.pc("ito")
        asked = await request_of(pc)
        opened = await pc.send("POST", "/emergencies", json=EMERGENCY)

    assert asked == {"scope": "openid", "prompt": "login", "acr_values": "mfa", "level": "2"}
    assert told(opened) == "token.old_login"


async def test_a_person_without_a_practitioner_is_named_in_the_security_log(ward: Ward, caplog: Any) -> None:
    caplog.set_level("INFO", "caretrace.security")
    token = ward.provider.token("ito", FHIR, fhirUser=None, oid=OID, scope="openid")
    async with ward.running(preset="entra"):
        assert await search(ward, token) == 403

    assert any("GET /fhir/Patient" in each and f"oid={OID}" in each for each in caplog.messages)


async def test_refusals_name_their_true_cause(ward: Ward, caplog: pytest.LogCaptureFixture) -> None:
    ward.provider.answers["/token"] = {"error": "invalid_client", "error_description": "The secret\r\nhas expired."}
    async with ward.running():
        pc = await ward.pc()
        failed = await pc.log_in("ito")
        opaque = await pc.browser.get("/fhir/Patient?identifier=urn:oid:2.999.1|7", headers=bearer("o" * 43))

    assert failed == "/?failed=login.refused"
    assert "invalid_client: The secret has expired." in caplog.text
    assert (opaque.status_code, "opaque" in opaque.text, "expired" in opaque.text) == (401, True, False)


async def test_the_gateway_leaves_the_code_of_a_test_login_alone(ward: Ward) -> None:
    async with ward.running():
        page = await (await ward.pc()).browser.get("/login/back?code=c&state=test.s")

    assert (page.status_code, "caretrace login test" in page.text) == (200, True)
    assert "/token" not in ward.provider.asked


DISCOVERY = "/.well-known/openid-configuration"
BASIC = "client_secret_basic"
POST = "client_secret_post"


@pytest.mark.parametrize(
    ("setting", "offered", "in_body"),
    [
        ("", [BASIC, POST], False),
        ("", None, False),
        ("", [POST], True),
        (POST, [BASIC, POST], True),
        (BASIC, [POST], False),
    ],
)
async def test_a_client_is_named_either_in_the_header_or_in_the_body(ward: Ward, setting, offered, in_body) -> None:
    ward.provider.answers[DISCOVERY] = ward.provider.discovery() | {"token_endpoint_auth_methods_supported": offered}
    ward.provider.client_authorization = "" if in_body else "Basic Y2FyZXRyYWNlLXBhZ2VzOnMlMkIx"
    async with ward.running(client_auth=setting):
        node = TokenSocketClient(ward.node.folder / "gateway.sock")
        pages = StaffPagesMiddleware(Response(status_code=404), node, ward.chain.wall_ms, "s+1")
        assert await Pc(httpx.ASGITransport(pages), ward.provider).log_in("eva") == "/"

    named = {name: value for name, value in ward.provider.forms[0].items() if name.startswith("client_")}
    assert named == ({"client_id": PAGES_CLIENT, "client_secret": "s+1"} if in_body else {})


async def test_roles_and_name_come_from_userinfo_if_it_is_about_the_same_person(ward: Ward) -> None:
    ward.provider.access_claims = None
    ward.provider.id_claims = WITHOUT_SMART | {"name": None}
    async with ward.running(role_claim="groups"):
        pc = await ward.pc("ito")
        assert told(await pc.send("GET", "/v1/status")) == 200
        asked = ward.provider.asked.count("/userinfo")
        ward.provider.answers["/userinfo"] = {"sub": "staff-ito", "groups": ["Arzt"]}
        colleague = await (await ward.pc()).log_in("kai")

    assert (pc.who["role"], pc.who["name"], asked) == ("physician", "Dr Kenji Ito", 1)
    assert colleague == "/?failed=token.subject"


async def test_entra_id_may_sign_with_a_key_of_the_application(ward: Ward) -> None:
    provider = ward.provider
    own = new_key("application")
    provider.answers["/jwks"] = provider.key_set()
    provider.keys = [own]
    provider.answers[f"{DISCOVERY}?appid={PAGES_CLIENT}"] = provider.discovery() | {
        "jwks_uri": f"{provider.issuer}/own"
    }
    provider.answers["/own"] = provider.key_set()
    provider.access_claims = None
    provider.id_claims = WITHOUT_SMART | {"oid": OID, "roles": ["Arzt"]}
    async with ward.running(preset="entra"):
        pc = await ward.pc("ito")

    assert pc.who["role"] == "physician"


async def test_signing_out_leads_to_the_providers_logout_only_if_that_is_set(ward: Ward) -> None:
    answers = []
    for is_set in (False, True):
        async with ward.running(provider_logout=is_set):
            answers.append((await (await ward.pc("ito")).send("DELETE", "/session")).json())

    address = httpx.URL(answers[1]["next"])
    assert (answers[0], address.path, address.params["post_logout_redirect_uri"]) == ({}, "/logout", f"{URL}/?out")
    assert address.params["id_token_hint"].count(".") == 2
