"""Names an entry by its narrative if its code says nothing, as when an EHR codes each free text as "Unknown".

The pages have the same rule in ``node/web/pages/summary/unnamed.js``. Change both.
"""

import re
from typing import Any

from node.formats.fhir.elements import objects_at, texts_at
from node.formats.markup import extract_visible_text
from node.summary_definition import GENERAL_CODE_PATTERN, NAMED_BY, NARRATIVE_NAME_MAX, NO_NAME_PATTERN

Json = dict[str, Any]

_OTHER_NAMES = ("medicationReference", "deviceName", "component", "hasMember", "result")
"""With one of these, an entry says elsewhere what it is about."""


def is_specific(coding: Json) -> bool:
    """Tell whether a coding says what something is, and not only its kind, or that it has no code."""
    is_general = "code" not in coding or re.match(GENERAL_CODE_PATTERN, str(coding["code"]), re.IGNORECASE)
    return not (is_general or re.search("NullFlavor|data-absent-reason", str(coding.get("system"))))


def is_unnamed(resource: Json) -> bool:
    """Tell whether neither a code nor a word says what an allergy, a problem, a medicine or the like is."""
    element = NAMED_BY.get(str(resource.get("resourceType")))
    if element is None or any(map(resource.get, _OTHER_NAMES)) or isinstance(resource.get(element), str):
        return False
    return not any(map(_names_something, objects_at(resource, element, "reaction.substance")))


def _names_something(concept: Json) -> bool:
    codings = objects_at(concept, "coding")
    kinds = {str(each.get("display")).strip().lower() for each in codings if "code" in each}
    names = (each.strip().lower() for each in texts_at(concept, "text", "coding.display"))
    return any(map(is_specific, codings)) or any(
        not (each in kinds or re.match(NO_NAME_PATTERN, each)) for each in names
    )


def narrative_of_unnamed(resource: Json) -> str:
    """Return the narrative of an unnamed entry as one line; empty for any other entry."""
    if not is_unnamed(resource) or "empty" in texts_at(resource, "text.status"):
        return ""
    return " ".join(word for each in texts_at(resource, "text.div") for word in extract_visible_text(each).split())


def name_in_narrative(resource: Json) -> str:
    """Return that narrative, if it is short enough for a name."""
    narrative = narrative_of_unnamed(resource)
    return narrative if len(narrative) <= NARRATIVE_NAME_MAX else ""
