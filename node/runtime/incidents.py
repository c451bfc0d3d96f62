"""Remembers when each condition began, and logs one warning for its beginning and one line for its end."""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import trio
from msgspec.structs import replace

from caretrace.answers.status import NodeCondition
from node.ledger.views.rendering import format_time_ms

log = logging.getLogger("caretrace.conditions")

OBSERVE_EVERY_S = 5.0
START_S = 30.0
"""A node that starts needs a moment to find the others, so nothing is logged before."""
LASTING_S = 10.0
"""A shorter condition is routine, such as another member's restart."""
OVER_S = 20.0
"""A condition that returns within this time is the same incident."""

_Identity = tuple[str, str, str, str]


@dataclass(kw_only=True)
class _Incident:
    condition: NodeCondition
    first_seen_s: float
    last_seen_s: float
    is_logged: bool = False


class IncidentLog:
    """Follows a node's conditions over time."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._incidents: dict[_Identity, _Incident] = {}

    def observe(self, reported: Iterable[NodeCondition]) -> list[NodeCondition]:
        """Take all that the components report now. Return each condition once, with its beginning."""
        now_s = trio.current_time()
        current = []
        for identity, condition in _merged(reported).items():
            if identity not in self._incidents:
                dated = replace(condition, since=format_time_ms(self._wall_ms()))
                self._incidents[identity] = _Incident(condition=dated, first_seen_s=now_s, last_seen_s=now_s)
            incident = self._incidents[identity]
            incident.condition = replace(incident.condition, text=condition.text)
            incident.last_seen_s = now_s
            current.append(incident.condition)
        return current

    async def run(self, observe: Callable[[], object]) -> None:
        """Log until cancelled. ``observe`` passes the current conditions to the method of that name."""
        quiet_until_s = trio.current_time() + START_S
        while True:
            await trio.sleep(OBSERVE_EVERY_S)
            now_s = trio.current_time()
            observe()
            if now_s >= quiet_until_s:
                self._log_beginnings(now_s)
            self._end_incidents(now_s)

    def _log_beginnings(self, now_s: float) -> None:
        for incident in self._incidents.values():
            is_lasting = incident.last_seen_s >= now_s >= incident.first_seen_s + LASTING_S
            if is_lasting and not incident.is_logged:
                condition = incident.condition
                log.warning("%s %s: %s; try: %s", condition.severity, condition.code, condition.text, condition.remedy)
                incident.is_logged = True

    def _end_incidents(self, now_s: float) -> None:
        for identity, incident in list(self._incidents.items()):
            if now_s - incident.last_seen_s >= OVER_S:
                del self._incidents[identity]
                if incident.is_logged:
                    lasted_s = incident.last_seen_s - incident.first_seen_s
                    log.info("ended %s after %.0f s: %s", incident.condition.code, lasted_s, incident.condition.text)


def _merged(reported: Iterable[NodeCondition]) -> dict[_Identity, NodeCondition]:
    """Join the texts of one condition. A warning that turns into a fault is a new one, so that it is logged."""
    merged: dict[_Identity, NodeCondition] = {}
    for each in reported:
        identity = (each.severity, each.code, each.subject, each.remedy)
        earlier = merged.get(identity)
        merged[identity] = replace(each, text=f"{earlier.text}; {each.text}") if earlier else each
    return merged
