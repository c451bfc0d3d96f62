"""``caretrace audit study``: what one study has received, and of whom."""

from collections.abc import Iterator, Sequence
from typing import Literal

import click
import msgspec

from caretrace.answers.study import ListedExport
from caretrace.answers.trail import ActorNames
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import iter_list_entries, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.trail import Query, period_query, trail_pages
from caretrace.operations.trail import STUDY_EXPORTS, STUDY_TRAIL, TrailOfStudy
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.commands.audit.study_disclosures import FETCHABLE
from cli.layout import format_table, short_id
from cli.local_time import format_time_cell, format_zone_for_heading, hospital_zone, with_local_times
from cli.lookup import format_actor
from cli.options import scoped_to_member, with_read_only_session
from cli.summary import format_count
from cli.trail_formats import as_csv, as_excel_tsv, parse_trail_entry, period_options, select_output_format
from cli.trail_gaps import noting_gaps

_POSSIBLE = (
    "Possibly: the request gave these patients no entry, but an earlier one still let the study fetch their records. "
    "Hospitals up to release 0.12.1 wrote no second entry within 12 hours."
)
_CONTINUED = (
    "An export of the day before may have been continued in this period. "
    "Only the hospitals' logs show that: use caretrace officer breach with the leader."
)


class _Received(ActorNames, kw_only=True):
    """An export or a single record, with the leader who got it. ``possible`` is as in ``ListedExport``."""

    time: str
    what: Literal["export", "record"]
    actor: str
    member: str
    transaction: str
    patients: tuple[str, ...]
    possible: tuple[str, ...] = ()
    record: str | None = None


class _Row(msgspec.Struct, kw_only=True):
    """One patient in one export or read."""

    time: str
    what: str
    patient: str
    record: str | None
    actor: str
    actor_name: str | None
    member: str
    transaction: str


@click.command(
    "study",
    cls=CliCommand,
    example="caretrace audit study s-mfrgg --node south\n"
    "caretrace audit study s-mfrgg --from 30d --format csv --node south > exported.csv",
)
@click.argument("study_id", metavar="STUDY")
@period_options
@click.option("--patients", "by_patient", is_flag=True, help="Show one row for each patient, as csv and excel do.")
@click.option(
    "--format",
    "form",
    type=click.Choice(["table", "json", "csv", "excel"]),
    default="table",
    show_default=True,
    help="Output: csv for programs, excel for spreadsheets.",
)
@with_read_only_session
@scoped_to_member
@noting_gaps
def audit_study(session: Session, study_id: str, form: str, *, by_patient: bool, **bounds: int | None) -> CommandResult:
    """List what a study has received: each export and each single record, with its time, leader and patients.

    An export lists its participants. Only the researcher learns which of them met the study's criteria, and whether the
    export was finished. For the patients' names and addresses, use caretrace officer breach with the leader.
    """
    study = resolve_id_prefix(session, IdKind.STUDY, study_id)
    query = period_query(**bounds)
    exports = [*_fetch_exports(session, study, query)]
    records = [*_fetch_single_records(session, study, query)]
    received = sorted([*exports, *records], key=lambda each: each.time)
    patients = {patient for each in received for patient in (*each.patients, *each.possible)}
    fields = {"study": study, "patients": len(patients), "received": msgspec.to_builtins(received)}
    notes = [_POSSIBLE] if any(each.possible for each in exports) else []
    if _may_continue_earlier_export(session, study, bounds["from_s"], exports):
        fields["may_have_continued"] = True
        notes.append(_CONTINUED)
    note = "\n".join(notes)
    select_output_format(form)
    if form in ("csv", "excel"):
        rows = with_local_times(msgspec.to_builtins([*_rows(received)]), hospital_zone(session))
        if form == "excel":
            return CommandResult(fields, note=note, data=as_excel_tsv(rows, _Row.__struct_fields__))
        return CommandResult(fields, as_csv(rows, _Row.__struct_fields__), note)
    counts = f"{format_count(len(exports), 'export')} and {format_count(len(records), 'single record')}"
    sentence = f"{short_id(study)} got {counts}, of {format_count(len(patients), 'patient')}."
    return CommandResult(fields, _table(session, received, by_patient=by_patient), note).listing(received, sentence)


def _fetch_exports(session: Session, study: str, query: Query) -> Iterator[_Received]:
    question = msgspec.convert({"study": study, **query}, TrailOfStudy)
    for _, fields in iter_list_entries(session, STUDY_EXPORTS, question, ListedExport):
        yield msgspec.convert(fields | {"what": "export"}, _Received)


def _may_continue_earlier_export(session: Session, study: str, from_s: int | None, listed: Sequence[_Received]) -> bool:
    """Tell whether an export that is not listed could still fetch records when the period began."""
    if from_s is None:
        return False
    day_before = period_query(max(0, from_s - int(FETCHABLE.total_seconds())), from_s)
    known = {each.transaction for each in listed}
    try:
        return any(each.transaction not in known for each in _fetch_exports(session, study, day_before))
    except CareTraceError as error:
        if error.code != "history.incomplete":
            raise
    return True


def _fetch_single_records(session: Session, study: str, query: Query) -> Iterator[_Received]:
    for page in trail_pages(session, STUDY_TRAIL.path(study=study), exports="false", **query):
        for fields in page.entries:
            entry = parse_trail_entry(fields)
            if entry.action == "read" and entry.served:
                yield msgspec.convert(fields | {"what": "record", "patients": [entry.patient]}, _Received)


def _rows(received: Sequence[_Received]) -> Iterator[_Row]:
    for each in received:
        for what, patients in ((each.what, each.patients), ("possibly export", each.possible)):
            for patient in patients:
                yield _Row(
                    time=each.time,
                    what=what,
                    patient=patient,
                    record=each.record,
                    actor=each.actor,
                    actor_name=each.actor_name or None,
                    member=each.member,
                    transaction=each.transaction,
                )


def _table(session: Session, received: Sequence[_Received], *, by_patient: bool) -> str:
    zone = hospital_zone(session)

    def cells(each: _Received | _Row, patients: str) -> list[object]:
        leader = f"{format_actor(session.wallet, each.actor, each.actor_name or None, None)}, {each.member}"
        what = f"record {short_id(each.record)}" if each.record else each.what
        return [format_time_cell(each.time, zone), leader, what, patients, short_id(each.transaction)]

    if by_patient:
        rows = [cells(each, session.wallet.shown(each.patient)) for each in _rows(received)]
    else:
        rows = [cells(each, _count_patients(each)) for each in received]
    titles = [f"TIME ({format_zone_for_heading(zone)})", "LEADER", "GOT", "PATIENT" if by_patient else "PATIENTS", "TX"]
    return format_table(titles, rows, "no export has begun in this period, and no record was read", minor=("TX",))


def _count_patients(received: _Received) -> str:
    possibly = f", and possibly {len(received.possible)}" if received.possible else ""
    return f"{len(received.patients)}{possibly}"
