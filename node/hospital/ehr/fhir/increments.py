"""Narrows a search to what a message has announced, so that the EHR's load follows its changes.

Such a search shows no deletion. It leaves the time of the last full search as it is, so the periodic one finds those.
"""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime

from node.hospital.ehr.progress import ChartSyncState
from node.hospital.ehr.sync_triggers import RequiredFreshness

LONG_TYPES = ("DiagnosticReport", "DocumentReference", "MedicationAdministration", "Observation", "ServiceRequest")
"""A chart may have thousands of these. Other types are always searched in full."""
CLOCK_MARGIN_MS = 600_000
"""The EHR's clock may be behind, and it may index a resource some time after its ``lastUpdated``."""
# A search by clinical date begins so long before the earliest day that the messages have named.
DATE_MARGIN_MS = 2 * 86_400_000


def may_search_increment(kind: str, state: ChartSyncState, required: RequiredFreshness, since_ms: int) -> bool:
    """Tell whether a type was fully searched ``since_ms``, and only additions were announced after that.

    ``state.readings`` has each type's last full search. An operator's request or an open problem needs a new one.
    """
    last = state.readings.get(kind)
    if kind not in LONG_TYPES or kind not in state.additions_ms or last is None or state.is_requested:
        return False
    has_problems = any(each.kind == kind for each in state.problems)
    return not has_problems and last.height >= required.height and last.time_ms >= max(required.time_ms, since_ms)


def increment_condition(kind: str, state: ChartSyncState, declared: Mapping[str, Collection[str]]) -> str:
    """Return the search parameter for a type's additions; empty if the EHR has ``declared`` none that fits."""
    parameters = declared.get(kind, ())
    if "_lastUpdated" in parameters:
        return f"_lastUpdated=ge{_format_instant(state.readings[kind].time_ms - CLOCK_MARGIN_MS)}"
    # A report may have no date, and its results must not come without its labels.
    if kind == "Observation" and "date" in parameters and (earliest_ms := state.additions_ms[kind]):
        return f"date=ge{_format_instant(earliest_ms - DATE_MARGIN_MS)}"
    return ""


def _format_instant(time_ms: int) -> str:
    return datetime.fromtimestamp(max(time_ms, 0) / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
