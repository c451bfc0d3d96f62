"""Keeps the texts that no mapper has read with their fact, as "Also sent". ``hl7_unread`` and ``cda_parts`` find them.

``keep_unread`` drops such a text if the fact says the same already. Otherwise it stays with the fact, unless it would
add a label or a category, and so hide the fact from some readers. Then it becomes an *excerpt*, a record of its own. A
prescription and a letter keep a sensitive text, and take its labels.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import MAXYEAR
from typing import Any, NamedTuple

from node.formats.analysis.classification import (
    classify_resource,
    clinical_dates_of,
    coded_categories,
    find_context_topics,
)
from node.formats.conversion.datatypes import Hl7Time, parse_time
from node.formats.conversion.excerpts import build_also_sent_excerpt
from node.formats.conversion.facts import UNREADABLE_DATE, ClinicalFact, Conversion
from node.formats.conversion.placeholders import is_placeholder

_TIME_AS_SENT = "Time as sent"
_NO_TIME = re.compile(r'(0000|0001|1753|1800|1840|1841|1858|9999)[0-9.+-]*|0+|""')
"""What systems write when they know no time."""
_EVENTS = ("DiagnosticReport", "Encounter", "Immunization", "Observation", "Procedure")
"""Readers search for these by date."""
_BETWEEN_PHRASES = re.compile(r"[;:,] |\n")


class UnreadText(NamedTuple):
    """The words of a field or part, their codes with their systems, and the labels that the hospital has set for them.

    They have a ``category`` if they state a result or a diagnosis of their own.
    """

    name: str
    text: str
    codes: tuple[tuple[str, str], ...] = ()
    labels: frozenset[str] = frozenset()
    category: str = ""


def name_unreadable_times(values: Iterable[str]) -> Iterator[UnreadText]:
    """Yield those of some HL7 times that cannot be read. A fact that has no date because of one is also a gap."""
    for each in values:
        if not (parse_time(each).value or is_placeholder(each) or _NO_TIME.fullmatch(each)):
            yield UnreadText(_TIME_AS_SENT, each)


def keep_unread(
    fact: ClinicalFact, unread: Iterable[UnreadText], found: Conversion, written: Hl7Time | None = None
) -> None:
    """Give a fact the texts that it lacks. It must have its topics already.

    A text that would add a label or a category, and so hide the fact from some readers, becomes an excerpt instead.
    That has the time ``written``, or else the fact's.
    """
    texts = [item for item in unread if len(item.text) > 1]  # A single character is a code that nobody can read.
    if not (texts and fact.has_content):
        return
    has_unreadable_time = fact.type in _EVENTS and any(item.name == _TIME_AS_SENT for item in texts)
    if has_unreadable_time and clinical_dates_of(fact.resource, MAXYEAR).guess:
        found.add_gap(UNREADABLE_DATE, fact.type)
    said = {*phrases_in(fact.resource)}
    lines = {f"{item.name}: {item.text}".removeprefix(": "): item for item in texts if not is_said(item.text, said)}
    sensitive = _find_hiding_lines(fact, lines, found) if _find_topics(lines) else {}
    kept = list[str]()
    apart = defaultdict[tuple[tuple[str, ...], bool], dict[str, UnreadText]](dict)
    for line, item in lines.items():
        categories = _find_added_categories(fact, item)
        if categories or line in sensitive:
            apart[categories, line in sensitive][line] = item
        else:
            kept.append(line)
    fact.also_sent = tuple(kept)
    for (categories, _), its_lines in apart.items():
        excerpt = build_also_sent_excerpt(fact, its_lines, categories, written)
        excerpt.topics |= _find_topics(its_lines)
        found.facts.append(excerpt)


def _find_added_categories(fact: ClinicalFact, text: UnreadText) -> tuple[str, ...]:
    """A letter may speak of anything, so no text adds a category to it."""
    if not text.category or fact.type == "DocumentReference" or text.category in coded_categories(fact.resource):
        return ()
    return (text.category,)


_CodedLines = Mapping[str, UnreadText]


def _find_topics(lines: _CodedLines) -> frozenset[str]:
    codes = {code for item in lines.values() for code in item.codes if code[1]}
    return find_context_topics(lines, codes).union(*(item.labels for item in lines.values()))


def _find_hiding_lines(fact: ClinicalFact, lines: _CodedLines, found: Conversion) -> _CodedLines:
    if fact.type in ("MedicationRequest", "DocumentReference"):
        # Directions never leave their medicine, and a letter has all labels of its message anyway.
        fact.topics |= _find_topics(lines)
        return {}
    own_topics = {*classify_resource(fact.resource, None, MAXYEAR).guessed_labels}
    if not fact.is_about_allergy:
        own_topics |= fact.topics | found.topics
    return {line: item for line, item in lines.items() if _find_topics({line: item}) - own_topics}


def is_said(text: str, phrases: set[str]) -> bool:
    """Tell whether all of a text is among the ``phrases_in`` a resource."""
    return phrases.issuperset(_BETWEEN_PHRASES.split(text.casefold()))


def phrases_in(element: Any) -> Iterator[str]:
    """Yield the texts of a resource in lower case, split at their punctuation."""
    if isinstance(element, str):
        yield from _BETWEEN_PHRASES.split(element.casefold())
    elif isinstance(element, (dict, list)):
        for inner in element.values() if isinstance(element, dict) else element:
            yield from phrases_in(inner)
