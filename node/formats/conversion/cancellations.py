"""What a cancellation does to the facts that belong to its visit or its laboratory order. Pure.

Such a fact is marked and never withdrawn, because hospitals also cancel an admission only to register it again.
Only what its sender calls deleted, erroneous or another patient's is withdrawn (``ClinicalFactStatus``).

* A visit's *dependents* are its diagnoses, procedures and medicines that have not ended. Its allergies, results,
  vaccines, problems and letters are true with or without it.
* A27 and A38 cancel only a plan. A11 and A23 cancel any visit. A later admission, plan or discharge restores it,
  but a mere update does not: senders go on updating the accounts of cancelled visits.
* A cancelled order has earlier results of one *specimen*, which its collection time (OBR-7) identifies.
  If several specimens fit, none is guessed.

Example: after A01 with a diagnosis and then A11, the diagnosis has the note "Visit cancelled." and an extension.
After a further A01 it has neither. ``planning/visits.py`` and ``planning/cancelled_orders.py`` apply these rules.
"""

from collections.abc import Collection, Iterable, Sequence

from node.formats.conversion.datatypes import add_mark, build_notes, concept_name
from node.formats.conversion.facts import ENDED_STATUSES, ClinicalFact, Conversion, ConversionGap, Json
from node.formats.conversion.ward_orders import find_ward_visit
from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import VISIT_CANCELLED
from node.formats.hl7v2.visit_events import VisitEvent
from node.summary_definition import VISIT_CANCELLATION_NOTES

UNCLEAR_SPECIMEN = ConversionGap("Observation", "a cancelled order does not show which of its results are meant")
_BEGINNINGS = (VisitEvent.PLANNED, VisitEvent.BEGUN)
_MEASUREMENT = ("value", "dataAbsentReason", "interpretation", "referenceRange")
"""How the names of a result's value, and of what belongs to that value, begin."""


def find_visit_cancellation(moments: Iterable[Sequence[VisitEvent]]) -> VisitEvent | None:
    """Replay a visit's events, grouped by their time. Return ``CANCELLED``, ``DELETED``, or None if it stands."""
    state = None
    for events in moments:
        for event in _in_likely_order(events, stands=state in _BEGINNINGS):
            is_only_about_plan = event in (VisitEvent.PLANNED, VisitEvent.PLAN_CANCELLED)
            if not (is_only_about_plan and state is VisitEvent.BEGUN):
                state = event
    if state is VisitEvent.PLAN_CANCELLED:
        return VisitEvent.CANCELLED
    return None if state in _BEGINNINGS else state


def _in_likely_order(events: Sequence[VisitEvent], *, stands: bool) -> list[VisitEvent]:
    """Many senders state only minutes. Within one, a visit was cancelled as often as it had begun, or once less."""
    beginnings = sorted(each for each in events if each in _BEGINNINGS)
    cancellations = sorted(each for each in events if each not in _BEGINNINGS)
    arrivals = beginnings.count(VisitEvent.BEGUN) or len(beginnings)
    if stands + arrivals > len(cancellations):
        return cancellations + beginnings
    return beginnings + cancellations


def find_visit_of_dependent(fact: ClinicalFact, conversion: Conversion) -> str:
    """Return the visit whose cancellation marks a fact; empty if there is none."""
    resource = fact.resource
    is_diagnosis = "encounter-diagnosis" in values_at(resource, "category.coding.code")
    if not fact.has_content or not (is_diagnosis or fact.type == "Procedure" or fact.type.startswith("Medication")):
        return ""
    stay = resource.get("encounter") or resource.get("context", {})
    return str(next(values_at(stay, "identifier.value"), conversion.visit))


def mark_visit_cancelled(dependent: Json, cancellation: VisitEvent) -> Json:
    """Return a fact that says what has become of its visit. Nobody has said that it is wrong, or has stopped it."""
    is_procedure = dependent["resourceType"] == "Procedure"
    if dependent.get("status") in ENDED_STATUSES and not is_procedure:
        return dependent  # A note would read as the reason for its end.
    extension = {"url": VISIT_CANCELLED, "valueCode": cancellation.value}
    marked = add_mark(dependent, extension, VISIT_CANCELLATION_NOTES[cancellation])
    if (is_procedure and cancellation is VisitEvent.CANCELLED) or find_ward_visit(dependent):
        marked["status"] = "unknown"
    return marked


def find_fitting_specimens(stated: str, specimens: Collection[str]) -> set[str]:
    """Return the collection times that a cancellation may mean. An empty one is not stated, and fits any other."""
    if stated and stated in specimens:
        return {stated}
    return {each for each in specimens if not (stated and each)}


def mark_result_cancelled(result: Json) -> Json:
    """Return a result, a report or its file with the status of its order. It keeps its value."""
    if result["resourceType"] != "DocumentReference":
        return result | {"status": "cancelled"}
    # FHIR has no cancelled document, and its other statuses would hide it. Summaries show only the type.
    title = f"Cancelled: {concept_name(result['type'])}"
    return result | {"type": result["type"] | {"text": title}, "description": "Cancelled by its sender."}


def keep_cancelled_value(cancelled: Json, earlier: Json) -> Json:
    """Return a result that says "cannot be obtained" with the value that it cancels. Somebody may have acted on it."""
    measured = {name: earlier[name] for name in earlier if name.startswith(_MEASUREMENT)}
    others = {name: cancelled[name] for name in cancelled if not name.startswith(_MEASUREMENT)}
    return others | measured


def add_cancellation_comment(result: Json, comment: str) -> Json:
    """Return a cancelled result, report or file with the sender's words about that."""
    if result["resourceType"] == "Observation":
        return result | {"note": [*build_notes([comment]), *result.get("note", ())]}
    if result["resourceType"] == "DocumentReference":
        return result | {"description": f"{result['description']} {comment}"}
    return result | {"conclusion": f"{comment}\n{result.get('conclusion', '')}".strip()}
