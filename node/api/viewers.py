"""Limits the operator's routes to what concerns this member, for its programs, its staff pages and its commands.

The token socket limits every program. On the operator's socket a client asks for the limit with a header: the owner of
that socket can read the database anyway. ``node.views.trail`` decides what concerns a member.
"""

from collections.abc import Callable, Mapping
from functools import partial

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from node.api.problems import ProblemError, not_found
from node.api.replies import person, typed
from node.api.services import Services
from node.contracts.entries import MEMBERS, acts_for
from node.contracts.people import has_enrolled
from node.contracts.signers import load_speaker
from node.views.trail import Viewer
from storage.ledger import Ledger
from storage.schema.declaring import StateReader
from storage.schema.things import Thing, consent_or_exclusion, thing_of

VIEWER_HEADER = "caretrace-viewer"
ONLY_FOR_HEADER = "caretrace-only-for"
PEOPLE_MAX = 32

FILTERED: dict[str, tuple[str, ...]] = {
    "/v1/audit/patients/{did}": ("did",),
    "/v1/audit/practitioners/{did}": ("did",),
    "/v1/audit/records/{record}": ("record",),
    "/v1/audit/studies/{study}": (),
    "/v1/audit/members/{name}": ("name",),
    "/v1/audit/network": ("member",),
    "/v1/accesses": ("patient", "practitioner"),
    "/v1/care-teams": ("patient",),
    "/v1/cases": ("patient", "practitioner", "member"),
    "/v1/consents": ("patient",),
    "/v1/events": (),
    "/v1/people/{did}": ("did",),
    "/v1/requests": ("patient", "practitioner"),
    "/v1/staff": ("member",),
    "/v1/treatments": ("patient",),
    "/fhir/AuditEvent": (),
    "/fhir/AuditEvent/_search": (),
    "/fhir/Consent": (),
    "/fhir/Consent/_search": (),
}
"""The routes that leave out what the viewer may not see, with the parameters that name their subject.

If the subject is the viewer's own, nothing is left out. Any other route is refused unless every person and thing that
its parameters name concerns the viewer.
"""

# The member's own files about a patient of any hospital, and its new records.
_OWN_FILES = (
    "GET /v1/audit/patients/{did}/log",
    "GET /v1/looks",  # It filters each trail by itself.
    "GET /v1/officer/looks",
    "GET /v1/officer/seals",
    "GET /v1/looks/seals",
    "GET /v1/looks/proof",
    "GET /v1/products/implants",
    "GET /v1/patient-numbers",
    "POST /v1/patient-numbers",
    "POST /v1/records",
)
# Their answers can be about anybody.
_WHOLE_LEDGER = ("/v1/state/{key}", "/v1/consents/check")
_OWN_BY_DEFAULT = ("/v1/cases", "/v1/staff")
_PEOPLE = ("did", "patient", "practitioner")
# The things that concern only some members, and what a route calls one that does not exist.
_PERSONAL = {
    Thing.ACCESS: "permit",
    Thing.CASE: "emergency",
    Thing.CONSENT: "consent",
    Thing.RECORD: "record",
    Thing.REQUEST: "request for a consent",
    Thing.TEAM: "care team",
}
_PARAMETERS = {thing.parameter: thing for thing in _PERSONAL}


def viewer_of(request: Request) -> Viewer | None:
    """Return the viewer for whom a route must filter its answer; None if it need not filter."""
    viewer: Viewer | None = request.scope.get("viewer")
    return viewer


def seen(request: Request, state: StateReader, kind: str) -> Callable[[bytes], bool] | None:
    """Return a function that tells whether the viewer may see a thing of this kind; None if they may see all."""
    viewer = viewer_of(request)
    return None if viewer is None else partial(viewer.sees, state, kind)


def may_resolve(request: Request, ledger: Ledger, text: str) -> bool:
    """Tell whether the viewer, if there is one, may know of a typed id or a transaction."""
    viewer = viewer_of(request)
    if viewer is None:
        return True
    thing = thing_of(text)
    if thing is None:
        return has_transaction(request, ledger, bytes.fromhex(text))
    return thing.parameter not in _PARAMETERS or _is_own(viewer, ledger.state, thing.parameter, text)


def has_transaction(request: Request, ledger: Ledger, tx_id: bytes) -> bool:
    """Tell whether a transaction is committed, and the viewer, if there is one, may see it."""
    viewer = viewer_of(request)
    if viewer is None:
        return ledger.contains(tx_id)
    place = ledger.locate(tx_id)
    return place is not None and viewer.sees_outcome(ledger, *place, ledger.outcome(*place))


class MemberRights:
    """Checks each request of a viewer, after its route is known."""

    def __init__(self, services: Services) -> None:
        """Use the node's ledger, member and clock."""
        self._services = services

    async def __call__(self, request: Request) -> None:
        """Find the viewer of a request, if it has one, and check the request's parameters.

        Raises:
            ProblemError: they name something that does not concern the viewer. The error is the same if it does not
                exist.
        """
        viewer = self._viewer(request)
        if viewer is None:
            return
        path, state = request.scope["route"].path_format, self._services.ledger.state
        given: dict[str, str] = {**request.query_params, **request.path_params}
        if path in FILTERED:
            subject = {name: given[name] for name in FILTERED[path] if given.get(name)}
            is_own = all(_is_own(viewer, state, *each) for each in subject.items())
            if not is_own or not (subject or path in _OWN_BY_DEFAULT):
                request.scope["viewer"], request.scope["only_for"] = viewer, viewer.member
            return
        request.scope["viewer"] = viewer
        route = f"{request.method} {path}"
        if route not in _OWN_FILES and not route.startswith("POST /v1/patient-numbers/"):
            _require_concerned(viewer, state, path, given)

    def _viewer(self, request: Request) -> Viewer | None:
        member, state = self._services.custodian.member, self._services.ledger.state
        if "login" in request.scope:
            return Viewer(member)
        words = request.headers.get(VIEWER_HEADER, "").split()
        if not words:
            return None
        if words[0] != "member" or len(words) > 1 + PEOPLE_MAX:
            detail = f'write "member", and then at most {PEOPLE_MAX} DIDs'
            raise ProblemError(400, "request.invalid", detail, field=VIEWER_HEADER)
        if _only_oversees(state, member):
            return None
        speakers = (load_speaker(state, person(did, VIEWER_HEADER)) for did in words[1:])
        return Viewer(member, frozenset(each[0] for each in speakers if each), self._services.wall_ms() // 1000)


def _only_oversees(state: StateReader, member: str) -> bool:
    """Tell whether a member is an auditor or a regulator: it does not vote, and has never enrolled a practitioner."""
    entry = MEMBERS.get(state, member)
    return entry is not None and entry.roles == ("observer",) and not has_enrolled(member, state)


def _is_own(viewer: Viewer, state: StateReader, name: str, text: str) -> bool:
    """Tell whether a parameter names the viewer's member, one of its people, or a thing that concerns it."""
    if name in _PEOPLE:
        speaker = load_speaker(state, person(text, name))
        return speaker is not None and viewer.sees(state, "person", speaker[0])
    if thing := _PARAMETERS.get(name):
        kind = consent_or_exclusion(text) if thing is Thing.CONSENT else thing
        return viewer.sees(state, name, typed(kind, text, name))
    return acts_for(viewer.member, text, state)


def _require_concerned(viewer: Viewer, state: StateReader, path: str, given: Mapping[str, str]) -> None:
    for name, thing in _PARAMETERS.items():
        if given.get(name) and not _is_own(viewer, state, name, given[name]):
            raise not_found(_PERSONAL[thing], f"{name}.not_found")
    people = [name for name in _PEOPLE if given.get(name)]
    if path in _WHOLE_LEDGER or not all(_is_own(viewer, state, name, given[name]) for name in people):
        raise ProblemError(403, "http.not_yours", f"this is not about a patient or a practitioner of {viewer.member}")


class OnlyFor:
    """ASGI middleware that names the member in a header if a route has filtered its answer, whatever it left out."""

    def __init__(self, app: ASGIApp) -> None:
        """Wrap the operator's app."""
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on."""

        async def marking(message: Message) -> None:
            if message["type"] == "http.response.start" and "only_for" in scope:
                MutableHeaders(scope=message)[ONLY_FOR_HEADER] = scope["only_for"]
            await send(message)

        await self._app(scope, receive, marking)
