"""Authenticates callers without tokens: the operator on the Unix socket, and people by their request signatures."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from hashlib import sha256

from starlette.requests import Request
from starlette.types import ASGIApp, Receive, Scope, Send
from typing import override

from caretrace.keys.did import encode_did
from caretrace.operations.record import LIST_RECORDS
from node.hospital.access_log.anomaly_rules import OFFICER as OFFICERS_PATH
from node.hospital.access_log.officer import PrivacyOfficerIdentity
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import Practitioner
from node.ledger.views.disclosure import StateWithDisclosurePermits
from node.servers.api.authorization import enforce_view_policy, not_a_party_error, viewer_in_header
from node.servers.api.daily_access_events import ResponseLogger
from node.servers.api.idempotency import IdempotencyGuard
from node.servers.api.middleware import Authenticator, read_whole_body
from node.servers.api.responses import FHIR_PATH, ProblemError, parse_did_param
from node.servers.api.routes import OFFICE_HEADER, Route, RouteTable
from node.servers.api.rule_context import AuthorizationContext, Caller
from node.servers.api.security_log import SecurityLog
from node.servers.api.server import require_in_service
from node.servers.api.signatures import CallerConcurrencyLimiter, RequestSignatureVerifier
from node.servers.api.staff_access_events import StaffAccessLogger, StaffRoleUser
from node.servers.api.traces import ABOUT_RECORDS_IN_BODY, Trace, trace_of


class NodeAuthenticator(Authenticator):
    """Base class of a node's authenticators."""

    def __init__(self, name: str, table: RouteTable, services: NodeServices) -> None:
        """Guard the routes in ``table``. ``name`` identifies this authenticator in the security log."""
        super().__init__(table, SecurityLog(name, services.wall_ms), services.record_bytes_max)
        self._services = services
        self._staff_access_logger = StaffAccessLogger(services)
        self._response_logger = ResponseLogger(services)
        self._places = CallerConcurrencyLimiter()
        self._idempotency = IdempotencyGuard(services)

    @override
    async def respond(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        await self._idempotency.respond(app, scope, receive, send)

    @override
    def logs_response(self, route: Route, scope: Scope) -> bool:
        """Staff roles are logged for all that is about patients, and other callers as ``traces`` says."""
        if "office" in scope:
            return bool(route.reveals.noted_as)
        return trace_of(route) in (Trace.REQUIRED, Trace.IF_POSSIBLE)

    @override
    async def log_response(self, route: Route, request: Request, response_body: bytes) -> None:
        if "office" not in request.scope:
            await self._response_logger.log_response(route, request, response_body)
            return
        parameters = {**request.query_params, **request.path_params}
        await self._staff_access_logger.log_access(request.scope["office"], route, parameters, response_body)

    @override
    def explain_unknown(self, path: str) -> str | None:
        if not f"{path}/".startswith(f"{FHIR_PATH}/"):
            return None
        return (
            "the node itself has only AuditEvent and Consent. Patients and their records are at the hospital's FHIR "
            "gateway, which a new test network gets with caretrace testnet up --gateway: see docs/guide/integrator.md"
        )

    def _require_in_service(self, request: Request) -> None:
        require_in_service(self._services.why_out_of_service(), request.scope["path"])

    def _require_right(self, route: Route, request: Request, caller: Caller) -> None:
        """Check the route's rule for a patient or practitioner, whose body was read."""
        scope = request.scope
        services = self._services
        scope["caller"] = caller
        scope["asked"] = context = AuthorizationContext(
            caller=caller,
            path=request.path_params,
            query=request.query_params,
            body=scope["body"],
            ledger=services.ledger,
            time_ms=services.context.now_ms(),
            member=services.custodian.member,
        )
        if route.people is None or not route.people(context):
            if route.name == LIST_RECORDS.name:
                patient = parse_did_param(context.query["patient"], "patient")
                if context.treatment(patient) is None:
                    services.refused_openings.report(patient, caller.did)
            raise not_a_party_error()


def operator_only_error() -> ProblemError:
    """Return the refusal of a route that no person may use."""
    hint = "on the node's machine, with --node and the node's home folder"
    return ProblemError(403, "http.operator_only", "only the node's operator can request this", hint=hint)


class OperatorAuthenticator(NodeAuthenticator):
    """The Unix socket. Its owner can read the database anyway, and may use every route."""

    def __init__(self, table: RouteTable, services: NodeServices) -> None:
        super().__init__("operator", table, services)

    @asynccontextmanager
    @override
    async def admit(self, route: Route | None, request: Request) -> AsyncIterator[None]:
        """Limit a request to the member's data, and log it under a staff role, if its headers ask for that."""
        self._require_in_service(request)
        # The pages of ``caretrace web`` have no login. The officer's own routes take a name from their request.
        staff_role = request.headers.get(OFFICE_HEADER, "")
        if route and staff_role in route.offices and not route.path.startswith(OFFICERS_PATH):
            # The log keeps one role for each id.
            operator = PrivacyOfficerIdentity(f"operator as {staff_role}", "operator", logged_in=False)
            request.scope["who"] = {"user": operator.name}
            request.scope["office"] = StaffRoleUser(staff_role, operator)
        if route and not route.anybody and (viewer := viewer_in_header(request, self._services)):
            enforce_view_policy(route.view, request, viewer, StateWithDisclosurePermits(self._services.ledger))
        if route and route.name in ABOUT_RECORDS_IN_BODY:
            request.scope["body"] = await read_whole_body(request.receive)
        yield


class SignatureAuthenticator(NodeAuthenticator):
    """Authenticates patients and practitioners on the network, who sign each request."""

    def __init__(self, table: RouteTable, services: NodeServices, urls: Sequence[str]) -> None:
        """Accept requests that were signed for one of ``urls``."""
        super().__init__("people", table, services)
        self._signatures = RequestSignatureVerifier(urls, lambda: services.ledger.state, services.wall_ms)

    @asynccontextmanager
    @override
    async def admit(self, route: Route | None, request: Request) -> AsyncIterator[None]:
        """Check the signature and the route's rule. The body of an unauthenticated request is not read."""
        self._require_in_service(request)
        if route and route.anybody:
            yield
            return
        signed = self._signatures.verify(request.scope)
        caller = self._signatures.caller(signed)
        request.scope["who"] = {"user": _logged_as(caller)}
        self._signatures.require_valid(signed, caller)
        if route and route.people is None:
            raise operator_only_error()
        with self._places.slot(caller.did):
            request.scope["body"] = body = await read_whole_body(request.receive)
            self._signatures.check_body(signed, body)
            if route:
                self._require_right(route, request, caller)
            yield


def _logged_as(caller: Caller) -> str:
    """Name a caller in the security log. Its readers need not learn a patient's DID."""
    is_staff = isinstance(caller.person, Practitioner)
    return encode_did(caller.did) if is_staff else f"patient {sha256(caller.did).hexdigest()[:16]}"
