"""Finds the excluded allergies, alerts and implants that a new record states again, as each admission does."""

from msgspec.structs import replace

from node.formats.analysis.identity_keys import DeduplicationKeys
from node.hospital.records.ingest.chart_view import IngestRecordLookup

_LASTING_TYPES = ("AllergyIntolerance", "Device", "Flag")
"""With another date, these are still the same fact. A result or a diagnosis may be a new one."""


def find_excluded_statements(chart: IngestRecordLookup, new: DeduplicationKeys) -> list[str]:
    """Return the excluded records with a new record's fact, whatever their sender, date and details. This blocks."""
    if new.type not in _LASTING_TYPES:
        return []
    of_any_day = chart.near(replace(new, day="", moment=""))
    return [each.record for each in of_any_day if each.is_excluded and _is_same_fact(each.described, new)]


def _is_same_fact(one: DeduplicationKeys, other: DeduplicationKeys) -> bool:
    if one.type != other.type:
        return False
    # Names decide, because some senders give all allergens one code, such as "drug allergy".
    if one.words and other.words:
        return one.words <= other.words or other.words <= one.words
    return bool(one.codes & other.codes)
