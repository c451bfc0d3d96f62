"""``caretrace source``: connects a hospital's EHR, shows what was not copied, and imports Bulk Data exports.

"Source" means the EHR. The node copies charts from it by FHIR, and receives its HL7 v2 messages, the *feed*. The
*inbox* has the messages that are not carried out yet. A *problem* is an entry of the EHR that was not ingested, or a
refused message. A *gap* tells a chart's readers that something is missing.

``key``, ``test`` and ``export`` work with the node's home, and need no running node. The last two ask the EHR
themselves, so they leave entries in the home for the patients' access logs. ``export`` first tries that without
patients, so that it downloads nothing that it cannot log.

``import`` indexes the export's files in a temporary database, because one patient's resources are spread over all of
them. Then it sends:

1. for each patient, the Patient and an *inventory* of what the export has about them. The response has their
   *standing*: whether they have a chart, were registered, or are left out.
2. right after that, the patient's resources in batches, unless the patient is left out.
3. the resources that the export reports as deleted.
4. a report of what the export has covered.

Only a *whole* export, unlike one of changes, shows that an earlier record is missing. The EHR may have deleted it, or
failed to export it. So by default the record stays, and readers see a gap. They also see it after an export that only
may be whole, but that one withdraws nothing.

Example: January's export had a Condition that February's lacks. The import counts it as missing. Importing again with
``--missing withdraw`` withdraws it.
"""

import json
import os
import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click
import msgspec

from caretrace.answers.record import PatientChange
from caretrace.answers.source import (
    ConsentFormCount,
    ExportedPatient,
    FeedCounts,
    FeedSender,
    SourceProblem,
    SourceStatus,
)
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.keys.keyfile import KeyFileMissingError, load_key_file
from caretrace.operations.operation import NoQuestion, OfPatient
from caretrace.operations.source import (
    COPIED_FILE,
    DISCARD_MESSAGES,
    DISMISS_IN_FEED,
    FEED_MESSAGES,
    FILE_EXPORT,
    INBOX,
    PROBLEMS,
    PULL_FILE,
    REPORT_EXPORT,
    RETRY_MESSAGES,
    SOURCE,
    WITHDRAW_DELETED,
    DeletedResources,
    FeedDismissal,
    FileToPull,
    MessageQuestion,
    MessagesToDiscard,
    MessagesToRetry,
    ProblemsQuestion,
)
from caretrace.paths import exists, is_file
from caretrace.protocol.ids import IdKind
from caretrace.text import printable
from cli.command import CommandGroup, CommandResult
from cli.home import run_as_home_owner
from cli.layout import format_fields, format_table, is_brief
from cli.options import encoding_option, operator_at_terminal, with_read_only_session
from cli.progress import Progress
from cli.prompts import print_status
from cli.rehearsal import rehearse
from cli.session import home_of_node
from cli.summary import StatusMark, Summary, format_count
from node.formats.fhir.mrn import Mrn
from node.hospital.access_log.viewers import OPERATORS_SCRIPT, operator_named
from node.hospital.access_log.waiting_entries import WaitingEntries, leave_waiting_entries
from node.hospital.ehr.fhir.bulk import BulkExportFileIndex, BulkExportRequest, fetch_export, patients_in_download
from node.hospital.ehr.fhir.checks import check_chart_searches, check_name_and_birth_search
from node.hospital.ehr.fhir.client import EhrClient, EhrError, EhrRefusedError
from node.hospital.ehr.fhir.export_folders import JOB, MANIFEST, InvalidExportError
from node.hospital.ehr.fhir.patients import PatientIdentityError, find_person_by_mrns, merge_survivor_of
from node.settings.config import Config
from node.settings.home import Home, load_config
lazy from node.hospital.ehr.fhir.smart import create_missing_client_keys, load_keys, public_jwks

POLL_S = 0.2
DELETIONS_AT_ONCE = 20
BUSY_PAUSES_S = (1, 2, 5, 10, 30)
_PAGE = "see docs/operating/ehr.md"
# This text is stored in the access log, and ``node/web/pages/activity/visits.js`` recognises entries by it.
_EXPORTED = "chart in the EHR, as an export"
# The words for the node's results (``IdentityVerdict``). Other results are shown as they are.
_RESULTS = {"different": "added", "same": "were here", "older": "were here", "nothing": "were here"}
_RESULTS["outdated"] = "skipped, because this export is older than what is here"
# A standing is "linked" or "registered", or else the error code for which the patient was left out.
_STANDINGS = {
    "linked": "had a chart",
    "registered": "were registered without a key",
    "patient.unknown": "have no chart here, and were left out",
    "source.no_number": "have no MRN in patient_number_system, and were left out",
    "source.no_patient": "have no Patient resource in the export, and were left out",
    "registration.objected": "have objected, and were left out",
    "patient.protected": "are protected by the EHR, and were left out",
    "patient.forgotten": "were forgotten, and left out",
    "record.not_permitted": "are registered at another hospital, do not let this one add records, and were left out",
    "registration.incomplete": "lack a name or a birth date, and were left out",
}
_MISSING = "{} records of earlier exports are not in this one, and readers see a gap: caretrace source problems"
_IF_WHOLE = "if the EHR has deleted all of them, import again with --missing withdraw; if not, with --missing keep"
_IF_UNKNOWN = "nothing says that this export is whole; if it has only changes, import again with --missing keep"
_HOW_TO_BE_WHOLE = (
    "make a whole export with caretrace source export. For another tool's, put the address that started it, with its "
    '_type, into manifest.json as "request"'
)
_HOW_TO_PERMIT = (
    'permit this request at the EHR. If it needs another scope, set source.scope, such as "system/*.read". '
    "Then run this again"
)
_TRANSIENT_CODES = {"http.busy", "mempool.full", "tx.not_committed", "labels.unreachable", "source.unreachable"}
# Any other standing makes the import exit with 1.
_EXPECTED = {
    "patient.protected",
    "patient.forgotten",
    "linked",
    "registered",
    "patient.unknown",
    "registration.objected",
    "record.not_permitted",
}


@click.group(cls=CommandGroup)
def source() -> None:
    """Read the hospital's EHR: by FHIR, Bulk Data and HL7 v2."""


# --- Connecting -------------------------------------------------------------------------------------------------------


@source.command("key", example="caretrace source key --home /var/lib/caretrace > caretrace-jwks.json")
@with_read_only_session
def print_ehr_client_jwks(session: Session) -> CommandResult:
    """Print the public keys that the EHR must know, as a JWK set. The first run creates the keys."""
    home = home_of_node(session)
    load_config(home, os.environ)
    keys, created = ensure_ehr_client_keys(home)
    note = f"created {created}. Register these keys at the EHR, and set source.client_id" if created else ""
    return CommandResult(keys, json.dumps(keys, indent=2), note)


def ensure_ehr_client_keys(home: Home) -> tuple[dict[str, Any], str]:
    """Return the node's public keys for the EHR, and the files that had to be created."""
    path = home.ehr_key_file
    with run_as_home_owner(home.path):
        created = " and ".join(map(str, create_missing_client_keys(path)))
    try:
        return public_jwks(load_keys(path)), created
    except ValueError as error:
        raise CareTraceError("source.key", f"{path.parent}: {error}", hint="remove it, and run this again") from None


@source.command(
    "test",
    example="caretrace source test 4711 --home /var/lib/caretrace\n"
    "caretrace source test --files last-week --home /var/lib/caretrace",
)
@click.argument("number", metavar="[MRN]", required=False)
@click.option(
    "--files",
    metavar="PATH",
    type=click.Path(path_type=Path, exists=True),
    help="Rehearse with a file or folder of HL7 v2 messages or FHIR resources.",
)
@with_read_only_session
def check_ehr_connection(session: Session, number: str | None, files: Path | None) -> CommandResult:
    """Try each search at the EHR for the patient with this MRN, or rehearse with your own messages.

    The searches are in her access log. A rehearsal stores nothing, and shows no patient's data. It counts what each
    sender, form, flag and code would do, and ends with the settings to complete. Files are read in the order of their
    names. Merges are not followed, and no name is compared with a chart's.

    It uses the settings in a node's home. The node need not be running. Exits with 1 if a reader would miss something.
    """
    if (number is None) == (files is None):
        raise usage_error("give either a test patient's MRN, or --files PATH")
    home = home_of_node(session)
    config = load_config(home, os.environ)
    return rehearse(files, config) if files else check_ehr_searches(home, config, number or "")


def check_ehr_searches(home: Home, config: Config, mrn: str) -> CommandResult:
    """Try each search of the EHR for one patient."""
    ehr = _ehr(home, config)
    system = config.patient_number_system
    mrns = [f"{system}|{mrn.strip().removeprefix(f'{system}|')}"]
    with _ehr_errors():
        person = find_person_by_mrns(ehr, mrns)
        _log_access(home, "entries in the EHR, as counts", mrns)
        checks = [*check_chart_searches(ehr, person)]
        checks += [check_name_and_birth_search(ehr, person.resources[0])] if config.register_without_key else []
    rows = [each._asdict() | {"problem": each.problem and printable(each.problem)} for each in checks]
    failed = sum(bool(each.problem) for each in checks)
    left_out = ehr.plan.left_out()
    notes = [f"source.searches leaves out {', '.join(left_out)}; readers are told so"] if left_out else []
    if failed:
        setting = "change source.searches" if config.source.preset else "set source.preset"
        what = f"{failed} searches fail or are incomplete. Permit them"
        what = "1 search fails or is incomplete. Permit it" if failed == 1 and is_brief() else what
        notes.append(f"{what} at the EHR, or {setting}; {_PAGE}")
    shown = [[each.search, each.found, each.problem or "ok"] for each in checks]
    text = format_table(["SEARCH", "FOUND", "RESULT"], shown, "")
    fields = {"searches": rows, "left_out": left_out}
    return CommandResult(
        {"fhir": ehr.base, **fields}, text, "\n".join(notes), Exit.ERROR if failed else Exit.OK
    ).with_heading(
        f"The EHR answers {len(checks) - failed} of {format_count(len(checks), 'search', 'searches')} in full.",
        StatusMark.GOOD,
    )


def _log_access(home: Home, what: str, patients: Sequence[str]) -> None:
    """Leave entries for the node's access log, which has no other way to learn of this command."""
    name = operator_at_terminal()
    viewer = operator_named(name) if name else OPERATORS_SCRIPT
    entries = WaitingEntries(viewer, what, time.time_ns() // 1_000_000, patients)
    folder = home.waiting_entries_folder
    try:
        with run_as_home_owner(home.path):
            leave_waiting_entries(folder, load_key_file(home.key_file).public["encryption"], entries)
    except KeyFileMissingError:
        if patients:
            print_status(f"No access log will show this, because {home.path} has no node's keys.")
    except OSError as error:
        detail = f"the patients' entries for the access log cannot be written to {folder}: {error.strerror}"
        raise CareTraceError("log.failed", detail, hint="make room there, or run this as the node's user") from None


def _ehr(home: Home, config: Config) -> EhrClient:
    if not config.source.fhir:
        raise CareTraceError("source.off", f"source.fhir is not set in {home.config_file}", hint=_PAGE)
    return EhrClient(
        home, config.source, lambda: time.time_ns() // 1_000_000, time.sleep, reads_names=config.gateway.names
    )


@contextmanager
def _ehr_errors() -> Iterator[None]:
    try:
        yield
    except (EhrError, PatientIdentityError) as error:
        raise CareTraceError(error.code, printable(str(error)), hint=_PAGE) from None


# --- Watching ---------------------------------------------------------------------------------------------------------


def _message_counts(status: SourceStatus) -> Iterator[tuple[str, int | str]]:
    outcomes = status.messages or {}
    if isinstance(feed := status.feed, FeedCounts):
        outcomes = feed.outcomes
        yield "counted since", feed.since
        yield "messages received", feed.received
        if feed.inbox_at_start:
            yield "in the inbox before", feed.inbox_at_start
        if feed.ccda_not_converted:
            yield "C-CDA not converted", f"{feed.ccda_not_converted} inside messages: import them as files"
    for outcome, count in sorted(outcomes.items()):
        yield f"messages {outcome.replace('_', ' ')}", count


@source.command(
    "status", example="caretrace source status --node north\ncaretrace source status --message 4711 --node north"
)
@click.option("--message", metavar="ID", help="Show what became of the HL7 v2 message with this control id (MSH-10).")
@with_read_only_session
def show_ehr_sync_status(session: Session, message: str | None) -> CommandResult:
    """Show whether the node reads the EHR, what each HL7 v2 sender has sent, and which consent forms arrive.

    Exits with 1 if the EHR cannot be read, or if the feed's log of 14 days does not have the --message.
    """
    if message is not None:
        return _show_message(session, message)
    found, _ = call_operation(session, SOURCE, NoQuestion())
    waiting = f"{found.waiting}, the oldest for {found.delay_seconds} s" if found.waiting else 0
    pairs = (
        ("EHR", found.fhir or "off: source.fhir is not set"),
        ("cannot be read", found.outage and printable(found.outage)),
        ("last response", found.answered),
        *([("not permitted", ", ".join(found.not_permitted))] if found.not_permitted else []),
        ("HL7 v2", found.mllp or "off"),
        ("last message", found.last_message or (found.mllp and "none since the node started")),
        *_message_counts(found),
        ("inbox", found.mllp and f"{found.inbox_waiting} waiting, {found.inbox_parked} parked"),
        ("charts in sync", found.followed),
        ("charts waiting", waiting),
        ("problems", f"{found.problems}: caretrace source problems" if found.problems else 0),
    )
    waits = f"{format_count(found.followed, 'chart is', 'charts are')} in sync with the EHR."
    senders = found.senders or []
    troubled = [sender for sender in senders if sender.state in ("refused", "silent")]
    if found.outage:
        sentence = "The EHR cannot be read."
    elif troubled:
        sentence = " ".join(f"{printable(sender.sender)} is {sender.state}." for sender in troubled)
    elif found.fhir:
        sentence = waits
    else:
        sentence = "No EHR is connected by FHIR."
    if found.outage:
        mark = StatusMark.BAD
    elif found.problems or troubled:
        mark = StatusMark.WARNING
    else:
        mark = None
    text = format_fields(pairs)
    if senders:
        text += f"\n\n{_format_senders(senders)}"
    if found.feed and found.feed.unknown_document_types:
        text += f"\n\n{_format_unknown_types(found.feed.unknown_document_types)}"
    if found.unknown_record_labels or found.unknown_patient_labels:
        text += f"\n\n{_format_unknown_labels(found)}"
    if found.consent_forms:
        text += f"\n\n{_format_consent_forms(found.consent_forms)}"
    exit_code = Exit.ERROR if found.outage else Exit.OK
    return CommandResult(msgspec.to_builtins(found), text, "", exit_code).with_heading(sentence, mark)


def _format_unknown_types(counts: dict[str, int]) -> str:
    rows = [[printable(code) or "-", count] for code, count in sorted(counts.items())]
    return (
        f"{format_table(['UNKNOWN DOCUMENT TYPE', 'LETTERS'], rows, '')}\n"
        "Only their text labels these letters. Have TXA-2 sent with its name, or label it in source.sensitive_tests."
    )


def _format_unknown_labels(status: SourceStatus) -> str:
    labelled = {"records": status.unknown_record_labels or {}, "patients": status.unknown_patient_labels or {}}
    rows = [[printable(code), on, count] for on, counts in labelled.items() for code, count in sorted(counts.items())]
    return (
        f"{format_table(['UNKNOWN SECURITY LABEL', 'ON', 'SEEN'], rows, '')}\n"
        "A local code on a record withholds it from other hospitals' treatments, until it has a meaning: "
        "caretrace officer questions. The others protect nothing."
    )


def _format_consent_forms(forms: Sequence[ConsentFormCount]) -> str:
    rows = [
        [printable(", ".join(form.names)), printable(form.value) or "-", form.count, form.counts_as] for form in forms
    ]
    table = format_table(["CONSENT FORM", "VALUE", "SEEN", "COUNTS AS"], rows, "")
    if any(form.counts_as in ("unknown", "undecided") for form in forms):
        return f"{table}\nTo say what each unknown or undecided form means: caretrace officer questions"
    return table


def _format_senders(senders: Sequence[FeedSender]) -> str:
    rows = [
        [printable(row.sender), row.last_message, row.received_24h, row.refused_24h, row.received_28d, row.state]
        for row in senders
    ]
    return format_table(["SENDER", "LAST MESSAGE", "24 HOURS", "REFUSED", "28 DAYS", "STATE"], rows, "")


def _show_message(session: Session, control_id: str) -> CommandResult:
    found, _ = call_operation(session, FEED_MESSAGES, MessageQuestion(control_id))
    fields = msgspec.to_builtins(found)
    if not found.arrivals:
        period = f"it begins at {found.logged_since}" if found.logged_since else "it is empty"
        text = f"the feed's log has no message {printable(control_id)}; {period}"
        return CommandResult(fields, text, exit_code=Exit.ERROR).listing((), "")
    rows = [[row.received, row.sender, row.type, row.outcome.replace("_", " "), row.code] for row in found.arrivals]
    text = format_table(["RECEIVED", "SENDER", "TYPE", "OUTCOME", "CAUSE"], rows, "")
    note = "for the details: caretrace source problems" if found.arrivals[0].code else ""
    times = "once" if len(rows) == 1 else f"{len(rows)} times"
    return CommandResult(fields, text, note).with_heading(f"Message {printable(control_id)} has arrived {times}.")


@source.command("problems", example="caretrace source problems --node north")
@click.option("--limit", type=click.IntRange(1, 10_000), default=200, help="How many at most.  [200]")
@with_read_only_session
def list_ehr_ingest_problems(session: Session, limit: int) -> CommandResult:
    """List the entries of the EHR that were not ingested, and the refused messages, the newest first."""
    found, _ = call_operation(session, PROBLEMS, ProblemsQuestion(limit))
    more = [f"{found.count - limit} more; use --limit"] if found.count > limit else []
    return CommandResult(
        msgspec.to_builtins(found), _listed(found.problems), "\n".join((*_questions(found.problems), *more))
    ).listing(found.problems, f"Copying from the EHR has {format_count(found.count, 'problem')}.", StatusMark.WARNING)


@source.command(
    "pull",
    example="caretrace source pull 4711 --node north\n"
    "caretrace source pull 4711 --answer Condition/17=new --node north\n"
    "caretrace source pull 4711 --other-person 4800 --node north",
)
@click.argument("patient", metavar="MRN")
@click.option("--answer", "answers", metavar="ENTRY=RECORD", multiple=True, help="Answer a question: r-… or new.")
@click.option("--other-person", metavar="MRN", help="Remove a wrongly merged patient and their records.")
@with_read_only_session
def sync_chart_from_ehr(
    session: Session, patient: str, answers: tuple[str, ...], other_person: str | None
) -> CommandResult:
    """Sync one patient's chart with the EHR now, and wait for the result. Exits with 1 if something is missing.

    You can give the patient's DID instead of the MRN.
    """
    stated = dict(_parse_answer(session, each) for each in answers)
    found, _ = call_operation(session, PULL_FILE, FileToPull(patient, stated, other_person or ""))
    with Progress("left to search:", "types") as progress:
        while found.left and not found.failure:
            progress.tell(len(found.left))
            time.sleep(POLL_S)
            found, _ = call_operation(session, COPIED_FILE, OfPatient(found.patient))
    if found.failure:
        raise CareTraceError("source.failed", printable(found.failure), hint="the node keeps trying")
    text = f"the chart of {printable(found.number)} has {found.copied} entries of the EHR"
    text += f"\n{_listed(found.problems)}" if found.problems else ""
    notes = _questions([each for each in found.problems if each.entry not in stated])
    notes += ["the next caretrace source import applies the answer"] * any(e.entry in stated for e in found.problems)
    return CommandResult(
        msgspec.to_builtins(found), text, "\n".join(notes), Exit.ERROR if found.problems else Exit.OK
    ).with_sentence(
        f"The chart of {found.number} has {format_count(found.copied, 'entry', 'entries')} of the EHR.",
        body=_listed(found.problems) if found.problems else "",
    )


def _parse_answer(session: Session, text: str) -> tuple[str, str]:
    entry, _, record = text.rpartition("=")
    if "/" not in entry or not record:
        raise usage_error(f"--answer {text}: give an entry, and a record or new", "such as Condition/17=new")
    return entry, "new" if record.lower() == "new" else resolve_id_prefix(session, IdKind.RECORD, record)


def _listed(found: Sequence[SourceProblem]) -> str:
    rows = [[each.since, each.number and printable(each.number), each.entry, each.detail] for each in found]
    return format_table(["SINCE", "PATIENT", "ENTRY", "PROBLEM"], rows, "no problems")


def _questions(found: Sequence[SourceProblem]) -> list[str]:
    return [
        f"if {each.entry} is {record}: "
        + shlex.join(
            ["caretrace", "source", "pull", printable(each.number or ""), "--answer", f"{each.entry}={record}"]
        )
        for each in found
        if each.code == "record.unclear"
        for record in (*each.candidates, "new")
    ]


# --- The HL7 v2 inbox -------------------------------------------------------------------------------------------------


@source.command("inbox", example="caretrace source inbox --node north")
@click.option("--limit", type=click.IntRange(1, 10_000), default=200, help="How many at most.  [200]")
@with_read_only_session
def list_inbox_messages(session: Session, limit: int) -> CommandResult:
    """List the HL7 v2 messages that are not carried out yet, and why.

    A waiting message needs nobody. A parked one is tried again when its patient is registered, or when the registration
    desk has decided. The control id (MSH-10) finds a message in your integration engine.
    """
    found, _ = call_operation(session, INBOX, ProblemsQuestion(limit))
    rows = [
        [
            each.message[:10],
            each.received,
            printable(each.type),
            printable(each.control_id),
            printable(", ".join(Mrn.parse(mrn).value for mrn in each.numbers)),
            f"{each.state}: {printable(each.detail)}" if each.detail else each.state,
        ]
        for each in found.messages
    ]
    text = format_table(["MESSAGE", "RECEIVED", "TYPE", "CONTROL ID", "MRN", "STATE"], rows, "the inbox is empty")
    unlisted = found.waiting + found.parked - len(rows)
    notes = [f"{unlisted} more; use --limit"] if unlisted else []
    notes += ["the desk's open questions: caretrace patient worklist"] if found.parked else []
    sentence = f"The inbox has {found.waiting:,} waiting and {format_count(found.parked, 'parked message')}."
    return CommandResult(msgspec.to_builtins(found), text, "\n".join(notes)).listing(
        found.messages, sentence, StatusMark.WARNING if found.parked else None
    )


@source.command("retry", example="caretrace source retry 3fa2c81b07 --node north")
@click.argument("messages", metavar="[MESSAGE]...", nargs=-1)
@with_read_only_session
def retry_inbox_messages(session: Session, messages: tuple[str, ...]) -> CommandResult:
    """Have messages of the inbox tried again now. Without any, all that have failed."""
    done, _ = call_operation(session, RETRY_MESSAGES, MessagesToRetry([*messages]))
    text = f"node tries {format_count(done.count, 'message')} again"
    note = "to see the result: caretrace source inbox" if done.count else ""
    return CommandResult(msgspec.to_builtins(done), f"the {text}", note).with_sentence(f"The {text}.")


@source.command(
    "discard",
    example="caretrace source discard 3fa2c81b07 --node north\ncaretrace source discard --sender LAB --node north",
)
@click.argument("messages", metavar="[MESSAGE]...", nargs=-1)
@click.option("--no-gap", is_flag=True, help="The chart lacks nothing without them: they are wrong, or another's.")
@click.option("--refused", is_flag=True, help="Drop all refused messages from the problems. They expire after a week.")
@click.option("--sender", "senders", metavar="NAME", multiple=True, help="Stop reporting it until its next message.")
@with_read_only_session
def discard_inbox_messages(
    session: Session, messages: tuple[str, ...], no_gap: bool, refused: bool, senders: tuple[str, ...]
) -> CommandResult:
    """Destroy messages of the inbox, or end reports about the feed.

    Readers see a gap for the clinical content of a destroyed message until it is sent again.
    """
    if bool(messages) == bool(refused or senders):
        raise usage_error("give either messages of the inbox, or --refused or --sender", "caretrace source inbox")
    if messages:
        done, _ = call_operation(session, DISCARD_MESSAGES, MessagesToDiscard([*messages], leaves_gap=not no_gap))
        count = format_count(done.count, "message")
    else:
        done, _ = call_operation(session, DISMISS_IN_FEED, FeedDismissal(refused, [*senders]))
        count = format_count(done.count, "report")
    return CommandResult(msgspec.to_builtins(done), f"discarded {count}").with_sentence(f"Discarded {count}.")


# --- Bulk Data --------------------------------------------------------------------------------------------------------


@source.command("export", example="caretrace source export export-1 --group inpatients --home /var/lib/caretrace")
@click.argument("target", metavar="FOLDER", type=click.Path(path_type=Path, file_okay=False))
@click.option("--group", default="", metavar="ID", help="The EHR's Group of patients.  [all patients]")
@click.option("--since", default="", metavar="TIME", help="Only changes since the time of an earlier export.")
@with_read_only_session
def download_ehr_bulk_export(session: Session, target: Path, group: str, since: str) -> CommandResult:
    """Have the EHR make a Bulk Data export, and download it into a new FOLDER.

    The files are not encrypted: remove them after caretrace source import. After an interruption, run this again.
    Each exported patient gets an entry in the access log.
    """
    home = home_of_node(session)
    config = load_config(home, os.environ)
    ehr = _ehr(home, config)
    if since and not _is_instant(since):
        raise usage_error(f"--since {since}: give a time with its zone", "such as 2027-03-01T02:00:00Z")
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(target.iterdir()) and not exists(target / JOB):
        is_done = exists(target / MANIFEST)
        raise usage_error(f"{target} {'has a finished export' if is_done else 'is not empty'}", "name a new folder")
    request = BulkExportRequest(group, ehr.plan.export_types(), since)
    _log_access(home, _EXPORTED, [])  # If that is impossible, nothing is downloaded.
    try:
        moment, count = fetch_export(ehr, request, target, time.sleep)
    except EhrError as error:
        is_forbidden = isinstance(error, EhrRefusedError) and error.status in (401, 403)
        hint = f"{_HOW_TO_PERMIT if is_forbidden else 'run this again'} to continue, or remove {target} to start over"
        raise CareTraceError(error.code, printable(str(error)), hint=hint) from None
    finally:
        _log_access(home, _EXPORTED, patients_in_download(target, config.patient_number_system))
    command = shlex.join(["caretrace", "source", "import", str(target)])
    note = f"next: {command}\nto export only later changes: --since {printable(moment)}"
    return CommandResult(
        {"folder": str(target), "files": count, "time": moment}, f"{count} files are in {target}", note
    ).with_sentence(f"Exported {format_count(count, 'file')} to {target}.")


def _is_instant(text: str) -> bool:
    try:
        return datetime.fromisoformat(text).tzinfo is not None
    except ValueError:
        return False


@source.command("import", example="caretrace source import export-1 --node north")
@click.argument("path", metavar="EXPORT", type=click.Path(path_type=Path, exists=True))
@click.option("--linked-only", is_flag=True, help="Register no patient without a key.")
@click.option("--system", default="", metavar="NAME", help="Also delete what this import or client has added.")
@click.option(
    "--missing",
    type=click.Choice(["report", "withdraw", "keep"]),
    help="What to do with records that a whole export no longer has.  [report]",
)
@encoding_option
@with_read_only_session
def ingest_bulk_export(
    session: Session, path: Path, linked_only: bool, system: str, missing: str | None, encoding: str
) -> CommandResult:
    """Ingest a Bulk Data export of any number of patients, and withdraw what it reports as deleted.

    EXPORT is a folder of NDJSON files, with its subfolders deleted and error, or one file. A folder that has less than
    its manifest.json lists is refused. Patients who have no chart here are counted and left out, unless the node
    registers them without a key. You can import an export again. Exits with 1 if something was refused.

    An export is whole if it has patients, and the request in its manifest.json has a query without _since. Without such
    a query, an export with patients and no deletions reports missing records, but cannot withdraw them. If it has only
    changes, give --missing keep.
    """
    with TemporaryDirectory() as scratch:
        try:
            index = BulkExportFileIndex(path, Path(scratch) / "index.db", encoding)
        except InvalidExportError as error:
            raise CareTraceError("input.no_bundle", str(error)) from None
        with closing(index):
            if missing == "withdraw" and not index.is_whole():
                detail = f"--missing withdraw requires a whole export, and nothing shows that {path} is one"
                raise usage_error(detail, _HOW_TO_BE_WHOLE)
            missing = missing or ("report" if index.may_be_whole() else "")
            # The time of a file says when it was copied, and not how old its data is.
            time_ms = index.extent.time_ms if is_file(path / MANIFEST) else 0
            standings, results, refused, changes = _import_patients(
                session, index, missing, time_ms, registers=not linked_only
            )
            deleted = index.deleted()
    withdrawn = 0
    for first in range(0, len(deleted), DELETIONS_AT_ONCE):
        some = DeletedResources(deleted[first : first + DELETIONS_AT_ONCE], system, time_ms)
        withdrawn += _retry_while_busy(partial(call_operation, session, WITHDRAW_DELETED, some))[0].withdrawn
    _retry_while_busy(partial(session.node.post, REPORT_EXPORT.path(), _report(index, missing), SourceStatus))
    fields = {"patients": standings, "records": results, "problems": refused, "skipped": index.skipped}
    fields |= {
        "deleted": len(deleted),
        "withdrawn": withdrawn,
        "faults": index.faults,
        "fault_count": index.fault_count,
        "unread": index.unread,
        "changes": [msgspec.to_builtins(each) | {"patients": count} for each, count in changes.items()],
    }
    lines = [f"{count} patients {_standing(name)}" for name, count in standings.items()]
    lines += [f"records: {', '.join(f'{count} {name}' for name, count in results.items()) or 'none'}"]
    deletions = [f"{len(deleted)} resources were deleted; {withdrawn} of them were current here"] if deleted else []
    notes = [
        f"{count} {printable(kind)} name no patient by id, and were left out" for kind, count in index.skipped.items()
    ]
    notes += [f"{format_count(count, 'patient')}, {change}" for change, count in changes.items()]
    notes += [*map(printable, index.faults), *([f"{index.fault_count} lines were left out"] if index.faults else ())]
    notes += [printable(f"not read, because it is no NDJSON file: {each}") for each in index.unread]
    if withdrawn < len(deleted) and not system:
        notes.append("to withdraw records that caretrace record import has added too, add --system import")
    problems = format_count(refused, "problem") if is_brief() else f"{refused} problems"
    notes += [f"{problems}: caretrace source problems"] if refused else []
    absent = results["missing"]
    notes += [_MISSING.format(absent), _IF_WHOLE if index.is_whole() else _IF_UNKNOWN] if absent else []
    is_short = absent and index.is_whole()
    has_failed = refused or index.faults or is_short or standings.keys() - _EXPECTED
    done = CommandResult(fields, "\n".join(lines + deletions), "\n".join(notes), Exit.ERROR if has_failed else Exit.OK)
    return done.with_summary(lambda: _import_summary(standings, results, len(deleted), withdrawn))


def _standing(name: str) -> str:
    return _STANDINGS.get(name, f"were left out: {name}")


def _import_summary(standings: Counter[str], results: Counter[str], deleted: int, withdrawn: int) -> Summary:
    tables = (
        format_table(["PATIENTS", "WHO"], [[count, _standing(name)] for name, count in standings.items()], ""),
        format_table(["RECORDS", "NOW"], [[count, name] for name, count in results.items()], ""),
    )
    sentence = (
        f"Added {format_count(results['added'], 'record')} "
        f"from an export of {format_count(standings.total(), 'patient')}."
    )
    deletions = [f"the EHR has deleted {format_count(deleted, 'resource')}", f"{withdrawn:,} withdrawn here"]
    return Summary(sentence, deletions if deleted else (), "\n\n".join(filter(None, tables)))


def _report(index: BulkExportFileIndex, missing: str) -> dict[str, Any]:
    """Say what an export covers. If that is not known, it settles no earlier failure."""
    time_ms, since_ms, _, group = index.extent
    is_known = since_ms is not None or (index.may_be_whole() and missing != "keep")
    covered = {"since_ms": since_ms or 0, "group": group, "kinds": index.kinds() if is_known else []}
    return {"time_ms": time_ms, "failures": index.failures, **covered}


def _import_patients(
    session: Session, index: BulkExportFileIndex, missing: str, time_ms: int, *, registers: bool
) -> tuple[Counter[str], Counter[str], int, Counter[PatientChange]]:
    """Count the patients by their status, the records by their result, the problems, and the changes to patients."""
    changes = Counter[PatientChange]()

    def send(name: str, resources: Sequence[bytes], **more: object) -> ExportedPatient:
        stated = {"name": name, "patient": index.content(name), "resources": resources, "registers": registers}
        stated |= {"time_ms": time_ms}
        stated |= {"survivor": survivor} if (survivor := _survivor(index, name)) else {}
        body = msgspec.msgpack.encode(stated | more)
        done = _retry_while_busy(
            lambda: session.node.upload(FILE_EXPORT.path(), BytesIO(body), len(body), ExportedPatient)
        )
        changes.update(done.changes or ())
        return done

    def inventory(name: str) -> dict[str, Any]:
        stated = {"time_ms": index.extent.time_ms, "covered": index.kinds(), "failed": [*index.failures]}
        # Without her Patient resource, the export may lack more of her.
        is_compared = missing == "keep" or (missing and index.content(name))
        compared = {"missing": missing, "kinds": index.extent.kinds, "names": index.names(name)}
        return stated | compared if is_compared else stated

    standings = Counter[str]()
    results = Counter[str]()
    refused = 0
    patients = index.patients()
    with Progress("imported", "patients") as progress:
        for place, (name, count) in enumerate(patients):
            progress.tell(place, len(patients))
            found = send(name, (), inventory=inventory(name))
            results.update(found.results)
            standings[found.standing] += 1
            if found.patient is None:
                results["left out"] += count
                continue
            for parcel in index.batches(name):
                done = send(name, [*parcel.values()])
                refused += done.problems
                for result, each in done.results.items():
                    results[_RESULTS.get(result, result)] += each
    if missing:
        # These patients have no resource in the export, so all their earlier records may be missing.
        for name in index.without_records():
            results.update(send(name, (), inventory=inventory(name), registers=False).results)
    return standings, results, refused, changes


def _survivor(index: BulkExportFileIndex, name: str) -> bytes:
    """Return the Patient of an export that replaces one after all merges; empty if there is none."""
    seen = {name}
    content = index.content(name)
    found = b""
    with suppress(ValueError, RecursionError):  # The node names a Patient that cannot be read.
        while content and (name := merge_survivor_of(json.loads(content))) and name not in seen:
            seen.add(name)
            content = index.content(name)
            found = content or found
    return found


def _retry_while_busy[T](request: Callable[[], T]) -> T:
    """Repeat a request while the node is busy. An import of hours must not end because of one busy minute."""
    for pause_s in BUSY_PAUSES_S:
        try:
            return request()
        except CareTraceError as error:
            if error.code not in _TRANSIENT_CODES:
                raise
        time.sleep(pause_s)
    return request()
