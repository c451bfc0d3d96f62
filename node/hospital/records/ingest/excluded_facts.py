"""Finds the excluded allergies, alerts and implants that a new record states again, as each admission does."""

import re

from msgspec.structs import replace

from node.formats.analysis.identity_keys import DeduplicationKeys, hash_identifying_texts
from node.formats.conversion.placeholders import is_placeholder, names_substance
from node.hospital.records.ingest.chart_view import IngestRecordLookup

_LASTING_TYPES = ("AllergyIntolerance", "Device", "Flag")
"""With another date, these are still the same fact. A result or a diagnosis may be a new one."""
_CATCH_ALL = re.compile(
    r"\b(other|misc|miscellaneous|unspecified|see|comments?|notes?|free|text|alert|device|implant|sonstiges?|andere)\b"
)


def find_excluded_statements(chart: IngestRecordLookup, plain: DeduplicationKeys) -> list[str]:
    """Return the excluded records with a new record's name, whatever their sender, date and details. This blocks.

    A shared code is not enough, and neither is a name such as "drug allergy": some senders use one for all allergens.
    """
    if plain.type not in _LASTING_TYPES:
        return []
    new = hash_identifying_texts(replace(plain, day="", moment=""), chart.digest)
    specific = {chart.digest(each) for each in plain.words if _is_specific(each)}

    def is_same(known: DeduplicationKeys) -> bool:
        is_named_alike = known.words <= new.words or new.words <= known.words
        return known.type == new.type and is_named_alike and bool(specific & known.words)

    return [each.record for each in chart.near(new) if each.is_excluded and is_same(each.described)]


def _is_specific(name: str) -> bool:
    return names_substance(_CATCH_ALL.sub("", name)) and not is_placeholder(name)
