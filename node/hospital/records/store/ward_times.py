"""Reads the stints of a stay (``formats.conversion.wards``) from the derivation table.

Each visit number of a chart has a history, with one statement for each stored ADT message. Its ``value`` is the report.
"""

from collections.abc import Iterable

import msgspec

from node.formats.conversion.facts import WardReport
from node.formats.conversion.wards import WardTimes, join_reports
from node.hospital.records.store.derivation_rules import SourceFactStatement

WARD_HISTORY = "Ward/"


def name_ward_history(chart: bytes, stay_name_digest: str) -> str:
    """Return the history's name, from the digest by which records refer to the stay."""
    return f"{WARD_HISTORY}{chart.hex()} {stay_name_digest}"


def encode_report(report: WardReport) -> str:
    """Return the value of a report's statement."""
    return msgspec.json.encode(report).decode()


def ward_times_of(statements: Iterable[SourceFactStatement]) -> WardTimes:
    """Return what a history says."""
    ordered = sorted(statements, key=lambda each: each.rank)
    reports = [(msgspec.json.decode(each.value, type=WardReport), each.is_current) for each in ordered]
    labels = frozenset(label for report, _ in reports for topics in report.places.values() for label in topics)
    return WardTimes(join_reports(report for report, is_current in reports if is_current) if labels else (), labels)
