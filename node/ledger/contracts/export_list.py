"""A study's export list. It is the same for all versions of the study, and a place in it permits nothing.

The list numbers the patients who may take part, so that a transaction can name one by their *place*. A patient gets one
from a consent to take part (``consent``), or when their hospital admits them (``study_export``). Nobody leaves it.
"""

from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from node.ledger.contracts.entries import StateEntry


class PatientExportEntry(StateEntry, frozen=True, kw_only=True):
    """A patient's index in a study's export list, and the version and time of their newest export (0: none yet)."""

    place: int
    version: int
    time_ms: int


EXPORT_LENGTHS = Table(
    Key("export-length").by_id("study"), int, "How many patients a study's export list has", default=0
)
EXPORT_LIST = Table(Key("export-list").by_id("study").by_number("place"), bytes, "The DID at one place of that list")
EXPORTS = Table(Key("export").by_id("study").by_id("patient"), PatientExportEntry, "A patient in a study's export list")


def export_place_writes(state: StateReader, study: bytes, patient: bytes) -> Writes:
    """Return the writes that give a patient the next place, unless they have one."""
    if EXPORTS.get(state, study, patient) is not None:
        return {}
    place = EXPORT_LENGTHS.get(state, study)
    writes = EXPORTS.put(PatientExportEntry(place=place, version=0, time_ms=0), study, patient)
    return writes | EXPORT_LIST.put(patient, study, place) | EXPORT_LENGTHS.put(place + 1, study)
