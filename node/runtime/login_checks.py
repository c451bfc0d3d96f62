"""The checks of logins behind ``caretrace doctor``, ``login test`` and ``setup login``. They need no running node.

Staff log in at the hospital's OpenID Connect *provider*. A node refuses a token at its first broken rule, so an
operator would find one mistake at a time. These checks apply the node's own rules (``UserTokenValidator``) one by one,
and continue after a failure. Each result is ``good``, ``doubtful`` (a warning) or ``bad``, with a remedy.

A test of the browser login does what the staff pages do: it redeems the code, checks the token, and renews it. Then it
revokes the refresh token. Nobody is enrolled. The *proof* is the token that the node would get: the access token if
that is meant for the gateway, and otherwise the ID token. During setup, ``_sample`` first looks at the login to find
the settings that this provider needs, such as the claim with the roles.

Example: a token has the group "Doctors", and the settings map only "doctors". The check ``roles`` is bad, names the
group, and says to add it with the same capitals. The report still shows whether the signature and the lifetime are
good.

This module must not import ``wiring`` or ``node.servers.api``: they load the rest of a node.
"""

import dataclasses
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from math import ceil
from typing import Any, Literal, NamedTuple
from urllib.parse import parse_qsl, urlsplit

import trio
from msgspec.structs import replace

from node.hospital.sso.openid_client import (
    REDIRECT_PATH,
    SIGNED_OUT,
    TEST_STATE,
    OpenIdClient,
    OpenIdTokens,
    PendingLogin,
)
from node.hospital.sso.presets import PRESETS, staff_pages_settings, user_token_rules
from node.hospital.sso.provider import (
    IssuerMismatchError,
    LoginCredential,
    ProviderError,
    ProviderMetadata,
    ProviderMetadataCache,
    fetch_provider_metadata,
    fetch_userinfo,
    with_adfs_access_token_issuer,
)
from node.hospital.sso.schemas import scope_permits_interaction
from node.hospital.sso.service_clients import load_service_clients
from node.hospital.sso.socket_folder import diagnose_missing_socket_folder
from node.hospital.sso.tokens import (
    BY_PERSON,
    FRESH_LOGIN_S,
    LEEWAY_S,
    TokenError,
    UserTokenValidator,
    sanitise_claim_text,
)
from node.settings.config import Config, ConfigError, GatewaySettings
from node.settings.home import Home

_PAGE = "see docs/operating/sso.md"
_USUAL_ROLE_CLAIMS = ("roles", "groups", "role")
_REASSIGNED = ("upn", "email", "preferred_username", "unique_name")
"""Claims whose value may change, or later belong to somebody else."""


class LoginCheck(NamedTuple):
    """The result of one check; ``try_this`` says what the operator can do."""

    subject: str
    state: Literal["good", "doubtful", "bad"]
    detail: str
    try_this: str = ""


class LoginReport(NamedTuple):
    """The checks of one login, and all claims of the token that the node would get."""

    checks: list[LoginCheck]
    claims: dict[str, Any]
    is_client_refused: bool = False


class DetectedLoginSettings(NamedTuple):
    """The roles of a login. ``role_claim`` and ``token_minutes`` are empty unless the settings must change.

    With ``is_by_person``, the provider states no roles, and the only one is the person's name there.
    """

    roles: tuple[str, ...] = ()
    role_claim: str = ""
    token_minutes: int = 0
    uses_secret: bool = False
    is_by_person: bool = False


def check_gateway_authentication(home: Home, config: Config, *, asks_provider: bool = True) -> LoginCheck:
    """Check whether people can log in, and service clients can authenticate."""
    settings = config.gateway
    try:
        socket = home.gateway_socket(config)
        load_service_clients(home, settings.programs)
    except ConfigError as error:
        return LoginCheck("gateway", "bad", str(error), _PAGE)
    if missing := diagnose_missing_socket_folder(home, socket):
        return LoginCheck("gateway", "bad", *missing)
    if not settings.issuer:
        return LoginCheck("gateway", "doubtful", "nobody can log in: the settings name no provider (issuer)", _PAGE)
    try:
        if asks_provider:
            fetch_provider_metadata(home, settings)
    except ProviderError as error:
        is_ours = any(name in str(error) for name in ("gateway.ca", "gateway.id_token_secret"))
        return LoginCheck("gateway", "bad", str(error), _PAGE if is_ours else "ask the OpenID provider's administrator")
    if not settings.roles:
        found = "nobody who logs in can read: the settings map no role of the provider ([gateway.roles])"
        return LoginCheck("gateway", "bad", found, _PAGE)
    return LoginCheck("gateway", "good", f"{settings.issuer} answers")


def check_issuer(home: Home, settings: GatewaySettings) -> LoginCheck:
    """Check that the provider responds. If so, the detail is its issuer, with a last slash only if it writes one."""
    try:
        fetch_provider_metadata(home, settings, needs_keys=False)
    except ProviderError as error:
        if isinstance(error, IssuerMismatchError) and error.stated.rstrip("/") == settings.issuer.rstrip("/"):
            return LoginCheck("provider", "good", error.stated)
        return LoginCheck(
            "provider", "bad", str(error), "check its address and CA certificate, and that OpenID Connect is on"
        )
    return LoginCheck("provider", "good", settings.issuer)


def check_browser_login(
    home: Home,
    settings: GatewaySettings,
    secret: str,
    visit: Callable[[str], str],
    complete: Callable[[DetectedLoginSettings], GatewaySettings] | None = None,
) -> LoginReport:
    """Log in as the pages do, and check the result. Nobody is enrolled.

    ``visit`` lets a person log in at an address, and returns the address at which their browser has ended.
    ``complete`` sees the login first, and returns the settings with which it is checked.
    """
    try:
        provider = fetch_provider_metadata(home, settings, needs_keys=False)
        client = OpenIdClient(settings.issuer, provider.document, staff_pages_settings(settings, provider.ca), secret)
        attempt = PendingLogin.begin(int(time.time()), "")
        response = _answer_in(visit(client.login_url(attempt, TEST_STATE)), attempt)
        tokens = trio.run(client.redeem, attempt, response, int(time.time()))
    except ProviderError as error:
        return LoginReport([LoginCheck("provider", "bad", str(error), "check gateway.issuer and gateway.ca")], {})
    except TokenError as error:
        refusal = LoginCheck("login", "bad", str(error), _login_remedy(error, settings, secret))
        return LoginReport([refusal], {}, is_client_refused="invalid_client" in str(error))
    proof = client.select_credential(tokens)
    if complete:
        provider = dataclasses.replace(provider, secret=secret)
        try:
            settings = complete(_sample(proof, provider, settings))
        except BaseException:
            trio.run(client.revoke, tokens.refresh_token)
            raise
    kind = "the ID token" if proof.is_id_token else "the access token, which is for the gateway"
    checks, claims, _ = _check_proof(proof, provider, settings, is_for_pages=True)
    if any(each.state == "bad" for each in checks):
        trio.run(client.revoke, tokens.refresh_token)
    else:
        checks.append(trio.run(_check_renewal, client, tokens, provider, settings))
    if settings.provider_logout:
        checks.append(_check_logout(client))
    return LoginReport([LoginCheck("login", "good", f"the pages use {kind}"), *checks], claims)


def _sample(
    credential: LoginCredential, provider: ProviderMetadata, settings: GatewaySettings
) -> DetectedLoginSettings:
    """Find the claim with the roles. If the login cannot be read, the checks say why."""
    found = DetectedLoginSettings()
    # The empty name stands for the claim in the settings. ``BY_PERSON`` takes the person's own name as the role.
    claims = _USUAL_ROLE_CLAIMS if settings.role_claim == BY_PERSON else ("", *_USUAL_ROLE_CLAIMS)
    with suppress(ProviderError, TokenError):
        # First the token alone, then also the provider's userinfo endpoint.
        for asks in (False, True):
            userinfo = fetch_userinfo(provider, credential) if asks else b""
            # Presets say how their provider sends roles, and its sub is no name that people know.
            for claim in (*claims, BY_PERSON) if asks and not settings.preset else claims:
                rules = user_token_rules(replace(settings, role_claim=claim or settings.role_claim))
                token = UserTokenValidator(
                    credential.token, rules, is_id_token=credential.is_id_token, userinfo=userinfo
                )
                lifetime_s = token.claims.exp - token.claims.iat if token.claims.exp and token.claims.iat else 0
                minutes = ceil(lifetime_s / 60) if lifetime_s > rules.lifetime_s else 0
                found = DetectedLoginSettings(token_minutes=minutes, uses_secret=token.uses_secret)
                if token.roles():
                    return found._replace(roles=token.roles(), role_claim=claim, is_by_person=claim == BY_PERSON)
    return found


def check_access_token(home: Home, settings: GatewaySettings, token: str) -> LoginReport:
    """Check an access token that the hospital's software has got for a person."""
    try:
        provider = fetch_provider_metadata(home, settings)
    except ProviderError as error:
        return LoginReport([LoginCheck("provider", "bad", str(error), "check gateway.issuer and gateway.ca")], {})
    return _check_proof(LoginCredential(token), provider, settings, is_for_pages=False)


def _answer_in(address: str, attempt: PendingLogin) -> dict[str, str]:
    try:
        response = dict(parse_qsl(urlsplit(address.strip().strip("\"'<>")).query))
    except ValueError:
        response = {}
    if response.get("state") != TEST_STATE + attempt.derive_parameter("state") or not response.keys() & {
        "code",
        "error",
    }:
        raise TokenError("login.expired", "this is not the redirect URL of this login attempt")
    return response


def _login_remedy(error: TokenError, settings: GatewaySettings, secret: str) -> str:
    if error.code == "login.expired":
        return f"run the command again, and paste the whole address that begins with {settings.url}{REDIRECT_PATH}"
    if error.code == "login.id_token":
        return "compare the clocks, and check that the provider asks for the password at each login"
    if "invalid_grant" in str(error):
        return "run the command again, and paste the address at once: its code may last only a minute"
    if "invalid_client" in str(error) and not secret:
        return "check gateway.client_id, and add --client-secret FILE"
    if "invalid_client" in str(error):
        other = "client_secret_basic" if settings.client_auth == "client_secret_post" else "client_secret_post"
        return f'check gateway.client_id, and the client\'s secret; or try gateway.client_auth = "{other}"'
    return "check the client at the provider, gateway.scope and [gateway.parameters]"


def _check_logout(client: OpenIdClient) -> LoginCheck:
    try:
        client.logout_url(OpenIdTokens())
    except ProviderError as error:
        return LoginCheck(
            "logout", "bad", str(error), "switch the provider's logout on, or remove gateway.provider_logout"
        )
    return LoginCheck(
        "logout", "good", f"offered; the provider must allow the return to {client.pages.url}{SIGNED_OUT}"
    )


async def _check_renewal(
    client: OpenIdClient, tokens: OpenIdTokens, provider: ProviderMetadata, settings: GatewaySettings
) -> LoginCheck:
    """Renew the login as a page does when its token ends. Then revoke it."""
    locks = "a page locks when its token ends"
    if not tokens.refresh_token:
        remedy = 'if that is too soon, add offline_access to gateway.scope; it may need prompt = "login consent"'
        return LoginCheck("renewal", "doubtful", f"the provider sent no refresh token: {locks}", remedy)
    try:
        tokens = await client.refresh(tokens.refresh_token)
        await ProviderMetadataCache(lambda: provider, user_token_rules(settings), time.time).check(
            client.select_credential(tokens)
        )
    except (ProviderError, TokenError) as error:
        return LoginCheck("renewal", "doubtful", f"{error}: {locks}", "let the client use refresh tokens")
    finally:
        await client.revoke(tokens.refresh_token)
    return LoginCheck("renewal", "good", "the provider renews the token")


def _check_proof(
    credential: LoginCredential, provider: ProviderMetadata, settings: GatewaySettings, *, is_for_pages: bool
) -> LoginReport:
    read = partial(
        UserTokenValidator,
        credential.token,
        with_adfs_access_token_issuer(provider, user_token_rules(settings)),
        is_id_token=credential.is_id_token,
    )
    try:
        token = read()
    except TokenError as error:
        return LoginReport([LoginCheck("token", "bad", str(error), f"let the provider send a signed JWT; {_PAGE}")], {})
    checks = []
    try:
        if (not token.roles() or settings.role_claim == BY_PERSON) and (
            userinfo := fetch_userinfo(provider, credential)
        ):
            token = read(userinfo=userinfo)
            checks.append(LoginCheck("userinfo", "good", "the ID token proves no role, so the node asks here"))
    except (ProviderError, TokenError) as error:
        checks.append(
            LoginCheck("userinfo", "bad", str(error), "let the provider put roles or groups into the ID token")
        )
    return LoginReport([*checks, *_TokenChecks(token, provider, settings, is_for_pages=is_for_pages)], token.fields)


class _TokenChecks:
    """Applies each of the node's rules to a token, also if an earlier one is broken."""

    def __init__(
        self, token: UserTokenValidator, provider: ProviderMetadata, settings: GatewaySettings, *, is_for_pages: bool
    ) -> None:
        self._token = token
        self._provider = provider
        self._settings = settings
        self._rules = user_token_rules(settings)
        self._advice = PRESETS[settings.preset].advice
        self._is_for_pages = is_for_pages

    def __iter__(self) -> Iterator[LoginCheck]:
        token = self._token
        claims = self._token.claims
        signature = partial(token.check_signature, self._provider.keys, self._provider.secret)
        sign = "let the provider sign with a key that it publishes"
        if token.uses_secret:
            sign = f"give the client a secret from `openssl rand -hex 32`, then: caretrace setup login; or {sign}"
        audience = claims.aud if isinstance(claims.aud, str) else ", ".join(claims.aud)
        yield _rule("iss", token.check_issuer, claims.iss, f"it says {claims.iss!r}; check gateway.issuer")
        yield _rule("signature", signature, "valid", sign)
        yield _rule("typ", token.check_kind, "accepted", "use the right token, or set gateway.token_types")
        yield _rule("aud", token.check_audience, audience, "if that is the gateway's name there, set gateway.audience")
        if self._is_for_pages and token.client != self._settings.client_id:
            found = f"the token is for the client {token.client!r}"
            yield LoginCheck("client", "bad", found, "let access tokens name the client in client_id, azp or appid")
        yield from (self._lifetime(), self._person(), self._practitioner(), self._roles(), self._scopes())
        yield from (self._login_time(), self._name())

    def _lifetime(self) -> LoginCheck:
        claims = self._token.claims
        try:
            expires_s = self._token.expiry(time.time())
        except TokenError as error:
            minutes = -(((claims.iat or 0) - (claims.exp or 0)) // 60)
            is_long = error.code == "token.lifetime" and claims.iat and claims.exp
            remedy = f"shorten it at the provider, or set gateway.token_minutes = {minutes:.0f}"
            return LoginCheck(
                "exp", "bad", str(error), remedy if is_long else "use a new token, and compare the clocks"
            )
        return LoginCheck("exp", "good", f"the token is valid for {(expires_s - (claims.iat or 0)) / 60:.0f} minutes")

    def _person(self) -> LoginCheck:
        name = self._rules.person_claim
        other = "set gateway.person_claim to a claim that never changes"
        try:
            person = self._token.person()
        except TokenError as error:
            return LoginCheck(
                name, "bad", str(error), f"{self._advice.get('person', 'let the provider send it')}, or {other}"
            )
        if name in _REASSIGNED:
            found = f"{person}; somebody who later gets this name also gets this person's key"
            return LoginCheck(name, "doubtful", found, f"before staff log in, {other}")
        return LoginCheck(name, "good", person)

    def _practitioner(self) -> LoginCheck:
        remedy = "let the provider send the person's Practitioner, such as Practitioner/17"
        return _rule("fhirUser", self._token.practitioner, self._token.claims.fhir_user or "not needed", remedy)

    def _roles(self) -> LoginCheck:
        stated = self._token.roles()
        settings = self._settings
        if not stated:
            usual = "let the provider put roles or groups into this token"
            remedy = f"{self._advice.get('roles', usual)}; if another claim has them, set gateway.role_claim"
            return LoginCheck("roles", "bad", f"the provider states {self._token.explain_missing_roles()}", remedy)
        staff_roles = settings.offices if self._is_for_pages else {}
        given = [f"{name} is {role}" for name, role in settings.roles.items() if name in stated][:1]
        given += [f"{name} is {staff_role}" for name, staff_role in staff_roles.items() if name in stated]
        if given:
            return LoginCheck("roles", "good", ", ".join(given))
        remedy = "add one to [gateway.roles] or [gateway.offices], with the same capitals"
        return LoginCheck(
            "roles", "bad", f"the settings have none of {sanitise_claim_text(', '.join(stated), 400)}", remedy
        )

    def _scopes(self) -> LoginCheck:
        scopes = self._token.scopes()
        kinds = {scope.partition("/")[2].partition(".")[0] for scope in scopes}
        if any(scope_permits_interaction(scope, "user", kind, "r") for scope in scopes for kind in kinds):
            return LoginCheck("scope", "good", " ".join(scopes))
        remedy = "let the provider grant user/*.rs, or map one of its scopes to that in [gateway.scopes]"
        reads = any(name in self._settings.roles for name in self._token.roles()) or not self._is_for_pages
        found = f"{' '.join(scopes) or 'no scope'}: the token reads no records"
        return LoginCheck("scope", "bad" if reads else "doubtful", found, remedy)

    def _login_time(self) -> LoginCheck:
        remedy = self._advice.get("auth_time", "let the provider send auth_time, in seconds since 1970")
        try:
            logged_in_s = self._token.claims.logged_in_s
        except TokenError as error:
            return LoginCheck("auth_time", "bad", str(error), remedy)
        if logged_in_s is None or logged_in_s > time.time() + LEEWAY_S:
            found = "the login time is missing or in the future: break-glass and staff roles' signatures are refused"
            return LoginCheck("auth_time", "bad", found, remedy)
        ago_s = max(0, int(time.time()) - logged_in_s)
        return LoginCheck("auth_time", "good", f"{ago_s} s ago; an emergency accepts up to {FRESH_LOGIN_S} s")

    def _name(self) -> LoginCheck:
        if name := self._token.name:
            return LoginCheck("name", "good", name)
        remedy = self._advice.get("name", "let the provider put the claim name into this token")
        return LoginCheck("name", "doubtful", "the token has no name, so pages and patients see none", remedy)


def _rule(claim: str, apply: Callable[[], object], found: str, remedy: str) -> LoginCheck:
    try:
        apply()
    except TokenError as error:
        return LoginCheck(claim, "bad", str(error), remedy)
    return LoginCheck(claim, "good", found)
