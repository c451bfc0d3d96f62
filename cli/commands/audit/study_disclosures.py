"""Finds the exports of a patient's records that her trail has no entry for. The accounting of disclosures lists them.

Each follows an entry of hers, which let the study fetch her records for a day (docs/spec/studies.md):

* *Possible*: a later request gave her no new entry, or her export began just before the period. The ledger shows it.
* *Logged*: a custodian has served her records at a time that the entry does not stand for. Only its log shows it.

Example: Pia has an entry at 9:00, and the export is continued at 14:00. Her accounting has both times.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import msgspec

from caretrace.answers.access_log import EhrLook
from caretrace.answers.study import ListedExport
from caretrace.answers.trail import ActorNames
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import iter_list_entries
from caretrace.client.session import Session
from caretrace.client.trail import period_query
from caretrace.operations.trail import STUDY_EXPORTS, TrailOfStudy
from caretrace.protocol.study import EXPORT_ACTION
from cli.access_log import AccessReportFetcher, PatientAccessReport, parse_access_event
from cli.trail_formats import AnnotatedTrailEntry
from node.hospital.access_log.entries import OFFICES_SOURCE, STUDY_RECORDS

FETCHABLE = timedelta(days=1)
"""How long after an entry a study can fetch the patient's records."""
_CANNOT_ASK = ("http.operator_only", "history.incomplete")
"""The node answers only its operator, or has removed those blocks."""


class ExportWithoutEntry(AnnotatedTrailEntry, kw_only=True):
    """An export in the form of a trail entry. A logged one has its ``line``, and the transaction that permitted it."""

    possible: bool = False
    line: str | None = None


@dataclass
class FurtherExports:
    """The exports that were found, and a sentence for each place that could not be asked."""

    exports: list[ExportWithoutEntry] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)


def find_exports_without_entry(
    session: Session, did: str, trail: Sequence[AnnotatedTrailEntry], from_s: int, by: str | None
) -> FurtherExports:
    """Find those since a time. The ``trail`` begins ``FETCHABLE`` earlier. With ``by``, only that log can be a gap."""
    found = FurtherExports()
    entries = [each for each in trail if each.action == EXPORT_ACTION and each.outcome == "ok"]
    if not entries:
        return found
    for study in dict.fromkeys(str(each.study) for each in entries):
        try:
            found.exports += _possible(session, did, [each for each in entries if each.study == study], from_s)
        except CareTraceError as error:
            if error.code not in _CANNOT_ASK:
                raise
            found.gaps = ["Possible exports for a study may be missing: this node does not list them for you."]
    period = period_query(*_period(entries, from_s))
    try:
        report = AccessReportFetcher(session, did).fetch(period, (), with_linked=False)
    except CareTraceError as error:
        if error.code not in _CANNOT_ASK:
            raise
        report = PatientAccessReport(is_withheld=True)
    for look in map(parse_access_event, report.entries):
        if isinstance(look, EhrLook) and (look.source, look.what, look.patient) == (OFFICES_SOURCE, STUDY_RECORDS, did):
            found.exports += _logged(look, entries)
    unread = {each.member for each in report.logs if each.state in ("no-answer", "not-asked") or each.has_loss}
    if members := ", ".join(sorted(each for each in unread if by in (None, each))):
        found.gaps.append(f"A continued export for a study may be missing: only the log of {members} would have it.")
    if report.is_withheld:
        found.gaps.append("A continued export for a study may be missing: this node shows you no hospital's log.")
    return found


def _period(entries: Sequence[AnnotatedTrailEntry], from_s: int) -> tuple[int, int]:
    """Return the seconds since ``from_s`` in which a study could fetch by some entries."""
    first_s = max(from_s, int(entries[0].at.timestamp()))
    return first_s, max(first_s, int((entries[-1].at + FETCHABLE).timestamp()))


def _possible(
    session: Session, did: str, entries: Sequence[AnnotatedTrailEntry], from_s: int
) -> Iterator[ExportWithoutEntry]:
    """Yield the possible exports that follow her entries for one study."""
    period = period_query(*_period(entries, from_s))
    since = str(period_query(from_s, None)["from"])
    question = msgspec.convert({"study": entries[0].study, **period}, TrailOfStudy)
    for export, _ in iter_list_entries(session, STUDY_EXPORTS, question, ListedExport):
        # Her entry for this request is the first at or after its time.
        own = next((each for each in entries if each.time >= export.time), None)
        has_begun_before = did in export.patients and own is not None and own.time < since
        if did in export.possible or has_begun_before:
            names = {name: getattr(export, name) for name in (*ActorNames.__struct_fields__, "actor", "member")}
            time = max(export.time, since)
            yield _like(entries[0], **names, time=time, transaction=export.transaction, possible=True)


def _logged(look: EhrLook, entries: Sequence[AnnotatedTrailEntry]) -> Iterator[ExportWithoutEntry]:
    """Yield a logged export. The log does not name the study, so if several fit, each is possible."""
    # The custodian's clock may be a little behind the ledger's.
    near = [each for each in entries if abs(datetime.fromisoformat(look.time) - each.at) <= FETCHABLE] or [*entries]
    # Prefer the entries before the export, and then those of the same leader. A filter that leaves none is skipped.
    earlier = [each for each in near if each.time <= look.time] or near
    named = [each for each in earlier if each.actor_name and each.actor_name == look.actor_name] or earlier
    newest = {each.study: each for each in named}
    for entry in newest.values():
        yield _like(entry, time=look.time, custodian=look.member, line=look.line, possible=len(newest) > 1)


def _like(entry: AnnotatedTrailEntry, **instead: object) -> ExportWithoutEntry:
    export = msgspec.convert(msgspec.to_builtins(entry), ExportWithoutEntry)
    return msgspec.structs.replace(export, **instead)
