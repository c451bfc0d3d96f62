"""The gateway's HTTP interface: declares its routes, admits each request, and passes it to its handler.

The gateway does not verify tokens itself. It asks the node who a token's ``holder`` is, and sends the token along with
each request, so the node checks every permission again. It also gets its configuration (``about``) from the node, at
most a minute old. People and service clients (``programs``) have different base addresses, because they get their
tokens in different places. Routes are declared under ``/fhir`` for both.

``AccessControlMiddleware`` calls three steps, which pass their results on in the ASGI ``scope``:

1. ``find_route`` reads the path as a type and an interaction (``wanted``), and refuses what ``capabilities`` does not
   list. The gateway does not start if something listed there has no declaration.
2. ``admit`` checks the token, its SMART scopes, and that a person has a role. The scopes for a Bundle are checked
   later, entry by entry.
3. ``_answer`` builds the ``FhirRequest`` and calls the handler. Then it marks the response if the node may have been
   behind, and fills in large attachments.

A holder is cached for up to 30 seconds, but only used to read or store one record. Those requests take the token to the
node anyway, so a revoked person is still refused at once.

Example: ``GET Observation/r-…`` is a ``read`` of an Observation, and needs a scope such as ``user/Observation.r``.
There is no route for that type itself, so it takes ``GET /fhir/{type}/{id}``.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, nullcontext
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send
from typing import override

from node.formats.fhir.elements import URI_SYSTEM
from node.hospital.member.batching import RequestBatcher
from node.hospital.sso.schemas import CONFIGURATION, NAMED_SCOPES, TOKEN, WHO, Configuration, Who
from node.ledger.views.rendering import format_time_ms
from node.servers.api import routes
from node.servers.api.middleware import AccessControlMiddleware, Authenticator
from node.servers.api.responses import ProblemError
from node.servers.api.responses import json_response as json_reply
from node.servers.api.routes import (
    OPTIONAL,
    BodySpec,
    DisclosureLevel,
    Route,
    RouteDeclarationError,
    RouteTable,
    route,
    routes_of,
)
from node.servers.api.security_log import SecurityLog
from node.servers.api.server import RequestLimitMiddleware
from node.servers.gateway.access import (
    FhirRecordReader,
    break_the_glass,
    declare_treatment,
    end_treatment,
    request_read_permit,
    show_emergency_to_cosign,
    vouch_for_emergency,
)
from node.servers.gateway.access_log import ingest_audit_events, is_audit_event_bundle
from node.servers.gateway.capabilities import (
    OF_EVERY_READ,
    RECORD_TYPES,
    SCOPE_LETTERS,
    SUPPORTED,
    TRANSACTION,
    Interaction,
    NotSupportedError,
    RequestTarget,
    build_capability_statement,
    check_content_headers,
    is_supported_media_type,
    parse_request_target,
)
from node.servers.gateway.consent import ConsentDraftStore, ConsentHandlers
from node.servers.gateway.joint_searches import ArrivingSearches, JointSearch
from node.servers.gateway.known_until import with_known_until
from node.servers.gateway.large_records import LargeRecordSpool
from node.servers.gateway.patient_identity import cross_reference_patient_ids, match_patient
from node.servers.gateway.people import (
    PatientReferenceCache,
    create_patient,
    read_patient,
    search_patients,
    update_patient,
)
from node.servers.gateway.record import process_bundle, store_record
from node.servers.gateway.reports import ClientHealth
from node.servers.gateway.requests import (
    FORM,
    FhirRequest,
    FhirSearch,
    check_format,
    fhir_response,
    parse_operation_query,
    parse_search,
)
from node.servers.gateway.searches import RecordSearchHandlers
from node.servers.gateway.staff_pages import StaffPagesMiddleware
from node.servers.gateway.token_socket import TokenSocketClient
from node.servers.gateway.trail import read_audit_event, search_audit_events
from node.servers.gateway.whole_chart import ChartOperationHandlers

log = logging.getLogger("caretrace.gateway")

REFRESH_S = 60
HOLDERS_S = 30
"""How long the gateway caches a token's identity, for requests in which the node checks the token again."""
REQUESTS_MAX = 512
BODY_BYTES_MAX = 64 << 20
_NEW_EVENTS = RequestTarget("AuditEvent", "create")

Handler = Callable[[FhirRequest], Awaitable[Response]]

_RESOURCES = BodySpec("application/fhir+json", BODY_BYTES_MAX)
_PARAMETERS = OPTIONAL.up_to(1 << 20)
"""Of an operation, or of a search by POST, which may list a whole value set."""
_REQUESTS: Mapping[Interaction, str] = {
    "create": "POST /fhir/{}",
    "update": "PUT /fhir/{}/{{id}}",
    "read": "GET /fhir/{}/{{id}}",
    "vread": "GET /fhir/{}/{{id}}/_history/{{version}}",
    "search-type": "GET /fhir/{}",
}


def declare_fhir_routes(reader: FhirRecordReader, consents: ConsentHandlers) -> dict[Route, Handler]:
    """Declare the FHIR interactions. ``capabilities`` has their scopes, and ``{type}`` is any type of record."""

    def fhir(name: str, reveals: DisclosureLevel, body: BodySpec = _PARAMETERS) -> Route:
        return Route(name, reveals=reveals, tokens=True, body=body)

    searches = RecordSearchHandlers(reader)
    store = partial(store_record, PatientReferenceCache())
    chart = ChartOperationHandlers(reader)
    return {
        fhir("POST /fhir", DisclosureLevel.IDENTITY, _RESOURCES): process_bundle,
        fhir("POST /fhir/{type}", DisclosureLevel.IDENTITY, _RESOURCES): store,
        fhir("PUT /fhir/{type}/{id}", DisclosureLevel.IDENTITY, _RESOURCES): store,
        fhir("GET /fhir/{type}", DisclosureLevel.CONTENT): searches.search,
        fhir("GET /fhir/{type}/{id}", DisclosureLevel.CONTENT): reader.resource,
        fhir("GET /fhir/{type}/{id}/_history/{version}", DisclosureLevel.CONTENT): reader.resource,
        fhir("GET /fhir/Binary/{id}", DisclosureLevel.CONTENT): reader.binary,
        fhir("GET /fhir/DocumentReference/{id}", DisclosureLevel.CONTENT): searches.read_document,
        fhir("GET /fhir/DocumentReference/{id}/_history/{version}", DisclosureLevel.CONTENT): searches.read_document,
        fhir("POST /fhir/DocumentReference/{id}/$request-access", DisclosureLevel.RECORDS): request_read_permit,
        fhir("GET /fhir/DocumentReference/$docref", DisclosureLevel.CONTENT): chart.documents,
        fhir("GET /fhir/Medication/{id}", DisclosureLevel.CONTENT): reader.medication,
        fhir("GET /fhir/Patient/$everything", DisclosureLevel.CONTENT): chart.everything,
        fhir("GET /fhir/Patient/{id}/$everything", DisclosureLevel.CONTENT): chart.everything,
        fhir("GET /fhir/Patient/$summary", DisclosureLevel.CONTENT): chart.summary,
        fhir("GET /fhir/Patient/{id}/$summary", DisclosureLevel.CONTENT): chart.summary,
        fhir("GET /fhir/Patient/$ihe-pix", DisclosureLevel.IDENTITY): cross_reference_patient_ids,
        fhir("POST /fhir/Patient/$match", DisclosureLevel.IDENTITY): match_patient,
        fhir("POST /fhir/Patient", DisclosureLevel.IDENTITY, _RESOURCES): create_patient,
        fhir("PUT /fhir/Patient/{id}", DisclosureLevel.IDENTITY, _RESOURCES): update_patient,
        fhir("GET /fhir/Patient", DisclosureLevel.IDENTITY): search_patients,
        fhir("GET /fhir/Patient/{id}", DisclosureLevel.IDENTITY): read_patient,
        fhir("POST /fhir/Patient/{id}/$break-the-glass", DisclosureLevel.RECORDS): break_the_glass,
        fhir("POST /fhir/Patient/{id}/$declare-treatment", DisclosureLevel.CONSENTS): declare_treatment,
        fhir("POST /fhir/Patient/{id}/$end-treatment", DisclosureLevel.CONSENTS): end_treatment,
        fhir("POST /fhir/Patient/$refused-emergency", DisclosureLevel.TRAIL): show_emergency_to_cosign,
        fhir("POST /fhir/Patient/$vouch", DisclosureLevel.TRAIL): vouch_for_emergency,
        fhir("GET /fhir/Practitioner/{id}", DisclosureLevel.STAFF): _read_practitioner,
        fhir("POST /fhir/Consent", DisclosureLevel.CONSENTS, _RESOURCES): consents.create,
        fhir("GET /fhir/Consent", DisclosureLevel.CONSENTS): consents.search,
        fhir("GET /fhir/Consent/{id}", DisclosureLevel.CONSENTS): consents.read,
        fhir("POST /fhir/AuditEvent", DisclosureLevel.NOTHING, _RESOURCES): ingest_audit_events,
        fhir("GET /fhir/AuditEvent", DisclosureLevel.TRAIL): search_audit_events,
        fhir("GET /fhir/AuditEvent/{id}", DisclosureLevel.TRAIL): read_audit_event,
    }


class FhirGateway(Authenticator):
    """An ASGI app that answers FHIR R4 requests with data from a node. It is its own authenticator."""

    def __init__(
        self, node: TokenSocketClient, consents: ConsentHandlers, folder: Path, wall_ms: Callable[[], int]
    ) -> None:
        """Ask ``node`` with each caller's token. Large records pass through ``folder``.

        Raises:
            RouteDeclarationError: a supported interaction has no declaration.
        """
        self._open = dict(routes_of(self))
        self._handlers = declare_fhir_routes(FhirRecordReader(), consents)
        super().__init__(RouteTable([*self._open, *self._handlers]), SecurityLog("fhir", wall_ms))
        self._by_name = {each.name: each for each in self.table.routes}
        self._node = node
        self._wall_ms = wall_ms
        self._folder = folder
        self._who = RequestBatcher[str, Who]()
        self._searches = ArrivingSearches()
        self._holders: dict[str, Who] = {}
        self._holders_since_ms = 0
        self._about: tuple[Configuration, int] | None = None
        self._gate = AccessControlMiddleware(
            self._answer, self, {ProblemError: self._answer_error, Exception: self._answer_error}
        )
        for kind, supported in SUPPORTED.items():
            for interaction in supported.interactions:
                self._route_of(RequestTarget(kind, interaction))
            for name, operation in supported.operations.items():
                self._route_of(RequestTarget(kind, "read", "" if operation.is_type_level else "id", name))

    def _route_of(self, wanted: RequestTarget) -> Route:
        if wanted.kind == TRANSACTION:
            names = ["POST /fhir"]
        elif wanted.operation:
            method = "GET" if wanted.query else "POST"
            names = [f"{method} /fhir/{wanted.kind}{'/{id}' if wanted.id else ''}/${wanted.operation}"]
        else:
            kinds = (wanted.kind, "{type}") if wanted.kind in RECORD_TYPES else (wanted.kind,)
            names = [_REQUESTS[wanted.interaction].format(kind) for kind in kinds]
        for name in names:
            if name in self._by_name:
                return self._by_name[name]
        raise RouteDeclarationError(f"{names[0]} has no declaration")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request. Refusals are OperationOutcomes."""

        async def without_body(message: Message) -> None:
            await send({**message, "body": b""} if "body" in message else message)  # The header keeps its length.

        if scope["type"] == "http":
            scope["old_responses"] = self._node.old_responses
            await self._gate(scope, receive, without_body if scope["method"] == "HEAD" else send)

    @override
    async def find_route(self, request: Request) -> Route:
        """Return the declaration of a request. The node's settings say where the server is.

        Raises:
            ProblemError: the request is not supported.
        """
        scope = request.scope
        path = request.url.path
        if path == "/livez":
            return self._by_name["GET /livez"]
        scope["about"] = configuration = await self._configuration()
        if path == "/readyz":
            return self._by_name["GET /readyz"]
        if path == urlsplit(configuration.token_url).path:
            if request.method != "POST":
                raise NotSupportedError(f"{request.method} {path}", ["POST"])
            return self._by_name["POST /services/token"]
        for base in sorted((configuration.fhir_url, configuration.programs_url), key=len, reverse=True):
            prefix = urlsplit(base).path.rstrip("/")
            if f"{path}/".startswith(f"{prefix}/"):
                scope["base"] = base.rstrip("/")
                parts = [part for part in path.removeprefix(prefix).split("/") if part]
                _check_accepted(request, is_document=parts[:1] == ["Binary"])
                if (found := self._by_name.get(f"GET /fhir/{'/'.join(parts)}")) and found.anybody:
                    return found
                scope["wanted"] = parse_request_target(request.method, parts)
                return self._route_of(scope["wanted"])
        raise ProblemError(404, "http.no_such_path", f"the FHIR server is at {configuration.fhir_url}")

    @asynccontextmanager
    @override
    async def admit(self, route: Route | None, request: Request) -> AsyncIterator[None]:
        """Have the node check the token, and whether its person was revoked. Then check the role and the scopes."""
        scope = request.scope
        if route and route.anybody:
            yield
            return
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not (token := token.strip()):
            where = f"{scope['base']}/.well-known/smart-configuration says where to get one"
            raise ProblemError(401, "token.missing", f"requests need an access token; {where}")
        # Before the first request to the node, so that the token's other searches wait for this one.
        with self._searches.joining(token) if _may_share(scope["wanted"]) else nullcontext(JointSearch()) as joint:
            who = await self._holder(token, scope["wanted"])
            if who.is_in_emergency:
                joint.leave()
            scope["token"] = token
            scope["holder"] = who
            scope["who"] = {"user": who.fhir_user or who.subject, "client": who.client}
            scope["joint"] = joint
            _require_permitted(who, scope["wanted"])
            yield

    async def _holder(self, token: str, wanted: RequestTarget) -> Who:
        """Return a token's identity. Reading or storing one record takes the token to the node anyway."""
        now_ms = self._wall_ms()
        if not 0 <= now_ms - self._holders_since_ms < HOLDERS_S * 1000:
            self._holders = {}
            self._holders_since_ms = now_ms
        who = self._holders.pop(token, None)
        is_checked_later = wanted.kind in (*RECORD_TYPES, "Binary") and wanted.interaction != "search-type"
        if who is None or not is_checked_later or wanted.operation or who.expires_s * 1000 <= now_ms:
            who = await self._who.ask(token, WHO, partial(self._ask_who, token))
        self._holders[token] = who
        return who

    async def _answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        declared = scope["declared"]
        with closing(LargeRecordSpool(self._folder)) as large:
            response = await (self._open[declared](request) if declared.anybody else self._interact(request, large))
            await (await large.expand_placeholders(self._marked(request, response)))(scope, receive, send)

    async def _answer_error(self, request: Request, error: Exception) -> Response:
        if not isinstance(error, ProblemError):
            log.error("%s %s failed", request.method, request.url.path, exc_info=error)
            error = ProblemError(500, "gateway.failed", "internal error in the gateway; see its log")
        request.scope["problem"] = error.code
        return self._marked(request, self._refused(error))

    def _marked(self, request: Request, response: Response) -> Response:
        """Say if the node was behind during a request. Callers share requests to the node, so each response counts."""
        if self._node.old_responses == request.scope["old_responses"]:
            return response
        return with_known_until(response, self._node.known_until)

    def _refused(self, problem: ProblemError) -> Response:
        response = problem.response("/fhir")
        if problem.status == 401 or problem.code == "token.scope":
            realm = self._about[0].fhir_url if self._about else "CareTrace"
            challenge = f'Bearer realm="{realm}"'
            # RFC 6750: without a token, the response names no error.
            if problem.code != "token.missing":
                challenge += f', error="{"invalid_token" if problem.status == 401 else "insufficient_scope"}"'
            response.headers["www-authenticate"] = challenge
        return response

    @route("GET /livez", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _live(self, _: Request) -> Response:
        return json_reply({"live": True})

    @route("GET /readyz", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _ready(self, _: Request) -> Response:
        # A load balancer must learn at once that the node is gone.
        await self._node.request_json("", "GET", CONFIGURATION, Configuration)
        return json_reply({"ready": True})

    async def _configuration(self) -> Configuration:
        now_s = self._wall_ms() // 1000
        if self._about is None or now_s > self._about[1] + REFRESH_S:
            self._about = await self._node.request_json("", "GET", CONFIGURATION, Configuration), now_s
        return self._about[0]

    @route("POST /services/token", reveals=DisclosureLevel.NOTHING, anybody=True, body=routes.FORM)
    async def _token(self, request: Request) -> Response:
        """Forward a service client's token request. Attack: a gateway that issued tokens could issue any to itself."""
        body = await request.body()
        media_type = request.headers.get("content-type", "")
        response = await self._node.send("", "POST", TOKEN, None, body, media_type)
        kept = {name: value for name, value in response.headers.items() if name == "retry-after"}
        return Response(response.body, response.status, {"cache-control": "no-store", **kept}, "application/json")

    async def _interact(self, request: Request, large: LargeRecordSpool) -> Response:
        scope = request.scope
        wanted = scope["wanted"]
        body = await request.body()
        media_type = request.headers.get("content-type", "")
        if wanted.kind == TRANSACTION and await trio.to_thread.run_sync(is_audit_event_bundle, body, media_type):
            wanted = _NEW_EVENTS  # A Bundle of AuditEvents is not a transaction of records.
            _require_permitted(scope["holder"], wanted)
        check_content_headers(request.headers, takes_xml=wanted == _NEW_EVENTS)
        fhir_request = FhirRequest(
            node=self._node,
            configuration=scope["about"],
            base=scope["base"],
            token=scope["token"],
            caller=scope["holder"],
            kind=wanted.kind,
            id=wanted.id,
            search=_search(request, wanted, body),
            headers=dict(request.headers),
            now_ms=self._wall_ms(),
            body=body,
            version=wanted.version,
            interaction=wanted.interaction,
            spool=large,
            joint=scope["joint"],
            is_head=request.method == "HEAD",
        )
        return await self._handlers[self._route_of(wanted)](fhir_request)

    async def _ask_who(self, token: str, paths: Sequence[str]) -> dict[str, Who]:
        return {path: await self._node.request_json(token, "GET", path, Who) for path in paths}

    @route("GET /fhir/.well-known/smart-configuration", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _smart(self, request: Request) -> Response:
        configuration = request.scope["about"]
        base = request.scope["base"]
        return json_reply(_smart_configuration(configuration, for_programs=_is_for_programs(configuration, base)))

    @route("GET /fhir/metadata", reveals=DisclosureLevel.NETWORK, anybody=True)
    async def _metadata(self, request: Request) -> Response:
        configuration = request.scope["about"]
        base = request.scope["base"]
        endpoints = _login_endpoints(configuration, for_programs=_is_for_programs(configuration, base))
        said = base, configuration.member, version("caretrace"), format_time_ms(self._wall_ms()), endpoints
        return fhir_response(build_capability_statement(*said, registers_together=configuration.registers_together))


def _may_share(wanted: RequestTarget) -> bool:
    """Tell whether a request is a search that may wait for others. One for allergies never does."""
    is_search = wanted.interaction == "search-type" and not wanted.operation
    return is_search and wanted.kind in RECORD_TYPES and wanted.kind != "AllergyIntolerance"


def _require_permitted(who: Who, wanted: RequestTarget) -> None:
    """Check a caller's scopes and role. SMART lets every login read its own Practitioner."""
    if wanted.kind == "Practitioner":
        return
    # A transaction checks the scopes for each entry.
    if wanted.kind != TRANSACTION:
        needed = SUPPORTED[wanted.kind].operations[wanted.operation].scope if wanted.operation else wanted.interaction
        if not who.may(wanted.kind, SCOPE_LETTERS[needed]):
            context = "user" if who.is_person else "system"
            detail = f"the token needs the scope {context}/{wanted.kind}.{SCOPE_LETTERS[needed]}"
            raise ProblemError(403, "token.scope", detail)
    if who.is_person and not who.role:
        raise ProblemError(403, "token.role", who.why_no_role)


def _is_for_programs(configuration: Configuration, base: str) -> bool:
    return base == configuration.programs_url.rstrip("/")


def _check_accepted(request: Request, *, is_document: bool) -> None:
    """Refuse a client that cannot read FHIR R4 in JSON. In FHIR, ``_format`` overrides the header.

    A document is returned as it was stored, so its client may accept any form that is not FHIR's own.
    """
    if formats := [each for each in request.query_params.getlist("_format") if each]:
        for each in formats:
            check_format(each)
        return
    accepted = request.headers.get("accept", "")
    if not any(
        is_supported_media_type(each) or (is_document and "fhir+" not in each.lower()) for each in accepted.split(",")
    ):
        detail = f"{accepted[:100]}: responses are FHIR R4 in JSON: application/fhir+json"
        raise ProblemError(406, "http.not_acceptable", detail)


def _search(request: Request, wanted: RequestTarget, body: bytes) -> FhirSearch:
    """Read the parameters in the URL. A search by POST also has parameters in its body."""
    query = request.url.query
    if wanted.interaction == "search-type":
        if request.method == "POST" and request.headers.get("content-type", "").partition(";")[0].strip() != FORM:
            raise ProblemError(415, "http.media_type", f"a search by POST must be {FORM}")
        return parse_search(wanted.kind, query, body if request.method == "POST" else b"")
    given = tuple(request.query_params.multi_items())
    if wanted.query:
        return parse_operation_query(wanted.kind, wanted.query, given, body)
    conditions = {"identifier"} if wanted.interaction == "update" and not wanted.id else set[str]()
    if unknown := sorted({name for name, _ in given} - OF_EVERY_READ - conditions):
        raise ProblemError(400, "fhir.not_enforced", f"{', '.join(unknown)[:200]}: not supported here")
    return FhirSearch(wanted.kind, given)


def create_gateway(
    node_socket: Path,
    drafts: ConsentDraftStore,
    folder: Path,
    wall_ms: Callable[[], int],
    client_secret: str = "",
    client_health: ClientHealth | None = None,
) -> RequestLimitMiddleware:
    """Return the app of a gateway in front of the node that listens at ``node_socket``.

    Large records pass through ``folder``, encrypted. ``client_secret`` is that of the pages for staff.
    """
    node = TokenSocketClient(node_socket)
    gateway = StaffPagesMiddleware(
        FhirGateway(node, ConsentHandlers(drafts), folder, wall_ms), node, wall_ms, client_secret, client_health
    )
    return RequestLimitMiddleware(gateway, requests_max=REQUESTS_MAX)


# --- Where clients get their tokens (SMART App Launch 2) --------------------------------------------------------------

_PROVIDER_AGAIN_S = 30
_ADDRESSES = ("jwks_uri", "authorization_endpoint", "token_endpoint", "revocation_endpoint", "introspection_endpoint")
_CLIENT_METHODS = {
    "client_secret_basic": "client-confidential-symmetric",
    "client_secret_post": "client-confidential-symmetric",
    "private_key_jwt": "client-confidential-asymmetric",
}
"""The methods of client authentication that SMART permits, with their capabilities. Providers may support others."""
_OF_PROVIDER = ("launch-ehr", "authorize-post", "client-public", "permission-offline", "permission-online")
"""Capabilities that depend on the provider alone. The gateway lists those that the provider does."""
_SIGN_ON = "sso-openid-connect"


def _smart_configuration(configuration: Configuration, *, for_programs: bool) -> dict[str, Any]:
    """Return SMART's discovery document: people get tokens from the hospital's provider, services from the node.

    Raises:
        ProblemError: the hospital has no provider, or it does not answer.
    """
    # SMART requires this of every server, even without a login by code, and forbids "plain".
    common = {"code_challenge_methods_supported": ["S256"]}
    if for_programs:
        return common | {
            "token_endpoint": configuration.token_url,
            "grant_types_supported": ["client_credentials"],
            "token_endpoint_auth_methods_supported": ["private_key_jwt"],
            "token_endpoint_auth_signing_alg_values_supported": ["RS384", "ES384"],
            "scopes_supported": ["system/*.crus", *NAMED_SCOPES],
            "capabilities": ["client-confidential-asymmetric", "permission-v1", "permission-v2"],
        }
    if not configuration.issuer:
        hint = f"{configuration.programs_url}/.well-known/smart-configuration says where service clients get tokens"
        raise ProblemError(404, "fhir.not_supported", "people cannot log in at this hospital", hint=hint)
    if not {"authorization_endpoint", "token_endpoint"} <= configuration.provider.keys():
        detail = f"the identity provider has not published its login endpoints: {configuration.issuer}"
        raise ProblemError(503, "provider.unreachable", detail, retry_after_s=_PROVIDER_AGAIN_S)
    methods = [
        each
        for each in _CLIENT_METHODS
        if each in _listed(configuration.provider, "token_endpoint_auth_methods_supported")
    ]
    stated = _listed(configuration.provider, "capabilities")
    # Single sign-on requires the claim fhirUser in ID tokens, which not every OpenID provider has.
    signs_on = _SIGN_ON in stated or "fhirUser" in _listed(configuration.provider, "scopes_supported")
    capabilities = [
        *("launch-standalone", "permission-user", "permission-v1", "permission-v2"),
        *(_CLIENT_METHODS[each] for each in methods),
        *(each for each in _OF_PROVIDER if each in stated),
        *([_SIGN_ON] if signs_on else []),
    ]
    return (
        common
        | {name: configuration.provider[name] for name in _ADDRESSES if name in configuration.provider}
        | ({"token_endpoint_auth_methods_supported": methods} if methods else {})
        | ({"issuer": configuration.issuer} if signs_on else {})
        | {
            "grant_types_supported": ["authorization_code"],
            "response_types_supported": ["code"],
            "scopes_supported": [*(("openid", "fhirUser") if signs_on else ()), "user/*.rs", "user/Consent.c"],
            "capabilities": list(dict.fromkeys(capabilities)),
        }
    )


async def _read_practitioner(fhir_request: FhirRequest) -> Response:
    """Return the Practitioner that the caller's token names in ``fhirUser``. The gateway knows no others."""
    if not fhir_request.caller.is_person or fhir_request.caller.fhir_user.rpartition("/")[2] != fhir_request.id:
        raise ProblemError(404, "practitioner.unknown", "only the Practitioner of your own login (fhirUser) is here")
    did = fhir_request.caller.did
    known = {"identifier": [{"system": URI_SYSTEM, "value": did}]} if did else {}
    return fhir_response({"resourceType": "Practitioner", "id": fhir_request.id, "active": True, **known})


def _login_endpoints(configuration: Configuration, *, for_programs: bool) -> dict[str, str]:
    """Return the login addresses for a CapabilityStatement; none before the provider has answered."""
    if for_programs:
        return {"token": configuration.token_url}
    names = {"authorize": "authorization_endpoint", "token": "token_endpoint"}
    return {name: str(configuration.provider[key]) for name, key in names.items() if key in configuration.provider}


def _listed(document: Mapping[str, Any], name: str) -> list[Any]:
    found = document.get(name)
    return found if isinstance(found, list) else []
