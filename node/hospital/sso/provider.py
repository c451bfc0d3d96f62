"""Fetches and caches the OpenID provider's discovery document, its keys, and users' roles.

The *discovery document* has the provider's addresses, among them that of its signing keys. Its *userinfo* describes the
person of a login. The node asks for that only if an ID token cannot prove the person or their roles (``tokens``).

Staff must be able to work while the provider changes its keys or is down. So ``ProviderMetadataCache``:

* fetches the keys again after an hour, but uses the last ones for a day while the provider does not answer;
* also fetches them if a token's key is unknown or its signature is wrong, because the provider may have a new key;
* tries that at most every 30 seconds, so that forged tokens cannot make the node overload the provider.

Example: the provider changes its key ten seconds after a fetch. A token with the new key is refused, and the error says
to retry in 20 seconds. That retry fetches the new key, and succeeds.
"""

import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import ceil
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode, urlsplit

import msgspec
import trio
from joserfc.jwk import KeySet
from urllib3 import BaseHTTPResponse

from caretrace.keys.certificates import CertificateError, read_certificates
from node import http_client
from node.hospital.sso.presets import user_token_rules
from node.hospital.sso.tokens import (
    BY_PERSON,
    TokenError,
    UserinfoRequiredError,
    UserTokenRules,
    VerifiedUserLogin,
    check_token,
    parse_jwks,
    sanitise_claim_text,
)
from node.hospital.vault.lru_cache import BoundedCache
from node.settings.config import GatewaySettings, is_https_or_loopback
from node.settings.home import Home

# --- Fetching the provider's keys -------------------------------------------------------------------------------------
# These functions block. ``ProviderMetadataCache`` calls them in a thread.

TIMEOUT_S = 5.0
ANSWER_BYTES_MAX = 1 << 20
_ERROR_BYTES_MAX = 8192
_REASON_LENGTH_MAX = 400
_BEARER = re.compile(r"[!-~]+")


class ProviderError(Exception):
    """The OpenID provider does not respond, or its response cannot be used."""

    code = "provider.unreachable"


class ProviderRefusedError(ProviderError):
    """The provider has refused a grant or the client (RFC 6749, 5.2)."""


class ProviderRefusedClientError(ProviderRefusedError):
    """The refusal is about the client's id or secret, so it hits every person."""


class IssuerMismatchError(ProviderError):
    """The provider calls itself ``stated``, and the settings name another issuer."""

    def __init__(self, issuer: str, stated: object) -> None:
        super().__init__(f"the provider at {issuer} calls itself {stated!r}; set issuer to that")
        self.stated = str(stated)


@dataclass(frozen=True, slots=True)
class ProviderMetadata:
    """What a provider publishes: its discovery document and its keys. ``ca`` is its private CA, as PEM.

    ``secret`` is that of the pages' client, if the provider signs ID tokens with it.
    """

    document: dict[str, Any]
    keys: KeySet
    ca: str = ""
    secret: str = field(default="", repr=False)


class LoginCredential(NamedTuple):
    """The token that proves a login. With an ID token comes the ``access_token`` for the provider's userinfo."""

    token: str
    is_id_token: bool = False
    access_token: str = ""


def verify_login_credential(
    credential: LoginCredential, provider: ProviderMetadata, rules: UserTokenRules, now_s: float, userinfo: bytes = b""
) -> VerifiedUserLogin:
    """Return the login that a token of this provider proves.

    Raises:
        TokenError: as for ``check_token``.
    """
    rules = with_adfs_access_token_issuer(provider, rules)
    return check_token(
        credential.token,
        provider.keys,
        rules,
        now_s,
        is_id_token=credential.is_id_token,
        userinfo=userinfo,
        secret=provider.secret,
    )


def fetch_userinfo(provider: ProviderMetadata, credential: LoginCredential) -> bytes:
    """Return what the provider says about the person of an ID token; empty if it has no userinfo endpoint.

    Raises:
        TokenError: it refuses the access token.
        ProviderError: it does not answer.
    """
    address = str(provider.document.get("userinfo_endpoint", ""))
    if not (_BEARER.fullmatch(credential.access_token) and is_https_or_loopback(address)):
        return b""
    try:
        return send_provider_request(
            address, provider.ca, headers={"Authorization": f"Bearer {credential.access_token}"}
        )
    except ProviderRefusedError as error:
        raise TokenError("token.role", f"the ID token proves no role, and {error}") from None
    except ProviderError as error:
        raise ProviderError(f"the ID token proves no role, and {error}") from None


def with_adfs_access_token_issuer(provider: ProviderMetadata, rules: UserTokenRules) -> UserTokenRules:
    """Add the issuer that AD FS names for its access tokens."""
    other = provider.document.get("access_token_issuer")
    return replace(rules, other_issuers=(*rules.other_issuers, other)) if other and isinstance(other, str) else rules


def read_provider_ca(ca: Path | None) -> str:
    """Return the certificates of the provider's private CA as PEM; empty if it has none.

    Raises:
        ProviderError: the file cannot be used.
    """
    try:
        return read_certificates(ca) if ca else ""
    except CertificateError as error:
        raise ProviderError(f"gateway.ca: {error}") from None


def fetch_provider_metadata(home: Home, settings: GatewaySettings, *, needs_keys: bool = True) -> ProviderMetadata:
    """Fetch the discovery document and the keys of the provider that the settings name.

    Raises:
        ProviderError: it does not answer in time, or its answer cannot be used.
    """
    ca = read_provider_ca(home.resolve(settings.ca) if settings.ca else None)
    secret = _read_secret(home.resolve(settings.id_token_secret)) if settings.id_token_secret else ""
    provider = replace(discover_provider(settings.issuer, ca, needs_keys=needs_keys and not secret), secret=secret)
    if settings.preset != "entra" or not settings.client_id:
        return provider
    # Entra ID publishes an application's own signing key only to those who name the application.
    own = discover_provider(settings.issuer, ca, f"?{urlencode({'appid': settings.client_id})}")
    return replace(provider, keys=KeySet([*provider.keys, *own.keys]))


def _read_secret(file: Path) -> str:
    try:
        return file.read_text("utf-8-sig", "replace").strip()
    except OSError as error:
        raise ProviderError(f"gateway.id_token_secret: cannot read {file}: {error.strerror}") from None


def discover_provider(issuer: str, ca: str = "", query: str = "", *, needs_keys: bool = True) -> ProviderMetadata:
    """Fetch a provider's discovery document, and the keys at the address in it.

    Raises:
        ProviderError: it does not answer in time, or its answer cannot be used.
    """
    document = send_provider_request(f"{issuer.rstrip('/')}/.well-known/openid-configuration{query}", ca)
    try:
        found = msgspec.json.decode(document, type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProviderError(f"{issuer} has no discovery document: {error}") from None
    # Attack: a provider poses as another one (OpenID Connect Discovery, 4.3).
    if found.get("issuer") != issuer:
        raise IssuerMismatchError(issuer, found.get("issuer"))
    address = str(found.get("jwks_uri"))
    if not is_https_or_loopback(address) or urlsplit(address).scheme != urlsplit(issuer).scheme:
        raise ProviderError(f"{issuer} publishes no https:// URL for its keys (jwks_uri)")
    try:
        return ProviderMetadata(found, parse_jwks(send_provider_request(address, ca), needs_keys=needs_keys), ca)
    except ValueError as error:
        raise ProviderError(f"the keys of {issuer}: {error}") from None


def send_provider_request(
    url: str, ca: str, form: bytes | None = None, headers: Mapping[str, str] | None = None
) -> bytes:
    """Return the provider's response to a GET, or to a POST of ``form``. ``ca`` is a private CA as PEM, or empty.

    Raises:
        ProviderError: it refuses, or does not answer in time.
    """
    of_form = {} if form is None else {"Content-Type": "application/x-www-form-urlencoded"}
    headers = of_form | {name.title(): value for name, value in (headers or {}).items()}
    try:
        tls = http_client.tls_context(ca) if url.startswith("https:") else None
        with http_client.send("GET" if form is None else "POST", url, headers, form, tls, TIMEOUT_S) as response:
            if response.status < 300:
                return http_client.read_body(response, ANSWER_BYTES_MAX, TIMEOUT_S)
            reason = _reason_in(response)
            raise _error_type(response.status, reason)(f"{url} answers with status {response.status}{reason}")
    except http_client.ResponseTooLargeError as error:
        raise ProviderError(f"{url} answers with {error}") from None
    except ssl.SSLCertVerificationError as error:
        detail = f"the certificate of {url} is not trusted ({error.verify_message})"
        raise ProviderError(f"{detail}; if a private CA has issued it, set gateway.ca") from None
    except (OSError, ValueError) as error:
        raise ProviderError(f"{url} does not answer: {error}") from None


def _error_type(status: int, reason: str) -> type[ProviderError]:
    if status not in (400, 401):
        return ProviderError
    # RFC 6749 keeps 401 for the client. Some providers then name another error, or none.
    is_unauthenticated = status == 401 and not reason.startswith(": invalid_grant")
    if is_unauthenticated or reason.startswith((": invalid_client", ": unauthorized_client")):
        return ProviderRefusedClientError
    return ProviderRefusedError


def _reason_in(response: BaseHTTPResponse) -> str:
    """Return what an error response says about its cause, after a colon; empty if it is no OAuth error."""
    try:
        body = http_client.read_body(response, _ERROR_BYTES_MAX, TIMEOUT_S)
        reason = format_oauth_error(msgspec.json.decode(body, type=dict[str, Any]))
    except OSError, http_client.ResponseTooLargeError, ValueError, msgspec.DecodeError, RecursionError:
        return ""
    return reason and f": {reason}"


def format_oauth_error(fields: Mapping[str, Any]) -> str:
    """Return a provider's ``error`` and ``error_description`` (RFC 6749, 5.2) as one line for the log."""
    texts = (sanitise_claim_text(fields.get(name), _REASON_LENGTH_MAX) for name in ("error", "error_description"))
    return ": ".join(filter(None, texts))


# --- Keeping the provider's keys --------------------------------------------------------------------------------------

KEYS_FRESH_S = 3600
"""How long keys are used before the node fetches them again."""
KEYS_USABLE_S = 86_400
"""How long the last keys are used while the provider does not answer."""
AGAIN_S = 30
"""The minimum time between two attempts. Attack: tokens with unknown keys make the node overload the provider."""
PATIENCE_S = 8.0
USERINFOS_REMEMBERED = 2_000
_BY_OLD_KEYS = ("token.unknown_key", "token.signature")
"""Refusals that outdated keys can cause."""


class ProviderMetadataCache:
    """Caches the provider's keys, and fetches them again when they may have changed."""

    def __init__(
        self, fetch: Callable[[], ProviderMetadata], rules: UserTokenRules, wall_s: Callable[[], float]
    ) -> None:
        """Use ``fetch`` to ask the provider; it may block. ``wall_s`` is this machine's clock."""
        self._fetch = fetch
        self._rules = rules
        self._wall_s = wall_s
        self._known: ProviderMetadata | None = None
        self._known_s = self._tried_s = -float("inf")
        self.problem = ""
        """Why the last fetch has failed; empty if it has not."""
        self._fetching = trio.Lock()
        # A provider that hangs must not occupy the threads that use the disks.
        self._threads = trio.CapacityLimiter(1)
        self._userinfo_threads = trio.CapacityLimiter(8)
        self._userinfos = BoundedCache[str, bytes](USERINFOS_REMEMBERED)

    async def check(self, credential: LoginCredential) -> VerifiedUserLogin:
        """Return the login that an access token proves, or an ID token of the pages.

        The provider's userinfo is asked once for each ID token that has no role, or is signed with the client's secret.

        Raises:
            TokenError: the token is not valid.
            ProviderError: the provider's keys are not known, or its userinfo does not answer.
        """
        with suppress(UserinfoRequiredError):
            login = await self._check_token(credential)
            if not credential.is_id_token or (login.roles and self._rules.role_claims != (BY_PERSON,)):
                return login
        known = await self.get()
        userinfo = self._userinfos.get(credential.token)
        if userinfo is None:
            userinfo = await trio.to_thread.run_sync(fetch_userinfo, known, credential, limiter=self._userinfo_threads)
        login = verify_login_credential(credential, known, self._rules, self._wall_s(), userinfo)
        if userinfo:
            self._userinfos.put(credential.token, userinfo)
        return login

    async def _check_token(self, credential: LoginCredential) -> VerifiedUserLogin:
        began_s = trio.current_time()
        known = await self.get()
        try:
            return verify_login_credential(credential, known, self._rules, self._wall_s())
        except TokenError as error:
            if error.code not in _BY_OLD_KEYS or self._known_s >= began_s:
                raise
        # The provider may have a new key, also under the name of an old one.
        newer = await self._refreshed(known)
        try:
            return verify_login_credential(credential, newer, self._rules, self._wall_s())
        except TokenError as error:
            if error.code not in _BY_OLD_KEYS or self._known_s >= began_s:
                raise
            wait_s = max(1, ceil(self._tried_s + AGAIN_S - trio.current_time()))
            detail = f"{error}; if the provider has new keys, the node can fetch them in {wait_s} s"
            raise TokenError(error.code, detail, wait_s) from None

    async def get(self) -> ProviderMetadata:
        """Return the provider's document and keys.

        Raises:
            ProviderError: it has not answered for ``KEYS_USABLE_S``.
        """
        # While another task fetches new keys, the last ones are used as if the provider did not answer.
        usable_s = KEYS_USABLE_S if self._fetching.locked() else KEYS_FRESH_S
        if self._known is None or trio.current_time() - self._known_s > usable_s:
            return await self._refreshed(self._known)
        return self._known

    async def _refreshed(self, before: ProviderMetadata | None) -> ProviderMetadata:
        async with self._fetching:
            if self._known is before and trio.current_time() - self._tried_s >= AGAIN_S:
                self._tried_s = trio.current_time()
                with trio.move_on_after(PATIENCE_S):
                    await self.refresh()
        if self._known is None or trio.current_time() - self._known_s > KEYS_USABLE_S:
            self.problem = self.problem or f"the OpenID provider did not answer within {PATIENCE_S:g} s"
            raise ProviderError(self.problem)
        return self._known

    async def refresh(self) -> None:
        """Fetch the keys, however long that takes. Behind a slow nameserver, it takes longer than a login waits."""
        try:
            self._known = await trio.to_thread.run_sync(  # type: ignore[call-arg]  # The types are of an older trio.
                self._fetch, limiter=self._threads, abandon_on_cancel=True
            )
        except ProviderError as error:
            self.problem = str(error)
        else:
            self._known_s = trio.current_time()
            self.problem = ""


def create_provider_cache(home: Home, settings: GatewaySettings, wall_ms: Callable[[], int]) -> ProviderMetadataCache:
    """Return an empty cache for the provider that the settings name."""
    fetch = partial(fetch_provider_metadata, home, settings)
    return ProviderMetadataCache(fetch, user_token_rules(settings), lambda: wall_ms() / 1000)
