"""Recognises the addendum to a written report in HL7 v2. It comes alone, or on top of the whole report again."""

import re
from collections.abc import Iterable
from dataclasses import replace

from node.formats.conversion.facts import ClinicalFact, Json

ORDER_KEY_LENGTH = 5
"""A result's key begins with its order's number, test and time, and its parent's test and sub-id."""
_HEADING = re.compile(r"\W{0,80}(addendum|nachtrag)\b", re.IGNORECASE)


def begins_with_addendum(text: str) -> bool:
    """Tell whether a text's first word calls it an addendum."""
    return bool(_HEADING.match(text))


def build_report_key(order_key: tuple[str, ...], results: Iterable[ClinicalFact]) -> tuple[str, ...]:
    """A message may have only the changed results. Its report must not replace the one with all of them."""
    return order_key and (*order_key, *sorted({repr(result.key[-2:]) for result in results}))


def as_whole_report(addendum: ClinicalFact, report: ClinicalFact) -> tuple[ClinicalFact, ClinicalFact]:
    """Return an addendum and its report with the keys of the text and the report that came before them."""
    text = replace(addendum, key=addendum.amended_key)
    results = [text if result is addendum else result for result in report.results]
    return text, replace(report, key=build_report_key(report.key[:ORDER_KEY_LENGTH], results))


def mark_amended(resource: Json) -> Json:
    """Return a text or its report, to which the sender has added something.

    The mark tells nothing about the addendum, not even its day: a reader of the text may be excluded from it.
    """
    marked = {**resource}
    if resource["status"] == "final":
        marked["status"] = "amended"
    if resource["resourceType"] == "Observation":
        marked["note"] = [{"text": "Read this with its addendum."}, *resource.get("note", ())]
    return marked
