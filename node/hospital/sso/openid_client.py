"""Logs staff in at the hospital's OpenID provider: the authorization code flow with PKCE, state and nonce.

``node.servers.gateway.staff_pages`` uses this in the gateway, and keeps the sessions. The *pages* are the web pages for
staff, and have their own client at the provider. An ``attempt`` is a login that has not finished.
"""

import logging
import secrets
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Self
from urllib.parse import quote, urlencode

import msgspec
import trio

from node.hospital.sso.provider import (
    LoginCredential,
    ProviderError,
    ProviderRefusedClientError,
    ProviderRefusedError,
    format_oauth_error,
    send_provider_request,
)
from node.hospital.sso.schemas import PagesSettings
from node.hospital.sso.tokens import LEEWAY_S, Claims, TokenError, audience_matches, decode_claims, parse_unverified_jwt
from node.settings.config import is_https_or_loopback

log = logging.getLogger("caretrace.gateway")

REDIRECT_PATH = "/login/back"
"""The path to which the provider sends the browser after a login."""
SIGNED_OUT = "/?out"
"""The page that says that nobody is logged in."""
TEST_STATE = "test."
"""The beginning of the ``state`` of ``caretrace login test``, whose code the gateway leaves alone."""
NOT_REUSABLE = "login.not_reusable"
"""The provider's session is too old, signed out here, or not that of the user whom a link from the EHR names."""
SESSION_S_MAX = 14 * 3600
_IN_HEADER = "client_secret_basic"
_IN_BODY = "client_secret_post"


class ClientRefusedError(TokenError):
    """The provider does not accept the pages' client, for any user."""


@dataclass(frozen=True, slots=True)
class PendingLogin:
    """A login that has begun. The browser keeps it in a cookie, so that strangers cannot fill the gateway's memory.

    ``replaces`` is the id of the session that ends if the login succeeds. ``link_digest`` is that of the user whom the
    EHR's link has named. ``user_digest`` is the same if that user's session at the provider may be reused; if it is
    empty, the provider must ask for credentials.
    """

    secret: str
    began_s: int
    replaces: str
    link_digest: str
    user_digest: str

    @classmethod
    def begin(cls, now_s: int, replaces: str, user: str = "", *, may_reuse: bool = False) -> Self:
        """Return a new attempt."""
        digest = user and _digest_user_name(user)
        return cls(secrets.token_urlsafe(32), now_s, replaces, digest, digest if may_reuse else "")

    @classmethod
    def from_cookie(cls, cookie: str) -> Self | None:
        """Return the attempt in a cookie; None if there is none."""
        try:
            secret, began_s, replaces, link_digest, user_digest = cookie.split(".")
            return cls(secret, int(began_s), replaces, link_digest, user_digest)
        except ValueError:
            return None

    @property
    def cookie(self) -> str:
        """The attempt as the value of a cookie."""
        return f"{self.secret}.{self.began_s}.{self.replaces}.{self.link_digest}.{self.user_digest}"

    def derive_parameter(self, name: str) -> str:
        """Return the ``state``, ``nonce`` or ``verifier``. None of them reveals another."""
        return _base64_digest(f"{name} {self.secret}")


class OpenIdTokens(msgspec.Struct, frozen=True):
    """The provider's response to an authorization code or a refresh token."""

    access_token: str = ""
    refresh_token: str | None = None
    id_token: str | None = None


@dataclass(frozen=True, slots=True)
class OpenIdClient:
    """The pages' client at the provider. Without a ``secret`` it is a public client.

    ``document`` is the provider's discovery document.
    """

    issuer: str
    document: Mapping[str, Any]
    pages: PagesSettings
    secret: str

    def login_url(self, attempt: PendingLogin, state_prefix: str = "") -> str:
        """Return the provider's address at which a person logs in.

        Raises:
            ProviderError: the provider's addresses are not known.
        """
        query = {
            "response_type": "code",
            "client_id": self.pages.client_id,
            "redirect_uri": self.pages.url + REDIRECT_PATH,
            "scope": self.pages.scope,
            "state": state_prefix + attempt.derive_parameter("state"),
            "nonce": attempt.derive_parameter("nonce"),
            "code_challenge": _base64_digest(attempt.derive_parameter("verifier")),
            "code_challenge_method": "S256",
        }
        query = self._parameters | query
        if attempt.user_digest:
            query.pop("prompt", None)
            if "max_age" in query:
                # Without max_age, a provider may omit auth_time, which break-glass access needs.
                query["max_age"] = str(SESSION_S_MAX)
        return _with_query(self._address("authorization_endpoint"), query)

    def logout_url(self, tokens: OpenIdTokens) -> str:
        """Return the address at which a person's session at the provider ends (OpenID Connect RP-Initiated Logout).

        Providers want the ID token in it. It grants no access there, and the gateway accepts none from outside.

        Raises:
            ProviderError: the provider names no such address.
        """
        query = {"client_id": self.pages.client_id, "post_logout_redirect_uri": self.pages.url + SIGNED_OUT}
        hint = {"id_token_hint": tokens.id_token} if tokens.id_token else {}
        return _with_query(self._address("end_session_endpoint"), query | hint)

    async def redeem(self, attempt: PendingLogin, response: Mapping[str, str], now_s: int) -> OpenIdTokens:
        """Return the tokens of a login. ``response`` is the query with which the provider has sent the browser back.

        Attack: at a shared PC, the provider still knows the previous person. So the login must be a new one,
        or that of the user whom the EHR has named.

        Raises:
            TokenError: the provider refuses, or its ID token is not for this attempt.
            ProviderError: it does not answer.
        """
        if "code" not in response:
            raise TokenError(
                "login.refused", f"the provider sent no code, but the error {format_oauth_error(response)!r}"
            )
        form = {
            "code": response["code"],
            "code_verifier": attempt.derive_parameter("verifier"),
            "redirect_uri": self.pages.url + REDIRECT_PATH,
        }
        tokens = await self._tokens({"grant_type": "authorization_code", **form})
        # It comes straight from the provider, so its signature needs no check (OpenID Connect Core, 3.1.3.7).
        try:
            payload = parse_unverified_jwt(tokens.id_token or "").payload
            claims = decode_claims(payload, Claims)
            logged_in_s = claims.logged_in_s
        except TokenError as error:
            raise TokenError("login.id_token", f"the provider sent no usable ID token: {error}") from None
        is_old = logged_in_s is not None and logged_in_s + LEEWAY_S < attempt.began_s
        for is_wrong, claim in (
            (claims.iss != self.issuer, "iss"),
            (not audience_matches((self.pages.client_id,), claims.aud), "aud"),
            (claims.nonce != attempt.derive_parameter("nonce"), "nonce"),
            ((claims.exp or 0) + LEEWAY_S < now_s, "exp"),
            (is_old and not attempt.user_digest, "auth_time"),
        ):
            if is_wrong:
                raise TokenError("login.id_token", f"the ID token does not belong to this login ({claim})")
        if attempt.user_digest and not self._may_reuse(attempt, payload, logged_in_s):
            await self.revoke(tokens.refresh_token)
            raise TokenError(NOT_REUSABLE, "the provider's session is another user's, or too old")
        return tokens

    def _may_reuse(self, attempt: PendingLogin, id_token_payload: bytes, logged_in_s: int | None) -> bool:
        claim = self.pages.launch_user_claim
        user = decode_claims(id_token_payload, dict[str, Any]).get(claim)
        if not isinstance(user, str) or logged_in_s is None:
            log.warning("gateway.launch_user_claim needs the claims %r and auth_time in the ID token", claim)
            return False
        return _digest_user_name(user) == attempt.user_digest and attempt.began_s <= logged_in_s + SESSION_S_MAX

    def select_credential(self, tokens: OpenIdTokens) -> LoginCredential:
        """Return the token for the node: the access token if it is a JWT for the gateway, and else the ID token."""
        with suppress(TokenError):
            stated = decode_claims(parse_unverified_jwt(tokens.access_token).payload, Claims).aud
            if audience_matches(self.pages.audiences or (f"{self.pages.url}/fhir",), stated):
                return LoginCredential(tokens.access_token)
        return LoginCredential(tokens.id_token or "", is_id_token=True, access_token=tokens.access_token)

    async def refresh(self, refresh_token: str) -> OpenIdTokens:
        """Return new tokens, with the refresh token that is valid from now on.

        Raises:
            TokenError: the provider refuses, or sends no token for the node.
            ProviderError: it does not answer.
        """
        new = await self._tokens({"grant_type": "refresh_token", "refresh_token": refresh_token})
        if not self.select_credential(new).token:
            raise TokenError("login.id_token", "the provider renews neither the ID token nor a token for the gateway")
        return OpenIdTokens(new.access_token, new.refresh_token or refresh_token, new.id_token)

    @property
    def _parameters(self) -> dict[str, str]:
        of_older_node = {"aud": f"{self.pages.url}/fhir", "prompt": "login", "max_age": "0"}
        return of_older_node if self.pages.parameters is None else self.pages.parameters

    async def revoke(self, refresh_token: str | None) -> None:
        """End a refresh token at the provider, if it supports that (RFC 7009). A failure is only logged."""
        if refresh_token and "revocation_endpoint" in self.document:
            try:
                await self._post("revocation_endpoint", {"token": refresh_token, "token_type_hint": "refresh_token"})
            except (TokenError, ProviderError) as error:
                log.warning("a refresh token was not revoked: %s", error)

    async def _tokens(self, form: dict[str, str]) -> OpenIdTokens:
        # RFC 8707 names the resource in both requests.
        resource = {name: value for name, value in self._parameters.items() if name == "resource"}
        try:
            tokens = msgspec.json.decode(await self._post("token_endpoint", form | resource), type=OpenIdTokens)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise ProviderError(f"the provider did not answer with tokens: {error}") from None
        if not (tokens.access_token or tokens.id_token):
            raise ProviderError("the provider did not answer with tokens")
        return tokens

    async def _post(self, endpoint: str, form: dict[str, str]) -> bytes:
        """Send a form as this client. Okta refuses a request that names the client in both header and body."""
        address = self._address(endpoint)
        client = self.pages.client_id
        if self.secret and not self._posts_secret:
            pair = f"{quote(client, safe='')}:{quote(self.secret, safe='')}"
            headers = {"Authorization": f"Basic {b64encode(pair.encode()).decode()}"}
        else:
            form = form | {"client_id": client} | ({"client_secret": self.secret} if self.secret else {})
            headers = {}
        try:
            return await trio.to_thread.run_sync(
                send_provider_request, address, self.pages.ca, urlencode(form).encode(), headers
            )
        except ProviderRefusedClientError as error:
            raise ClientRefusedError("login.refused", str(error)) from None
        except ProviderRefusedError as error:
            raise TokenError("login.refused", str(error)) from None

    @property
    def _posts_secret(self) -> bool:
        if self.pages.client_auth:
            return self.pages.client_auth == _IN_BODY
        offered = self.document.get("token_endpoint_auth_methods_supported")
        return isinstance(offered, list) and _IN_BODY in offered and _IN_HEADER not in offered

    def _address(self, endpoint: str) -> str:
        address = str(self.document.get(endpoint, ""))
        if not is_https_or_loopback(address):
            raise ProviderError(f"{self.issuer} publishes no {endpoint} with https://")
        return address


def _with_query(address: str, query: Mapping[str, str]) -> str:
    return f"{address}{'&' if '?' in address else '?'}{urlencode(query)}"


def _digest_user_name(user: str) -> str:
    """Return a digest that fits into a cookie. Directories ignore the case of user names."""
    return _base64_digest(user.lower())


def _base64_digest(text: str) -> str:
    return urlsafe_b64encode(sha256(text.encode()).digest(), padded=False).decode()
