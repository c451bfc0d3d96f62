"""Quotes a result that contradicts an earlier final one. It gets no version, but may be the right value."""

from collections.abc import Iterable

from node.formats.conversion.datatypes import Hl7Time, concept_name
from node.formats.conversion.excerpts import build_gap_excerpt
from node.formats.conversion.facts import DISPUTED, ClinicalFact, ConversionGap, Json

DISPUTED_RESULT = ConversionGap("Observation", DISPUTED)


def build_dispute_excerpt(result: ClinicalFact, categories: Iterable[str], labels: Iterable[str]) -> ClinicalFact:
    """Return an excerpt with a result's test, time and value. ``categories`` and ``labels`` are the result's own."""
    resource = result.resource
    time = resource.get("effectiveDateTime", "")
    notes = (each["text"] for each in resource.get("note", ()))
    lines = (f"{concept_name(result.concept)}: {_format_value(resource)}", time, *notes)
    title = {"text": "Contradicting result"}
    text = "\n".join(filter(None, lines))
    excerpt = build_gap_excerpt({DISPUTED_RESULT}, title, sorted(categories), text, Hl7Time(value=time))
    excerpt.topics = result.topics.union(labels)
    excerpt.inherits_labels = result.needs_all_labels
    excerpt.quotes = (result,)
    return excerpt


def _format_value(result: Json) -> str:
    if quantity := result.get("valueQuantity"):
        return f"{quantity.get('comparator', '')}{quantity['value']} {quantity.get('unit', '')}".strip()
    if concept := result.get("valueCodeableConcept"):
        return concept_name(concept)
    return str(result.get("valueString") or result.get("valueDateTime") or "no value")
