"""Writes security events for a SIEM: one JSON object for each, to the logger ``caretrace.security``.

An event names the route's declaration, never its path, query or body. So it has no patient, content or secret.
docs/operating/security-events.md describes the format.
"""

import json
import logging
from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Literal

from starlette.types import Scope

log = logging.getLogger("caretrace.security")

Event = Literal["login", "login.failed", "logout", "token.refused", "request.refused", "office.act", "file.change"]

CHANGING_ROUTES = {
    "POST /v1/patient-files/checks": "identity-check",
    "POST /v1/patient-files/objections": "objection",
    "POST /v1/patient-files/freezes": "freeze-or-unfreeze",
    "POST /v1/patient-files/wrong-claims": "undo-claim",
    "POST /v1/patient-files/separations": "separation",
    "POST /v1/patient-names/forget": "forget",
    "POST /v1/audit/forget": "forget",
    "POST /v1/patient-numbers/moves": "move-number",
}
CHANGING_METHODS = {
    "identity.finish_recovery": "claim-or-recovery",
    "identity.confirm_recovery": "claim-or-recovery",
    "identity.start_recovery": "claim-or-recovery",
    "identity.appoint_guardian": "appoint-guardian",
    "identity.end_guardianship": "end-guardianship",
    "consent.revoke": "end-guardians-rule",
    "consent.end_exclusion": "end-guardians-rule",
}
"""The routes and sponsored transactions that change who controls a chart. The sponsoring route sets ``change``."""
# The same for the registration desk's tasks, by their kind, if the desk decides ``end``.
CHANGING_TASKS = {
    **dict.fromkeys(("opt_out", "stale_opt_out", "unclear_opt_out", "merged_opt_out"), "withdraw-objection"),
    **dict.fromkeys(("unknown_choice", "opted_out_elsewhere"), "withdraw-objection"),
    "merged_protection": "end-protection",
    "guardian_ground": "end-guardianship",
    **dict.fromkeys(("death", "died_elsewhere"), "end-death"),
}

PER_CALLER_MAX = 120
PER_EVENT_MAX = 1200
"""The most entries of one kind of event in a minute: for one caller, and for all."""
TEXT_CHARS_MAX = 128
_MINUTE_MS = 60_000


class SecurityLog:
    """Logs one listener's security events. A flood of one kind, or of one caller, does not hide the others."""

    def __init__(self, listener_name: str, wall_ms: Callable[[], int]) -> None:
        """Name the listener in each event, in the field ``entrance``."""
        self._listener_name = listener_name
        self._wall_ms = wall_ms
        self._minute = 0
        self._by_event = Counter[str]()
        self._by_caller = Counter[tuple[str, str]]()
        self._dropped = Counter[str]()

    def write(self, event: Event, scope: Scope, **facts: str | int) -> None:
        """Write an event about a request. ``scope["who"]`` has the fields that name its caller, once that is known."""
        address = str(scope["client"][0]) if scope.get("client") else ""
        fields = {"address": address, **scope.get("who", {}), **facts}
        caller = event, str(fields.get("user") or fields.get("client") or address)
        self.count_dropped()
        if self._by_event[event] < PER_EVENT_MAX and self._by_caller[caller] < PER_CALLER_MAX:
            self._by_event[event] += 1
            self._by_caller[caller] += 1
            self._write(event, **fields)
            return
        self._dropped[event] += 1
        if self._dropped[event] == 1:
            self._write("flood", of=event, **fields)

    def count_dropped(self) -> None:
        """If a new minute has begun, write how many events the limits have dropped before."""
        if (minute := self._wall_ms() // _MINUTE_MS) != self._minute:
            for event, count in self._dropped.items():
                self._write("dropped", of=event, count=count)
            self._minute = minute
            self._by_event = Counter()
            self._by_caller = Counter()
            self._dropped = Counter()

    def _write(self, event: str, **facts: str | int) -> None:
        log_security_event(event, self._listener_name, self._wall_ms(), facts)


def log_security_event(event: str, entrance: str, time_ms: int, facts: Mapping[str, object]) -> None:
    """Write one event, without a limit on their number."""
    log.info("%s", format_security_event(event, entrance, time_ms, facts))


def format_security_event(event: str, entrance: str, time_ms: int, facts: Mapping[str, object]) -> str:
    """Return an event as JSON."""
    time = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    fields = {"time": time.replace("+00:00", "Z"), "event": event, "entrance": entrance, **facts}
    short = {name: each[:TEXT_CHARS_MAX] if isinstance(each, str) else each for name, each in fields.items()}
    return json.dumps({name: each for name, each in short.items() if each != ""})
