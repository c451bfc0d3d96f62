"""Programs' tokens: each wrong request is refused for its own reason."""

import time
from base64 import urlsafe_b64encode
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from joserfc.jwk import ECKey, RSAKey

from node.hospital.sso.service_clients import (
    TOKEN_S,
    TOKENS_EACH_MAX,
    ServiceTokenIssuer,
    TokenRequestError,
    load_service_clients,
)
from node.hospital.sso.service_clients import ServiceClient as RegisteredProgram
from node.hospital.sso.tokens import TokenError, parse_jwks
from node.settings.config import ConfigError, ServiceClientSettings
from node.settings.home import Home
from tests.support.sso_hospital import LABORATORY, PROGRAM_KEY, SCOPES, TOKEN_URL, from_now, token_form

KEYS = parse_jwks(msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=False)]}))


class Clock:
    def __init__(self) -> None:
        self.now_s = time.time()

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def programs(clock: Clock) -> ServiceTokenIssuer:
    known = {name: RegisteredProgram(KEYS, scopes) for name, scopes in SCOPES.items()}
    return ServiceTokenIssuer(known, TOKEN_URL, clock)


def form(content: dict[str, str]) -> bytes:
    return urlencode(content).encode()


def refusal(programs: ServiceTokenIssuer, body: bytes) -> tuple[str, str]:
    with pytest.raises(TokenRequestError) as refused:
        programs.issue(body)
    return refused.value.code, str(refused.value)


def test_a_program_that_proves_who_it_is_gets_a_token_for_minutes(programs: ServiceTokenIssuer, clock: Clock) -> None:
    issued = programs.issue(form(token_form()))
    login = programs.find(issued.access_token)

    assert login is not None
    assert (login.client, login.scopes) == (LABORATORY, SCOPES[LABORATORY])
    assert (issued.expires_in, issued.scope) == (TOKEN_S, "system/Patient.crs system/*.cu")
    clock.now_s += TOKEN_S
    with pytest.raises(TokenError) as expired:
        programs.find(issued.access_token)
    assert expired.value.code == "token.expired"
    assert programs.find("") is None


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        pytest.param({"iss": "stranger", "sub": "stranger"}, "gateway.programs", id="nobody registered"),
        pytest.param({"sub": "somebody"}, "gateway.programs", id="for another subject"),
        pytest.param({"aud": "https://elsewhere.example/token"}, "aud must be", id="for another server"),
        pytest.param({"exp": 3600}, "at most 300 s", id="valid for an hour"),
        pytest.param({"exp": None}, "at most 300 s", id="valid for ever"),
        pytest.param({"exp": -60}, "has expired", id="expired"),
        pytest.param({"nbf": 200}, "not valid yet", id="not valid yet"),
        pytest.param({"jti": None}, "no jti", id="without a number"),
        pytest.param({"iat": -60}, "before this node started", id="from before the start"),
        pytest.param({"iat": None, "exp": 100}, "before this node started", id="of unknown age after the start"),
        pytest.param({"iat": "now"}, "cannot be read", id="a time that is no number"),
        pytest.param({"key": RSAKey.generate_key(2048)}, "signature", id="signed by a stranger"),
    ],
)
def test_an_assertion_that_breaks_a_rule_is_refused_for_its_own_reason(
    programs: ServiceTokenIssuer, claims: dict[str, Any], reason: str
) -> None:
    code, detail = refusal(programs, form(token_form(**from_now(claims))))

    assert code == "invalid_client"
    assert reason in detail


@pytest.mark.parametrize(
    ("changed", "code"),
    [
        ({"grant_type": "authorization_code"}, "unsupported_grant_type"),
        ({"grant_type": "password"}, "unsupported_grant_type"),
        ({"client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:saml2-bearer"}, "invalid_client"),
        ({"client_assertion": ""}, "invalid_client"),
        ({"scope": "system/AuditEvent.rs"}, "invalid_scope"),
        ({"scope": "system/*.cruds"}, "invalid_scope"),
        ({"scope": "system/AuditEvent.c __declare-treatments"}, "invalid_scope"),
        ({"scope": "user/*.c"}, "invalid_scope"),
        ({"scope": ""}, "invalid_scope"),
    ],
)
def test_a_request_for_a_token_that_is_wrong_has_the_code_of_oauth(
    programs: ServiceTokenIssuer, changed: dict[str, str], code: str
) -> None:
    assert refusal(programs, form(token_form() | changed))[0] == code


@pytest.mark.parametrize(
    ("header", "signature", "reason"),
    [
        ({"alg": "none"}, "", "must be signed with one of"),
        ({"alg": "HS256", "kid": "program-1"}, "AAAA", "must be signed with one of"),
        ({"alg": "RS384", "kid": "program-2"}, "AAAA", "no known key"),
        ({"alg": "RS384", "kid": "program-1"}, "AAAA", "signature is not valid"),
    ],
)
def test_an_assertion_without_the_signature_of_a_registered_key_proves_nothing(
    programs: ServiceTokenIssuer, header: dict[str, str], signature: str, reason: str
) -> None:
    claims = token_form()["client_assertion"].split(".")[1]
    start = urlsafe_b64encode(msgspec.json.encode(header)).rstrip(b"=").decode()

    code, detail = refusal(programs, form(token_form() | {"client_assertion": f"{start}.{claims}.{signature}"}))

    assert code == "invalid_client"
    assert reason in detail


def test_a_program_may_leave_out_the_default_port_of_the_token_address(clock: Clock) -> None:
    known = {LABORATORY: RegisteredProgram(KEYS, SCOPES[LABORATORY])}
    programs = ServiceTokenIssuer(known, "https://north.example:443/services/token", clock)

    for host in ("north.example", "north.example:443"):
        issued = programs.issue(form(token_form(aud=f"https://{host}/services/token")))
        assert programs.find(issued.access_token) is not None


def test_an_assertion_serves_once(programs: ServiceTokenIssuer) -> None:
    body = form(token_form())
    programs.issue(body)

    assert refusal(programs, body) == (
        "invalid_client",
        "client_assertion: it was used before: sign a new one, with another jti",
    )


def test_what_is_no_form_or_says_something_twice_is_an_invalid_request(programs: ServiceTokenIssuer) -> None:
    twice = form(token_form()) + b"&scope=system/*.c"

    assert [refusal(programs, body)[0] for body in (b'{"grant_type": 1}', b"\xff=1", twice)] == ["invalid_request"] * 3


def test_only_the_scopes_that_the_operator_registered_are_granted(programs: ServiceTokenIssuer) -> None:
    issued = programs.issue(form(token_form(scope="system/Observation.c system/AuditEvent.rs system/Patient.read")))

    assert issued.scope == "system/Observation.c system/Patient.read"


def test_a_program_that_asks_without_end_is_told_to_use_the_tokens_that_it_has(programs: ServiceTokenIssuer) -> None:
    programs._used = {(LABORATORY, str(number)): time.time() + 300 for number in range(TOKENS_EACH_MAX)}

    assert refusal(programs, form(token_form()))[0] == "temporarily_unavailable"
    assert programs.issue(form(token_form("audit"))).expires_in == TOKEN_S


@pytest.mark.parametrize("key_file", ["PEM", "JWK set"])
def test_a_program_whose_key_has_no_name_chooses_its_own(tmp_path: Path, clock: Clock, key_file: str) -> None:
    unnamed = {name: value for name, value in PROGRAM_KEY.as_dict(private=False).items() if name != "kid"}
    content = PROGRAM_KEY.as_pem(private=False) if key_file == "PEM" else msgspec.json.encode({"keys": [unnamed]})
    (tmp_path / "key").write_bytes(content)
    loaded = load_service_clients(
        Home(tmp_path), {LABORATORY: ServiceClientSettings(keys="key", scopes=("system/*.cu",))}
    )
    programs = ServiceTokenIssuer(loaded, TOKEN_URL, clock)
    other = RSAKey.generate_key(2048, {"kid": PROGRAM_KEY.kid})

    assert PROGRAM_KEY.kid != PROGRAM_KEY.thumbprint()
    assert programs.issue(form(token_form())).scope == "system/*.cu"
    assert refusal(programs, form(token_form(key=other)))[0] == "invalid_client"


def test_keys_are_read_as_a_key_set_or_as_pem(tmp_path: Path) -> None:
    key = ECKey.generate_key("P-384")
    pem = key.public_key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (tmp_path / "key.pem").write_bytes(pem)
    (tmp_path / "keys.json").write_bytes(msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=False)]}))
    settings = {name: ServiceClientSettings(keys=name, scopes=("system/*.c",)) for name in ("key.pem", "keys.json")}

    loaded = load_service_clients(Home(tmp_path), settings)

    assert [[each.key_type for each in program.keys] for program in loaded.values()] == [["EC"], ["RSA"]]


@pytest.mark.parametrize(
    ("content", "scopes", "reason"),
    [
        (None, ("system/*.c",), "No such file"),
        (b"nothing", ("system/*.c",), "neither a JWK set nor a public key"),
        (msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=True)]}), ("system/*.c",), "private key"),
        (PROGRAM_KEY.as_pem(private=True), ("system/*.c",), "private key"),
        (msgspec.json.encode({"keys": []}), ("system/*.c",), "no key"),
        (msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=False)]}), ("user/*.c",), "SMART scope"),
        (msgspec.json.encode({"keys": [PROGRAM_KEY.as_dict(private=False)]}), ("everything",), "SMART scope"),
    ],
)
def test_a_program_that_cannot_be_registered_is_an_error_in_the_settings(
    tmp_path: Path, content: bytes | None, scopes: tuple[str, ...], reason: str
) -> None:
    if content is not None:
        (tmp_path / "keys").write_bytes(content)

    with pytest.raises(ConfigError, match=reason) as error:
        load_service_clients(Home(tmp_path), {"lab": ServiceClientSettings(keys="keys", scopes=scopes)})

    assert (error.value.field or "").startswith("gateway.programs.lab")
