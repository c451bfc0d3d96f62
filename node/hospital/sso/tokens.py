"""Checks the tokens that the hospital's OpenID provider gives to people.

Keys, rules and time are parameters, so that each rule can be tested without a provider. ``check_token`` checks issuer,
signature, kind, audience, lifetime and person, in this order. A token's *claims* are the fields that the provider
signs.

* An *access token* is for the gateway, and has the scopes that an application may use. An *ID token* only says who has
  logged in, and every application of that person has one. So it counts only for the client of the *pages* for staff,
  and never as an access token. Many providers do not mark the kind, so the claims must tell.
* Only algorithms with public keys count. The exception is an ID token that is signed with the secret of the pages'
  client. The gateway knows that secret too, and could invent a person. So person and roles then come only from
  *userinfo*: the provider's own response about the login.
* Nothing here can learn that a token was revoked, so its lifetime is limited.
* The settings map the provider's roles and groups to a role on the ledger. The first of the settings that fits counts.
  A token without one is still valid, and callers decide what it may do.

Example: the settings map ``doctors`` to ``physician``. A valid token with the roles ``staff`` and ``doctors`` gives a
login with the role ``physician``. It states no purpose of use, so its purpose is ``TREAT``.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, override

import msgspec
from joserfc.errors import JoseError, UnsupportedAlgorithmError
from joserfc.jwk import Key, KeySet, OctKey, import_key
from joserfc.jws import CompactSignature, JWSRegistry, extract_compact, validate_compact
from msgspec.structs import replace

from caretrace.protocol.codes import PURPOSES
from caretrace.protocol.dates import parse_iso_time
from node.settings.config import without_default_port

ALGORITHMS = ("ES256", "ES384", "RS256", "RS384", "RS512", "PS256", "EdDSA", "Ed25519")
_SECRET_BYTES_MIN = {"HS256": 32, "HS384": 48, "HS512": 64}
"""The algorithms that sign with the client's secret, and its least length (OpenID Connect Core, 16.19)."""
LEEWAY_S = 30
PAGES_SCOPES = ("user/*.rs", "user/Consent.c")
BY_PERSON = "sub"
"""The ``role_claim`` for a provider that states no roles. The settings then give roles to single people."""
USUAL_PURPOSE = "TREAT"
KEYS_MAX = 64
FRESH_LOGIN_S = 300
"""The maximum age of a login for an emergency, and for a signature in the hospital's name."""
NAME_LENGTH_MAX = 200
# A key of 2048 bits has 342 characters of base64.
_RSA_LENGTH_MIN = 340
_PRACTITIONER = re.compile(r"(?:.*/)?Practitioner/[A-Za-z0-9.-]{1,64}")
# Only ID tokens have these claims (OpenID Connect Core, 2 and 3.3.2.11).
_OF_ID_TOKENS = {"nonce", "at_hash", "c_hash"}
_ID_TOKEN_TYPES = ("jwt", "jose", "id_token+jwt", "")
_ACCESS_TOKEN = "at+jwt"  # noqa: S105 - a media type
# Keycloak gives all its tokens the same header, and tells them apart by a claim.
_OTHER_KINDS = ("refresh", "offline", "logout")


class TokenError(Exception):
    """A token that the node does not accept; ``code`` is stable, such as ``token.expired``."""

    def __init__(self, code: str, detail: str, retry_after_s: int | None = None) -> None:
        """Name the rule, and what is wrong. With ``retry_after_s``, the same token may be accepted later."""
        super().__init__(detail)
        self.code = code
        self.retry_after_s = retry_after_s


class ScopeError(TokenError):
    """A valid token that does not permit the request."""


class UserinfoRequiredError(TokenError):
    """An ID token that counts only together with the provider's userinfo."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UserTokenRules:
    """What people's tokens must say. ``presets`` makes these rules from the settings.

    Access tokens may name one of ``other_issuers``. ``roles`` maps the provider's roles to the ledger's, and ``scopes``
    its scopes to those of SMART. Without ``role_claims``, roles are where SMART servers and IHE IUA put them.
    """

    issuer: str
    other_issuers: tuple[str, ...]
    audiences: tuple[str, ...]
    types: tuple[str, ...]
    lifetime_s: int
    person_claim: str
    role_claims: tuple[str, ...]
    roles: Mapping[str, str]
    scopes: Mapping[str, str]
    requires_practitioner: bool
    pages_client: str
    pages_ask_for_scopes: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedUserLogin:
    """A person's login, from a valid token. Times are in seconds since 1970.

    ``roles`` are those that the provider states. ``role`` is empty if the settings have none of them.
    ``no_roles`` says what the token has instead, if it states none.
    """

    issuer: str
    subject: str
    client: str
    token_id: str
    scopes: tuple[str, ...]
    fhir_user: str
    role: str
    roles: tuple[str, ...]
    purposes: tuple[str, ...]
    expires_s: int
    logged_in_s: int | None
    acr: str
    name: str = ""
    no_roles: str = ""


class RegisteredClaims(msgspec.Struct, frozen=True, kw_only=True):
    """The claims that any JWT may have (RFC 7519, section 4.1)."""

    iss: str = ""
    sub: str = ""
    aud: str | tuple[str, ...] = ()
    exp: int | float | None = None
    iat: int | float | None = None
    nbf: int | float | None = None
    jti: str = ""


class Claims(RegisteredClaims, frozen=True, kw_only=True):
    """The claims that the node reads, beside those that the settings name."""

    typ: str = ""
    client_id: str = ""
    azp: str = ""
    appid: str = ""
    nonce: Any = None
    scope: str | tuple[str, ...] = ""
    scp: str | tuple[str, ...] = ""
    fhir_user: str = msgspec.field(default="", name="fhirUser")
    extensions: Any = None
    auth_time: int | float | str | None = None
    acr: str | int = ""
    name: Any = None
    elsewhere: Any = msgspec.field(default=None, name="_claim_names")

    @property
    def client(self) -> str:
        """The application that has asked for the token. AD FS, and version 1 of Entra ID, call it ``appid``."""
        return self.client_id or self.azp or self.appid

    @property
    def logged_in_s(self) -> int | None:
        """When the person logged in; None if the token does not say it. AD FS writes a date, and some providers 0.

        Raises:
            TokenError: it is a text, but no time.
        """
        if not isinstance(self.auth_time, str):
            return int(self.auth_time or 0) or None
        with suppress(ValueError):
            return int(self.auth_time) or None
        with suppress(ValueError):
            if (moment := parse_iso_time(self.auth_time)).tzinfo:
                return int(moment.timestamp())
        raise TokenError("token.malformed", "auth_time is neither seconds since 1970 nor a date with a time zone")


class _Registry(JWSRegistry):
    """Permits only ``ALGORITHMS``: never ``none``, and none with a shared secret."""

    @override
    def get_alg(self, name: str) -> Any:
        if name not in ALGORITHMS:
            raise UnsupportedAlgorithmError(name)
        return self.algorithms[name]


# Unknown headers are ignored unless they are critical (RFC 7515, 4).
_REGISTRY = _Registry(strict_check_header=False)
_SECRET_REGISTRY = JWSRegistry(algorithms=list(_SECRET_BYTES_MIN), strict_check_header=False)


def check_token(
    token: str,
    keys: KeySet,
    rules: UserTokenRules,
    now_s: float,
    *,
    is_id_token: bool = False,
    userinfo: bytes = b"",
    secret: str = "",
) -> VerifiedUserLogin:
    """Return the login that an access token proves, or an ID token for the pages' client.

    ``userinfo`` is the provider's response about the same person. It then states their roles and name. ``secret`` is
    that of the pages' client, if the provider signs ID tokens with it.

    Raises:
        TokenError: the token is not valid. After ``token.unknown_key`` or ``token.signature``, try newer keys.
    """
    found = UserTokenValidator(token, rules, is_id_token=is_id_token, userinfo=userinfo)
    found.check_issuer()
    found.check_signature(keys, secret)
    found.check_kind()
    found.check_audience()
    expires_s = found.expiry(now_s)
    subject = found.person()
    fhir_user = found.practitioner()
    roles = found.roles()
    return VerifiedUserLogin(
        issuer=rules.issuer,
        subject=subject,
        client=found.client,
        # Without a jti, the digest identifies the token, because each one has its own signature.
        token_id=found.claims.jti or sha256(token.encode()).hexdigest(),
        scopes=found.scopes(),
        fhir_user=fhir_user,
        role=next((role for name, role in rules.roles.items() if name in roles), ""),
        roles=roles,
        purposes=_purposes(_iua(found.claims.extensions)),
        expires_s=expires_s,
        logged_in_s=found.claims.logged_in_s,
        acr=str(found.claims.acr),
        name=found.name,
        no_roles="" if roles else found.explain_missing_roles(),
    )


class UserTokenValidator:
    """A person's token, read by the rules. Each method applies one rule, and raises ``TokenError`` if it is broken.

    Only ``check_token`` applies all of them.
    """

    def __init__(self, token: str, rules: UserTokenRules, *, is_id_token: bool, userinfo: bytes = b"") -> None:
        """Parse a token, and the provider's ``userinfo`` about its person."""
        self.signed = parse_unverified_jwt(token)
        self.claims = decode_claims(self.signed.payload, Claims)
        self.fields = decode_claims(self.signed.payload, dict[str, Any])
        self.client = self.claims.client or (rules.pages_client if is_id_token else "")
        self._profile = _userinfo_of(self.claims.sub, userinfo) if userinfo else self.fields
        self.uses_secret = is_id_token and str(self.signed.headers().get("alg")) in _SECRET_BYTES_MIN
        if self.uses_secret:
            # Attack: the gateway knows that secret too, and invents a person or a role. So only userinfo states them.
            self._profile = self._profile if userinfo else {}
            practitioner = sanitise_claim_text(self._profile.get("fhirUser"))
            extensions = self._profile.get("extensions")
            self.claims = replace(self.claims, name=None, fhir_user=practitioner, extensions=extensions)
        self.name = sanitise_claim_text(self.claims.name) or sanitise_claim_text(self._profile.get("name"))
        self._rules = rules
        self._is_id_token = is_id_token
        self._is_of_pages = bool(self.client) and self.client == rules.pages_client

    def check_issuer(self) -> None:
        """Require the hospital's provider."""
        if self.claims.iss not in (self._rules.issuer, *(() if self._is_id_token else self._rules.other_issuers)):
            raise TokenError("token.issuer", f"the token is not from {self._rules.issuer}")

    def check_signature(self, keys: KeySet, secret: str) -> None:
        """Require one of the provider's keys, or for an ID token the client's secret (OpenID Connect Core, 3.1.3.7)."""
        if not self.uses_secret:
            verify_signature(self.signed, keys)
            return
        algorithm = self.signed.headers()["alg"]
        how = f"the ID token is signed with the client's secret ({algorithm})"
        least = _SECRET_BYTES_MIN[algorithm]
        if not secret:
            raise TokenError("token.algorithm", f"{how}, which the node does not have (gateway.id_token_secret)")
        if len(secret.encode()) < least:
            raise TokenError("token.algorithm", f"{how}, which must then have at least {least} characters")
        if len(_listed(self.claims.aud)) > 1:
            raise TokenError("token.audience", f"{how}, so it must be for this client alone (aud)")
        if not _has_signed(OctKey.import_key(secret), self.signed, _SECRET_REGISTRY):
            raise TokenError("token.signature", "the ID token is not signed with the secret in gateway.id_token_secret")

    def check_kind(self) -> None:
        """Refuse the provider's other tokens, such as the ID tokens that every application of the person has.

        RFC 9068 requires the type ``at+jwt``. Many providers send ``JWT`` or no type, so then the claims must tell.
        """
        stated = _media_type(str(self.signed.headers().get("typ", "")))
        kind = self.claims.typ.lower()
        if self._is_id_token:
            if stated not in _ID_TOKEN_TYPES or kind not in ("", "id") or "events" in self.fields:
                raise TokenError("token.type", "this is not an ID token")
            return
        if stated not in map(_media_type, self._rules.types):
            detail = (
                f"the token has the type {stated[:40]!r} (typ), which gateway.token_types in config.toml does not list"
            )
            raise TokenError("token.type", detail)
        if stated == _ACCESS_TOKEN:
            return
        # Older releases of Keycloak also put the nonce into access tokens, which they mark as "Bearer".
        marks = self.fields.keys() & _OF_ID_TOKENS - ({"nonce"} if kind == "bearer" else set())
        if kind == "id" or marks:
            raise TokenError("token.id_token", "this is an ID token; an access token is required")
        if kind in _OTHER_KINDS or "events" in self.fields:
            raise TokenError("token.type", "this is a token for refreshing or logging out; an access token is required")

    def check_audience(self) -> None:
        """Require that an access token is for the gateway, and an ID token for its pages."""
        if self._is_id_token and not self._is_of_pages:
            raise TokenError("token.client", "only the pages' client (gateway.client_id) can use an ID token")
        wanted = (self.client,) if self._is_id_token else self._rules.audiences
        if not audience_matches(wanted, self.claims.aud):
            stated = ", ".join(_listed(self.claims.aud)) or "nobody"
            raise TokenError("token.audience", f"the token is for {stated}, not {' or '.join(wanted)}")

    def expiry(self, now_s: float) -> int:
        """Return until when the token counts. The pages renew an ID token that lasts too long, so it is not refused."""
        claims = self.claims
        most_s = self._rules.lifetime_s
        if claims.exp is None or claims.iat is None:
            raise TokenError("token.lifetime", "the token does not say from when to when it is valid (iat, exp)")
        if claims.exp > claims.iat + most_s and not self._is_id_token:
            detail = f"the token is valid for more than {most_s // 60} minutes (gateway.token_minutes)"
            raise TokenError("token.lifetime", detail)
        expires_s = min(claims.exp, claims.iat + most_s)
        if now_s > expires_s + LEEWAY_S:
            raise TokenError("token.expired", "the token has expired; log in again or refresh it")
        if max(claims.iat, claims.nbf or 0) > now_s + LEEWAY_S:
            detail = "the token is not valid yet; compare the clocks of node and provider"
            raise TokenError("token.not_yet_valid", detail)
        return int(expires_s)

    def person(self) -> str:
        """Return what identifies the person at the provider.

        It includes the name of any claim but ``sub``. So a changed setting never gives somebody a colleague's key.
        """
        if self.uses_secret and not self._profile:
            raise UserinfoRequiredError("token.subject", "the provider's userinfo has not confirmed who is logged in")
        name = self._rules.person_claim
        value = _claim(self._profile if self.uses_secret else self.fields, name)
        if type(value) not in (str, int) or not str(value).strip():
            raise TokenError("token.subject", f"the token does not say who is logged in ({name})")
        return str(value) if name == "sub" else f"{name}={value}"

    def practitioner(self) -> str:
        """Return the person's Practitioner; empty if the token needs none, and names nobody else."""
        stated = self.claims.fhir_user
        # A service client that has a token of its own from the provider has no scopes of a user.
        is_optional = self._is_of_pages or (not self._rules.requires_practitioner and bool(self.scopes()))
        if not _PRACTITIONER.fullmatch(stated) and (stated or not is_optional):
            raise TokenError("token.not_practitioner", "the token does not name a Practitioner (fhirUser)")
        return stated

    def roles(self) -> tuple[str, ...]:
        """Return the roles and groups that the provider states."""
        stated = self._profile.get
        names = self._rules.role_claims
        usual = stated("caretrace_role") or stated("subject_role") or _iua(stated("extensions")).get("subject_role")
        return tuple(_codes([_claim(self._profile, name) for name in names] if names else usual))

    def explain_missing_roles(self) -> str:
        """Say where roles were looked for. Entra ID sends a link instead of more than 200 groups."""
        names = self._rules.role_claims or ("caretrace_role", "subject_role")
        elsewhere = self.claims.elsewhere
        linked = [name for name in names if isinstance(elsewhere, dict) and name in elsewhere]
        if linked:
            return f"only a link in place of {linked[0]}, as it does if they are too many for a token"
        return f"no role ({' or '.join(names)})"

    def scopes(self) -> tuple[str, ...]:
        """Return the token's SMART scopes. The pages have their own, unless they ask the provider for some."""
        if self._is_id_token or (self._is_of_pages and not self._rules.pages_ask_for_scopes):
            return PAGES_SCOPES
        stated = self.claims.scope or self.claims.scp
        names = stated.split() if isinstance(stated, str) else stated
        return tuple(scope for name in names for scope in self._rules.scopes.get(name, name).split())


def _userinfo_of(subject: str, userinfo: bytes) -> dict[str, Any]:
    """Attack: a colleague's access token gives somebody the colleague's roles (OpenID Connect Core, 5.3.2)."""
    try:
        fields = decode_claims(userinfo, dict[str, Any])
    except TokenError:
        raise TokenError(
            "token.malformed", "the provider's userinfo is not JSON; configure it to be unsigned"
        ) from None
    if not subject or fields.get("sub") != subject:
        raise TokenError("token.subject", "the provider's userinfo is about another person than the ID token (sub)")
    return fields


def _claim(fields: Any, name: str) -> Any:
    """Return a claim, or None. A dot leads into an object, unless it is part of a name, as in an address."""
    if not isinstance(fields, dict):
        return None
    if name in fields:
        return fields[name]
    inner = (_claim(fields[key], name[len(key) + 1 :]) for key in fields if name.startswith(f"{key}."))
    return next((each for each in inner if each is not None), None)


def audience_matches(accepted: Sequence[str], aud_claim: str | Sequence[str]) -> bool:
    """Tell whether the claim ``aud`` names one of ``accepted``. An address counts with or without its default port."""
    return not set(map(without_default_port, accepted)).isdisjoint(map(without_default_port, _listed(aud_claim)))


def _listed(claim: str | Sequence[str]) -> Sequence[str]:
    return (claim,) if isinstance(claim, str) else claim


def require_recent_login(login: VerifiedUserLogin, now_s: int, action: str, age_max_s: int = FRESH_LOGIN_S) -> None:
    """Check that a person has logged in just now. Attack: somebody uses an unlocked screen.

    Raises:
        ScopeError: the login is too old, or its time is unknown or in the future.
    """
    if login.logged_in_s is None or login.logged_in_s < now_s - age_max_s:
        detail = f"{action} needs a login within the last {age_max_s // 60} minutes (auth_time)"
        raise ScopeError("token.old_login", detail)
    if login.logged_in_s > now_s + LEEWAY_S:
        detail = f"{action} needs a recent login, but auth_time is in the future; the provider must state it in seconds"
        raise ScopeError("token.old_login", detail)


def sanitise_claim_text(claim: Any, length_max: int = NAME_LENGTH_MAX) -> str:
    """Return a provider's text on one line, as a staff list and a log accept it; empty if it is no text."""
    text = re.sub(r"[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]", " ", claim) if isinstance(claim, str) else ""
    return " ".join(text.split())[:length_max]


def parse_unverified_jwt(token: str) -> CompactSignature:
    """Parse a signed JWT without verifying its signature.

    Raises:
        TokenError: it is not a signed JWT.
    """
    try:
        return extract_compact(token.encode(), registry=_REGISTRY)
    except JoseError, ValueError, TypeError, RecursionError:
        detail = "this is not a signed JWT; the node cannot check a provider's opaque or encrypted tokens"
        raise TokenError("token.malformed", detail) from None


def decode_claims[T](payload: bytes, kind: type[T]) -> T:
    """Read the claims of a JWT.

    Raises:
        TokenError: they are not a JSON object, or a claim has the wrong type.
    """
    try:
        return msgspec.json.decode(payload, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise TokenError("token.malformed", f"the claims cannot be read: {error}") from None


def verify_signature(signed: CompactSignature, keys: KeySet) -> None:
    """Verify the signature of a JWT.

    Attack: the token names the algorithm ``none``, or one that uses a public key as a shared secret.

    Raises:
        TokenError: the key is unknown, the algorithm is not permitted, or the signature is not valid.
    """
    header = signed.headers()
    if header.get("alg") not in ALGORITHMS:
        raise TokenError("token.algorithm", f"the token must be signed with one of {', '.join(ALGORITHMS)}")
    named = [key for key in keys if header.get("kid") in (None, key.kid)]
    # A key that came without a name, as every PEM does, is known by its thumbprint. Its owner may call it anything.
    tried = named or [key for key in keys if key.kid == key.thumbprint()]
    if any(_has_signed(key, signed) for key in tried):
        return
    if not named:
        raise TokenError("token.unknown_key", "no known key has signed the token (kid)")
    raise TokenError("token.signature", "the token's signature is not valid")


def _has_signed(key: Key, signed: CompactSignature, registry: JWSRegistry = _REGISTRY) -> bool:
    try:
        return validate_compact(signed, key, registry=registry)
    except JoseError, ValueError, TypeError:
        return False


def parse_jwks(data: bytes, *, needs_keys: bool = True) -> KeySet:
    """Read a JWK set. Leave out keys that are too weak or do not fit ``ALGORITHMS``.

    Raises:
        ValueError: it is not a JWK set, or has no usable key.
    """
    try:
        content = msgspec.json.decode(data, type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"this is not a JWK set: {error}") from None
    listed = content.get("keys")
    found = list(_usable(listed[:KEYS_MAX])) if isinstance(listed, list) else []
    if needs_keys and not found:
        raise ValueError("the JWK set has no key that can verify a signature")
    return KeySet(found)


def _usable(listed: Sequence[Any]) -> Iterator[Key]:
    for each in listed:
        if not isinstance(each, dict) or each.get("kty") not in ("RSA", "EC", "OKP") or each.get("use") == "enc":
            continue
        if each["kty"] == "RSA" and len(str(each.get("n", ""))) < _RSA_LENGTH_MIN:
            continue
        try:
            key = import_key(each)
        except JoseError, ValueError, TypeError, KeyError:
            continue
        if not isinstance(key, OctKey):
            yield key


def _media_type(text: str) -> str:
    """Return a type in the short form of RFC 7515, 4.1.9."""
    return text.strip().lower().removeprefix("application/")


def _iua(extensions: Any) -> dict[str, Any]:
    """Return the claims that IHE IUA adds to a token, if it has them."""
    found = extensions.get("ihe_iua") if isinstance(extensions, dict) else None
    return found if isinstance(found, dict) else {}


def _purposes(context: Mapping[str, Any]) -> tuple[str, ...]:
    stated = context.get("purpose_of_use")
    if not stated:
        return (USUAL_PURPOSE,)
    return tuple(dict.fromkeys(code for code in _codes(stated) if code in PURPOSES))


def _codes(value: Any) -> Iterator[str]:
    """Yield the codes in a claim: providers send texts, codings, concepts with codings, or lists of these."""
    match value:
        case str():
            yield value
        case {"code": str(code)}:
            yield code
        case {"coding": list(codings)}:
            yield from _codes(codings)
        case list():
            for each in value:
                yield from _codes(each)
