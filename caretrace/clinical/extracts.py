"""Reads extracts: the de-identified FHIR resources that a study gets. This module does no I/O."""

import hmac
from collections.abc import Iterator
from typing import Any

import msgspec

from caretrace.clinical.codes import SYSTEMS

Resource = dict[str, Any]

TYPES = (
    "Observation",
    "DiagnosticReport",
    "Condition",
    "AllergyIntolerance",
    "Procedure",
    "Immunization",
    "MedicationRequest",
    "MedicationStatement",
    "MedicationAdministration",
    "Encounter",
)
CODED_BY = ("code", "vaccineCode", "medicationCodeableConcept", "type")
DOSAGES = ("dosageInstruction", "dosage")
UNIT_PREFIX = "unit:"
"""Marks a unit that did not pass, among a custodian's names for codes."""
ORDER_IN_DAY = "urn:caretrace:order-in-day"
"""Counts one test's results of a day from 1, in an export whose dates have no time."""
_DISPUTED = "urn:caretrace:disputed"

to_json = msgspec.json.Encoder(decimal_format="number").encode


def derive_from_secret(secret: bytes, *parts: bytes) -> bytes:
    """Derive a value from the secret that a patient has for one study."""
    return hmac.digest(secret, b"CARETRACE/study-view/1" + b"\0".join(parts), "sha256")


def pseudonym_of(secret: bytes) -> str:
    """Return a pseudonym for one study. It begins with a letter, so that no program reads it as a number."""
    return "p" + derive_from_secret(secret, b"pseudonym")[:8].hex()


def values_at_paths(resource: Resource, *paths: str) -> Iterator[Any]:
    """Yield the values at several paths, in their order."""
    for path in paths:
        name, _, rest = path.partition(".")
        value = resource.get(name)
        for each in value if isinstance(value, list) else (value,):
            if rest and isinstance(each, dict):
                yield from values_at_paths(each, rest)
            elif not rest and each is not None:
                yield each


def codes_at_paths(extract: Resource, *paths: str) -> list[str]:
    """Return the codes at some paths of an extract, such as ``loinc:4548-4``."""
    concepts = (each for each in values_at_paths(extract, *paths) if isinstance(each, dict))
    codings = (coding for each in concepts for coding in each.get("coding", [each]))
    return [SYSTEMS[each["system"]].prefix + each["code"] for each in codings]


def is_disputed(resource: Resource) -> bool:
    """Tell whether the sender of a result has reported another value too, and has corrected neither."""
    return _DISPUTED in values_at_paths(resource, "extension.url")


def stands(extract: Resource) -> bool:
    """Tell whether a result's value may be taken as true: its sender has neither cancelled nor contradicted it."""
    return extract.get("status") != "cancelled" and not is_disputed(extract)


def order_in_day(extract: Resource) -> int | None:
    """Return a result's place among those of its test and day; None if it is the only one, or that is unknown."""
    marks = (each for each in values_at_paths(extract, "extension") if each.get("url") == ORDER_IN_DAY)
    return next((int(each["valueInteger"]) for each in marks), None)


def codes_of(extract: Resource) -> list[str]:
    """Return the codes that say what an extract is about."""
    return codes_at_paths(extract, *CODED_BY)
