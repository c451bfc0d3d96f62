"""Says which resources an HL7 v2 message may announce, so that the node asks the FHIR server for no others."""

from collections.abc import Sequence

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
