"""``caretrace audit``: who saw what, when, why and under which consent, and the proof that no entry is missing.

A *trail* is the ledger's entries about a patient, a record or a practitioner. Hospitals' own access logs are not in it.
``audit patient`` adds their access events from ``cli.access_log``, and ``--looks`` shows only who has looked.
``caretrace.client.trail`` fetches and verifies a trail, and ``cli.trail_formats`` writes it. Only
``audit patient --prove`` verifies a trail; findings and disclosures rely on the node.

A "read" entry is a *permit*, which is valid until a certain time. It is *served* once the record's custodian has
released the key, and *received* once the reader has confirmed that. The reports draw two kinds of conclusion:

* A *finding* is an entry that a privacy officer or an auditor should see, such as a permit that expired without being
  served. Deadlines are compared with the ledger's time, so the user's clock cannot change a finding.
* The *accounting of disclosures* (45 CFR 164.528) lists served reads, copies at other hospitals, and exports for
  studies. It leaves out those that the rule exempts, and counts them by reason. The time of serving decides whether a
  read is in the period. So the trail is fetched from before the period, for the permit, and up to now, for a late
  review of an emergency.

Example: Ben of south reads Pia's record at north in an emergency. That is treatment, so her accounting only counts it
as exempt. If the review later finds the emergency unjustified, the accounting lists the read.
"""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import get_args, override

import click
import msgspec

from caretrace.answers.emergency import Emergency
from caretrace.answers.fields import Omittable
from caretrace.answers.trail import TrailLine, time_in_period
from caretrace.client import trail_lines
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import fetch_member, fetch_person, find_did, iter_list_entries, resolve_id_prefix
from caretrace.client.names import find_practitioner
from caretrace.client.session import Session
from caretrace.client.times import format_rfc3339, rfc3339_from_ms
from caretrace.client.trail import (
    Query,
    Trail,
    TrailPage,
    VerifiedTrail,
    fetch_whole_trail,
    period_query,
    trail_pages,
    verify_linked_trails,
)
from caretrace.operations.emergency import EMERGENCIES, EmergenciesQuestion
from caretrace.operations.trail import NETWORK_TRAIL, PATIENT_TRAIL, PRACTITIONER_TRAIL, RECORD_TRAIL
from caretrace.protocol.block import Event
from caretrace.protocol.codes import CATEGORIES, PURPOSES
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import EXPORT_ACTION, EXPORT_DETAIL, CohortPulled, name_export
from caretrace.protocol.transaction import METHODS
from cli.access_log import (
    AccessReportFetcher,
    PatientAccessReport,
    accesses_beside_trail,
    build_access_report_output,
    format_access_report,
    format_report_coverage,
    show_permit_reuse,
)
from cli.command import CommandGroup, CommandResult, render_result
from cli.commands.audit.other_charts import fetch_other_charts
from cli.commands.audit.study_disclosures import (
    FETCHABLE,
    ExportWithoutEntry,
    FurtherExports,
    find_exports_without_entry,
)
from cli.commands.audit.totals import count_totals, format_totals
from cli.layout import (
    format_action_or_status,
    format_refusal,
    format_table,
    format_timestamp,
    is_brief,
    short_id,
)
from cli.local_time import Zone, format_time_cell, format_zone_for_heading, hospital_zone, with_local_times
from cli.lookup import format_actor
from cli.options import FOLDER, hospital_name, scoped_to_member, with_read_only_session
from cli.summary import StatusMark, Summary, format_count, format_local_time
from cli.times import SINCE, UP_TO
from cli.trail_acts import count_accesses
from cli.trail_formats import (
    NAMED,
    OF_FINDINGS,
    OF_PATIENT,
    OF_PRACTITIONER,
    AnnotatedTrailEntry,
    BriefRow,
    as_csv,
    as_excel_tsv,
    build_trail_output,
    format_option,
    parse_trail_entry,
    period_options,
    select_output_format,
)
from cli.trail_gaps import noting_gaps
from cli.verifier_files import save_trail_proofs
from node.formats.fhir.audit_event import audit_event_bundle

# --- caretrace audit --------------------------------------------------------------------------------------------------


# The kinds for --without, by the part of a method's or an event's name before the dot.
_NOUNS = {
    "identity": "people",
    "recovery": "people",
    "record": "records",
    "consent": "consents",
    "research": "consents",
    "access": "reads",
}
_ALWAYS_SHOWN = {METHODS[name].action for name in ("access.emergency", "access.review")}


def _kinds() -> dict[str, set[str]]:
    """Return the actions of each kind, by the prefix of the methods and events that they are declared with."""
    declared = [(each.name, each.action) for each in METHODS.values()]
    declared += [(event.__struct_config__.tag, event.action) for event in get_args(Event) if event.action]
    kinds: dict[str, set[str]] = {kind: set() for kind in _NOUNS.values()}
    for name, action in declared:
        if (kind := _NOUNS.get(str(name).partition(".")[0])) and action not in _ALWAYS_SHOWN:
            kinds[kind].add(action)
    return kinds


_SUCCESSIONS = {
    "done": "{successor} took over from {member} at {time}, and keeps its records. Nobody new may read them.",
    "proposed": "The members vote until {time} on whether {successor} takes over from {member}.",
}
_EXCLUSION_STAYS = " The exclusion of {successor} stays, and after a takeover also applies to the staff from {member}."
_ONLY_THE_LEDGER = (
    "This file has only the ledger's entries, and lacks the accesses in hospitals' logs. "
    "For all accesses, use --looks with --format csv or excel."
)
_KINDS = _kinds()


class _Kinds(click.ParamType[frozenset[str]]):
    name = "KINDS"

    @override
    def convert(
        self, value: str | frozenset[str], param: click.Parameter | None, ctx: click.Context | None
    ) -> frozenset[str]:
        if isinstance(value, frozenset):
            return value
        kinds = value.split(",")
        if unknown := set(kinds) - set(_KINDS):
            self.fail(f"{', '.join(sorted(unknown))}: not among {', '.join(_KINDS)}", param, ctx)
        return frozenset().union(*(_KINDS[kind] for kind in kinds))


_without = click.option("--without", type=_Kinds(), default=frozenset(), help=f"Leave out some of {', '.join(_KINDS)}.")


@click.group(
    cls=CommandGroup,
    elsewhere={
        "blocks": "cli.commands.audit.blocks:audit_exported_blocks",
        "import": "cli.commands.audit.log_import:import_ehr_audit_log",
        "source": "cli.commands.audit.source:suggest_log_source_settings",
        "study": "cli.commands.audit.study:audit_study",
        "verify-log": "cli.commands.audit.verify_log:verify_access_log",
    },
)
def audit() -> None:
    """Audit trails of accesses and changes; each entry has a receipt."""


@audit.command(
    "patient",
    example="caretrace audit patient pia --node north\ncaretrace audit patient pia --prove --node south\n"
    "caretrace audit patient pia --looks --unfold --node north\ncaretrace audit patient pia --format csv",
)
@click.argument("who", metavar="PATIENT")
@period_options
@format_option
@_without
@click.option("--looks", is_flag=True, help="Show only access events, from CareTrace and hospitals' own systems.")
@click.option("--unfold", is_flag=True, help="Show every access event, also of service clients and ward lists.")
@click.option("--repeats", is_flag=True, help="Show instead how often permits were used again, from this member's log.")
@click.option("--prove", is_flag=True, help="Verify each entry, and prove that none is missing. Includes linked DIDs.")
@click.option("--save", metavar="DIR", type=FOLDER, help="Prove, and save the proof with the scripts that verify it.")
@with_read_only_session
@scoped_to_member
@noting_gaps
def show_patient_trail(
    session: Session,
    who: str,
    form: str,
    without: frozenset[str],
    *,
    looks: bool,
    unfold: bool,
    repeats: bool,
    prove: bool,
    save: Path | None,
    **bounds: int | None,
) -> CommandResult:
    """Show a patient's audit trail, oldest first, and who accessed their records.

    Accesses in linked charts, and in the logs of the hospitals that have records of the patient, get one row for each
    person and day. Other hospitals answer only if the wallet has the key of the patient, or the requester.
    A terminal shows one row for each act. A pipe, or --verbose, gets every entry with its ids, and all accesses as a
    second list. The formats csv, excel and fhir have only the ledger's entries. For a spreadsheet of all accesses, add
    --looks.

    Without --prove, you rely on the node. With it, the exit code is 6 if an entry differs from the ledger or from its
    checkpoint, or if the trail cannot be proved complete. That proof needs protocol version 3, and
    covers the time since then. Accesses to a matched chart whose proof you may not fetch are marked as not verified,
    and do not change the exit code. No proof covers names, roles, what a row says of a consent's terms, or what a
    hospital has not logged.
    """
    prove = prove or save is not None
    if repeats and (prove or looks):
        other = "--prove" if prove else "--looks"
        raise usage_error(f"{other} cannot be combined with --repeats", "run the command once with each")
    if looks and (form == "fhir" or without):
        raise usage_error(
            "--looks cannot be combined with --format fhir or --without", "--format table, json, csv or excel"
        )
    query = period_query(**bounds)
    did = find_did(session, who)
    _require_known(session, did, PATIENT_TRAIL.path(did=did))
    if repeats:
        return show_permit_reuse(session, did, query, form)
    history = AccessReportFetcher(session, did, may_prompt=looks)
    if looks and not prove:
        return build_access_report_output(session, history.fetch(query), form, is_unfolded=unfold)
    proved = verify_linked_trails(session, did, query, may_prompt=looks) if prove else None
    if proved and save:
        save_trail_proofs(session, proved, save)
    trail = (
        _proved_fields(proved, without)
        if proved
        else _fetch_trail(session, PATIENT_TRAIL.path(did=did), query, without)
    )
    report = None
    wants_accesses = not _KINDS["reads"] <= without
    is_with_accesses = looks or (wants_accesses and form in ("table", "json"))
    if is_with_accesses:
        report = _fetch_accesses(history, query, trail["entries"], proved)
    # A terminal gets the accesses from hospitals' logs among the trail's rows. Others get them as a second list.
    is_one_table = is_brief() and not (looks or unfold)
    accesses = [*accesses_beside_trail(session, report, trail["entries"])] if report and is_one_table else []
    subject = f"{session.wallet.shown(did)}'s trail"
    counts = _format_counts(trail, query, accesses)
    if proved:
        shown = _proved_trail(session, proved, trail, form, accesses)
        shown = _with_verdict(shown, proved, subject, counts) if form == "table" else shown
    else:
        shown = _trail_output(session, trail, form, OF_PATIENT, accesses, subject=subject, counts=counts)
    if form in ("table", "json") and session.status.protocol.version >= 3:
        shown = _with_successions(session, shown, did)
    if report is None:
        if wants_accesses:
            return replace(shown, note=f"{shown.note}\n{_ONLY_THE_LEDGER}".strip())
        return shown
    if looks:
        return _with_proof_of_trail(build_access_report_output(session, report, form, is_unfolded=unfold), shown, form)
    below = (
        format_report_coverage(session, report)
        if is_one_table
        else format_access_report(session, report, is_unfolded=unfold)
    )
    return shown.with_fields(**report.fields).followed_by(f"\n\n{below}")


def _with_successions(session: Session, shown: CommandResult, did: str) -> CommandResult:
    """Add completed and proposed takeovers of the patient's hospitals. One vote cannot write to every trail."""
    try:
        found = fetch_person(session, did).successions or []
    except CareTraceError as error:
        if error.code != "identity.unknown":
            raise
        return shown
    lines = [
        (_SUCCESSIONS[each.status] + _EXCLUSION_STAYS * each.excluded).format(
            member=each.member, successor=each.successor, time=each.time
        )
        for each in found
    ]
    text = "\n\n".join(filter(None, ("\n".join(lines), shown.text)))
    return replace(shown, fields=shown.fields | {"successions": msgspec.to_builtins(found)}, text=text)


def _fetch_accesses(
    history: AccessReportFetcher, query: Query, entries: list[Json], proved: Trail | None
) -> PatientAccessReport:
    """Fetch the access history that goes with a trail's entries, and check it if the trail is ``proved``."""
    if proved is None:
        return history.fetch(query, entries)
    actions = {line["action"] for line in entries}  # What --without has left.
    kept = {did: [each for each in part.lines if each["action"] in actions] for did, part in proved.parts.items()}
    found = history.fetch_beside(query, kept)
    history.check(found, query)
    return found


def _with_proof_of_trail(listed: CommandResult, shown: CommandResult, form: str) -> CommandResult:
    """Add to a list of accesses what was proved of the trail, without the trail's entries."""
    # ``_proved_trail`` puts what it has proved in the last paragraph of a table, and else in the note.
    proved = shown.text.rpartition("\n\n")[2] if form == "table" else shown.note
    fields = {name: value for name, value in shown.fields.items() if name != "entries"} | listed.fields
    return replace(listed, fields=fields, note=f"{listed.note}\n{proved}".strip(), exit_code=shown.exit_code)


@audit.command("record", example="caretrace audit record r-mfrgg --from 2026-11-01 --node north")
@click.argument("record_id", metavar="RECORD")
@period_options
@format_option
@_without
@with_read_only_session
@scoped_to_member
@noting_gaps
def show_record_trail(
    session: Session, record_id: str, form: str, without: frozenset[str], **bounds: int | None
) -> CommandResult:
    """Show what happened to one record, oldest first."""
    path = RECORD_TRAIL.path(record=resolve_id_prefix(session, IdKind.RECORD, record_id))
    query = period_query(**bounds)
    trail = _fetch_trail(session, path, query, without)
    return _trail_output(
        session, trail, form, OF_PATIENT, subject="The record's trail", counts=_format_counts(trail, query)
    )


@audit.command(
    "practitioner",
    example="caretrace audit practitioner ben --from 7d --node south\n"
    "caretrace audit practitioner ben --format csv --node south",
)
@click.argument("who", metavar="WHO")
@period_options
@format_option
@_without
@with_read_only_session
@scoped_to_member
@noting_gaps
def show_practitioner_trail(
    session: Session, who: str, form: str, without: frozenset[str], **bounds: int | None
) -> CommandResult:
    """Show what a practitioner requested, read and was refused, oldest first.

    These are the ledger's entries. caretrace officer person also shows accesses in the hospital's own systems.
    """
    did = find_practitioner(session, who, of_any_member=True)
    query = period_query(**bounds)
    path = PRACTITIONER_TRAIL.path(did=did)
    _require_known(session, did, path)
    trail = _fetch_trail(session, path, query, without)
    # A patient's trail has other people's acts, so each row must say who has acted.
    columns = OF_PATIENT if any(each.get("patient") == did for each in trail["entries"]) else OF_PRACTITIONER
    subject = f"{session.wallet.shown(did)}'s trail"
    return _trail_output(session, trail, form, columns, subject=subject, counts=_format_counts(trail, query))


def _require_known(session: Session, did: str, trail_path: str) -> None:
    """Refuse a DID of which the ledger knows nothing. Its empty trail would say that nobody has read anything.

    Raises:
        CareTraceError: the DID is not registered, and has no entries.
    """
    try:
        fetch_person(session, did, only_keys=True)
    except CareTraceError as error:
        # Whoever may not look the person up may still see the trail. Its own request reports any other failure.
        if error.code == "identity.unknown" and not fetch_whole_trail(session, trail_path).entries:
            detail = f"the ledger of {session.status.member} has no patient or practitioner {did}"
            hint = "check the DID, and that this node is of the right network and has caught up: caretrace status"
            raise CareTraceError(error.code, detail, hint=hint, exit_code=Exit.NOT_FOUND) from error


def _fetch_trail(session: Session, path: str, query: Query, without: frozenset[str]) -> Json:
    found = fetch_whole_trail(session, path, **query)
    found.entries = [line for line in found.entries if parse_trail_entry(line).action not in without]
    fields = msgspec.structs.asdict(found)
    del fields["next"]
    if not found.withheld:
        del fields["withheld"]
    return fields


def _format_counts(fields: Json, query: Query, accesses: Sequence[BriefRow] = ()) -> str:
    """Write the end of a trail's heading, such as ``: 1 read, 1 refusal``."""
    counts = count_accesses([*map(parse_trail_entry, fields["entries"])])
    if not counts:
        return ""
    period = " in this period" if query.get("from") or query.get("to") else ""
    others = ", and other accesses" if accesses else ""
    return f": {', '.join(counts)}{others}{period}"


def _trail_output(
    session: Session,
    fields: Json,
    form: str,
    columns: tuple[str, ...],
    accesses: Sequence[BriefRow] = (),
    *,
    subject: str,
    counts: str,
) -> CommandResult:
    entries = [*fields["entries"], *accesses]
    note = "Some records may be hidden from you. Their entries, and some others, are left out."
    answer = build_trail_output(session, fields, form, columns, accesses=accesses)
    if form == "table":
        answer = answer.listing(entries, f"{subject}, as {session.status.member} lists it{counts}.")
    return replace(answer, note=note) if "withheld" in fields else answer


# --- Findings for privacy officers and auditors -----------------------------------------------------------------------


_PERMITTED = ("read-elsewhere", "read-here", "read-own", "exported")
"""The findings of ``audit member`` that are only listed."""


@audit.command(
    "member",
    example="caretrace audit member --from 1d --node north\ncaretrace audit member south --format csv --node south",
)
@click.argument("name", metavar="[MEMBER]", type=hospital_name, required=False)
@period_options
@format_option
@with_read_only_session
@scoped_to_member
@noting_gaps
def audit_member(session: Session, name: str | None, form: str, **bounds: int | None) -> CommandResult:
    """Show a member's totals of patients, records and reads, and what needs its privacy officer's attention.

    The totals are those of the period, and without one of all time. Then come all open emergencies: those that this
    member has to review (review-due), and those of its own people and patients that others review (emergency-open).
    Also to be looked into, for the period: permits that were not served (not-served), and refusals (refused).

    The rest was permitted: records that its people read elsewhere (read-elsewhere), records of its patients or in its
    custody that others read (read-here), its own records that its people read (read-own), and each patient in a
    study's export (exported). A copy at a member counts as read. The command also counts the emergencies that each
    of its people opened, and those about its patients.
    """
    query = period_query(**bounds)
    member = name or session.status.member
    entries = list(_open_emergencies(session, member))
    found = fetch_whole_trail(session, NETWORK_TRAIL.path(), member=member, **query)
    names = {member, *fetch_member(session, member).predecessors}
    lines = [(parse_trail_entry(each), each) for each in found.entries]
    for finding in ("not-served", "refused", *_PERMITTED):
        entries += [
            {"finding": finding, **each} for line, each in lines if _member_finding(line, names, found.time) == finding
        ]
    totals = count_totals((line for line, _ in lines), names)
    fields = {"member": member, "height": found.height, "time": found.time, "totals": totals}
    openings = [line for line, _ in lines if _is_opening(line)]
    return _findings_output(
        session, fields, entries, openings, form, "nothing needs attention", format_totals(member, totals)
    )


def _open_emergencies(session: Session, member: str) -> Iterator[Json]:
    """Yield the open emergencies that a member was informed of, first those that it must review itself."""
    cases = iter_list_entries(session, EMERGENCIES, EmergenciesQuestion(member=member, open=True), Emergency)
    for case, fields in sorted(cases, key=lambda each: (member not in each[0].reviewers, each[0].review_by)):
        finding = "review-due" if member in case.reviewers else "emergency-open"
        yield {
            "finding": finding,
            "actor": case.practitioner,
            "action": "emergency",
            "outcome": "ok",
            "time": case.time,
            "height": case.height,
            "transaction": case.transaction,
            "member": case.member,
            "patient": case.patient,
            "case": case.case,
            "reason": case.reason,
            "review_by": case.review_by,
            "overdue": case.overdue,
            **{name: fields.get(name) for name in NAMED},
        }


def _is_opening(entry: AnnotatedTrailEntry) -> bool:
    return (entry.action, entry.outcome) == ("emergency", "ok")


class _EmergencyCount(msgspec.Struct):
    """Somebody who has opened ``count`` emergencies."""

    actor: str
    actor_name: str | None
    actor_role: str | None
    member: str
    hospital: str | None
    count: int = 0


def _by_person(openings: Iterable[AnnotatedTrailEntry]) -> list[_EmergencyCount]:
    """Count emergencies by the person who opened them, the highest number first."""
    found: dict[str, _EmergencyCount] = {}
    for entry in openings:
        who = _EmergencyCount(
            entry.actor, entry.actor_name or None, entry.actor_role or None, entry.member, entry.hospital or None
        )
        found.setdefault(entry.actor, who).count += 1
    return sorted(found.values(), key=lambda each: -each.count)


def _member_finding(entry: AnnotatedTrailEntry, names: set[str], now: str) -> str | None:
    if entry.outcome != "ok":
        return "refused"
    if (entry.action, entry.detail) == (CohortPulled.action, EXPORT_DETAIL):
        return "exported"
    # "hold-record" is a copy at a member. ``names`` are the audited member and those that it has taken over.
    if entry.action not in ("read", "hold-record"):
        return None
    if entry.action == "read" and not entry.served:
        return "not-served" if entry.until and entry.until < now else None
    if entry.member not in names:
        return "read-here"
    if entry.custodian not in names:
        return "read-elsewhere"
    # Patients who read their own records are none of the hospital's people.
    return "read-own" if entry.action == "read" and entry.actor != entry.patient and not entry.is_patient else None


@audit.command(
    "network",
    example="caretrace audit network --from 2026-11-01 --until 2026-11-30 --node west\n"
    "caretrace audit network --from 30d --all --format csv --node west",
)
@period_options
@click.option("--all", "is_whole", is_flag=True, help="Also list the entries without a finding.")
@format_option
@with_read_only_session
@noting_gaps
def audit_network(session: Session, form: str, *, is_whole: bool, **bounds: int | None) -> CommandResult:
    """Show an auditor all activity in the network in a period, and what looks wrong.

    That is: permits that were not served (not-served), records that were served but not confirmed (not-received),
    emergencies that were reviewed late or not at all (overdue) or found unjustified, and members whose nodes signed
    contradicting votes (equivocation). The command also counts the emergencies that each person opened.
    """
    query = period_query(**bounds)
    counts = Counter[tuple[str, str]]()
    entries: list[Json] = []
    openings: list[AnnotatedTrailEntry] = []
    fields: Json = {}
    for page in trail_pages(session, NETWORK_TRAIL.path(), **query):
        fields = {"height": page.height, "time": page.time}
        for each in page.entries:
            line = parse_trail_entry(each)
            counts[line.action, line.code] += 1
            if _is_opening(line):
                openings.append(line)
            finding = find_irregularity(line, page.time)
            if finding or is_whole:
                entries.append({"finding": finding, **each})
    done = [(action, code, count) for (action, code), count in sorted(counts.items())]
    fields |= {"kinds": [{"action": action, "code": code, "count": count} for action, code, count in done]}
    empty = "no irregularities" if counts else "no activity in this period"
    actions = [[format_action_or_status(action), format_refusal(code), count] for action, code, count in done]
    totals = format_table(["DONE", "OUTCOME", "TIMES"], actions, "")
    return _findings_output(session, fields, entries, openings, form, empty, totals)


def find_irregularity(entry: TrailLine, now: str) -> str | None:
    """Return what is wrong with an entry, judged at the ledger's time ``now``."""
    if entry.outcome != "ok":
        return None
    if entry.action == "read" and entry.until and entry.until < now:
        # ``access.disclosed`` permits and serves a read in one transaction.
        is_disclosure = entry.served_transaction == entry.transaction  # Nobody confirms a disclosure.
        if not entry.served:
            return "not-served"
        if entry.received or is_disclosure:
            return None
        return "not-received"
    if entry.action == "emergency" and entry.review_by and entry.review_by < (entry.reviewed or now):
        return "overdue"
    if entry.verdict == "unjustified":
        return "unjustified"
    return "equivocation" if entry.equivocator else None


def _findings_output(
    session: Session,
    about: Json,
    entries: list[Json],
    openings: Iterable[AnnotatedTrailEntry],
    form: str,
    empty: str,
    totals: str,
) -> CommandResult:
    """Return the findings; the table format shows ``totals`` and counts above them."""
    counts = Counter(filter(None, (each["finding"] for each in entries)))
    people = _by_person(openings)
    fields = about | {"counts": counts, "emergencies_opened": msgspec.to_builtins(people), "entries": entries}
    told = build_trail_output(session, fields, form, OF_FINDINGS, empty=empty)
    if form != "table":
        return told
    rows = [
        [
            format_actor(session.wallet, each.actor, each.actor_name, each.actor_role),
            each.hospital or each.member,
            each.count,
        ]
        for each in people
    ]
    tables = [
        totals,
        format_table(
            ["FOUND", "TIMES"], [[format_action_or_status(finding), count] for finding, count in counts.items()], ""
        ),
        format_table(["EMERGENCIES OPENED BY", "MEMBER", "TIMES"], rows, ""),
    ]
    if is_brief() and totals and not entries:
        told = CommandResult(told.fields)  # The heading says that nothing was found.
    told = replace(told, text="\n\n".join(filter(None, (*tables, told.text))))
    irregular = sum(count for finding, count in counts.items() if finding not in _PERMITTED)
    return told.with_heading(
        f"Found {format_count(irregular, 'entry', 'entries') if irregular else 'nothing'} to look into."
    )


# --- The accounting of disclosures ------------------------------------------------------------------------------------
# 45 CFR 164.528 requires this list.


_DISCLOSED_YEARS = 6
_DISCLOSURE_FIELDS = ("date", "recipient", "address", "what", "purpose", "count", "last", "transaction")
"""The fields that the rule requires, (b)(2) and (b)(3), and the transaction whose receipt proves them."""
_CARE = frozenset(
    {
        *("TREAT", "COC", "ETREAT", "BTG", "ERTREAT", "POPHLTH"),
        *("HPAYMT", "CLMATTCH", "COVAUTH", "COVERAGE", "ELIGDTRM", "ELIGVER", "ENROLLM", "REMITADV"),
        *("HOPERAT", "CAREMGT", "FRAUD", "HACCRED", "HCOMPL", "HDM", "HOUTCOMS", "HQUALIMP", "HSYSADMIN", "METAMGT"),
        *("MEMADMIN", "PATADMIN", "PATSFTY", "PERFMSR", "RECORDMGT", "SYSDEV", "HTEST", "TRAIN"),
    }
)
"""The purposes "treatment, payment and health care operations" of 164.501.

HL7's HOPERAT also includes other operations.
"""
_EXEMPTIONS = {
    "same-member": "164.501: a use within the hospital that holds it, not a disclosure",
    "individual": "164.528(a)(1)(ii): to the patients themselves, or who acts for them",
    "care": "164.528(a)(1)(i): for treatment, payment or health care operations",
    "directory": "164.528(a)(1)(v): for the facility's directory",
    "authorised": "164.528(a)(1)(iv): by the patient's authorisation",
}


class _Disclosure(msgspec.Struct, kw_only=True):
    """One entry of the accounting. With ``--all``, ``excluded`` names its exemption.

    A study's export without an entry in the trail is ``possible``, or has a ``line`` in its custodian's log.
    """

    date: str
    recipient: str
    address: str
    what: str | None
    purpose: str | None
    count: int = 1
    last: str
    transaction: str
    requester: str
    member: str
    custodian: str | None
    record: str | None
    purpose_code: str | None
    excluded: Omittable[str | None] = msgspec.UNSET
    possible: Omittable[bool] = msgspec.UNSET
    line: Omittable[str] = msgspec.UNSET


@audit.command(
    "disclosures",
    example="caretrace audit disclosures pia --node north\n"
    "caretrace audit disclosures pia --fold --format csv --node north > disclosures.csv",
)
@click.argument("who", metavar="PATIENT")
@click.option("--from", "from_s", type=SINCE, help="From this time on.  [six years ago]")
@click.option("--until", "until_s", type=UP_TO, help="Up to this time; a day includes its end.")
@click.option("--by", metavar="MEMBER", type=hospital_name, help="Only disclosures by this member.")
@click.option("--fold", "is_folded", is_flag=True, help="Combine disclosures to one recipient for one purpose.")
@click.option("--all", "is_whole", is_flag=True, help="Also list exempt disclosures, with the reason.")
@click.option(
    "--authorised", "is_authorised", is_flag=True, help="Leave out disclosures with a consent that meets 164.508(c)."
)
@format_option
@with_read_only_session
@scoped_to_member
@noting_gaps
def list_disclosures(
    session: Session,
    who: str,
    from_s: int | None,
    until_s: int | None,
    by: str | None,
    form: str,
    *,
    is_folded: bool,
    is_whole: bool,
    is_authorised: bool,
) -> CommandResult:
    """List the disclosures of a patient's records (45 CFR 164.528).

    Each line has the date, the recipient, the records and the purpose. Exempt disclosures (for treatment, payment and
    operations, to the patient, or within the hospital) are counted by reason, and listed with --all. Unjustified
    emergencies of other hospitals, and their copies, are not exempt as treatment.
    """
    if by is not None:
        _address(session, by)  # For an unknown member the list would be empty, as if it had disclosed nothing.
    did = find_did(session, who)
    _require_known(session, did, PATIENT_TRAIL.path(did=did))
    from_s = _six_years_ago() if from_s is None else from_s
    period = period_query(from_s, until_s)
    found = _trail_since(session, did, from_s)
    since = str(period["from"])
    others = fetch_other_charts(session, did, partial(_trail_since, from_s=from_s))
    lines, further = _entries_of_charts(session, {did: found} | others.trails, from_s, by)
    gaps = [*dict.fromkeys((*others.gaps, *further.gaps))]
    unjustified = {line.case for line in lines if line.case and line.verdict == "unjustified"}
    # A hospital may have logged an export after the newest block.
    until = str(period["to"] or max([found.time, *(each.time for each in further.exports)]))
    # One entry for each disclosure that was served in the period. ``why`` has the exemption of each, or None.
    served = {
        (line.served_transaction, line.record, _log_line(line)): line
        for line in filter(None, map(_as_disclosed, lines))
        if time_in_period(line.served_time or "", line.claimed_time or None, since, until)
        and (by is None or line.custodian in (None, by))
    }
    why = {read: _exemption(line, unjustified, is_authorised=is_authorised) for read, line in served.items()}
    addresses = {member: _address(session, member) for member in {line.member for line in served.values()}}
    listed = [
        _disclosure(session, line, addresses, why[read] if is_whole else msgspec.UNSET)
        for read, line in served.items()
        if is_whole or not why[read]
    ]
    if is_folded:
        listed = list(_folded_disclosures(listed))
    exempt = Counter(filter(None, why.values()))
    excluded = [{"why": each, "rule": _EXEMPTIONS[each], "count": n} for each, n in exempt.items()]
    entries = msgspec.to_builtins(listed)
    fields = {"patient": did, "from": since, "until": until, "disclosures": entries, "excluded": excluded}
    if gaps:
        fields["gaps"] = gaps
    select_output_format(form)
    left_out = [] if is_whole else [f"{each['count']} left out, {each['rule']}" for each in excluded]
    included = [f"Includes the patient's other chart {session.wallet.shown(each)}." for each in others.trails]
    note = "\n".join([*left_out, *included, *gaps])
    if form == "fhir":
        reads = [_as_read(served[each.transaction, each.record, each.line or None]) for each in listed]
        bundle = audit_event_bundle(reads, session.genesis, session.members(), are_disclosures=True)
        return CommandResult(fields, json.dumps(bundle), note)
    rows = with_local_times(entries, zone := hospital_zone(session))
    if form == "excel":
        return CommandResult(fields, note=note, data=as_excel_tsv(rows, _DISCLOSURE_FIELDS))
    if form == "csv":
        return CommandResult(fields, as_csv(rows, _DISCLOSURE_FIELDS), note)
    total = format_count(sum(each.count for each in listed), "disclosure")
    sentence = f"Found {total} since {format_local_time(since)}."
    shown = CommandResult(fields, _disclosures_table(listed, zone, is_whole=is_whole), note)
    if is_whole and listed:
        return shown.with_summary(lambda: Summary(sentence, body=_by_exemption(listed, zone), mark=None))
    return shown.listing(listed, sentence)


def _entries_of_charts(
    session: Session, trails: Mapping[str, TrailPage], from_s: int, by: str | None
) -> tuple[list[AnnotatedTrailEntry], FurtherExports]:
    """Return the entries of one patient's charts in the order of time, including the exports that have no entry."""
    lines = list[AnnotatedTrailEntry]()
    further = FurtherExports()
    for chart, trail in trails.items():
        own = [parse_trail_entry(name_export(each, chart)) for each in trail.entries]
        found = find_exports_without_entry(session, chart, own, from_s, by)
        lines += own
        further.exports += found.exports
        further.gaps += found.gaps
    return sorted([*lines, *further.exports], key=lambda line: line.claimed_time or line.time), further


def _six_years_ago() -> int:
    now = datetime.now(UTC)
    # The last of February has no counterpart in most years.
    return int(now.replace(year=now.year - _DISCLOSED_YEARS, day=min(now.day, 28)).timestamp())


def _trail_since(session: Session, did: str, from_s: int) -> TrailPage:
    """Return a patient's trail since the start of a period. It has no end, because a review may come late."""
    path = PATIENT_TRAIL.path(did=did)
    # What is served or exported in the period may have been permitted before it.
    for earlier_s in sorted({int(FETCHABLE.total_seconds()), session.genesis.parameters.permit_s}, reverse=True):
        try:
            return fetch_whole_trail(session, path, **period_query(max(0, from_s - earlier_s), None))
        except CareTraceError as error:
            if error.code != "history.incomplete":
                raise
    return fetch_whole_trail(session, path, **period_query(from_s, None))  # The node has removed the blocks before it.


def _as_disclosed(entry: AnnotatedTrailEntry) -> AnnotatedTrailEntry | None:
    """Return an entry if it disclosed data. A copy at another member is for treatment, as the consent says.

    An export counts too. The ledger does not say which custodians gave something, so it is listed for each.
    """
    if entry.action not in ("hold-record", EXPORT_ACTION) or entry.outcome != "ok":
        return entry if entry.action == "read" and entry.served else None
    purpose = entry.purpose if entry.action == EXPORT_ACTION else "TREAT"
    return msgspec.structs.replace(
        entry, served=True, served_time=entry.time, served_transaction=entry.transaction, purpose=purpose
    )


def _log_line(entry: AnnotatedTrailEntry) -> str | None:
    return entry.line if isinstance(entry, ExportWithoutEntry) else None


def _as_read(entry: AnnotatedTrailEntry) -> Json:
    return {**msgspec.to_builtins(entry), "action": "read"}


def _exemption(entry: AnnotatedTrailEntry, unjustified: set[str], *, is_authorised: bool) -> str | None:
    """Return the rule that exempts a read, if there is one."""
    # The results are keys of ``_EXEMPTIONS``. ``for_`` is set if a delegate has acted.
    if entry.actor == entry.patient or entry.for_:
        return "individual"
    if entry.member == entry.custodian:
        return "same-member"
    # This comes before the purposes, because an emergency's purpose would exempt it as treatment.
    if entry.case in unjustified:
        return None
    if entry.action == "hold-record":
        # A copy for possible later treatments has served none yet, so it is listed to be safe.
        return "authorised" if is_authorised else None
    if entry.purpose in _CARE:
        return "care"
    if entry.purpose == "HDIRECT":
        return "directory"
    return "authorised" if is_authorised and entry.consent else None


def _disclosure(
    session: Session, entry: AnnotatedTrailEntry, addresses: Mapping[str, str], excluded: Omittable[str | None]
) -> _Disclosure:
    category = CATEGORIES.get(str(entry.category))
    what = category.display if category else entry.category
    if entry.action == EXPORT_ACTION:
        what = f"records without name or numbers for the study {short_id(entry.study)}, if its criteria were met"
    is_possible = isinstance(entry, ExportWithoutEntry) and entry.possible
    if is_possible:
        what = f"possibly {what}"
    if entry.claimed_time:
        what = f"{what}, without a quorum (reported {format_local_time(entry.time)})"
    date = entry.claimed_time or entry.served_time or ""
    who = format_actor(session.wallet, entry.actor, entry.actor_name, entry.actor_role)
    return _Disclosure(
        date=date,
        recipient=", ".join(dict.fromkeys([who, entry.hospital or entry.member])),
        address=addresses[entry.member],
        what=f"{what}, a copy to keep" if entry.action == "hold-record" else what,
        purpose=PURPOSES.get(entry.purpose or "", entry.purpose),
        last=date,
        transaction=entry.served_transaction or "",
        requester=entry.actor,
        member=entry.member,
        custodian=entry.custodian,
        record=entry.record,
        purpose_code=entry.purpose,
        excluded=excluded,
        possible=is_possible or msgspec.UNSET,
        line=_log_line(entry) or msgspec.UNSET,
    )


def _address(session: Session, member: str) -> str:
    """Return a member's address: that of its node, because the ledger has no postal address."""
    return " ".join(fetch_member(session, member).addresses)


def _folded_disclosures(listed: list[_Disclosure]) -> Iterator[_Disclosure]:
    """Combine the disclosures to one recipient for one purpose: the first, their count, and the date of the last one.

    The rule permits this in (b)(3).
    """
    groups: dict[tuple[object, ...], list[_Disclosure]] = {}
    for each in listed:
        same = each.requester, each.member, each.custodian, each.purpose_code, each.possible, each.excluded
        groups.setdefault(same, []).append(each)
    for first, *rest in groups.values():
        whole = [first, *rest]
        what = ", ".join(dict.fromkeys(str(each.what) for each in whole))
        yield msgspec.structs.replace(first, what=what, count=len(whole), last=whole[-1].date)


def _by_exemption(listed: list[_Disclosure], zone: Zone) -> str:
    """Write one table for each exemption, after that of the disclosures which the rule requires."""
    headings = {"": "The rule requires these:"} | {why: f"Exempt by {rule}" for why, rule in _EXEMPTIONS.items()}
    groups = {heading: [each for each in listed if (each.excluded or "") == why] for why, heading in headings.items()}
    return "\n\n".join(
        f"{heading}\n{_disclosures_table(group, zone, is_whole=False)}" for heading, group in groups.items() if group
    )


def _disclosures_table(listed: list[_Disclosure], zone: Zone, *, is_whole: bool) -> str:
    columns = [
        f"DATE ({format_zone_for_heading(zone)})",
        "RECIPIENT",
        "NODE ADDRESS",
        "WHAT",
        "PURPOSE",
        "TIMES",
        "LAST",
        "TX",
    ]
    rows = [
        [
            *(format_time_cell(each.date, zone)[:10], each.recipient, each.address, each.what, each.purpose),
            *(each.count, format_time_cell(each.last, zone)[:10], short_id(each.transaction)),
            *([_EXEMPTIONS.get(each.excluded or "", "listed")] if is_whole else []),
        ]
        for each in listed
    ]
    return format_table(
        [*columns, *(["WHY LEFT OUT"] if is_whole else [])],
        rows,
        "no disclosures that the rule requires",
        minor=("NODE ADDRESS", "TX", "LAST"),
    )


# --- Showing a proved trail -------------------------------------------------------------------------------------------


_SINGLY = "Each {}entry has a valid receipt, but entries may be missing."


def _proved_fields(trail: Trail, without: frozenset[str]) -> Json:
    return {
        "entries": [line for line in trail.entries if parse_trail_entry(line).action not in without],
        "height": trail.height,
        "time": format_rfc3339(trail.until),
        "complete": trail.is_complete,
        "complete_since": trail.complete_since and format_rfc3339(trail.complete_since),
        "patients": trail.patients,
        "not_proved": trail.gaps,
        "unproved_charts": trail.unproved_charts,
        "unchecked": trail.unchecked,
    }


def _proved_trail(
    session: Session, trail: Trail, fields: Json, form: str, accesses: Sequence[BriefRow]
) -> CommandResult:
    """Show a verified trail, and say what is proved.

    The exit code is 0 only if the node has proved all that a node can prove to this caller, from version 3 on.
    """
    said = [_statement(session.wallet.shown(did), part) for did, part in trail.parts.items()]
    warnings = [*trail.gaps, *trail_lines.newer_in(trail.entries)]
    if trail.lost_periods:
        fields["lost_periods"] = msgspec.to_builtins(trail.lost_periods)
        warnings.append("The proof does not cover entries that a reopening of the ledger has dropped.")
    if trail.gaps:
        warnings.append("So entries of this person may be missing.")
    said += warnings
    if trail.unchecked and not is_brief():
        said.append(f"Not checked, because the signed outcomes do not always have them: {', '.join(trail.unchecked)}.")
    columns = OF_PATIENT if len(trail.parts) == 1 else (*OF_PATIENT[:1], "PATIENT", *OF_PATIENT[1:])
    shown = replace(
        build_trail_output(session, fields, form, columns, accesses=accesses),
        exit_code=Exit.OK if trail.is_proved_where_permitted else Exit.UNVERIFIED,
    )
    words = "\n".join(said)
    if form != "table":
        return replace(shown, note=words)
    told = shown.followed_by(f"\n\n{words}")
    if trail.is_complete and not warnings:
        return told.with_summary(lambda: Summary(body=render_result(shown)))  # The heading says it all.
    return told


def _with_verdict(shown: CommandResult, trail: Trail, subject: str, counts: str) -> CommandResult:
    if trail.is_complete and not trail.lost_periods:
        until = format_local_time(trail.until)
        return shown.with_heading(f"{subject} is complete until {until}{counts}.", StatusMark.GOOD)
    return shown.with_heading(f"{subject} may lack entries. Those shown are verified{counts}.", StatusMark.WARNING)


def _statement(who: str, trail: VerifiedTrail) -> str:
    if trail.proof is None:
        cannot = f"It cannot be proved that the trail of {who} is complete: that needs protocol version 3."
        return f"{cannot}\n{_SINGLY.format('')}"
    until = f"until {_moment(trail.time_ms)}"
    if trail.is_complete:
        return f"Proved: the trail of {who} is complete {until}."
    earlier = "" if trail.proof.skipped else f"\n{_SINGLY.format('earlier ')}"
    if trail.since_ms is not None:
        return f"Proved: the trail of {who} is complete since {_moment(trail.since_ms)}, {until}.{earlier}"
    if trail.is_cut:
        return f"Nothing was proved about the trail of {who}."
    return f"Proved: the trail of {who} has no entry since protocol version 3 began, {until}.{earlier}"


def _moment(time_ms: int) -> str:
    return f"{format_timestamp(rfc3339_from_ms(time_ms))} UTC"
