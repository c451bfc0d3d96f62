"""Access tokens of people: each rule refuses for its own reason."""

import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from joserfc.jwk import KeySet, OctKey, OKPKey, RSAKey

from node.hospital.sso.presets import user_token_rules
from node.hospital.sso.schemas import scope_permits_interaction
from node.hospital.sso.tokens import TokenError, UserTokenRules, VerifiedUserLogin, check_token, parse_jwks
from node.settings.config import GatewaySettings
from testnet.openid_provider import KEY_ID, ROLES, OpenIdProvider, new_key
from tests.support.sso_hospital import FHIR, URL, from_now

LOGGED_IN_S = 1_790_000_000


@pytest.fixture(scope="module")
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as running:
        yield running


def rules_of(provider: OpenIdProvider, **settings: Any) -> UserTokenRules:
    return user_token_rules(GatewaySettings(**{"url": URL, "issuer": provider.issuer, "roles": ROLES} | settings))


def checked(provider: OpenIdProvider, token: str) -> VerifiedUserLogin:
    keys = parse_jwks(msgspec.json.encode(provider.key_set()))
    return check_token(token, keys, rules_of(provider), time.time())


def refusal(provider: OpenIdProvider, token: str) -> str:
    with pytest.raises(TokenError) as refused:
        checked(provider, token)
    return refused.value.code


def test_a_token_says_who_is_logged_in_and_what_for(provider: OpenIdProvider) -> None:
    login = checked(provider, provider.token("ito", FHIR, jti="token-1", auth_time=LOGGED_IN_S, acr="2"))

    assert (login.issuer, login.subject, login.client) == (provider.issuer, "staff-ito", "ehr")
    assert (login.role, login.fhir_user, login.purposes) == ("physician", "Practitioner/17", ("TREAT",))
    assert (login.token_id, login.logged_in_s, login.acr) == ("token-1", LOGGED_IN_S, "2")


@pytest.mark.parametrize(
    ("claims", "code"),
    [
        pytest.param({"iss": "https://login.elsewhere.example"}, "token.issuer", id="another provider"),
        pytest.param({"iss": None}, "token.issuer", id="no issuer"),
        pytest.param({"aud": "https://fhir.north.example/fhir"}, "token.audience", id="for another hospital"),
        pytest.param({"aud": ["account", "ehr"]}, "token.audience", id="for other programs"),
        pytest.param({"aud": f"{FHIR}/Patient"}, "token.audience", id="for an address below ours"),
        pytest.param({"aud": None}, "token.audience", id="for nobody"),
        pytest.param({"iat": -700, "exp": -60}, "token.expired", id="expired"),
        pytest.param({"exp": 86_400}, "token.lifetime", id="valid for a day"),
        pytest.param({"exp": None}, "token.lifetime", id="valid for ever"),
        pytest.param({"iat": None}, "token.lifetime", id="from an unknown time"),
        pytest.param({"iat": 300, "exp": 600}, "token.not_yet_valid", id="made in the future"),
        pytest.param({"nbf": 300}, "token.not_yet_valid", id="not valid yet"),
        pytest.param({"exp": "tomorrow"}, "token.malformed", id="an expiry that is no number"),
        pytest.param({"sub": None}, "token.subject", id="nobody logged in"),
        pytest.param({"sub": 17}, "token.malformed", id="a person who is a number"),
        pytest.param({"fhirUser": None}, "token.not_practitioner", id="no FHIR user"),
        pytest.param({"fhirUser": "Patient/1"}, "token.not_practitioner", id="a patient"),
        pytest.param({"fhirUser": "RelatedPerson/2"}, "token.not_practitioner", id="a relative"),
        pytest.param({"fhirUser": "PractitionerRole/3"}, "token.not_practitioner", id="a role and no person"),
        pytest.param({"fhirUser": "Practitioner/"}, "token.not_practitioner", id="a practitioner without an id"),
    ],
)
def test_a_token_whose_claims_break_a_rule_is_refused_by_its_code(
    provider: OpenIdProvider, claims: dict[str, Any], code: str
) -> None:
    assert refusal(provider, provider.token("ito", FHIR, **from_now(claims))) == code


@pytest.mark.parametrize("claims", [{"nonce": "n"}, {"at_hash": "h"}, {"c_hash": "h"}, {"typ": "ID"}])
def test_an_id_token_is_no_access_token(provider: OpenIdProvider, claims: dict[str, str]) -> None:
    assert refusal(provider, provider.token("ito", FHIR, header={"typ": "JWT"}, **claims)) == "token.id_token"


@pytest.mark.parametrize(
    ("typ", "claims"),
    [("logout+jwt", {}), ("secevent+jwt", {}), ("dpop+jwt", {}), ("JWT", {"events": {}}), ("JWT", {"typ": "Refresh"})],
)
def test_other_tokens_of_the_provider_are_refused(provider: OpenIdProvider, typ: str, claims: dict[str, Any]) -> None:
    assert refusal(provider, provider.token("ito", FHIR, header={"typ": typ}, **claims)) == "token.type"


@pytest.mark.parametrize(("ours", "theirs"), [(":443", ""), ("", ":443"), (":443", ":443")])
def test_an_audience_counts_with_and_without_its_default_port(provider: OpenIdProvider, ours: str, theirs: str) -> None:
    rules = rules_of(provider, url=f"https://south.example{ours}")
    keys = parse_jwks(msgspec.json.encode(provider.key_set()))

    assert check_token(provider.token("ito", f"https://south.example{theirs}/fhir"), keys, rules, time.time()).subject
    for port in (":80", ":4430", ":8443"):
        with pytest.raises(TokenError) as refused:
            check_token(provider.token("ito", f"https://south.example{port}/fhir"), keys, rules, time.time())
        assert refused.value.code == "token.audience"


def test_a_hospital_can_insist_on_the_type_of_rfc_9068(provider: OpenIdProvider) -> None:
    keys = parse_jwks(msgspec.json.encode(provider.key_set()))
    rules = rules_of(provider, token_types=("at+jwt",))
    typed, usual = (provider.token("ito", FHIR, header={"typ": each}) for each in ("Application/AT+JWT", "JWT"))

    assert check_token(typed, keys, rules, time.time()).role == checked(provider, usual).role == "physician"
    with pytest.raises(TokenError) as refused:
        check_token(usual, keys, rules, time.time())
    assert refused.value.code == "token.type"


@pytest.mark.parametrize("text", ["", "abc", "a.b.c", "e30.e30", "e30.e30.e30.e30.e30", "é.é.é", "W10.W10.W10"])
def test_what_is_no_signed_jwt_is_malformed(provider: OpenIdProvider, text: str) -> None:
    assert refusal(provider, text) == "token.malformed"


def part(value: Any) -> str:
    return urlsafe_b64encode(msgspec.json.encode(value)).rstrip(b"=").decode()


def test_a_token_that_says_it_needs_no_signature_is_refused(provider: OpenIdProvider) -> None:
    payload = provider.token("ito", FHIR).split(".")[1]

    assert refusal(provider, f"{part({'alg': 'none'})}.{payload}.") == "token.algorithm"
    assert refusal(provider, f"{part({'alg': 'NONE', 'kid': KEY_ID})}.{payload}.") == "token.algorithm"


def test_a_public_key_is_not_taken_for_a_shared_secret(provider: OpenIdProvider) -> None:
    published = msgspec.json.encode(provider.key_set()["keys"][0])
    secret = OctKey.import_key({"kty": "oct", "k": urlsafe_b64encode(published).rstrip(b"=").decode(), "kid": KEY_ID})

    assert refusal(provider, provider.token("ito", FHIR, key=secret, header={"alg": "HS256"})) == "token.algorithm"


def test_a_stranger_with_the_same_key_id_does_not_sign_for_the_provider(provider: OpenIdProvider) -> None:
    assert refusal(provider, provider.token("ito", FHIR, key=new_key())) == "token.signature"


def test_a_key_that_the_provider_does_not_publish_is_unknown(provider: OpenIdProvider) -> None:
    assert refusal(provider, provider.token("ito", FHIR, key=new_key("provider-2"))) == "token.unknown_key"


@pytest.mark.parametrize(("key_id", "code"), [("own", "token.unknown_key"), (KEY_ID, "token.signature")])
def test_a_key_that_a_token_brings_or_names_itself_is_not_used(
    provider: OpenIdProvider, key_id: str, code: str
) -> None:
    own = new_key(key_id)
    header = {"jwk": own.as_dict(private=False), "jku": f"{provider.issuer}/jwks"}

    assert refusal(provider, provider.token("ito", FHIR, key=own, header=header)) == code


def test_a_claim_that_was_changed_after_signing_breaks_the_signature(provider: OpenIdProvider) -> None:
    header, payload, signature = provider.token("ana", FHIR).split(".")
    claims = msgspec.json.decode(urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))

    changed = part(claims | {"caretrace_role": "Arzt"})

    assert refusal(provider, f"{header}.{changed}.{signature}") == "token.signature"


def test_a_header_that_must_be_understood_and_is_not_refuses_the_token(provider: OpenIdProvider) -> None:
    payload = provider.token("ito", FHIR).split(".")[1]
    header = part({"alg": "ES256", "kid": KEY_ID, "crit": ["exp"], "exp": 1})

    assert refusal(provider, f"{header}.{payload}.{'A' * 86}") == "token.signature"


@pytest.mark.parametrize(
    ("claims", "role"),
    [
        ({"caretrace_role": ["Kantine", "Pflege"]}, "nurse"),
        # Of several the first in the settings.
        ({"caretrace_role": ["Empfang", "Pflege", "Arzt"]}, "physician"),
        ({"caretrace_role": None, "subject_role": [{"system": "urn:roles", "code": "Arzt"}]}, "physician"),
        (
            {"caretrace_role": None, "extensions": {"ihe_iua": {"subject_role": {"coding": [{"code": "Pflege"}]}}}},
            "nurse",
        ),
        ({"caretrace_role": "Kantine"}, ""),
        ({"caretrace_role": "physician"}, ""),
        ({"caretrace_role": None}, ""),
    ],
)
def test_only_the_roles_of_the_settings_count(provider: OpenIdProvider, claims: dict[str, Any], role: str) -> None:
    assert checked(provider, provider.token("ito", FHIR, **claims)).role == role


@pytest.mark.parametrize(
    ("stated", "purposes"),
    [
        (
            [{"system": "urn:oid:2.16.840.1.113883.1.11.20448", "code": "ETREAT"}, {"code": "TREAT"}],
            ("ETREAT", "TREAT"),
        ),
        ({"code": "HPAYMT"}, ("HPAYMT",)),
        ("PUBHLTH", ("PUBHLTH",)),
        (["curiosity"], ()),
        (None, ("TREAT",)),
    ],
)
def test_a_purpose_is_read_however_the_provider_writes_it(
    provider: OpenIdProvider, stated: Any, purposes: tuple[str, ...]
) -> None:
    token = provider.token("ito", FHIR, extensions={"ihe_iua": {"purpose_of_use": stated}})

    assert checked(provider, token).purposes == purposes


@pytest.mark.parametrize(
    ("claim", "name"),
    [(" Dr\tJürgen\n\x1b\u202eÖz ", "Dr Jürgen Öz"), ("x" * 300, "x" * 200), (["Ito"], ""), (None, "")],
)
def test_a_name_is_one_line_and_never_keeps_somebody_out(provider: OpenIdProvider, claim: object, name: str) -> None:
    assert checked(provider, provider.token("ito", FHIR, name=claim)).name == name


def test_tokens_as_other_providers_write_them_are_read(provider: OpenIdProvider) -> None:
    other = {"scope": None, "scp": ["user/*.read"], "client_id": None, "azp": "ehr-2", "aud": [FHIR, "account"]}
    now_s = int(time.time())
    times = {"iat": now_s + 0.5, "exp": now_s + 300.25, "jti": None, "typ": "Bearer", "nonce": "n"}
    full = "https://ehr.south.example/r4/Practitioner/17"

    token = provider.token("ito", FHIR, header={"typ": "JWT", "x-own": "1"}, fhirUser=full, **other, **times)
    login = checked(provider, token)

    assert (login.scopes, login.client, login.expires_s) == (("user/*.read",), "ehr-2", now_s + 300)
    assert len(login.token_id) == 64


@pytest.mark.parametrize("algorithm", ["RS256", "RS384", "RS512", "PS256", "EdDSA"])
def test_other_algorithms_that_providers_use_verify(provider: OpenIdProvider, algorithm: str) -> None:
    about = {"kid": algorithm}
    is_rsa = algorithm[1] == "S"
    key = RSAKey.generate_key(2048, about) if is_rsa else OKPKey.generate_key("Ed25519", about)
    signing = algorithm if is_rsa else "Ed25519"
    token = provider.token("ito", FHIR, key=key, header={"alg": signing})

    login = check_token(token, KeySet([key]), rules_of(provider), time.time())

    assert login.subject == "staff-ito"


def test_a_key_set_is_read_without_the_keys_that_cannot_verify() -> None:
    good = new_key("good").as_dict(private=False)
    weak = {"kty": "RSA", "n": "AQAB", "e": "AQAB", "kid": "weak"}
    others = [{"kty": "oct", "k": "c2VjcmV0"}, good | {"use": "enc"}, {"kty": "EC", "crv": "P-256"}, {"kty": "new"}, 7]

    keys = parse_jwks(msgspec.json.encode({"keys": [*others, weak, good]}))

    assert [key.kid for key in keys] == ["good"]


@pytest.mark.parametrize("data", [b"", b"[]", b"{}", b'{"keys": {}}', b'{"keys": []}', b"<html>", b"\xff"])
def test_what_is_no_key_set_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match="JWK set"):
        parse_jwks(data)


@pytest.mark.parametrize(
    ("scope", "is_granted"),
    [
        ("user/Observation.rs", True),
        ("user/*.r", True),
        ("user/*.read", True),
        ("user/Observation.*", True),
        ("user/Observation.s", False),
        ("user/Observation.write", False),
        ("user/Patient.rs", False),
        ("patient/Observation.rs", False),
        ("system/Observation.rs", False),
        ("user/Observation.rs?category=laboratory", False),
        ("user/Observation.", False),
        ("user/Observation.sr", False),
        ("openid", False),
    ],
)
def test_a_scope_grants_what_smart_says(scope: str, *, is_granted: bool) -> None:
    assert scope_permits_interaction(scope, "user", "Observation", "r") is is_granted
