"""Says which resources an HL7 v2 message may announce, so that the node asks the FHIR server for no others.

A message only marks FHIR types in the chart's sync state (``node.hospital.ehr.progress``). A marked type is *due*: the
next sync of the chart searches it. There are two marks:

* *Changed*: the type needs a full search, because only that shows what the EHR has deleted or moved away.
* *Added*: a search for the new resources may be enough. ``node.hospital.ehr.fhir.increments`` decides that.

Example: an ORU with a new result marks its three types as added. If it deletes a result, it marks them as changed.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, time

from node.formats.hl7v2.content import earliest_observation_day, result_statuses
from node.formats.hl7v2.events import Hl7Event
from node.hospital.ehr.progress import ChartSyncState

RECHECK_MS = 60_000
"""The laboratory's message often reaches the node before the EHR has filed it."""
# Documents and results. Their types are searched at once, and again after ``RECHECK_MS``. Unlike other messages, they
# may also be about any earlier day.
_RECHECKED = ("MDM", "ORU", "OUL")
# HL7's result statuses: deleted, wrong patient, and cancelled or not obtainable.
_DELETING_STATUSES = {"D", "W", "X"}
_RESULTS = ("DiagnosticReport", "Observation")
_MEDICINES = ("MedicationRequest", "MedicationStatement", "MedicationAdministration", "MedicationDispense")
_MOVEMENTS = (
    *("A02", "A09", "A10", "A12", "A15", "A16", "A17", "A21", "A22"),
    *("A25", "A26", "A32", "A33", "A52", "A53", "A54", "A55", "A61", "A62"),
)
"""Transfers, leaves, pending discharges, changes of physician, and their cancellations."""
_ANNOUNCED: dict[str, tuple[str, ...]] = {
    "ORU": (*_RESULTS, "DocumentReference"),
    "OUL": _RESULTS,
    "MDM": ("DocumentReference",),
    "SIU": ("Encounter", "Appointment"),
    "VXU": ("Immunization",),
    **dict.fromkeys(("BAR", "DFT"), ("Encounter", "Condition", "Procedure")),
    **dict.fromkeys(("OMG", "OMI", "OML", "ORM"), ("ServiceRequest", "MedicationRequest")),
    **dict.fromkeys(("OMP", "RAS", "RDE", "RDS", "RGV"), _MEDICINES),
    **dict.fromkeys(_MOVEMENTS, ("Encounter",)),
}
"""By the message's type, or by its ADT event. Any other message may announce all types."""


def announced_types(kind: str, event: str, searched: Sequence[str]) -> list[str]:
    """Return those of the ``searched`` types that may have changed."""
    announced = _ANNOUNCED.get(event if kind == "ADT" else kind, searched)
    return [each for each in searched if each in announced]


def mark_announced(
    state: ChartSyncState, notice: Hl7Event, message: bytes, searched: Sequence[str], now_ms: int
) -> None:
    """Make the types due that a message announces. A correction, a deletion or a merge needs their full search."""
    kinds = announced_types(notice.kind, notice.event, searched)
    may_move_entries = len(notice.subjects) > 1 or any(each.merged for each in notice.subjects)
    if notice.is_correction or may_move_entries or result_statuses(message) & _DELETING_STATUSES:
        # The *parts* are the Binaries and Medications that resources refer to. A corrected text may change only its
        # Binary, so they are read again.
        state.mark_changed(kinds, with_parts=notice.is_correction)
    elif day := earliest_observation_day(message):
        # The time is the earliest clinical time of the additions. Midnight in UTC is close enough for any time zone,
        # because the search begins ``increments.DATE_MARGIN_MS`` earlier.
        state.mark_added(kinds, min(now_ms, int(datetime.combine(day, time(), UTC).timestamp() * 1000)))
    else:
        # A result without its time may be of any day, which 0 stands for. Other messages accompany today's care.
        state.mark_added(kinds, 0 if notice.kind in _RECHECKED else now_ms)
    if notice.kind in _RECHECKED:
        state.recheck_ms |= dict.fromkeys(kinds, now_ms + RECHECK_MS)
