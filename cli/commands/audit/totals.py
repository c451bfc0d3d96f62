"""Counts what a hospital has done in a period, for the top of ``caretrace audit member``. The totals name nobody."""

from collections import Counter
from collections.abc import Container, Iterable, Iterator

from caretrace.answers.trail import TrailLine
from cli.layout import format_table

_LABELS = {
    "patients_registered": "patients registered",
    "records_added": "records added",
    "records_corrected": "records corrected or withdrawn",
    "records_destroyed": "records destroyed",
    "reads_of_its_records": "reads of its records",
    "reads_elsewhere": "reads of other hospitals' records",
    "emergencies": "emergencies that its people opened",
}
_TOTAL_OF_OWN_ACTION = {
    "register-patient": "patients_registered",
    "add-record": "records_added",
    "amend-record": "records_corrected",
    "destroy-record": "records_destroyed",
    "emergency": "emergencies",
}


def count_totals(lines: Iterable[TrailLine], names: Container[str]) -> dict[str, int]:
    """Return each total, also if it is 0. ``names`` are the member and those that it has taken over."""
    counts = Counter(_totals_of(lines, names))
    return {total: counts[total] for total in _LABELS}


def _totals_of(lines: Iterable[TrailLine], names: Container[str]) -> Iterator[str]:
    for line in lines:
        if line.outcome != "ok":
            continue
        if line.action == "read" and line.served:
            if line.custodian in names:
                yield "reads_of_its_records"
            elif line.member in names:
                yield "reads_elsewhere"
        elif line.member in names and line.action in _TOTAL_OF_OWN_ACTION:
            yield _TOTAL_OF_OWN_ACTION[line.action]


def format_totals(member: str, totals: dict[str, int]) -> str:
    """Format a member's totals as a table."""
    return format_table([f"AT {member.upper()}", "TOTAL"], [[_LABELS[each], n] for each, n in totals.items()], "")
