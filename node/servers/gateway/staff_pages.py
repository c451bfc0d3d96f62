"""Serves the web pages to staff who log in at the hospital, and forwards their requests to the node.

The *provider* is the hospital's OpenID Connect server, and ``client`` is the pages' registration there. The gateway
keeps a person's tokens in a *session* in memory, and the browser has only a cookie. So no script can steal a token, and
a restart ends all sessions. The node decides what each request may do.

An *attempt* is a login that has not finished. ``/login`` puts it into a cookie and redirects to the provider. When the
browser returns, its ``state`` must fit that cookie. The gateway redeems the code, asks the node who the person is, and
begins the session.

* A request is forwarded with the session's tokens only if it has the header ``caretrace-person``, and that names the
  session's person. Other sites cannot send the header, and an old tab cannot act for somebody who has logged in since.
* Only ``POST /session`` counts as activity, because pages also poll. A session ends when its person signs out or is
  idle, after 14 hours, or when the provider no longer renews the token. A provider that is down does not end it.
* A link from the EHR may name a user, to reuse their login at the provider. After a sign-out, that login is not reused:
  the next person at the PC could type the same link. This does not apply if the page has only ``locked`` itself for
  being idle.

Example: a page sends three requests with an expired access token, and the node answers 401 to each. The first renews
the tokens while the others wait, because a refresh token may work only once. Then all three are sent again.
"""

import logging
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import override
from urllib.parse import urlencode, urlsplit

import msgspec
import trio
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from caretrace.operations.operation import IDEMPOTENCY_HEADER
from node.hospital.sso.openid_client import (
    NOT_REUSABLE,
    REDIRECT_PATH,
    SESSION_S_MAX,
    TEST_STATE,
    ClientRefusedError,
    OpenIdClient,
    OpenIdTokens,
    PendingLogin,
)
from node.hospital.sso.provider import ProviderError
from node.hospital.sso.schemas import (
    ACCESS_TOKEN_HEADER,
    CONFIGURATION,
    ID_TOKEN_HEADERS,
    STAFF,
    Configuration,
    StaffLogin,
)
from node.hospital.sso.tokens import TokenError
from node.servers.api.middleware import AccessControlMiddleware, Authenticator
from node.servers.api.responses import ProblemError, json_response
from node.servers.api.routes import OFFICE_HEADER, DisclosureLevel, Route, RouteTable, route, routes_of
from node.servers.api.security_log import SecurityLog
from node.servers.api.web_pages import DIGEST_HEADER, HEADERS, WebPagesMiddleware, web_files
from node.servers.gateway.reports import ClientHealth
from node.servers.gateway.token_socket import NodeResponse, TokenSocketClient, decode_response, response_to_problem
from node.settings.config import without_default_port

log = logging.getLogger("caretrace.gateway")

PERSON_HEADER = "caretrace-person"
"""Names the person for whom a page works. Other sites cannot send such a header."""
SESSIONS_PER_PERSON_MAX = 32
ATTEMPT_S = 3600
_PROVIDER_AGAIN_S = 5
_TEST_PAGE = """This login was started by "caretrace login test".

If you typed that command, copy this page's address into it. Give the address to nobody else.
"""
_FILE_TYPES = (".css", ".js", ".svg", ".wasm")
_NOT_RETURNED = frozenset({"connection", "content-length", "date", "server", "transfer-encoding", "www-authenticate"})
_OF_ANSWERS = {
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}

_FORWARDED = Route("ANY /{path}", reveals=DisclosureLevel.CONTENT, tokens=True)
"""A page's request for the node, whose middleware then applies the declaration of that path."""


@dataclass(slots=True)
class _Session:
    who: StaffLogin
    tokens: OpenIdTokens
    began_s: int
    active_s: int
    link_digest: str
    """Of the user whom the EHR's link named when this person logged in; empty if there was no link."""
    refreshing: trio.Lock = field(default_factory=trio.Lock)


class StaffPagesMiddleware(Authenticator):
    """ASGI middleware that answers the requests of the pages, and leaves all others to the FHIR server."""

    def __init__(
        self,
        fhir: ASGIApp,
        node: TokenSocketClient,
        wall_ms: Callable[[], int],
        client_secret: str,
        client_health: ClientHealth | None = None,
    ) -> None:
        """Serve the pages in front of ``fhir``, if the node's settings name a client for them."""
        self._handlers = dict(routes_of(self))
        super().__init__(RouteTable(self._handlers), SecurityLog("staff-pages", wall_ms))
        self._gate = AccessControlMiddleware(self._answer, self, {ProblemError: _answer_problem})
        self._fhir = fhir
        self._node = node
        self._wall_ms = wall_ms
        self._client_secret = client_secret
        self._client_health = client_health or ClientHealth()
        self._client: OpenIdClient | None = None
        self._sessions: dict[str, _Session] = {}
        # When people signed out, by person and time of login. Their sessions at the provider may go on.
        self._signed_out_s: dict[tuple[str, int | None], int] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            return
        found = await self.find_route(Request(scope))
        is_ours = found is not None or scope["path"].endswith(_FILE_TYPES)
        client = await self._current_client(asks_again=scope["path"] in ("/", "/login")) if is_ours else None
        if client is None or found is None:
            await (WebPagesMiddleware(self._fhir) if client else self._fhir)(scope, receive, send)
            return
        scope["openid_client"] = client
        await self._gate(scope, receive, send)

    @override
    async def find_route(self, request: Request) -> Route | None:
        """Return the declaration of a request; None if it is not one of the pages."""
        found = await super().find_route(request)
        return found or (_FORWARDED if PERSON_HEADER in request.headers else None)

    @asynccontextmanager
    @override
    async def admit(self, route: Route | None, request: Request) -> AsyncIterator[None]:
        """Require the session of the person for whom the page works."""
        if not (route and route.anybody):
            session = self._find(request, request.scope["openid_client"])
            # Somebody else may have logged in in another tab. The first person's page must not act in their name.
            if session is None or session.who.person != request.headers.get(PERSON_HEADER):
                raise _ended()
            request.scope["staff_session"] = session
            request.scope["who"] = _logged_as(session.who)
        yield

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._handlers[scope["declared"]](Request(scope, receive), scope["openid_client"])
        response.headers.update({**_OF_ANSWERS, **(HEADERS if scope["path"] == "/" else {})})
        response.headers[DIGEST_HEADER] = web_files().digest  # The node may run another release.
        await response(scope, receive, send)

    async def _current_client(self, *, asks_again: bool) -> OpenIdClient | None:
        """Return the pages' client, or None if the pages are off. While the node is down, return the previous one."""
        if asks_again or self._client is None:
            # Without a previous one, the FHIR server gets the request, and reports that the node is down.
            with suppress(ProblemError):
                about = await self._node.request_json("", "GET", CONFIGURATION, Configuration)
                pages = about.pages
                secret = self._client_secret
                self._client = OpenIdClient(about.issuer, about.provider, pages, secret) if pages else None
        return self._client

    @route("GET /", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _page(self, _: Request, client: OpenIdClient) -> Response:
        """Return the page of ``caretrace web``, marked with the address at which people log in."""
        page = web_files().by_path["/staff.html"].content.decode()
        origins = " ".join(without_default_port(each.lower().rstrip("/")) for each in client.pages.launch_origins)
        # ``node/web/pages`` reads these: ``app.js``, ``launch.js`` and ``staff/session.js``.
        attributes = f'data-login="{client.pages.url}/login" data-launch-origins="{origins}"'
        return Response(page.replace("<html ", f"<html {attributes} "), media_type="text/html")

    @route("GET /login", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _login(self, request: Request, client: OpenIdClient) -> Response:
        """Send the browser to the provider. An earlier session goes on until the new login has succeeded.

        The EHR's link names its ``user``. Unless the session began with a link for that user, it ends at once.
        """
        user = request.query_params.get("user", "")
        may_reuse = bool(client.pages.launch_user_claim)
        attempt = PendingLogin.begin(self._now_s(), _session_id(request, client), user, may_reuse=may_reuse)
        if user and (session := self._sessions.get(attempt.replaces)):
            if session.link_digest != attempt.link_digest:
                del self._sessions[attempt.replaces]
                self.events.write("logout", request.scope, **_logged_as(session.who))
            elif self._is_valid(session, client) and not may_reuse:
                return RedirectResponse("/", 303)
        try:
            response = RedirectResponse(client.login_url(attempt), 303)
        except ProviderError as error:
            return self._failed(request, error)
        # The browser comes back from another site, so a strict cookie would be left out.
        _set_cookie(
            response, client, _attempt_name(attempt.derive_parameter("state")), attempt.cookie, "Lax", ATTEMPT_S
        )
        return response

    @route(f"GET {REDIRECT_PATH}", reveals=DisclosureLevel.NOTHING, anybody=True)
    async def _back(self, request: Request, client: OpenIdClient) -> Response:
        if request.query_params.get("state", "").startswith(TEST_STATE):
            return PlainTextResponse(_TEST_PAGE)
        name = _attempt_name(request.query_params.get("state", ""))
        attempt = PendingLogin.from_cookie(request.cookies.get(_cookie_name(client, name), ""))
        # Attack: another site finishes its own login in this browser, and somebody works in a stranger's name.
        if attempt is None or attempt.derive_parameter("state") != request.query_params.get("state"):
            detail = "this login has expired, or was started in another browser"
            return self._failed(request, ProblemError(400, "login.expired", detail))
        try:
            tokens = await client.redeem(attempt, request.query_params, self._now_s())
            self._client_health.refusal = ""
            who = await self._who(client, tokens)
            if attempt.user_digest and (who.person, who.logged_in_s) in self._signed_out_s:
                await client.revoke(tokens.refresh_token)
                raise TokenError(NOT_REUSABLE, "the person has signed out since this login")
        except (ProblemError, ProviderError, TokenError) as error:
            response = RedirectResponse("/login", 303) if error.code == NOT_REUSABLE else self._failed(request, error)
        else:
            response = RedirectResponse("/", 303)
            self.events.write("login", request.scope, **_logged_as(who))
            earlier = self._sessions.pop(attempt.replaces, None)
            # A person who only confirms her login, as for an emergency, is still the EHR's user.
            link_digest = earlier.link_digest if earlier and earlier.who.person == who.person else attempt.link_digest
            _set_cookie(response, client, "session", self._begin(client, who, tokens, link_digest), "Strict")
        _set_cookie(response, client, name, "", "Lax", 0)
        return response

    async def _who(self, client: OpenIdClient, tokens: OpenIdTokens) -> StaffLogin:
        response = await self._send(client, tokens, "POST", STAFF, b"", {})
        if response.status != 200:
            raise response_to_problem(response)
        return decode_response(response, StaffLogin)

    async def _send(
        self,
        client: OpenIdClient,
        tokens: OpenIdTokens,
        method: str,
        target: str,
        body: bytes,
        headers: Mapping[str, str],
    ) -> NodeResponse:
        proof = client.select_credential(tokens)
        if proof.is_id_token:
            headers = {**headers, **ID_TOKEN_HEADERS, ACCESS_TOKEN_HEADER: proof.access_token}
        return await self._node.send(proof.token, method, target, body=body, headers=headers)

    def _failed(self, request: Request, problem: ProblemError | ProviderError | TokenError) -> Response:
        """Send the browser to the page that explains a failed login. The log has the details for the operator."""
        log.warning("a login has failed: %s: %s", problem.code, problem)
        if isinstance(problem, ClientRefusedError):
            self._client_health.refusal = str(problem)
        self.events.write("login.failed", request.scope, code=problem.code)
        return RedirectResponse(f"/?{urlencode({'failed': problem.code})}", 303)

    def _begin(self, client: OpenIdClient, who: StaffLogin, tokens: OpenIdTokens, link_digest: str) -> str:
        """Begin a session and return its cookie. It is never refused: the person's oldest session ends instead."""
        self._sessions = {name: each for name, each in self._sessions.items() if self._is_valid(each, client)}
        own = [name for name, each in self._sessions.items() if each.who.person == who.person]
        if len(own) >= SESSIONS_PER_PERSON_MAX:
            del self._sessions[own[0]]
        cookie = secrets.token_urlsafe(32)
        self._sessions[_hex_digest(cookie)] = _Session(who, tokens, self._now_s(), self._now_s(), link_digest)
        return cookie

    def _is_valid(self, session: _Session, client: OpenIdClient) -> bool:
        return self._now_s() <= min(session.active_s + client.pages.idle_s, session.began_s + SESSION_S_MAX)

    def _find(self, request: Request, client: OpenIdClient) -> _Session | None:
        # Attack: another site makes a browser that is logged in send a request.
        is_own = request.headers.get("sec-fetch-site", "same-origin") == "same-origin"
        if not is_own or request.headers.get("origin", _origin(client)) != _origin(client):
            raise ProblemError(403, "web.other_origin", f"this request does not come from {client.pages.url}")
        name = _session_id(request, client)
        if name in self._sessions and not self._is_valid(self._sessions[name], client):
            del self._sessions[name]
        return self._sessions.get(name)

    @route("GET /session", reveals=DisclosureLevel.STAFF, anybody=True)
    async def _describe(self, request: Request, client: OpenIdClient) -> Response:
        """Return who is logged in, or null."""
        session = self._find(request, client)
        return json_response(session and msgspec.structs.asdict(session.who) | {"idle_s": client.pages.idle_s})

    @route("POST /session", reveals=DisclosureLevel.NOTHING, tokens=True)
    async def _keep(self, request: Request, _: OpenIdClient) -> Response:
        """Mark the session as active. Other requests do not count, because pages also send them unasked."""
        request.scope["staff_session"].active_s = self._now_s()
        return json_response({})

    @route("DELETE /session", reveals=DisclosureLevel.NOTHING, tokens=True)
    async def _sign_out(self, request: Request, client: OpenIdClient) -> Response:
        """End the session. With ``next``, the page goes to that address, which ends the provider's session too."""
        session = request.scope["staff_session"]
        answer = dict[str, str]()
        if client.pages.provider_logout:
            try:
                answer["next"] = client.logout_url(session.tokens)
            except ProviderError as error:
                log.warning("gateway.provider_logout is set, but the provider's session could not be ended: %s", error)
        response = json_response(answer)
        del self._sessions[_session_id(request, client)]
        if client.pages.launch_user_claim and "locked" not in request.query_params:
            self._forbid_reuse(session.who)
        self.events.write("logout", request.scope)
        _set_cookie(response, client, "session", "", "Strict", 0)
        response.background = BackgroundTask(client.revoke, session.tokens.refresh_token)
        return response

    def _forbid_reuse(self, who: StaffLogin) -> None:
        """Attack: after a sign-out, the next person at this PC types a link with the previous one's user name."""
        oldest_s = self._now_s() - SESSION_S_MAX
        self._signed_out_s = {login: at_s for login, at_s in self._signed_out_s.items() if at_s >= oldest_s}
        self._signed_out_s[who.person, who.logged_in_s] = self._now_s()

    @route("GET /v1/genesis", reveals=DisclosureLevel.NETWORK, anybody=True)
    @route("GET /v1/epochs", reveals=DisclosureLevel.NETWORK, anybody=True)
    @route("GET /v1/hospitals", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _forward_open(self, request: Request, _: OpenIdClient) -> Response:
        return _returned(await self._node.send("", "GET", request.scope["path"]))

    @_FORWARDED
    async def _forward(self, request: Request, client: OpenIdClient) -> Response:
        session = request.scope["staff_session"]
        body = await request.body()
        target = b"?".join(filter(None, (request.scope["raw_path"], request.scope["query_string"]))).decode("latin-1")
        forwarded = ("content-type", OFFICE_HEADER, IDEMPOTENCY_HEADER)
        headers = {name: request.headers[name] for name in forwarded if name in request.headers}
        tokens = session.tokens
        response = await self._send(client, tokens, request.method, target, body, headers)
        if response.status == 401 and await self._renew(session, tokens, client):
            response = await self._send(client, session.tokens, request.method, target, body, headers)
        # The provider has new keys, which the node has not fetched yet.
        if response.status == 401 and (wait_s := response_to_problem(response).retry_after_s):
            raise ProblemError(503, "provider.unreachable", response_to_problem(response).detail, retry_after_s=wait_s)
        if response.status == 401:
            log.info("a session has ended: %s", response_to_problem(response))
            self._sessions.pop(_session_id(request, client), None)
            raise _ended()
        return _returned(response)

    async def _renew(self, session: _Session, refused: OpenIdTokens, client: OpenIdClient) -> bool:
        """Replace tokens that the node has refused, and tell whether there are new ones.

        Raises:
            ProblemError: the provider does not answer. The session goes on, and the page tries again.
        """
        # A provider may accept a refresh token only once, and a page sends several requests at a time.
        async with session.refreshing:
            if session.tokens is refused and refused.refresh_token:
                try:
                    session.tokens = await client.refresh(refused.refresh_token)
                except (ProviderError, TokenError) as error:
                    log.warning("a login was not renewed: %s", error)
                    if isinstance(error, ProviderError):
                        raise ProblemError(503, error.code, str(error), retry_after_s=_PROVIDER_AGAIN_S) from None
        return session.tokens is not refused

    def _now_s(self) -> int:
        return self._wall_ms() // 1000


def _returned(response: NodeResponse) -> Response:
    headers = {name: value for name, value in response.headers.items() if name not in _NOT_RETURNED}
    return Response(response.body, response.status, headers)


def _ended() -> ProblemError:
    return ProblemError(401, "session.ended", "your session has ended", hint="log in again")


async def _answer_problem(request: Request, problem: Exception) -> Response:
    assert isinstance(problem, ProblemError)
    request.scope["problem"] = problem.code
    response = problem.response()
    response.headers.update(_OF_ANSWERS)
    return response


def _logged_as(who: StaffLogin) -> dict[str, str]:
    return {"user": who.person, "name": who.name}


def _origin(client: OpenIdClient) -> str:
    """Return the pages' origin as browsers write it: without the default port."""
    return without_default_port(client.pages.url)


def _is_secure(client: OpenIdClient) -> bool:
    return client.pages.url.startswith("https:")


def _hex_digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()


def _session_id(request: Request, client: OpenIdClient) -> str:
    return _hex_digest(request.cookies.get(_cookie_name(client, "session"), ""))


def _attempt_name(state: str) -> str:
    """Give each attempt its own cookie, because several tabs may log in at once."""
    return f"login-{_hex_digest(state)[:8]}"


def _cookie_name(client: OpenIdClient, name: str) -> str:
    # Cookies belong to a host, not to a port. The prefix keeps other hosts of the hospital's domain from setting them.
    return f"{'__Host-' if _is_secure(client) else ''}caretrace-{urlsplit(client.pages.url).port or 0}-{name}"


def _set_cookie(
    response: Response, client: OpenIdClient, name: str, value: str, same_site: str, seconds: int | None = None
) -> None:
    parts = [f"{_cookie_name(client, name)}={value}", "Path=/", "HttpOnly", f"SameSite={same_site}"]
    parts += ["Secure"] if _is_secure(client) else []
    parts += [] if seconds is None else [f"Max-Age={seconds}"]
    response.headers.append("set-cookie", "; ".join(parts))
