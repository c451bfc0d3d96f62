"""Finds what came with a cancelled visit or report. It stays in sight, and says so.

A custodian marks the records that it derives. An EHR's own FHIR is stored as it was sent, so only its references tell.

The pages have the same rules in ``node/web/pages/summary/cancellations.js``. Change both.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from node.formats.conversion.same_fact import RESULT, Likeness, compare_statements, read_statement
from node.formats.fhir.extensions import DISPUTED_VALUE, VISIT_CANCELLED
from node.formats.summary.entries import SummaryEntry
from node.summary_definition import STOPPED_STATUSES, VISIT_CANCELLATION_NOTES

# The types that a cancelled visit puts in doubt. An allergy or a result is true with or without its visit.
_DEPENDENTS = ("Condition", "Procedure", "MedicationRequest", "MedicationStatement")


def with_visit_cancellations(entries: Sequence[SummaryEntry]) -> Iterator[SummaryEntry]:
    """Yield the entries, each with its ``visit_cancellation``."""
    visits = [each for each in entries if each.kind == "Encounter"]
    cancelled = [each for each in visits if each.is_cancelled]
    standing = [each for each in visits if not each.is_cancelled]
    for entry in entries:
        codes = (each.get("valueCode") for each in entry.objects("extension") if each.get("url") == VISIT_CANCELLED)
        has_ended = entry.kind != "Procedure" and entry.resource.get("status") in (*STOPPED_STATUSES, "completed")
        if entry.kind not in _DEPENDENTS or has_ended:
            yield entry
        elif (marked := str(next(codes, ""))) in VISIT_CANCELLATION_NOTES:
            yield entry._replace(visit_cancellation=marked)
        # A visit that is registered again may have its old number.
        elif any(map(entry.names_stay, cancelled)) and not any(map(entry.names_stay, standing)):
            yield entry._replace(visit_cancellation="cancelled")
        else:
            yield entry


def find_results_of_cancelled_reports(entries: Sequence[SummaryEntry]) -> set[str]:
    """Return the results that only cancelled reports have."""
    reports = [each for each in entries if each.kind == "DiagnosticReport"]
    cancelled = {result for each in reports if each.is_cancelled for result in each.texts("result.reference")}
    return cancelled.difference(*(each.texts("result.reference") for each in reports if not each.is_cancelled))


def find_results_taken_back(entries: Sequence[SummaryEntry]) -> dict[str, str]:
    """Return a warning for each result whose twin is cancelled or corrected, by its reference.

    A custodian cannot change another hospital's letter, or an EHR's own FHIR. So a result there may look current.
    """
    results = [each for each in entries if each.kind == RESULT]
    if not any(each.texts("status") & {"cancelled", "corrected", "amended"} for each in results):
        return {}
    stated = [
        (each, replace(said, sender=repr(each.sender))) for each in results if (said := read_statement(each.resource))
    ]
    changed = [(each, said) for each, said in stated if each.is_cancelled or said.is_correction]
    warnings = dict[str, str]()
    for entry, own in stated:
        if own.is_void or own.is_correction or entry.extension(DISPUTED_VALUE) is not None:
            continue
        for other, said in changed:
            likeness = compare_statements(own, said)
            if other.is_cancelled and likeness >= Likeness.SAME_DAY:
                warnings[entry.reference] = f"An equal result was cancelled at {other.hospital}"
            # Another susceptibility may be another organism's.
            elif said.is_correction and likeness is Likeness.OTHER_VALUE and not entry.is_susceptibility:
                warnings[entry.reference] = f"A result of this time was corrected to another value at {other.hospital}"
    return warnings
