"""Finds the elements that may change what a resource means, and for which no summary has a rule.

``node.summary_definition`` lists them, and ``node/web/pages/summary/modifiers.js`` finds them for the pages.
"""

from collections.abc import Iterator
from typing import Any

from node.formats.fhir.elements import values_at
from node.summary_definition import (
    COMPARATORS,
    HARMLESS_MODIFIER_VALUES,
    KNOWN_INTENTS,
    KNOWN_STATUSES,
    MODIFIER_TEXT_MAX,
    MODIFIERS,
    TYPES_WITH_KNOWN_STATUSES,
)

Json = dict[str, Any]

_KNOWN_CODES = dict.fromkeys(("status", "clinicalStatus", "verificationStatus"), KNOWN_STATUSES) | {
    "intent": KNOWN_INTENTS
}


def unknown_modifiers(resource: Json) -> list[str]:
    """Name each with what it says, such as ``modifierExtension (stop-type: discontinued)``."""
    found = [*_nested_modifiers(resource), *modifying_elements(resource)]
    found += [_name("doNotPerform", each) for each in values_at(resource, "doNotPerform") if not isinstance(each, bool)]
    if resource.get("resourceType") in TYPES_WITH_KNOWN_STATUSES:
        for name, known in _KNOWN_CODES.items():
            stated = resource.get(name)
            codes = [*values_at(stated, "coding.code")] if isinstance(stated, dict) else [stated]
            if stated and not any(code in known for code in codes):
                found.append(_name(name, stated))
    return [*dict.fromkeys(found)]


def modifying_elements(resource: Json) -> list[str]:
    """Name those of ``MODIFIERS`` that a resource has."""
    stated = ((name, value) for name in MODIFIERS for value in values_at(resource, name))
    return [_name(name, value) for name, value in stated if value not in HARMLESS_MODIFIER_VALUES]


def _nested_modifiers(resource: Json) -> Iterator[str]:
    """Modifier extensions and comparators may be at any depth."""
    pending: list[Any] = [resource]
    for value in pending:
        if isinstance(value, list):
            pending += value
        elif isinstance(value, dict):
            yield from (
                f"modifierExtension ({describe_extension(each)})" for each in values_at(value, "modifierExtension")
            )
            if (comparator := value.get("comparator")) and comparator not in COMPARATORS:
                yield _name("comparator", comparator)
            pending += (each for name, each in value.items() if name != "modifierExtension")


def describe_extension(extension: Any) -> str:
    """Return the end of an extension's address, and its value unless that is only ``true``."""
    if not isinstance(extension, dict):
        return _words_of(extension)
    name = str(extension.get("url", "")).rpartition("/")[2]
    parts = [each for each in (extension, *values_at(extension, "extension")) if isinstance(each, dict)]
    values = (value for part in parts for key, value in part.items() if key.startswith("value") and value is not True)
    text = ", ".join(filter(None, map(_words_of, values)))
    return f"{name}: {text}" if text else name


def _name(element: str, value: Any) -> str:
    text = _words_of(value)
    return f"{element} ({text})" if text else element


def _words_of(value: Any) -> str:
    if isinstance(value, dict):
        paths = ("text", "coding.display", "coding.code", "display", "code")
        value = next((each for path in paths for each in values_at(value, path)), "")
    return (str(value).lower() if isinstance(value, bool) else str(value))[:MODIFIER_TEXT_MAX]
