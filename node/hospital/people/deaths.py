"""Derives whether a person has died from what each source has stated under each of their MRNs. Pure.

A merge copies no statement, so undoing it leaves each MRN with what was stated under it.

A report's ``death`` is a date, ``yes`` without one, ``no`` for alive, or empty if it says nothing. ``event_s`` is the
sender's time of the event, or 0. A source can take back only its own statement. Under the same MRN, that removes the
statement. Under another MRN of the person, it is at most *retracted*, and counts again if the two are separated.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from node.hospital.people.identity_rules import is_late

# The names of sources are stored. Each sender of ADT messages is a source too.
FHIR_SERVER = "FHIR server"
DELIVERIES = "gateway or import"
"""The gateway. Releases up to 0.14.1 have stored the deaths in files under it too."""
FILES = "file"
UNKNOWN_SOURCE = ""
"""Releases up to 0.9.0 stored no source, so any source can correct their deaths."""


class DeathStatement(Struct, frozen=True):
    """A source says that the patient with some MRN has died. ``day`` is empty if it is unknown.

    The statement does not count while the person has one of the MRNs in ``retracted_under``.
    """

    source: str
    day: str
    event_s: int = 0
    retracted_under: frozenset[str] = frozenset()


class DeathReport(NamedTuple):
    """What a source says now under an MRN. ``death`` is as in ``Demographics``."""

    mrn: str
    source: str
    death: str
    event_s: int = 0

    @property
    def states_death(self) -> bool:
        """Whether it is neither silent nor a retraction."""
        return self.death not in ("", "no")


StatementsByMrn = Mapping[str, tuple[DeathStatement, ...]]
"""Has every MRN of one person."""


def statements_in_force(person: StatementsByMrn) -> list[tuple[str, DeathStatement]]:
    """Return the statements that are not retracted, each with its MRN."""
    return [(mrn, each) for mrn, own in person.items() for each in own if each.retracted_under.isdisjoint(person)]


def day_of_death(statements: Iterable[DeathStatement]) -> str | None:
    """Return the newest day that is stated: empty if there is none, and None without a statement."""
    newest = max(statements, key=lambda each: (bool(each.day), each.event_s, each.day), default=None)
    return newest.day if newest else None


def apply_death_report(person: StatementsByMrn, report: DeathReport) -> StatementsByMrn:
    """Return a person's statements after a report under one of their MRNs."""
    own = person[report.mrn]
    if report.states_death:
        return {**person, report.mrn: _with_death(own, report)}
    changed = {**person, report.mrn: tuple(each for each in own if not _retracts(report, each))}
    # A FHIR server keeps a Patient for each MRN. Other sources correct only the survivor of a merge.
    if report.source != FHIR_SERVER:
        for mrn, statements in changed.items():
            changed[mrn] = tuple(retract(each, report.mrn) if _retracts(report, each) else each for each in statements)
    return changed


def retract(statement: DeathStatement, mrn: str) -> DeathStatement:
    """Return a statement that no longer counts for the person with an MRN."""
    return replace(statement, retracted_under=statement.retracted_under | {mrn})


def _with_death(statements: tuple[DeathStatement, ...], report: DeathReport) -> tuple[DeathStatement, ...]:
    replaced = [each for each in statements if each.source in (report.source, UNKNOWN_SOURCE)]
    day = report.death.removeprefix("yes") or day_of_death(each for each in replaced if not each.retracted_under) or ""
    stated = DeathStatement(report.source, day, report.event_s)
    # To read the same Patient again, or to get the same event again, does not overrule a retraction.
    may_repeat = report.source == FHIR_SERVER or report.event_s
    if may_repeat and any(replace(each, retracted_under=frozenset()) == stated for each in replaced):
        return statements
    return (*(each for each in statements if each not in replaced), stated)


def _retracts(report: DeathReport, statement: DeathStatement) -> bool:
    if not report.death:
        # Only a FHIR server tells all that it knows each time.
        return report.source == statement.source == FHIR_SERVER
    return statement.source in (report.source, UNKNOWN_SOURCE) and not is_late(report.event_s, statement.event_s)
