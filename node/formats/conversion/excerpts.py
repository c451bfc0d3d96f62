"""Builds excerpts: records with a part of an original's text, for readers who do not get all of it.

An excerpt is a DocumentReference. Its first category's code says what it has: a section's narrative (such as
``medicines`` or ``results``), the ``hospital-course``, text that was ``also-sent`` with a fact, or the ``unconverted``
part behind a gap. These codes are stored, and the summaries select excerpts by them.
"""

from base64 import b64encode
from collections.abc import Iterable

from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis.classification import coded_categories
from node.formats.conversion.datatypes import Hl7Time, concept_name, drop_empty
from node.formats.conversion.facts import ClinicalFact, ConversionGap, Json
from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import EXCERPT_SYSTEM, UNCONVERTED
from node.summary_definition import TYPES

_SECTIONS = {kind.name: kind.section for kind in TYPES}
_DATES = ("effectiveDateTime", "occurrenceDateTime", "performedDateTime", "recordedDate", "authoredOn")


def build_excerpt(code: str, title: Json, categories: Iterable[str], text: str, time: Hl7Time) -> ClinicalFact:
    """Return a DocumentReference with a text.

    It has no key, so it never becomes a version of another original's excerpt, whose labels it would share.
    """
    codings = [{"system": EXCERPT_SYSTEM, "code": code}]
    codings += ({"system": CATEGORIES[each].system, "code": CATEGORIES[each].code} for each in categories)
    data = b64encode(text.encode(errors="replace")).decode()
    resource = {
        "resourceType": "DocumentReference",
        "status": "current",
        "category": [{"coding": [each]} for each in codings],
        "type": title,
        "description": title.get("text"),
        "date": time.instant,
        "context": {"period": {"start": time.value, "end": time.value}},
        "content": [{"attachment": {"contentType": "text/plain; charset=utf-8", "data": data}}],
    }
    return ClinicalFact(drop_empty(resource), (), is_excerpt=True)


def build_also_sent_excerpt(
    fact: ClinicalFact, lines: Iterable[str], categories: Iterable[str] = (), time: Hl7Time | None = None
) -> ClinicalFact:
    """Return the texts that not every reader of their fact may have. It needs ``categories`` beside the fact's."""
    title = {"text": f"Also sent with {concept_name(fact.concept):.200}"}
    time = time or Hl7Time(next(filter(None, map(fact.resource.get, _DATES)), ""))
    excerpt = build_excerpt("also-sent", title, (*coded_categories(fact.resource), *categories), "\n".join(lines), time)
    excerpt.resource["category"].append({"coding": [{"system": EXCERPT_SYSTEM, "code": _SECTIONS[fact.type]}]})
    excerpt.topics = fact.topics
    excerpt.quotes = (fact,)
    return excerpt


def categories_for_original(derived: Json, categories: Iterable[str]) -> set[str]:
    """Return those categories of a derived resource that also hold for its original.

    A results narrative is ``imaging`` by one word, even in "correlate with ultrasound". The usual consent lacks that
    category, so the word must not close the whole document. Only a denial does (``derived_release``).
    """
    is_results_text = next(values_at(derived, "category.coding"), None) == {"system": EXCERPT_SYSTEM, "code": "results"}
    return {*categories} - {"imaging"} if is_results_text else {*categories}


def build_gap_excerpt(
    gaps: set[ConversionGap], title: Json, categories: Iterable[str], text: str, time: Hl7Time
) -> ClinicalFact:
    """Return an excerpt that begins with the reasons of some gaps. Searches for their types name it."""
    reasons = "; ".join(sorted({each.why for each in gaps}))
    fact = build_excerpt("unconverted", title, categories, f"Not converted: {reasons}.\n{text}", time)
    fact.resource["extension"] = [
        {"url": UNCONVERTED, "valueCode": kind} for kind in sorted({each.type for each in gaps})
    ]
    return fact
