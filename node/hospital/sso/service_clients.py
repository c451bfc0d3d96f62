"""Issues tokens to the hospital's service clients (``gateway.programs``), and tells them from users' tokens.

A *service client* is a program that acts without a person, such as a laboratory's interface. It follows SMART Backend
Services: it signs an *assertion*, a short-lived JWT, with its own key, and gets a token for five minutes.

* Tokens are random, and only this node's memory has them. After a restart, clients must request new ones.
* Each assertion counts once, so that nobody can replay one. The node forgets the used ones when it stops, so it refuses
  an assertion that may be older than its start.
* A token has those of the requested *scopes* that the client's settings cover. One of the ``NAMED_SCOPES``, such as for
  declaring treatments, must be listed itself. Otherwise a laboratory that may store records could open other charts.

Example: a client may have ``system/*.c``, and requests ``system/Observation.c system/Patient.r``. Its token has only
the first scope. With only the second in its request, it would get ``invalid_scope``.
"""

import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import parse_qsl

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, KeySet, OKPKey, RSAKey

from node.hospital.sso.provider import LoginCredential, ProviderMetadataCache
from node.hospital.sso.schemas import NAMED_SCOPES, IssuedToken, is_smart_scope, scope_permits_interaction
from node.hospital.sso.tokens import (
    LEEWAY_S,
    RegisteredClaims,
    TokenError,
    VerifiedUserLogin,
    audience_matches,
    decode_claims,
    parse_jwks,
    parse_unverified_jwt,
    verify_signature,
)
from node.settings.config import ConfigError, ServiceClientSettings
from node.settings.home import Home

TOKEN_S = 300
ASSERTION_S_MAX = 300
TOKENS_EACH_MAX = 1000
KEY_FILE_BYTES_MAX = 64 * 1024
_JWT_BEARER = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
_ACTS = "cruds"
_TOKEN_BYTES = 32
_ISSUED = "caretrace_"
"""The prefix of a service client's token. It distinguishes an expired one from a provider's opaque token."""


class TokenRequestError(Exception):
    """A token request is refused; ``code`` is an error code of OAuth (RFC 6749, 5.2)."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


@dataclass(frozen=True, slots=True)
class ServiceClient:
    """A service client in the settings: its public keys, and the scopes that its tokens may have."""

    keys: KeySet
    scopes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ServiceClientLogin:
    """A service client with a valid token."""

    client: str
    token_id: str
    scopes: tuple[str, ...]
    expires_s: int


class ServiceTokenIssuer:
    """Issues tokens to service clients, and finds the client for a token."""

    def __init__(
        self, service_clients: Mapping[str, ServiceClient], token_url: str, wall_s: Callable[[], float]
    ) -> None:
        """Accept assertions with the audience ``token_url``; ``wall_s`` is this machine's clock."""
        self._service_clients = service_clients
        self._token_url = token_url
        self._wall_s = wall_s
        self._since_s = int(wall_s())
        self._used: dict[tuple[str, str], float] = {}
        self._issued: dict[str, ServiceClientLogin] = {}

    def find(self, token: str) -> ServiceClientLogin | None:
        """Return the service client that a token belongs to; None for any other kind of token.

        Raises:
            TokenError: it has expired, or this node has not issued it.
        """
        found = self._issued.get(token)
        if found and self._wall_s() < found.expires_s:
            return found
        if token.startswith(_ISSUED):
            detail = f"the client's token has expired, or is from another node; get a new one at {self._token_url}"
            raise TokenError("token.expired", detail)
        return None

    def issue(self, body: bytes) -> IssuedToken:
        """Issue a token for a service client's request, which is a form.

        Raises:
            TokenRequestError: the client does not prove its identity, or may not have these scopes.
        """
        form = _read_form(body)
        if form.get("grant_type") != "client_credentials":
            detail = "grant_type must be client_credentials; people log in at the hospital's provider"
            raise TokenRequestError("unsupported_grant_type", detail)
        if form.get("client_assertion_type") != _JWT_BEARER:
            raise TokenRequestError("invalid_client", f"client_assertion_type must be {_JWT_BEARER}")
        try:
            name = self._check(form.get("client_assertion", ""))
        except TokenError as error:
            raise TokenRequestError("invalid_client", f"client_assertion: {error}") from None
        scopes = _granted(form.get("scope", ""), self._service_clients[name].scopes)
        now_s = int(self._wall_s())
        self._issued = {token: login for token, login in self._issued.items() if login.expires_s > now_s}
        token = _ISSUED + secrets.token_urlsafe(_TOKEN_BYTES)
        self._issued[token] = ServiceClientLogin(name, secrets.token_hex(16), scopes, now_s + TOKEN_S)
        return IssuedToken(access_token=token, token_type="bearer", expires_in=TOKEN_S, scope=" ".join(scopes))  # noqa: S106 - a type

    def _check(self, assertion: str) -> str:
        """Return the client that has signed an assertion. Each assertion can be used once."""
        signed = parse_unverified_jwt(assertion)
        claims = decode_claims(signed.payload, RegisteredClaims)
        service_client = self._service_clients.get(claims.iss)
        if service_client is None or claims.sub != claims.iss:
            raise _invalid_client("iss and sub must both be the name of a client in gateway.programs")
        verify_signature(signed, service_client.keys)
        if not audience_matches((self._token_url,), claims.aud):
            raise _invalid_client(f"aud must be {self._token_url}")
        now_s = self._wall_s()
        if claims.exp is None or claims.exp > now_s + ASSERTION_S_MAX + LEEWAY_S:
            raise _invalid_client(f"exp must be at most {ASSERTION_S_MAX} s ahead")
        if now_s > claims.exp + LEEWAY_S:
            raise _invalid_client("it has expired; compare the clocks")
        if max(claims.iat or 0, claims.nbf or 0) > now_s + LEEWAY_S:
            raise _invalid_client("it is not valid yet; compare the clocks")
        self._mark_used(claims.iss, claims.jti, claims.exp, claims.iat)
        return claims.iss

    def _mark_used(self, name: str, jti: str, expires_s: float, made_s: float | None) -> None:
        """Mark an assertion as used. Attack: somebody who has seen it sends it again."""
        earliest_s = expires_s - ASSERTION_S_MAX - LEEWAY_S if made_s is None else made_s
        if earliest_s < self._since_s:
            # This node does not know which assertions were used before it started.
            raise _invalid_client("it may be from before this node started: sign a new one, with iat")
        if not jti:
            raise _invalid_client("it has no jti")
        now_s = self._wall_s()
        self._used = {used: until_s for used, until_s in self._used.items() if until_s >= now_s}
        if (name, jti) in self._used:
            raise _invalid_client("it was used before: sign a new one, with another jti")
        if sum(used[0] == name for used in self._used) >= TOKENS_EACH_MAX:
            detail = f"{name} has asked for {TOKENS_EACH_MAX} tokens within minutes; use those that are valid"
            raise TokenRequestError("temporarily_unavailable", detail)
        self._used[name, jti] = expires_s + LEEWAY_S


def _invalid_client(detail: str) -> TokenRequestError:
    return TokenRequestError("invalid_client", f"client_assertion: {detail}")


def _read_form(body: bytes) -> dict[str, str]:
    try:
        pairs = parse_qsl(body.decode(), keep_blank_values=True, strict_parsing=True, max_num_fields=32)
    except ValueError:
        raise TokenRequestError(
            "invalid_request", "the body is not an application/x-www-form-urlencoded form"
        ) from None
    if len(dict(pairs)) != len(pairs):
        raise TokenRequestError("invalid_request", "a parameter is given twice")
    return dict(pairs)


def _granted(requested: str, registered: tuple[str, ...]) -> tuple[str, ...]:
    """Return those requested scopes that the client may have."""
    scopes = tuple(dict.fromkeys(each for each in requested.split() if _is_covered(each, registered)))
    if not scopes:
        raise TokenRequestError("invalid_scope", f"this service client may request only {' '.join(registered)}")
    return scopes


def _is_covered(scope: str, registered: tuple[str, ...]) -> bool:
    # Attack: a laboratory that may store records asks for more, and opens other hospitals' records or forges accesses.
    if scope in NAMED_SCOPES:
        return scope in registered
    if not is_smart_scope(scope):
        return False
    kind = scope.partition("/")[2].partition(".")[0]
    acts = [act for act in _ACTS if scope_permits_interaction(scope, "system", kind, act)]
    return bool(acts) and all(
        any(scope_permits_interaction(each, "system", kind, act) for each in registered) for act in acts
    )


def load_service_clients(home: Home, settings: Mapping[str, ServiceClientSettings]) -> dict[str, ServiceClient]:
    """Read the keys of the service clients in the settings.

    Raises:
        ConfigError: a file cannot be read or is not a public key, or a scope is not valid for service clients.
    """
    return {name: _load_client(home, name, each) for name, each in settings.items()}


def _load_client(home: Home, name: str, settings: ServiceClientSettings) -> ServiceClient:
    field = f"gateway.programs.{name}"
    for scope in settings.scopes:
        if scope not in NAMED_SCOPES and not (is_smart_scope(scope) and scope.startswith("system/")):
            detail = f"{field}.scopes: {scope!r} is not a SMART scope for service clients, such as system/*.c"
            raise ConfigError("config.invalid", detail, f"{field}.scopes")
    path = home.resolve(settings.keys)
    try:
        with path.open("rb") as file:
            return ServiceClient(_read_public(file.read(KEY_FILE_BYTES_MAX)), settings.scopes)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise ConfigError("config.invalid", f"{field}.keys: {path}: {reason}", f"{field}.keys") from None


def _read_public(data: bytes) -> KeySet:
    is_jwks = data.lstrip()[:1] == b"{"
    if b"PRIVATE KEY" in data or (is_jwks and any(key.is_private for key in parse_jwks(data))):
        raise ValueError("this is a private key, which only the service client may have; use its public key")
    if is_jwks:
        return parse_jwks(data)
    try:
        key = load_pem_public_key(data)
    except ValueError, JoseError:
        raise ValueError("this is neither a JWK set nor a public key as PEM") from None
    kind: type[RSAKey | ECKey | OKPKey]
    if isinstance(key, RSAPublicKey):
        kind = RSAKey
    elif isinstance(key, EllipticCurvePublicKey):
        kind = ECKey
    else:
        kind = OKPKey
    return KeySet([kind.import_key(data)])


# --- Whose token it is ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class BearerAuthenticator:
    """Checks tokens. Without a ``provider``, only service clients can have one."""

    provider: ProviderMetadataCache | None
    token_issuer: ServiceTokenIssuer

    async def find_login(
        self, header: str, *, is_id_token: bool = False, access_token: str = ""
    ) -> VerifiedUserLogin | ServiceClientLogin:
        """Return the person or service client whose token is in a request's ``Authorization`` header.

        ``is_id_token``: the pages for staff say that they send the ID token of their client. The
        ``access_token`` of the same login then is used for the provider's userinfo.

        Raises:
            TokenError: the token is missing or not valid.
            ProviderError: the provider's keys are not known.
        """
        scheme, _, token = header.partition(" ")
        if scheme.lower() != "bearer" or not token.strip():
            raise TokenError("token.missing", "requests need an access token: Authorization: Bearer ...")
        if service_client := self.token_issuer.find(token.strip()):
            return service_client
        if self.provider is None:
            raise TokenError(
                "token.issuer", "people cannot log in here: config.toml names no provider (gateway.issuer)"
            )
        return await self.provider.check(LoginCredential(token.strip(), is_id_token, access_token))


def has_scope_for(login: VerifiedUserLogin | ServiceClientLogin, resource_type: str, interactions: str) -> bool:
    """Tell whether a login's scopes grant one of these interactions on a FHIR type; without a type, on any."""
    context = "user" if isinstance(login, VerifiedUserLogin) else "system"
    return any(
        scope_permits_interaction(scope, context, resource_type or scope.partition("/")[2].partition(".")[0], act)
        for scope in login.scopes
        if scope not in NAMED_SCOPES
        for act in interactions
    )
