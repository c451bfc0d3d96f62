"""Authenticates people and service clients on the token socket by their access token, as each route declares.

People act with the keys that the hospital keeps for them, and see what they would see over the network. Service
clients, staff and staff roles may also use the operator's routes that name them, limited to what concerns this member.

``node.servers.api.routes.Route`` defines the fields that decide. The first of these that fits a request applies:

1. ``anybody``, or ``certified`` without a token: no login is needed.
2. The request names a staff role in a header. The login must have it, and the route must list it in ``offices``.
3. ``tokens``: any valid token is enough.
4. A service client needs the scopes in ``programs``.
5. A person with a role and the scopes in ``staff`` is admitted. On the socket's ``own`` routes, nobody else is.
6. Any other person is checked by the rule in ``people``, as if they had signed the request.

In the cases 2 to 5, all routes but the socket's own show only what concerns this member.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, nullcontext
from functools import partial

from fastapi import Request
from typing import override

from node.hospital.access_log.ingest import sanitise_text
from node.hospital.access_log.officer import PrivacyOfficerIdentity
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import ACCESS_TOKEN_HEADER, ID_TOKEN_HEADERS
from node.hospital.sso.service_clients import BearerAuthenticator, ServiceClientLogin, has_scope_for
from node.hospital.sso.staff_roles import StaffRoleAuthoriser
from node.hospital.sso.tokens import ScopeError, VerifiedUserLogin, require_recent_login
from node.hospital.sso.users import (
    UserEnrolmentService,
    explain_missing_role,
)
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.views.disclosure import StateWithDisclosurePermits
from node.ledger.views.trail import LedgerViewer
from node.servers.api.authentication import NodeAuthenticator, operator_only_error
from node.servers.api.authorization import enforce_view_policy
from node.servers.api.middleware import read_whole_body
from node.servers.api.responses import (
    ProblemError,
)
from node.servers.api.routes import OFFICE_HEADER, Route, RouteTable, SmartScopes
from node.servers.api.rule_context import Caller
from node.servers.api.staff_access_events import StaffRoleUser

LOGINS_REMEMBERED = 10_000
# A scope for only these FHIR types opens no route that asks for the type ``record``.
_NO_RECORDS = ("Consent", "AuditEvent")


class TokenAuthenticator(NodeAuthenticator):
    """Checks the token of each request, and whether its person still works here."""

    def __init__(
        self,
        table: RouteTable,
        own: Collection[Route],
        services: NodeServices,
        authentication: BearerAuthenticator,
        people: UserEnrolmentService,
        staff_roles: StaffRoleAuthoriser,
    ) -> None:
        """Guard the routes of a node, and the socket's ``own`` ones, which are in ``table`` too."""
        super().__init__("logins", table, services)
        self._own = own
        self._authentication = authentication
        self._people = people
        self._staff_roles = staff_roles
        self._logins = BoundedCache[object, bool](LOGINS_REMEMBERED)

    @asynccontextmanager
    @override
    async def admit(self, route: Route | None, request: Request) -> AsyncIterator[None]:
        """Identify the caller, and check what the route demands of them."""
        header = request.headers.get("authorization")
        # Attack: somebody who is logged in has the gateway forward a request to a route for certified senders.
        if route and (route.anybody or (route.certified and header is None)):
            if route not in self._own:
                self._require_in_service(request)
            yield
            return
        is_id_token = ID_TOKEN_HEADERS.items() <= dict(request.headers).items()
        request.scope["login"] = login = await self._authentication.find_login(
            header or "", is_id_token=is_id_token, access_token=request.headers.get(ACCESS_TOKEN_HEADER, "")
        )
        request.scope["who"] = {
            "user": login.subject if isinstance(login, VerifiedUserLogin) else "",
            "client": login.client,
        }
        # An EHR may send thirty requests of one person at once. They must not delay other people.
        who = f"{login.issuer} {login.subject}".encode() if isinstance(login, VerifiedUserLogin) else b""
        with self._places.slot(who) if who else nullcontext():
            if isinstance(login, VerifiedUserLogin):
                await self._people.require_not_revoked(login)
                self._log_if_new(login, request)
                request.scope["find_did"] = partial(self._people.find, login)
            if route not in self._own:
                self._require_in_service(request)
            await self._require_permitted(route, request, login)
            if route and route.fresh and isinstance(login, VerifiedUserLogin):
                require_recent_login(login, self._services.wall_ms() // 1000, route.fresh)
            yield

    def _log_if_new(self, login: VerifiedUserLogin, request: Request) -> None:
        """Log a login once. Its renewed tokens have the same ``auth_time``."""
        key = login.issuer, login.subject, login.client, login.logged_in_s or login.token_id
        if not self._logins.get(key):
            self._logins.put(key, True)
            self.events.write("login", request.scope, role=login.role)

    async def _require_permitted(
        self, route: Route | None, request: Request, login: VerifiedUserLogin | ServiceClientLogin
    ) -> None:
        if staff_role := request.headers.get(OFFICE_HEADER):
            request.scope["office"] = self._holder(staff_role, route, login)
        elif route and route.tokens:
            pass
        elif isinstance(login, ServiceClientLogin):
            _require_program(route, login)
        elif route and route.staff and _grants(login, route.staff):
            if not login.role:
                raise ScopeError("token.role", explain_missing_role(login))
        elif route and route.staff and route in self._own:
            kind = route.staff.type
            raise ScopeError("token.scope", f"the token needs the scope user/{kind}.{route.staff.interactions}")
        else:
            await self._require_person(route, request, login)
            return
        if route and route not in self._own:
            enforce_view_policy(
                route.view,
                request,
                LedgerViewer(self._services.custodian.member),
                StateWithDisclosurePermits(self._services.ledger),
            )

    def _holder(
        self, staff_role: str, route: Route | None, login: VerifiedUserLogin | ServiceClientLogin
    ) -> StaffRoleUser:
        if not isinstance(login, VerifiedUserLogin) or staff_role not in self._staff_roles.roles_of(login):
            raise ScopeError("office.not_yours", f"your login does not have the staff role {staff_role[:40]!r}")
        if route is None or staff_role not in route.offices:
            raise ScopeError(
                "office.not_permitted", f"the {staff_role} may not {route.name if route else 'request this'}"
            )
        return StaffRoleUser(
            staff_role,
            PrivacyOfficerIdentity(login.subject, sanitise_text(login.name or login.subject), logged_in=True),
        )

    async def _require_person(self, route: Route | None, request: Request, login: VerifiedUserLogin) -> None:
        """Give a person the rights that they have over the network, for routes that are open to their app."""
        if route is None:
            return
        # Attack: an app that a pharmacist has allowed to read dispenses packs in their name.
        is_open = route.with_login == "any app" or (
            route.with_login == "pages" and self._staff_roles.is_staff_pages_token(login)
        )
        if route.method != "GET" and not is_open:
            detail = "people who are logged in can only read and open emergencies here"
            raise ProblemError(403, "http.operator_only", detail)
        known = await self._people.identify(login)
        if route.people is None:
            raise operator_only_error()
        request.scope["body"] = await read_whole_body(request.receive)
        self._require_right(route, request, Caller(known.did, known.person))


def _require_program(route: Route | None, login: ServiceClientLogin) -> None:
    needed = route.programs if route else None
    if needed and _grants(login, needed):
        return
    if needed and needed.exact_scope:
        detail = f"the token needs the scope {needed.exact_scope}, and the service client's settings must name it"
    else:
        detail = (
            f"a client with the scopes {' '.join(login.scopes)} may not {route.name if route else 'request this'}; "
            "service clients cannot read records: for that, a person must be logged in"
        )
    raise ScopeError("token.scope", detail)


def _grants(login: VerifiedUserLogin | ServiceClientLogin, needed: SmartScopes) -> bool:
    if needed.exact_scope:
        return needed.exact_scope in login.scopes
    if needed.type == "record":
        types = {scope.partition("/")[2].partition(".")[0] for scope in login.scopes}
        return any(has_scope_for(login, each, needed.interactions) for each in types - {"", *_NO_RECORDS})
    return not needed.interactions or has_scope_for(
        login, "" if needed.type == "*" else needed.type, needed.interactions
    )
