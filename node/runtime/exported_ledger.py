"""Reads the ledger that was rebuilt from an export, with the same views as a node's audit routes."""

from collections.abc import Collection, Iterator

from caretrace.answers.status import LostPeriod
from caretrace.answers.trail import TrailLine
from node.ledger.contracts.entries import PEOPLE, Patient
from node.ledger.views.reopenings import show_lost_periods
from node.ledger.views.trail import MEMBERSHIP_ACTIONS, audit_trail, network_audit_trail
from storage.ledger import Ledger

_ACCESS_ACTIONS = frozenset({"read", "list-records", "emergency", "hold-record", "pull-cohort"})


class ExportedLedger:
    """What an auditor can ask of a verified export."""

    def __init__(self, ledger: Ledger) -> None:
        """Use an open ledger."""
        self._ledger = ledger
        self.head = ledger.head.header
        self.lost_periods: list[LostPeriod] = show_lost_periods(ledger) or []

    def has_patient(self, did: bytes) -> bool:
        """Tell whether a DID is that of a registered patient."""
        return isinstance(PEOPLE.get(self._ledger.state, did), Patient)

    def entries(
        self, kinds: Collection[str], patient: bytes | None, from_ms: int, until_ms: int | None
    ) -> Iterator[TrailLine]:
        """Yield a period's entries, oldest first. Without a ``patient`` or ``kinds``, they are not limited to any."""
        height = self.head.height
        if patient:
            lines = audit_trail(self._ledger, patient, height, from_ms=from_ms, until_ms=until_ms)
        else:
            found = network_audit_trail(self._ledger, height, from_ms=from_ms, until_ms=until_ms)
            lines = (line for _, line in found if line)
        return (line for line in lines if not kinds or _is_of_any(line, kinds))


def _is_of_any(line: TrailLine, kinds: Collection[str]) -> bool:
    is_of_kind = {
        "accesses": line.action in _ACCESS_ACTIONS,
        "refusals": line.outcome != "ok",
        "membership": line.action in MEMBERSHIP_ACTIONS,
    }
    return any(is_of_kind[kind] for kind in kinds)
