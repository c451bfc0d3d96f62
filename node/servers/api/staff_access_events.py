"""Logs the accesses of registration desk staff and privacy officers in each patient's access history.

The middleware calls this before it sends the response. A patient is ``chosen`` if the request names her, or if a
response about identity has only her. Her entry then says what was shown. Any other patient in the response has only
appeared in a list, and her entry says that (``LIST``).
"""

from collections.abc import Mapping
from typing import NamedTuple

from starlette.requests import Request

from node.hospital.access_log.anomaly_rules import OFFICER as OFFICERS_PATH
from node.hospital.access_log.entries import LIST, OFFICES_SOURCE, Access, Line
from node.hospital.access_log.ingest import sanitise_text
from node.hospital.access_log.officer import AccessReviewLog, OfficerQueryDetails, PrivacyOfficerIdentity
from node.hospital.access_log.viewers import operator_named
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.servers.api.named_patients import decoded_response, ids_in, patients_among
from node.servers.api.routes import OFFICER, DisclosureLevel, Route

SAME_ACCESS_MS = 10 * 60_000
"""Pages repeat their requests. The same access is logged once in this time."""


class StaffRoleUser(NamedTuple):
    """A user with a staff role. On the operator's socket, they only state their name."""

    staff_role: str
    person: PrivacyOfficerIdentity


def calling_officer(request: Request, stated_name: str) -> PrivacyOfficerIdentity:
    """Return the calling officer. On the operator's socket that is ``stated_name``, whose accesses are logged too."""
    name = sanitise_text(stated_name) or "operator"
    stated = StaffRoleUser(OFFICER, PrivacyOfficerIdentity(name, name, logged_in=False))
    request.scope.setdefault("who", {"user": name})
    user: StaffRoleUser = request.scope.setdefault("office", stated)
    return user.person


def log_as_operator(request: Request, stated_name: str) -> None:
    """Have the middleware log an operator's request like that of a staff role, and not only once a day."""
    operator = operator_named(stated_name)
    request.scope["who"] = {"user": operator.name}
    person = PrivacyOfficerIdentity(operator.id, operator.name, logged_in=False)
    request.scope["office"] = StaffRoleUser(operator.role, person)


class StaffAccessLogger:
    """Writes an access log entry for each patient in a response to a user with a staff role."""

    def __init__(self, services: NodeServices) -> None:
        self._services = services
        self._reviews = AccessReviewLog(services.access_log, services.custodian, services.ledger, services.wall_ms)
        self._period = 0
        self._noted = set[tuple[object, ...]]()

    async def log_access(
        self, user: StaffRoleUser, route: Route, parameters: Mapping[str, str], response_body: bytes
    ) -> None:
        """Store the entries. They are on disk when this returns.

        Raises:
            VaultError: they cannot be stored. The response must then not be sent.
        """
        now_ms = self._services.wall_ms()
        if self._period != now_ms // SAME_ACCESS_MS:
            self._period = now_ms // SAME_ACCESS_MS
            self._noted = set()
        await in_thread(self._note, user, route, parameters, response_body, now_ms)

    def _note(
        self, user: StaffRoleUser, route: Route, parameters: Mapping[str, str], response_body: bytes, now_ms: int
    ) -> None:
        log = self._services.access_log
        person = user.person
        noted = self._noted
        chosen = patients_among(ids_in(dict(parameters)), self._services)
        shown = chosen | patients_among(ids_in(decoded_response(response_body)), self._services)
        if len(shown) == 1 and route.reveals is DisclosureLevel.IDENTITY:
            chosen = shown
        whats = {each: route.reveals.noted_as if each in chosen else LIST for each in shown}
        new = {each: what for each, what in whats.items() if (user, each, what) not in noted}
        # The officer's own routes log more detail. For other routes, this entry shows the access to other officers.
        access_event = user, route, frozenset(chosen)
        if user.staff_role == OFFICER and not route.path.startswith(OFFICERS_PATH) and access_event not in noted:
            note = OfficerQueryDetails(person, patients=tuple(log.ensure_row_ids(sorted(chosen))))
            self._reviews.record_activity("patient" if chosen else "list", note)
        entries = [Access(each, _line(person, what, now_ms), user.staff_role) for each, what in new.items()]
        log.ingest(entries, now_ms, is_delivery=False)
        noted.update((access_event, *((user, *each) for each in new.items())))


def _line(person: PrivacyOfficerIdentity, what: str, now_ms: int) -> Line:
    return Line(
        time_ms=now_ms,
        who=sanitise_text(person.id),
        name=sanitise_text(person.name),
        act="read",
        what=what,
        purpose="",
        outcome="ok",
        source=OFFICES_SOURCE,
    )
